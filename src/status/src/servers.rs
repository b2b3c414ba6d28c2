//! Server status: combines SSH probes, the Node object and open runs into one condition.
//!
//! A [`ServerRow`] is derived in three steps. The server's planning state decides which observations
//! matter. Those give a [`ServerCondition`]. If that condition is the intended effect of a run, such
//! as a cordon or a reboot, the run's activity replaces it.

use std::{collections::HashMap, fmt};

use jiff::{SignedDuration, Timestamp};
use pooldeck_model::{
    Capacity, ConnectErrorKind, Maintenance, NodeStatus, Pool, PoolName, Role, RunId, ServerName,
    ServerState,
    cluster::cluster_health::PressureKind,
    health::{Explanation, Fault, FaultKind, PoolHealth, Remedy},
    hint, server_state, shell, suggest,
    usage::{MAX_AGE, Utilization},
};
use pooldeck_planner::{
    ops::{Request, repair},
    plan::{Action, procedures::warm},
    steps::NodeEffect,
};
use pooldeck_state::{
    run::{Direction, Run, StepState},
    store::{failover::HostRole, snapshot::Snapshot},
};
use strum::IntoEnumIterator;

use super::{
    Health,
    downtime::{SETTLE_TIME, is_changing, is_incomplete, is_rebooting, just_ended},
};

/// Time for a change to a Node to reach the store through the cluster watch.
const WATCH_DELAY: SignedDuration = SignedDuration::from_secs(10);

/// How long a remedy that did not help is not recommended again.
const FAILED_REMEDY_MEMORY: SignedDuration = SignedDuration::from_hours(1);

/// How long after a failed repair its fault can still reappear under another name.
const NEW_FAULT_AFTER: SignedDuration = SignedDuration::from_mins(5);

/// Returns whether a measurement taken at `observed` may still be shown as a number.
pub fn is_recent(observed: Timestamp, now: Timestamp) -> bool {
    now.duration_since(observed) < MAX_AGE
}

/// The most important fact about a server right now. `Display` gives its table label.
#[derive(Debug, Clone, Copy, PartialEq, Eq, strum::EnumIter)]
pub enum ServerCondition {
    Ok,
    /// A spare that has the packages and images of a pool, or those that the inventory names.
    Warm,
    /// A spare that only the pools of a scoped token can use, or that has leftover data.
    Restricted,
    Disabled,
    /// Disabled, and runs the captain.
    CaptainHost,
    /// Disabled, and runs a member of the etcd store.
    StoreHost,
    Maintenance,
    /// A spare that is powered off until a run needs it.
    Standby,
    /// Powered off by a shutdown. It stays off, and raises no alerts, until an operator starts it.
    ShutDown,
    InUse,
    Foreign,
    NeedsCleanup,
    Quarantined,
    Ineligible,
    /// Reserved by a run that has not started on it.
    Queued,
    Joining,
    Leaving,
    /// Between two steps, or a finished change has not been observed yet.
    Changing,
    /// Executing this step.
    #[strum(disabled)]
    Running(Action),
    RollingBack,
    /// Its run is waiting for a precondition or for an operator.
    Waiting,
    /// There is no recent probe result.
    PendingProbe,
    /// Unreachable during a suspected network partition.
    Partitioned,
    /// SSH works, but the Node cannot be read.
    ApiUnreachable,
    #[strum(disabled)]
    ConnectFailed(ConnectErrorKind),
    /// Answers SSH, but is slow to probe.
    Overloaded,
    /// Unreachable over SSH and NotReady.
    Down,
    /// A pool member with this fault.
    #[strum(disabled)]
    Fault(FaultKind),
    /// NotReady only because the operator has yet to install a CNI.
    AwaitingCni,
    #[strum(disabled)]
    Pressure(PressureKind),
    /// Cordoned outside a maintenance window.
    Cordoned,
    /// Schedulable during a maintenance window.
    NotCordoned,
    /// A pool member that was removed from the inventory.
    NotListed,
}

