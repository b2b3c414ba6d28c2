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
        let (kind, fingerprint) = (before.split(' ').next_back()?, fingerprint.split(' ').next()?);
        Some(format!("{kind} SHA256:{fingerprint}"))
    }

        pub fn hint(&self) -> Option<&str> {
        Some(self.text.split_once("\nhint: ")?.1)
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
