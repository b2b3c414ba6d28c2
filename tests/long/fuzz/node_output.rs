//! Fuzzes the path of a node's output: parsing it, storing the result and loading it again.

use std::fmt::Write;

use pooldeck_external::ssh::probe;
use pooldeck_model::{Epoch, RunId, ServerStatus, script::script_output};
use pooldeck_planner::plan::Action;
use pooldeck_state::{
    run::{Event, EventKind, StepResult},
    store::record::{cache_key, key},
};
use pooldeck_status::FleetStatus;

use super::{load_store, now, text};

/// A store with one open run.
const STORE: &str = include_str!("corpus/events/valid-running");
/// What the output of one step may add to the journal.
const MAX_EVENT_BYTES: usize = 256 << 10;

/// Checks that whatever the captain would store from the output is bounded and can be read back.
pub fn node_output(data: &[u8]) {
    let output = text(data);
    let before = load_store(STORE.as_bytes()).expect("the store is valid");
    let run = before.runs.values().find(|run| run.is_open());
    let run = run.expect("the store has an open run");
    let (id, server): (RunId, _) = (run.id(), &run.plan().steps[0].target);

    let results = Action::ALL.map(|action| StepResult::parse(action, &output));
    let results = results.into_iter().flatten().map(EventKind::Reported);
    let running = run.progress().find(|(_, progress)| progress.is_active());
    let step = running.expect("a step is running").0.id;
    let reason = script_output::diagnose_on(server, &output);
    let kinds = results.chain([EventKind::Failed { step, reason }]);
    let (mut store, mut events) = (STORE.to_owned(), run.events);
    for kind in kinds {
        let (at, epoch) = (now(), Epoch(1));
        let json = serde_json::to_string(&Event { at, epoch, kind }).expect("serialize an event");
        assert!(json.len() <= MAX_EVENT_BYTES);
        writeln!(store, "\nrecord {} {json}", key::event(id, events)).expect("append");
        events += 1;
    }
    let framed = format!("pooldeck-probe-1\n{output}\npooldeck-probe-end\n");
    let (facts, usage) = probe::parse(&framed, now()).ok().unzip();
    let status = ServerStatus {
        facts,
        usage,
        ..ServerStatus::default()
    };
    let json = serde_json::to_string(&status).expect("serialize a status");
    writeln!(store, "cache {} {json}", cache_key::server(server)).expect("append");

    let after = load_store(store.as_bytes()).expect("node output must not break the store");
    assert!(
        after.unreadable_runs.is_empty(),
        "{:?}",
        after.unreadable_runs
    );
    assert_eq!(after.runs[&id].events, events);
    assert!(after.observed.servers.contains_key(server));
    drop(FleetStatus::new(after, now()));
}
