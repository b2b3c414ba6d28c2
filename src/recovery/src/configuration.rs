//! The part of a state backup that is encrypted with the [`RecoveryKey`].
//!
//! These records select code to run, hosts to connect to and the recipients of backups, and they
//! describe every pool. A server that holds the backup must neither read nor change them.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    sync::Arc,
};

use jiff::Timestamp;
use pooldeck_model::{
    FleetSettings, MachineId, PendingCleanup, Pool, PoolName, Server, ServerName,
    addon::AddonCatalog,
    auth::{
        access::GrantRecord,
        quota::Quota,
        tenancy::{Scope, Tenancy},
        token::Token,
    },
    fleet::data_record::DataRecord,
    host::{
        hardware_id::HardwareId,
        power::{PowerAction, PoweredOff},
        proxmox::ProxmoxSettings,
        vm::{Vm, VmPhase},
    },
    name::{ScheduleName, TokenName},
    pool::{
        schedule::Schedule,
        security::PoolSecurity,
        settings::PoolSettings,
        target::{Adjustment, AdjustmentKind},
    },
    text::json_bytes,
};
use pooldeck_state::store::{Revision, record::ServerRecord, snapshot::Snapshot};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::json;

use super::{Evidence, RecoveryKey, saved_pool::SavedPool};

/// The records that no server or cluster can report.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Configuration {
    pub settings: FleetSettings,
    pub addons: Arc<AddonCatalog>,
    pub vms: BTreeMap<ServerName, Vm>,
    pub tenancies: BTreeMap<ServerName, Tenancy>,
    pub pools: BTreeMap<PoolName, PoolConfiguration>,
    /// `None` in a backup from before store format 16.
    #[serde(default)]
    pub tokens: Option<BTreeMap<TokenName, Token>>,
    /// `None` in a backup from before store format 22, until it is decrypted. It stays so if that has
    /// no tokens either.
    #[serde(default)]
    pub quotas: Option<BTreeMap<String, Quota>>,
    #[serde(default)]
    pub servers: BTreeMap<ServerName, ServerHistory>,
    #[serde(default)]
    pub kubeconfigs: BTreeMap<PoolName, Timestamp>,
    #[serde(default)]
    pub grants: BTreeMap<String, GrantRecord>,
    /// Only for servers that are down during a recovery. The others show whether they need a cleanup.
    #[serde(default)]
    pub pending_cleanups: BTreeMap<ServerName, PendingCleanup>,
    /// Whether the captain had notification settings. The file itself has secrets, and is not saved.
    #[serde(default)]
    pub notifies: bool,
}

/// The fields of a [`ServerRecord`] that a server cannot report, at least while it is down.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServerHistory {
    machine: Option<MachineId>,
    hardware: HardwareId,
    previous_pool: Option<PoolName>,
    #[serde(default = "DataRecord::unprobed")]
    data: DataRecord,
    last_power_change: Option<(PowerAction, Timestamp)>,
    updates_due: Option<Timestamp>,
    update_failed: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    powered_off: Option<PoweredOff>,
}

impl ServerHistory {
    fn of(record: &ServerRecord) -> Self {
        Self {
            machine: record.machine.clone(),
            hardware: record.hardware.clone(),
            previous_pool: record.previous_pool.clone(),
            // The cluster reports its volumes again, and they would make the backup large.
            data: DataRecord {
                held: record.data.replicas(),
                ..record.data.clone()
            },
            last_power_change: record.last_power_change,
            updates_due: record.updates_due,
            update_failed: record.update_failed,
            powered_off: record.powered_off,
        }
    }

    /// Completes a recovered record, unless another machine now has the server's name.
    pub(super) fn apply_to(self, record: &mut ServerRecord) {
        if record.machine.is_none() || record.machine == self.machine {
            // A destructuring assignment to `record`, so that no field of `self` can be forgotten.
            Self {
                machine: record.machine,
                hardware: record.hardware,
                previous_pool: record.previous_pool,
                data: record.data,
                last_power_change: record.last_power_change,
                updates_due: record.updates_due,
                update_failed: record.update_failed,
                powered_off: record.powered_off,
            } = self;
        }
    }
}

/// The fields of a [`Pool`] that `pool set` changes, and its security settings and schedules.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PoolConfiguration {
    #[serde(flatten, serialize_with = "with_patching")]
    settings: PoolSettings,
    #[serde(default)]
    security: PoolSecurity,
    #[serde(default, deserialize_with = "valid_schedules")]
    schedules: BTreeMap<ScheduleName, Schedule>,
    #[serde(default)]
    adjustment: Option<Adjustment>,
    /// Set instead of `adjustment` in a backup from before store format 24.
    #[serde(default, skip_serializing)]
    resized_by_schedule: bool,
}

