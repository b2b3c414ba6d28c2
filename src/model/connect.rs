//! Classification of SSH connection failures.

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

/// Why a server cannot currently be probed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConnectError {
    pub kind: ConnectErrorKind,
    pub text: String,
    /// When the failures started.
    pub since: Timestamp,
}

impl ConnectError {
    pub fn message(&self) -> &str {
        self.text.split("\nhint: ").next().unwrap_or_default()
    }

    /// Returns the untrusted host key that the server presented: `ED25519 SHA256:…`.
    pub fn presented_key(&self) -> Option<String> {
        let (before, fingerprint) = self.message().split_once(" SHA256:")?;
        let (kind, fingerprint) = (
            before.split(' ').next_back()?,
            fingerprint.split(' ').next()?,
        );
        Some(format!("{kind} SHA256:{fingerprint}"))
    }

    pub fn hint(&self) -> Option<&str> {
        Some(self.text.split_once("\nhint: ")?.1)
    }

    /// Returns how far the last attempt got, and a short label for the failure.
    pub fn stage(&self) -> (ConnectStage, &'static str) {
        let unreachable = || {
            let found = STAGE_PATTERNS
                .iter()
                .find(|(pattern, ..)| self.text.contains(pattern));
            found.map_or(
                (ConnectStage::NoResponse, "no answer"),
                |(_, stage, label)| (*stage, *label),
            )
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

/// Categories of failure that need different handling.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ConnectErrorKind {
    Unreachable,
    /// The TCP connection was refused.
    Refused,
    /// No SSH key was accepted.
    Authentication,
    /// Authentication used to succeed, so the SSH agent or key has probably gone.
    CredentialsLost,
    /// The host key is not in `known_hosts`.
    HostKeyUnknown,
    /// The host key differs from `known_hosts`. Never retried automatically.
    HostKeyChanged,
    /// sudo was denied or requires a password.
    SudoRefused,
    /// An established connection was lost.
    Disconnected,
    /// The response was missing or malformed, or the SSH configuration is invalid.
    InvalidResponse,
    /// The machine ID differs from the one pinned for this name.
    MachineIdMismatch,
}

impl ConnectErrorKind {
    pub const ALL: [Self; 10] = [
        Self::Unreachable,
        Self::Refused,
        Self::Authentication,
        Self::CredentialsLost,
        Self::HostKeyUnknown,
        Self::HostKeyChanged,
        Self::SudoRefused,
        Self::Disconnected,
        Self::InvalidResponse,
        Self::MachineIdMismatch,
    ];

    /// Returns whether the original machine is offline, replaced or reinstalled.
    pub const fn is_gone(self) -> bool {
        self.is_offline() || matches!(self, Self::HostKeyChanged | Self::MachineIdMismatch)
    }

    /// Returns whether no SSH server responds at the address.
    pub const fn is_offline(self) -> bool {
        matches!(self, Self::Unreachable | Self::Refused | Self::Disconnected)
    }

    /// Returns whether the server is offline, or accepts logins but cannot run commands (as after a
    /// disk failure).
    pub const fn is_unresponsive(self) -> bool {
        self.is_offline() || matches!(self, Self::InvalidResponse)
    }

    /// Returns whether there was no response at all, so the fault may be in the network.
    pub const fn may_be_partition(self) -> bool {
        matches!(self, Self::Unreachable | Self::Disconnected)
    }

    /// Short label for tables.
    pub const fn label(self) -> &'static str {
        match self {
            Self::Unreachable => "no ssh",
            Self::Refused => "ssh refused",
            Self::Authentication => "login refused",
            Self::CredentialsLost => "needs a key",
            Self::HostKeyUnknown => "key unknown",
            Self::HostKeyChanged => "key changed",
            Self::SudoRefused => "sudo refused",
            Self::Disconnected => "disconnected",
            Self::InvalidResponse => "unreadable",
            Self::MachineIdMismatch => "other machine",
        }
    }
}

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
    (
        "Could not resolve hostname",
        ConnectStage::NoResponse,
        "name unknown",
    ),
    ("No route to host", ConnectStage::NoResponse, "no route"),
    (
        "Network is unreachable",
        ConnectStage::NoResponse,
        "no route",
    ),
    ("Connection reset", ConnectStage::Port, "closed"),
    ("Connection closed", ConnectStage::Port, "closed"),
    ("timed out", ConnectStage::NoResponse, "timeout"),
    ("no answer", ConnectStage::NoResponse, "timeout"),
    (
        "did not answer within",
        ConnectStage::NoResponse,
        "no answer",
    ),
];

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
