//! Simulated add-ons, and the source of their files. Each add-on is one Deployment.

use std::{collections::BTreeMap, time::Duration};

use futures::future::BoxFuture;
use jiff::Timestamp;
use pooldeck_external::download::Downloader;
use pooldeck_model::{
    Diagnostic, ErrorKind, Pool,
    addon::{AddonHealth, AddonObservations, Capability, Consumers, InstalledAddon},
    cluster::serving_request::ServingRequest,
};
use pooldeck_planner::plan::policy::{Download, Downloads};

use crate::{Simulator, cluster::SimCluster};

/// What a cluster records about an add-on.
#[derive(Debug, Clone, Default)]
pub struct SimAddon {
    /// The pool's record of it, as JSON.
    pub record: String,
    /// The last run that installed it.
    pub installed: String,
    /// The last run that found it ready.
    pub ready: String,
    /// When its pods are ready.
    pub ready_at: Timestamp,
}

/// The add-ons of a cluster and the objects around them.
#[derive(Debug, Clone, Default)]
pub struct SimAddons {
    pub installed: BTreeMap<String, SimAddon>,
    /// `namespace/name` of the objects that need each capability.
    pub consumers: BTreeMap<Capability, Vec<String>>,
    /// Pending requests, by node.
    pub serving_requests: BTreeMap<String, ServingRequest>,
}

impl SimAddons {
    /// Returns the add-ons of a pool whose record already has them.
    pub fn of(pool: &Pool) -> Self {
        let installed = pool.addons.iter().map(|(name, record)| {
            let addon = SimAddon {
                record: serde_json::json!(record).to_string(),
                installed: "0".to_owned(),
                ready: "0".to_owned(),
                ..SimAddon::default()
            };
            (name.to_string(), addon)
        });
        Self {
            installed: installed.collect(),
            ..Self::default()
        }
    }
}

impl SimCluster {
    pub fn has_metrics_server(&self) -> bool {
        self.addons.installed.contains_key("metrics-server")
    }

    /// Returns whether the pods of an add-on have started and have a worker to run on.
    pub fn is_addon_ready(&self, addon: &SimAddon, now: Timestamp) -> bool {
        addon.ready_at <= now
            && self
                .nodes
                .values()
                .any(|node| node.ready && !node.control_plane)
    }

    /// Returns what a poll that started `at` finds.
    pub(crate) fn observe_addons(&self, at: Timestamp, now: Timestamp) -> AddonObservations {
        let health = self.addons.installed.iter().map(|(name, addon)| {
            let record = serde_json::from_str::<InstalledAddon>(&addon.record);
            let mut health = AddonHealth {
                configuration: record.ok().map(|record| record.configuration()),
                ..AddonHealth::default()
            };
            if !self.is_addon_ready(addon, now) {
                health.problems = vec![format!("Deployment {name}/{name} has 0 of 1 pods ready")];
                health.since = Some(addon.ready_at);
            }
            (name.clone(), health)
        });

        let consumers = <Capability as strum::IntoEnumIterator>::iter().map(|capability| {
            let names = self
                .addons
                .consumers
                .get(&capability)
                .cloned()
                .unwrap_or_default();
            let mut groups = Vec::new();
            if !names.is_empty() {
                groups.push(Consumers {
                    class: None,
                    count: names.len(),
                    names,
                });
            }
            (capability, groups)
        });

        AddonObservations {
            at,
            health: health.collect(),
            consumers: consumers.collect(),
            service_addresses: BTreeMap::new(),
            serving_requests: self.addons.serving_requests.values().cloned().collect(),
        }
    }
}

impl Downloader for Simulator {
    fn fetch<'a>(
        &'a self,
        file: &'a Download,
        _: &'a Downloads,
    ) -> BoxFuture<'a, Result<Vec<u8>, Diagnostic>> {
        Box::pin(async move {
            self.clock.sleep(Duration::from_millis(300)).await;
            if self.with(|world| world.altered_downloads) {
                let message = format!("checksum mismatch for {}", file.file_name());
                return Err(Diagnostic::new(ErrorKind::Conflict, message));
            }
            Ok(file.file_name().into_bytes())
        })
    }
}
