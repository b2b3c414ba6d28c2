//! `upgrade-packages.sh` and `update-os.sh`: upgrading the distribution's packages.

use super::rollout::{fail_once, worker_step};
use crate::harness::{FaultSearch, Host, Reply, Step};

const SERVICE: &str = "kube-api-haproxy";

fn host_with_outdated(name: &str) -> Host {
    let mut host = Host::new();
    host.system.packages.add_outdated(name, "1.0-1", "1.1-1");
    host
}

fn upgrade(names: &str) -> Step {
    worker_step("upgrade-packages").with("UPGRADE", names)
}

/// Returns a host whose load balancer runs the program that was installed at its last reload.
fn host_with_haproxy() -> Host {
    let mut host = host_with_outdated("haproxy");
    let unit = format!("/etc/systemd/system/{SERVICE}.service");
    host.root().write(&unit, "");
    host.root().write("/usr/sbin/haproxy", "");
    (host.system.systemd.active).insert(SERVICE.to_owned(), "1.0-1".to_owned());
    host.fake(|call, system, root| {
        let installed = &system.packages.installed["haproxy"];
        let running = system.systemd.active.get_mut(SERVICE)?;
        if call.has("reload-or-restart") {
            running.clone_from(installed);
            return Some(Reply::ok());
        }
        if call.matches("systemctl show MainPID") {
            let suffix = if running == installed {
                ""
            } else {
                " (deleted)"
            };
            let program = root.real_path(&format!("/usr/sbin/haproxy{suffix}"));
            root.link("/proc/100/exe", program);
        }
        None
    });
    host
}

#[test]
fn load_balancer_runs_the_new_version_after_any_fault() {
    FaultSearch::new(host_with_haproxy(), [upgrade("haproxy keepalived")])
        .always(|host| assert!(!host.system.packages.installed.contains_key("keepalived")))
        .when_done(|host| assert_eq!(host.system.systemd.active[SERVICE], "1.1-1"))
        .run();
}

#[test]
fn finishes_an_interrupted_installation() {
    let mut host = host_with_outdated("runc");
    host.system.packages.unpacked.insert("runc".to_owned());
    host.execute(&upgrade("runc")).assert_done();
    assert!(host.system.packages.unpacked.is_empty());
}

#[test]
fn unreadable_package_database_does_not_skip_the_upgrade() {
    let mut host = host_with_outdated("runc");
    fail_once(&mut host, "dpkg-query runc");
    host.execute(&upgrade("runc")).assert_done();
    assert_eq!(host.system.packages.installed["runc"], "1.1-1");
}

/// Returns an adopted node, whose packages are not held.
fn host_without_holds() -> Host {
    let mut host = host_with_outdated("openssl");
    host.system.packages.held.clear();
    host
}

fn assert_node_packages_unchanged(host: &Host) {
    let installed = &host.system.packages.installed;
    assert_eq!(installed["kubelet"], "1.36.8-1.1");
    assert_eq!(installed["containerd.io"], "2.2.1-1");
}

#[test]
fn os_update_spares_kubernetes_after_any_fault() {
    FaultSearch::new(host_without_holds(), [Step::new("update-os")])
        .always(assert_node_packages_unchanged)
        .when_done(|host| assert_eq!(host.system.packages.installed["openssl"], "1.1-1"))
        .run();
}

#[test]
fn os_update_spares_kubernetes_if_its_versions_cannot_be_read() {
    let mut host = host_without_holds();
    fail_once(&mut host, "dpkg-query kubelet");
    host.execute(&Step::new("update-os")).assert_done();
    assert_node_packages_unchanged(&host);
}

#[test]
fn preparation_of_an_os_update_finds_a_failed_source_and_installs_nothing() {
    let prepare = worker_step("prepare-upgrade")
        .with("KEEPS_KUBERNETES", "1")
        .with("UPDATES_OS", "1");
    let mut host = host_with_outdated("openssl");

    // Finishing an interrupted installation could restart services on a node that is not drained.
    host.root().write("/var/lib/dpkg/updates/0000", "");
    let before = host.system.packages.clone();

    host.root().install_command("/usr/bin/df");
    host.reply("df", Reply::lines(["Use%", " 40%"]));
    fail_once(&mut host, "apt-get update");
    host.attempt(&prepare)
        .assert_stopped("failed to fetch the package lists");
    host.attempt(&prepare).assert_done();
    assert_eq!(host.system.packages, before);
    assert!(!host.called("dpkg --configure"));
    assert!(host.called("apt-get --download-only upgrade"));
}

#[test]
fn os_update_first_finishes_an_interrupted_installation() {
    let mut host = host_with_outdated("openssl");
    host.root().write("/var/lib/dpkg/updates/0000", "");
    host.reply("dpkg --configure", Reply::ok());

    host.attempt(&worker_step("update-os")).assert_done();
    assert!(host.called("dpkg --configure"));
}

#[test]
fn source_is_ignored_only_if_apt_rejects_it() {
    for (status, expected) in [(100, "ignoring a duplicate"), (137, "apt-get failed")] {
        let mut host = Host::new();
        let source = "deb http://deb.example/debian bookworm main\n";
        host.root().write("/etc/apt/sources.list", source);
        host.root().create_dir("/run/pooldeck");
        host.reply("apt-get indextargets", Reply::exit(status, ""));
        let read = "set -e; packages_begin; apt_read_sources";
        let output = host.shell(&Step::new("update-os"), read);
        assert!(output.text.contains(expected), "{}", output.text);
        assert_eq!(output.code == 0, status == 100, "{}", output.text);
    }
}
