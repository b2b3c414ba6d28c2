//! Embeds the files of `assets/steps/` that are not the script of a step.

use super::{Action, ScriptFile};

/// Embeds `assets/steps/programs/NAME`.
macro_rules! program {
    ($name:literal) => {
        ScriptFile {
            name: $name,
            source: include_str!(concat!("../../../../assets/steps/programs/", $name)),
        }
    };
}

/// Scripts that run outside plans.
const OTHER_SCRIPTS: &[ScriptFile] = &[
    script!("access"),
    script!("approve-certificates"),
    script!("check-packages"),
    script!("collect-logs"),
    script!("describe-pool"),
    script!("diagnose-node"),
    script!("discover-cluster"),
    script!("fence"),
    script!("fetch-backup"),
    script!("fetch-state"),
    script!("host-history"),
    script!("inspect-control-plane"),
    script!("kubeconfig"),
    script!("probe"),
    script!("token"),
    script!("upload-manual"),
    script!("upload-state"),
];

const LIBRARIES: &[ScriptFile] = &[
    script!("addon-lib"),
    script!("apt-lib"),
    script!("certificates-lib"),
    script!("cleanup-lib"),
    script!("config-patch-lib"),
    script!("containerd-lib"),
    script!("dnf-lib"),
    script!("drill-lib"),
    script!("encryption-lib"),
    script!("etcd-lib"),
    script!("firewall-lib"),
    script!("gate-lib"),
    script!("gpus-lib"),
    script!("install-lib"),
    script!("installed-lib"),
    script!("labels-lib"),
    script!("lib"),
    script!("overlay-lib"),
    script!("packages-lib"),
    script!("registry-lib"),
    script!("rollout-lib"),
    script!("security-lib"),
    script!("shutdown-lib"),
    script!("signing-key-lib"),
    script!("source-check-lib"),
    script!("sources-lib"),
    script!("startup-lib"),
    script!("upgrade-lib"),
];

const PROGRAMS: &[ScriptFile] = &[
    program!("access-namespaces.awk"),
    program!("addon-foreign-objects.awk"),
    program!("addon-rollout.awk"),
    program!("addon-without.awk"),
    program!("crashed-containers.awk"),
    program!("failed-plugin.awk"),
    program!("describe-nodes.gotmpl"),
    program!("discover-nodes.gotmpl"),
    program!("drain-local-claims.gotmpl"),
    program!("drain-next-pods.awk"),
    program!("drain-pdbs.gotmpl"),
    program!("drain-pods.gotmpl"),
    program!("drill-load.sh"),
    program!("drill-report.awk"),
    program!("events.gotmpl"),
    program!("firewalld-zones.awk"),
    program!("gate-result.awk"),
    program!("gate-summary.awk"),
    program!("gate-unavailable-workloads.awk"),
    program!("host-paths.awk"),
    program!("hosts-without-block.awk"),
    program!("label-changes.awk"),
    program!("labels-and-taints.gotmpl"),
    program!("last-error.awk"),
    program!("no-proxy-matches.awk"),
    program!("node-allocatable.gotmpl"),
    program!("node-summary.gotmpl"),
    program!("object-references.awk"),
    program!("pgp-keys.awk"),
    program!("probe-smart.awk"),
    program!("reconcile-cluster-nodes.gotmpl"),
    program!("remove-chains.awk"),
    program!("removed-apis.awk"),
    program!("smoke-test-traffic.sh"),
    program!("split-apt-sources.awk"),
    program!("toml-set.awk"),
    program!("unready-pods.awk"),
    program!("update-config-map-value.gotmpl"),
    program!("verify-pool-problems.awk"),
    program!("verify-pool-summary.gotmpl"),
    program!("volumes-to-retain.awk"),
];

/// Returns the text of `assets/steps/NAME.sh`, or of `assets/steps/programs/NAME`.
pub fn source(name: &str) -> Option<&'static str> {
    let steps = Action::ALL.iter().map(|action| &action.spec().script);
    let mut files = steps.chain(OTHER_SCRIPTS).chain(LIBRARIES).chain(PROGRAMS);
    Some(files.find(|file| file.name == name)?.source)
}
