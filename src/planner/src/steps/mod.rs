//! The registry of steps and embedded scripts.
//!
//! To add a step, write its script in a folder of `assets/steps/`, describe it with a [`StepSpec`]
//! in the module of the same name, and add one line to `registry!` below. A step that decides about
//! Kubernetes objects is a [`ClusterStep`] instead of a script.

/// Embeds `assets/steps/FOLDER/NAME.sh`. The folder is not part of the script's name.
macro_rules! script {
    ($folder:literal, $name:literal) => {
        $crate::steps::ScriptFile {
            name: $name,
            source: include_str!(concat!(
                "../../../../assets/steps/",
                $folder,
                "/",
                $name,
                ".sh"
            )),
        }
    };
}

mod addon;
mod backup;
mod certificates;
mod control_plane;
mod drill;
mod files;
mod host;
mod include;
mod node;
mod power;
mod provision;
mod repair;
mod rollout;
mod security;
mod sources;
mod spec;
mod teardown;

use serde::{Deserialize, Serialize};

pub use self::{
    files::source,
    include::{PROBE, Part, Sources, includes, parts},
    node::DRAIN_SECONDS,
    spec::{
        AppliesTo, ClusterStep, Implementation, NodeEffect, Outage, Phase, RunsOn, ScriptFile,
        StepSpec, Undo,
    },
};

/// Defines [`Action`], with one variant for each spec.
macro_rules! registry {
    ($($action:ident => $spec:path,)*) => {
        /// A kind of step. The order of the variants does not affect execution.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
        #[derive(Serialize, Deserialize, schemars::JsonSchema, strum::IntoStaticStr)]
        #[serde(rename_all = "kebab-case")]
        #[strum(serialize_all = "kebab-case")]
        pub enum Action {
            $($action,)*
        }

        impl Action {
            pub const ALL: [Self; [$(Self::$action),*].len()] = [$(Self::$action),*];

            pub const fn spec(self) -> &'static StepSpec {
                match self {
                    $(Self::$action => &$spec,)*
                }
            }
        }
    };
}

registry! {
    Claim => provision::CLAIM,
    Adopt => provision::ADOPT,
    Preflight => provision::PREFLIGHT,
    Prepare => provision::PREPARE,
    Prewarm => provision::PREWARM,
    Init => provision::INIT,
    Join => provision::JOIN,
    Network => node::NETWORK,
    AwaitReady => node::AWAIT_READY,
    SmokeTest => node::SMOKE_TEST,
    AwaitGpus => node::AWAIT_GPUS,
    LabelNode => node::LABEL_NODE,
    Gate => node::GATE,
    VerifyWorkloads => node::VERIFY_WORKLOADS,
    Cordon => node::CORDON,
    AwaitPods => node::AWAIT_PODS,
    Drain => node::DRAIN,
    UpdateOs => host::UPDATE_OS,
    UpdateSources => sources::UPDATE_SOURCES,
    UpdateImages => sources::UPDATE_IMAGES,
    RenewCerts => certificates::RENEW_CERTS,
    VerifyCerts => certificates::VERIFY_CERTS,
    RenewKubeletCert => certificates::RENEW_KUBELET_CERT,
    CheckControlPlane => rollout::CHECK_CONTROL_PLANE,
    PrepareUpgrade => rollout::PREPARE_UPGRADE,
    UpgradeContainerd => rollout::UPGRADE_CONTAINERD,
    UpgradePackages => rollout::UPGRADE_PACKAGES,
    UpgradeFlannel => rollout::UPGRADE_FLANNEL,
    UpgradeControlPlane => rollout::UPGRADE_CONTROL_PLANE,
    UpgradeKubelet => rollout::UPGRADE_KUBELET,
    UpdateConfigMap => rollout::UPDATE_CONFIG_MAP,
    ReconfigureControlPlane => rollout::RECONFIGURE_CONTROL_PLANE,
    ReconfigureKubelet => rollout::RECONFIGURE_KUBELET,
    PrepareApiServer => security::PREPARE_API_SERVER,
    BindGroups => security::BIND_GROUPS,
    ChangeEncryptionKeys => security::CHANGE_ENCRYPTION_KEYS,
    CopyEncryptionKeys => security::COPY_ENCRYPTION_KEYS,
    VerifyEncryption => security::VERIFY_ENCRYPTION,
    RetestNode => rollout::RETEST_NODE,
    VerifyRollout => rollout::VERIFY_ROLLOUT,
    RestartKubelet => repair::RESTART_KUBELET,
    RestartNetwork => repair::RESTART_NETWORK,
    RestoreConfiguration => repair::RESTORE_CONFIGURATION,
    RebuildEtcdMember => repair::REBUILD_ETCD_MEMBER,
    Rejoin => repair::REJOIN,
    VerifyNode => repair::VERIFY_NODE,
    RemoveStaleMember => repair::REMOVE_STALE_MEMBER,
    DefragmentEtcd => repair::DEFRAGMENT_ETCD,
    ClearEtcdAlarms => repair::CLEAR_ETCD_ALARMS,
    Reboot => host::REBOOT,
    Uncordon => node::UNCORDON,
    CordonPool => power::CORDON_POOL,
    StopPods => power::STOP_PODS,
    PowerOff => power::POWER_OFF,
    PowerOn => power::POWER_ON,
    UncordonPool => power::UNCORDON_POOL,
    StartDrill => drill::START_DRILL,
    CutPower => drill::CUT_POWER,
    MeasureDrill => drill::MEASURE_DRILL,
    RemoveDrill => drill::REMOVE_DRILL,
    StopKubelet => teardown::STOP_KUBELET,
    RemoveNode => node::REMOVE_NODE,
    Reset => teardown::RESET,
    Clean => teardown::CLEAN,
    ClearKernelState => teardown::CLEAR_KERNEL_STATE,
    VerifyClean => teardown::VERIFY_CLEAN,
    Release => teardown::RELEASE,
    CheckEtcd => control_plane::CHECK_ETCD,
    RemoveEtcdMember => control_plane::REMOVE_ETCD_MEMBER,
    LoadBalancer => control_plane::LOAD_BALANCER,
    ApiCertificate => control_plane::API_CERTIFICATE,
    ConfigureEndpoint => control_plane::CONFIGURE_ENDPOINT,
    PublishEndpoint => control_plane::PUBLISH_ENDPOINT,
    VerifyPool => node::VERIFY_POOL,
    Backup => backup::BACKUP,
    LoadBackup => backup::LOAD_BACKUP,
    ConfirmStopped => backup::CONFIRM_STOPPED,
    StopControlPlane => backup::STOP_CONTROL_PLANE,
    RestoreControlPlane => backup::RESTORE_CONTROL_PLANE,
    ReconcileCluster => backup::RECONCILE_CLUSTER,
    ReconnectNode => backup::RECONNECT_NODE,
    FinishRestore => backup::FINISH_RESTORE,
    PrepareAddons => addon::PREPARE_ADDONS,
    InstallAddon => addon::INSTALL_ADDON,
    InstallCni => addon::INSTALL_CNI,
    AwaitAddon => addon::AWAIT_ADDON,
    RemoveAddon => addon::REMOVE_ADDON,
}

