//! The format of the pools file. Doc comments on fields are the descriptions in its JSON Schema.

use std::{collections::BTreeMap, net::Ipv4Addr};

use ipnet::Ipv4Net;
use pooldeck_model::{
    BackupLocation, BackupSettings, BackupTarget, Cni, Diagnostic, FileLocation, HostPort,
    PoolName, Recipient,
    addon::AddonName,
    name::ScheduleName,
    pool::{
        labels::LabelSelector, patching::PatchingUpdate, pool_update::AutomationUpdate,
        schedule::ScheduleSpec,
    },
    units::{Interval, Memory},
};
use schemars::{JsonSchema, Schema, generate::SchemaSettings};
use serde::Serialize;

/// The desired state of pools, for `pooldeck apply`.
#[derive(Debug, Clone, Default, Serialize, JsonSchema)]
#[schemars(title = "pooldeck pools file", deny_unknown_fields)]
pub struct PoolFile {
    /// Pools by name. A pool that is not listed is left alone.
    #[schemars(with = "BTreeMap<String, PoolSpec>")]
    pub pools: BTreeMap<PoolName, PoolSpec>,
}

impl PoolFile {
    /// Returns the JSON Schema of the file, in draft 7, which editors support best.
    pub fn schema() -> Schema {
        let generator = SchemaSettings::draft07().into_generator();
        generator.into_root_schema_for::<Self>()
    }
}

/// One pool. An omitted field is not managed.
#[derive(Debug, Clone, Default, Serialize, JsonSchema)]
#[schemars(deny_unknown_fields)]
pub struct PoolSpec {
    /// Minimum total CPU cores of the workers; 0 is no minimum. Only the initial size while
    /// autoscaling is on.
    pub(super) cores: Option<u32>,
    /// Minimum total memory of the workers; 0 is no minimum. Only the initial size while
    /// autoscaling is on.
    pub(super) memory: Option<Memory>,
    /// Minimum total GPUs of the workers. Only the initial size while autoscaling is on.
    pub(super) gpus: Option<u32>,
    /// Label selector that new workers must match. An empty string matches every server.
    #[schemars(with = "Option<String>")]
    pub(super) selector: Option<LabelSelector>,
    /// Label selector that new control planes must match.
    #[schemars(with = "Option<String>")]
    pub(super) control_plane_selector: Option<LabelSelector>,
    /// Run workloads on the control planes too, so that the pool needs no workers.
    pub(super) schedule_on_control_planes: Option<bool>,
    /// Accept up to 5% less than `cores` and `memory`.
    pub(super) accept_less: Option<bool>,
    /// Kubernetes version, such as 1.37.3. A minor version such as 1.37 accepts any patch release.
    #[schemars(extend("type" = ["string", "number", "null"]))]
    pub(super) version: Option<String>,
    /// Number of control planes.
    #[schemars(extend("enum" = [1, 3, 5, null]))]
    pub(super) control_planes: Option<u8>,
    /// Unused address in the control planes' subnet on which keepalived and HAProxy serve the API.
    pub(super) vip: Option<Ipv4Addr>,
    /// VRRP router ID of `vip`. Defaults to the last number of the address.
    #[schemars(range(min = 1))]
    pub(super) vrrp_id: Option<u8>,
    /// `HOST:PORT` of your own TCP load balancer for the API. Excludes `vip`.
    #[schemars(with = "Option<String>")]
    pub(super) endpoint: Option<HostPort>,
    /// Pod network plugin. Cannot be changed after creation.
    pub(super) cni: Option<Cni>,
    /// IPv4 range for pods. Cannot be changed after creation.
    #[schemars(with = "Option<String>")]
    pub(super) pod_cidr: Option<Ipv4Net>,
    /// IPv4 range for Services. Cannot be changed after creation.
    #[schemars(with = "Option<String>")]
    pub(super) service_cidr: Option<Ipv4Net>,
    /// Require the pool name to confirm every server removal.
    pub(super) protected: Option<bool>,
    /// Enforce Pod Security `baseline`, the default seccomp profile and NetworkPolicy.
    pub(super) hardened: Option<bool>,
    /// All roles of the OIDC provider's groups, each as `GROUP=ROLE` or `GROUP=ROLE@NAMESPACE`. An empty
    /// list ends single sign-on.
    #[schemars(with = "Option<Vec<String>>")]
    pub(super) oidc_groups: Option<Vec<pooldeck_model::pool::security::GroupBinding>>,
    /// All add-ons of the pool, with their settings. Others are disabled, except for the CNI. An
    /// empty string restores a setting's default.
    #[schemars(extend("additionalProperties" = {
        "type": ["object", "null"],
        "additionalProperties": {"type": ["string", "number", "boolean", "null"]},
    }))]
    #[schemars(with = "Option<BTreeMap<String, String>>")]
    pub(super) addons: Option<AddonSpecs>,
    pub(super) automation: Option<AutomationUpdate>,
    /// All schedules of the pool, by name. Others are removed, except the one of `pool resize --keep-until`.
    #[schemars(with = "Option<BTreeMap<String, ScheduleSpec>>")]
    pub(super) schedules: Option<BTreeMap<ScheduleName, ScheduleSpec>>,
    /// Gates, pods that drains wait for, and OS patching.
    pub(super) patching: Option<PatchingUpdate>,
    pub(super) backups: Option<BackupSpec>,
    /// Where the pool's keys are, by path such as `addons.nfs`. The empty path is the pool itself.
    #[serde(skip)]
    pub(super) locations: BTreeMap<String, FileLocation>,
}

