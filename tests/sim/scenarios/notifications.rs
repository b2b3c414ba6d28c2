//! Which messages the alerts of a simulated fleet produce.

use std::time::Duration;

use jiff::{SignedDuration, Timestamp};
use pooldeck_captain::services::notifications::{Evaluation, Ledger, ReceiverKind};
use pooldeck_model::{ConnectErrorKind, Role, ServerName};
use pooldeck_sim::ApiFault;
use pooldeck_state::store::{
    command::CommandKind,
    metadata::{AlertId, MetadataUpdate, Severity},
};
use pooldeck_status::{AlertTarget, FleetStatus};

use crate::{crash::remove_worker, support::site::TestSite};

/// Follows one worker with a ticket receiver and an Alertmanager receiver.
struct Watcher {
    site: TestSite,
    worker: ServerName,
    started: Timestamp,
    ledgers: [Ledger; 2],
}

impl Watcher {
    fn new() -> Self {
        let site = TestSite::small();
        Self {
            worker: site
                .pool("web")
                .unwrap()
                .with_role(Role::Worker)
                .next()
                .unwrap()
                .0
                .clone(),
            started: site.sim.clock.now(),
            ledgers: [ReceiverKind::Ticket, ReceiverKind::Alertmanager].map(Ledger::new),
            site,
        }
    }

    /// Returns the tickets and the alert messages for the worker during the next `seconds`.
    async fn watch(&mut self, seconds: u64) -> [String; 2] {
        for _ in 0..seconds / 2 {
            let now = self.site.sim.clock.now();
            let status = FleetStatus::new(self.site.snapshot(), now);
            let evaluation = Evaluation::new(&status, self.started, now);
            for (ledger, severity) in self
                .ledgers
                .iter_mut()
                .zip([Severity::Critical, Severity::Warning])
            {
                ledger.update(&evaluation, severity, SignedDuration::from_secs(16));
            }
            tokio::time::sleep(Duration::from_secs(2)).await;
        }
        let target = AlertTarget::Server(self.worker.clone());
        self.ledgers.each_mut().map(|ledger| {
            let mut lines = Vec::new();
            for message in ledger.outbox.drain(..) {
                let alerts = message.alerts.iter().filter(|it| it.target == target);
                lines.extend(alerts.map(|it| format!("{} {}", message.status, it.kind)));
            }
            lines.join(", ")
        })
    }

    fn restart(&mut self) {
        self.ledgers =
            serde_json::from_str(&serde_json::to_string(&self.ledgers).unwrap()).unwrap();
        self.started = self.site.sim.clock.now();
    }

    fn is_kept_alive(&self) -> bool {
        let now = self.site.sim.clock.now();
        let status = FleetStatus::new(self.site.snapshot(), now);
        let message = self.ledgers[1].keep_alive(&Evaluation::new(&status, self.started, now));
        message.is_some_and(|it| {
            it.alerts
                .iter()
                .any(|it| it.target == AlertTarget::Server(self.worker.clone()))
        })
    }

    fn set_ssh(&self, works: bool) {
        self.site.sim.set_connect_error(
            &self.worker,
            (!works).then_some(ConnectErrorKind::Unreachable),
        );
    }
}

#[tokio::test(start_paused = true)]
async fn dead_worker_gets_one_ticket_until_it_is_cleaned() {
    let mut it = Watcher::new();
    let captain = it.site.captain();
    assert_eq!(it.watch(10).await, ["", ""]);
    it.site.sim.power_off(&it.worker);
    assert_eq!(
        it.watch(100).await,
        ["FIRING down", "FIRING unreachable, FIRING down"]
    );

    captain.abort();
    it.restart();
    it.site.captain();
    assert_eq!(it.watch(60).await, ["", ""]);

    it.site.start(remove_worker(&it.site, "web")).await;
    assert_eq!(it.watch(120).await, ["", "FIRING needs-cleanup"]);
    it.site.sim.power_on(&it.worker);
    assert_eq!(
        it.watch(180).await,
        [
            "RESOLVED down",
            "RESOLVED down, RESOLVED needs-cleanup, RESOLVED unreachable"
        ]
    );
}

#[tokio::test(start_paused = true)]
async fn second_outage_is_a_new_incident() {
    let mut it = Watcher::new();
    // This causes a lasting warning.
    it.site
        .fleet
        .inventory
        .get_mut(&it.worker)
        .unwrap()
        .expected
        .cores = Some(1);
    it.site.captain();
    for _ in 0..2 {
        it.site.sim.power_off(&it.worker);
        assert_eq!(it.watch(100).await[0], "FIRING down");
        it.site.sim.power_on(&it.worker);
        assert_eq!(it.watch(80).await[0], "RESOLVED down");
    }
}

#[tokio::test(start_paused = true)]
async fn missing_data_does_not_resolve_an_alert() {
    let mut it = Watcher::new();
    it.site.captain();
    it.site
        .sim
        .machine(&it.worker, |host| host.boot.kubelet = false);
    assert_eq!(it.watch(100).await, ["", "FIRING not-ready"]);
    it.site
        .sim
        .set_api_fault("web", Some(ApiFault::Unavailable));
    assert_eq!(it.watch(90).await, ["", ""]);
    assert!(it.is_kept_alive());
    it.site.sim.set_api_fault("web", None);
    assert_eq!(it.watch(60).await, ["", ""]);
}

#[tokio::test(start_paused = true)]
async fn flapping_and_acknowledged_alerts_are_silent() {
    let mut it = Watcher::new();
    it.site.captain();
    for (works, seconds, expected) in [
        (false, 10, ""),
        (true, 10, ""),
        (false, 10, ""),
        (false, 20, "FIRING unreachable"),
        (true, 10, ""),
        (false, 30, ""),
    ] {
        it.set_ssh(works);
        assert_eq!(it.watch(seconds).await, ["", expected]);
    }
    assert!(it.is_kept_alive());
    let acknowledge = MetadataUpdate::Acknowledge {
        alert: AlertId::new(it.worker.as_str(), "unreachable"),
        severity: Severity::Warning,
        until: it.started + SignedDuration::from_hours(1),
        reason: "switch upgrade".to_owned(),
    };
    it.site
        .submit(CommandKind::UpdateMetadata(acknowledge))
        .await;
    assert!(!it.is_kept_alive());
    for (works, expected) in [
        (false, ""),
        (true, "RESOLVED unreachable"),
        (false, ""),
        (true, ""),
    ] {
        it.set_ssh(works);
        assert_eq!(it.watch(30).await, ["", expected]);
    }
}

#[tokio::test(start_paused = true)]
async fn rejected_ticket_does_not_block_that_of_another_server() {
    let site = TestSite::uniform(&[("web", 2)], 0);
    let started = site.sim.clock.now();
    site.configure("web", |it| {
        it.auto_heal = pooldeck_model::AutomationMode::Off;
    });
    site.captain();
    for worker in site.workers("web") {
        site.sim.power_off(&worker);
    }
    tokio::time::sleep(Duration::from_mins(1)).await;
    let (now, mut ledger) = (site.sim.clock.now(), Ledger::new(ReceiverKind::Ticket));
    let status = FleetStatus::new(site.snapshot(), now);
    ledger.update(
        &Evaluation::new(&status, started, now),
        Severity::Critical,
        SignedDuration::ZERO,
    );
    let [first, second] = [0, 1].map(|index| ledger.outbox[index].clone());
    ledger.postpone(&first);
    assert_eq!(ledger.outbox, [second, first]);
}