impl ServerCondition {
    /// Returns every possible label, some of them repeatedly.
    pub fn labels() -> impl Iterator<Item = &'static str> {
        Self::iter()
            .chain(Action::ALL.map(Self::Running))
            .chain(ConnectErrorKind::iter().map(Self::ConnectFailed))
            .chain(FaultKind::iter().map(Self::Fault))
            .chain(PressureKind::iter().map(Self::Pressure))
            .map(Self::label)
    }

    pub fn health(self) -> Health {
        self.describe().0
    }

    pub fn label(self) -> &'static str {
        self.describe().1
    }

    fn describe(self) -> (Health, &'static str) {
        match self {
            Self::Ok => (Health::Ok, "ready"),
            Self::Warm => (Health::Ok, "warm"),
            Self::Restricted => (Health::Ok, "restricted"),
            Self::Disabled => (Health::Disabled, "disabled"),
            Self::CaptainHost => (Health::Disabled, "captain host"),
            Self::StoreHost => (Health::Disabled, "store host"),
            Self::Maintenance => (Health::Maintenance, "maintenance"),
            Self::Standby => (Health::Ok, "standby"),
            Self::ShutDown => (Health::Maintenance, "shut down"),
            Self::InUse => (Health::Unavailable, "in use"),
            Self::Foreign => (Health::Unavailable, "foreign"),
            Self::NeedsCleanup => (Health::Unavailable, "needs cleanup"),
            Self::Quarantined => (Health::Unavailable, "quarantined"),
            Self::Ineligible => (Health::Unavailable, "ineligible"),
            Self::Queued => (Health::Changing, "queued"),
            Self::Joining => (Health::Changing, "joining"),
            Self::Leaving => (Health::Changing, "leaving"),
            Self::Changing => (Health::Changing, "changing"),
            Self::Running(action) => (Health::Changing, action.spec().label),
            Self::RollingBack => (Health::Changing, "rolling back"),
            Self::Waiting => (Health::Degraded, "waiting"),
            Self::PendingProbe => (Health::Unknown, "pending probe"),
            Self::Partitioned => (Health::Unknown, "unknown"),
            Self::ApiUnreachable => (Health::Unknown, "no API"),
            Self::ConnectFailed(kind) => (Health::Degraded, kind.label()),
            Self::Overloaded => (Health::Degraded, "overloaded"),
            Self::Down => (Health::Down, "down"),
            Self::Fault(kind) => (Health::Degraded, kind.label()),
            Self::AwaitingCni => (Health::Changing, "no CNI"),
            Self::Pressure(kind) => (Health::Degraded, kind.label()),
            Self::Cordoned => (Health::Degraded, "cordoned"),
            Self::NotCordoned => (Health::Degraded, "not cordoned"),
            Self::NotListed => (Health::Degraded, "not listed"),
        }
    }
}

impl fmt::Display for ServerCondition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.label())
    }
}

/// Derived status of one server.
#[derive(Debug, Clone)]
pub struct ServerRow {
    pub name: ServerName,
    pub pool: Option<PoolName>,
    pub role: Option<Role>,
    pub health: Health,
    pub condition: ServerCondition,
    /// The cause and remedy of [`ServerCondition::Fault`].
    pub fault: Option<Fault>,
    /// When the connection error, fault or node pressure began.
    pub since: Option<Timestamp>,
    /// Availability for planning.
    pub state: ServerState,
    /// The pools that this spare can join without downloading anything.
    pub warm_for: Vec<PoolName>,
    /// The number of pending OS updates of a pool member. `None` if unknown.
    pub os_updates: Option<usize>,
    pub reboot_required: bool,
    /// Probed hardware, or else the hardware recorded when the server joined.
    pub capacity: Option<Capacity>,
    /// Unknown while the server is unreachable.
    pub usage: Utilization,
    pub zone: Option<String>,
    /// For example `debian12`; empty before the first probe.
    pub os: String,
    /// Time of the last successful probe.
    pub last_seen: Option<Timestamp>,
    /// The maintenance window, which may have expired.
    pub maintenance: Option<Maintenance>,
    /// Became unreachable together with many other servers or with the captain's gateway.
    pub partitioned: bool,
}

