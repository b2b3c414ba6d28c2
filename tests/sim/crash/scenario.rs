//! The scenarios of the crash enumeration.

use std::time::Duration;

use pooldeck_model::{
    Bytes, Claim, Cni, ErrorKind, PendingCleanup, Role, RunId, ScriptVerb, ServerName,
};
use pooldeck_planner::{
    ops::{Create, DisableAddons, Move, Prewarm, Request, Return},
    plan::Action,
};
use pooldeck_sim::{Clock, ScriptFault, fleet, host::Prepared};
use pooldeck_state::{
    run::{AnswerRequest, Outcome, Reply, Run, StepState},
    store::{
        Commit, Store,
        command::CommandKind,
        record::{ServerRecord, key},
    },
};
use tokio::time::sleep;

use super::{
    control_planes::Change,
    power::{Outage, PowerCycle},
    remove_worker,
    restore::Recovery,
};
use crate::support::requests::{addon_selection, enable_addons};
use crate::{
    scenarios::{
        adopt, certificates, control_planes::create_ha, maintenance::maintenance_request, rollout,
    },
    support::site::{TestSite, create, describe_run, destroy, joining_server, reboot, resize},
};

/// One request on a small fleet, from confirmation to outcome.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Scenario {
    Create,
    Grow,
    Shrink,
    Destroy,
    Maintain,
    Return,
    Reboot,
    Drill,
    Prewarm,
    /// Moves a worker from `web` to `fast`.
    Move,
    /// The captain cleans a server pending cleanup automatically.
    Clean,
    /// Creates a pool with three control planes.
    HaCreate,
    HaGrow,
    HaShrink,
    HaReboot,
    HaDestroy,
    /// Creates a pool with Calico and three add-ons.
    CreateWithAddons,
    EnableAddons,
    DisableAddons,
    Adopt,
    /// Cancels an adoption once a control plane is claimed.
    AdoptCancelled,
    /// Renews the certificates of five control planes.
    RenewCerts,
    /// The same after they, and a worker's, have expired.
    RenewExpired,
    HaUpgrade,
    /// Upgrades five control planes.
    FiveUpgrade,
    /// Upgrades `web` with a borrowed spare, in three runs.
    SurgeUpgrade,
    /// Changes the kubeadm, kube-proxy and kubelet overrides.
    HaReconfigure,
    HaRotateKey,
    /// Cancels `HaCreate` once etcd has two voters.
    HaCancelled,
    /// Cancels a create halfway.
    Cancelled,
    /// Rolls back a resize halfway.
    RolledBack,
    /// Pauses a create and resumes it 30 seconds later.
    Paused,
    /// Overrides the PDB that blocks a drain.
    ForcedDrain,
    /// Creates a pool of about 60 servers.
    Large,
    ControlPlanes(Change),
    Recovery(Recovery),
    Power(PowerCycle),
}

const ADDONS: &str = "metrics-server traefik metallb metallb.addresses=198.18.0.240";

/// Scenarios without operator intervention.
pub const REQUESTS: [Scenario; 15] = [
    Scenario::Create,
    Scenario::Grow,
    Scenario::Shrink,
    Scenario::Destroy,
    Scenario::Maintain,
    Scenario::Return,
    Scenario::Reboot,
    Scenario::Prewarm,
    Scenario::Move,
    Scenario::Clean,
    Scenario::HaCreate,
    Scenario::HaGrow,
    Scenario::HaShrink,
    Scenario::HaReboot,
    Scenario::HaDestroy,
];

/// Upgrades and reconfigurations.
pub const ROLLOUTS: [Scenario; 5] = [
    Scenario::HaUpgrade,
    Scenario::FiveUpgrade,
    Scenario::SurgeUpgrade,
    Scenario::HaReconfigure,
    Scenario::HaRotateKey,
];

/// Scenarios in which an operator intervenes in the run.
pub const INTERACTIVE: [Scenario; 5] = [
    Scenario::Cancelled,
    Scenario::HaCancelled,
    Scenario::RolledBack,
    Scenario::Paused,
    Scenario::ForcedDrain,
];

