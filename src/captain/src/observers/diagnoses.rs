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
use pooldeck_planner::plan::{Phase, script::env::space_separated};
use pooldeck_state::{
    run::{EventKind, Run, StepState},
    store::{StoreError, snapshot::Snapshot},
};
use tokio::sync::mpsc;
use tokio_util::task::AbortOnDropHandle;

use crate::{
    cache_writer::CacheWriter,
    channel::CaptainInput,
    services::logs::{KnownSecrets, Redactor},
    state::CaptainState,
};

const MAX_CONCURRENT: usize = 8;
/// Time between diagnoses of a new fault. It is short enough to see the end of a brief loss of pod
/// traffic before that would be reported.
const NEW_FAULT_INTERVAL: SignedDuration = SignedDuration::from_secs(12);
/// Time between diagnoses of a fault that has lasted for [`OLD_FAULT_AGE`].
const OLD_FAULT_INTERVAL: SignedDuration = SignedDuration::from_mins(1);
const OLD_FAULT_AGE: SignedDuration = SignedDuration::from_mins(15);
/// Time between network tests of a healthy node. With its probes, that is under one sudo call a minute.
const ROUTINE_INTERVAL: SignedDuration = SignedDuration::from_secs(90);
/// Minimum time between the network tests of one pool, which limits their cost in a large one.
const MIN_ROUTINE_SPACING: SignedDuration = SignedDuration::from_secs(3);
/// How long a step runs before its server is diagnosed, and how long after its failure.
const SLOW_STEP: SignedDuration = SignedDuration::from_mins(1);

static REDACTOR: LazyLock<Option<Redactor>> =
    LazyLock::new(|| Redactor::new(KnownSecrets::default()).ok());

