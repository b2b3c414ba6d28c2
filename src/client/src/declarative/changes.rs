//! Compares one pool with its description, and lists the changes in the order of execution.
//!
//! Each method of [`Comparison`] covers one part of the description, and adds nothing if the file
//! omits that part or the pool already matches it. [`PoolSpec::compare`] decides their order.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt::Display,
};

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
        security::SecurityRequest,
    },
    shell, suggest,
};
use pooldeck_planner::{
    ops::{
        Create, DisableAddons, EnableAddons, Reconfigure, Request, Resize, ResizeControlPlanes,
        SetEndpoint, SetScheduling, Upgrade,
    },
    plan::{
        addons::AddonSelection, format::list, procedures::endpoint::EndpointRequest,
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
        let general = both.map(general_settings);
        let automation = both.map(|pool| AutomationUpdate::between(None, pool.settings.automation));
        let patching = both.map(|pool| PatchingUpdate::to(&pool.settings.patching));
        let backups = both.map(|pool| BackupSpec::from(pool.settings.backups.as_ref()));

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
        names
            .into_iter()
            .filter(|name| current.get(*name) != desired.get(*name))
            .map(|name| Self {
                field: format!("schedules.{name}"),
                current: current.get(name).map(Schedule::describe),
                desired: desired.get(name).map(Schedule::describe),
            })
            .collect()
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
                // Selectors decide which servers the runs may add.
                comparison.selectors(pool);
                // Gates must be in effect for the runs that follow.
                comparison.patching(Some(pool));

                // Control planes start to run workloads before workers leave, and stop after they join.
                if self.schedule_on_control_planes == Some(true) {
                    comparison.schedule_on_control_planes(pool);
                }
                comparison.endpoint(pool);
                comparison.control_planes(pool);
                comparison.version(pool);
                comparison.size(pool);
                if self.schedule_on_control_planes == Some(false) {
                    comparison.schedule_on_control_planes(pool);
                }

                // A hardened pool needs its add-on for NetworkPolicy, so that is enabled before the
                // pool is hardened, and disabled only after it no longer is.
                if self.leaves_hardened(pool) {
                    comparison.addons(pool);
                    comparison.security(pool);
                } else {
                    comparison.security(pool);
                    comparison.addons(pool);
                }
            }
        }

        comparison.protection(pool);
        comparison.backups(pool);
        comparison.automation(pool);
        comparison.schedules(pool);
        comparison.diff
    }

    /// Returns whether `pool` is hardened once this description is applied.
    fn leaves_hardened(&self, pool: &Pool) -> bool {
        self.hardened.unwrap_or(pool.security.hardened)
    }

    fn endpoint_request(&self) -> EndpointRequest {
        EndpointRequest {
            vip: self.vip,
            vrrp_id: self.vrrp_id,
            endpoint: self.endpoint.clone(),
        }
    }

    fn security_request(&self) -> SecurityRequest {
        SecurityRequest {
            hardened: self.hardened,
            oidc_groups: self
                .oidc_groups
                .as_ref()
                .map(|groups| groups.iter().map(ToString::to_string).collect()),
        }
    }

    /// Returns the size, with an omitted dimension taken from `other`.
    fn size_or(&self, other: Capacity) -> Capacity {
        let memory = self.memory.map_or(other.memory, |memory| memory.0);
        Capacity::new(self.cores.unwrap_or(other.cores), memory)
            .with_gpus(self.gpus.unwrap_or(other.gpus))
    }

    /// Returns a difference for each given dimension of the size that is not exactly `actual`.
    fn size_differences(&self, actual: Capacity) -> Vec<Difference> {
        let mut differences = Vec::new();
        if let Some(cores) = self.cores
            && cores != actual.cores
        {
            differences.push(Difference::minimum("cores", actual.cores, cores));
        }
        if let Some(memory) = self.memory
            && memory.0 != actual.memory
        {
            differences.push(Difference::minimum("memory", actual.memory, memory.0));
        }
        if let Some(gpus) = self.gpus
            && gpus != actual.gpus
        {
            differences.push(Difference::minimum("gpus", actual.gpus, gpus));
        }
        differences
    }

    /// Returns `old` with the given automation fields applied.
    fn automation_over(&self, old: AutomationSettings) -> AutomationSettings {
        self.automation.map_or(old, |update| update.apply(old))
    }

    /// Returns the settings that the file gives for the add-ons in `names`.
    fn assignments(&self, names: &[AddonName]) -> Vec<Assignment> {
        self.addons
            .iter()
            .flatten()
            .filter(|(name, _)| names.contains(name))
            .flat_map(|(name, settings)| {
                settings.iter().map(|(key, value)| Assignment {
                    addon: Some(name.clone()),
                    key: key.clone(),
                    value: value.clone(),
                })
            })
            .collect()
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
    /// Adds a run, unless `differences` is empty.
    fn run(&mut self, kind: ChangeKind, differences: Vec<Difference>, request: impl Into<Request>) {
        self.push(kind, differences, Effect::Run(Box::new(request.into())));
    }

    /// Adds a settings command, unless `differences` is empty.
    fn update(&mut self, kind: ChangeKind, differences: Vec<Difference>, update: PoolUpdate) {
        self.push(kind, differences, Effect::Update(Box::new(update)));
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

    /// Adds the run that creates the pool. With autoscaling, the size defaults to the minimum.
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
        // Only a pool whose control planes run workloads can do without workers.
        if desired == Capacity::default() && !scheduling.schedule_on_control_planes {
            let message = format!("pool \"{}\" does not exist and has no size", self.diff.pool);
            let error = Diagnostic::invalid_input(message, "set `cores` or `memory` to create it");
            return self.reject("", error);
        }

        let addons: Vec<_> = spec
            .addons
            .iter()
            .flat_map(|addons| addons.keys().cloned())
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
            only: LabelSelector::default(),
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

        let differences = vec![Difference::added(
            "pool",
            pooldeck_model::Size::from(desired).to_string(),
        )];
        self.run(ChangeKind::Create, differences, create);
    }

    /// Adds an error for each differing field that is fixed at creation.
    fn immutable(&mut self, pool: &Pool) {
        fn differs<T: PartialEq + Display>(desired: Option<T>, current: &T) -> Option<String> {
            let desired = desired.filter(|desired| desired != current)?;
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

    /// Adds the run that moves the API to another virtual IP or load balancer.
    fn endpoint(&mut self, pool: &Pool) {
        let to = self.spec.endpoint_request();
        let difference = match (&pool.endpoint, to.vip, &to.endpoint) {
            // The virtual IP is the same, so only its router ID can differ.
            (Endpoint::Vip { address, router_id }, Some(vip), _) if *address == vip => {
                let other = to.vrrp_id.filter(|id| id != router_id);
                other.map(|id| Difference::changed("vrrp_id", router_id, id))
            }
            (Endpoint::External(current), _, Some(desired)) if current == desired => None,
            (Endpoint::Vip { address, .. }, Some(vip), _) => {
                Some(Difference::changed("vip", address, vip))
            }
            (_, Some(vip), _) => Some(Difference::added("vip", vip)),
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
        let Some(desired) = self.spec.control_planes else {
            return;
        };
        if usize::from(desired) == current {
            return;
        }

        let kind = if current < desired.into() {
            ChangeKind::AddControlPlanes
        } else {
            ChangeKind::RemoveControlPlanes
        };
        let differences = vec![Difference::changed("control_planes", current, desired)];
        let request = ResizeControlPlanes::new(pool.name.clone(), desired);
        self.run(kind, differences, request);
    }

    /// Adds an upgrade unless every node runs the given version. Rejects a downgrade.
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
            let error = Diagnostic::new(ErrorKind::Unavailable, message).with_hint(format!(
                "see {}",
                shell!("pooldeck pool show {}", pool.name)
            ));
            self.diff.problems.push(error);
        }

        let running = running_versions(pool, self.observed);
        let is_minor_only = text.split('.').count() == 2;
        if is_minor_only {
            // The patch release is not managed, but all nodes must run the same one.
            let minor = release::minor(&target);
            let newest = running
                .iter()
                .rfind(|version| release::minor(version) == minor);
            target = newest.cloned().unwrap_or(target);
        }

        if let Some(newest) = running.last()
            && *newest > target
        {
            let message = format!("cannot downgrade pool \"{}\" to {text}", pool.name);
            let error = Diagnostic::new(ErrorKind::FailedPrecondition, message);
            return self.reject("version", error.with_hint(format!("use {newest} or newer")));
        }

        if running.iter().any(|version| *version != target) {
            let current: Vec<_> = running.iter().map(Version::to_string).collect();
            let differences = vec![Difference::changed("version", current.join(", "), &target)];
            let request = Upgrade::new(pool.name.clone(), &target.to_string());
            self.run(ChangeKind::Upgrade, differences, request);
        }
    }

    /// Returns a note if something other than the file decides the pool's size at present.
    fn unmanaged_size_note(&self, pool: &Pool) -> Option<&'static str> {
        // This includes `propose` mode, or the next apply would revert each accepted proposal.
        if self
            .spec
            .automation_over(pool.settings.automation)
            .autoscale
            != AutomationMode::Off
        {
            return Some("autoscaling manages the size, so `cores` and `memory` are not compared");
        }

        if pool.is_resized_by_schedule() {
            return Some(
                "a schedule has changed the size, so `cores` and `memory` are not compared",
            );
        }
        None
    }

    /// Adds a resize if the workers are below the requested size, or if the size was lowered enough
    /// to remove a worker. The size is not compared while autoscaling is on.
    fn size(&mut self, pool: &Pool) {
        let spec = self.spec;
        if spec.cores.is_none() && spec.memory.is_none() && spec.gpus.is_none() {
            return;
        }

        if let Some(note) = self.unmanaged_size_note(pool) {
            self.diff.notes.push(note.to_owned());
            return;
        }

        // Scheduling on control planes is turned on before the resize, and off after it.
        let mut scheduled = pool.clone();
        scheduled.scheduling.schedule_on_control_planes |=
            spec.schedule_on_control_planes == Some(true);
        let actual = scheduled.installed_capacity();

        let requested = spec.size_or(Capacity::default());
        let accept_less = spec.accept_less == Some(true);
        let floor = if accept_less {
            near_match_floor(requested)
        } else {
            requested
        };

        // Whole servers overshoot, so a surplus counts only below the size that was last requested.
        // `Resize` has the same rule.
        let stored = pool.base_size().minimum();
        let reached = stored.min(actual);
        let target = spec.size_or(reached);
        let is_lowered = !target.covers(reached);

        let kind = if !actual.covers(floor) {
            ChangeKind::Grow
        } else if is_lowered && can_remove_worker(pool, actual, target) {
            ChangeKind::Shrink
        } else {
            // Tell the operator if only an omitted dimension keeps the pool from shrinking.
            if is_lowered && can_remove_worker(pool, actual, requested) {
                let (size, key) = match spec.cores {
                    Some(_) => (stored.memory.to_string(), "memory"),
                    None => (stored.cpus(), "cores"),
                };
                let note = format!("the pool keeps its desired {size}; set `{key}` to shrink it");
                self.diff.notes.push(note);
            }
            return;
        };

        let mut request = Resize {
            gpus: spec.gpus.map(SizeChange::To),
            cores: spec.cores.map(SizeChange::To),
            memory: spec.memory.map(|memory| SizeChange::To(memory.0)),
            shrink: is_lowered,
            accept_less,
            ..Resize::unchanged(pool.name.clone())
        };

        // A file leaves alone what it omits, whereas a shrink lets an omitted dimension follow.
        if target.cores < reached.cores || target.memory < reached.memory {
            let (cores, memory) = target.constraints();
            let gpus = (target.gpus > 0).then_some(target.gpus);
            request.cores = request.cores.or(cores.map(SizeChange::To));
            request.memory = request.memory.or(memory.map(SizeChange::To));
            request.gpus = request.gpus.or(gpus.map(SizeChange::To));
        }
        self.run(kind, spec.size_differences(actual), request);
    }

    /// Adds the runs that enable the listed add-ons and disable the others, except for the CNI and what
    /// hardening needs.
    fn addons(&mut self, pool: &Pool) {
        let listed = self.spec.addons.as_ref();

        let mut unwanted = Vec::new();
        let mut removals = Vec::new();
        for (name, addon) in &pool.addons {
            if listed.is_some_and(|listed| listed.contains_key(name)) {
                continue;
            }

            let is_required = addon.provides.contains(&Capability::Cni)
                || (addon.provides.contains(&Capability::NetworkPolicy)
                    && self.spec.leaves_hardened(pool));
            if listed.is_some() && !is_required {
                unwanted.push(name.clone());
                removals.push(Difference {
                    field: format!("addons.{name}"),
                    current: Some(addon.version.clone()),
                    desired: None,
                });
            } else if !addon.complete {
                // The add-on stays but is not listed, so no run here would complete it.
                let message = format!("the last change of add-on {name} did not finish");
                let hint = hint!("run {}", suggest!("addon enable", "{} {name}", pool.name));
                let error = Diagnostic::new(ErrorKind::FailedPrecondition, message);
                self.diff.problems.push(error.with_hint(hint));
            }
        }

        let mut wanted = Vec::new();
        let mut differences = Vec::new();
        for name in listed.into_iter().flat_map(BTreeMap::keys) {
            let found = self.addon(name, pool.addons.get(name));
            if !found.is_empty() {
                wanted.push(name.clone());
                differences.extend(found);
            }
        }

        let conflicts = self.addons_conflict(pool, &wanted, &unwanted);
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

        // Enabling comes first, as it may end a dependency, unless it would conflict.
        if conflicts {
            self.run(ChangeKind::DisableAddons, removals, disable);
            self.run(ChangeKind::EnableAddons, differences, enable);
        } else {
            self.run(ChangeKind::EnableAddons, differences, enable);
            self.run(ChangeKind::DisableAddons, removals, disable);
        }
    }

    /// Returns whether a `wanted` add-on provides an exclusive capability of an `unwanted` one.
    fn addons_conflict(&self, pool: &Pool, wanted: &[AddonName], unwanted: &[AddonName]) -> bool {
        wanted
            .iter()
            .filter_map(|name| self.fleet.addons.get(name))
            .flat_map(|definition| &definition.provides)
            .filter(|capability| capability.is_exclusive())
            .any(|capability| {
                unwanted
                    .iter()
                    .any(|name| pool.addons[name].provides.contains(capability))
            })
    }

    /// Returns how a listed add-on differs from the file: missing, incomplete or in its settings.
    fn addon(&self, name: &AddonName, installed: Option<&InstalledAddon>) -> Vec<Difference> {
        let field = format!("addons.{name}");
        let definition = self.fleet.addons.get(name);
        let Some(installed) = installed else {
            let version = definition.map_or("unknown", |addon| addon.version.as_str());
            return vec![Difference::added(field, version)];
        };

        let mut differences = Vec::new();
        if !installed.complete {
            differences.push(Difference::changed(&field, "incomplete", "installed"));
        }

        for Assignment { key, value, .. } in self.spec.assignments(std::slice::from_ref(name)) {
            let default = definition.and_then(|addon| addon.settings.get(&key)?.default.as_ref());
            let current = installed.settings.get(&key).or(default);
            // An empty value restores the default.
            let desired = if value.is_empty() {
                default
            } else {
                Some(&value)
            };
            if current != desired {
                differences.push(Difference {
                    field: format!("{field}.{key}"),
                    current: current.filter(|value| !value.is_empty()).cloned(),
                    desired: desired.filter(|value| !value.is_empty()).cloned(),
                });
            }
        }
        differences
    }

    fn selectors(&mut self, pool: &Pool) {
        let mut differences = Vec::new();
        let mut update = PoolUpdate::new(pool.name.clone());

        let current = &pool.scheduling.selector;
        if let Some(desired) = &self.spec.selector
            && desired != current
        {
            differences.push(Difference::changed("selector", current, desired));
            update.selector = Some(desired.clone());
        }

        let current = &pool.scheduling.control_plane_selector;
        if let Some(desired) = &self.spec.control_plane_selector
            && desired != current
        {
            differences.push(Difference::changed(
                "control_plane_selector",
                current,
                desired,
            ));
            update.control_plane_selector = Some(desired.clone());
        }

        self.update(ChangeKind::Selectors, differences, update);
    }

    /// Adds the run that starts or stops scheduling workloads on the control planes.
    fn schedule_on_control_planes(&mut self, pool: &Pool) {
        if let Some(on) = self.spec.schedule_on_control_planes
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

    /// Adds the run that changes hardening or the OIDC groups.
    fn security(&mut self, pool: &Pool) {
        let spec = self.spec;
        let current = &pool.security;
        let hardened = spec.leaves_hardened(pool);

        let mut differences = Vec::new();
        if current.hardened != hardened {
            differences.push(Difference::changed("hardened", !hardened, hardened));
        }
        if let Some(desired) = &spec.oidc_groups {
            // Sets ignore the order of the groups in the file.
            let groups: [BTreeSet<_>; 2] = [current.groups().collect(), desired.iter().collect()];
            let [current, desired] = groups.map(|groups| format!("[{}]", list(groups, usize::MAX)));
            if current != desired {
                differences.push(Difference::changed("oidc_groups", current, desired));
            }
        }

        // Matching an unverified record proves nothing, so apply the file's settings if it has any.
        if current.is_unverified
            && differences.is_empty()
            && spec.security_request() != SecurityRequest::default()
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
        // A new pool starts out protected.
        let current = pool.is_none_or(|pool| pool.settings.protected);
        if let Some(on) = self.spec.protected
            && on != current
        {
            let differences = vec![Difference::changed("protected", current, on)];
            let update = PoolUpdate::protect(self.diff.pool.clone(), on);
            self.update(ChangeKind::Protection, differences, update);
        }
    }

    fn backups(&mut self, pool: Option<&Pool>) {
        let Some(spec) = &self.spec.backups else {
            return;
        };

        let old = pool.and_then(|pool| pool.settings.backups.as_ref());
        let new = match spec.apply(old) {
            Ok(new) => new,
            Err(error) => return self.reject("backups", error),
        };
        if new.is_some()
            && let Some(pool) = pool
            && let Err(error) = pool.require_stacked_etcd()
        {
            return self.reject("backups", error);
        }

        let differences = differing_fields("backups", &[old, new.as_ref()].map(BackupSpec::from));
        let update = PoolUpdate {
            backups: BackupUpdate::to(new),
            ..PoolUpdate::new(self.diff.pool.clone())
        };
        self.update(ChangeKind::Backups, differences, update);
    }

    fn patching(&mut self, pool: Option<&Pool>) {
        let Some(patching) = self.spec.patching.clone() else {
            return;
        };
        let old = pool
            .map(|pool| pool.settings.patching.clone())
            .unwrap_or_default();
        let new = match patching.apply(&old) {
            Ok(new) => new,
            Err(error) => return self.reject("patching", error),
        };

        let differences = differing_fields("patching", &[&old, &new].map(PatchingUpdate::to));
        let update = PoolUpdate {
            patching,
            ..PoolUpdate::new(self.diff.pool.clone())
        };
        self.update(ChangeKind::Patching, differences, update);
    }

    /// Adds the command that sets the listed schedules and removes the others.
    fn schedules(&mut self, pool: Option<&Pool>) {
        let Some(specs) = &self.spec.schedules else {
            return;
        };

        // The schedule of `pool resize --keep-until` is not managed by the file.
        let mut current = pool.map(|pool| pool.schedules.clone()).unwrap_or_default();
        current.retain(|name, _| !Schedule::is_kept_resize(name.as_str()));

        let desired = specs
            .iter()
            .map(|(name, spec)| Ok((name.clone(), Schedule::try_from(spec)?)));
        let desired: BTreeMap<_, _> = match desired.collect() {
            Ok(desired) => desired,
            Err(error) => return self.reject("schedules", error),
        };

        let schedules = current
            .keys()
            .chain(desired.keys())
            .filter(|name| current.get(*name) != desired.get(*name))
            .map(|name| (name.clone(), desired.get(name).cloned()))
            .collect();
        let update = PoolUpdate {
            schedules,
            ..PoolUpdate::new(self.diff.pool.clone())
        };
        let differences = Difference::of_schedules(&current, &desired);
        self.update(ChangeKind::Schedules, differences, update);
    }

    /// Adds the command that changes automation. It moves to the front if it turns autoscaling off.
    fn automation(&mut self, pool: Option<&Pool>) {
        let old = pool
            .map(|pool| pool.settings.automation)
            .unwrap_or_default();
        let settings = self.spec.automation_over(old);
        if let Err(error) = settings.validate() {
            return self.reject("automation", error);
        }

        let differences = differing_fields(
            "automation",
            &[old, settings].map(|settings| AutomationUpdate::between(None, settings)),
        );
        let update = PoolUpdate {
            automation: AutomationUpdate::between(Some(old), settings),
            ..PoolUpdate::new(self.diff.pool.clone())
        };
        self.update(ChangeKind::Automation, differences, update);

        // The autoscaler starts after the runs and stops before them, so that it never competes.
        if old.autoscale != AutomationMode::Off && settings.autoscale == AutomationMode::Off {
            self.diff.changes.rotate_right(1);
        }
    }
}

/// Returns whether a pool of the `actual` size can lose some worker and still provide `size`.
fn can_remove_worker(pool: &Pool, actual: Capacity, size: Capacity) -> bool {
    pool.with_role(Role::Worker).any(|(_, worker)| {
        let rest = actual.saturating_sub(worker.installed_capacity());
        rest.cores > 0 && rest.covers(size)
    })
}

/// Returns the settings of `pool set` that belong to no section. An empty selector is null.
fn general_settings(pool: &Pool) -> Value {
    let workers = &pool.scheduling.selector;
    let control_planes = &pool.scheduling.control_plane_selector;
    serde_json::json!({
        "env": pool.settings.env,
        "protected": pool.settings.protected,
        "usage_label": pool.usage_label().to_string(),
        "selector": (!workers.is_empty()).then_some(workers),
        "control_plane_selector": (!control_planes.is_empty()).then_some(control_planes),
    })
}

/// Formats a field for a [`Difference`], without quotes around a string.
fn field_text(value: &Value) -> Option<String> {
    match value {
        Value::Null => None,
        // An update unsets a field, such as the window, with an empty string.
        Value::String(text) if text.is_empty() => None,
        Value::String(text) => Some(text.clone()),
        other => Some(other.to_string()),
    }
}

/// Compares the current and the desired value of a section, field by field.
fn differing_fields(section: &str, both: &[impl Serialize; 2]) -> Vec<Difference> {
    let [current, desired] = both.each_ref().map(|value| serde_json::json!(value));
    let fields = desired.as_object().into_iter().flatten();
    fields
        .filter(|(key, value)| current[key.as_str()] != **value)
        .map(|(key, value)| Difference {
            field: format!("{section}.{key}"),
            current: field_text(&current[key.as_str()]),
            desired: field_text(value),
        })
        .collect()
}

/// Returns the versions of the pool's kubelets or, if none is known, the pool's recorded version.
/// The kubelets come first because the record misses manual and unfinished upgrades.
pub(super) fn running_versions(pool: &Pool, observed: &Observed) -> BTreeSet<Version> {
    let cluster = observed.pools.get(&pool.name);
    let mut versions: BTreeSet<_> = pool
        .members
        .keys()
        .filter_map(|name| cluster?.nodes.get(name.as_str()))
        .filter_map(|node| release::parse_version(&node.version).ok())
        .collect();
    if versions.is_empty() {
        versions.extend(release::parse_version(&pool.version).ok());
    }
    versions
}
