//! Embeds the files of `assets/steps/` that are not the script of a step.

use super::{Action, Implementation, ScriptFile};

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
const STANDALONE_SCRIPTS: &[ScriptFile] = &[
    script!("standalone", "access"),
    script!("standalone", "api-session"),
    script!("standalone", "approve-certificates"),
    script!("standalone", "check-packages"),
    script!("standalone", "collect-logs"),
    script!("standalone", "describe-pool"),
    script!("standalone", "diagnose-node"),
    script!("standalone", "discover-cluster"),
    script!("standalone", "fence"),
    script!("standalone", "fetch-backup"),
    script!("standalone", "fetch-state"),
    script!("standalone", "host-history"),
    script!("standalone", "inspect-control-plane"),
    script!("standalone", "kubeconfig"),
    script!("standalone", "manual-kubectl"),
    script!("standalone", "probe"),
    script!("standalone", "query-control-plane"),
    script!("standalone", "token"),
    script!("standalone", "upload-manual"),
    script!("standalone", "upload-state"),
];

/// Shell code that scripts share.
const LIBRARIES: &[ScriptFile] = &[
    script!("lib", "addon-lib"),
    script!("lib", "apt-lib"),
    script!("lib", "certificates-lib"),
    script!("lib", "cleanup-lib"),
    script!("lib", "config-patch-lib"),
    script!("lib", "containerd-lib"),
    script!("lib", "dnf-lib"),
    script!("lib", "drill-lib"),
    script!("lib", "encryption-lib"),
    script!("lib", "etcd-lib"),
    script!("lib", "firewall-lib"),
    script!("lib", "host-settings-lib"),
    script!("lib", "install-lib"),
    script!("lib", "installed-lib"),
    script!("lib", "lib"),
    script!("lib", "network-state-lib"),
    script!("lib", "next-boot-lib"),
    script!("lib", "overlay-lib"),
    script!("lib", "packages-lib"),
    script!("lib", "prestop-lib"),
    script!("lib", "reboot-lib"),
    script!("lib", "registry-lib"),
    script!("lib", "rollout-lib"),
    script!("lib", "security-lib"),
    script!("lib", "shutdown-lib"),
    script!("lib", "signing-key-lib"),
    script!("lib", "source-check-lib"),
    script!("lib", "sources-lib"),
    script!("lib", "upgrade-lib"),
];

/// Files whose text a script gets in a variable.
const PROGRAMS: &[ScriptFile] = &[
    program!("access-namespaces.awk"),
    program!("addon-foreign-objects.awk"),
    program!("addon-rollout.awk"),
    program!("addon-without.awk"),
    program!("bindings-of-groups.awk"),
    program!("boot-modules.awk"),
    program!("boot-sysctls.awk"),
    program!("container-metadata.awk"),
    program!("crashed-containers.awk"),
    program!("failed-plugin.awk"),
    program!("describe-nodes.gotmpl"),
    program!("discover-nodes.gotmpl"),
    program!("drill-load.sh"),
    program!("drill-report.awk"),
    program!("events.gotmpl"),
    program!("firewalld-zones.awk"),
    program!("host-paths.awk"),
    program!("hosts-without-block.awk"),
    program!("last-error.awk"),
    program!("no-proxy-matches.awk"),
    program!("object-references.awk"),
    program!("pgp-keys.awk"),
    program!("reconcile-cluster-nodes.gotmpl"),
    program!("remove-chains.awk"),
    program!("removed-apis.awk"),
    program!("smoke-test-pod.sh"),
    program!("smoke-test-traffic.sh"),
    program!("split-apt-sources.awk"),
    program!("starting-pods.awk"),
    program!("toml-set.awk"),
    program!("unclean-stops.awk"),
    program!("update-config-map-value.gotmpl"),
    program!("volumes-to-retain.awk"),
];

/// Returns the text of a file in any folder of `assets/steps/`. `name` is the file name, without
/// `.sh` unless the file is in `programs/`.
pub fn source(name: &str) -> Option<&'static str> {
    let steps = Action::ALL
        .iter()
        .filter_map(|action| match &action.spec().implementation {
            Implementation::Script(file) => Some(file),
            Implementation::Cluster(_) => None,
        });
    let mut files = steps
        .chain(STANDALONE_SCRIPTS)
        .chain(LIBRARIES)
        .chain(PROGRAMS);
    Some(files.find(|file| file.name == name)?.source)
}
