//! Describes existing pools as a pools file.

use std::collections::BTreeMap;

use pooldeck_model::{
    Bytes, Capacity, Diagnostic, Endpoint, ErrorKind, Fleet, Observed, Pool, Role,
    pool::{patching::PatchingUpdate, pool_update::AutomationUpdate, schedule::Schedule},
    units::Memory,
};
use pooldeck_planner::plan::procedures::control_planes::CONTROL_PLANES;
use serde_yaml::Value;

use super::{
    changes::running_versions,
    spec::{PoolFile, PoolSpec},
};

impl PoolFile {
    /// Describes every pool of `fleet`. Each pool matches the result, unless its upgrade is
    /// unfinished.
    pub fn export(fleet: &Fleet, observed: &Observed) -> Self {
        let pools = fleet.pools.iter();
        let pools = pools.map(|(name, pool)| (name.clone(), describe(pool, fleet, observed)));
        Self {
            pools: pools.collect(),
        }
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
        mapping.retain(|_, it| !it.is_null());
        mapping.values_mut().for_each(remove_nulls);
    }
}

fn describe(pool: &Pool, fleet: &Fleet, observed: &Observed) -> PoolSpec {
    let desired = pool.desired;
    let actual = if pool.resized_by_schedule {
        desired
    } else {
        pool.capacity()
    };
    // A pool can be below its desired size, for example after `--accept-less`.
    let size = Capacity::new(
        desired.cores.min(actual.cores),
        if actual.memory < desired.memory {
            actual.memory.floor_mib()
        } else {
            desired.memory
        },
    );
    let control_planes = u8::try_from(pool.with_role(Role::ControlPlane).count()).ok();
    let addons = pool.addons.iter().map(|(name, addon)| {
        let mut settings = addon.settings.clone();
        if let Some(definition) = fleet.addons.get(name) {
            // A newer definition may have dropped a setting.
            settings.retain(|key, _| definition.settings.contains_key(key));
        }
        (name.clone(), settings)
    });
    let schedules = pool
        .schedules
        .iter()
        .filter(|(name, _)| !Schedule::is_kept_resize(name.as_str()));
    let schedules: BTreeMap<_, _> = schedules
        .map(|(name, schedule)| (name.clone(), schedule.into()))
        .collect();
    let newest = running_versions(pool, observed).pop_last();
    let mut spec = PoolSpec {
        cores: Some(size.cores).filter(|it| *it > 0),
        memory: Some(size.memory).filter(|it| *it > Bytes(0)).map(Memory),
        gpus: Some(desired.gpus.min(actual.gpus)).filter(|it| *it > 0),
        selector: Some(pool.scheduling.selector.clone()).filter(|it| !it.is_empty()),
        control_plane_selector: Some(pool.scheduling.control_plane_selector.clone())
            .filter(|it| !it.is_empty()),
        schedule_on_control_planes: pool.scheduling.schedule_on_control_planes.then_some(true),
        version: newest.map(|it| it.to_string()),
        control_planes: control_planes.filter(|it| CONTROL_PLANES.contains(it)),
        cni: Some(pool.cni),
        pod_cidr: Some(pool.pod_cidr.trunc()),
        service_cidr: Some(pool.service_cidr.trunc()),
        protected: Some(pool.protected),
        hardened: pool.security.hardened.then_some(true),
        oidc_groups: pool
            .security
            .oidc
            .as_ref()
            .map(|oidc| oidc.groups.iter().cloned().collect()),
        addons: Some(addons.collect()),
        automation: Some(AutomationUpdate {
            min_gpus: Some(pool.automation.min.gpus).filter(|it| *it > 0),
            max_gpus: Some(pool.automation.max.gpus).filter(|it| *it > 0),
            ..AutomationUpdate::between(None, pool.automation)
        }),
        schedules: Some(schedules).filter(|schedules| !schedules.is_empty()),
        patching: Some(PatchingUpdate::to(&pool.patching)),
        backups: Some(pool.backups.as_ref().into()),
        ..PoolSpec::default()
    };
    match &pool.endpoint {
        Endpoint::Vip { address, router_id } => {
            (spec.vip, spec.vrrp_id) = (Some(*address), Some(*router_id));
        }
        Endpoint::External(endpoint) => spec.endpoint = Some(endpoint.clone()),
        Endpoint::Hosts | Endpoint::Direct(_) => (),
    }
    spec
}
