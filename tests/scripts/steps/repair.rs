//! `restore-configuration.sh` with the copies that `installed-lib.sh` keeps, and `rebuild-etcd-member.sh`.

use crate::{
    fakes::{ADDRESS, CONTROL_PLANES},
    harness::{FaultSearch, Host, Reply, Step},
};

pub(super) const MANIFEST: &str = "/etc/kubernetes/manifests/kube-apiserver.yaml";
const STRAY: &str = "/etc/kubernetes/manifests/kube-apiserver.yaml.bak";
const DATABASE: &str = "/var/lib/etcd/member/snap/db";

/// Returns a control plane that has the copies of its configuration.
pub(super) fn tracked_control_plane() -> Host {
    let mut host = Host::control_plane();
    let copy = "checksums=/run/none; : >$checksums; finish_tracking";
    assert_eq!(host.shell(&restore(""), copy).code, 0);
    host
}

fn restore(files: &str) -> Step {
    Step::new("restore-configuration").with("FILES", files)
}

fn drift(host: &mut Host) -> String {
    host.shell(&restore(""), "drifted_files").text
}

#[test]
fn changes_by_a_step_are_not_drift_and_those_by_hand_stay_drift() {
    let mut host = tracked_control_plane();
    host.root().write(MANIFEST, "edited by hand\n");
    let step = "begin_tracking; echo new >/etc/kubernetes/manifests/etcd.yaml; finish_tracking";
    host.shell(&restore(""), step);
    assert_eq!(drift(&mut host), format!("changed {MANIFEST}\n"));
}

#[test]
fn copies_are_not_used_after_a_manual_upgrade() {
    let mut host = tracked_control_plane();
    host.root().write(MANIFEST, "a newer version\n");
    host.root().write("/usr/local/bin/kubeadm", "newer");
    assert_eq!(drift(&mut host), "");
    host.execute(&restore(MANIFEST))
        .assert_stopped("has no copy");
}

#[test]
fn restores_the_previewed_files_and_keeps_the_edits_after_any_fault() {
    let host = tracked_control_plane();
    let (root, other) = (host.root(), "/etc/kubernetes/manifests/etcd.yaml");
    let original = root.read(MANIFEST);
    for file in [MANIFEST, STRAY, other] {
        root.write(file, "edited\n");
    }
    FaultSearch::new(host, [restore(&format!("{MANIFEST} {STRAY}"))])
        .when_done(|host| {
            let root = host.root();
            assert_eq!(
                (root.read(MANIFEST), root.exists(STRAY)),
                (original.clone(), false)
            );
            assert_eq!(root.read(other).unwrap(), "edited\n");
            for file in [MANIFEST, STRAY] {
                // The script appends the path that the harness has prefixed.
                let file = root.real_path(file).display().to_string();
                let kept = [7, 8]
                    .map(|run| root.read(&format!("/var/lib/pooldeck/replaced/run-{run}{file}")));
                assert!(kept.contains(&Some("edited\n".to_owned())), "{file}");
            }
        })
        .run();
}

/// Returns a control plane whose etcd starts only with an empty directory, as a learner.
fn damaged_member() -> Host {
    let mut host = Host::control_plane();
    let flags = "    - --name=s01\n    - --initial-cluster=s01=https://192.0.2.11:2380\n    - --data-dir=/var/lib/etcd\n      path: /var/lib/etcd\n";
    host.root()
        .write("/etc/kubernetes/manifests/etcd.yaml", flags);
    host.root().write(DATABASE, "damaged\n");
    host.system.etcd.set_running(ADDRESS, false);
    host.root().install_command("/usr/bin/df");
    host.reply("df -B1", Reply::lines(["Avail", "9000000000"]));
    host.fake(|call, system, root| {
        let manifest = root.read("/etc/kubernetes/manifests/etcd.yaml").unwrap();
        let is_empty = root.read(DATABASE).is_none_or(|data| data != "damaged\n");
        if is_empty && (system.systemd.is_active("kubelet") || call.matches("start kubelet")) {
            assert!(
                manifest.contains("--initial-cluster-state=existing"),
                "etcd starts a new cluster"
            );
            assert!(
                manifest.contains("=m1920212=https://192.0.2.12:2380,"),
                "{manifest}"
            );
            if system
                .etcd
                .member(ADDRESS)
                .is_some_and(|member| member.is_learner)
            {
                root.write(DATABASE, "replicated\n");
                system.etcd.set_running(ADDRESS, true);
            }
        }
        None
    });
    host
}

fn rebuild() -> Step {
    let peers = format!("{} {}", CONTROL_PLANES[1].1, CONTROL_PLANES[2].1);
    Step::new("rebuild-etcd-member").with("ETCD", &peers)
}

fn has_damaged_data(host: &Host) -> bool {
    let directories = ["", "/before-rebuild-7", "/before-rebuild-8"];
    let databases = directories.map(|name| {
        host.root()
            .read(&format!("/var/lib/etcd{name}/member/snap/db"))
    });
    databases.contains(&Some("damaged\n".to_owned()))
}

#[test]
fn rebuilds_the_member_and_keeps_its_data_and_quorum_after_any_fault() {
    FaultSearch::new(damaged_member(), [rebuild()])
        .always(|host| assert!(host.system.etcd.has_quorum() && has_damaged_data(host)))
        .when_done(|host| {
            let member = host.system.etcd.member(ADDRESS).unwrap();
            assert!(member.is_running && !member.is_learner);
            assert!(host.system.systemd.is_active("kubelet"));
        })
        .run();
}

#[test]
fn member_is_not_rebuilt_while_a_peer_is_down() {
    let mut host = damaged_member();
    host.system.etcd.add("192.0.2.14");
    host.system.etcd.add("192.0.2.15");
    host.system.etcd.set_running(CONTROL_PLANES[2].1, false);
    host.execute(&rebuild())
        .assert_stopped("is not a healthy voter");
    assert_eq!(host.root().read(DATABASE).unwrap(), "damaged\n");
    assert_eq!(host.system.etcd.members.len(), 5);
}

#[test]
fn member_whose_volume_is_elsewhere_is_not_rebuilt() {
    let (mut host, path) = (damaged_member(), "/etc/kubernetes/manifests/etcd.yaml");
    let manifest = host.root().read(path).unwrap();
    let moved = manifest.replace("path: /var/lib/etcd", "path: /var/lib/restored");
    host.root().write(path, &moved);
    host.execute(&rebuild()).assert_stopped("etcd's volume");
    assert!(host.system.etcd.member(ADDRESS).is_some());
}
