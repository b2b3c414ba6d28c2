//! Converts the stderr of ssh and sudo into a [`TransportError`].

use super::TransportError;
use crate::model::{ConnectErrorKind, Server};

/// The first match wins, so host key failures come before anything retryable.
///
/// Sources: sshconnect.c, sshconnect2.c and packet.c in OpenSSH 8.4 to 10, and connect(2).
const PATTERNS: [(&str, ConnectErrorKind); 20] = [
    (
        "REMOTE HOST IDENTIFICATION HAS CHANGED",
        ConnectErrorKind::HostKeyChanged,
    ),
    (
        "REVOKED HOST KEY DETECTED",
        ConnectErrorKind::HostKeyChanged,
    ),
    (
        "Host key verification failed",
        ConnectErrorKind::HostKeyUnknown,
    ),
    ("Permission denied (", ConnectErrorKind::Authentication),
    (
        "Too many authentication failures",
        ConnectErrorKind::Authentication,
    ),
    (
        "No supported authentication methods",
        ConnectErrorKind::Authentication,
    ),
    ("Connection refused", ConnectErrorKind::Refused),
    ("Could not resolve hostname", ConnectErrorKind::Unreachable),
    ("timed out", ConnectErrorKind::Unreachable),
    ("No route to host", ConnectErrorKind::Unreachable),
    ("Network is unreachable", ConnectErrorKind::Unreachable),
    ("Connection reset", ConnectErrorKind::Unreachable),
    ("Connection closed", ConnectErrorKind::Unreachable),
    ("not responding", ConnectErrorKind::Disconnected),
    ("Unable to negotiate", ConnectErrorKind::InvalidResponse),
    (
        "Bad configuration option",
        ConnectErrorKind::InvalidResponse,
    ),
    (
        "Bad owner or permissions",
        ConnectErrorKind::InvalidResponse,
    ),
    (
        "Can't open user config file",
        ConnectErrorKind::InvalidResponse,
    ),
    ("Invalid format", ConnectErrorKind::InvalidResponse),
    ("error in libcrypto", ConnectErrorKind::InvalidResponse),
];

/// Classifies a failed connection attempt.
pub(super) fn classify_connect(
    server: &Server,
    stderr: &str,
    authenticated_before: bool,
) -> TransportError {
    let found = PATTERNS
        .iter()
        .find_map(|(pattern, kind)| Some((line_with(stderr, pattern)?, *kind)));
    let (line, kind) = found.unwrap_or_else(|| {
        let last = stderr.lines().rev().find(|line| !line.trim().is_empty());
        (
            last.unwrap_or("ssh said nothing"),
            ConnectErrorKind::Unreachable,
        )
    });
    let kind = match kind {
        ConnectErrorKind::Authentication if authenticated_before => {
            ConnectErrorKind::CredentialsLost
        }
        kind => kind,
    };
    transport_error(server, kind, line)
}

/// Classifies a command that gave no result although the connection is alive.
pub(super) fn classify_command(server: &Server, stderr: &str) -> TransportError {
    let sudo = stderr
        .lines()
        .find(|line| line.starts_with("sudo:") || line.contains("not in the sudoers file"))
        .or_else(|| line_with(stderr, "sudo: not found"));
    if let Some(line) = sudo {
        return transport_error(server, ConnectErrorKind::SudoRefused, line);
    }
    let last = stderr.lines().rev().find(|line| !line.trim().is_empty());
    let last = last.unwrap_or("the command ended without an answer");
    transport_error(server, ConnectErrorKind::InvalidResponse, last)
}