impl ServerRow {
    /// Derives the status of a server. `activity` is its entry in [`activities`].
    pub(super) fn new(
        snapshot: &Snapshot,
        activity: Option<ServerCondition>,
        name: &ServerName,
        now: Timestamp,
    ) -> Self {
        let fleet = &snapshot.fleet;
        let observed = snapshot.observed.servers.get(name);
        let error = observed.and_then(|status| status.error.as_ref());
        let facts = observed.and_then(|status| status.facts.as_ref());
        let last_seen = observed.and_then(|status| status.last_seen);
        let pool = fleet.pool_of(name);
        let member = pool.and_then(|pool| pool.members.get(name));

        let state = server_state(fleet, observed, name, now);
        let partitioned = is_partitioned(snapshot, name, now);
        let fault = pool.and_then(|pool| member_fault(snapshot, pool, name, now));
        let warm_for = match facts {
            Some(facts) if state == ServerState::Spare => warm::pools(fleet, name, facts),
            _ => None,
        };

        let signals = Signals {
            state: &state,
            pool,
            activity,
            connect_error: error.map(|error| error.kind),
            fault: fault.as_ref().map(|fault| fault.kind),
            partitioned,
            is_warm: warm_for.is_some(),
        };
        let mut condition = signals.condition(snapshot, name, now);
        if is_planned(snapshot, name, condition, now) {
            condition = activity.unwrap_or(ServerCondition::Changing);
        }

        // Like a fault, an overload is hidden only while the run may be its cause.
        if let ServerState::Busy(run) = &state
            && condition == activity.unwrap_or(ServerCondition::Changing)
            && is_overloaded_now(snapshot, name, now)
            && !explains_faults(snapshot, *run, name, now)
        {
            condition = ServerCondition::Overloaded;
        }

        // The fault is shown only if no other condition has taken precedence.
        let fault = fault
            .filter(|fault| condition == ServerCondition::Fault(fault.kind))
            .map(|fault| without_failed_remedy(snapshot, name, fault, now));
        let since = match error {
            Some(error) => Some(error.since),
            None if condition == ServerCondition::Overloaded => {
                observed.and_then(|status| status.overloaded_since)
            }
            None => pool
                .and_then(|pool| node_condition_since(node(snapshot, &pool.name, name)?, condition))
                .or_else(|| fault.as_ref()?.since),
        };

        let os_updates = match observed.and_then(|status| status.packages.as_ref()) {
            Some(report) if member.is_some() => {
                report.updates.as_ref().ok().map(|updates| updates.count)
            }
            _ => None,
        };

        Self {
            name: name.clone(),
            pool: pool.map(|pool| pool.name.clone()),
            role: member.map(|member| member.role),
            health: condition.health(),
            condition,
            since,
            fault,
            state,
            warm_for: warm_for.unwrap_or_default(),
            os_updates,
            reboot_required: facts.is_some_and(|facts| facts.reboot_required),
            capacity: facts
                .map(|facts| facts.capacity)
                .or(member.map(|member| member.capacity)),
            usage: observed
                .map(|status| Utilization::of_server(status, now))
                .unwrap_or_default(),
            zone: fleet
                .servers
                .get(name)
                .and_then(|server| server.zone.clone()),
            os: facts.map(|facts| facts.os.clone()).unwrap_or_default(),
            last_seen,
            maintenance: fleet.maintenance_windows.get(name).cloned(),
            partitioned,
        }
    }

    /// Describes what is wrong with the server, without its age or pool: `SSH unreachable`.
    pub fn failure(&self) -> &str {
        if let Some(fault) = &self.fault {
            return &fault.cause;
        }

        match self.condition {
            ServerCondition::Down => "NotReady and SSH unreachable",
            ServerCondition::ConnectFailed(kind) => match kind {
                ConnectErrorKind::Unreachable => "SSH unreachable",
                ConnectErrorKind::Disconnected => "SSH disconnected",
                ConnectErrorKind::Authentication => "SSH authentication failing",
                ConnectErrorKind::HostKeyUnknown => "SSH host key unknown",
                ConnectErrorKind::HostKeyChanged => "SSH host key mismatch",
                // This includes an SSH configuration that is missing or invalid.
                ConnectErrorKind::InvalidResponse => "SSH commands failing",
                ConnectErrorKind::MachineIdMismatch => "machine ID mismatch",
                other => other.label(),
            },
            ServerCondition::NotCordoned => "not cordoned during maintenance",
            ServerCondition::NotListed => "not listed in the inventory",
            other => other.label(),
        }
    }