/// Creates a fleet with `small` and `large` spares and, if `web` is set, a pool with one control
/// plane and two workers.
pub fn build_site(servers: usize, small: usize, large: usize, web: bool) -> TestSite {
    let clock = Clock::starting("2026-01-05T09:00:00Z".parse().unwrap(), 1);
    let mut generated = fleet::generate(servers, 3, clock).unwrap();
    let (control_planes, workers) = (generated.small.clone(), generated.large.clone());
    let (small_members, large_members) = if web { (1, 2) } else { (0, 0) };
    let is_used = |name: &ServerName| {
        control_planes[..small_members + small].contains(name)
            || workers[..large_members + large].contains(name)
    };
    generated.inventory.retain(|name, _| is_used(name));
    generated
        .sim
        .with(|world| world.machines.retain(|name, _| is_used(name)));
    generated.small.truncate(small_members);
    generated.large.truncate(large_members);
    let site = TestSite::from_fleet(generated).at_production_rates();
    // Remove half of the pods so that the rest fit on one worker.
    site.sim.cluster("web", |cluster| {
        cluster.pods.retain(|pod| pod.workload != "shop/frontend");
    });
    site
}

/// Marks the first spare as pending cleanup from a pool that no longer exists.
fn add_pending_cleanup(site: &TestSite) -> ServerName {
    let snapshot = site.snapshot();
    let servers: Vec<ServerName> = site
        .sim
        .with(|world| world.machines.keys().cloned().collect());
    let mut spare = servers.into_iter();
    let server = spare.find(|name| snapshot.fleet.pool_of(name).is_none());
    let server = server.unwrap();
    let now = site.sim.clock.now();
    let machine = site.sim.machine(&server, |machine| {
        machine.disk.claim = Some(Claim {
            fleet: snapshot.fleet.id.0.clone(),
            pool: "old".to_owned(),
            role: "worker".to_owned(),
            server: server.to_string(),
            run: "0".to_owned(),
            ..Claim::default()
        });
        machine.disk.prepared = Some(Prepared {
            version: "v1.37.3".to_owned(),
            endpoint: String::new(),
            role: "worker".to_owned(),
        });
        machine.hardware.machine.clone()
    });
    let cleanup = PendingCleanup {
        pool: "old".parse().unwrap(),
        machine: machine.clone().unwrap(),
        run: RunId(0),
        // A cleanup needs a probe that is later than this. The second one would take minutes.
        since: now - jiff::SignedDuration::from_secs(1),
        reason: "it was lost".to_owned(),
    };
    let record = ServerRecord {
        machine,
        pending_cleanup: Some(cleanup),
        ..ServerRecord::default()
    };
    let mut commit = Commit::default();
    let value = serde_json::to_string(&record).unwrap();
    commit.writes.insert(key::server(&server), Some(value));
    site.store.commit(&commit).unwrap();
    server
}

impl Scenario {
    /// Creates the initial state of the scenario.
    pub async fn setup(self) -> TestSite {
        let site = match self {
            Self::Create | Self::CreateWithAddons | Self::Cancelled | Self::Paused => {
                build_site(12, 1, 2, true)
            }
            Self::Grow | Self::RolledBack => build_site(12, 0, 2, true),
            Self::Move => build_site(12, 1, 1, true),
            Self::Prewarm | Self::Clean | Self::SurgeUpgrade => build_site(12, 0, 1, true),
            Self::HaCreate | Self::HaCancelled | Self::HaDestroy => build_site(12, 3, 1, false),
            Self::HaGrow
            | Self::HaShrink
            | Self::HaReboot
            | Self::HaUpgrade
            | Self::HaRotateKey
            | Self::HaReconfigure => build_site(12, 3, 2, false),
            Self::ControlPlanes(change) => change.setup().await,
            Self::Recovery(recovery) => recovery.setup().await,
            Self::Power(_) => PowerCycle::setup().await,
            Self::Adopt | Self::AdoptCancelled => adopt::unmanaged_site(3),
            Self::RenewCerts | Self::RenewExpired => certificates::pool_site(5).await,
            Self::FiveUpgrade => build_site(30, 5, 1, false),
            Self::Large => build_site(120, 10, 90, false),
            _ => build_site(12, 0, 0, true),
        };
        self.prepare(site.without_stretching()).await
    }

