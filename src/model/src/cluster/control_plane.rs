//! The state of a pool's etcd, API servers, API endpoint and overlay network, as seen from one control plane.
//!
//! `assets/steps/standalone/inspect-control-plane.sh` reports it. The output is untrusted, so it is
//! bounded.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, Ipv4Addr},
    sync::Arc,
};

use jiff::Timestamp;
use serde::{Deserialize, Serialize, de::DeserializeOwned};

use super::{
    counters::{ApiServerCounters, EtcdCounters},
    etcd::{EtcdAlarm, EtcdMember, EtcdStatus, MemberStatus},
    unavailable_workload::Replicas,
};
use crate::{
    Bytes, Endpoint, Pool, Role, Script, ScriptVerb, ServerName,
    pool::gate::{Gate, GateState},
};

/// etcd's default for `--quota-backend-bytes`.
pub const DEFAULT_ETCD_QUOTA: Bytes = Bytes(2 << 30);

/// Maximum length of the untrusted member list. etcd recommends at most seven.
const MAX_MEMBERS: usize = 16;

/// How many workloads one inspection counts the pods of.
pub const MAX_WORKLOADS: usize = 16;

/// Maximum length of [`OverlayStatus::unreachable`].
const MAX_UNREACHABLE_NODES: usize = 200;

/// Maximum length of a name or error that is taken from the output.
const MAX_TEXT_CHARS: usize = 200;

const NO_RESPONSE: &str = "no response";

/// The latest inspection of a pool's control plane.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Inspection {
    /// When it started. It may have missed later changes.
    pub at: Timestamp,
    /// The error says why no control plane could be inspected.
    pub result: Result<ControlPlaneStatus, String>,
}

impl Inspection {
    /// Returns the inspection that `pool` has if nothing is wrong, for predictions.
    pub fn healthy(pool: &Pool, at: Timestamp) -> Arc<Self> {
        let result = Ok(ControlPlaneStatus::healthy(pool));
        Arc::new(Self { at, result })
    }
}

/// What one control plane reports about all of them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ControlPlaneStatus {
    /// `None` for external etcd. The error says why no member gave the member list.
    pub etcd: Option<Result<EtcdStatus, String>>,
    /// The result of `/readyz` on each control plane.
    pub api_servers: BTreeMap<ServerName, Result<(), String>>,
    /// The API servers that answered `/readyz` with a failed check.
    #[serde(default)]
    pub unready_api_servers: BTreeSet<ServerName>,
    /// Why the virtual IP or external load balancer does not lead to an API server.
    pub endpoint_error: Option<String>,
    /// `None` without Flannel's VXLAN interface.
    pub overlay: Option<OverlayStatus>,
    /// The addresses of the tested kubelets that accepted no connection.
    #[serde(default)]
    pub silent_kubelets: BTreeSet<IpAddr>,
    /// The counters of each API server that is ready.
    #[serde(default)]
    pub api_server_counters: BTreeMap<ServerName, ApiServerCounters>,
    /// The counters of each control plane's etcd member, if that has answered.
    #[serde(default)]
    pub etcd_counters: BTreeMap<ServerName, EtcdCounters>,
    /// The state of each of the pool's own gates, by its text.
    #[serde(default)]
    pub gates: BTreeMap<String, GateState>,
    /// The pod counts of the workloads that a run has left unavailable, by `NAMESPACE/KIND/NAME`.
    #[serde(default)]
    pub workloads: BTreeMap<String, Replicas>,
}

/// Which nodes one control plane reaches through Flannel. A node has the first address of its pod CIDR.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct OverlayStatus {
    /// Overlay address of the control plane that ran the test.
    pub observer: Ipv4Addr,
    /// At most 200 nodes that did not answer, including those that are down.
    pub unreachable: BTreeSet<Ipv4Addr>,
}

impl OverlayStatus {
    /// Parses `OBSERVER UNREACHABLE...`, up to the first word that is not an address.
    fn parse(text: &str) -> Option<Self> {
        let mut addresses = text.split(' ').map_while(|word| word.parse().ok());
        Some(Self {
            observer: addresses.next()?,
            unreachable: addresses.take(MAX_UNREACHABLE_NODES).collect(),
        })
    }
}

impl ControlPlaneStatus {
    pub const SCRIPT: &str = "inspect-control-plane";