/// The settings of each add-on, by key.
pub(super) type AddonSpecs = BTreeMap<AddonName, BTreeMap<String, String>>;

impl PoolSpec {
    /// Prefixes `error` with the position of the key at `path`, or else of the pool.
    pub fn locate(&self, path: &str, error: Diagnostic) -> Diagnostic {
        match self.locations.get(path).or_else(|| self.locations.get("")) {
            Some(location) => error.context(location),
            None => error,
        }
    }
}

/// The schedule of encrypted backups.
#[derive(Debug, Clone, Default, Serialize, JsonSchema)]
#[schemars(deny_unknown_fields)]
pub(super) struct BackupSpec {
    /// `false` stops scheduled backups; existing ones are kept.
    pub enabled: Option<bool>,
    /// Absolute directory on the captain's host, or `s3://BUCKET/PREFIX`.
    #[schemars(with = "Option<String>")]
    pub to: Option<BackupLocation>,
    /// age public keys that backups are encrypted to.
    #[schemars(with = "Option<Vec<String>>")]
    pub recipients: Option<Vec<Recipient>>,
    /// Time between backups.
    pub every: Option<Interval>,
    /// Number of backups to keep.
    #[schemars(range(min = 1))]
    pub keep: Option<u32>,
}

impl BackupSpec {
    /// Returns `old` with the given fields applied.
    ///
    /// # Errors
    /// If the resulting schedule is incomplete or invalid.
    pub fn apply(
        &self,
        old: Option<&BackupSettings>,
    ) -> Result<Option<BackupSettings>, Diagnostic> {
        if self.enabled == Some(false) {
            return Ok(None);
        }

        let target = old.map(|old| &old.target);
        let destination = self.to.as_ref().or(target.map(|old| &old.destination));
        let destination = destination.ok_or_else(|| {
            Diagnostic::invalid_input(
                "the pool has no backup destination",
                "set `to`, or `enabled: false`",
            )
        })?;
        let recipients = self
            .recipients
            .as_ref()
            .or(target.map(|old| &old.recipients));
        let every = self.every.map(|every| every.0).or(old.map(|old| old.every));
        let keep = self.keep.or(old.map(|old| old.keep));

        let settings = BackupSettings {
            target: BackupTarget {
                destination: destination.clone(),
                recipients: recipients.cloned().unwrap_or_default(),
            },
            every: every.unwrap_or(BackupSettings::DEFAULT_INTERVAL),
            keep: keep.unwrap_or(BackupSettings::DEFAULT_KEEP),
        };
        settings.validate()?;
        Ok(Some(settings))
    }
}

impl From<Option<&BackupSettings>> for BackupSpec {
    fn from(settings: Option<&BackupSettings>) -> Self {
        Self {
            enabled: Some(settings.is_some()),
            to: settings.map(|settings| settings.target.destination.clone()),
            recipients: settings.map(|settings| settings.target.recipients.clone()),
            every: settings.map(|settings| Interval(settings.every)),
            keep: settings.map(|settings| settings.keep),
        }
    }
}
