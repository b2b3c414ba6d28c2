//! Simulated operators and cluster users.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::Ipv4Addr,
    time::Duration,
};

use pooldeck_model::{
    Actor, Bytes, Capacity, Cni, FleetSettingsUpdate, PoolName, Role, RunId, ServerName,
    SizeChange, pool::labels::PoolScheduling,
};
use pooldeck_planner::{
    ops::{
        Clean, Create, Destroy, Maintain, Move, Plan, Prewarm, Replace, Request, Resize, Return,
        plan,
    },
    plan::{Action, Confirmation, IfBlocked, Site as Place},
};
use pooldeck_sim::{cluster::PodController, prng::Prng};
use pooldeck_state::{
    run::{AnswerRequest, Reply, Run},
    store::{
        command::{CommandKind, CommandResult, Submission},
        metadata::MetadataUpdate,
        snapshot::Snapshot,
    },
};
use tokio::time::sleep;

use super::{
    faults::random_index,
    simulation::{OPERATOR, Simulation},
};
use crate::{
    scenarios::rollout,
    support::{
        control_planes::{resize_to, set_vip},
        site::reboot,
    },
};

const SUBMIT_ATTEMPTS: u32 = 3;

/// Submits `count` random requests in sequence.
pub async fn submit_requests(simulation: &Simulation, mut prng: Prng, count: u64) {
    for _ in 0..count {
        submit_request(simulation, &OPERATOR.into(), &mut prng).await;
    }
}

pub async fn submit_request(simulation: &Simulation, by: &Actor, prng: &mut Prng) {
    sleep(Duration::from_millis(prng.between(100, 3_000))).await;
    let choice = simulation
        .site
        .store
        .with(|it| random_action(simulation, it, prng));
    let Some((label, action)) = choice else {
        return;
    };
    simulation.record_request(label);
    match action {
        RandomAction::Command(command) => drop(simulation.submit_as(by.clone(), *command).await),
        RandomAction::Run(request) => drop(start_run(simulation, by, &request, prng).await),
    }
}

/// Confirms a request with retries, and waits for a random time or until its run ends.
pub async fn start_run(
    simulation: &Simulation,
    by: &Actor,
    request: &Request,
    prng: &mut Prng,
) -> Option<RunId> {
    for _ in 0..SUBMIT_ATTEMPTS {
        if let Some(run) = confirm_as(simulation, by.clone(), request).await {
            let has_ended = |it: &Snapshot| it.runs.get(&run).is_none_or(|run| !run.is_open());
            simulation
                .wait(Duration::from_secs(prng.between(5, 90)), has_ended)
                .await;
            return Some(run);
        }
        sleep(Duration::from_secs(5)).await;
    }
    None
}

async fn confirm(simulation: &Simulation, request: &Request) -> Option<RunId> {
    confirm_as(simulation, OPERATOR.into(), request).await
}

/// Plans and confirms a request. Returns `None` if either is rejected.
async fn confirm_as(simulation: &Simulation, by: Actor, request: &Request) -> Option<RunId> {
    let snapshot = simulation.site.snapshot();
    let now = simulation.site.sim.clock.now();
    let plan: Plan = plan(
        &snapshot.fleet,
        &snapshot.observed,
        request,
        now,
        &Place::default(),
    )
    .map_err(|reason| simulation.trace(|| format!("no plan: {reason}")))
    .ok()?;
    let typed = match &plan.summary.confirm {
        Confirmation::Yes => None,
        Confirmation::TypeName { name, .. } => Some(name.clone()),
    };
    let plan = Box::new(plan);
    match simulation
        .submit_as(by, CommandKind::Confirm(plan).typed(typed))
        .await?
    {
        CommandResult::Run(run) => Some(run),
        other => {
            simulation.trace(|| format!("no run: {other:?}"));
            None
        }
    }
}

enum RandomAction {
    Run(Box<Request>),
    Command(Box<Submission>),
}