    /// Returns the script that reports the status of `pool`. It runs on any of its control planes.
    pub fn script(pool: &Pool) -> Script {
        let control_planes = pool.with_role(Role::ControlPlane);
        let addresses: Vec<_> = control_planes
            .map(|(_, member)| member.address.to_string())
            .collect();
        let endpoint = has_load_balancer(pool).then(|| pool.api().to_string());

        Script::new(Self::SCRIPT, ScriptVerb::Check)
            .with("POOLDECK_POOL", &pool.name)
            .with("POOLDECK_CONTROL_PLANES", &addresses.join(" "))
            .with("POOLDECK_API", &endpoint.unwrap_or_default())
    }

    /// Parses the output of [`Self::script`]: lines of `SUBJECT ok|failed TEXT`.
    ///
    /// # Errors
    /// If the output is incomplete.
    pub fn parse(output: &str, pool: &Pool) -> Result<Self, String> {
        if !output.lines().any(|line| line == "end") {
            return Err(sanitize(
                &crate::script::script_output::diagnose(output).message,
            ));
        }

        let responses = Responses(output);
        let api_servers = pool.with_role(Role::ControlPlane).map(|(name, member)| {
            let response = responses.get(&format!("api/{}", member.address));
            (name.clone(), response.map(drop))
        });

        let endpoint_error = if has_load_balancer(pool) {
            responses.get("endpoint").err()
        } else {
            None
        };

        let mut unready_api_servers = BTreeSet::new();
        let mut api_server_counters = BTreeMap::new();
        let mut etcd_counters = BTreeMap::new();
        for (name, member) in pool.with_role(Role::ControlPlane) {
            if responses
                .get(&format!("api-unready/{}", member.address))
                .is_ok()
            {
                unready_api_servers.insert(name.clone());
            }

            let metrics = |subject| responses.metrics(&format!("{subject}/{}", member.address));
            if let Some(counters) = ApiServerCounters::parse(&metrics("api-metrics")) {
                api_server_counters.insert(name.clone(), counters);
            }
            if let Some(counters) = EtcdCounters::parse(&metrics("etcd-metrics")) {
                etcd_counters.insert(name.clone(), counters);
            }
        }

        let kubelets = responses.get("silent-kubelets").unwrap_or_default();
        let silent_kubelets = kubelets.split(' ').filter_map(|word| word.parse().ok());

        Ok(Self {
            silent_kubelets: silent_kubelets.take(MAX_UNREACHABLE_NODES).collect(),
            api_server_counters,
            etcd_counters,
            gates: BTreeMap::new(),
            workloads: BTreeMap::new(),
            etcd: (!pool.external_etcd).then(|| responses.etcd()),
            api_servers: api_servers.collect(),
            unready_api_servers,
            endpoint_error,
            overlay: responses.get("overlay").ok().and_then(OverlayStatus::parse),
        })
    }

    /// Returns a status in which every component works and the first control plane leads etcd.
    fn healthy(pool: &Pool) -> Self {
        let members = pool
            .with_role(Role::ControlPlane)
            .zip(1..)
            .map(|((name, member), id)| EtcdMember {
                id,
                name: name.to_string(),
                host: member.address.to_string(),
                is_learner: false,
                status: Ok(MemberStatus {
                    leader: Some(1),
                    size: Bytes(0),
                    quota: DEFAULT_ETCD_QUOTA,
                    version: None,
                }),
            });

        let etcd = EtcdStatus {
            members: members.collect(),
            alarms: Some(BTreeSet::new()),
        };

        Self {
            etcd: (!pool.external_etcd).then_some(Ok(etcd)),
            api_servers: pool
                .with_role(Role::ControlPlane)
                .map(|(name, _)| (name.clone(), Ok(())))
                .collect(),
            unready_api_servers: BTreeSet::new(),
            endpoint_error: None,
            overlay: None,
            silent_kubelets: BTreeSet::new(),
            api_server_counters: BTreeMap::new(),
            etcd_counters: BTreeMap::new(),
            gates: BTreeMap::new(),
            workloads: BTreeMap::new(),
        }
    }

    /// Returns the state of stacked etcd, if a member reported it.
    pub fn etcd(&self) -> Option<&EtcdStatus> {
        self.etcd.as_ref()?.as_ref().ok()
    }

    /// Returns whether the status was made for the control planes that `pool` has now.
    pub fn covers(&self, pool: &Pool) -> bool {
        let control_planes = pool.with_role(Role::ControlPlane).map(|(name, _)| name);
        self.api_servers.keys().eq(control_planes)
    }

