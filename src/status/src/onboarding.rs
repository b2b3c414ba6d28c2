//! Onboarding checks: which inventory servers can be enabled, and what the operator must fix first.

use std::collections::BTreeMap;

use jiff::Timestamp;
use pooldeck_model::{
    Capacity, ConnectErrorKind, ServerName, ServerState, ServerStatus, state_if_enabled,
};

use super::{FleetStatus, Health, ServerRow, runbook};

/// Whether a server can be enabled, or what prevents it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Readiness {
    /// Reachable, eligible and free of other workloads.
    Ready,
    Enabled,
    /// SSH works, but the server has not been probed. Its sudo needs a password, and pooldeck does
    /// not send that to a disabled server.
    Unchecked,
    /// The host key is unknown or has changed.
    UntrustedHostKey,
    /// The SSH user cannot become root without a password.
    NeedsSudo,
    /// There is no recent probe result, for any other reason.
    NotProbed,
    /// Runs foreign workloads or needs cleanup.
    InUse,
    /// Belongs to another cluster or fleet.
    Foreign,
    /// Fails the node requirements, or hosts the captain.
    Ineligible,
}

impl Readiness {
    pub const fn label(self) -> &'static str {
        match self {
            Self::Ready => "available",
            Self::Enabled => "enabled",
            Self::Unchecked => "unchecked",
            Self::UntrustedHostKey => "untrusted key",
            Self::NeedsSudo => "needs sudo",
            Self::NotProbed => "not probed",
            Self::InUse => "in use",
            Self::Foreign => "foreign",
            Self::Ineligible => "ineligible",
        }
    }

    /// Returns whether nothing is known against enabling the server. Pools take an unchecked one
    /// only after it has passed its checks.
    pub const fn allows_enabling(self) -> bool {
        matches!(self, Self::Ready | Self::Enabled | Self::Unchecked)
    }

    /// Returns whether the operator must fix access before the server can be probed.
    pub const fn needs_setup(self) -> bool {
        matches!(
            self,
            Self::UntrustedHostKey | Self::NeedsSudo | Self::NotProbed
        )
    }
}

/// One inventory server in the onboarding list.
#[derive(Debug, Clone)]
pub struct OnboardingRow {
    pub name: ServerName,
    pub readiness: Readiness,
    pub health: Health,
    /// Probed hardware; `None` before the first successful probe.
    pub capacity: Option<Capacity>,
    /// Label for the SSH result, such as `ok` or `timeout`.
    pub ssh: &'static str,
    /// Label for the sudo result; `-` if unknown.
    pub sudo: &'static str,
    /// Summary of the workloads or issues that the probe found.
    pub findings: String,
}

/// Evaluates every inventory server as if it were enabled. Sorted by name.
pub fn onboarding_rows(status: &FleetStatus, now: Timestamp) -> Vec<OnboardingRow> {
    status
        .servers
        .iter()
        .map(|row| onboarding_row(status, row, now))
        .collect()
}

/// Evaluates one server as if it were enabled.
pub fn onboarding_row(status: &FleetStatus, row: &ServerRow, now: Timestamp) -> OnboardingRow {
    let snapshot = &status.snapshot;
    let observed = snapshot.observed.servers.get(&row.name);
    let host_role = snapshot.host_role(&row.name);
    let state = state_if_enabled(&snapshot.fleet, observed, &row.name, now);

    let readiness = match row.state {
        ServerState::Disabled if host_role.is_some() => Readiness::Ineligible,
        ServerState::Disabled if snapshot.is_sudo_password_refused(&row.name) => {
            Readiness::Unchecked
        }
        ServerState::Disabled => readiness_of(&state, observed),
        _ => Readiness::Enabled,
    };
    let health = match readiness {
        Readiness::Ready | Readiness::Enabled => Health::Ok,
        Readiness::UntrustedHostKey | Readiness::NeedsSudo => Health::Degraded,
        Readiness::Unchecked | Readiness::NotProbed => Health::Unknown,
        Readiness::InUse | Readiness::Foreign | Readiness::Ineligible => Health::Unavailable,
    };

    let findings = match &state {
        _ if let Some(role) = host_role => format!("{role} runs here"),
        _ if readiness == Readiness::Unchecked => {
            "gets the sudo password only once it is enabled".to_owned()
        }
        ServerState::Spare => "nothing".to_owned(),
        ServerState::Unknown(reason)
            if observed.is_some_and(|observed| observed.error.is_none()) =>
        {
            reason.clone()
        }
        ServerState::Unknown(_) => "-".to_owned(),
        other => other.to_string(),
    };

    OnboardingRow {
        name: row.name.clone(),
        readiness,
        health,
        capacity: row.capacity,
        ssh: ssh_label(observed),
        sudo: sudo_label(observed),
        findings,
    }
}

