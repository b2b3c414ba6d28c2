//! Classification of SSH connection failures.

use jiff::Timestamp;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{Diagnostic, ErrorKind};

/// Why a server cannot currently be probed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConnectError {
    pub kind: ConnectErrorKind,
    pub diagnostic: Diagnostic,
    /// The untrusted host key that the server presented: `ED25519 SHA256:…`.
    pub presented_key: Option<String>,
    /// Why the sudo password is no longer tried on the server, if that is the failure.
    #[serde(default)]
    pub sudo_block: Option<SudoBlock>,
    /// When the failures started.
    pub since: Timestamp,
}

/// Why a sudo password is not sent to a server. It is stored, so that a restarted captain does not
/// cause another authentication failure.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum SudoBlock {
    /// This server rejected the password.
    Rejected,
    /// Another server rejected it before this one was tried.
    NotTried,
}

impl ConnectError {
    /// Creates an error whose message is the label of `kind`.
    pub fn new(kind: ConnectErrorKind, cause: &str, since: Timestamp) -> Self {
        Self {
            kind,
            diagnostic: Diagnostic::new(kind.into(), kind.label()).with_cause(cause),
            presented_key: None,
            sudo_block: None,
            since,
        }
    }

    /// Returns the message, cause and presented host key on one line.
    pub fn message(&self) -> String {
        let summary = self.diagnostic.summary();
        match &self.presented_key {
            Some(key) => format!("{summary} (presented key: {key})"),
            None => summary,
        }
    }

    pub fn hint(&self) -> Option<&str> {
        self.diagnostic.hint.as_deref()
    }

    /// Returns how far the last attempt got, and a short label for the failure.
    pub fn stage(&self) -> (ConnectStage, &'static str) {
        use ConnectErrorKind as Kind;

        let stage = match self.kind {
            Kind::Unreachable => {
                return unreachable_stage(self.diagnostic.cause.as_deref().unwrap_or_default());
            }
            Kind::Refused => ConnectStage::Host,
            Kind::Disconnected => ConnectStage::Port,
            Kind::Authentication
            | Kind::CredentialsLost
            | Kind::HostKeyUnknown
            | Kind::HostKeyChanged => ConnectStage::Ssh,
            Kind::SudoRefused | Kind::InvalidResponse | Kind::MachineIdMismatch => {
                ConnectStage::Login
            }
        };
        (stage, self.kind.label())
    }
}

/// Categories of failure that need different handling.
#[derive(
    Debug,
    Clone,
    Copy,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    Hash,
    Serialize,
    Deserialize,
    JsonSchema,
    strum::EnumIter,
)]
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
    /// sudo was denied, or its password is missing or wrong.
    SudoRefused,
    /// An established connection was lost.
    Disconnected,
    /// The response was missing or malformed, or the SSH configuration is invalid.
    InvalidResponse,
    /// The machine ID differs from the one pinned for this name.
    MachineIdMismatch,
}

impl ConnectErrorKind {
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
            Self::Unreachable => "unreachable",
            Self::Refused => "SSH refused",
            Self::Authentication => "auth failed",
            Self::CredentialsLost => "no SSH key",
            Self::HostKeyUnknown => "key unknown",
            Self::HostKeyChanged => "key changed",
            Self::SudoRefused => "sudo denied",
            Self::Disconnected => "disconnected",
            Self::InvalidResponse => "bad response",
            Self::MachineIdMismatch => "wrong machine",
        }
    }
}

impl From<ConnectErrorKind> for ErrorKind {
    fn from(kind: ConnectErrorKind) -> Self {
        use ConnectErrorKind as Kind;
        match kind {
            Kind::Unreachable | Kind::Refused | Kind::Disconnected | Kind::InvalidResponse => {
                Self::Unavailable
            }
            Kind::Authentication | Kind::CredentialsLost | Kind::SudoRefused => {
                Self::PermissionDenied
            }
            Kind::HostKeyUnknown | Kind::HostKeyChanged | Kind::MachineIdMismatch => {
                Self::FailedPrecondition
            }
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

/// Interprets an error from OpenSSH 8.4 to 10 or connect(2). The first match wins.
fn unreachable_stage(stderr: &str) -> (ConnectStage, &'static str) {
    use ConnectStage::{NoResponse, Port};

    let patterns = [
        // This message also contains `timed out`, so it must come before that pattern.
        ("banner exchange", Port, "no banner"),
        ("Could not resolve hostname", NoResponse, "DNS failure"),
        ("No route to host", NoResponse, "no route"),
        ("Network is unreachable", NoResponse, "no route"),
        ("Connection reset", Port, "closed"),
        ("Connection closed", Port, "closed"),
        ("timed out", NoResponse, "timeout"),
    ];

    for (pattern, stage, label) in patterns {
        if stderr.contains(pattern) {
            return (stage, label);
        }
    }
    (NoResponse, "no response")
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
                (ConnectStage::Port, "no banner"),
            ),
            (
                "ssh: connect to host s1 port 22: No route to host",
                (ConnectStage::NoResponse, "no route"),
            ),
            (
                "ssh: Could not resolve hostname s1: unknown",
                (ConnectStage::NoResponse, "DNS failure"),
            ),
            (
                "kex_exchange_identification: Connection closed by remote host",
                (ConnectStage::Port, "closed"),
            ),
            ("", (ConnectStage::NoResponse, "no response")),
        ] {
            let error =
                ConnectError::new(ConnectErrorKind::Unreachable, stderr, Timestamp::UNIX_EPOCH);
            assert_eq!(error.stage(), expected, "{stderr}");
        }
    }
}