    /// Returns whether the status was made for the gates that `pool` has now.
    pub fn covers_gates(&self, pool: &Pool) -> bool {
        let mut gates = pool.settings.patching.gates.iter();
        gates.all(|gate| self.gates.contains_key(&gate.to_string()))
    }

    /// Returns the first of the pool's gates that can never open, with its state.
    pub fn invalid_gate<'a>(&'a self, pool: &'a Pool) -> Option<(&'a Gate, &'a GateState)> {
        pool.settings.patching.gates.iter().find_map(|gate| {
            let state = self.gates.get(&gate.to_string())?;
            matches!(state, GateState::Invalid(_)).then_some((gate, state))
        })
    }

    /// Counts the etcd members, API servers and endpoint that work.
    pub fn working(&self) -> usize {
        self.etcd().map_or(0, |etcd| etcd.voters().healthy)
            + self
                .api_servers
                .values()
                .filter(|readiness| readiness.is_ok())
                .count()
            + usize::from(self.endpoint_error.is_none())
    }

    /// Returns whether every etcd voter, every API server and the endpoint work.
    pub fn all_work(&self) -> bool {
        let voters = match &self.etcd {
            None => 0,
            Some(Ok(etcd)) => etcd.voters().total,
            Some(Err(_)) => return false,
        };

        // The endpoint counts as one component.
        self.working() == voters + self.api_servers.len() + 1
    }
}

const fn has_load_balancer(pool: &Pool) -> bool {
    matches!(pool.endpoint, Endpoint::Vip { .. } | Endpoint::External(_))
}

/// The script's output.
struct Responses<'a>(&'a str);

impl Responses<'_> {
    /// Returns the text of the line `SUBJECT ok TEXT`, or else why that check failed.
    fn get(&self, subject: &str) -> Result<&str, String> {
        let mut lines = self.0.lines();
        let line = lines.find_map(|line| line.strip_prefix(subject)?.strip_prefix(' '));

        match line.map(|line| line.split_once(' ').unwrap_or((line, ""))) {
            Some(("ok", text)) => Ok(text),
            Some((_, text)) if !text.trim().is_empty() => Err(sanitize(text)),
            _ => Err(NO_RESPONSE.to_owned()),
        }
    }

    /// Returns the metrics of a record, in which `;` separates the lines. Empty if it failed.
    fn metrics(&self, subject: &str) -> String {
        self.get(subject).unwrap_or_default().replace(';', "\n")
    }

    fn json<T: DeserializeOwned>(&self, subject: &str) -> Result<T, String> {
        serde_json::from_str(self.get(subject)?)
            .map_err(|error| sanitize(&format!("invalid response: {error}")))
    }

    /// Combines etcd's member list with its alarms and the status of each member.
    fn etcd(&self) -> Result<EtcdStatus, String> {
        let list: MemberList = self.json("members")?;
        if !(1..=MAX_MEMBERS).contains(&list.members.len()) {
            return Err(format!("etcd lists {} members", list.members.len()));
        }

        let alarms = self.json::<AlarmList>("alarms").ok();
        Ok(EtcdStatus {
            members: list
                .members
                .iter()
                .map(|entry| self.member(entry))
                .collect(),
            alarms: alarms.map(|list| list.alarms.iter().map(|entry| entry.alarm).collect()),
        })
    }

    fn member(&self, entry: &MemberEntry) -> EtcdMember {
        let url = entry.peer_urls.first().map_or("", String::as_str);
        let authority = url.split_once("://").map_or(url, |(_, rest)| rest);
        let host = authority
            .rsplit_once(':')
            .map_or(authority, |(host, _)| host);

        EtcdMember {
            id: entry.id.0,
            name: sanitize(&entry.name),
            host: sanitize(host),
            is_learner: entry.is_learner,
            status: self.member_status(entry.id.0, host),
        }
    }

    /// Returns the status that `host` reported, provided that it runs the member `id`.
    fn member_status(&self, id: u64, host: &str) -> Result<MemberStatus, String> {
        let response: StatusResponse = self.json(&format!("member/{host}"))?;

        // A stale member can have the address of its successor, and must not count as healthy.
        if response.header.member_id.0 != id {
            return Err("another member has its address".to_owned());
        }

        let quota = match response.db_size_quota.0 {
            // Before 3.6, etcd does not report its quota.
            0 => self.configured_quota().unwrap_or(DEFAULT_ETCD_QUOTA),
            reported => Bytes(reported),
        };

        Ok(MemberStatus {
            leader: (response.leader.0 != 0).then_some(response.leader.0),
            size: Bytes(response.db_size.0),
            quota,
            version: sanitize(&response.version).parse().ok(),
        })
    }

    /// Returns the value of etcd's `--quota-backend-bytes` flag, unless it is unset or zero.
    fn configured_quota(&self) -> Option<Bytes> {
        let bytes: u64 = self.get("quota").ok()?.trim().parse().ok()?;
        (bytes > 0).then_some(Bytes(bytes))
    }
}