fn random_action(
    simulation: &Simulation,
    it: &Snapshot,
    prng: &mut Prng,
) -> Option<(&'static str, RandomAction)> {
    let pools: Vec<&PoolName> = it.fleet.pools.keys().collect();
    let pool = pools
        .get(random_index(prng, pools.len()))
        .map(|name| (*name).clone());
    let workers = |pool: &PoolName| -> Vec<ServerName> {
        let pool = &it.fleet.pools[pool];
        pool.with_role(Role::Worker)
            .map(|(name, _)| name.clone())
            .collect()
    };
    let spare: Vec<&ServerName> = it
        .fleet
        .servers
        .keys()
        .filter(|name| it.fleet.pool_of(name).is_none())
        .collect();
    let spare = spare
        .get(random_index(prng, spare.len()))
        .map(|name| (*name).clone());
    let until = simulation.site.sim.clock.now() + Duration::from_hours(2);
    let reason = "a new fan".to_owned();
    let run = |request| RandomAction::Run(Box::new(request));
    Some(match prng.below(29) {
        0..=3 => ("create", run(random_create(prng))),
        4..=6 => (
            "resize up",
            run(resize(pool?, |it| it.cores = Some(SizeChange::More(4)))),
        ),
        7 | 8 => (
            "resize down",
            run(resize(pool?, |it| it.cores = Some(SizeChange::Less(8)))),
        ),
        9 => (
            "resize by memory",
            run(resize(pool?, |it| {
                it.memory = Some(SizeChange::More(Bytes::gib(16)));
            })),
        ),
        10 => ("add by name", run(resize(pool?, |it| it.add.extend(spare)))),
        11 | 12 => {
            let pool = pool?;
            let all = workers(&pool);
            let removed = all.get(random_index(prng, all.len()))?.clone();
            let blocked =
                [IfBlocked::Revert, IfBlocked::Wait, IfBlocked::Suggest][random_index(prng, 3)];
            let request = resize(pool, |it| {
                it.remove.insert(removed);
                it.if_blocked = blocked;
                it.add.extend(spare.filter(|_| prng.chance(40)));
            });
            ("remove by name", run(request))
        }
        13 | 14 => (
            "destroy",
            run(Request::Destroy(Destroy {
                pool: pool?,
                without_drain: false,
            })),
        ),
        15 => (
            "destroy without drain",
            run(Request::Destroy(Destroy {
                pool: pool?,
                without_drain: true,
            })),
        ),
        16 => {
            let server = it.fleet.pending_cleanups.keys().next().cloned().or(spare)?;
            ("clean", run(Request::Clean(Clean::new(server))))
        }
        17 | 18 => {
            let pool = pool?;
            let all = workers(&pool);
            let server = all.get(random_index(prng, all.len()))?.clone();
            if it.fleet.maintenance_windows.contains_key(&server) {
                ("return", run(Request::Return(Return { pool, server })))
            } else {
                (
                    "maintain",
                    run(Request::Maintain(Maintain {
                        pool,
                        server,
                        until,
                        reason,
                    })),
                )
            }
        }
        19 if prng.chance(30) => (
            "upgrade",
            run(rollout::upgrade(pool?.as_str(), prng.chance(50))),
        ),
        19 if prng.chance(30) => ("reconfigure", run(rollout::reconfigure(pool?.as_str()))),
        20 if prng.chance(30) => (
            "set sources",
            run(pooldeck_planner::ops::SetSources { pool: pool? }.into()),
        ),
        19 if prng.chance(25) => (
            "renew certificates",
            run(pooldeck_planner::ops::RenewCerts { pool: pool? }.into()),
        ),
        20 if prng.chance(20) => ("rotate key", run(rollout::rotate_key(pool?.as_str()))),
        20 if prng.chance(30) => ("restart", run(restart(pool?))),
        19 | 20 => (
            "reboot",
            run(reboot(
                pool?.as_str(),
                1 + random_index(prng, 2),
                prng.chance(30),
            )),
        ),
        22 | 23 if prng.chance(70) => random_control_plane_action(it, prng, &pool?)?,
        24.. => return random_spare_action(it, prng, pool, spare),
        _ => return random_command(simulation, it, prng, pool, spare),
    })
}

/// Picks a change of the pool's control planes or of its endpoint.
fn random_control_plane_action(
    it: &Snapshot,
    prng: &mut Prng,
    pool: &PoolName,
) -> Option<(&'static str, RandomAction)> {
    let (label, request) = match prng.below(4) {
        0 => {
            let address = Ipv4Addr::new(198, 19, 255, u8::try_from(prng.between(1, 4)).unwrap());
            ("set endpoint", set_vip(pool.as_str(), address))
        }
        1 => {
            let (server, _) = it.fleet.pools[pool].with_role(Role::ControlPlane).next()?;
            let request = Replace::new(pool.clone(), server.clone());
            ("replace control plane", request.into())
        }
        _ => {
            let count = [1, 3, 3, 5][random_index(prng, 4)];
            ("resize control planes", resize_to(pool.as_str(), count))
        }
    };
    Some((label, RandomAction::Run(Box::new(request))))
}