impl Action {
    /// Returns the name used in messages and JSON, such as `stop-kubelet`.
    pub fn name(self) -> &'static str {
        self.into()
    }

    /// Returns the first action that the named script implements.
    pub fn from_script(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|action| action.script() == name)
    }

    /// Returns the name of its implementation: a script's file name without `.sh`, or that of a
    /// [`ClusterStep`].
    pub const fn script(self) -> &'static str {
        match self.spec().implementation {
            Implementation::Script(file) => file.name,
            Implementation::Cluster(step) => step.name(),
        }
    }

    /// Returns `None` if a script implements the action.
    pub const fn cluster_step(self) -> Option<ClusterStep> {
        match self.spec().implementation {
            Implementation::Script(_) => None,
            Implementation::Cluster(step) => Some(step),
        }
    }

    pub const fn runs_on(self) -> RunsOn {
        self.spec().runs_on
    }

    pub const fn undo(self) -> Undo {
        self.spec().undo
    }

    pub const fn phase(self) -> Phase {
        self.spec().phase
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use serde_json::json;

    use super::*;

    #[test]
    fn specs_are_complete() {
        for action in Action::ALL {
            let spec = action.spec();
            let texts = [spec.description, spec.label, spec.hint];
            assert!(!texts.contains(&""), "{action:?} lacks a text");
            let Implementation::Script(script) = spec.implementation else {
                continue;
            };
            let has_undo = script.source.contains("\nundo()");
            assert!(
                has_undo || spec.undo != Undo::Reversible,
                "{action:?} lacks undo()"
            );
        }
    }

    /// The lab's shell and Python scripts read the registry from this file.
    #[test]
    fn registry_json_is_current() {
        let entry = |action: Action| {
            (
                action.name(),
                json!({"script": action.script(), "runs_on": action.runs_on()}),
            )
        };
        let scripts = Action::ALL
            .into_iter()
            .filter(|action| action.cluster_step().is_none());
        let expected = json!(scripts.map(entry).collect::<BTreeMap<_, _>>());
        let stored = include_str!("../../../../tests/scripts/real/registry.json");
        let stored: serde_json::Value = serde_json::from_str(stored).unwrap();
        assert!(
            stored == expected,
            "update tests/scripts/real/registry.json to:\n{expected:#}"
        );
    }
}