    /// Summarizes what the server needs: `12`, `12, reboot`, `reboot` or `0`. `None` if unknown.
    pub fn updates_label(&self) -> Option<String> {
        super::upgrades::updates_label(self.os_updates, self.reboot_required)
    }

    /// Names the pools that a warm spare is warm for.
    pub fn describe_warm(&self) -> Option<String> {
        if self.condition != ServerCondition::Warm {
            return None;
        }
        if self.warm_for.is_empty() {
            return Some("new pools".to_owned());
        }

        let pools: Vec<_> = self.warm_for.iter().map(PoolName::as_str).collect();
        Some(pools.join(", "))
    }

    /// Returns the number of GPUs, or `None` if there are none.
    pub fn gpus(&self) -> Option<u32> {
        self.capacity
            .map(|capacity| capacity.gpus)
            .filter(|gpus| *gpus > 0)
    }

    /// Returns whether the server can join a pool, if necessary after it is woken.
    pub fn is_spare(&self) -> bool {
        matches!(self.state, ServerState::Spare | ServerState::Standby)
    }

    /// Returns the text of the STATE column. A healthy server outside a pool is `spare`.
    pub fn state_label(&self) -> &'static str {
        match self.condition {
            ServerCondition::Ok if self.pool.is_none() => "spare",
            condition => condition.label(),
        }
    }

    /// Returns the zone, or an empty string.
    pub fn zone_label(&self) -> &str {
        self.zone.as_deref().unwrap_or_default()
    }

    /// Returns the name of the pool, or an empty string.
    pub fn pool_label(&self) -> &str {
        self.pool.as_ref().map_or("", PoolName::as_str)
    }

    /// Returns `worker`, `control`, or an empty string outside a pool.
    pub const fn role_label(&self) -> &'static str {
        match self.role {
            Some(Role::Worker) => "worker",
            Some(Role::ControlPlane) => "control",
            None => "",
        }
    }

    /// Returns whether the server is enabled and in no pool, whether or not it is usable.
    pub fn is_free(&self) -> bool {
        self.pool.is_none() && self.state != ServerState::Disabled
    }

    pub fn in_maintenance(&self) -> bool {
        self.condition == ServerCondition::Maintenance
    }

    /// Returns the open run that has reserved the server.
    pub const fn active_run(&self) -> Option<RunId> {
        match self.state {
            ServerState::Busy(run) => Some(run),
            _ => None,
        }
    }
}

/// The inputs from which a server's [`ServerCondition`] is derived.
struct Signals<'a> {
    state: &'a ServerState,
    pool: Option<&'a Pool>,
    /// What an open run is doing to the server.
    activity: Option<ServerCondition>,
    connect_error: Option<ConnectErrorKind>,
    fault: Option<FaultKind>,
    partitioned: bool,
    is_warm: bool,
}