/// Also writes the default patching settings, without which release 0.2.0 cannot read a backup.
fn with_patching<S: Serializer>(settings: &PoolSettings, serializer: S) -> Result<S::Ok, S::Error> {
    let mut fields = json!(settings);
    fields["patching"] = json!(settings.patching);
    fields.serialize(serializer)
}

/// Omits the schedules that are out of bounds. A backup from before store format 22 can have some, and
/// they must not cost the rest of the configuration.
fn valid_schedules<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<BTreeMap<ScheduleName, Schedule>, D::Error> {
    let stored = BTreeMap::<ScheduleName, serde_json::Value>::deserialize(deserializer)?;
    Ok(stored
        .into_iter()
        .filter_map(|(name, value)| Some((name, Schedule::deserialize(value).ok()?)))
        .collect())
}

/// A [`Configuration`], and the store revision and time at which it was saved.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct SavedConfiguration {
    pub revision: Revision,
    pub at: Timestamp,
    pub configuration: Configuration,
    /// The state of every pool, which only the captain can have written. `None` in a backup from before
    /// store format 17.
    #[serde(default)]
    pub pools: Option<Vec<SavedPool>>,
}

impl Configuration {
    pub(super) fn of(snapshot: &Snapshot) -> Self {
        let fleet = &snapshot.fleet;

        // Notification settings that an earlier recovery lost are still expected back.
        let notifies = snapshot
            .captain
            .as_ref()
            .is_some_and(|captain| captain.notifies)
            || snapshot
                .recovered
                .as_ref()
                .is_some_and(|record| record.lost_notifications);

        Self {
            settings: fleet.settings,
            addons: fleet.addons.clone(),
            vms: snapshot.vms.clone(),
            tenancies: fleet.tenancies.clone(),
            tokens: Some(snapshot.tokens.clone()),
            quotas: Some(fleet.quotas.clone()),
            servers: snapshot
                .records
                .iter()
                .map(|(name, record)| (name.clone(), ServerHistory::of(record)))
                .collect(),
            kubeconfigs: snapshot.kubeconfigs.clone(),
            grants: snapshot.grants.clone(),
            pending_cleanups: fleet.pending_cleanups.clone(),
            notifies,
            pools: fleet
                .pools
                .iter()
                .map(|(name, pool)| (name.clone(), PoolConfiguration::of(pool)))
                .collect(),
        }
    }

    /// Returns the quotas that are restored: those that a restored token or restriction keeps.
    pub fn lasting_quotas(&self) -> Vec<Quota> {
        let tokens = self.tokens.iter().flat_map(BTreeMap::values);
        let token_scopes: Vec<_> = tokens.filter_map(Scope::of).collect();

        let mut lasting = Vec::new();
        for quota in self.quotas.iter().flat_map(BTreeMap::values) {
            let revoked = !token_scopes.contains(&quota.scope);
            let mut tenancies = self.tenancies.values();
            if !revoked || tenancies.any(|tenancy| tenancy.scopes.contains(&quota.scope)) {
                lasting.push(Quota {
                    revoked,
                    ..quota.clone()
                });
            }
        }
        lasting
    }

    /// Derives the quotas of a backup that has them only in its tokens, as the store's upgrade does.
    fn derive_missing_quotas(&mut self) {
        if self.quotas.is_none()
            && let Some(tokens) = &self.tokens
        {
            // Of several quotas for one scope, the last wins.
            let mut oldest_first: Vec<_> = tokens.values().collect();
            oldest_first.sort_by_key(|token| token.created);
            let quotas = oldest_first.into_iter().filter_map(Quota::set_by);
            self.quotas = Some(quotas.map(|quota| (quota.scope.id(), quota)).collect());
        }
    }

    /// Returns the VMs whose records are restored. Any other VM may have left its phase since the
    /// backup, and continuing that phase could change or delete a VM that is in use.
    pub fn ready_vms(&self) -> impl Iterator<Item = (&ServerName, &Vm)> {
        self.vms.iter().filter(|(_, vm)| vm.phase == VmPhase::Ready)
    }

    /// Returns the ready VMs as servers, with their pinned host keys.
    pub fn vm_servers(&self, proxmox: &ProxmoxSettings) -> impl Iterator<Item = Server> {
        self.ready_vms()
            .filter_map(|(_, vm)| Some(proxmox.server(&vm.spec, vm.connection.as_ref()?)))
    }
}