/// Classifies a disabled server by its access problem, or else by the `state` that it would have
/// if it were enabled.
fn readiness_of(state: &ServerState, observed: Option<&ServerStatus>) -> Readiness {
    let error = observed.and_then(|observed| observed.error.as_ref());
    match (state, error.map(|error| error.kind)) {
        (_, Some(ConnectErrorKind::HostKeyUnknown | ConnectErrorKind::HostKeyChanged)) => {
            Readiness::UntrustedHostKey
        }
        (_, Some(ConnectErrorKind::SudoRefused)) => Readiness::NeedsSudo,
        (ServerState::Spare | ServerState::Standby, _) => Readiness::Ready,
        (ServerState::InUse(_) | ServerState::NeedsCleanup(_), _) => Readiness::InUse,
        (ServerState::Foreign(_), _) => Readiness::Foreign,
        (ServerState::Ineligible(_), _) if sudo_label(observed) == NO_ROOT => Readiness::NeedsSudo,
        (ServerState::Unknown(_), _) => Readiness::NotProbed,
        _ => Readiness::Ineligible,
    }
}

const NO_ROOT: &str = "no root";

fn ssh_label(observed: Option<&ServerStatus>) -> &'static str {
    match observed {
        Some(ServerStatus {
            error: Some(error), ..
        }) if error.kind != ConnectErrorKind::SudoRefused => error.stage().1,
        Some(observed) if observed.last_attempt.is_some() => "ok",
        _ => "not tried",
    }
}

fn sudo_label(observed: Option<&ServerStatus>) -> &'static str {
    let error = observed.and_then(|observed| observed.error.as_ref());
    let facts = observed.and_then(|observed| observed.facts.as_ref());
    match (error.map(|error| error.kind), facts) {
        (Some(ConnectErrorKind::SudoRefused), _) => "refused",
        (None, Some(facts)) if facts.root => "ok",
        (None, Some(_)) => NO_ROOT,
        _ => "-",
    }
}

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
    /// Groups the servers with an access problem by what the operator must do.
    pub fn new(status: &FleetStatus, rows: &[OnboardingRow]) -> Self {
        let snapshot = &status.snapshot;
        let mut tasks = Self::default();

        for row in rows {
            let name = row.name.clone();
            let observed = snapshot.observed.servers.get(&name);
            let error = observed.and_then(|observed| observed.error.as_ref());

            match row.readiness {
                Readiness::UntrustedHostKey
                    if error
                        .is_some_and(|error| error.kind == ConnectErrorKind::HostKeyChanged) =>
                {
                    tasks.changed_keys.push(name);
                }
                Readiness::UntrustedHostKey => {
                    let fingerprint = error.and_then(|error| error.presented_key.clone());
                    tasks.untrusted_keys.push((name, fingerprint));
                }
                Readiness::NeedsSudo => {
                    let server = snapshot.fleet.servers.get(&name);
                    let user = server.and_then(|server| server.access.user.as_deref());
                    tasks
                        .sudoers
                        .entry(runbook::sudoers_line(user))
                        .or_default()
                        .push(name);
                }
                Readiness::NotProbed => tasks.not_probed.push(name),
                _ => (),
            }
        }
        tasks
    }

    /// Returns the command that reviews and trusts the unknown host keys, if there are any.
    pub fn trust_command(&self) -> Option<String> {
        let names: Vec<&str> = self
            .untrusted_keys
            .iter()
            .map(|(name, _)| name.as_str())
            .collect();
        (!names.is_empty()).then(|| format!("pooldeck server trust {}", names.join(" ")))
    }
}