impl Signals<'_> {
    /// Returns the most important of the facts. The caller still has to check [`is_planned`].
    fn condition(&self, snapshot: &Snapshot, name: &ServerName, now: Timestamp) -> ServerCondition {
        let fleet = &snapshot.fleet;
        let is_off = fleet.powered_off.contains_key(name);
        let connect_failed = self.connect_error.map(ServerCondition::ConnectFailed);

        match self.state {
            // A server that is out of service or off on purpose need not be reachable, so these
            // come before any connection error.
            ServerState::Disabled => match snapshot.host_role(name) {
                Some(HostRole::Captain) => ServerCondition::CaptainHost,
                Some(HostRole::Store) => ServerCondition::StoreHost,
                None => ServerCondition::Disabled,
            },
            ServerState::Maintenance(_) => ServerCondition::Maintenance,
            ServerState::Standby => ServerCondition::Standby,
            ServerState::ShutDown => ServerCondition::ShutDown,
            ServerState::Busy(run) if is_switching_power(snapshot, *run, name) => {
                match self.activity {
                    Some(activity) => activity,
                    None if is_off => ServerCondition::ShutDown,
                    None => ServerCondition::Changing,
                }
            }
            ServerState::Busy(_) | ServerState::Member(_) if is_off => ServerCondition::ShutDown,

            // The fault may be in the captain's network, so it is not blamed on the server.
            _ if self.partitioned => ServerCondition::Partitioned,

            ServerState::Busy(run) => {
                // The activity must not hide a connection error, or a fault that the run does not cause.
                if let Some(activity) = self.activity
                    && self.connect_error.is_none()
                    && (self.fault.is_none() || explains_faults(snapshot, *run, name, now))
                {
                    return activity;
                }

                // A server is a member before its first step starts, but has no Node yet.
                let is_waiting_to_join = snapshot.runs.get(run).is_some_and(|run| {
                    run.plan().policy.joining.contains(name)
                        && run
                            .steps_on(name)
                            .all(|(_, progress)| progress.started_at.is_none())
                });
                match self.pool.filter(|_| !is_waiting_to_join) {
                    Some(pool) => member_condition(snapshot, &pool.name, name, self.fault, now),
                    None => connect_failed.unwrap_or(ServerCondition::Queued),
                }
            }
            ServerState::Member(pool) if fleet.maintenance(name, now).is_some() => {
                maintenance_condition(snapshot, pool, name)
            }
            ServerState::Member(pool) => member_condition(snapshot, pool, name, self.fault, now),

            ServerState::Unknown(_) if is_overloaded_now(snapshot, name, now) => {
                ServerCondition::Overloaded
            }
            ServerState::Unknown(_) => connect_failed.unwrap_or(ServerCondition::PendingProbe),
            ServerState::InUse(_) => ServerCondition::InUse,
            ServerState::Foreign(_) => ServerCondition::Foreign,
            // An unreachable server cannot be cleaned, so its quarantine matters more.
            ServerState::NeedsCleanup(_)
                if self.connect_error.is_some() && fleet.quarantined.contains_key(name) =>
            {
                ServerCondition::Quarantined
            }
            ServerState::Quarantined(_) => ServerCondition::Quarantined,
            ServerState::NeedsCleanup(_) => ServerCondition::NeedsCleanup,
            ServerState::Ineligible(_) => ServerCondition::Ineligible,
            ServerState::Spare
                if fleet.tenancies.contains_key(name) || !fleet.leftovers(name).is_empty() =>
            {
                ServerCondition::Restricted
            }
            ServerState::Spare if self.is_warm => ServerCondition::Warm,
            ServerState::Spare => ServerCondition::Ok,
        }
    }
}

/// Returns whether the server is overloaded, according to a sample that is not stale.
fn is_overloaded_now(snapshot: &Snapshot, name: &ServerName, now: Timestamp) -> bool {
    let status = snapshot.observed.servers.get(name);
    let last_seen = status.and_then(|status| status.last_seen);
    snapshot.observed.is_overloaded(name)
        && last_seen.is_some_and(|at| now.duration_since(at) <= snapshot.fleet.stale_after())
}

/// Returns whether a suspected network partition explains why the server is unreachable.
fn is_partitioned(snapshot: &Snapshot, name: &ServerName, now: Timestamp) -> bool {
    let Some(partition) = snapshot
        .captain
        .as_ref()
        .and_then(|captain| captain.partition.as_ref())
    else {
        return false;
    };
    let Some(status) = snapshot.observed.servers.get(name) else {
        return false;
    };

    // A partition does not explain a server that was never reachable, or that is down on purpose.
    let fleet = &snapshot.fleet;
    if status.last_seen.is_none()
        || fleet.maintenance(name, now).is_some()
        || fleet.powered_off.contains_key(name)
    {
        return false;
    }

    status
        .error
        .as_ref()
        .is_some_and(|error| partition.explains(error))
}

/// Returns a member's observed fault once it has persisted, or else its failed `pool test`.
fn member_fault(
    snapshot: &Snapshot,
    pool: &Pool,
    name: &ServerName,
    now: Timestamp,
) -> Option<Fault> {
    let health = PoolHealth::new(&snapshot.fleet, &snapshot.observed, pool, now);
    match health.node_fault(name) {
        Some(fault) if fault.is_persistent(now) => Some(fault),
        _ => failed_test(snapshot, &pool.name, name),
    }
}

/// Returns when `condition` began, if the Node records that.
fn node_condition_since(node: &NodeStatus, condition: ServerCondition) -> Option<Timestamp> {
    match condition {
        ServerCondition::Fault(FaultKind::NotReady) => node.not_ready_since,
        ServerCondition::Pressure(kind) => {
            node.pressures
                .iter()
                .find(|pressure| pressure.kind == kind)?
                .since
        }
        _ => None,
    }
}

