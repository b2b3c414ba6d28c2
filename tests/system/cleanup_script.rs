//! Runs the deletions of `cleanup-lib.sh` in a throwaway root with its own mounts.

use std::{fs, process::Command};

/// Mounts the host's programs read-only in the directory `$1`, and runs `/test.sh` there.
const ENTER_ROOT: &str = r#"
set -e
cd "$1"
mkdir -p usr proc dev etc/alternatives var
for dir in usr etc/alternatives; do [ ! -d "/$dir" ] || mount --bind -o ro "/$dir" "$dir"; done
for link in bin sbin lib lib64; do ln -s "usr/$link" "$link"; done
: >dev/null
mount --rbind /proc proc
exec chroot . sh /test.sh
"#;

const VOLUME: &str = "/var/lib/kubelet/pods/u/volume";
const CLEAN: &str = "remove_mounts; remove_files";
/// Resets with a kubeadm that overlooks every mount.
const RESET: &str = "
    require_our_cluster() { :; }; clear_marker() { :; }; systemctl() { :; }; has() { :; }
    kubeadm_run() { rm -rf /var/lib/kubelet/* /etc/kubernetes/pki/*; }
    reset_kubernetes";

/// Runs `layout`, mounts a directory with a file at `target`, and runs `commands`.
/// Returns the exit code, and whether the mounted file and the kubelet's file remain.
fn clean_up(layout: &str, target: &str, commands: &str) -> (Option<i32>, [bool; 2]) {
    let root = tempfile::tempdir().unwrap();
    let parts =
        pooldeck_planner::steps::parts(pooldeck_planner::steps::source, "cleanup-lib").unwrap();
    let libraries: String = parts.into_iter().map(|part| part.code).collect();
    let script = format!(
        "{libraries}
        set -e
        {layout}
        mkdir -p /data/pv /var/lib/kubelet/ {target}
        touch /data/pv/db /var/lib/kubelet/config.yaml
        mount --bind /data/pv {target}
        trap '[ ! -e /var/lib/kubelet/config.yaml ] || touch /kubelet-file-remains' EXIT
        {commands}"
    );
    fs::write(root.path().join("test.sh"), script).unwrap();
    let mut unshare = Command::new("unshare");
    if !rustix::process::geteuid().is_root() {
        unshare.arg("--map-root-user");
    }
    unshare.args(["--mount", "sh", "-c", ENTER_ROOT, "sh"]);
    let status = unshare.arg(root.path()).status().unwrap();
    let remains = ["data/pv/db", "kubelet-file-remains"].map(|it| root.path().join(it).exists());
    (status.code(), remains)
}

#[test]
fn mounted_volume_survives_behind_any_symlink() {
    for layout in [
        "mkdir /var/lib",
        "mkdir -p /data/lib; ln -s /data/lib /var/lib",
        "mkdir -p /var/lib '/data/a b'; ln -s '/data/a b' /var/lib/kubelet",
    ] {
        for commands in [CLEAN, RESET] {
            let result = clean_up(layout, VOLUME, commands);
            assert_eq!(result, (Some(0), [true, false]), "{layout}: {commands}");
            let umount_fails = format!("timeout() {{ false; }}; {commands}");
            let result = clean_up(layout, VOLUME, &umount_fails);
            assert_eq!(result, (Some(75), [true, true]), "{layout}: {commands}");
        }
    }
}

#[test]
fn mount_below_another_deleted_directory_stops_the_cleanup() {
    for target in [
        "/etc/kubernetes/pki/site",
        "/etc/cni/net.d/site",
        "/var/lib/etcd/backups",
        "/var/log/pods/archive",
    ] {
        for commands in [CLEAN, RESET] {
            let result = clean_up("", target, commands);
            assert_eq!(result, (Some(75), [true, true]), "{target}: {commands}");
        }
    }
}

#[test]
fn separate_disk_for_pod_logs_is_emptied() {
    let result = clean_up("", "/var/log/pods", CLEAN);
    assert_eq!(result, (Some(0), [false, false]));
}

#[test]
fn local_volumes_are_deleted_only_up_to_the_confirmed_count() {
    // The kubelet's file stands for the outcome: it is deleted only if the volumes are gone.
    let layout = "mkdir -p /var/lib/pooldeck-volumes/pvc-a /var/lib/pooldeck-volumes/pvc-b";
    for (confirmed, are_kept) in [("", true), ("1", true), ("2", false)] {
        let commands = format!(
            "POOLDECK_VOLUMES={confirmed}; (remove_local_volumes) || :
            has_local_volumes || rm /var/lib/kubelet/config.yaml"
        );
        let result = clean_up(layout, "/mnt", &commands);
        assert_eq!(result, (Some(0), [true, are_kept]), "{confirmed}");
    }
}