/// Builds an error with the standard message and hint for `kind`.
pub fn transport_error(server: &Server, kind: ConnectErrorKind, line: &str) -> TransportError {
    let name = &server.name;
    let host = &server.access.host;
    let line = line.trim().trim_end_matches('.');
    let what = match kind {
        ConnectErrorKind::Unreachable => "cannot be reached",
        ConnectErrorKind::Refused => "refuses ssh",
        ConnectErrorKind::Authentication => "refuses the login",
        ConnectErrorKind::CredentialsLost => "refuses the login that it took before",
        ConnectErrorKind::HostKeyUnknown => "has a host key that is not known",
        ConnectErrorKind::HostKeyChanged => "shows another host key than the known one",
        ConnectErrorKind::SudoRefused => "refuses sudo",
        ConnectErrorKind::Disconnected => "was lost during the work",
        ConnectErrorKind::InvalidResponse => "cannot be understood",
        ConnectErrorKind::MachineIdMismatch => "is another machine",
    };
    let hint = match kind {
        ConnectErrorKind::Unreachable => {
            format!("look whether it is on and whether `ssh {host}` works from here")
        }
        ConnectErrorKind::Refused => {
            "start sshd there, or look at `ansible_port` and the firewall".to_owned()
        }
        ConnectErrorKind::Authentication => format!(
            "`ssh {host}` must log in without a question: look at `ansible_user`, your key and your agent (`ssh-add -l`)"
        ),
        ConnectErrorKind::CredentialsLost => {
            "a key or agent went away: log in with your agent again, or add the key (`ssh-add`)"
                .to_owned()
        }
        ConnectErrorKind::HostKeyUnknown => format!(
            "compare its fingerprint at the machine and run `pooldeck server trust {name}`, or import a file with `pooldeck inventory hosts import-keys FILE`"
        ),
        ConnectErrorKind::HostKeyChanged => format!(
            "if it was installed anew, `pooldeck server trust {name}` says which old key goes first; if not, somebody may be in between"
        ),
        ConnectErrorKind::SudoRefused => {
            "allow its user `NOPASSWD: ALL` in sudoers, or set `ansible_user: root`".to_owned()
        }
        ConnectErrorKind::Disconnected => "nothing to do: it is tried again".to_owned(),
        ConnectErrorKind::InvalidResponse => {
            format!("run `ssh {host} true` by hand and look at what it says")
        }
        ConnectErrorKind::MachineIdMismatch => {
            format!("if it was replaced on purpose, run `pooldeck server forget {name}`")
        }
    };
    TransportError {
        kind,
        text: format!("`{name}` {what}: {line}\nhint: {hint}"),
    }
}

fn line_with<'a>(stderr: &'a str, pattern: &str) -> Option<&'a str> {
    stderr
        .lines()
        .find(|line| line.contains(pattern))
        .map(|line| line.trim_matches(['@', ' ', '\r']))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ssh::fixture;

    fn kind(stderr: &str) -> ConnectErrorKind {
        classify_connect(&fixture::server("s01"), stderr, false).kind
    }

    #[test]
    fn classifies_ssh_messages() {
        use ConnectErrorKind as K;
        for (stderr, expected) in [
            (
                "ssh: connect to host 10.0.0.9 port 22: Connection refused",
                K::Refused,
            ),
            (
                "ssh: connect to host 10.0.0.9 port 22: Connection timed out",
                K::Unreachable,
            ),
            (
                "ssh: connect to host 10.0.0.9 port 22: No route to host",
                K::Unreachable,
            ),
            (
                "ssh: Could not resolve hostname s01: Name or service not known",
                K::Unreachable,
            ),
            (
                "ops@10.0.0.9: Permission denied (publickey).",
                K::Authentication,
            ),
            (
                "No ED25519 host key is known for [127.0.0.1]:1 and you have requested strict checking.\nHost key verification failed.",
                K::HostKeyUnknown,
            ),
            (
                "@ WARNING: REMOTE HOST IDENTIFICATION HAS CHANGED! @\nHost key verification failed.",
                K::HostKeyChanged,
            ),
            ("", K::Unreachable),
            (
                "kex_exchange_identification: Connection closed by remote host",
                K::Unreachable,
            ),
            (
                "Unable to negotiate with 10.0.0.9 port 22: no matching key exchange",
                K::InvalidResponse,
            ),
        ] {
            assert_eq!(kind(stderr), expected, "{stderr}");
        }
    }

    #[test]
    fn rejection_after_successful_login_is_credentials_lost() {
        let stderr = "ops@10.0.0.9: Permission denied (publickey).";
        let error = classify_connect(&fixture::server("s01"), stderr, true);
        assert_eq!(error.kind, ConnectErrorKind::CredentialsLost);
    }

    #[test]
    fn every_error_names_the_server_and_has_a_hint() {
        use ConnectErrorKind as K;
        for kind in [
            K::Unreachable,
            K::Refused,
            K::Authentication,
            K::CredentialsLost,
            K::HostKeyUnknown,
            K::HostKeyChanged,
            K::SudoRefused,
            K::Disconnected,
            K::InvalidResponse,
            K::MachineIdMismatch,
        ] {
            let text = transport_error(&fixture::server("s01"), kind, "Words of ssh.").text;
            assert!(
                text.starts_with("`s01` ") && text.contains("\nhint: "),
                "{text}"
            );
        }
    }

    #[test]
    fn classifies_sudo_failures() {
        let server = fixture::server("s01");
        for stderr in [
            "sudo: a password is required",
            "sh: 1: sudo: not found",
            "ops is not in the sudoers file.",
        ] {
            assert_eq!(
                classify_command(&server, stderr).kind,
                ConnectErrorKind::SudoRefused
            );
        }
        assert_eq!(
            classify_command(&server, "oops").kind,
            ConnectErrorKind::InvalidResponse
        );
    }
}