/// Returns whether an open run is shutting the server down, starting it or waking it. A run that is paused
/// explains nothing, because it has no deadline.
fn is_switching_power(snapshot: &Snapshot, run: RunId, name: &ServerName) -> bool {
    let run = snapshot.runs.get(&run).filter(|run| !run.is_stuck());
    run.is_some_and(|run| {
        run.steps_on(name).any(|(step, progress)| {
            let is_settling = progress.ended_at.is_none() || run.plan().policy.power.is_some();
            step.switches_power() && !progress.has_failed && is_settling
        })
    })
}

/// Returns whether any fault of a server is expected at this point of its open run.
fn explains_faults(snapshot: &Snapshot, run: RunId, name: &ServerName, now: Timestamp) -> bool {
    let is_moving = snapshot.runs.get(&run).is_some_and(|run| {
        let policy = &run.plan().policy;
        policy.joining.contains(name) || run.has_left(name)
    });
    let pool = snapshot.fleet.pool_of(name);
    is_moving
        || is_changing(snapshot, name, now)
        || pool.is_some_and(|pool| is_incomplete(snapshot, pool))
}

/// Returns the fault of a node that has failed `pool test`, until it passes a test or joins again.
fn failed_test(snapshot: &Snapshot, pool: &PoolName, name: &ServerName) -> Option<Fault> {
    let (run, reason) = snapshot
        .runs
        .values()
        .rev()
        .filter(|run| matches!(&run.plan().request, Request::TestPool(test) if test.pool == *pool))
        .filter(|run| singles_out_nodes(run))
        .find_map(|run| {
            run.steps_on(name)
                .find_map(|(_, progress)| match &progress.state {
                    StepState::Failed { reason } => Some((run, reason)),
                    _ => None,
                })
        })?;

    let id = run.id();
    let has_passed = snapshot.runs.range(id..).any(|(_, later)| {
        let mut steps = later.steps_on(name);
        later.plan().policy.joining.contains(name)
            || steps.any(|(step, progress)| {
                step.is_node_test() && progress.state == StepState::Verified
            })
    });
    if has_passed {
        return None;
    }

    Some(Fault {
        kind: FaultKind::PodNetwork,
        pool: pool.clone(),
        server: Some(name.clone()),
        cause: format!("it failed its test in run {id}: {}", reason.message),
        remedy: Remedy::Manual(hint!(
            "fix the cause in {}, then run {}",
            shell!("pooldeck run show {}", id),
            suggest!("pool test", "{pool} --server {name}")
        )),
        explanation: Explanation::None,
        evidence: Vec::new(),
        changed_files: Vec::new(),
        since: Some(run.last_event_at),
    })
}

/// Returns whether a failure in this `pool test` points to a node. If none of several nodes has
/// passed, the cause probably affects the whole pool, and the alert of the run reports it.
fn singles_out_nodes(test: &Run) -> bool {
    let mut steps = test.progress();
    test.plan().steps.len() == 1 || steps.any(|(_, progress)| progress.state == StepState::Verified)
}

/// Replaces the fault's remedy with the next action, if a recent repair has applied it without effect.
fn without_failed_remedy(
    snapshot: &Snapshot,
    name: &ServerName,
    fault: Fault,
    now: Timestamp,
) -> Fault {
    let Some(remedy) = fault.remedy.on_node() else {
        return fault;
    };

    let mut runs = snapshot.runs.values().rev();
    let Some(last) = runs.find(|run| run.plan().request.heal_target() == Some(name)) else {
        return fault;
    };
    let age = now.duration_since(last.last_event_at);
    if !repair::applies(last.plan(), name, remedy) || age >= FAILED_REMEDY_MEMORY {
        return fault;
    }

    // A complete repair had no effect if the fault began before it and is still there. Changed
    // files are an exception: the repair has verified them, so they were changed again since.
    let has_outlasted = fault.changed_files.is_empty()
        && fault
            .since
            .is_some_and(|since| since < last.record.accepted)
        && age > SETTLE_TIME;
    // A fault that began well after a failed repair is another one.
    let is_new = fault
        .since
        .is_some_and(|since| since.duration_since(last.last_event_at) > NEW_FAULT_AFTER);
    let had_no_effect = (last.has_failed() && !is_new) || (last.is_complete() && has_outlasted);
    if !had_no_effect {
        return fault;
    }

    let id = last.id();
    let prerequisite = match &fault.remedy {
        Remedy::After(action, _) => hint!("{}; ", action),
        _ => pooldeck_model::Hint::default(),
    };
    let text = hint!(
        "{}run {id} has already tried to {}; see {} and {}, or run {}",
        prerequisite,
        remedy.label().to_string(),
        shell!("pooldeck run show {}", id),
        shell!("pooldeck pool logs {}", fault.pool),
        suggest!("server replace", "{name}")
    );
    Fault {
        remedy: Remedy::Manual(text),
        ..fault
    }
}

