//! The format of the pools file. Doc comments on fields are the descriptions in its JSON Schema.

use std::{borrow::Cow, collections::BTreeMap, net::Ipv4Addr};

use ipnet::Ipv4Net;
use jiff::SignedDuration;
use schemars::{JsonSchema, Schema, SchemaGenerator, generate::SchemaSettings, json_schema};
use serde::{Serialize, Serializer};

use crate::model::{
    AutomationMode, AutomationSettings, BackupLocation, BackupSettings, BackupTarget, Bytes,
    Capacity, Cni, Diagnostic, FileLocation, HostPort, PoolName, Recipient, addon::AddonName,
};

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
    /// All add-ons of the pool, with their settings. Others are disabled, except for the CNI. An
    /// empty string restores a setting's default.
    #[schemars(extend("additionalProperties" = {
        "type": ["object", "null"],
        "additionalProperties": {"type": ["string", "number", "boolean", "null"]},
    }))]
    #[schemars(with = "Option<BTreeMap<String, String>>")]
    pub(super) addons: Option<AddonSpecs>,
    pub(super) automation: Option<AutomationSpec>,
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

/// Auto-heal, autoscaling and certificate renewal, as in `pooldeck pool set`.
#[derive(Debug, Clone, Copy, Serialize, JsonSchema)]
#[schemars(deny_unknown_fields)]
pub(super) struct AutomationSpec {
    /// Repair or replace NotReady workers.
    pub auto_heal: Option<AutomationMode>,
    /// Grace period before a NotReady worker is healed.
    pub heal_after: Option<Interval>,
    /// Add and remove workers as pod requests change.
    pub autoscale: Option<AutomationMode>,
    /// Fewest worker cores that autoscaling keeps.
    pub min_cores: Option<u32>,
    /// Most worker cores that autoscaling grows to; 0 is unlimited.
    pub max_cores: Option<u32>,
    /// Least worker memory that autoscaling keeps.
    pub min_memory: Option<Memory>,
    /// Most worker memory that autoscaling grows to; 0 is unlimited.
    pub max_memory: Option<Memory>,
    /// Percentage of CPU and memory to keep unrequested.
    #[schemars(range(max = 80))]
    pub headroom: Option<u8>,
    /// Consider removing workers whose requests are below this percentage; 0 never shrinks.
    #[schemars(range(max = 100))]
    pub scale_down_utilization: Option<u8>,
    /// How long a worker must be underused before it is removed.
    pub scale_down_unneeded_time: Option<Interval>,
    /// How long after adding a worker none is removed.
    pub scale_down_delay_after_add: Option<Interval>,
    /// Renew certificates 30 days before they expire.
    pub renew_certs: Option<AutomationMode>,
    /// The pool with the higher priority gets the last spare.
    pub priority: Option<i32>,
}

impl AutomationSpec {
    /// Returns `old` with the given fields applied. The result is not validated.
    pub fn apply(&self, old: AutomationSettings) -> AutomationSettings {
        let limit = |cores: Option<u32>, memory: Option<Memory>, old: Capacity| {
            let memory = memory.map_or(old.memory, |it| it.0);
            Capacity::new(cores.unwrap_or(old.cores), memory)
        };
        let time = |new: Option<Interval>, old| new.map_or(old, |it| it.0);
        AutomationSettings {
            auto_heal: self.auto_heal.unwrap_or(old.auto_heal),
            heal_after: time(self.heal_after, old.heal_after),
            autoscale: self.autoscale.unwrap_or(old.autoscale),
            min: limit(self.min_cores, self.min_memory, old.min),
            max: limit(self.max_cores, self.max_memory, old.max),
            headroom: self.headroom.unwrap_or(old.headroom),
            scale_down_utilization: self
                .scale_down_utilization
                .unwrap_or(old.scale_down_utilization),
            scale_down_unneeded_time: time(
                self.scale_down_unneeded_time,
                old.scale_down_unneeded_time,
            ),
            scale_down_delay_after_add: time(
                self.scale_down_delay_after_add,
                old.scale_down_delay_after_add,
            ),
            renew_certs: self.renew_certs.unwrap_or(old.renew_certs),
            priority: self.priority.unwrap_or(old.priority),
        }
    }
}

impl From<AutomationSettings> for AutomationSpec {
    fn from(it: AutomationSettings) -> Self {
        Self {
            auto_heal: Some(it.auto_heal),
            heal_after: Some(Interval(it.heal_after)),
            autoscale: Some(it.autoscale),
            min_cores: Some(it.min.cores),
            max_cores: Some(it.max.cores),
            min_memory: Some(Memory(it.min.memory)),
            max_memory: Some(Memory(it.max.memory)),
            headroom: Some(it.headroom),
            scale_down_utilization: Some(it.scale_down_utilization),
            scale_down_unneeded_time: Some(Interval(it.scale_down_unneeded_time)),
            scale_down_delay_after_add: Some(Interval(it.scale_down_delay_after_add)),
            renew_certs: Some(it.renew_certs),
            priority: Some(it.priority),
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
        let target = old.map(|it| &it.target);
        let destination = self.to.as_ref().or(target.map(|it| &it.destination));
        let destination = destination.ok_or_else(|| {
            Diagnostic::invalid_input(
                "the pool has no backup destination",
                "set `to`, or `enabled: false`",
            )
        })?;
        let recipients = self.recipients.as_ref().or(target.map(|it| &it.recipients));
        let every = self.every.map(|it| it.0).or(old.map(|it| it.every));
        let keep = self.keep.or(old.map(|it| it.keep));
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
            to: settings.map(|it| it.target.destination.clone()),
            recipients: settings.map(|it| it.target.recipients.clone()),
            every: settings.map(|it| Interval(it.every)),
            keep: settings.map(|it| it.keep),
        }
    }
}

/// An amount of memory, written with its unit.
#[derive(Debug, Clone, Copy)]
pub(super) struct Memory(pub Bytes);

impl Serialize for Memory {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self.0 {
            Bytes(0) => serializer.serialize_u8(0),
            bytes => serializer.serialize_str(&bytes.exact()),
        }
    }
}

impl JsonSchema for Memory {
    fn schema_name() -> Cow<'static, str> {
        "Memory".into()
    }

    fn json_schema(_: &mut SchemaGenerator) -> Schema {
        json_schema!({
            "description": "A number and a unit, such as 192GiB or 200GB, or 0.",
            "anyOf": [
                {"type": "string", "pattern": "^(0|[0-9.]+ ?([KMGT]i|[kKMGT])B?)$"},
                {"const": 0},
            ],
        })
    }
}

/// A duration, written as `90s` or `1h 30m`.
#[derive(Debug, Clone, Copy)]
pub(super) struct Interval(pub SignedDuration);

impl Serialize for Interval {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&format!("{:#}", self.0))
    }
}

impl JsonSchema for Interval {
    fn schema_name() -> Cow<'static, str> {
        "Duration".into()
    }

    fn json_schema(_: &mut SchemaGenerator) -> Schema {
        json_schema!({
            "description": "A number and a unit, such as 90s, 5m or 2h.",
            "type": "string",
        })
    }
}
