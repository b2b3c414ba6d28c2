//! Every kind of alert has a hint.

use pooldeck_fixtures::{
    fleet,
    fleet::{ago, blocked_drain::Story, name},
};
use pooldeck_model::{
    Bytes, ConnectError, ConnectErrorKind, Diagnostic, ErrorKind, ExpectedHardware, Maintenance,
    Note, RunId,
    cluster::{
        cluster_health::{BrokenWebhook, Pressure, PressureKind},
        omission::{Omission, Origin},
    },
    health::PoolHealth,
    host::power::PowerAction,
};
use pooldeck_state::{
    run::{Outcome, Pause, PauseCause},
    store::{
        heartbeat::{GatewayStatus, SuspectedPartition},
        record::EmergencyStop,
        snapshot::Snapshot,
    },
};
use pooldeck_status::FleetStatus;
use strum::IntoEnumIterator;

type Fault = fn(&mut Snapshot);

fn node(it: &mut Snapshot) -> &mut pooldeck_model::NodeStatus {
    let lab = it.observed.pools.get_mut("lab").unwrap();
    lab.nodes.get_mut("s22").unwrap()
}

fn ended(it: &mut Snapshot, outcome: Outcome) {
    let run = it.runs.get_mut(&RunId(12)).unwrap();
    (run.outcome, run.last_event_at) = (Some(outcome), ago(60));
}

fn maintained(it: &mut Snapshot, until: i64) {
    let note = Note {
        by: "ops1".to_owned(),
        at: ago(7200),
        until: ago(until),
        reason: "fans".to_owned(),
    };
    let run = None;
    it.fleet
        .maintenance_windows
        .insert(name("s22"), Maintenance { note, run });
}

/// Each expected alert ID, with the fault that causes it.
const FAULTS: [(&str, Fault); 25] = [
    ("lab/object-limit", |it| {
        it.observed.pools.get_mut("lab").unwrap().omissions = vec![Omission {
            origin: Origin::Namespace("shop".to_owned()),
            kind: "pods".to_owned(),
            oversized: None,
        }];
    }),
    ("fleet/stopped", |it| {
        let by = "ops1".to_owned();
        it.stop = Some(EmergencyStop {
            by,
            at: ago(9),
            all: true,
        });
    }),
    ("fleet/partition", |it| {
        let captain = it.captain.as_mut().unwrap();
        captain.partition = Some(SuspectedPartition {
            since: ago(60),
            reason: String::new(),
        });
        captain.gateway = Some(GatewayStatus {
            address: "10.7.0.1".parse().unwrap(),
            last_attempt: ago(1),
            last_seen: Some(ago(60)),
        });
    }),
    ("fleet/state-backup", |it| {
        it.captain.as_mut().unwrap().backup_error = Some("s01 is full".to_owned());
    }),
    ("fleet/store-full", |it| {
        it.captain.as_mut().unwrap().store_free = Some(Bytes(1));
    }),
    ("fleet/inventory", |it| {
        it.inventory.errors = vec!["a.yaml:3:1: a tab".to_owned()];
    }),
    ("lab/below-desired", |it| {
        it.fleet.pools.get_mut("lab").unwrap().desired.cores = Some(500);
    }),
    ("lab/api-unreachable", |it| {
        it.observed.pools.get_mut("lab").unwrap().error = Some("no route to s19".to_owned());
    }),
    ("lab/pods-pending", |_| ()),
    ("web/memory-overuse", |it| {
        for n in 4..=11 {
            let seen = it.observed.servers.get_mut(&name(&format!("s{n:02}")));
            seen.unwrap().usage.as_mut().unwrap().memory = Some(Bytes::gib(45));
        }
    }),
    ("web/certificate", |_| ()),
    ("s18/needs-cleanup", |_| ()),
    ("s22/not-ready", |it| node(it).ready = false),
    ("s22/cordoned", |it| node(it).cordoned = true),
    ("s22/node-missing", |it| {
        it.observed
            .pools
            .get_mut("lab")
            .unwrap()
            .nodes
            .remove("s22");
    }),
    ("s22/not-listed", |it| {
        it.inventory.servers.remove("s22");
    }),
    ("s22/down", |it| {
        node(it).ready = false;
        fail_ssh(it, ConnectErrorKind::Unreachable);
    }),
    ("s22/hardware-mismatch", |it| {
        it.fleet.servers.get_mut("s22").unwrap().expected = ExpectedHardware {
            cores: Some(64),
            ..ExpectedHardware::default()
        };
    }),
    ("s22/not-cordoned", |it| maintained(it, -60)),
    ("s22/maintenance-expired", |it| {
        maintained(it, 60);
        node(it).cordoned = true;
    }),
    ("run-12/stuck", |it| {
        ended(
            it,
            Outcome::Stuck(Diagnostic::new(ErrorKind::StepFailed, "no way")),
        );
    }),
    ("run-12/failed", |it| {
        ended(
            it,
            Outcome::Failed(Diagnostic::new(ErrorKind::StepFailed, "no way")),
        );
    }),
    ("run-12/paused", |it| {
        let run = it.runs.get_mut(&RunId(12)).unwrap();
        run.paused = Some(Pause {
            cause: PauseCause::Operator("ops1".to_owned()),
            reason: "lunch".to_owned(),
            at: run.last_event_at,
        });
    }),
    ("run-12/s15-waiting", |it| {
        let run = it.runs.get_mut(&RunId(12)).unwrap();
        run.waiting.insert(
            name("s15"),
            Diagnostic::new(ErrorKind::Unavailable, "no ssh"),
        );
    }),
    ("s26/hardware-mismatch", |it| {
        it.fleet.servers.get_mut("s26").unwrap().expected = ExpectedHardware {
            memory: Some(Bytes::gib(900)),
            ..ExpectedHardware::default()
        };
    }),
];

