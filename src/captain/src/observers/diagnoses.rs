//! Collects evidence from the nodes that have a fault or delay a step, and tests the pod network of the
//! other nodes in turn.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, LazyLock},
};

use jiff::{SignedDuration, Timestamp};
use pooldeck_external::ssh::Transport;
use pooldeck_model::{
    Pool, Role, Script, ScriptVerb, ServerName,
    health::{FaultKind, PoolHealth},
    host::evidence::{CONTROL_PLANE_COMPONENTS, Evidence},
};
use pooldeck_planner::plan::{Phase, Step, script::env::space_separated};
use pooldeck_state::{
    run::{EventKind, Run, StepState},
    store::{StoreError, snapshot::Snapshot},
};
use tokio::sync::mpsc;
use tokio_util::task::AbortOnDropHandle;

use crate::{
    cache_writer::CacheWriter,
    captain_state::CaptainState,
    channel::CaptainInput,
    services::logs::{KnownSecrets, Redactor},
};

const MAX_CONCURRENT: usize = 8;
/// Time between diagnoses of a new fault. It is short enough to see the end of a brief loss of pod
/// traffic before that would be reported.
const NEW_FAULT_INTERVAL: SignedDuration = SignedDuration::from_secs(12);
/// Time between diagnoses of a fault that has lasted for [`OLD_FAULT_AGE`], or of an overloaded server.
const OLD_FAULT_INTERVAL: SignedDuration = SignedDuration::from_mins(1);
const OLD_FAULT_AGE: SignedDuration = SignedDuration::from_mins(15);
/// Time between network tests of a healthy node. With its probes, that is under one sudo call a minute.
const ROUTINE_INTERVAL: SignedDuration = SignedDuration::from_secs(90);
/// Minimum time between the network tests of one pool, which limits their cost in a large one.
const MIN_ROUTINE_SPACING: SignedDuration = SignedDuration::from_secs(3);
/// How long a step runs before its server is diagnosed, and how long after its failure.
const SLOW_STEP: SignedDuration = SignedDuration::from_mins(1);
/// How long the start of a server's last diagnosis is remembered.
const HISTORY: SignedDuration = SignedDuration::from_hours(1);

static REDACTOR: LazyLock<Option<Redactor>> =
    LazyLock::new(|| Redactor::new(KnownSecrets::default()).ok());

/// How much a diagnosis collects.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Depth {
    /// Only the tests of the pod network and of CoreDNS's failed upstreams.
    Routine,
    /// Also services, containers, changed files and the state of the host.
    Thorough,
}

/// The start of a diagnosis. Earlier ones sort first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Started {
    at: Timestamp,
    depth: Depth,
}

impl Started {
    fn age(&self, now: Timestamp) -> SignedDuration {
        now.duration_since(self.at).abs()
    }
}

/// The diagnoses in flight, at most one per server.
#[derive(Default)]
pub struct Diagnoses {
    tasks: BTreeMap<ServerName, AbortOnDropHandle<()>>,
    /// Each member's last diagnosis.
    started: BTreeMap<ServerName, Started>,
}

impl Diagnoses {
    /// Starts the diagnoses that are due.
    pub fn start_due(
        &mut self,
        state: &CaptainState,
        transport: &Arc<dyn Transport>,
        sender: &mpsc::Sender<CaptainInput>,
        now: Timestamp,
    ) {
        let snapshot = &state.snapshot;
        self.started.retain(|_, last| last.age(now) < HISTORY);

        for pool in snapshot.fleet.pools.values() {
            for (name, depth) in self.due(snapshot, pool, now) {
                let Some(server) = snapshot.fleet.servers.get(name) else {
                    continue;
                };
                if self.tasks.len() >= MAX_CONCURRENT
                    || self.tasks.contains_key(name)
                    || snapshot.observed.current_facts(name).is_none()
                {
                    continue;
                }

                let is_thorough = depth == Depth::Thorough;
                let script =
                    state.bind_to_machine(script(snapshot, pool, name, is_thorough, now), name);
                let server = server.clone();
                let transport = Arc::clone(transport);
                let sender = sender.clone();
                let task = tokio::spawn(async move {
                    let output = transport.preflight(&server, &script).await.ok();
                    let parsed = output.and_then(|result| Evidence::parse(&result.output, redact));
                    let evidence = parsed.map(|evidence| {
                        Arc::new(Evidence {
                            at: now,
                            is_thorough,
                            ..evidence
                        })
                    });
                    let server = server.name;
                    drop(
                        sender
                            .send(CaptainInput::Diagnosed { server, evidence })
                            .await,
                    );
                });

                self.tasks
                    .insert(name.clone(), AbortOnDropHandle::new(task));
                self.started
                    .insert(name.clone(), Started { at: now, depth });
            }
        }
    }

