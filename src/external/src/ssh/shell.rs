//! Builds the remote shell's command line and input from `assets/transport/`.
//!
//! Scripts and variables are sent on stdin, so secrets never appear in `ps`.

use pooldeck_model::{SshAccess, hint::quoted};

/// Loads the HTTP proxy variables. Sent before [`EXEC`] and [`START`].
pub(super) const PROXIES: &str = include_str!("../../../../assets/transport/proxies.sh");

/// Runs a read-only script.
pub(super) const EXEC: &str = include_str!("../../../../assets/transport/exec.sh");

/// Starts a unit unless it exists.
pub(super) const START: &str = include_str!("../../../../assets/transport/start.sh");

/// Streams a unit's output and result.
pub(super) const FOLLOW: &str = include_str!("../../../../assets/transport/follow.sh");

/// Connects the session to a TCP port.
pub(super) const RELAY: &str = include_str!("../../../../assets/transport/relay.sh");

/// Prints a usage sample for each line on stdin.
pub(super) const SAMPLE: &str = include_str!("../../../../assets/transport/sample.sh");

/// Stops and removes units.
pub(super) const REMOVE: &str = include_str!("../../../../assets/transport/remove.sh");

/// Starts a root shell with a sudo password.
const SUDO: &str = include_str!("../../../../assets/transport/sudo.sh");

/// The wrapper that runs inside a unit.
pub(super) const UNIT: &str = include_str!("../../../../assets/transport/unit.sh");

/// Evaluates a length-prefixed script and leaves stdin open for it. The login shell parses this
/// first, so it avoids anything that bash, dash, zsh, fish and csh treat differently.
const LOADER: &str = r#"read -r n && s=$(head -c "$n") && eval "$s""#;

/// The user that a remote shell runs as.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Privilege {
    LoginUser,
    /// Through sudo, if the server's settings ask for it.
    Root,
}

/// Returns the remote command line. With a sudo password the shell starts unprivileged, and needs
/// [`super::sudo::authenticate`].
pub(super) fn command(access: &SshAccess, privilege: Privilege) -> String {
    if privilege == Privilege::Root && access.needs_sudo() && !access.sudo_password {
        format!("sudo -n sh -c '{LOADER}'")
    } else {
        format!("sh -c '{LOADER}'")
    }
}

/// Builds the stdin for [`command`]. The script prints `marker` first, to separate its output from
/// the login shell's.
pub(super) fn message(marker: &str, variables: &[(&str, &str)], fragments: &[&str]) -> String {
    // The login shell may have left an unfinished line on either stream.
    let mut body = format!("echo >&2; printf '\\n%s\\n' {}\n", quoted(marker));
    for (key, value) in variables {
        assign(&mut body, key, value);
    }
    for text in fragments {
        body.push_str(text);
        body.push('\n');
    }

    // `LOADER` reads the length first, so that it does not consume any input after the script.
    format!("{}\n{body}", body.len())
}

/// Builds the [`message`] that replaces the shell with a root shell, which reads another message.
pub(super) fn sudo_message(marker: &str) -> String {
    message(marker, &[("MARK", marker), ("LOADER", LOADER)], &[SUDO])
}

/// Renders `export KEY='value'` lines. Keys are unquoted and come from a shared store, so anything
/// but `POOLDECK_[A-Z0-9_]*` is dropped to prevent injection.
pub(super) fn exports<'a>(env: impl IntoIterator<Item = (&'a String, &'a String)>) -> String {
    let mut text = String::new();
    for (key, value) in env.into_iter().filter(|(key, _)| is_valid_key(key)) {
        text.push_str("export ");
        assign(&mut text, key, value);
    }
    text
}

fn is_valid_key(key: &str) -> bool {
    key.starts_with("POOLDECK_")
        && key
            .bytes()
            .all(|c| c.is_ascii_uppercase() || c.is_ascii_digit() || c == b'_')
}

/// Appends the line `KEY='value'`.
fn assign(text: &mut String, key: &str, value: &str) {
    text.extend([key, "=", &quoted(value), "\n"]);
}

#[cfg(test)]
mod tests {
    use std::{
        io::Write as _,
        process::{Command, Stdio},
    };

    use super::*;

    fn run(input: &str) -> String {
        let mut shell = Command::new("sh")
            .args(["-c", &command(&SshAccess::default(), Privilege::LoginUser)])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        shell
            .stdin
            .take()
            .unwrap()
            .write_all(input.as_bytes())
            .unwrap();
        String::from_utf8(shell.wait_with_output().unwrap().stdout).unwrap()
    }

    #[test]
    fn quoting_preserves_special_characters() {
        let nasty = "it's $HOME `id` \\ \"x\"\nline two\t* !";
        let output = run(&message("m", &[("V", nasty)], &["printf %s \"$V\""]));
        assert_eq!(output, format!("\nm\n{nasty}"));
    }

    #[test]
    fn script_can_read_remaining_stdin() {
        let input = message("m", &[], &["read -r rest; printf %s \"$rest\""]) + "the rest\n";
        assert_eq!(run(&input), "\nm\nthe rest");
    }

    #[test]
    fn command_line_is_portable_across_login_shells() {
        for sudo in [false, true] {
            let access = SshAccess {
                sudo,
                ..SshAccess::default()
            };
            let line = command(&access, Privilege::Root);
            assert_eq!(line.matches('\'').count(), 2, "{line}");
            assert!(!line.contains(['!', '\n', '\\']), "{line}");
        }
    }
}