/// Picks a move, a prewarm or a change of the number of warm spares.
fn random_spare_action(
    it: &Snapshot,
    prng: &mut Prng,
    pool: Option<PoolName>,
    spare: Option<ServerName>,
) -> Option<(&'static str, RandomAction)> {
    let run = |request: Request| RandomAction::Run(Box::new(request));
    Some(match prng.below(5) {
        0 => {
            let update = FleetSettingsUpdate {
                warm_spares: Some(prng.chance(80).into()),
                ..FleetSettingsUpdate::default()
            };
            (
                "warm spares",
                RandomAction::Command(Box::new(CommandKind::SetFleet(update).into())),
            )
        }
        1 | 2 => (
            "prewarm",
            run(Prewarm {
                servers: vec![spare?],
                pool: pool.filter(|_| prng.chance(50)),
            }
            .into()),
        ),
        _ => {
            let to = pool?;
            let others = it.fleet.pools.values().filter(|it| it.name != to);
            let from = others.max_by_key(|it| it.members.len())?;
            let server = from.with_role(Role::Worker).last()?.0.clone();
            ("move", run(Move::one(server, from.name.clone(), to).into()))
        }
    })
}

/// Picks a command that needs no run.
fn random_command(
    simulation: &Simulation,
    it: &Snapshot,
    prng: &mut Prng,
    pool: Option<PoolName>,
    spare: Option<ServerName>,
) -> Option<(&'static str, RandomAction)> {
    let until = simulation.site.sim.clock.now() + Duration::from_hours(2);
    let reason = "a new disk".to_owned();
    Some(match prng.below(3) {
        0 => {
            let on = prng.chance(50);
            let typed = Some(pool.as_ref()?.to_string());
            (
                "protect",
                RandomAction::Command(Box::new(
                    CommandKind::SetPool(Box::new(pooldeck_model::PoolUpdate::protect(pool?, on)))
                        .typed(typed),
                )),
            )
        }
        1 => (
            "check",
            RandomAction::Command(Box::new(CommandKind::Check(Vec::new()).into())),
        ),
        _ => {
            let server = spare?;
            let update = if it.fleet.maintenance_windows.contains_key(&server) {
                MetadataUpdate::EndMaintenance(server)
            } else {
                MetadataUpdate::Maintain {
                    server,
                    until,
                    reason,
                }
            };
            (
                "spare maintenance",
                RandomAction::Command(Box::new(CommandKind::UpdateMetadata(update).into())),
            )
        }
    })
}

fn restart(pool: PoolName) -> Request {
    let max_unavailable = 1.try_into().unwrap();
    pooldeck_planner::ops::Restart {
        pool,
        max_unavailable,
    }
    .into()
}

fn random_create(prng: &mut Prng) -> Request {
    Request::Create(Create {
        only: pooldeck_model::pool::labels::LabelSelector::default(),
        fit: None,
        pool: ["fast", "tmp"][random_index(prng, 2)].parse().unwrap(),
        desired: Capacity::new(u32::try_from(prng.between(1, 40)).unwrap(), Bytes::gib(4)),
        control_planes: if prng.chance(25) { 3 } else { 1 },
        control_plane_servers: BTreeSet::new(),
        version: None,
        servers: BTreeSet::new(),
        pod_cidr: None,
        service_cidr: None,
        cni: Cni::Flannel,
        addons: pooldeck_planner::plan::addons::AddonSelection::default(),
        endpoint: pooldeck_planner::plan::procedures::endpoint::EndpointRequest::default(),
        scheduling: PoolScheduling::default(),
        sources: None,
        security: pooldeck_model::pool::security::SecurityRequest::default(),
        accept_less: false,
    })
}

fn resize(pool: PoolName, change: impl FnOnce(&mut Resize)) -> Request {
    let mut params = Resize {
        only: pooldeck_model::pool::labels::LabelSelector::default(),
        fit: None,
        keep_until: None,
        cause: pooldeck_model::pool::target::ResizeCause::Operator,
        pool,
        cores: None,
        memory: None,
        gpus: None,
        add: BTreeSet::new(),
        remove: BTreeSet::new(),
        shrink: true,
        accept_less: false,
        if_blocked: IfBlocked::default(),
    };
    change(&mut params);
    Request::Resize(params)
}

