//! Helpers for the tests of auto-heal and autoscale.

use std::time::Duration;

use pooldeck_commands::{Intent, State};
use pooldeck_model::{
    Automation, AutomationSettings, Bytes, Capacity, Diagnostic, FleetSettings, Role, ServerName,
};
use pooldeck_planner::ops::Request;
use pooldeck_sim::{
    fleet,
    populate::{self, PoolTemplate},
};
use pooldeck_state::{
    run::Run,
    store::{
        Commit, Store,
        decision::{DecisionState, Verdict},
        json,
        record::key,
    },
};
use pooldeck_status::FleetStatus;

use super::site::{TestSite, partial_fleet};

/// Classifies a run that auto-heal or autoscale started.
pub fn kind(run: &Run) -> Option<&'static str> {
    run.automation()?;
    Some(
        match (&run.plan().request, run.plan().policy.leaving.is_empty()) {
            (Request::Repair(repair), _) if repair.reboot => "heal: reboot",
            (Request::Repair(_), _) => "heal: restart",
            (Request::RepairPool(_), _) => "heal: pool",
            (Request::ResizeControlPlanes(_), _) => "heal: control plane",
            (Request::Replace(it), _) if run.plan().pool.as_ref()?.is_control_plane(&it.server) => {
                "heal: control plane"
            }
            (Request::Replace(_), true) => "heal: replace",
            (Request::Replace(_), false) => "heal: release",
            (Request::RenewCerts(_), _) => "renew",
            (Request::Reboot(_), _) => "patch",
            (_, true) => "scale up",
            (_, false) => "scale down",
        },
    )
}

pub async fn sleep_minutes(minutes: u64) {
    tokio::time::sleep(Duration::from_mins(minutes)).await;
}

