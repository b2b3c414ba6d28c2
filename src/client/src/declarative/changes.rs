//! Compares one pool with its description, and lists the changes in the order of execution.

use std::collections::BTreeMap;
use std::{collections::BTreeSet, fmt::Display};

use pooldeck_model::{
    AutomationMode, AutomationSettings, Capacity, Diagnostic, Endpoint, ErrorKind, Fleet, Observed,
    Pool, PoolName, PoolUpdate, Role, SizeChange,
    addon::{AddonName, Assignment, Capability, InstalledAddon},
    hint,
    name::ScheduleName,
    pool::{
        labels::{LabelSelector, PoolScheduling},
        patching::PatchingUpdate,
        pool_update::{AutomationUpdate, BackupUpdate},
        release,
        schedule::Schedule,
    },
    suggest,
};
use pooldeck_planner::{
    ops::{
        Create, DisableAddons, EnableAddons, Reconfigure, Request, Resize, ResizeControlPlanes,
        SetEndpoint, SetScheduling, Upgrade,
    },
    plan::{
        addons::AddonSelection, procedures::endpoint::EndpointRequest,
        sizing::workers::near_match_floor,
    },
};
use schemars::JsonSchema;
use semver::Version;
use serde::Serialize;
use serde_json::Value;

use super::{
    PoolDiff,
    spec::{BackupSpec, PoolSpec},
};

/// One run or settings command that brings a pool closer to its description.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Change {
    /// What the change is about. A pool has at most one change of each kind.
    pub kind: ChangeKind,
    pub differences: Vec<Difference>,
    pub effect: Effect,
}

/// What a change is about.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum ChangeKind {
    Create,
    Selectors,
    Scheduling,
    Endpoint,
    AddControlPlanes,
    RemoveControlPlanes,
    Upgrade,
    Grow,
    Shrink,
    EnableAddons,
    DisableAddons,
    Security,
    Automation,
    Schedules,
    Patching,
    Backups,
    Protection,
}

impl ChangeKind {
    /// Returns whether servers become spares, which other pools can then use.
    pub const fn releases_servers(self) -> bool {
        matches!(self, Self::Shrink | Self::RemoveControlPlanes)
    }
}

/// How a change is made.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Effect {
    Run(Box<Request>),
    Update(Box<PoolUpdate>),
}

/// A field whose value differs from the file.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, JsonSchema)]
pub struct Difference {
    /// Path within the pool, such as `automation.max_cores`.
    pub field: String,
    /// `null` if the field is added.
    pub current: Option<String>,
    /// `null` if the field is removed.
    pub desired: Option<String>,
}

impl Difference {
    /// Returns the settings of `pool set` whose values differ between `current` and `desired`.
    pub fn of_settings(current: &Pool, desired: &Pool) -> Vec<Self> {
        let both = [current, desired];
        let general = both.map(|it| {
            serde_json::json!({
                "env": it.env,
                "protected": it.protected,
                "usage_label": it.usage_label().to_string(),
                "selector": Some(&it.scheduling.selector).filter(|it| !it.is_empty()),
                "control_plane_selector": Some(&it.scheduling.control_plane_selector).filter(|it| !it.is_empty()),
            })
        });
        let automation = both.map(|it| AutomationUpdate::between(None, it.automation));
        let patching = both.map(|it| PatchingUpdate::to(&it.patching));
        let backups = both.map(|it| BackupSpec::from(it.backups.as_ref()));
        [
            differing_fields("pool", &general),
            differing_fields("automation", &automation),
            differing_fields("patching", &patching),
            differing_fields("backups", &backups),
            Self::of_schedules(&current.schedules, &desired.schedules),
        ]
        .concat()
    }

    fn of_schedules(
        current: &BTreeMap<ScheduleName, Schedule>,
        desired: &BTreeMap<ScheduleName, Schedule>,
    ) -> Vec<Self> {
        let names: BTreeSet<_> = current.keys().chain(desired.keys()).collect();
        let changed = names
            .into_iter()
            .filter(|name| current.get(*name) != desired.get(*name));
        let difference = |name| Self {
            field: format!("schedules.{name}"),
            current: current.get(name).map(Schedule::describe),
            desired: desired.get(name).map(Schedule::describe),
        };
        changed.map(difference).collect()
    }