    /// Runs the operations, and injects the faults, that the scenario starts from.
    async fn prepare(self, mut site: TestSite) -> TestSite {
        match self {
            Self::AdoptCancelled => {
                // Keeps the run open until it is cancelled.
                site.sim.inject_fault(
                    &adopt::servers(&site)[0],
                    "verify-pool",
                    ScriptVerb::Check,
                    ScriptFault::Fails(3),
                    u32::MAX,
                );
            }
            Self::RenewExpired => {
                certificates::expire(&site, jiff::SignedDuration::ZERO);
                site.sim.machine(&adopt::servers(&site)[5], |it| {
                    it.disk.certificates.kubelet_expired = true;
                });
                let captain = site.captain();
                site.wait_until("API down", |it| {
                    it.observed.pools.get("legacy")?.error.clone()
                })
                .await;
                captain.abort();
            }
            Self::Clean => drop(add_pending_cleanup(&site)),
            Self::HaGrow | Self::HaShrink | Self::HaReboot | Self::HaDestroy => {
                let captain = site.captain();
                // 33 cores need two workers.
                let cores = if matches!(self, Self::HaShrink | Self::HaReboot) {
                    33
                } else {
                    4
                };
                let run = start_with_retry(&site, &create_ha("fast", cores, 4)).await;
                assert_eq!(site.wait_for_outcome(run).await, Outcome::Succeeded);
                captain.abort();
            }
            Self::HaUpgrade | Self::FiveUpgrade | Self::HaReconfigure | Self::HaRotateKey => {
                let (control_planes, cores) = if self == Self::FiveUpgrade {
                    (5, 4)
                } else {
                    (3, 33)
                };
                let Request::Create(request) = create("fast", cores, 4) else {
                    unreachable!()
                };
                let request = Create {
                    control_planes,
                    ..request
                };
                let captain = site.captain();
                let run = start_with_retry(&site, &request.into()).await;
                assert_eq!(site.wait_for_outcome(run).await, Outcome::Succeeded);
                captain.abort();
                if self == Self::HaReconfigure {
                    for server in site.fleet.inventory.values_mut() {
                        server.repos = rollout::overrides();
                    }
                    let captain = site.captain();
                    site.wait_until("inventory loaded", |it| {
                        it.fleet
                            .servers
                            .values()
                            .all(|it| it.repos == rollout::overrides())
                            .then_some(())
                    })
                    .await;
                    captain.abort();
                }
            }
            Self::Move => {
                let captain = site.captain();
                let run = start_with_retry(&site, &create("fast", 4, 4)).await;
                assert_eq!(site.wait_for_outcome(run).await, Outcome::Succeeded);
                captain.abort();
            }
            Self::DisableAddons => {
                let captain = site.captain();
                let run = site.start(enable_addons("web", ADDONS)).await;
                assert_eq!(site.wait_for_outcome(run).await, Outcome::Succeeded);
                captain.abort();
            }
            Self::Return => {
                let captain = site.captain();
                let run = site.start(maintenance_request(&site).1).await;
                assert_eq!(site.wait_for_outcome(run).await, Outcome::Succeeded);
                captain.abort();
            }
            // PDBs would block the last drains, whose pods cannot be rescheduled.
            Self::Destroy => drop(site.sim.cluster("web", |cluster| cluster.budgets.clear())),
            Self::ForcedDrain => {
                let each = (10, Bytes(1 << 20));
                site.sim.deploy("web", "db/hold", 2, Some(2), each);
                let Request::Resize(params) = remove_worker(&site, "web") else {
                    unreachable!()
                };
                let leaving = params.remove.first().map(ToString::to_string);
                site.sim.cluster("web", |cluster| {
                    let protected = cluster
                        .pods
                        .iter_mut()
                        .filter(|pod| pod.workload == "db/hold");
                    protected.for_each(|pod| pod.node.clone_from(&leaving));
                });
            }
            _ => (),
        }
        site
    }

