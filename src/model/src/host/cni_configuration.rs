//! The files in `/etc/cni/net.d`. containerd attaches pods to the network of the first in name order.

use serde::{Deserialize, Serialize};

use crate::{Cni, RemoteName};

/// Plugins that put their file first on purpose, and pass each pod on to the pool's CNI.
const META_PLUGINS: [&str; 3] = ["multus", "istio", "linkerd"];

/// One network configuration of a node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CniConfiguration {
    /// The file's name, such as `10-flannel.conflist`.
    name: String,
    /// The well-known CNIs and meta plugins that the file names.
    plugins: Vec<String>,
}

impl CniConfiguration {
    /// Parses `PLUGIN,... NAME`, which is untrusted.
    pub fn parse(line: &str) -> Option<Self> {
        let (plugins, name) = line.split_once(' ')?;
        Some(Self {
            name: RemoteName::sanitize(name).into(),
            plugins: plugins.split(',').map(str::to_owned).collect(),
        })
    }

    pub fn path(&self) -> String {
        format!("/etc/cni/net.d/{}", self.name)
    }

    /// Returns whether the pods that this file attaches can end up on the network of `cni`.
    pub fn leads_to(&self, cni: Cni) -> bool {
        let own = cni.to_string();
        self.plugins
            .iter()
            .any(|plugin| *plugin == own || META_PLUGINS.contains(&plugin.as_str()))
    }

    /// Returns the files of `all`, which is in name order, that precede the one that `cni` writes.
    /// That is none if its file is missing or unknown.
    pub fn preceding(all: &[Self], cni: Cni) -> &[Self] {
        let own = match cni {
            Cni::Flannel => "10-flannel.conflist",
            Cni::Calico => "10-calico.conflist",
            Cni::Cilium => "05-cilium.conflist",
            Cni::None => return &[],
        };
        let position = all.iter().position(|file| file.name == own);
        &all[..position.unwrap_or(0)]
    }
}
