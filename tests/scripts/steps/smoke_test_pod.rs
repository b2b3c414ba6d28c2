//! `smoke-test-pod.sh`: the program that `pool test` runs in its pod.

use pooldeck_planner::steps;

use crate::harness::{Host, Reply, Step};

const SERVICE_ADDRESS: &str = "10.96.0.77";
const ACCOUNT: &str = "/var/run/secrets/kubernetes.io/serviceaccount";

/// Runs the pod's program in a working pod after `change`, and returns its exit code.
fn run_in_pod(change: fn(&mut Host)) -> i32 {
    let mut host = Host::new();
    host.root().create_dir("/mnt");
    for file in ["ca.crt", "namespace", "token"] {
        host.root().write(&format!("{ACCOUNT}/{file}"), "text");
    }
    let search = "search kube-system.svc.cluster.local svc.cluster.local\n";
    host.root().write("/etc/resolv.conf", search);

    for tool in ["nc", "nslookup"] {
        host.root().install_command(&format!("/usr/bin/{tool}"));
    }
    host.reply("nc -w", Reply::ok());
    host.reply("nslookup", Reply::status(false));
    host.reply(
        "nslookup new.kube-system.svc.cluster.local",
        Reply::lines([format!("Address: {SERVICE_ADDRESS}")]),
    );
    host.reply("nslookup b.example", Reply::lines(["Name: b.example"]));
    change(&mut host);

    let program = steps::source("smoke-test-pod.sh").unwrap();
    let commands = format!("set -- new {SERVICE_ADDRESS} a.example b.example\n{program}");
    host.shell(&Step::new("claim"), &commands).code
}

#[test]
fn exit_code_in_the_pod_identifies_the_failed_check() {
    assert_eq!(run_in_pod(|_| ()), 0);
    assert_eq!(run_in_pod(|host| host.root().remove(ACCOUNT)), 21);
    assert_eq!(run_in_pod(|host| host.root().remove("/mnt")), 21);
    assert_eq!(
        run_in_pod(|host| host.reply("nc -w", Reply::status(false))),
        22
    );
    assert_eq!(run_in_pod(|host| host.reply("nslookup", Reply::ok())), 23);
    assert_eq!(
        run_in_pod(|host| host.reply("nslookup b.example", Reply::ok())),
        24
    );
}
