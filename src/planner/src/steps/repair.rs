//! Steps that repair a node or etcd in place.

use super::{AppliesTo, NodeEffect, Outage, Phase, RunsOn, StepSpec, Undo, node, provision};

pub(super) const RESTART_KUBELET: StepSpec = StepSpec {
    description: "Restart containerd and the kubelet, and wait until the node is Ready",
    label: "restarting",
    hint: "check `journalctl -u containerd -u kubelet` on the server",
    timeout_s: 420,
    variables: &["NODE"],
    ..StepSpec::new(
        script!("repair", "restart-kubelet"),
        RunsOn::Target,
        Undo::NotNeeded,
        Phase::Ready,
    )
};

pub(super) const RESTART_NETWORK: StepSpec = StepSpec {
    description: "Recreate the node's CNI and kube-proxy pods, and remove stale addresses",
    label: "restarting",
    hint: "check the logs of the node's CNI and kube-proxy pods",
    timeout_s: 420,
    variables: &["NODE", "CNI", "NETWORK_PODS"],
    ..StepSpec::new(
        script!("repair", "restart-network"),
        RunsOn::Target,
        Undo::NotNeeded,
        Phase::Ready,
    )
};

pub(super) const RESTORE_CONFIGURATION: StepSpec = StepSpec {
    description: "Restore the installed configuration, and keep a copy of the replaced files",
    label: "restoring",
    hint: "compare the files with their copies in /var/lib/pooldeck/installed",
    timeout_s: 300,
    ..StepSpec::new(
        script!("repair", "restore-configuration"),
        RunsOn::Target,
        Undo::NotNeeded,
        Phase::Restore,
    )
};

/// Causes no outage, because the member is down already and its successor joins as a learner.
pub(super) const REBUILD_ETCD_MEMBER: StepSpec = StepSpec {
    description: "Replace the server's etcd member with one that gets its data from the others",
    label: "rebuilding",
    hint: "check `etcdctl member list` and the logs of the etcd pods",
    timeout_s: 900,
    variables: &["NODE", "NODE_IP", "ETCD"],
    ..StepSpec::new(
        script!("repair", "rebuild-etcd-member"),
        RunsOn::Target,
        Undo::Irreversible,
        Phase::Restore,
    )
};

pub(super) const REJOIN: StepSpec = StepSpec {
    description: "Join the cluster again with kubeadm join",
    applies_to: AppliesTo::AnyMember,
    effect: NodeEffect::None,
    undo: Undo::NotNeeded,
    ..provision::JOIN
};

pub(super) const VERIFY_NODE: StepSpec = StepSpec {
    description: "Test the node's system pods, GPUs and network",
    phase: Phase::Verify,
    applies_to: AppliesTo::AnyMember,
    ..node::SMOKE_TEST
};

pub(super) const REMOVE_STALE_MEMBER: StepSpec = StepSpec {
    description: "Remove an etcd member that is down and is not a control plane of the pool",
    label: "repairing",
    hint: "check `etcdctl member list` and the logs of the etcd pods",
    timeout_s: 300,
    variables: &["MEMBER", "MEMBER_HOST"],
    ..StepSpec::new(
        script!("repair", "remove-stale-member"),
        RunsOn::Target,
        Undo::NotNeeded,
        Phase::Update,
    )
};

pub(super) const DEFRAGMENT_ETCD: StepSpec = StepSpec {
    description: "Compact etcd's history and defragment the server's member",
    label: "defragmenting",
    hint: "check etcd's log and the server's free disk space",
    outage: Outage::Etcd,
    // Compaction and defragmentation may each take 15 minutes.
    timeout_s: 2000,
    ..StepSpec::new(
        script!("repair", "defragment-etcd"),
        RunsOn::Target,
        Undo::NotNeeded,
        Phase::Update,
    )
};

pub(super) const CLEAR_ETCD_ALARMS: StepSpec = StepSpec {
    description: "Clear etcd's NOSPACE alarm and verify that it accepts writes",
    label: "verifying",
    hint: "check `etcdctl alarm list` and `etcdctl endpoint status`",
    timeout_s: 300,
    variables: &["ETCD", "QUOTA", "PERCENT"],
    ..StepSpec::new(
        script!("repair", "clear-etcd-alarms"),
        RunsOn::Target,
        Undo::NotNeeded,
        Phase::Verify,
    )
};