    fn changed(field: impl Into<String>, current: impl Display, desired: impl Display) -> Self {
        Self {
            current: Some(current.to_string()),
            ..Self::added(field, desired)
        }
    }

    /// Returns the difference in `cores` or `memory`. A `desired` of zero is shown as `any`.
    fn minimum<T: Display + Default + PartialEq + Copy>(
        field: &str,
        actual: T,
        desired: T,
    ) -> Self {
        if desired == T::default() {
            return Self::changed(field, actual, "any");
        }
        Self::changed(field, actual, desired)
    }

    fn added(field: impl Into<String>, desired: impl Display) -> Self {
        Self {
            field: field.into(),
            current: None,
            desired: Some(desired.to_string()),
        }
    }
}

impl PoolSpec {
    /// Compares the pool `name` with this description. Runs are not considered; see
    /// [`diff`](super::diff()).
    pub fn compare(&self, name: &PoolName, fleet: &Fleet, observed: &Observed) -> PoolDiff {
        let mut comparison = Comparison {
            spec: self,
            fleet,
            observed,
            diff: PoolDiff::new(name.clone()),
        };
        let pool = fleet.pools.get(name);
        match pool {
            None => {
                comparison.create();
                comparison.patching(None);
            }
            Some(pool) => {
                comparison.immutable(pool);
                comparison.selectors(pool);
                // Gates must be in effect for the runs that follow.
                comparison.patching(Some(pool));
                comparison.schedule_on_control_planes(pool, true);
                comparison.endpoint(pool);
                comparison.control_planes(pool);
                comparison.version(pool);
                comparison.size(pool);
                comparison.schedule_on_control_planes(pool, false);
                // A hardened pool needs its add-on for NetworkPolicy, so that comes first and goes last.
                comparison.security(pool, false);
                comparison.addons(pool);
                comparison.security(pool, true);
            }
        }
        comparison.protection(pool);
        comparison.backups(pool);
        comparison.automation(pool);
        comparison.schedules(pool);
        comparison.diff
    }

    fn endpoint_request(&self) -> EndpointRequest {
        EndpointRequest {
            vip: self.vip,
            vrrp_id: self.vrrp_id,
            endpoint: self.endpoint.clone(),
        }
    }

    fn security_request(&self) -> pooldeck_model::pool::security::SecurityRequest {
        pooldeck_model::pool::security::SecurityRequest {
            hardened: self.hardened,
            oidc_groups: self
                .oidc_groups
                .as_ref()
                .map(|groups| groups.iter().map(ToString::to_string).collect()),
        }
    }

    /// Returns the size, with an omitted dimension taken from `other`.
    fn size_or(&self, other: Capacity) -> Capacity {
        let memory = self.memory.map_or(other.memory, |it| it.0);
        Capacity::new(self.cores.unwrap_or(other.cores), memory)
            .with_gpus(self.gpus.unwrap_or(other.gpus))
    }

    fn automation_over(&self, old: AutomationSettings) -> AutomationSettings {
        self.automation.map_or(old, |it| it.apply(old))
    }

    /// Returns the settings that the file gives for the add-ons in `names`.
    fn assignments(&self, names: &[AddonName]) -> Vec<Assignment> {
        let addons = self.addons.iter().flatten();
        let addons = addons.filter(|(name, _)| names.contains(name));
        let assignments = addons.flat_map(|(name, settings)| {
            settings.iter().map(|(key, value)| Assignment {
                addon: Some(name.clone()),
                key: key.clone(),
                value: value.clone(),
            })
        });
        assignments.collect()
    }
}

/// Collects the differences between one pool and its description in `diff`.
struct Comparison<'a> {
    spec: &'a PoolSpec,
    fleet: &'a Fleet,
    observed: &'a Observed,
    diff: PoolDiff,
}

