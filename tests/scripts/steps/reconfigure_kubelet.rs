//! `reconfigure-kubelet.sh`: replacing the kubelet's drop-in, with a rollback.

use super::rollout::{fail_once, worker_step};
use crate::harness::{FaultSearch, Host, Reply, Root, Step};

const DIRECTORY: &str = "/etc/kubernetes/kubelet.conf.d";
const FLAGS: &str = "/var/lib/kubelet/kubeadm-flags.env";
/// The flags that the site has added to the kubelet's unit.
const UNIT_FLAGS: &str = "/etc/systemd/system/kubelet.flags";
/// The drop-ins that the kubelet read when it last started.
const LOADED: &str = "/run/kubelet-configuration";

fn reconfigure(setting: &str) -> Step {
    worker_step("reconfigure-kubelet")
        .with("KUBELET_PATCH", &format!("reserved {setting}"))
        .with("KUBELET_OVERRIDES", setting)
}

/// Loads the kubelet's flags and drop-ins, and returns whether they are valid.
fn start_kubelet(root: &Root) -> bool {
    let flags = [FLAGS, UNIT_FLAGS].map(|path| root.read(path).unwrap_or_default());
    let flags = (flags.join(" ") + " ").replace(['"', ' '], "\0");
    root.write("/proc/100/cmdline", &flags);
    let mut directories = (flags.split('\0')).filter_map(|flag| flag.strip_prefix("--config-dir="));
    let loaded: String = directories
        .next_back()
        .map_or_else(String::new, |directory| {
            let names = root.list(directory).into_iter();
            let names = names.filter(|name| name.rsplit('.').next() == Some("conf"));
            names
                .filter_map(|name| root.read(&format!("{directory}/{name}")))
                .collect()
        });
    root.write(LOADED, &loaded);
    !loaded.contains("invalid")
}

/// Returns a node whose kubelet exits with the setting `invalid`, and stops working with `hangs`.
fn node(flags: &str) -> Host {
    let mut host = Host::new();
    (host.root()).write(FLAGS, &format!("KUBELET_KUBEADM_ARGS=\"{flags}\"\n"));
    host.fake(|call, system, root| {
        if call.matches("systemctl restart kubelet") && !start_kubelet(root) {
            system.systemd.active.remove("kubelet");
            return Some(Reply::ok());
        }
        if call.matches("systemctl show ExecStart kubelet") {
            let flags = root.read(UNIT_FLAGS).unwrap_or_default();
            return Some(Reply::lines([format!(
                "ExecStart={{ argv[]=/usr/bin/kubelet {flags} ; }}"
            )]));
        }
        let is_stale = call.matches("get lease") && root.read(LOADED)?.contains("hangs");
        is_stale.then(|| Reply::out("2026-01-01T00:00:00.000000Z"))
    });
    start_kubelet(host.root());
    host
}

fn joined_node() -> Host {
    let host = node(&format!("--config-dir={DIRECTORY}"));
    (host.root()).write(&format!("{DIRECTORY}/50-pooldeck.conf"), "reserved old\n");
    start_kubelet(host.root());
    host
}

fn assert_runs_with(host: &Host, configuration: &str) {
    assert!(host.system.systemd.is_active("kubelet"));
    assert_eq!(host.root().read(LOADED).unwrap(), configuration);
}

#[test]
fn adopted_node_loads_only_the_overrides_after_any_fault() {
    FaultSearch::new(node("--v=2"), [reconfigure("new")])
        .always(|host| {
            let flags = host.root().read(FLAGS).unwrap();
            assert!(flags.contains("--v=2") && flags.matches("--config-dir").count() < 2);
        })
        .when_done(|host| assert_runs_with(host, "# written by pooldeck\nnew\n"))
        .run();
}

#[test]
fn no_failed_call_accepts_an_invalid_setting_or_loses_the_previous_one() {
    FaultSearch::new(joined_node(), [reconfigure("invalid")])
        .always(|host| {
            let saved = host.root().read("/var/lib/pooldeck/kept/kubelet-drop-in");
            match saved {
                Some(saved) => assert_eq!(saved, "reserved old\n"),
                None => assert_runs_with(host, "reserved old\n"),
            }
        })
        .run_refused();
}

#[test]
fn restarts_the_kubelet_if_the_rollback_could_not() {
    let mut host = joined_node();
    host.fake(|call, system, root| {
        let is_rollback = call.has("restart") && !system.systemd.is_active("kubelet");
        (is_rollback && !root.exists("/run/repaired")).then(|| Reply::error("Job failed"))
    });
    let outcome = host.execute(&reconfigure("invalid"));
    outcome.assert_stopped("still unhealthy");

    host.root().write("/run/repaired", "");
    host.execute(&reconfigure("old").in_new_run()).assert_done();
    assert_runs_with(&host, "reserved old\n");
}

#[test]
fn stale_lease_is_no_heartbeat_after_a_failed_read() {
    let mut host = joined_node();
    fail_once(&mut host, "get lease");
    let outcome = host.execute(&reconfigure("hangs"));
    outcome.assert_stopped("has not renewed its lease");
    assert_runs_with(&host, "reserved old\n");
}

#[test]
fn finds_the_sites_directory_while_the_kubelet_is_down() {
    let mut host = node("");
    (host.root()).write(UNIT_FLAGS, "--config-dir=/etc/kubelet.d");
    // An earlier attempt was killed before its rollback.
    let drop_in = "/etc/kubelet.d/90-pooldeck-overrides.conf";
    (host.root()).write(drop_in, "# written by pooldeck\ninvalid\n");
    (host.root()).write("/var/lib/pooldeck/kept/kubelet-drop-in", "\n");
    host.root().remove("/proc/100");
    host.system.systemd.active.remove("kubelet");

    host.execute(&reconfigure("new")).assert_done();
    assert_runs_with(&host, "# written by pooldeck\nnew\n");
}
