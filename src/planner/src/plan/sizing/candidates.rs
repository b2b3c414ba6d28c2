//! Classifies servers as candidates for a pool, or records why they are excluded.
//!
//! A candidate must be spare according to both the store and the latest probe.

use std::net::{IpAddr, Ipv4Addr};

use ipnet::Ipv4Net;
use jiff::Timestamp;
use pooldeck_model::{
    Capacity, Facts, Fleet, MachineId, Member, Observed, Pool, Role, Server, ServerName,
    ServerState, ServerStatus,
    fleet::server_state::{server_state, state_from_facts},
};

use crate::plan::Site;

/// A spare server that can become a node.
#[derive(Debug, Clone)]
pub struct Candidate<'a> {
    pub server: &'a Server,
    /// Pool membership is tied to this ID, not to the server name.
    pub machine: &'a MachineId,
    pub capacity: Capacity,
    /// The node IP.
    pub address: Ipv4Addr,
    pub facts: &'a Facts,
}

impl Candidate<'_> {
    pub fn name(&self) -> &ServerName {
        &self.server.name
    }

    /// Returns whether the probe found all the packages and images of a worker of `pool`.
    pub fn is_warm_for(&self, pool: &Pool) -> bool {
        crate::plan::procedures::warm::is_warm_for(pool, self.facts)
    }

    pub fn to_member(&self, role: Role) -> Member {
        Member {
            role,
            machine: self.machine.clone(),
            address: self.address.into(),
            capacity: self.capacity,
        }
    }
}

/// A server that cannot be added to a pool.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Exclusion {
    pub server: ServerName,
    /// Never `Spare`.
    pub state: ServerState,
    /// Whether the server is spare, and only this request cannot use it.
    is_spare: bool,
}

impl Exclusion {
    /// Excludes a spare server that does not meet the requirements of this request.
    pub fn ineligible(server: &ServerName, reason: String) -> Self {
        Self {
            server: server.clone(),
            state: ServerState::Ineligible(reason),
            is_spare: true,
        }
    }

    /// Formats the state and its reason. A spare is called that, as it is in the list of servers.
    pub fn describe(&self) -> String {
        match &self.state {
            ServerState::Ineligible(reason) if self.is_spare => format!("spare, but {reason}"),
            state => state.to_string(),
        }
    }
}

/// All servers outside pools, split into candidates and exclusions.
#[derive(Debug, Clone, Default)]
pub struct Survey<'a> {
    /// Sorted by name.
    pub candidates: Vec<Candidate<'a>>,
    /// Enabled servers that cannot be used.
    pub excluded: Vec<Exclusion>,
    /// Number of servers without `pooldeck_use: true`.
    pub disabled: usize,
}

impl Survey<'_> {
    /// Excludes each candidate for which `objection` returns a reason.
    pub fn exclude(&mut self, objection: impl Fn(&Candidate<'_>) -> Option<String>) {
        self.candidates.retain(|candidate| {
            let Some(reason) = objection(candidate) else {
                return true;
            };
            self.excluded
                .push(Exclusion::ineligible(candidate.name(), reason));
            false
        });
    }
}

/// Classifies every server in the fleet.
pub(crate) fn survey<'a>(
    fleet: &'a Fleet,
    observed: &'a Observed,
    now: Timestamp,
    site: &Site,
) -> Survey<'a> {
    let mut survey = Survey::default();
    for server in fleet.servers.values() {
        match classify(fleet, observed, server, now, site) {
            Ok(candidate) => survey.candidates.push(candidate),
            Err(ServerState::Disabled) => survey.disabled += 1,
            Err(ServerState::Member(_)) => {}
            Err(state) => survey.excluded.push(Exclusion {
                server: server.name.clone(),
                state,
                is_spare: false,
            }),
        }
    }
    survey
}

/// Returns the server as a candidate, or the state that excludes it.
pub(crate) fn classify<'a>(
    fleet: &Fleet,
    observed: &'a Observed,
    server: &'a Server,
    now: Timestamp,
    site: &Site,
) -> Result<Candidate<'a>, ServerState> {
    let status = observed.servers.get(&server.name);
    match server_state(fleet, status, &server.name, now) {
        ServerState::Spare | ServerState::Standby => {}
        other => return Err(other),
    }

    let facts = status
        .and_then(|status| status.facts.as_ref())
        .ok_or_else(|| ServerState::Unknown("not probed yet".to_owned()))?;
    check_eligible(server, facts, site).map_err(ServerState::Ineligible)
}

/// Returns a member that must join again as a candidate, or the reason why it is none. Unless it still
/// has its claim, it must be as clean as a spare.
pub(crate) fn rejoining<'a>(
    fleet: &Fleet,
    server: &'a Server,
    status: &'a ServerStatus,
    is_claimed: bool,
    site: &Site,
) -> Result<Candidate<'a>, String> {
    let facts = status.facts.as_ref().ok_or("not probed yet")?;

    // Its last preflight report is that of the old installation. The run has a preflight step.
    let without_report = ServerStatus {
        preflight: None,
        ..status.clone()
    };
    let state = state_from_facts(fleet, None, facts, &without_report);
    if !is_claimed && state != ServerState::Spare {
        return Err(state.to_string());
    }

    check_eligible(server, facts, site)
}

/// Checks the node requirements that apply to every pool.
fn check_eligible<'a>(
    server: &'a Server,
    facts: &'a Facts,
    site: &Site,
) -> Result<Candidate<'a>, String> {
    let machine = facts.machine.as_ref().ok_or("no machine-id")?;
    if site.machine.as_ref() == Some(machine) {
        return Err("the captain runs on it".to_owned());
    }

    let address = match server.node_address.or(facts.ssh_address) {
        Some(IpAddr::V4(address)) => address,
        Some(IpAddr::V6(address)) => {
            return Err(format!(
                "IPv6 address {address} is unsupported; set `pooldeck_address` to an IPv4 address"
            ));
        }
        None => return Err("node address unknown".to_owned()),
    };
    let is_assigned = facts
        .addresses
        .iter()
        .filter_map(|text| text.parse::<Ipv4Net>().ok())
        .any(|net| net.addr() == address);
    if !is_assigned {
        return Err(format!(
            "{address} is not assigned to any interface; set `pooldeck_address`"
        ));
    }

    Ok(Candidate {
        server,
        machine,
        capacity: facts.capacity,
        address,
        facts,
    })
}
