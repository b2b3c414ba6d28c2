//! Assembles a script from `assets/steps/` with its variables and shared libraries.

use super::shell;
pub use crate::steps::source as file;
use crate::{
    model::{Script, SshAccess},
    steps::LIBRARIES,
};

/// Returns the complete script text, or `None` for an unknown script. The probe omits the libraries
/// because it also runs on unclaimed servers.
pub fn render(file: fn(&str) -> Option<&'static str>, script: &Script) -> Option<String> {
    let step = file(script.name)?;
    let exports = shell::exports(&script.env);
    if script.name == "probe" {
        return Some(format!("{exports}{step}"));
    }
    let libraries: Option<Vec<_>> = LIBRARIES.into_iter().map(file).collect();
    let libraries = libraries?.join("\n");
    Some(format!("{exports}{libraries}\n{step}\nmain \"$1\"\n"))
}

/// Returns the remote command line and stdin for running the shell code `text` as root with a plain
/// `ssh`. With a sudo password, call [`super::sudo::authenticate`] before writing to stdin.
///
/// The output starts after a line equal to `marker`.
pub(crate) fn for_ssh(text: &str, access: &SshAccess, marker: &str) -> (String, String) {
    let message = shell::message(marker, &[], &[text]);
    (shell::command(access, true), message)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{model::ScriptVerb, plan::Action};

    #[test]
    fn every_action_has_its_script() {
        for action in Action::ALL {
            let text = render(file, &Script::new(action.script(), ScriptVerb::Apply));
            assert!(text.is_some(), "{action:?}");
        }
        for fetched in ["token", "kubeconfig"] {
            assert!(file(fetched).is_some(), "{fetched}");
        }
    }

    #[test]
    fn every_script_file_is_embedded() {
        for entry in std::fs::read_dir("assets/steps").unwrap() {
            let path = entry.unwrap().path();
            let name = path.file_stem().unwrap().to_str().unwrap();
            if path.extension().is_some_and(|end| end == "sh") {
                assert!(file(name).is_some(), "{name}");
            }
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
        assert_eq!(Some(text.as_str()), file("probe"));
    }
}