    /// Returns the pool's due diagnoses by priority: the thorough ones, longest waiting first, and
    /// then the routine tests.
    fn due<'a>(
        &self,
        snapshot: &'a Snapshot,
        pool: &'a Pool,
        now: Timestamp,
    ) -> Vec<(&'a ServerName, Depth)> {
        let mut due = Vec::new();
        let suspects = suspects(snapshot, pool, now);
        for (&name, &interval) in &suspects {
            let interval = if snapshot.observed.is_overloaded(name) {
                OLD_FAULT_INTERVAL
            } else {
                interval
            };

            // A recent routine test does not replace a thorough diagnosis.
            let last = self.started.get(name);
            if last.is_none_or(|last| last.depth == Depth::Routine || interval <= last.age(now)) {
                due.push((name, Depth::Thorough));
            }
        }
        due.sort_by_key(|(name, _)| self.started.get(*name).copied());

        // An upstream of an air-gapped site fails for ever, so its test must be cheap.
        let health = PoolHealth::new(&snapshot.fleet, &snapshot.observed, pool, now);
        for (name, upstream) in health.failed_upstreams() {
            let evidence = health.evidence(name);
            let is_tested = evidence
                .is_some_and(|evidence| evidence.resolvers.contains_key(&upstream.address.ip()));
            let interval = if is_tested {
                OLD_FAULT_INTERVAL
            } else {
                NEW_FAULT_INTERVAL
            };

            // A routine test would replace the evidence of the node's other fault.
            if interval <= self.age(name, now) && !suspects.contains_key(name) {
                due.push((name, Depth::Routine));
            }
        }

        if let Some(name) = self.next_routine(snapshot, pool, now) {
            due.push((name, Depth::Routine));
        }
        due
    }

    /// Returns the time since the server's last diagnosis, or the maximum if it has had none.
    fn age(&self, name: &ServerName, now: Timestamp) -> SignedDuration {
        let last = self.started.get(name);
        last.map_or(SignedDuration::MAX, |last| last.age(now))
    }

    /// Returns the Ready member whose network test is due, spacing the tests of a pool evenly.
    fn next_routine<'a>(
        &self,
        snapshot: &Snapshot,
        pool: &'a Pool,
        now: Timestamp,
    ) -> Option<&'a ServerName> {
        let cluster = snapshot.observed.reachable_cluster(&pool.name)?;
        let count = i32::try_from(pool.members.len()).ok()?;
        // The test checks Flannel's routes to the other nodes.
        if count <= 1 || pool.cni != pooldeck_model::Cni::Flannel {
            return None;
        }

        // The repeated diagnoses of a fault must not delay the tests of the other nodes.
        let spacing = (ROUTINE_INTERVAL / count).max(MIN_ROUTINE_SPACING);
        let mut latest = pool
            .members
            .keys()
            .filter_map(|name| self.started.get(name));
        if latest.any(|last| last.depth == Depth::Routine && last.age(now) < spacing) {
            return None;
        }

        let testable = pool.members.keys().filter(|name| {
            let node = cluster.nodes.get(name.as_str());
            node.is_some_and(|node| node.ready && node.pod_cidr.is_some())
                && snapshot.observed.current_facts(name).is_some()
                && !snapshot.observed.is_overloaded(name)
                && ROUTINE_INTERVAL <= self.age(name, now)
        });
        testable.max_by_key(|name| self.age(name, now))
    }

    /// Stores the result of a diagnosis, and journals a failure in the run that is waiting for the server.
    pub fn finish(
        &mut self,
        state: &mut CaptainState,
        cache: &mut CacheWriter,
        server: &ServerName,
        evidence: Option<Arc<Evidence>>,
        now: Timestamp,
    ) -> Result<(), StoreError> {
        self.tasks.remove(server);
        let snapshot = &mut state.snapshot;
        let Some((status, evidence)) = snapshot.observed.servers.get_mut(server).zip(evidence)
        else {
            return Ok(());
        };

        let cause = evidence.lasting_failure();
        status.evidence = Some(evidence);
        cache.server(server, status);
        if let Some(pool) = snapshot.fleet.pool_of(server).map(|pool| pool.name.clone()) {
            state.publish_cluster(cache, &pool, now);
        }

        let mut runs = state.snapshot.runs.values();
        if let Some(cause) = cause
            && let Some(run) = runs.rfind(|run| delaying_servers(run, now).contains(&server))
            && run.accepts_cause(server, &cause)
        {
            let server = server.clone();
            state.record(run.id(), &[EventKind::Diagnosed { server, cause }], now)?;
        }
        Ok(())
    }
}

/// Masks credentials. If that is impossible, it returns nothing of the text.
fn redact(text: &str) -> String {
    REDACTOR
        .as_ref()
        .map(|redactor| redactor.redact(text))
        .unwrap_or_default()
}