/// The diagnoses in flight, at most one per server.
#[derive(Default)]
pub struct Diagnoses {
    tasks: BTreeMap<ServerName, AbortOnDropHandle<()>>,
    /// When each member's last diagnosis started, and whether it was thorough.
    started: BTreeMap<ServerName, (Timestamp, bool)>,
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
        self.started
            .retain(|_, (at, _)| now.duration_since(*at).abs().as_hours() < 1);
        for pool in snapshot.fleet.pools.values() {
            let mut due: Vec<_> = suspects(snapshot, pool, now).into_iter().collect();
            due.retain(|(name, interval)| {
                let last = self
                    .started
                    .get(*name)
                    .filter(|(_, is_thorough)| *is_thorough);
                last.is_none_or(|(at, _)| *interval <= now.duration_since(*at).abs())
            });
            due.sort_by_key(|(name, _)| self.started.get(*name).copied());
            let due = due.into_iter().map(|(name, _)| (name, true));
            let routine = self
                .next_routine(snapshot, pool, now)
                .map(|name| (name, false));
            for (name, is_thorough) in due.chain(routine) {
                let server = snapshot.fleet.servers.get(name).filter(|_| {
                    self.tasks.len() < MAX_CONCURRENT
                        && !self.tasks.contains_key(name)
                        && snapshot.observed.current_facts(name).is_some()
                });
                let Some(server) = server.cloned() else {
                    continue;
                };
                let script =
                    state.bind_to_machine(script(snapshot, pool, name, is_thorough, now), name);
                let (transport, sender) = (Arc::clone(transport), sender.clone());
                let task = tokio::spawn(async move {
                    let output = transport.preflight(&server, &script).await.ok();
                    let evidence = output.and_then(|it| Evidence::parse(&it.output, redact));
                    let evidence = evidence.map(|evidence| {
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
                self.started.insert(name.clone(), (now, is_thorough));
            }
        }
    }

    /// Returns the Ready member whose network test is due, spacing the tests of a pool evenly.
    fn next_routine<'a>(
        &self,
        snapshot: &Snapshot,
        pool: &'a Pool,
        now: Timestamp,
    ) -> Option<&'a ServerName> {
        let cluster = snapshot.observed.reachable_cluster(&pool.name)?;
        let age = |name| {
            let last = self.started.get(name);
            last.map_or(SignedDuration::MAX, |(at, _)| now.duration_since(*at).abs())
        };
        let count = i32::try_from(pool.members.len())
            .ok()
            .filter(|count| *count > 1)?;
        let spacing = (ROUTINE_INTERVAL / count).max(MIN_ROUTINE_SPACING);
        // The repeated diagnoses of a fault must not delay the tests of the other nodes.
        let is_routine = |name| {
            self.started
                .get(name)
                .is_some_and(|(_, is_thorough)| !is_thorough)
        };
        if pool
            .members
            .keys()
            .any(|name| is_routine(name) && age(name) < spacing)
        {
            return None;
        }
        let testable = pool.members.keys().filter(|name| {
            let node = cluster.nodes.get(name.as_str());
            pool.cni == pooldeck_model::Cni::Flannel
                && node.is_some_and(|node| node.ready && node.pod_cidr.is_some())
                && snapshot.observed.current_facts(name).is_some()
                && ROUTINE_INTERVAL <= age(name)
        });
        testable.max_by_key(|name| age(name))
    }

    /// Stores the result of a diagnosis, and journals a crash in the run that is waiting for the server.
    pub fn finish(
        &mut self,
        state: &mut CaptainState,
        cache: &mut CacheWriter,
        (server, evidence): (&ServerName, Option<Arc<Evidence>>),
        now: Timestamp,
    ) -> Result<(), StoreError> {
        self.tasks.remove(server);
        let snapshot = &mut state.snapshot;
        let Some((status, evidence)) = snapshot.observed.servers.get_mut(server).zip(evidence)
        else {
            return Ok(());
        };
        let cause = evidence.first_crash().map(ToString::to_string);
        status.evidence = Some(evidence);
        cache.server(server, status);
        let mut runs = snapshot.runs.values().rev();
        let run = runs.find(|run| delaying_servers(run, now).any(|name| name == server));
        let event = run
            .zip(cause)
            .filter(|(run, cause)| run.accepts_cause(server, cause));
        let event = event.map(|(run, cause)| (run.id(), cause));
        if let Some(pool) = snapshot.fleet.pool_of(server).map(|pool| pool.name.clone()) {
            state.publish_cluster(cache, &pool, now);
        }
        event.map_or(Ok(()), |(run, cause)| {
            let server = server.clone();
            state.record(run, &[EventKind::Diagnosed { server, cause }], now)
        })
    }
}

/// Masks credentials. If that is impossible, it returns nothing of the text.
fn redact(text: &str) -> String {
    REDACTOR
        .as_ref()
        .map(|it| it.redact(text))
        .unwrap_or_default()
}

/// Returns the members that need a thorough diagnosis, each with the time between two of them.
fn suspects<'a>(
    snapshot: &'a Snapshot,
    pool: &'a Pool,
    now: Timestamp,
) -> BTreeMap<&'a ServerName, SignedDuration> {
    let (fleet, mut suspects) = (&snapshot.fleet, BTreeMap::new());
    let open_run = snapshot.open_run_of(&pool.name);
    // A server has a fault for as long as it is joining or leaving.
    let moving = open_run.map(|run| &run.plan().policy);
    let moving: BTreeSet<_> = moving
        .into_iter()
        .flat_map(|it| it.joining.union(&it.leaving))
        .collect();
    if let Some(cluster) = snapshot.observed.pools.get(&pool.name) {
        let dns_node = cluster.dns_problem_node.as_deref();
        let dns_node = dns_node.and_then(|node| Some(pool.members.get_key_value(node)?.0));
        for onset in &cluster.onsets {
            let server = match onset.kind {
                FaultKind::CoreDns => dns_node,
                kind => onset.server.as_ref().filter(|_| kind.needs_evidence()),
            };
            let interval = if now.duration_since(onset.since) < OLD_FAULT_AGE {
                NEW_FAULT_INTERVAL
            } else {
                OLD_FAULT_INTERVAL
            };
            let is_expected = |name: &&ServerName| {
                moving.contains(name) || fleet.maintenance(name, now).is_some()
            };
            suspects.extend(
                server
                    .filter(|name| !is_expected(name))
                    .map(|name| (name, interval)),
            );
        }
    }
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
fn delaying_servers(run: &Run, now: Timestamp) -> impl Iterator<Item = &ServerName> {
    let is_recent = move |at: Timestamp| now.duration_since(at).abs() < SLOW_STEP;
    let is_current = run.is_open() || is_recent(run.last_event_at);
    let steps = is_current.then(|| run.progress()).into_iter().flatten();
    let delaying = steps.filter(move |(step, progress)| {
        let needs_node = matches!(
            step.action.phase(),
            Phase::Restore
                | Phase::Join
                | Phase::Ready
                | Phase::Test
                | Phase::Update
                | Phase::Reboot
                | Phase::Retest
                | Phase::Network
        ) || step.is_node_test();
        needs_node
            && match progress.state {
                StepState::Running | StepState::Retrying { .. } => {
                    run.is_open()
                        && run.paused.is_none()
                        && progress.started_at.is_some_and(|at| !is_recent(at))
                }
                StepState::Failed { .. } => progress.ended_at.is_some_and(is_recent),
                _ => false,
            }
    });
    delaying.map(|(step, _)| &step.target)
}

fn script(
    snapshot: &Snapshot,
    pool: &Pool,
    name: &ServerName,
    is_thorough: bool,
    now: Timestamp,
) -> Script {
    let peers = PoolHealth::new(&snapshot.fleet, &snapshot.observed, pool, now).overlay_peers(name);
    let is_control_plane = pool.is_control_plane(name);
    let components = CONTROL_PLANE_COMPONENTS.into_iter();
    let components =
        components.filter(|it| is_control_plane && (*it != "etcd" || !pool.external_etcd));
    let others = pool.with_role(Role::ControlPlane);
    let others =
        others.filter(|(other, _)| is_control_plane && !pool.external_etcd && *other != name);
    Script::new(Evidence::SCRIPT, ScriptVerb::Check)
        .with("POOLDECK_NODE", name)
        .with("POOLDECK_THOROUGH", &if is_thorough { "1" } else { "" })
        .with(
            "POOLDECK_POD_CIDRS",
            &space_separated(peers.iter().map(|(_, cidr)| cidr)),
        )
        .with("POOLDECK_FLANNEL_PORT", &pool.repos.vxlan_port())
        .with("POOLDECK_COMPONENTS", &space_separated(components))
        .with(
            "POOLDECK_ETCD",
            &space_separated(others.map(|(_, member)| member.address)),
        )
}