/// Randomly pauses, resumes, cancels, rolls back or answers open runs.
pub async fn interrupt_runs(simulation: &Simulation, mut prng: Prng) {
    for _ in 0..prng.below(4) {
        sleep(Duration::from_millis(prng.between(500, 12_000))).await;
        let open = |run: &&Run| run.is_open();
        let runs: Vec<Run> = simulation
            .site
            .store
            .with(|it| it.runs.values().filter(open).cloned().collect());
        let Some(run) = runs.get(random_index(&mut prng, runs.len())) else {
            continue;
        };
        let id = run.id();
        let (label, command) = match prng.below(8) {
            0 | 1 => (
                "cancel",
                simulation.site.with_pool_name(CommandKind::Cancel(id)),
            ),
            2 => (
                "rollback",
                simulation.site.with_pool_name(CommandKind::Rollback(id)),
            ),
            3 if prng.chance(30) => (
                "pause after server",
                CommandKind::PauseAfterServer(id).into(),
            ),
            3 => ("pause", CommandKind::Pause(id).into()),
            4 => ("resume", CommandKind::Resume(id).into()),
            _ => {
                let targets: Vec<_> = run.plan().targets().into_iter().collect();
                let server = targets[random_index(&mut prng, targets.len())].clone();
                ("answer", random_answer(run, &server, &mut prng))
            }
        };
        simulation.record_request(label);
        simulation.submit(command).await;
    }
}

fn random_answer(run: &Run, server: &ServerName, prng: &mut Prng) -> Submission {
    let overrides = run
        .blocked_drain(server)
        .map_or_else(|| ["pdb:db/pg".to_owned()].into(), |it| it.overrides());
    let replies = [
        Reply::Wait,
        Reply::Suggest,
        Reply::Skip,
        Reply::Force(overrides),
    ];
    let reply = replies[random_index(prng, replies.len())].clone();
    let typed = Some(run.force_confirmation(server, prng.chance(50)));
    CommandKind::Decide(AnswerRequest {
        run: run.id(),
        server: server.clone(),
        reply,
    })
    .typed(typed)
}

/// A run is cancelled after this many resumes or answers, so that it terminates.
const MAX_INTERVENTIONS: usize = 12;

/// Resumes waiting runs and answers blocked drains forever. Cancels runs that make no progress.
pub async fn unblock_runs(simulation: &Simulation, mut prng: Prng) {
    let mut refused = 0;
    let mut resumed: BTreeMap<RunId, usize> = BTreeMap::new();
    loop {
        sleep(Duration::from_secs(prng.between(6, 15))).await;
        let waits = |run: &&Run| {
            run.is_open()
                && (run.paused.is_some()
                    || !run.awaiting_operator.is_empty()
                    || !run.waiting.is_empty())
        };
        let open = |run: &&Run| run.is_open();
        let (waiting, blocked): (Vec<RunId>, Vec<(Run, ServerName)>) =
            simulation.site.store.with(|it| {
                let is_next = |run: &&Run| {
                    it.passing_run(run).is_none() && Some(run.id()) != simulation.forgotten_run()
                };
                let waiting = it
                    .runs
                    .values()
                    .filter(waits)
                    .filter(is_next)
                    .map(Run::id)
                    .collect();
                let blocked = it.runs.values().filter(open).flat_map(|run| {
                    let drains = run
                        .plan()
                        .steps
                        .iter()
                        .filter(|step| step.action == Action::Drain);
                    let stalled = drains.filter(|step| run.blocked.contains_key(&step.id));
                    stalled
                        .map(|step| (run.clone(), step.target.clone()))
                        .collect::<Vec<_>>()
                });
                (waiting, blocked.collect())
            });
        for id in waiting {
            let times = resumed.entry(id).or_default();
            *times += 1;
            if *times > 1 {
                skip_timed_out_gate(simulation, id).await;
            }
            let command = if refused > 4 || *times > MAX_INTERVENTIONS {
                simulation.site.with_pool_name(CommandKind::Cancel(id))
            } else {
                let pool = simulation
                    .site
                    .store
                    .with(|it| it.runs.get(&id)?.plan().request.pool().cloned());
                CommandKind::Resume(id).typed(pool.map(|name| name.to_string()))
            };
            match simulation.submit(command).await {
                Some(CommandResult::Rejected(_)) => refused += 1,
                _ => refused = 0,
            }
        }
        for (run, server) in blocked {
            if run.answers.len() > MAX_INTERVENTIONS {
                simulation
                    .submit(
                        simulation
                            .site
                            .with_pool_name(CommandKind::Cancel(run.id())),
                    )
                    .await;
            } else if prng.chance(60) {
                simulation
                    .submit(random_answer(&run, &server, &mut prng))
                    .await;
            }
        }
    }
}

