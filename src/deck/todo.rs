
use std::collections::BTreeMap;

use super::{
    runbook,
    world::{OnboardingRow, Readiness, FleetStatus},
};
use crate::fleet::{ServerName, ConnectError, ConnectErrorKind};

/// Access problems that the operator must fix before servers can be probed.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SetupTasks {
    /// Servers with an untrusted host key, each with the fingerprint it presented, if known.
    pub untrusted_keys: Vec<(ServerName, Option<String>)>,
    /// Servers whose host key differs from the one in `known_hosts`.
    pub changed_keys: Vec<ServerName>,
    /// Missing sudoers lines, each with the servers that need it.
    pub sudoers: BTreeMap<String, Vec<ServerName>>,
    /// Servers that could not be probed for another reason.
    pub not_probed: Vec<ServerName>,
}

impl SetupTasks {
        pub fn new(status: &FleetStatus, rows: &[OnboardingRow]) -> Self {
        let snapshot = &status.snapshot;
        let mut it = Self::default();
        for row in rows {
            let name = row.name.clone();
            let observed = snapshot.observed.servers.get(&name);
            let error = observed.and_then(|observed| observed.error.as_ref());
            match row.readiness {
                Readiness::UntrustedHostKey
                    if error.is_some_and(|it| it.kind == ConnectErrorKind::HostKeyChanged) =>
                {
                    it.changed_keys.push(name);
                }
                Readiness::UntrustedHostKey => {
                    let fingerprint = error.and_then(ConnectError::presented_key);
                    it.untrusted_keys.push((name, fingerprint));
                }
                Readiness::NeedsSudo => {
                    let server = snapshot.fleet.servers.get(&name);
                    let user = server.and_then(|server| server.access.user.as_deref());
                    it.sudoers
                        .entry(runbook::sudoers_line(user))
                        .or_default()
                        .push(name);
                }
                Readiness::NotProbed => it.not_probed.push(name),
                _ => (),
            }
        }
        it
    }

    /// Returns the command that reviews and trusts the unknown host keys, if there are any.
        pub fn trust_command(&self) -> Option<String> {
        let names: Vec<&str> = self.untrusted_keys.iter().map(|(name, _)| name.as_str()).collect();
        (!names.is_empty()).then(|| format!("pooldeck server trust {}", names.join(" ")))
    }

    /// Returns the trust command, or else the sudoers lines.
        pub fn clipboard_text(&self) -> Option<String> {
        let lines: Vec<&str> = self.sudoers.keys().map(String::as_str).collect();
        let lines = (!lines.is_empty()).then(|| lines.join("\n"));
        self.trust_command().or(lines)
    }
}
