//! The crash scenarios that shut a pool down and start it, and the outage that can accompany a crash.

use std::time::Duration;

use pooldeck_model::{RunId, ServerName};
use pooldeck_planner::ops::Request;
use pooldeck_sim::Simulator;
use pooldeck_state::{
    run::{Outcome, Run},
    store::{command::CommandKind, snapshot::Snapshot},
};
use tokio::time::sleep;

use super::scenario::{build_site, start_with_retry};
use crate::{
    scenarios::control_planes::create_ha,
    support::{
        site::{TestSite, describe_run},
        store::CheckedStore,
    },
};

const POOL: &str = "fast";

/// A shutdown of a pool with three control planes, followed by its start.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PowerCycle {
    Plain,
    WithDeadline,
    /// Every server loses power whenever the captain is killed, as when a UPS runs out.
    WithOutage(Outage),
}

/// A loss of power in the whole site.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Outage {
    /// After ten minutes, a new captain pauses the open runs.
    minutes: u64,
    /// Whether the servers boot by themselves when the power returns.
    servers_boot: bool,
}

impl Outage {
    /// Cuts the power of every server, and returns when it is back. Does nothing once the scenario has
    /// started the pool, because nobody would start it again.
    pub async fn strike(self, sim: &Simulator, store: &CheckedStore) {
        if store.with(|snapshot| starts(snapshot).any(Run::is_complete)) {
            return;
        }

        let servers: Vec<ServerName> = sim.with(|world| world.machines.keys().cloned().collect());
        for server in &servers {
            sim.power_off(server);
        }
        sleep(Duration::from_mins(self.minutes)).await;
        if self.servers_boot {
            for server in &servers {
                sim.power_on(server);
            }
        }
    }
}

impl PowerCycle {
    pub const ALL: [Self; 6] = [
        Self::outage(4, true),
        Self::outage(11, true),
        Self::outage(4, false),
        Self::outage(11, false),
        Self::Plain,
        Self::WithDeadline,
    ];

    const fn outage(minutes: u64, servers_boot: bool) -> Self {
        Self::WithOutage(Outage {
            minutes,
            servers_boot,
        })
    }

    pub async fn setup() -> TestSite {
        let site = build_site(12, 3, 2, false);
        let captain = site.captain();
        // 33 cores need two workers.
        let run = start_with_retry(&site, &create_ha(POOL, 33, 4)).await;
        site.expect_success(run).await;
        captain.abort();
        site
    }

    /// Returns the request of the shutdown.
    pub fn request(self, site: &TestSite) -> Request {
        let mut fields = vec![("pool", POOL)];
        if self != Self::Plain {
            fields.push(("deadline", "5m"));
        }
        site.request("pool shutdown", &fields)
    }

    /// Shuts the pool down and starts it. Returns the run of the start.
    pub async fn run(self, site: &TestSite) -> RunId {
        if matches!(self, Self::WithOutage(_)) {
            return self.run_through_outage(site).await;
        }

        let shutdown = start_with_retry(site, &self.request(site)).await;
        site.expect_success(shutdown).await;
        let members = site.pool(POOL).unwrap().members;
        assert!(site.sim.powered_off().iter().eq(members.keys()));

        let start = start_with_retry(site, &start_request(site)).await;
        site.expect_success(start).await;
        start
    }

    /// Does what an operator would: after each outage, starts the pool once.
    async fn run_through_outage(self, site: &TestSite) -> RunId {
        // The outage can precede the shutdown, which is then rejected or has nothing to stop.
        let request = self.request(site);
        if let Ok(shutdown) = site.try_start(&request).await {
            wait_for_end_or_new_captain(site, shutdown).await;
        }

        for _ in 0..6 {
            // This also gives a new captain the time to power servers off by mistake.
            sleep(Duration::from_secs(30)).await;
            let Ok(start) = site.try_start(&start_request(site)).await else {
                // An interrupted start has already passed the servers that are now off again.
                let open = site.store.with(|snapshot| {
                    let mut open = starts(snapshot).filter(|run| run.is_open());
                    open.next().map(Run::id)
                });
                if let Some(open) = open {
                    site.submit(CommandKind::Cancel(open)).await;
                }
                continue;
            };

            wait_for_end_or_new_captain(site, start).await;
            if site.run(start).outcome == Some(Outcome::Succeeded) {
                return start;
            }
        }

        let runs: Vec<_> = site.snapshot().runs.values().map(describe_run).collect();
        panic!("the pool did not start:\n{}", runs.join("\n"));
    }
}

fn start_request(site: &TestSite) -> Request {
    site.request("pool start", &[("pool", POOL)])
}

fn starts(snapshot: &Snapshot) -> impl Iterator<Item = &Run> {
    let runs = snapshot.runs.values();
    runs.filter(|run| matches!(run.plan().request, Request::Start(_)))
}

async fn wait_for_end_or_new_captain(site: &TestSite, id: RunId) {
    let epoch = site.run(id).epoch;
    site.wait_until("the run has ended or has a new captain", |snapshot| {
        let lease = snapshot.lease.as_ref();
        let has_new_captain = lease.is_some_and(|lease| lease.epoch > epoch);
        (has_new_captain || !snapshot.runs[&id].is_open()).then_some(())
    })
    .await;
}
