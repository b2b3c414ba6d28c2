
use std::collections::BTreeSet;

use super::Facts;

/// Process names are truncated to 15 characters by the kernel.
const KUBERNETES_PROCESSES: [&str; 6] = [
    "etcd",
    "kube-apiserver",
    "kube-controller",
    "kube-proxy",
    "kube-scheduler",
    "kubelet",
];

impl Facts {
    /// Names the workloads that do not belong to a pool's node. A check that could not run counts
    /// as one.
    ///
    /// On a claimed server, the probe already excludes the pool's own pods.
        pub fn foreign_workloads(&self) -> BTreeSet<String> {
        let containers = (self.containers > 0).then_some("containers");
        let unchecked = self.failed_check.as_ref().map(|check| format!("unseen: {check}"));
        let found = self.foreign_listeners().chain(containers);
        found.map(str::to_owned).chain(unchecked).collect()
    }

    /// Names the listening processes that are not Kubernetes components.
    pub fn foreign_listeners(&self) -> impl Iterator<Item = &str> {
        let names = self.listeners.iter().map(|it| process_name(it));
        names.filter(|name| !KUBERNETES_PROCESSES.contains(name))
    }
}

/// Extracts `slapd` from `tcp 389 slapd`. Returns the whole entry if the process is unknown.
fn process_name(listener: &str) -> &str {
    let name = listener.splitn(3, ' ').nth(2);
    name.filter(|name| *name != "-").unwrap_or(listener)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn foreign_workloads_exclude_kubernetes_components() {
        let foreign_workloads = |listeners: &[&str], containers| {
            let listeners = listeners.iter().map(|it| (*it).to_owned()).collect();
            let facts = Facts {
                listeners,
                containers,
                ..Facts::default()
            };
            facts.foreign_workloads().into_iter().collect::<Vec<_>>().join(", ")
        };
        let kubernetes = ["tcp 10250 kubelet", "tcp 10257 kube-controller"];
        assert_eq!(foreign_workloads(&kubernetes, 0), "");
        let k3s = [
            "tcp 6443 k3s-server",
            "tcp 10250 k3s-server",
            "tcp 8080 -",
            "virtual machine kvm",
        ];
        assert_eq!(
            foreign_workloads(&k3s, 2),
            "containers, k3s-server, kvm, tcp 8080 -"
        );
        let unchecked = Facts {
            failed_check: Some("what listens there (ss)".to_owned()),
            ..Facts::default()
        };
        assert_eq!(unchecked.foreign_workloads().len(), 1);
    }
}
