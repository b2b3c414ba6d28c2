
use super::{ConnectError, ConnectErrorKind};

/// The furthest layer that responded to a connection attempt. For display only.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum ConnectStage {
    NoResponse,
    /// The host responded, but the port is closed.
    Host,
    /// The port is open, but the SSH handshake did not complete.
    Port,
    /// The handshake completed, but host verification or authentication failed.
    Ssh,
    /// Login succeeded, but sudo or the command failed.
    Login,
}

/// Messages from OpenSSH 8.4 to 10 and connect(2). The first match wins.
const STAGE_PATTERNS: [(&str, ConnectStage, &str); 9] = [
    ("banner exchange", ConnectStage::Port, "port silent"),
    ("Could not resolve hostname", ConnectStage::NoResponse, "name unknown"),
    ("No route to host", ConnectStage::NoResponse, "no route"),
    ("Network is unreachable", ConnectStage::NoResponse, "no route"),
    ("Connection reset", ConnectStage::Port, "closed"),
    ("Connection closed", ConnectStage::Port, "closed"),
    ("timed out", ConnectStage::NoResponse, "timeout"),
    ("no answer", ConnectStage::NoResponse, "timeout"),
    ("did not answer within", ConnectStage::NoResponse, "no answer"),
];

impl ConnectError {
    /// Returns how far the last attempt got, and a short label for the failure.
        pub fn stage(&self) -> (ConnectStage, &'static str) {
        let unreachable = || {
            let found = STAGE_PATTERNS.iter().find(|(pattern, ..)| self.text.contains(pattern));
            found.map_or((ConnectStage::NoResponse, "no answer"), |(_, stage, label)| {
                (*stage, *label)
            })
        };
        match self.kind {
            ConnectErrorKind::Unreachable => unreachable(),
            ConnectErrorKind::Refused => (ConnectStage::Host, "refused"),
            ConnectErrorKind::Authentication => (ConnectStage::Ssh, "login refused"),
            ConnectErrorKind::CredentialsLost => (ConnectStage::Ssh, "needs a key"),
            ConnectErrorKind::HostKeyUnknown => (ConnectStage::Ssh, "key unknown"),
            ConnectErrorKind::HostKeyChanged => (ConnectStage::Ssh, "key changed"),
            ConnectErrorKind::SudoRefused => (ConnectStage::Login, "sudo refused"),
            ConnectErrorKind::Disconnected => (ConnectStage::Port, "broke off"),
            ConnectErrorKind::InvalidResponse => (ConnectStage::Login, "not understood"),
            ConnectErrorKind::MachineIdMismatch => (ConnectStage::Login, "other machine"),
        }
    }
}

#[cfg(test)]
mod tests {
    use jiff::Timestamp;

    use super::*;

    #[test]
    fn distinguishes_network_failures() {
        for (stderr, expected) in [
            (
                "ssh: connect to host s1 port 22: Connection timed out",
                (ConnectStage::NoResponse, "timeout"),
            ),
            (
                "Connection timed out during banner exchange",
                (ConnectStage::Port, "port silent"),
            ),
            (
                "ssh: connect to host s1 port 22: No route to host",
                (ConnectStage::NoResponse, "no route"),
            ),
            (
                "ssh: Could not resolve hostname s1: unknown",
                (ConnectStage::NoResponse, "name unknown"),
            ),
            (
                "kex_exchange_identification: Connection closed by remote host",
                (ConnectStage::Port, "closed"),
            ),
            ("ssh said nothing", (ConnectStage::NoResponse, "no answer")),
        ] {
            let error = ConnectError {
                kind: ConnectErrorKind::Unreachable,
                text: format!("`s1` cannot be reached: {stderr}\nhint: look"),
                since: Timestamp::UNIX_EPOCH,
            };
            assert_eq!(error.stage(), expected, "{stderr}");
        }
    }
}