/// Truncates untrusted text and removes its control characters.
fn sanitize(text: &str) -> String {
    let printable = text.trim().chars().filter(|c| !c.is_control());
    printable.take(MAX_TEXT_CHARS).collect()
}

/// A 64-bit integer, which etcd's JSON gateway writes as a string and omits if it is zero.
#[derive(Default, Deserialize)]
#[serde(try_from = "String")]
struct Uint64(u64);

impl TryFrom<String> for Uint64 {
    type Error = std::num::ParseIntError;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        text.parse().map(Self)
    }
}

#[derive(Deserialize)]
struct MemberList {
    members: Vec<MemberEntry>,
}

#[derive(Deserialize)]
struct MemberEntry {
    #[serde(rename = "ID")]
    id: Uint64,
    #[serde(default)]
    name: String,
    #[serde(rename = "peerURLs")]
    peer_urls: Vec<String>,
    #[serde(default, rename = "isLearner")]
    is_learner: bool,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct StatusResponse {
    header: ResponseHeader,
    #[serde(default)]
    leader: Uint64,
    db_size: Uint64,
    #[serde(default)]
    db_size_quota: Uint64,
    #[serde(default)]
    version: String,
}

#[derive(Deserialize)]
struct ResponseHeader {
    member_id: Uint64,
}

#[derive(Deserialize)]
struct AlarmList {
    #[serde(default)]
    alarms: Vec<AlarmEntry>,
}

#[derive(Deserialize)]
struct AlarmEntry {
    alarm: EtcdAlarm,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::etcd::Voters;

    /// Member 3 never started, member 4 is a learner, and
    /// member 5 is an earlier installation of member 1's server.
    const OUTPUT: &str = r#"members ok {"members":[{"ID":"1","name":"a","peerURLs":["https://10.0.0.1:2380"]},{"ID":"2","name":"b","peerURLs":["https://b.example:2380"]},{"ID":"3","peerURLs":["https://10.0.0.9:2380"]},{"ID":"4","peerURLs":["https://10.0.0.4:2380"],"isLearner":true},{"ID":"5","name":"a","peerURLs":["https://10.0.0.1:2390"]}]}
quota ok 8000
alarms ok {"header":{},"alarms":[{"memberID":"1","alarm":"NOSPACE"}]}
member/10.0.0.1 ok {"header":{"member_id":"1"},"leader":"1","dbSize":"4000"}
member/b.example ok {"header":{"member_id":"2"},"dbSize":"900","dbSizeQuota":"1000"}
member/10.0.0.9 failed no route to host"#;

    #[test]
    fn member_is_healthy_only_if_it_answers_itself_and_has_a_leader() {
        let etcd = Responses(OUTPUT).etcd().unwrap();
        assert_eq!(
            etcd.voters(),
            Voters {
                healthy: 1,
                total: 4
            }
        );
        assert!(etcd.has_alarm(EtcdAlarm::NoSpace));
        assert_eq!(
            etcd.members[0].status.as_ref().unwrap().percent_of_quota(),
            50
        );
        assert_eq!(etcd.fullest().unwrap().percent_of_quota(), 90);
        assert_eq!(etcd.members[2].status, Err("no route to host".to_owned()));
        assert!(etcd.members[4].status.is_err());
    }

    #[test]
    fn missing_or_invalid_responses_are_unknown() {
        for output in [
            "",
            "members ok {}",
            "members ok {\"members\":[]}",
            "members failed refused",
        ] {
            assert!(Responses(output).etcd().is_err(), "{output}");
        }
        let without_alarms = OUTPUT.replace("alarms ok", "alarms failed");
        assert_eq!(Responses(&without_alarms).etcd().unwrap().alarms, None);
    }
}