/// Returns whether an unhealthy condition is the intended effect of a run.
fn is_planned(
    snapshot: &Snapshot,
    name: &ServerName,
    condition: ServerCondition,
    now: Timestamp,
) -> bool {
    match condition {
        ServerCondition::Cordoned => is_cordoned_by_run(snapshot, name, now),
        ServerCondition::Down | ServerCondition::Fault(FaultKind::NotReady) => {
            is_rebooting(snapshot, name, now)
        }
        ServerCondition::Fault(_) | ServerCondition::Overloaded => is_changing(snapshot, name, now),
        ServerCondition::ConnectFailed(kind) => {
            kind.is_offline() && is_rebooting(snapshot, name, now)
        }
        _ => false,
    }
}

/// Returns whether an open run holds the node's cordon or has only just removed it.
fn is_cordoned_by_run(snapshot: &Snapshot, name: &ServerName, now: Timestamp) -> bool {
    let runs = &snapshot.runs;

    // `busy` names only the latest run, which may have passed an idle one that holds the cordon.
    let open = snapshot.fleet.open_runs.iter();
    let mut idle = open
        .filter(|(_, run)| run.is_idle)
        .filter_map(|(id, _)| runs.get(id));
    if idle.any(|run| run.cordoned().contains(name)) {
        return true;
    }

    let Some(run) = snapshot.fleet.busy.get(name).and_then(|id| runs.get(id)) else {
        return false;
    };

    // The last step that affects the cordon decides. If a cordon step changed nothing, the node was
    // cordoned before the run.
    let mut held = false;
    for (step, progress) in run.steps_on(name) {
        match (step.effect(), &progress.state) {
            (NodeEffect::Cordons, StepState::Verified) => held = progress.changes,
            (NodeEffect::Cordons, StepState::Undone)
            | (NodeEffect::Uncordons, StepState::Verified) => held = just_ended(progress, now),
            _ => (),
        }
    }
    held
}

fn node<'a>(snapshot: &'a Snapshot, pool: &PoolName, name: &ServerName) -> Option<&'a NodeStatus> {
    snapshot.observed.pools.get(pool)?.nodes.get(name.as_str())
}