impl PoolConfiguration {
    fn of(pool: &Pool) -> Self {
        Self {
            settings: pool.settings.clone(),
            security: pool.security.clone(),
            schedules: pool.schedules.clone(),
            adjustment: pool.adjustment.clone(),
            resized_by_schedule: false,
        }
    }

    /// Overwrites the settings of a rebuilt pool.
    pub(super) fn apply_to(self, pool: &mut Pool) {
        let resized_by_schedule;

        // A destructuring assignment to `pool`, so that no field of `self` can be forgotten.
        Self {
            settings: pool.settings,
            security: pool.security,
            schedules: pool.schedules,
            adjustment: pool.adjustment,
            resized_by_schedule,
        } = self;

        if resized_by_schedule {
            pool.adjustment = Some(Adjustment {
                kind: AdjustmentKind::Scheduled,
                base: pool.desired,
                added_by_schedule: BTreeSet::new(),
            });
        }
    }
}

impl SavedConfiguration {
    /// Returns the value of [`super::BackupFile::configuration`].
    pub(super) fn encrypt(&self, snapshot: &Snapshot, key: &RecoveryKey) -> io::Result<String> {
        key.encrypt(&snapshot.fleet.id, &serde_json::to_vec(self)?)
    }

    /// Returns the newest configuration in any pool's backup that one of `keys` decrypts, and that key.
    pub fn newest<'a>(
        evidence: &Evidence,
        keys: &'a [RecoveryKey],
    ) -> Option<(Self, &'a RecoveryKey)> {
        let files = || evidence.backups.values().map(|backup| &backup.file);
        let current = files()
            .filter_map(|file| Self::decrypt(file.configuration.as_ref()?, evidence, keys))
            .max_by_key(|(saved, _)| saved.revision);
        if current.is_some() {
            return current;
        }

        // Fall back to the configuration of an earlier store, which was recovered without its key.
        let (mut saved, key) = files()
            .filter_map(|file| Self::decrypt(file.undecrypted.as_ref()?, evidence, keys))
            .max_by_key(|(saved, _)| saved.revision)?;
        // Nobody could revoke these tokens in the store that replaced theirs.
        saved.configuration.tokens = None;
        // That store has changed the pools since.
        saved.pools = None;
        Some((saved, key))
    }

    /// Decrypts and parses `text` with the first of `keys` that can, and also returns that key.
    fn decrypt<'a>(
        text: &str,
        evidence: &Evidence,
        keys: &'a [RecoveryKey],
    ) -> Option<(Self, &'a RecoveryKey)> {
        keys.iter().find_map(|key| {
            let plain = key.decrypt(&evidence.fleet, text)?;
            let mut saved = json_bytes::parse::<Self>(&plain).ok()?;
            saved.configuration.derive_missing_quotas();
            Some((saved, key))
        })
    }
}

#[cfg(test)]
mod tests {
    use pooldeck_model::{AutomationSettings, pool::patching::PatchingSettings};
    use pooldeck_state::store::memory::MemoryStore;

    use super::*;

    #[test]
    fn default_patching_settings_are_written() {
        let stored = json!({"protected": true, "automation": AutomationSettings::default()});
        let pool = PoolConfiguration::deserialize(stored).unwrap();
        assert_eq!(json!(pool)["patching"], json!(PatchingSettings::default()));
    }

    #[test]
    fn configuration_of_format_21_keeps_its_quotas_and_valid_schedules() {
        let schedule = |until: &str| Schedule {
            until: until.parse().ok(),
            ..Schedule::default()
        };
        let snapshot = Snapshot::empty(&MemoryStore::new().unwrap());
        let mut old = json!(Configuration::of(&snapshot));
        old.as_object_mut().unwrap().remove("quotas");
        old["tokens"]["team"] = json!({
            "name": "team", "role": "operator", "pools": ["web"], "quota": {"cores": 64, "memory": 0},
            "expires": "2027-01-01T00:00:00Z", "sha256": "",
        });
        old["pools"]["web"] = json!({
            "protected": true,
            "automation": AutomationSettings::default(),
            "patching": PatchingSettings::default(),
            "schedules": {
                "soon": schedule("2027-01-01T00:00:00Z"),
                "far": schedule("9999-01-01T00:00:00Z"),
            },
        });

        let mut configuration = Configuration::deserialize(old).unwrap();
        configuration.derive_missing_quotas();

        assert_eq!(configuration.lasting_quotas()[0].limit.cores, 64);
        let schedules = &configuration.pools["web"].schedules;
        assert!(schedules.len() == 1 && schedules.contains_key("soon"));
    }
}
