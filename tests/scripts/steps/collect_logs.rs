//! `collect-logs.sh`: reading the last hour of a log.

use std::{fs::File, io::Write};

use base64::{Engine, engine::general_purpose::STANDARD};
use flate2::{Compression, write::GzEncoder};
use jiff::{SignedDuration, Timestamp, tz};
use pooldeck_model::script::script_output::diagnose;

use crate::harness::{Host, Reply, Step};

/// Returns the log, or the error message. The server's time zone is five hours behind UTC.
fn collect(host: &mut Host, log: &str, max_bytes: usize) -> Result<String, String> {
    let step = Step::new("collect-logs")
        .with("SOURCE", log)
        .with("SECONDS", "3600")
        .with("BYTES", &max_bytes.to_string());
    let output = host.shell(&step, "export TZ=EST5; main fetch >/tmp/stdout");
    if output.code != 0 {
        return Err(diagnose(&output.text).message);
    }
    let stdout = host.root().read("/tmp/stdout").unwrap();
    Ok(String::from_utf8(STANDARD.decode(stdout).unwrap()).unwrap())
}

fn ago(host: &Host, seconds: i64) -> Timestamp {
    host.system.clock.now() - SignedDuration::from_secs(seconds)
}

/// Writes a container's log file. Each line is given as its age in seconds and its text.
fn write_log(host: &Host, name: &str, lines: &[(i64, &str)]) {
    let path = format!("/var/log/pods/{name}");
    host.root().write(&path, "");
    let file = File::create(host.root().real_path(&path)).unwrap();
    let mut writer: Box<dyn Write> = match name.strip_suffix(".gz") {
        Some(_) => Box::new(GzEncoder::new(&file, Compression::fast())),
        None => Box::new(&file),
    };
    for (age, text) in lines {
        let time = ago(host, *age).display_with_offset(tz::offset(-5));
        writeln!(writer, "{time:.9} stderr F {text}").unwrap();
    }
    drop(writer);
    let modified = ago(host, lines.last().unwrap().0);
    file.set_modified(modified.into()).unwrap();
}

fn last_words(log: &str) -> Vec<&str> {
    let lines = log.lines();
    lines.filter_map(|line| line.rsplit(' ').next()).collect()
}

#[test]
fn static_pod_log_spans_rotations_and_restarts_within_the_range() {
    let mut host = Host::new();
    let rotated = [(3700, "old"), (3000, "rotated")];
    for (name, lines) in [
        ("kube-system_etcd-s01_b/etcd/0.log.1.gz", &rotated[..]),
        ("kube-system_etcd-s01_b/etcd/0.log", &[(900, "crashed")]),
        ("kube-system_etcd-s01_a/etcd/0.log", &[(1, "running")]),
        ("shop_etcd-0_c/etcd/0.log", &[(1, "workload")]),
    ] {
        write_log(&host, name, lines);
    }
    let log = collect(&mut host, "etcd", 9999).unwrap();
    assert_eq!(last_words(&log), ["rotated", "crashed", "running"]);
    assert_eq!(collect(&mut host, "etcd", 10).unwrap(), "F running\n");
    let missing = collect(&mut host, "kube-scheduler", 9999).unwrap_err();
    assert!(missing.starts_with("no log directory"), "{missing}");
}

#[test]
fn only_a_failing_journal_is_an_error() {
    for (code, expected) in [(0, Ok("started\n")), (1, Err("file is truncated"))] {
        let mut host = Host::new();
        let reply = Reply::Exit {
            code,
            stdout: "started\n".to_owned(),
            stderr: "file is truncated\n".to_owned(),
        };
        host.reply("journalctl --unit kubelet", reply);
        let log = collect(&mut host, "kubelet", 99);
        assert_eq!(log.as_deref().map_err(String::as_str), expected);
    }
}

#[test]
fn events_are_sorted_and_limited_to_the_range() {
    let mut host = Host::new();
    let events = [(5, "new"), (3700, "old"), (50, "earlier")];
    let events = events.map(|(age, text)| format!("{} {text}", ago(&host, age)));
    host.reply("kubectl get events", Reply::lines(events));
    let log = collect(&mut host, "events", 9999).unwrap();
    assert_eq!(last_words(&log), ["earlier", "new"]);

    host.reply("kubectl get events", Reply::error("connection refused"));
    let error = collect(&mut host, "events", 9999).unwrap_err();
    assert_eq!(error, "connection refused");
}

