//! The headless demo, used from other processes like a real fleet.

use std::{
    io::{BufRead, BufReader},
    process::{Child, Command, Stdio},
};

use rustix::process::{Pid, Signal, kill_process};

use super::support::{eventually, run};

/// Kills the demo process on drop.
struct DemoProcess(Child);

impl Drop for DemoProcess {
    fn drop(&mut self) {
        drop(self.0.kill());
        drop(self.0.wait());
    }
}

#[test]
fn headless_demo_serves_other_processes() {
    let dir = tempfile::tempdir().unwrap();
    let store = format!("sqlite:{}", dir.path().join("demo.db").display());
    let child = Command::new(env!("CARGO_BIN_EXE_pooldeck"))
        .args([
            "demo",
            "--headless",
            "--servers",
            "24",
            "--seed",
            "3",
            "--store",
            &store,
        ])
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let mut demo = DemoProcess(child);
    let mut first_line = String::new();
    // Keep the pipe open for the demo's later output.
    let mut stderr = BufReader::new(demo.0.stderr.take().unwrap());
    stderr.read_line(&mut first_line).unwrap();
    assert!(first_line.contains(&store), "{first_line}");

    let pooldeck = |line: &str| run(line, &[("--store", &store)], dir.path());
    let list = eventually("a spare is listed", || {
        Some(pooldeck("server list")).filter(|list| list.stdout.contains("spare"))
    });
    assert_eq!(list.stdout.lines().count(), 25, "{}", list.stdout);
    let pools = pooldeck("pool list");
    assert!(pools.stdout.contains("web"), "{}", pools.stdout);
    let preview = pooldeck("pool destroy web --plan-only");
    assert!(
        preview.stdout.contains("Loses all workloads"),
        "{preview:?}"
    );
    let refused = pooldeck("pool destroy web --yes");
    assert_eq!(refused.code, 1, "{refused:?}");
    let usage = pooldeck("top --pool batch --range 24h");
    assert!(
        usage.stdout.contains("LAST 24h") && usage.stdout.contains('·'),
        "{usage:?}"
    );
    let usage = pooldeck("top --pool batch -o json");
    let report: serde_json::Value = serde_json::from_str(&usage.stdout).unwrap();
    let cpu = &report["cpu_millicores"];
    assert!(
        cpu["percent"].as_u64() > Some(0) && cpu["history_percent"][100].as_u64() > Some(80),
        "{cpu}"
    );
    assert_eq!(pooldeck("top --server missing").code, 1);
    assert_eq!(pooldeck("top --range 7d").code, 2);
    let read_only = pooldeck("pool list --read-only");
    assert_eq!(read_only.code, 0, "{read_only:?}");

    let etcd = pooldeck("server logs r1-01 etcd");
    assert!(
        etcd.stdout.contains("finished scheduled compaction"),
        "{etcd:?}"
    );
    let [short, long] = ["2m", "2h"].map(|since| {
        let output = pooldeck(&format!(
            "pool logs web --since {since} --file {since}.tgz -o json"
        ));
        let manifest: serde_json::Value = serde_json::from_str(&output.stdout).unwrap();
        let files = manifest["files"].as_array().unwrap().iter();
        files.filter_map(|file| file["bytes"].as_u64()).sum::<u64>()
    });
    assert!(2 * short < long, "{short} and {long} bytes");

    eventually("the demo has scaled", || {
        pooldeck("run list")
            .stdout
            .contains("(autoscale)")
            .then_some(())
    });
    // Auto-heal powers on the worker of `lab` that is off at the start.
    eventually("the demo has healed", || {
        pooldeck("pool show lab")
            .stdout
            .starts_with("lab  ready")
            .then_some(())
    });

    kill_process(Pid::from_child(&demo.0), Signal::TERM).unwrap();
    assert_eq!(demo.0.wait().unwrap().code(), Some(0));
}
