//! Following logs, and opening a shell.

use pooldeck_fixtures::fleet;
use pooldeck_model::{
    Diagnostic, ErrorKind,
    cluster::logs::{LogLine, LogQuery, LogSource, LogTail},
};
use pooldeck_tui::{Effect, Msg, Settings};

use super::driver::Driver;

/// Opens the log of s01, a control plane.
const LOG: &str = "2 /s01 Enter l";

/// Returns the ticket and query of the latest read.
fn latest(ui: &Driver) -> (u64, LogQuery) {
    let mut reads = ui.effects.iter().filter_map(|effect| match effect {
        Effect::ReadLog { ticket, query, .. } => Some((*ticket, query.clone())),
        _ => None,
    });
    reads.next_back().unwrap()
}

/// Completes the dashboard's latest log request with one line, `entry N.`, for each of `numbers`.
pub fn answer(ui: &mut Driver, numbers: std::ops::Range<usize>) -> &mut Driver {
    let tail = LogTail {
        cursor: Some(format!("i={}", numbers.end)),
        lines: numbers
            .map(|number| LogLine {
                at: Some(fleet::now()),
                text: format!("entry {number}."),
            })
            .collect(),
        ..LogTail::default()
    };
    let ticket = latest(ui).0;
    ui.send(Msg::LogRead(ticket, Ok(tail)))
}

#[test]
fn log_follows_until_it_is_scrolled_or_paused() {
    let mut ui = Driver::at(LOG);
    answer(&mut ui, 0..100)
        .shows("entry 99.")
        .shows("following");
    assert_eq!(latest(&ui).1.cursor.as_deref(), Some("i=100"));
    ui.press("k k").lacks("entry 98.");
    answer(&mut ui, 100..110)
        .shows("entry 97.")
        .shows("12 more")
        .press("G")
        .shows("entry 109.");
    ui.press("g")
        .shows("entry 0.")
        .shows("entry 10.")
        .press("G p")
        .shows("paused");
    answer(&mut ui, 110..120).lacks("entry 119.").press("p");
    assert_eq!(latest(&ui).1.cursor.as_deref(), Some("i=110"));
    answer(&mut ui, 110..120).shows("entry 119.");
}

#[test]
fn log_says_when_its_server_does_not_respond() {
    let mut ui = Driver::at(LOG);
    answer(&mut ui, 0..3).wait(11_000).shows("not responding");
    answer(&mut ui, 3..4).shows("following");
}

#[test]
fn log_is_bounded_and_searchable() {
    let mut ui = Driver::at(LOG);
    answer(&mut ui, 0..6000).press("g").shows("entry 1000.");
    ui.press("/ 77.")
        .shows("entry 5977.")
        .lacks("entry 5999.")
        .press("Enter Esc")
        .shows("entry 5999.");
}

#[test]
fn switching_logs_drops_the_late_answer_of_the_old_one() {
    let mut ui = Driver::at(LOG);
    let old = latest(&ui).0;
    ui.press("P")
        .shows("Only a container")
        .press("Tab Tab Tab P");
    let query = latest(&ui).1;
    assert_eq!(
        (query.source, query.previous),
        (LogSource::KubeApiserver, true)
    );
    let error = Diagnostic::new(ErrorKind::Unavailable, "no route to host");
    ui.send(Msg::LogRead(old, Err(error.clone())))
        .lacks("no route");
    let ticket = latest(&ui).0;
    ui.send(Msg::LogRead(ticket, Err(error)))
        .shows("no route to host")
        .shows("r retry");
    assert_eq!(
        latest(&ui).0,
        ticket,
        "a failed read is not repeated by itself"
    );
}

#[test]
fn pod_log_is_read_on_its_node() {
    let mut ui = Driver::at("jj");
    ui.choose("Show pods of web").press("l");
    assert!(latest(&ui).1.pod.is_some_and(|pod| pod.contains('/')));
}

#[test]
fn only_a_local_operator_of_real_servers_gets_a_shell() {
    let open = |settings| {
        let mut ui = Driver::new(settings, fleet::world());
        ui.press("2 /s01 Enter s");
        ui
    };
    assert_eq!(
        open(Settings::default()).writes(),
        [Effect::Shell(fleet::name("s01"))]
    );
    let read_only = Settings {
        read_only: true,
        ..Settings::default()
    };
    open(read_only)
        .shows("read-only")
        .lacks("s shell")
        .press("l A")
        .lacks("shell")
        .wrote_nothing();
    let remote = Settings {
        remote: true,
        ..Settings::default()
    };
    open(remote)
        .shows("no access to a shell")
        .press("A /shell")
        .lacks("Open a shell")
        .wrote_nothing();
    let demo = Settings {
        demo: true,
        ..Settings::default()
    };
    open(demo)
        .shows("needs real servers")
        .press("1 K")
        .shows("needs real servers")
        .wrote_nothing();
}

#[test]
fn pool_opens_the_log_of_the_failed_component_before_its_fault_is_reported() {
    let crashed = fleet::changed(|snapshot| {
        let evidence = pooldeck_model::host::evidence::Evidence::parse(
            "container kube-apiserver 1 unknown flag\nend",
            str::to_owned,
        );
        snapshot.observed.servers.get_mut("s02").unwrap().evidence = evidence.map(|evidence| {
            pooldeck_model::host::evidence::Evidence {
                at: fleet::now(),
                ..evidence
            }
            .into()
        });
    });
    Driver::on(crashed, "jj l").shows("kube-apiserver on s02");
}
