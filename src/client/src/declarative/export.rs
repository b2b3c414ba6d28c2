//! Describes existing pools as a pools file.

use std::collections::BTreeMap;

use pooldeck_model::{
    Capacity, Diagnostic, Endpoint, ErrorKind, Fleet, Observed, Pool, Role,
    pool::{patching::PatchingUpdate, pool_update::AutomationUpdate, schedule::Schedule},
    units::Memory,
};
use pooldeck_planner::plan::procedures::control_planes::CONTROL_PLANES;
use serde_yaml::Value;

use super::{
    changes::running_versions,
    spec::{AddonSpecs, PoolFile, PoolSpec},
};

impl PoolFile {
    /// Describes every pool of `fleet`. Each pool matches the result, unless its upgrade is
    /// unfinished.
    pub fn export(fleet: &Fleet, observed: &Observed) -> Self {
        let pools = fleet
            .pools
            .iter()
            .map(|(name, pool)| (name.clone(), describe(pool, fleet, observed)))
            .collect();
        Self { pools }
    }

    /// Returns the document without the omitted fields, for writing as YAML or JSON.
    pub fn to_value(&self) -> Result<Value, Diagnostic> {
        let mut value = serde_yaml::to_value(self).map_err(write_error)?;
        remove_nulls(&mut value);
        Ok(value)
    }

    /// Renders [`Self::to_value`] as YAML, without a final newline.
    pub fn to_yaml(&self) -> Result<String, Diagnostic> {
        let text = serde_yaml::to_string(&self.to_value()?).map_err(write_error)?;
        // Ansible and other YAML 1.1 tools would read a bare `off` as false.
        Ok(text.replace(": off\n", ": 'off'\n").trim_end().to_owned())
    }
}

fn write_error(error: serde_yaml::Error) -> Diagnostic {
    Diagnostic::new(ErrorKind::Internal, "failed to write the pools").with_cause(error)
}

fn remove_nulls(value: &mut Value) {
    if let Value::Mapping(mapping) = value {
        mapping.retain(|_, field| !field.is_null());
        mapping.values_mut().for_each(remove_nulls);
    }
}

/// Returns the desired size, lowered to the actual one so that applying it does not grow the pool.
fn exported_size(pool: &Pool) -> Capacity {
    if pool.is_resized_by_schedule() {
        return pool.desired.minimum();
    }
    let desired = pool
        .desired
        .with_amounts_of(pool.base_size().minimum())
        .minimum();

    // A pool can be below its desired size, for example after `--accept-less`.
    let actual = pool.installed_capacity();
    let memory = if actual.memory < desired.memory {
        actual.memory.floor_mib()
    } else {
        desired.memory
    };
    Capacity::new(desired.cores.min(actual.cores), memory).with_gpus(desired.gpus.min(actual.gpus))
}

fn exported_addons(pool: &Pool, fleet: &Fleet) -> AddonSpecs {
    let mut addons = AddonSpecs::new();
    for (name, addon) in &pool.addons {
        let mut settings = addon.settings.clone();
        if let Some(definition) = fleet.addons.get(name) {
            // A newer definition may have dropped a setting.
            settings.retain(|key, _| definition.settings.contains_key(key));
        }
        addons.insert(name.clone(), settings);
    }
    addons
}

/// Returns `None` for a zero or `false`, so that the file omits the field.
fn unless_default<T: Default + PartialEq>(value: T) -> Option<T> {
    (value != T::default()).then_some(value)
}

/// Describes one pool, omitting unset values and a number of control planes that a file cannot have.
fn describe(pool: &Pool, fleet: &Fleet, observed: &Observed) -> PoolSpec {
    let size = exported_size(pool);
    let control_planes = u8::try_from(pool.with_role(Role::ControlPlane).count()).ok();
    let schedules: BTreeMap<_, _> = pool
        .schedules
        .iter()
        .filter(|(name, _)| !Schedule::is_kept_resize(name.as_str()))
        .map(|(name, schedule)| (name.clone(), schedule.into()))
        .collect();
    let newest = running_versions(pool, observed).pop_last();

    let mut spec = PoolSpec {
        cores: unless_default(size.cores),
        memory: unless_default(size.memory).map(Memory),
        gpus: unless_default(size.gpus),
        selector: Some(pool.scheduling.selector.clone()).filter(|selector| !selector.is_empty()),
        control_plane_selector: Some(pool.scheduling.control_plane_selector.clone())
            .filter(|selector| !selector.is_empty()),
        schedule_on_control_planes: unless_default(pool.scheduling.schedule_on_control_planes),
        version: newest.map(|version| version.to_string()),
        control_planes: control_planes.filter(|count| CONTROL_PLANES.contains(count)),
        cni: Some(pool.cni),
        pod_cidr: Some(pool.pod_cidr.trunc()),
        service_cidr: Some(pool.service_cidr.trunc()),
        protected: Some(pool.settings.protected),
        hardened: unless_default(pool.security.hardened),
        oidc_groups: pool
            .security
            .oidc
            .as_ref()
            .map(|oidc| oidc.groups.iter().cloned().collect()),
        addons: Some(exported_addons(pool, fleet)),
        automation: Some(AutomationUpdate {
            min_gpus: unless_default(pool.settings.automation.min.gpus),
            max_gpus: unless_default(pool.settings.automation.max.gpus),
            ..AutomationUpdate::between(None, pool.settings.automation)
        }),
        schedules: Some(schedules).filter(|schedules| !schedules.is_empty()),
        patching: Some(PatchingUpdate::to(&pool.settings.patching)),
        backups: Some(pool.settings.backups.as_ref().into()),
        ..PoolSpec::default()
    };

    match &pool.endpoint {
        Endpoint::Vip { address, router_id } => {
            spec.vip = Some(*address);
            spec.vrrp_id = Some(*router_id);
        }
        Endpoint::External(endpoint) => spec.endpoint = Some(endpoint.clone()),
        Endpoint::Hosts | Endpoint::Direct(_) => (),
    }
    spec
}