/// Returns the members that need a thorough diagnosis, each with the time between two of them.
fn suspects<'a>(
    snapshot: &'a Snapshot,
    pool: &'a Pool,
    now: Timestamp,
) -> BTreeMap<&'a ServerName, SignedDuration> {
    let mut suspects = BTreeMap::new();

    // A server has a fault for as long as it is joining or leaving.
    let mut moving = BTreeSet::new();
    if let Some(run) = snapshot.open_run_of(&pool.name) {
        let policy = &run.plan().policy;
        moving.extend(policy.joining.union(&policy.leaving));
    }

    if let Some(cluster) = snapshot.observed.pools.get(&pool.name) {
        let dns_node = cluster
            .dns_problem_node
            .as_deref()
            .and_then(|node| pool.members.get_key_value(node))
            .map(|(name, _)| name);
        for onset in &cluster.onsets {
            let server = match onset.kind {
                FaultKind::CoreDns => dns_node,
                kind if kind.needs_evidence() => onset.server.as_ref(),
                _ => None,
            };
            let Some(name) = server else { continue };
            if moving.contains(name) || snapshot.fleet.maintenance(name, now).is_some() {
                continue;
            }

            let interval = if now.duration_since(onset.since) < OLD_FAULT_AGE {
                NEW_FAULT_INTERVAL
            } else {
                OLD_FAULT_INTERVAL
            };
            suspects.insert(name, interval);
        }
    }

    // A restart's last error rarely changes, and its server may be struggling.
    let health = PoolHealth::new(&snapshot.fleet, &snapshot.observed, pool, now);
    for symptom in health.reported_restarts() {
        suspects
            .entry(&symptom.server)
            .or_insert(OLD_FAULT_INTERVAL);
    }

    // A server that delays the pool's latest run is diagnosed even if it is joining or leaving.
    let mut runs = snapshot.runs.values().rev();
    let latest = runs.find(|run| run.plan().request.pool() == Some(&pool.name));
    for name in latest
        .into_iter()
        .flat_map(|run| delaying_servers(run, now))
    {
        if pool.members.contains_key(name) {
            suspects.entry(name).or_insert(SLOW_STEP / 2);
        }
    }
    suspects
}

/// Returns the servers on which a step that needs a working node is slow, or has just failed.
fn delaying_servers(run: &Run, now: Timestamp) -> Vec<&ServerName> {
    let is_recent = |at: Timestamp| now.duration_since(at).abs() < SLOW_STEP;
    if !run.is_open() && !is_recent(run.last_event_at) {
        return Vec::new();
    }

    let is_active = run.is_open() && run.paused.is_none();
    run.progress()
        .filter(|(step, _)| needs_working_node(step))
        .filter(|(_, progress)| match progress.state {
            StepState::Running | StepState::Retrying { .. } => {
                is_active && progress.started_at.is_some_and(|at| !is_recent(at))
            }
            StepState::Failed { .. } => progress.ended_at.is_some_and(is_recent),
            _ => false,
        })
        .map(|(step, _)| &step.target)
        .collect()
}

fn needs_working_node(step: &Step) -> bool {
    matches!(
        step.action.phase(),
        Phase::Restore
            | Phase::Join
            | Phase::Ready
            | Phase::Test
            | Phase::Update
            | Phase::Reboot
            | Phase::Retest
            | Phase::Network
    ) || step.is_node_test()
}

/// Returns the script that diagnoses a member, with the peers and components that it should have.
fn script(
    snapshot: &Snapshot,
    pool: &Pool,
    name: &ServerName,
    is_thorough: bool,
    now: Timestamp,
) -> Script {
    let health = PoolHealth::new(&snapshot.fleet, &snapshot.observed, pool, now);
    let peers = health.overlay_peers(name);

    let restarts = health.reported_restarts().into_iter();
    let restarting = restarts
        .filter(|symptom| symptom.server == *name)
        .filter_map(|symptom| Some(&symptom.restart.as_ref()?.component));

    let upstreams: BTreeSet<_> = health
        .failed_upstreams()
        .into_iter()
        .filter(|(server, _)| *server == name)
        .map(|(_, upstream)| format!("{}/{}", upstream.address.ip(), upstream.address.port()))
        .collect();

    let mut components = Vec::new();
    let mut etcd_peers = Vec::new();
    if pool.is_control_plane(name) {
        components.extend(CONTROL_PLANE_COMPONENTS);
        if pool.external_etcd {
            components.retain(|component| *component != "etcd");
        } else {
            let others = pool
                .with_role(Role::ControlPlane)
                .filter(|(other, _)| *other != name);
            etcd_peers.extend(others.map(|(_, member)| member.address));
        }
    }

    Script::new(Evidence::SCRIPT, ScriptVerb::Check)
        .with("POOLDECK_NODE", name)
        .with("POOLDECK_THOROUGH", &if is_thorough { "1" } else { "" })
        .with(
            "POOLDECK_POD_CIDRS",
            &space_separated(peers.iter().map(|(_, cidr)| cidr)),
        )
        .with("POOLDECK_FLANNEL_PORT", &pool.repos.vxlan_port())
        .with("POOLDECK_COMPONENTS", &space_separated(components))
        .with("POOLDECK_ETCD", &space_separated(etcd_peers))
        .with("POOLDECK_RESTARTING", &space_separated(restarting))
        .with("POOLDECK_UPSTREAMS", &space_separated(upstreams))
}