    pub fn request(self, site: &TestSite) -> Request {
        match self {
            Self::Create | Self::Cancelled | Self::Paused => create("fast", 4, 4),
            Self::Grow | Self::RolledBack => resize("web", "+4"),
            Self::Shrink | Self::ForcedDrain => remove_worker(site, "web"),
            Self::Destroy => destroy("web"),
            Self::CreateWithAddons => {
                let Request::Create(request) = create("fast", 4, 4) else {
                    unreachable!()
                };
                Request::Create(Create {
                    cni: Cni::Calico,
                    addons: addon_selection(ADDONS),
                    ..request
                })
            }
            Self::EnableAddons => enable_addons("web", ADDONS),
            Self::DisableAddons => Request::DisableAddons(DisableAddons {
                pool: "web".parse().unwrap(),
                addons: addon_selection(ADDONS).addons,
            }),
            Self::Prewarm => {
                let web = site.pool("web").unwrap();
                let spares = site
                    .fleet
                    .inventory
                    .keys()
                    .filter(|it| !web.members.contains_key(*it));
                Prewarm {
                    servers: spares.cloned().collect(),
                    pool: Some(web.name.clone()),
                }
                .into()
            }
            Self::Move => {
                let web = site.pool("web").unwrap();
                let server = web.with_role(Role::Worker).next().unwrap().0.clone();
                Move::one(server, web.name, "fast".parse().unwrap()).into()
            }
            Self::Maintain => maintenance_request(site).1,
            Self::Return => {
                let (server, _) = maintenance_request(site);
                let pool = "web".parse().unwrap();
                Request::Return(Return { pool, server })
            }
            Self::ControlPlanes(change) => change.request(site),
            Self::Recovery(_) => Recovery::request(site),
            Self::Power(cycle) => cycle.request(site),
            Self::Large => create("fast", 1_400, 2_000),
            Self::HaCreate | Self::HaCancelled => create_ha("fast", 4, 4),
            Self::HaGrow => resize("fast", "+4"),
            Self::HaShrink => remove_worker(site, "fast"),
            Self::Reboot => reboot("web", 1, true),
            Self::HaReboot => reboot("fast", 1, false),
            Self::Drill => pooldeck_planner::ops::Drill::new("web".parse().unwrap()).into(),
            Self::HaUpgrade | Self::FiveUpgrade => rollout::upgrade("fast", false),
            Self::SurgeUpgrade => rollout::upgrade("web", true),
            Self::HaReconfigure => rollout::reconfigure("fast"),
            Self::HaRotateKey => rollout::rotate_key("fast"),
            Self::HaDestroy => destroy("fast"),
            Self::RenewCerts | Self::RenewExpired => certificates::renew("legacy"),
            Self::Adopt | Self::AdoptCancelled => {
                unreachable!("the captain inspects the cluster first")
            }
            Self::Clean => unreachable!("the captain starts this run itself"),
        }
    }

    /// Submits the request, waits for the run and asserts its outcome.
    pub async fn run(self, site: &TestSite) -> RunId {
        if let Self::Power(cycle) = self {
            return cycle.run(site).await;
        }

        let run = if self == Self::Clean {
            site.wait_until("cleanup finished", |snapshot| {
                snapshot.runs.keys().next().copied()
            })
            .await
        } else if matches!(self, Self::Adopt | Self::AdoptCancelled) {
            start_with_retry(site, &adopt::inspect(site).await).await
        } else {
            start_with_retry(site, &self.request(site)).await
        };
        self.intervene(site, run).await;
        let outcome = site.wait_for_outcome(run).await;
        let expected = match self {
            Self::Cancelled | Self::HaCancelled | Self::AdoptCancelled => Outcome::Cancelled,
            Self::RolledBack => Outcome::RolledBack,
            _ => Outcome::Succeeded,
        };
        assert_eq!(outcome, expected, "{}", describe_run(&site.run(run)));
        if let Self::ControlPlanes(change) = self {
            change.verify(site);
        }
        if let Self::Recovery(recovery) = self {
            recovery.verify(site);
        }
        let mut last = run;
        while site.run(last).plan().next.is_some() {
            let next = site.run(last).next.unwrap();
            last = next;
            assert_eq!(site.wait_for_outcome(next).await, Outcome::Succeeded);
        }
        run
    }