/// Skips the gate at which a run has paused, if any. A gate stays closed forever if a workload's pods
/// are on a lost worker or no longer fit.
async fn skip_timed_out_gate(simulation: &Simulation, id: RunId) {
    let answer = simulation.site.store.with(|it| {
        let run = it.runs.get(&id).filter(|run| run.has_timed_out())?;
        let gate = run.held_steps().find(|it| it.step.is_gate())?;
        simulation.trace(|| format!("skipping a gate that is {}", gate.reason));
        let (server, reply) = (gate.step.target.clone(), gate.force());
        let typed = run.force_confirmation(&server, it.is_protected(run));
        let answer = AnswerRequest {
            run: id,
            server,
            reply,
        };
        Some(CommandKind::Decide(answer).typed(Some(typed)))
    });
    if let Some(answer) = answer {
        simulation.record_request("skip gate");
        simulation.submit(answer).await;
    }
}

/// Creates pods at random times, so that they are missing from previews. Most are unmanaged or have
/// local data.
pub async fn create_pods(simulation: &Simulation, mut prng: Prng) {
    for number in 0..prng.below(3) {
        sleep(Duration::from_millis(prng.between(100, 15_000))).await;
        let pools: Vec<PoolName> = simulation
            .site
            .store
            .with(|it| it.fleet.pools.keys().cloned().collect());
        let Some(pool) = pools.get(random_index(&mut prng, pools.len())) else {
            continue;
        };
        let (bare, local) = (prng.chance(50), prng.chance(50));
        let owner = if bare {
            PodController::None
        } else {
            PodController::Deployment
        };
        simulation.site.sim.cluster(pool.as_str(), |cluster| {
            let set = format!("ci/job{number}");
            cluster.add_pod(&set, owner, 50, Bytes(32 << 20)).local = local;
        });
        simulation.trace(|| format!("new pod in {pool}, unmanaged: {bare}, local data: {local}"));
    }
}

/// Does what the captain leaves to an operator: destroys pools that lost every control plane and
/// cleans reachable servers pending cleanup.
pub async fn finish_cleanup(simulation: &Simulation) {
    for pool in simulation
        .site
        .store
        .with(|it| pools_without_control_plane(simulation, it))
    {
        let without_drain = true;
        confirm(
            simulation,
            &Request::Destroy(Destroy {
                pool,
                without_drain,
            }),
        )
        .await;
        simulation.wait_until_idle().await;
    }
    let pending =
        |it: &Snapshot| -> Vec<ServerName> { it.fleet.pending_cleanups.keys().cloned().collect() };
    for server in simulation.site.store.with(pending) {
        if simulation.stays_off(&server) {
            continue;
        }
        // A server in maintenance cannot be cleaned.
        if simulation
            .site
            .store
            .with(|it| it.fleet.maintenance_windows.contains_key(&server))
        {
            let update = MetadataUpdate::EndMaintenance(server.clone());
            simulation.submit(CommandKind::UpdateMetadata(update)).await;
        }
        // Request a probe: after a login failure the server is probed only every three minutes.
        simulation
            .submit(CommandKind::Check(vec![server.clone()]))
            .await;
        confirm(simulation, &Request::Clean(Clean::new(server))).await;
        simulation.wait_until_idle().await;
    }
}

fn pools_without_control_plane(simulation: &Simulation, it: &Snapshot) -> Vec<PoolName> {
    let lost = simulation.lost.lock().unwrap();
    let pools = it.fleet.pools.values();
    let gone = pools.filter(|pool| {
        let mut control_planes = pool.with_role(Role::ControlPlane);
        control_planes.all(|(name, _)| lost.contains(name))
    });
    gone.map(|pool| pool.name.clone()).collect()
}
