//! Which captain is active, and whether a standby could take over.

use pooldeck_model::shell;
use pooldeck_planner::plan::format::list;
use pooldeck_state::store::{
    LEASE_TTL,
    failover::{CaptainProcess, EndpointStatus, StandbyCheck},
    snapshot::Snapshot,
};
use schemars::JsonSchema;
use serde::Serialize;

use super::{Alert, AlertKind, AlertTarget};

#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, JsonSchema, strum::Display,
)]
#[serde(rename_all = "snake_case")]
#[strum(serialize_all = "snake_case")]
pub enum CaptainRole {
    Active,
    Standby,
    /// Not running, or cut off from the store.
    Down,
}

/// A captain that is running, or a host that has run one.
#[derive(Debug, Clone, Serialize, JsonSchema)]
pub struct CaptainRow {
    pub host: String,
    pub role: CaptainRole,
    pub pid: Option<u32>,
    /// A standby's latest check of its own host. It is repeated every five minutes.
    pub check: Option<StandbyCheck>,
}

/// Joins the registered hosts with the `running` captains, the active one first.
pub fn captains(snapshot: &Snapshot, running: &[CaptainProcess]) -> Vec<CaptainRow> {
    let lease = snapshot
        .lease
        .as_ref()
        .filter(|lease| lease.age <= LEASE_TTL);

    let mut rows = Vec::new();
    for captain in running {
        rows.push(CaptainRow {
            host: captain.host.name.clone(),
            role: if lease.is_some_and(|lease| Some(lease.epoch) == captain.epoch) {
                CaptainRole::Active
            } else {
                CaptainRole::Standby
            },
            pid: Some(captain.pid),
            check: captain.check.clone(),
        });
    }

    for host in &snapshot.failover.captains {
        if !running.iter().any(|captain| captain.host == *host) {
            rows.push(CaptainRow {
                host: host.name.clone(),
                role: CaptainRole::Down,
                pid: None,
                check: None,
            });
        }
    }

    rows.sort_by(|a, b| (a.role, &a.host).cmp(&(b.role, &b.host)));
    rows
}

/// Summarizes the [`findings`] about the `running` captains and the store's `members` as one alert, if there are any.
pub fn alert(
    snapshot: &Snapshot,
    running: &[CaptainProcess],
    members: &[EndpointStatus],
) -> Option<Alert> {
    let mut found = findings(snapshot, &captains(snapshot, running), members).into_iter();
    let mut first = found.next()?;
    if found.len() > 0 {
        let more = found.len();
        first.message = format!("{} ({more} more in `pooldeck doctor`)", first.message);
    }
    Some(first)
}

/// Returns what would keep the fleet from surviving the next failure.
pub fn findings(
    snapshot: &Snapshot,
    captains: &[CaptainRow],
    endpoints: &[EndpointStatus],
) -> Vec<Alert> {
    let mut found = Vec::new();
    let mut add = |message: String, hint: &str| {
        found.push(Alert::new(
            AlertTarget::Fleet,
            AlertKind::Failover,
            message,
            hint,
        ));
    };

    if let [only] = captains
        && only.role == CaptainRole::Active
    {
        add(
            "there is no standby captain".to_owned(),
            "start a captain with the same store on another host",
        );
    }

    for CaptainRow {
        host, role, check, ..
    } in captains
    {
        if *role == CaptainRole::Down {
            let hint = format!(
                "start it, or run {} if it is retired",
                shell!("pooldeck store forget {}", host)
            );
            add(format!("the captain on {host} is down"), &hint);
        }

        let Some(check) = check else { continue };
        let hint = format!(
            "fix it on {host}; the standby checks again within five minutes, or when restarted"
        );
        for problem in &check.problems {
            add(format!("standby on {host}: {problem}"), &hint);
        }

        // A server that the active captain cannot reach either says nothing about the standby.
        let cut_off: Vec<_> = check
            .unreachable
            .iter()
            .filter(|name| {
                let status = snapshot.observed.servers.get(name.as_str());
                status.is_some_and(|status| status.error.is_none())
            })
            .collect();
        if !cut_off.is_empty() {
            add(
                format!("standby on {host}: could not reach {}", list(cut_off, 3)),
                &hint,
            );
        }
    }

    for EndpointStatus {
        endpoint, error, ..
    } in endpoints
    {
        if let Some(error) = error {
            add(
                format!("etcd member {endpoint} is unhealthy: {error}"),
                "check it with `etcdctl endpoint health`",
            );
        }
    }

    for pool in snapshot.fleet.pools.values() {
        for name in pool.members.keys() {
            let Some(role) = snapshot.host_role(name) else {
                continue;
            };
            add(
                format!("{name} runs {role} but is in pool {}", pool.name),
                "move that service to a host that is in no pool",
            );
        }
    }
    found
}