/// Returns the condition of a pool member from its SSH probe, or else from its `fault` and its Node.
fn member_condition(
    snapshot: &Snapshot,
    pool: &PoolName,
    name: &ServerName,
    fault: Option<FaultKind>,
    now: Timestamp,
) -> ServerCondition {
    use ServerCondition as C;

    let fleet = &snapshot.fleet;
    let observed = snapshot.observed.servers.get(name);
    let cluster = snapshot.observed.pools.get(pool);
    let watched_at = cluster.and_then(|cluster| cluster.last_seen);
    let node = node(snapshot, pool, name);

    if let Some(error) = observed.and_then(|status| status.error.as_ref()) {
        // `Down` needs two independent signals: SSH and the Node.
        let not_ready = watched_at.is_some() && node.is_none_or(|node| !node.is_kubelet_up());
        return if error.kind.is_offline() && not_ready {
            C::Down
        } else {
            C::ConnectFailed(error.kind)
        };
    }

    let stale_after = fleet.stale_after();
    let probed_at = observed.and_then(|status| status.last_seen);
    if probed_at.is_none_or(|at| now.duration_since(at) > stale_after) {
        return C::PendingProbe;
    }

    let pressure = node.and_then(|node| {
        node.pressures
            .iter()
            .min_by_key(|pressure| pressure.kind.label())
    });
    let condition = match (node, pressure) {
        _ if let Some(kind) = fault => C::Fault(kind),
        (Some(node), _) if node.lacks_cni && snapshot.observed.awaits_cni(&fleet.pools[pool]) => {
            C::AwaitingCni
        }
        (_, Some(pressure)) => C::Pressure(pressure.kind),
        (Some(node), _) if node.cordoned => C::Cordoned,
        _ if !snapshot.is_listed(name) => C::NotListed,
        _ if snapshot.observed.is_overloaded(name) => C::Overloaded,
        _ => C::Ok,
    };

    // The Node may be outdated, because its API server is unreachable or the watch lags.
    let api_unreachable = cluster.is_some_and(|cluster| cluster.error.is_some());
    // A run that just ended has verified the Node more recently than the watch has.
    let watch_lags = fleet.released_at.get(name).is_some_and(|&released| {
        now.duration_since(released) < WATCH_DELAY * 2
            && watched_at.is_none_or(|at| at.duration_since(released) <= WATCH_DELAY)
    });
    match condition {
        C::Ok | C::AwaitingCni | C::Cordoned if api_unreachable => C::ApiUnreachable,
        C::Fault(FaultKind::NodeMissing) if watch_lags => C::Joining,
        C::Fault(FaultKind::NotReady | FaultKind::Untested) | C::Cordoned if watch_lags => {
            C::Changing
        }
        other => other,
    }
}

/// Returns the condition of a member in maintenance, whose only possible problem is a missing cordon.
fn maintenance_condition(
    snapshot: &Snapshot,
    pool: &PoolName,
    name: &ServerName,
) -> ServerCondition {
    let window = snapshot.fleet.maintenance_windows.get(name);
    let drained_at = window.and_then(|window| Some(snapshot.runs.get(&window.run?)?.last_event_at));
    let watched_at = snapshot
        .observed
        .pools
        .get(pool)
        .and_then(|cluster| cluster.last_seen);

    // Ignore a Node that was observed before the cordon could show.
    let is_current = watched_at.is_some_and(|watched| {
        drained_at.is_none_or(|at| WATCH_DELAY < watched.duration_since(at))
    });
    if is_current && node(snapshot, pool, name).is_some_and(NodeStatus::is_schedulable) {
        ServerCondition::NotCordoned
    } else {
        ServerCondition::Maintenance
    }
}

/// Returns what the open runs are doing to each server that they are working on.
pub(super) fn activities(
    snapshot: &Snapshot,
    now: Timestamp,
) -> HashMap<&ServerName, ServerCondition> {
    let mut activities = HashMap::new();
    for run in snapshot.runs.values().filter(|run| run.is_open()) {
        let plan = run.plan();
        let started = |server: &ServerName| {
            run.progress()
                .any(|(step, progress)| step.target == *server && progress.started_at.is_some())
        };

        // These apply between steps. Later insertions take precedence.
        for server in plan.summary.incoming.iter().map(|member| &member.server) {
            // The cluster watch reports a new Node a little after the run has verified it.
            let settling = || {
                run.steps_on(server)
                    .any(|(_, progress)| just_ended(progress, now))
            };
            if started(server) && (!run.has_joined(server) || settling()) {
                activities.insert(server, ServerCondition::Joining);
            }
        }
        if let Some(server) = plan
            .request
            .maintenance_target()
            .filter(|server| started(server))
        {
            activities.insert(server, ServerCondition::Changing);
        }
        for server in plan.summary.outgoing.iter().map(|member| &member.server) {
            if started(server) && run.direction(server) == Direction::Forward {
                activities.insert(server, ServerCondition::Leaving);
            }
        }

        for (step, progress) in run.progress() {
            if !super::runs::is_active(&progress.state) {
                continue;
            }
            let undoing = matches!(
                progress.state,
                StepState::Undoing | StepState::UndoRetrying { .. }
            );
            let activity = if undoing || run.direction(&step.target) == Direction::Back {
                ServerCondition::RollingBack
            } else {
                ServerCondition::Running(step.action)
            };
            activities.insert(&step.target, activity);
        }

        activities.extend(
            run.waiting
                .keys()
                .map(|server| (server, ServerCondition::Waiting)),
        );
    }
    activities
}