impl Comparison<'_> {
    fn run(&mut self, kind: ChangeKind, differences: Vec<Difference>, request: impl Into<Request>) {
        self.push(kind, differences, Effect::Run(Box::new(request.into())));
    }

    /// Adds a change, unless `differences` is empty.
    fn push(&mut self, kind: ChangeKind, differences: Vec<Difference>, effect: Effect) {
        if !differences.is_empty() {
            self.diff.changes.push(Change {
                kind,
                differences,
                effect,
            });
        }
    }

    /// Adds an error, prefixed with the position of the key at `path` in the file.
    fn reject(&mut self, path: &str, error: Diagnostic) {
        self.diff.errors.push(self.spec.locate(path, error));
    }

    fn create(&mut self) {
        let spec = self.spec;
        let limits = spec.automation_over(AutomationSettings::default());
        let desired = if limits.autoscale == AutomationMode::Off {
            spec.size_or(Capacity::default())
        } else {
            spec.size_or(limits.min)
        };
        let scheduling = PoolScheduling {
            selector: spec.selector.clone().unwrap_or_default(),
            control_plane_selector: spec.control_plane_selector.clone().unwrap_or_default(),
            schedule_on_control_planes: spec.schedule_on_control_planes == Some(true),
        };
        if desired == Capacity::default() && !scheduling.schedule_on_control_planes {
            let message = format!("pool \"{}\" does not exist and has no size", self.diff.pool);
            let error = Diagnostic::invalid_input(message, "set `cores` or `memory` to create it");
            return self.reject("", error);
        }
        let addons: Vec<_> = spec
            .addons
            .iter()
            .flat_map(|it| it.keys().cloned())
            .collect();
        let create = Create {
            pool: self.diff.pool.clone(),
            desired,
            fit: None,
            scheduling,
            control_planes: spec.control_planes.unwrap_or(1),
            control_plane_servers: BTreeSet::new(),
            version: spec.version.clone(),
            servers: BTreeSet::new(),
            pod_cidr: spec.pod_cidr,
            only: pooldeck_model::pool::labels::LabelSelector::default(),
            service_cidr: spec.service_cidr,
            cni: spec.cni.unwrap_or_default(),
            endpoint: spec.endpoint_request(),
            addons: AddonSelection {
                set: spec.assignments(&addons),
                addons,
                no_default_addons: spec.addons.is_some(),
            },
            sources: None,
            security: spec.security_request(),
            accept_less: spec.accept_less == Some(true),
        };
        let differences = vec![Difference::added("pool", desired.format_desired())];
        self.run(ChangeKind::Create, differences, create);
    }

    /// Adds an error for each differing field that is fixed at creation.
    fn immutable(&mut self, pool: &Pool) {
        fn differs<T: PartialEq + Display>(desired: Option<T>, current: &T) -> Option<String> {
            let desired = desired.filter(|it| it != current)?;
            Some(format!("from {current} to {desired}"))
        }
        let spec = self.spec;
        for (key, change) in [
            ("cni", differs(spec.cni, &pool.cni)),
            ("pod_cidr", differs(spec.pod_cidr, &pool.pod_cidr.trunc())),
            (
                "service_cidr",
                differs(spec.service_cidr, &pool.service_cidr.trunc()),
            ),
        ] {
            if let Some(change) = change {
                let message = format!("cannot change `{key}` of pool \"{}\" {change}", pool.name);
                let error = Diagnostic::new(ErrorKind::FailedPrecondition, message).with_hint(
                    "it is fixed at creation; restore the value, or create another pool",
                );
                self.reject(key, error);
            }
        }
    }

    fn endpoint(&mut self, pool: &Pool) {
        let to = self.spec.endpoint_request();
        let difference = match (&pool.endpoint, to.vip, &to.endpoint) {
            (Endpoint::Vip { address, router_id }, Some(vip), _) if *address == vip => {
                let other = to.vrrp_id.filter(|it| it != router_id);
                other.map(|it| Difference::changed("vrrp_id", router_id, it))
            }
            (Endpoint::External(current), _, Some(desired)) if current == desired => None,
            (_, Some(vip), _) => Some(Difference::changed("vip", pool.api().host, vip)),
            (_, _, Some(desired)) => Some(Difference::changed("endpoint", pool.api(), desired)),
            (_, None, None) => None,
        };
        let request = SetEndpoint {
            pool: pool.name.clone(),
            to,
        };
        self.run(ChangeKind::Endpoint, Vec::from_iter(difference), request);
    }

    fn control_planes(&mut self, pool: &Pool) {
        let current = pool.with_role(Role::ControlPlane).count();
        let desired = self.spec.control_planes;
        let Some(desired) = desired.filter(|it| usize::from(*it) != current) else {
            return;
        };
        let kind = if current < desired.into() {
            ChangeKind::AddControlPlanes
        } else {
            ChangeKind::RemoveControlPlanes
        };
        let differences = vec![Difference::changed("control_planes", current, desired)];
        let request = ResizeControlPlanes::new(pool.name.clone(), desired);
        self.run(kind, differences, request);
    }

    fn version(&mut self, pool: &Pool) {
        let Some(text) = &self.spec.version else {
            return;
        };
        let mut target = match release::parse_version(text) {
            Ok(version) => version,
            Err(error) => return self.reject("version", error),
        };
        if self.observed.reachable_cluster(&pool.name).is_none() {
            let message = "cannot verify the version: the Kubernetes API is unreachable";
            let error = Diagnostic::new(ErrorKind::Unavailable, message)
                .with_hint(format!("see `pooldeck pool show {}`", pool.name));
            self.diff.problems.push(error);
        }
        let running = running_versions(pool, self.observed);
        if text.split('.').count() == 2 {
            // The patch release is not managed, but all nodes must run the same one.
            let minor = release::minor(&target);
            let newest = running.iter().rfind(|it| release::minor(it) == minor);
            target = newest.cloned().unwrap_or(target);
        }
        if let Some(newest) = running.last().filter(|it| **it > target) {
            let message = format!("cannot downgrade pool \"{}\" to {text}", pool.name);
            let error = Diagnostic::new(ErrorKind::FailedPrecondition, message);
            return self.reject("version", error.with_hint(format!("use {newest} or newer")));
        }
        if running.iter().any(|it| *it != target) {
            let current: Vec<_> = running.iter().map(Version::to_string).collect();
            let differences = vec![Difference::changed("version", current.join(", "), &target)];
            let request = Upgrade::new(pool.name.clone(), &target.to_string());
            self.run(ChangeKind::Upgrade, differences, request);
        }
    }

    /// Adds a resize if the workers are below the requested size, or if the size was lowered enough
    /// to remove a worker. The size is not compared while autoscaling is on.
    fn size(&mut self, pool: &Pool) {
        let spec = self.spec;
        if spec.cores.is_none() && spec.memory.is_none() && spec.gpus.is_none() {
            return;
        }
        // This includes `propose` mode, or the next apply would revert each accepted proposal.
        if spec.automation_over(pool.automation).autoscale != AutomationMode::Off {
            let note = "autoscaling manages the size, so `cores` and `memory` are not compared";
            return self.diff.notes.push(note.to_owned());
        }
        let mut loans = self
            .fleet
            .pools
            .values()
            .flat_map(|other| other.loans.values());
        if pool.resized_by_schedule
            || !pool.loans.is_empty()
            || loans.any(|loan| loan.lender == pool.name)
        {
            let note = "a schedule or a loan has changed the size, so `cores` and `memory` are not compared";
            return self.diff.notes.push(note.to_owned());
        }
        let mut scheduled = pool.clone();
        // This is turned on before the resize, and off after it.
        scheduled.scheduling.schedule_on_control_planes |=
            spec.schedule_on_control_planes == Some(true);
        let (actual, stored) = (scheduled.capacity(), pool.desired);
        let requested = spec.size_or(Capacity::default());
        let accept_less = spec.accept_less == Some(true);
        let is_short = !actual.covers(if accept_less {
            near_match_floor(requested)
        } else {
            requested
        });
        // Whole servers overshoot, so a surplus counts only below the size that was last requested.
        // `Resize` has the same rule, and keeps the stored value of an omitted dimension.
        let reached = stored.min(actual);
        let target = spec.size_or(reached);
        let is_lowered = !target.covers(reached);
        let can_remove = |size: Capacity| {
            pool.with_role(Role::Worker).any(|(_, it)| {
                let rest = actual.saturating_sub(it.capacity);
                rest.cores > 0 && rest.covers(size)
            })
        };
        let kind = if is_short {
            ChangeKind::Grow
        } else if is_lowered && can_remove(target) {
            ChangeKind::Shrink
        } else {
            if is_lowered && can_remove(requested) {
                let (size, key) = match spec.cores {
                    Some(_) => (stored.memory.to_string(), "memory"),
                    None => (stored.cpus(), "cores"),
                };
                let note = format!("the pool keeps its desired {size}; set `{key}` to shrink it");
                self.diff.notes.push(note);
            }
            return;
        };
        let cores = spec.cores.filter(|it| *it != actual.cores);
        let cores = cores.map(|it| Difference::minimum("cores", actual.cores, it));
        let memory = spec.memory.filter(|it| it.0 != actual.memory);
        let memory = memory.map(|it| Difference::minimum("memory", actual.memory, it.0));
        let gpus = spec.gpus.filter(|it| *it != actual.gpus);
        let gpus = gpus.map(|it| Difference::minimum("gpus", actual.gpus, it));
        let request = Resize {
            gpus: spec.gpus.map(SizeChange::To),
            cores: spec.cores.map(SizeChange::To),
            memory: spec.memory.map(|it| SizeChange::To(it.0)),
            shrink: is_lowered,
            accept_less,
            ..Resize::unchanged(pool.name.clone())
        };
        self.run(
            kind,
            cores.into_iter().chain(memory).chain(gpus).collect(),
            request,
        );
    }

    /// Adds the runs that enable the listed add-ons and disable the others, except for the CNI and what
    /// hardening needs.
    fn addons(&mut self, pool: &Pool) {
        let listed = self.spec.addons.as_ref();
        let (mut unwanted, mut removals) = (Vec::new(), Vec::new());
        for (name, addon) in &pool.addons {
            if listed.is_some_and(|it| it.contains_key(name)) {
                continue;
            }
            let is_required = addon.provides.contains(&Capability::Cni)
                || addon.provides.contains(&Capability::NetworkPolicy)
                    && self.spec.hardened.unwrap_or(pool.security.hardened);
            if listed.is_some() && !is_required {
                unwanted.push(name.clone());
                removals.push(Difference {
                    field: format!("addons.{name}"),
                    current: Some(addon.version.clone()),
                    desired: None,
                });
            } else if !addon.complete {
                let message = format!("the last change of add-on {name} did not finish");
                let hint = hint!("run {}", suggest!("addon enable", "{} {name}", pool.name));
                let error = Diagnostic::new(ErrorKind::FailedPrecondition, message);
                self.diff.problems.push(error.with_hint(hint));
            }
        }
        let (mut wanted, mut differences) = (Vec::new(), Vec::new());
        for name in listed.into_iter().flat_map(|it| it.keys()) {
            let found = self.addon(name, pool.addons.get(name));
            if !found.is_empty() {
                wanted.push(name.clone());
                differences.extend(found);
            }
        }

        // Enabling comes first, as it may end a dependency, unless it would conflict.
        let definitions = wanted.iter().filter_map(|it| self.fleet.addons.get(it));
        let conflicts = definitions.flat_map(|it| &it.provides).any(|capability| {
            let provides = |name: &AddonName| pool.addons[name].provides.contains(capability);
            capability.is_exclusive() && unwanted.iter().any(provides)
        });
        let enable = EnableAddons {
            pool: pool.name.clone(),
            set: self.spec.assignments(&wanted),
            addons: wanted,
            reinstall: false,
        };
        let disable = DisableAddons {
            pool: pool.name.clone(),
            addons: unwanted,
        };
        let mut runs = [
            (ChangeKind::EnableAddons, differences, Request::from(enable)),
            (ChangeKind::DisableAddons, removals, Request::from(disable)),
        ];
        if conflicts {
            runs.reverse();
        }
        for (kind, differences, request) in runs {
            self.run(kind, differences, request);
        }
    }

    /// Returns how a listed add-on differs from the file: missing, incomplete or in its settings.
    fn addon(&self, name: &AddonName, installed: Option<&InstalledAddon>) -> Vec<Difference> {
        let (field, definition) = (format!("addons.{name}"), self.fleet.addons.get(name));
        let Some(installed) = installed else {
            let version = definition.map_or("unknown", |it| it.version.as_str());
            return vec![Difference::added(field, version)];
        };
        let mut differences = Vec::new();
        if !installed.complete {
            differences.push(Difference::changed(&field, "incomplete", "installed"));
        }
        for Assignment { key, value, .. } in self.spec.assignments(std::slice::from_ref(name)) {
            let default = definition.and_then(|it| it.settings.get(&key)?.default.as_ref());
            let current = installed.settings.get(&key).or(default);
            let desired = Some(&value).filter(|it| !it.is_empty()).or(default);
            if current != desired {
                differences.push(Difference {
                    field: format!("{field}.{key}"),
                    current: current.filter(|it| !it.is_empty()).cloned(),
                    desired: desired.filter(|it| !it.is_empty()).cloned(),
                });
            }
        }
        differences
    }

    fn selectors(&mut self, pool: &Pool) {
        let (spec, current) = (self.spec, &pool.scheduling);
        let mut differences = Vec::new();
        let mut changed = |key, desired: &Option<LabelSelector>, current: &LabelSelector| {
            let desired = desired.clone().filter(|it| it != current)?;
            differences.push(Difference::changed(
                key,
                current.to_string(),
                desired.to_string(),
            ));
            Some(desired)
        };
        let update = PoolUpdate {
            selector: changed("selector", &spec.selector, &current.selector),
            control_plane_selector: changed(
                "control_plane_selector",
                &spec.control_plane_selector,
                &current.control_plane_selector,
            ),
            ..PoolUpdate::new(pool.name.clone())
        };
        self.push(
            ChangeKind::Selectors,
            differences,
            Effect::Update(Box::new(update)),
        );
    }

    /// Adds the run that changes the setting, if the file changes it to `on`.
    fn schedule_on_control_planes(&mut self, pool: &Pool, on: bool) {
        if self.spec.schedule_on_control_planes == Some(on)
            && pool.scheduling.schedule_on_control_planes != on
        {
            let differences = vec![Difference::changed("schedule_on_control_planes", !on, on)];
            let request = SetScheduling {
                pool: pool.name.clone(),
                schedule_on_control_planes: Some(on),
            };
            self.run(ChangeKind::Scheduling, differences, request);
        }
    }

    /// Adds the run that changes the security settings, if the pool then is as `hardened` says.
    fn security(&mut self, pool: &Pool, hardened: bool) {
        let (spec, current) = (self.spec, &pool.security);
        if spec.hardened.unwrap_or(current.hardened) != hardened {
            return;
        }
        let mut differences = Vec::from_iter(
            (current.hardened != hardened)
                .then(|| Difference::changed("hardened", !hardened, hardened)),
        );
        if let Some(desired) = &spec.oidc_groups {
            let groups: [BTreeSet<_>; 2] = [current.groups().collect(), desired.iter().collect()];
            let [current, desired] = groups.map(|groups| {
                format!(
                    "[{}]",
                    pooldeck_planner::plan::format::list(groups, usize::MAX)
                )
            });
            differences.extend(
                (current != desired).then(|| Difference::changed("oidc_groups", current, desired)),
            );
        }
        if current.is_unverified
            && differences.is_empty()
            && spec.security_request() != pooldeck_model::pool::security::SecurityRequest::default()
        {
            differences.push(Difference::changed("hardened", "unknown", hardened));
        }
        let request = Reconfigure {
            security: spec.security_request(),
            ..Reconfigure::new(pool.name.clone())
        };
        self.run(ChangeKind::Security, differences, request);
    }

    fn protection(&mut self, pool: Option<&Pool>) {
        let current = pool.is_none_or(|it| it.protected);
        if let Some(on) = self.spec.protected.filter(|it| *it != current) {
            let differences = vec![Difference::changed("protected", current, on)];
            let update = PoolUpdate::protect(self.diff.pool.clone(), on);
            self.push(
                ChangeKind::Protection,
                differences,
                Effect::Update(Box::new(update)),
            );
        }
    }

    fn backups(&mut self, pool: Option<&Pool>) {
        let Some(spec) = &self.spec.backups else {
            return;
        };
        let old = pool.and_then(|it| it.backups.as_ref());
        let settings = spec.apply(old).and_then(|new| {
            let pool = pool.filter(|_| new.is_some());
            pool.map_or(Ok(()), Pool::require_stacked_etcd)
                .map(|()| new)
        });
        match settings {
            Err(error) => self.reject("backups", error),
            Ok(settings) => {
                let specs = [old, settings.as_ref()].map(BackupSpec::from);
                let update = PoolUpdate {
                    backups: BackupUpdate::to(settings),
                    ..PoolUpdate::new(self.diff.pool.clone())
                };
                let differences = differing_fields("backups", &specs);
                self.push(
                    ChangeKind::Backups,
                    differences,
                    Effect::Update(Box::new(update)),
                );
            }
        }
    }

    fn patching(&mut self, pool: Option<&Pool>) {
        let Some(patching) = self.spec.patching.clone() else {
            return;
        };
        let old = pool.map(|it| it.patching.clone()).unwrap_or_default();
        let new = match patching.apply(&old) {
            Ok(new) => new,
            Err(error) => return self.reject("patching", error),
        };
        let differences = differing_fields("patching", &[&old, &new].map(PatchingUpdate::to));
        let update = PoolUpdate {
            patching,
            ..PoolUpdate::new(self.diff.pool.clone())
        };
        self.push(
            ChangeKind::Patching,
            differences,
            Effect::Update(Box::new(update)),
        );
    }

    fn schedules(&mut self, pool: Option<&Pool>) {
        let Some(specs) = &self.spec.schedules else {
            return;
        };
        let mut current = pool.map(|pool| pool.schedules.clone()).unwrap_or_default();
        current.retain(|name, _| !Schedule::is_kept_resize(name.as_str()));
        let desired = specs
            .iter()
            .map(|(name, spec)| Ok((name.clone(), Schedule::try_from(spec)?)));
        let desired: BTreeMap<_, _> = match desired.collect() {
            Ok(desired) => desired,
            Err(error) => return self.reject("schedules", error),
        };
        let changed = current
            .keys()
            .chain(desired.keys())
            .filter(|name| current.get(*name) != desired.get(*name));
        let schedules = changed
            .map(|name| (name.clone(), desired.get(name).cloned()))
            .collect();
        let update = PoolUpdate {
            schedules,
            ..PoolUpdate::new(self.diff.pool.clone())
        };
        self.push(
            ChangeKind::Schedules,
            Difference::of_schedules(&current, &desired),
            Effect::Update(Box::new(update)),
        );
    }

    fn automation(&mut self, pool: Option<&Pool>) {
        let old = pool.map(|it| it.automation).unwrap_or_default();
        let settings = self.spec.automation_over(old);
        if let Err(error) = settings.validate() {
            return self.reject("automation", error);
        }
        let differences = differing_fields(
            "automation",
            &[old, settings].map(|it| AutomationUpdate::between(None, it)),
        );
        let update = PoolUpdate {
            automation: AutomationUpdate::between(Some(old), settings),
            ..PoolUpdate::new(self.diff.pool.clone())
        };
        self.push(
            ChangeKind::Automation,
            differences,
            Effect::Update(Box::new(update)),
        );
        // The autoscaler starts after the runs and stops before them, so that it never competes.
        if old.autoscale != AutomationMode::Off && settings.autoscale == AutomationMode::Off {
            self.diff.changes.rotate_right(1);
        }
    }
}