fn fail_ssh(it: &mut Snapshot, kind: ConnectErrorKind) {
    let seen = it.observed.servers.get_mut("s22").unwrap();
    seen.error = Some(ConnectError::new(kind, "Connection timed out", ago(40)));
}

fn hint(snapshot: Snapshot, id: &str) -> String {
    let world = FleetStatus::new(snapshot, fleet::now());
    let found = world.alerts.iter().find(|it| it.id.as_str() == id);
    let all: Vec<&str> = world.alerts.iter().map(|it| it.id.as_str()).collect();
    let found = found.unwrap_or_else(|| panic!("no {id} in {all:?}"));
    found.hint.to_string()
}

fn assert_actionable(id: &str, hint: &str) {
    assert!(8 < hint.len() && !hint.ends_with('.'), "{id}: `{hint}`");
    assert!(hint.matches('`').count().is_multiple_of(2), "{id}: {hint}");
    assert!(
        !hint.contains("pooldeck server show"),
        "{id} has none of its own: {hint}"
    );
}

#[test]
fn every_kind_of_alert_has_a_next_action() {
    let baseline = fleet::world().snapshot;
    for (id, inject) in FAULTS {
        let mut snapshot = baseline.clone();
        inject(&mut snapshot);
        assert_actionable(id, &hint(snapshot, id));
    }
    for kind in ConnectErrorKind::iter() {
        let mut snapshot = baseline.clone();
        fail_ssh(&mut snapshot, kind);
        // All offline errors share one alert ID.
        let one = if kind.is_offline() {
            ConnectErrorKind::Unreachable
        } else {
            kind
        };
        let id = format!("s22/{}", one.label().replace(' ', "-").to_lowercase());
        assert_actionable(&id, &hint(snapshot, &id));
    }
    for kind in PressureKind::iter() {
        let mut snapshot = baseline.clone();
        node(&mut snapshot).pressures = vec![Pressure { kind, since: None }];
        let id = format!("s22/{}", kind.label().replace(' ', "-").to_lowercase());
        assert_actionable(&id, &hint(snapshot, &id));
    }
    let blocked = Story::blocked().status().alerts;
    let blocked = blocked
        .iter()
        .find(|it| it.id.as_str().ends_with("-blocked"));
    assert_actionable("blocked", &blocked.unwrap().hint);
}

/// The names are planted in the observations, behind the validation of their parsers.
#[test]
fn hostile_names_are_quoted_in_commands() {
    const HOSTILE: &str = "x$(id>pwned)";
    let mut snapshot = fleet::world().snapshot;
    let healthy = node(&mut snapshot).clone();
    let lab = snapshot.observed.pools.get_mut("lab").unwrap();
    lab.nodes.insert(HOSTILE.to_owned(), healthy);
    lab.broken_webhooks = Some(vec![BrokenWebhook {
        configuration: format!("validatingwebhookconfiguration {HOSTILE}"),
        name: "policy".to_owned(),
        problem: "it does not respond".to_owned(),
        rejects_pods: true,
    }]);
    let server = snapshot.observed.servers.get_mut("s22").unwrap();
    let facts = server.facts.as_mut().unwrap();
    facts.units = vec![format!(
        "pooldeck-{HOSTILE}-1-1-1-apply.service active/running"
    )];

    // A fault becomes an alert only after it has lasted for some time.
    let pool = &snapshot.fleet.pools["lab"];
    let health = PoolHealth::new(&snapshot.fleet, &snapshot.observed, pool, fleet::now());
    let mut hints = Vec::new();
    for fault in health.pool_faults() {
        hints.push(fault.hint());
    }
    let alerts = FleetStatus::new(snapshot, fleet::now()).alerts;
    hints.extend(alerts.into_iter().map(|alert| alert.hint));

    let mut commands: Vec<_> = hints
        .iter()
        .flat_map(|hint| hint.split('`').skip(1).step_by(2))
        .filter(|command| command.contains(HOSTILE))
        .collect();
    commands.sort_unstable();
    assert_eq!(
        commands,
        [
            "kubectl delete node 'x$(id>pwned)'",
            "kubectl delete validatingwebhookconfiguration 'x$(id>pwned)'",
            "kubectl drain 'x$(id>pwned)'",
            "systemctl status 'pooldeck-x$(id>pwned)-1-1-1-apply.service'",
            "systemctl stop 'pooldeck-x$(id>pwned)-1-1-1-apply.service'",
        ]
    );
}

#[test]
fn server_that_was_just_powered_on_is_given_time_to_boot() {
    for (seconds, expected) in [(5, "wait for it to boot"), (3600, "server replace s22")] {
        let mut snapshot = fleet::world().snapshot;
        node(&mut snapshot).ready = false;
        fail_ssh(&mut snapshot, ConnectErrorKind::Unreachable);
        let record = snapshot.records.entry(name("s22")).or_default();
        record.last_power_change = Some((PowerAction::On, ago(seconds)));
        let hint = hint(snapshot, "s22/down");
        assert!(hint.contains(expected), "{hint}");
    }
}

#[test]
fn short_pool_is_offered_a_resize() {
    let mut snapshot = fleet::world().snapshot;
    snapshot.fleet.pools.get_mut("lab").unwrap().desired.cores = Some(48);
    assert!(hint(snapshot, "lab/below-desired").contains("pool resize lab --cores 48`"));
}