    async fn intervene(self, site: &TestSite, run: RunId) {
        match self {
            Self::ControlPlanes(change) => change.intervene(site, run).await,
            Self::Cancelled => {
                wait_until_halfway(site, run).await;
                site.submit(site.with_pool_name(CommandKind::Cancel(run)))
                    .await;
            }
            Self::AdoptCancelled => {
                site.wait_for_step(
                    run,
                    Action::Adopt,
                    &adopt::servers(site)[0],
                    &StepState::Verified,
                )
                .await;
                site.submit(site.with_pool_name(CommandKind::Cancel(run)))
                    .await;
            }
            Self::HaCancelled => {
                let second = site.run(run).plan().control_planes[1].clone();
                site.wait_for_step(run, Action::AwaitReady, &second, &StepState::Verified)
                    .await;
                site.submit(site.with_pool_name(CommandKind::Cancel(run)))
                    .await;
            }
            Self::RolledBack => {
                wait_until_halfway(site, run).await;
                site.submit(site.with_pool_name(CommandKind::Rollback(run)))
                    .await;
            }
            Self::Paused => {
                wait_until_halfway(site, run).await;
                site.submit(CommandKind::Pause(run)).await;
                sleep(Duration::from_secs(30)).await;
                assert!(
                    site.run(run).paused.is_some(),
                    "the run resumed without an operator"
                );
                site.submit(CommandKind::Resume(run)).await;
            }
            Self::ForcedDrain => {
                let leaving = site.run(run).plan().summary.outgoing[0].server.clone();
                site.wait_until("blocked", |snapshot| {
                    snapshot.runs[&run].blocked_drain(&leaving).map(|_| ())
                })
                .await;
                let answer = AnswerRequest {
                    run,
                    server: leaving.clone(),
                    reply: Reply::Force(["pdb:db/hold".to_owned()].into()),
                };
                site.submit(CommandKind::Decide(answer).typed(Some(format!("web {leaving}"))))
                    .await;
            }
            _ => (),
        }
    }

    /// Returns the outage that accompanies each crash, if any.
    pub const fn outage(self) -> Option<Outage> {
        match self {
            Self::Power(PowerCycle::WithOutage(outage)) => Some(outage),
            _ => None,
        }
    }

    /// Returns whether the steps executed depend on the timing of the intervention.
    pub const fn ends_early(self) -> bool {
        matches!(
            self,
            Self::AdoptCancelled | Self::Cancelled | Self::RolledBack | Self::HaCancelled
        )
    }
}

/// Starts a run, retrying rejections caused by stale observations.
pub async fn start_with_retry(site: &TestSite, request: &Request) -> RunId {
    let listed = |servers: usize| (servers > 0).then_some(());
    site.wait_until("inventory loaded", |snapshot| {
        listed(snapshot.fleet.servers.len())
    })
    .await;
    for _ in 0..6 {
        match site.try_start(request).await {
            Ok(run) => return run,
            Err(reason) => {
                assert!(
                    matches!(reason.kind, ErrorKind::Conflict | ErrorKind::Unavailable),
                    "{reason}"
                );
                sleep(Duration::from_secs(3)).await;
            }
        }
    }
    panic!("the request was rejected on every attempt");
}

/// Waits until a joining worker is prepared.
async fn wait_until_halfway(site: &TestSite, run: RunId) {
    let server = joining_server(&site.run(run), Role::Worker);
    let prepared = |run: &Run| {
        let mut steps = run.progress();
        steps.any(|(step, at)| {
            (step.action, &step.target) == (Action::Prepare, &server)
                && at.state == StepState::Verified
        })
    };
    site.wait_until("half-way", |snapshot| {
        prepared(&snapshot.runs[&run]).then_some(())
    })
    .await;
}