/// Compares the current and the desired value of a section, field by field.
fn differing_fields(section: &str, both: &[impl Serialize; 2]) -> Vec<Difference> {
    let [current, desired] = both.each_ref().map(|it| serde_json::json!(it));
    let text = |value: &Value| match value {
        Value::Null => None,
        Value::String(text) => Some(text.clone()),
        other => Some(other.to_string()),
    };
    let fields = desired.as_object().into_iter().flatten();
    fields
        .filter(|(key, value)| current[key.as_str()] != **value)
        .map(|(key, value)| Difference {
            field: format!("{section}.{key}"),
            current: text(&current[key.as_str()]),
            desired: text(value),
        })
        .collect()
}

/// Returns the versions of the pool's kubelets or, if none is known, the pool's recorded version.
/// The kubelets come first because the record misses manual and unfinished upgrades.
pub(super) fn running_versions(pool: &Pool, observed: &Observed) -> BTreeSet<Version> {
    let cluster = observed.pools.get(&pool.name);
    let members = pool.members.keys();
    let nodes = members.filter_map(|name| cluster?.nodes.get(name.as_str()));
    let mut versions: BTreeSet<_> = nodes
        .filter_map(|it| release::parse_version(&it.version).ok())
        .collect();
    if versions.is_empty() {
        versions.extend(release::parse_version(&pool.version).ok());
    }
    versions
}
