//! Assembles a script from `assets/steps/` with its variables and includes.

use pooldeck_model::{Script, SshAccess};
pub use pooldeck_planner::steps::source as file;
use pooldeck_planner::steps::{self, Sources};

use super::shell;

/// Returns the complete script text, or `None` if the script or one of its includes is unknown.
pub fn render(sources: Sources, script: &Script) -> Option<String> {
    let mut text = shell::exports(&script.env);
    for part in steps::parts(sources, script.name)? {
        text.push_str(&part.code);
    }
    if script.name != steps::PROBE {
        text.push_str("main \"$1\"\n");
    }
    Some(text)
}

/// Returns the remote command line and stdin for running the shell code `text` as root with a plain
/// `ssh`. With a sudo password, call [`super::sudo::authenticate`] before writing to stdin.
///
/// The output starts after a line equal to `marker`.
pub fn for_ssh(text: &str, access: &SshAccess, marker: &str) -> (String, String) {
    let message = shell::message(marker, &[], &[text]);
    (shell::command(access, shell::Privilege::Root), message)
}

#[cfg(test)]
mod tests {
    use pooldeck_model::ScriptVerb;
    use pooldeck_planner::plan::Action;

    use super::*;

    #[test]
    fn every_action_has_its_script() {
        for action in Action::ALL
            .into_iter()
            .filter(|action| action.cluster_step().is_none())
        {
            let text = render(file, &Script::new(action.script(), ScriptVerb::Apply));
            assert!(text.is_some(), "{action:?}");
        }
        for fetched in ["token", "kubeconfig"] {
            assert!(file(fetched).is_some(), "{fetched}");
        }
    }

    #[test]
    fn script_starts_with_exports_and_ends_with_main() {
        let script = Script::new("release", ScriptVerb::Apply).with("POOLDECK_RUN", &"it's 7");
        let text = render(file, &script).unwrap();
        assert!(text.starts_with("export POOLDECK_RUN='it'\\''s 7'\n"));
        assert!(text.ends_with("main \"$1\"\n"));
    }

    #[test]
    fn probe_omits_libraries() {
        let text = render(file, &Script::new("probe", ScriptVerb::Check)).unwrap();
        assert!(text.ends_with(file("probe").unwrap()));
        assert!(!text.contains("require_claim"));
    }
}
