//! `defragment-etcd.sh` and `clear-etcd-alarms.sh`: recovering from a full etcd database.

use crate::{
    fakes::{ADDRESS, System},
    harness::{Call, FaultSearch, Host, Reply, Root, Step},
};

/// Exists once the history is compacted.
const COMPACTED: &str = "/var/lib/etcd/compacted";
/// The size of the database in bytes.
const SIZE: &str = "/var/lib/etcd/size";
const MEMBER_ID: &str = "42";
const QUOTA: u64 = 100_000_000;

fn defragment() -> Step {
    Step::new("defragment-etcd")
}

fn clear_alarms() -> Step {
    Step::new("clear-etcd-alarms")
        .with("ETCD", ADDRESS)
        .with("QUOTA", &QUOTA.to_string())
        .with("PERCENT", "80")
}

/// Returns a control plane whose database fills its quota. A fifth of it is not history.
fn full_member(free_bytes: u64) -> Host {
    let mut host = Host::control_plane();
    let mut runtime = host.system.runtime.clone();
    let root = host.root();
    runtime.start("etcd", root);
    let pid = runtime.tasks["etcd"];
    root.install_command(&format!("/proc/{pid}/root/usr/local/bin/etcdctl"));
    root.install_command("/usr/bin/df");
    root.write(SIZE, &QUOTA.to_string());
    host.system.runtime = runtime;
    host.system.etcd.alarms.push("NOSPACE".to_owned());
    host.reply("df --output=avail", Reply::lines([free_bytes]));
    host.fake(|call, _, root| (call.program == "etcdctl").then(|| etcdctl(call, root)));
    host.fake(gateway);
    host
}

fn size(root: &Root) -> u64 {
    root.read(SIZE).unwrap().parse().unwrap()
}

fn size_in_use(root: &Root) -> u64 {
    if root.exists(COMPACTED) {
        QUOTA / 5
    } else {
        QUOTA
    }
}

fn etcdctl(call: &Call, root: &Root) -> Reply {
    if root.exists(COMPACTED) && (call.has("compact") || call.option("--rev").is_some()) {
        return Reply::error("Error: etcdserver: mvcc: required revision has been compacted");
    }
    if call.has("compact") {
        root.write(COMPACTED, "");
    } else if call.has("defrag") {
        root.write(SIZE, &size_in_use(root).to_string());
    }
    Reply::ok()
}

/// Implements the requests that depend on the size of the database.
fn gateway(call: &Call, system: &mut System, root: &Root) -> Option<Reply> {
    let alarms = &mut system.etcd.alarms;
    let fields = |alarm: &String| format!(r#""memberID":"{MEMBER_ID}","alarm":"{alarm}""#);
    Some(match call.option("--raw")? {
        "/v3/maintenance/status" => Reply::out(format!(
            r#"{{"header":{{"revision":"9"}},"dbSize":"{}","dbSizeInUse":"{}"}}"#,
            size(root),
            size_in_use(root)
        )),
        "/v3/maintenance/alarm" => {
            alarms.retain(|alarm| !call.stdin.contains(&fields(alarm)));
            let items = alarms.iter().map(|alarm| format!("{{{}}}", fields(alarm)));
            let items = items.collect::<Vec<_>>().join(",");
            Reply::out(format!(r#"{{"alarms":[{items}]}}"#))
        }
        "/v3/lease/grant" => {
            if alarms.is_empty() && size(root) >= QUOTA {
                alarms.push("NOSPACE".to_owned());
            }
            Reply::status(alarms.is_empty())
        }
        _ => return None,
    })
}

#[test]
fn shrinks_the_database_and_clears_the_alarm_after_any_fault() {
    FaultSearch::new(full_member(QUOTA), [defragment(), clear_alarms()])
        .when_done(|host| {
            assert_eq!(size(host.root()), QUOTA / 5);
            assert!(host.system.etcd.alarms.is_empty());
        })
        .slow()
        .run();
}

#[test]
fn does_not_defragment_without_room_for_a_copy() {
    FaultSearch::new(full_member(QUOTA / 5), [defragment()])
        .always(|host| assert_eq!(size(host.root()), QUOTA))
        .slow()
        .run_refused();
}

#[test]
fn does_not_report_a_nearly_full_database_as_repaired() {
    let host = full_member(QUOTA);
    host.root().write(SIZE, &(QUOTA - 1).to_string());
    FaultSearch::new(host, [clear_alarms()])
        .slow()
        .run_refused();
}

#[test]
fn never_clears_a_corruption_alarm() {
    let mut host = full_member(QUOTA);
    host.root().write(SIZE, "4096");
    host.system.etcd.alarms.push("CORRUPT".to_owned());
    host.attempt(&clear_alarms()).assert_stopped("CORRUPT");
    assert_eq!(host.system.etcd.alarms, ["CORRUPT"]);
}

#[test]
fn retries_if_etcd_stops_reporting_its_size() {
    let mut host = full_member(QUOTA);
    host.fake(|call, _, root| {
        if !call.matches("maintenance/status") {
            return None;
        }
        let has_responded = root.exists("/run/responded");
        root.write("/run/responded", "");
        has_responded.then(|| Reply::error("context deadline exceeded"))
    });
    let outcome = host.attempt(&defragment());
    outcome.assert_stopped("apply exited 75");
}

#[test]
fn inspection_lists_the_alarms_unless_a_status_shows_that_there_are_none() {
    let inspect = |host: &mut Host| {
        let step = Step::new("inspect-control-plane").with("CONTROL_PLANES", ADDRESS);
        let output = host.shell(&step, "inspect_etcd").text;
        let alarms = output.lines().find(|line| line.starts_with("alarms "));
        alarms.unwrap().to_owned()
    };
    let mut host = Host::new();
    host.system.etcd.add(ADDRESS);
    assert_eq!(inspect(&mut host), "alarms ok {}");
    assert!(!host.called("/v3/maintenance/alarm"));

    host.system.etcd.alarms.push("NOSPACE".to_owned());
    assert!(inspect(&mut host).contains("NOSPACE"));

    host.system.etcd.set_running(ADDRESS, false);
    assert!(inspect(&mut host).starts_with("alarms failed"));
}
