//! Steps that back up a pool and restore it.

use super::{Action, NodeEffect, Phase, RunsOn, StepSpec, Undo};

pub(super) const BACKUP: StepSpec = StepSpec {
    description: "Back up etcd, the certificates and the cluster configuration",
    label: "backing up",
    hint: "check etcd, the server's free disk space and the backup destination",
    // Includes the transfer of an 8 GB etcd database.
    timeout_s: 3600,
    variables: &["ARCHIVED_POOL"],
    ..StepSpec::new(
        script!("backup", "backup"),
        RunsOn::Target,
        Undo::NotNeeded,
        Phase::Backup,
    )
};

pub(super) const LOAD_BACKUP: StepSpec = StepSpec {
    description: "Upload the backup and test it in an isolated etcd",
    label: "loading",
    hint: "check the backup's location and key, and the server's free disk space",
    timeout_s: 3600,
    after: &[Action::Prepare],
    variables: &[
        "ARCHIVE_SHA256",
        "ARCHIVE_SIZE",
        "CLUSTER_PATCH",
        "INIT",
        "NODE_IP",
    ],
    ..StepSpec::new(
        script!("backup", "load-backup"),
        RunsOn::Target,
        Undo::Reversible,
        Phase::Load,
    )
};

pub(super) const CONFIRM_STOPPED: StepSpec = StepSpec {
    description: "Verify that no lost control plane answers",
    label: "checking",
    hint: "power off the old control planes",
    waits_only: true,
    variables: &["ADDRESSES"],
    ..StepSpec::new(
        script!("backup", "confirm-stopped"),
        RunsOn::Target,
        Undo::NotNeeded,
        Phase::Restore,
    )
};

pub(super) const STOP_CONTROL_PLANE: StepSpec = StepSpec {
    description: "Stop the control plane and move etcd's data aside",
    label: "stopping",
    hint: "check `systemctl status kubelet containerd` on the server",
    timeout_s: 300,
    after: &[Action::LoadBackup],
    ..StepSpec::new(
        script!("backup", "stop-control-plane"),
        RunsOn::Target,
        Undo::Irreversible,
        Phase::Restore,
    )
};

pub(super) const RESTORE_CONTROL_PLANE: StepSpec = StepSpec {
    description: "Start the control plane from the backup, with new certificates",
    label: "restoring",
    hint: "check `journalctl -u kubelet` and the logs in /var/log/pods on the control planes",
    // Includes copying etcd's data and waiting for the other members.
    timeout_s: 900,
    effect: NodeEffect::Starts,
    after: &[Action::LoadBackup, Action::StopControlPlane],
    variables: &["API", "KUBELET_PATCH"],
    ..StepSpec::new(
        script!("backup", "restore-control-plane"),
        RunsOn::Target,
        Undo::Irreversible,
        Phase::Restore,
    )
};

pub(super) const RECONCILE_CLUSTER: StepSpec = StepSpec {
    description: "Update the restored Nodes and configuration to match the pool",
    label: "reconciling",
    hint: "check the API server on this control plane",
    timeout_s: 600,
    after: &[Action::RestoreControlPlane],
    variables: &["NODES", "CONTROL_PLANES", "VERSION", "IMAGES"],
    ..StepSpec::new(
        script!("backup", "reconcile-cluster"),
        RunsOn::Target,
        Undo::NotNeeded,
        Phase::Restore,
    )
};

pub(super) const RECONNECT_NODE: StepSpec = StepSpec {
    description: "Restart the kubelet and wait until it reports to the restored cluster",
    label: "reconnecting",
    hint: "check `journalctl -u kubelet` on the server",
    timeout_s: 600,
    // A restarted kubelet lists all its pods and their volumes again.
    max_parallel: Some(24),
    variables: &["CLUSTER_CA", "CNI"],
    ..StepSpec::new(
        script!("backup", "reconnect-node"),
        RunsOn::Target,
        Undo::NotNeeded,
        Phase::Restore,
    )
};

pub(super) const FINISH_RESTORE: StepSpec = StepSpec {
    description: "Remove the loaded backup and, after a restore, the old etcd data",
    label: "cleaning",
    hint: "remove /var/lib/pooldeck/restore and /var/lib/etcd/before-restore-* on the server",
    timeout_s: 300,
    after: &[Action::LoadBackup, Action::RestoreControlPlane],
    ..StepSpec::new(
        script!("backup", "finish-restore"),
        RunsOn::Target,
        Undo::NotNeeded,
        Phase::Clean,
    )
};