#[test]
fn denials_come_from_the_journal_and_from_auditd() {
    let mut host = Host::new();
    let journal = [
        "kernel: eth0 is up",
        "audit: apparmor=\"DENIED\" operation=signal",
    ];
    host.reply("journalctl", Reply::lines(journal));
    let record = |age, text| {
        format!(
            "type=AVC msg=audit({}.123:4): {text}\n",
            ago(&host, age).as_second()
        )
    };
    let log = [
        record(4000, "avc:  denied old"),
        record(60, "avc:  denied recent"),
        record(30, "avc:  granted other"),
    ];
    host.root().write("/var/log/audit/audit.log", &log.concat());
    let denials = collect(&mut host, "denials", 4096).unwrap();
    assert_eq!(last_words(&denials), ["operation=signal", "recent"]);
}

/// Reads the log of `shop/front` as a follower does. Returns the last words of its lines, and the cursor's line.
fn tail(host: &mut Host, variables: &[(&str, &str)]) -> Result<(Vec<String>, String), String> {
    let defaults = [
        ("SOURCE", "container"),
        ("POD", "shop_front"),
        ("CONTAINER", ""),
        ("INSTANCE", "1"),
        ("CURSOR", ""),
        ("LINES", "9"),
        ("BYTES", "999"),
    ];
    let step = defaults
        .iter()
        .chain(variables)
        .fold(Step::new("collect-logs"), |step, (name, value)| {
            step.with(name, value)
        });
    let output = host.shell(&step, "main fetch >/tmp/stdout");
    if output.code != 0 {
        return Err(diagnose(&output.text).message);
    }
    let log = String::from_utf8(
        STANDARD
            .decode(host.root().read("/tmp/stdout").unwrap())
            .unwrap(),
    )
    .unwrap();
    let (lines, cursor) = log.rsplit_once("-- cursor: ").unwrap();
    Ok((
        last_words(lines.trim())
            .into_iter()
            .map(str::to_owned)
            .collect(),
        cursor.trim().to_owned(),
    ))
}

#[test]
fn container_log_continues_at_its_cursor_and_across_a_restart() {
    let mut host = Host::new();
    write_log(&host, "shop_front_a/log/0.log", &[(50, "sidecar")]);
    write_log(&host, "shop_front-2_b/app/0.log", &[(1, "other")]);
    write_log(&host, "shop_front_a/app/0.log", &[(40, "one")]);
    let (lines, trailer) = tail(&mut host, &[]).unwrap();
    let (cursor, containers) = trailer.split_once(' ').unwrap();
    assert_eq!((lines, containers), (vec!["one".to_owned()], "app app log"));
    assert_eq!(
        tail(&mut host, &[("CONTAINER", "log")]).unwrap().0,
        ["sidecar"]
    );
    assert_eq!(tail(&mut host, &[("CURSOR", cursor)]).unwrap().0, [""; 0]);
    assert!(
        tail(&mut host, &[("INSTANCE", "2")])
            .unwrap_err()
            .contains("no log of a previous container")
    );

    write_log(
        &host,
        "shop_front_a/app/0.log",
        &[(40, "one"), (30, "crash")],
    );
    assert_eq!(tail(&mut host, &[("CURSOR", cursor)]).unwrap().0, ["crash"]);
    write_log(
        &host,
        "shop_front_a/app/1.log",
        &[(20, "again"), (10, "running")],
    );
    assert_eq!(
        tail(&mut host, &[("CURSOR", cursor)]).unwrap().0,
        ["again", "running"]
    );
    assert_eq!(
        tail(&mut host, &[("INSTANCE", "2")]).unwrap().0,
        ["one", "crash"]
    );
    assert!(
        tail(&mut host, &[("CONTAINER", "db")])
            .unwrap_err()
            .contains("only of these containers: app log")
    );
    assert!(
        tail(&mut host, &[("POD", "shop_gone")])
            .unwrap_err()
            .contains("has started")
    );
}

#[test]
fn journal_is_read_from_its_cursor() {
    let mut host = Host::new();
    host.reply(
        "journalctl --unit kubelet --lines 9",
        Reply::lines(["old", "-- cursor: s=1"]),
    );
    host.reply(
        "journalctl --unit kubelet --after-cursor s=1",
        Reply::lines(["new", "-- cursor: s=2"]),
    );
    for (cursor, line, next) in [("", "old", "s=1"), ("s=1", "new", "s=2")] {
        let read = tail(&mut host, &[("SOURCE", "kubelet"), ("CURSOR", cursor)]);
        assert_eq!(read, Ok((vec![line.to_owned()], next.to_owned())));
    }
}

#[test]
fn silent_failure_of_journalctl_is_explained() {
    let mut host = Host::new();
    host.reply("journalctl --unit kubelet", Reply::status(false));
    let error = tail(&mut host, &[("SOURCE", "kubelet")]).unwrap_err();
    assert!(error.contains("does not exist yet"), "{error}");
}