impl TestSite {
    /// Creates pools without workloads, given as names and worker counts. Every worker and spare
    /// has 16 cores and 64 GiB.
    pub fn uniform(pools: &[(&'static str, usize)], spares: usize) -> Self {
        let workers: usize = pools.iter().map(|(_, workers)| workers).sum();
        let fleet = partial_fleet(24, pools.len(), workers + spares);
        fleet.sim.with(|world| {
            for host in world.machines.values_mut() {
                host.hardware.capacity = Capacity::new(16, Bytes::gib(64));
            }
        });
        let templates: Vec<_> = pools
            .iter()
            .map(|&(name, workers)| PoolTemplate {
                addons: &[],
                name,
                env: None,
                protected: true,
                workers,
            })
            .collect();
        let anomalies = fleet::Anomalies {
            kinds: Vec::new(),
            disabled: 0,
        };
        Self::populated(fleet, |fleet, store| {
            populate::populate_with_workloads(fleet, store, &templates, &anomalies, |_, _| ())
                .unwrap()
        })
    }

    /// Changes the settings directly in the store, as `pool set` does.
    pub fn configure(&self, pool: &str, change: impl FnOnce(&mut AutomationSettings)) {
        let mut pool = self.store.with(|it| it.fleet.pools[pool].clone());
        change(&mut pool.settings.automation);
        pool.settings.automation.validate().unwrap();
        self.write(key::pool(&pool.name), &pool);
    }

    pub fn configure_fleet(&self, change: impl FnOnce(&mut FleetSettings)) {
        let mut settings = self.store.with(|it| it.fleet.settings);
        change(&mut settings);
        self.write(key::SETTINGS.to_owned(), &settings);
    }

    /// Resolves a command of the registry, given as its path and its fields, as the API does.
    pub fn resolve(&self, path: &str, fields: &[(&str, &str)]) -> Result<Intent, Diagnostic> {
        let words = |id: &str, text: &str| match (id, text) {
            (_, "") => Vec::new(),
            ("servers", _) => text.split(' ').map(str::to_owned).collect(),
            _ => vec![text.to_owned()],
        };
        let values = fields
            .iter()
            .map(|(id, text)| ((*id).to_owned(), words(id, text)))
            .collect();
        let state = State {
            snapshot: &self.snapshot(),
            now: self.sim.clock.now(),
            zone: &jiff::tz::TimeZone::UTC,
        };
        pooldeck_commands::find(path)
            .unwrap()
            .parse(&values)
            .map_err(|invalid| invalid.error)?
            .resolve(&state)
    }

    /// Like [`Self::resolve`], for a command that starts a run.
    pub fn request(&self, path: &str, fields: &[(&str, &str)]) -> Request {
        match self.resolve(path, fields).unwrap() {
            Intent::Run(request) => request,
            Intent::Command(kind) => panic!("{kind:?} starts no run"),
        }
    }

    /// Waits until no run is open.
    pub async fn wait_until_idle(&self) {
        self.wait_until("no run is open", |snapshot| {
            (!snapshot.runs.values().any(Run::is_open)).then_some(())
        })
        .await;
    }

    /// Returns the IDs of the current alerts, except those that every new pool has.
    pub fn alerts(&self) -> Vec<String> {
        let alerts = self.checked_alerts();
        alerts
            .iter()
            .map(|alert| alert.id.to_string())
            .filter(|id| !id.ends_with("backup"))
            .collect()
    }

    /// Kills the captain after every `commits` commits, alternately before and after the write.
    pub fn crash_every(&self, commits: u64) -> tokio::task::JoinHandle<()> {
        let store = std::sync::Arc::clone(&self.store);
        tokio::spawn(async move {
            loop {
                let next = store.commits.load(std::sync::atomic::Ordering::SeqCst) + commits;
                store
                    .crash_at
                    .lock()
                    .unwrap()
                    .get_or_insert((next, next.is_multiple_of(2)));
                tokio::time::sleep(Duration::from_secs(1)).await;
            }
        })
    }

    pub fn write(&self, key: String, value: &impl serde::Serialize) {
        let mut commit = Commit::default();
        commit.writes.insert(key, Some(json(value).unwrap()));
        self.store.commit(&commit).unwrap();
    }

    pub fn workers(&self, pool: &str) -> Vec<ServerName> {
        self.store.with(|it| {
            it.fleet
                .pools
                .get(pool)
                .into_iter()
                .flat_map(|pool| pool.with_role(Role::Worker))
                .map(|(name, _)| name.clone())
                .collect()
        })
    }

    /// Returns the [`kind`] of each automatic run, oldest first.
    pub fn automatic_runs(&self) -> Vec<&'static str> {
        self.store
            .with(|it| it.runs.values().filter_map(kind).collect())
    }

    /// Waits until as many automatic runs as `expected` have ended, and compares their kinds.
    pub async fn expect_runs(&self, expected: &[&str]) {
        self.wait_until("automatic runs ended", |it| {
            let ended = it
                .runs
                .values()
                .filter(|run| !run.is_open())
                .filter_map(kind);
            (ended.count() >= expected.len()).then_some(())
        })
        .await;
        assert_eq!(self.automatic_runs(), expected);
    }

    /// Waits for a decision in this state whose reason contains `reason`.
    pub async fn expect_decision(
        &self,
        automation: Automation,
        state: DecisionState,
        reason: &str,
    ) -> Verdict {
        self.wait_until(reason, |it| {
            let decisions = it
                .captain
                .as_ref()?
                .decisions
                .iter()
                .filter(|it| it.automation == automation);
            decisions
                .map(|it| &it.verdict)
                .find(|it| it.state == state && it.reason.contains(reason))
                .cloned()
        })
        .await
    }

    pub fn has_alert(&self, id: &str) -> bool {
        self.checked_alerts()
            .iter()
            .any(|alert| alert.id.as_str() == id)
    }

    /// Returns the alerts, after checking that each command in their hints is a remedy that the registry accepts.
    fn checked_alerts(&self) -> Vec<pooldeck_status::Alert> {
        let alerts = FleetStatus::new(self.snapshot(), self.sim.clock.now()).alerts;
        for hint in alerts.iter().map(|alert| &alert.hint) {
            for spec in pooldeck_commands::registry() {
                let quoted = [" ", "`"].map(|end| {
                    hint.matches(&format!("`pooldeck {}{end}", spec.path))
                        .count()
                });
                let remedies = hint
                    .remedies()
                    .iter()
                    .filter(|remedy| remedy.command == spec.path);
                let is_last_resort =
                    matches!(spec.path, "run cancel" | "run resolve" | "pool destroy");
                assert!(
                    is_last_resort || remedies.clone().count() == quoted.iter().sum::<usize>(),
                    "{hint}"
                );
                for remedy in remedies {
                    let values = spec.values(&remedy.arguments).unwrap();
                    let is_complete = remedy.arguments.len() > 1
                        && !remedy
                            .arguments
                            .iter()
                            .any(|word| pooldeck_model::SuggestedCommand::is_placeholder(word));
                    assert!(!is_complete || spec.parse(&values).is_ok(), "{hint}");
                }
            }
        }
        alerts
    }
}
