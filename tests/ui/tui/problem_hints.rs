//! Every kind of problem has a hint.

use pooldeck::model::Diagnostic;
use pooldeck::model::ErrorKind;
use pooldeck::{
    model::{
        Bytes, ConnectError, ConnectErrorKind, ExpectedHardware, Maintenance, Note, RunId,
        cluster_health::{Pressure, PressureKind},
    },
    run::Outcome,
    store::{
        heartbeat::{GatewayStatus, SuspectedPartition},
        record::EmergencyStop,
        snapshot::Snapshot,
    },
    tui::FleetStatus,
};

use super::{
    fixture,
    fixture::{ago, blocked_drain::Story, name},
};

type Plant = fn(&mut Snapshot);

fn node(it: &mut Snapshot) -> &mut pooldeck::model::NodeStatus {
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

/// What goes wrong, and the name of the problem that it becomes.
const PLANTS: [(&str, Plant); 25] = [
    ("fleet/stopped", |it| {
        let by = "ops1".to_owned();
        it.stop = Some(EmergencyStop {
            by,
            at: ago(9),
            all: true,
        });
    }),
    ("fleet/network", |it| {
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
    ("fleet/no-copy", |it| {
        it.captain.as_mut().unwrap().backup_error = Some("s01 is full".to_owned());
    }),
    ("fleet/store-full", |it| {
        it.captain.as_mut().unwrap().store_free = Some(Bytes(1));
    }),
    ("fleet/inventory", |it| {
        it.inventory.problems = vec!["a.yaml:3:1: a tab".to_owned()];
    }),
    ("lab/below-asked", |it| {
        it.fleet.pools.get_mut("lab").unwrap().desired.cores = 500;
    }),
    ("lab/api-silent", |it| {
        it.observed.pools.get_mut("lab").unwrap().error = Some("no way to s19".to_owned());
    }),
    ("lab/pods-wait", |_| ()),
    ("web/memory-over", |it| {
        for n in 4..=11 {
            let seen = it.observed.servers.get_mut(&name(&format!("s{n:02}")));
            seen.unwrap().usage.as_mut().unwrap().memory = Some(Bytes::gib(45));
        }
    }),
    ("web/certificate", |_| ()),
    ("s18/leftovers", |_| ()),
    ("s22/not-ready", |it| node(it).ready = false),
    ("s22/cordoned", |it| node(it).cordoned = true),
    ("s22/no-node", |it| {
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
        trouble(it, ConnectErrorKind::Unreachable);
    }),
    ("s22/not-as-expected", |it| {
        it.fleet.servers.get_mut("s22").unwrap().expected = ExpectedHardware {
            cores: Some(64),
            memory: None,
        };
    }),
    ("s22/not-cordoned", |it| maintained(it, -60)),
    ("s22/maintenance-over", |it| {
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
        run.paused = Some(("ops1".to_owned(), "lunch".to_owned()));
    }),
    ("run-12/s15-waits", |it| {
        let run = it.runs.get_mut(&RunId(12)).unwrap();
        run.waiting.insert(
            name("s15"),
            Diagnostic::new(ErrorKind::Unavailable, "no ssh"),
        );
    }),
    ("s15/parked", |it| {
        let run = it.runs.get_mut(&RunId(12)).unwrap();
        run.waiting.insert(
            name("s15"),
            Diagnostic::new(ErrorKind::Unavailable, "no ssh"),
        );
    }),
    ("s26/not-as-expected", |it| {
        it.fleet.servers.get_mut("s26").unwrap().expected = ExpectedHardware {
            cores: None,
            memory: Some(Bytes::gib(900)),
        };
    }),
];

fn trouble(it: &mut Snapshot, kind: ConnectErrorKind) {
    let seen = it.observed.servers.get_mut("s22").unwrap();
    seen.error = Some(ConnectError::new(kind, "Connection timed out", ago(40)));
}

fn todo(snapshot: Snapshot, id: &str) -> String {
    let world = FleetStatus::new(snapshot, fixture::now());
    let found = world.problems.iter().find(|it| it.id.as_str() == id);
    let all: Vec<&str> = world.problems.iter().map(|it| it.id.as_str()).collect();
    let found = found.unwrap_or_else(|| panic!("no {id} in {all:?}"));
    found.hint.clone()
}

fn is_an_action(id: &str, todo: &str) {
    assert!(8 < todo.len() && !todo.ends_with('.'), "{id}: `{todo}`");
    assert!(todo.matches('`').count().is_multiple_of(2), "{id}: {todo}");
    assert!(
        !todo.contains("says more"),
        "{id} has none of its own: {todo}"
    );
}

#[test]
fn every_kind_of_problem_has_a_next_action() {
    let calm = fixture::world().snapshot;
    for (id, plant) in PLANTS {
        let mut snapshot = calm.clone();
        plant(&mut snapshot);
        is_an_action(id, &todo(snapshot, id));
    }
    for kind in ConnectErrorKind::ALL {
        let mut snapshot = calm.clone();
        trouble(&mut snapshot, kind);
        // One that boots again and again is refused in turns with silence: one problem, of which somebody knows.
        let one = if kind.is_offline() {
            ConnectErrorKind::Unreachable
        } else {
            kind
        };
        let id = format!("s22/{}", one.label().replace(' ', "-"));
        is_an_action(&id, &todo(snapshot, &id));
    }
    for kind in PressureKind::ALL {
        let mut snapshot = calm.clone();
        node(&mut snapshot).pressures = vec![Pressure { kind, since: None }];
        let id = format!("s22/{}", kind.label().replace(' ', "-").to_lowercase());
        is_an_action(&id, &todo(snapshot, &id));
    }
    let blocked = Story::blocked().model().status.problems.clone();
    let blocked = blocked
        .iter()
        .find(|it| it.id.as_str().ends_with("-blocked"));
    is_an_action("blocked", &blocked.unwrap().hint);
}
