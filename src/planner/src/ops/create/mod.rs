//! `pool create`: selects control planes and workers from one placement group and bootstraps a
//! cluster.

mod members;

use std::collections::{BTreeMap, BTreeSet};

use ipnet::Ipv4Net;
use pooldeck_model::{
    Bytes, CONTROL_PLANE_RESERVE, Capacity, Cni, Endpoint, FlannelRelease, Pool, PoolName, Repos,
    Role, ServerName,
    addon::Capability,
    error::ErrorKind,
    host::devices::GpuVendor,
    pool::{
        fit::Fit,
        labels::{LabelSelector, PoolScheduling},
        security::{PoolSecurity, SecurityRequest},
        settings::PoolSettings,
    },
};
use serde::{Deserialize, Serialize};

use self::members::Placement;
use super::{Draft, Operation, Request};
use crate::plan::{
    OnFailure, PlanError, ServerGroup, StepScope,
    addons::{AddonSelection, Installation, Installations, qualify},
    builder::{self, StepBuilder},
    command::CommandLine,
    config::{cidr, security},
    context::PlanContext,
    format,
    pods::PodCapacity,
    procedures::{
        control_planes,
        endpoint::{self, EndpointRequest},
        gpus,
    },
    sizing::{
        candidates::{Candidate, Exclusion, Survey},
        placement,
    },
};

/// Creates a pool.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Create {
    pub pool: PoolName,
    /// Total worker capacity, with installed memory. A zero component is unconstrained.
    pub desired: Capacity,
    /// The pods that must fit, instead of `desired`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fit: Option<Fit>,
    /// 1, 3 or 5.
    pub control_planes: u8,
    /// Control planes by name. The rest, up to `control_planes`, are selected automatically.
    #[serde(default)]
    pub control_plane_servers: BTreeSet<ServerName>,
    /// For example `v1.37.3`. Defaults to the inventory's version, then to the tested one.
    pub version: Option<String>,
    /// Workers by name. Selected automatically if empty.
    pub servers: BTreeSet<ServerName>,
    /// Limits the servers that are selected automatically. Unlike the pool's selector, it is not kept.
    #[serde(default, skip_serializing_if = "LabelSelector::is_empty")]
    pub only: LabelSelector,
    /// Defaults to a free /16.
    pub pod_cidr: Option<Ipv4Net>,
    /// Defaults to a free /16.
    pub service_cidr: Option<Ipv4Net>,
    pub cni: Cni,
    #[serde(default)]
    pub scheduling: PoolScheduling,
    #[serde(default)]
    pub endpoint: EndpointRequest,
    #[serde(default)]
    pub addons: AddonSelection,
    #[serde(
        default,
        skip_serializing_if = "pooldeck_model::cluster::scheduling::is_default"
    )]
    pub security: SecurityRequest,
    /// Overrides the inventory's repositories.
    pub sources: Option<Box<Repos>>,
    /// Accept up to 5% less capacity than requested.
    pub accept_less: bool,
}

impl Create {
    /// Returns the smallest supported control-plane count that holds `named` servers, or else the
    /// largest.
    pub fn control_planes_for(named: usize) -> u8 {
        let [.., largest] = control_planes::CONTROL_PLANES;
        control_planes::CONTROL_PLANES
            .into_iter()
            .find(|count| usize::from(*count) >= named)
            .unwrap_or(largest)
    }

    /// Returns the model of the new pool's nodes.
    fn pod_capacity<'a>(&self, context: &PlanContext<'a>, repos: &'a Repos) -> PodCapacity<'a> {
        let defaults = if self.addons.no_default_addons {
            0
        } else {
            context.fleet.addons.defaults.len()
        };

        // Count the add-ons that the request may imply: a CNI, policy enforcement and a device
        // plugin.
        let implied = usize::from(self.cni != Cni::Flannel)
            + usize::from(self.security.hardened == Some(true))
            + usize::from(self.needs_gpus());
        let addons = self.addons.addons.len() + defaults + implied;
        PodCapacity::of_new_pool(context, repos, u32::try_from(addons).unwrap_or_default())
    }

    fn needs_gpus(&self) -> bool {
        self.desired.gpus > 0 || self.fit.is_some_and(|fit| fit.gpus > 0)
    }

    /// Returns whether the request names `server`, in either role.
    pub(crate) fn names(&self, server: &ServerName) -> bool {
        self.servers.contains(server) || self.control_plane_servers.contains(server)
    }
}

impl Operation for Create {
    fn plan(&self, context: &PlanContext<'_>) -> Result<Draft, PlanError> {
        let mut result = create(context, self);

        // Let the error say whether running workloads on the control planes would be enough.
        if let Err(PlanError::Shortage(shortage)) = &mut result
            && !self.scheduling.schedule_on_control_planes
        {
            let mut other = self.clone();
            other.scheduling.schedule_on_control_planes = true;
            shortage.fits_on_control_planes = create(context, &other).is_ok();
        }
        result
    }

    fn command(&self) -> CommandLine {
        let Capacity {
            cores,
            memory,
            gpus,
        } = self.desired;
        let control_planes = self.control_planes;

        let command = CommandLine::new("pool create", &self.pool)
            .option("cores", (cores > 0).then_some(cores))
            .option("memory", (memory.0 > 0).then(|| memory.exact()))
            .option(
                "control-planes",
                (control_planes != 1).then_some(control_planes),
            )
            .option("gpus", (gpus > 0).then_some(gpus))
            .fit(self.fit)
            .selector("selector", &self.scheduling.selector)
            .selector(
                "control-plane-selector",
                &self.scheduling.control_plane_selector,
            )
            .selector("only", &self.only)
            .flag(
                "schedule-on-control-planes",
                self.scheduling.schedule_on_control_planes,
            )
            .option("control-plane-server", &self.control_plane_servers)
            .option("version", &self.version)
            .option("server", &self.servers)
            .option("pod-cidr", self.pod_cidr)
            .option("service-cidr", self.service_cidr)
            .option("cni", (self.cni != Cni::default()).then_some(self.cni))
            .flag("accept-less", self.accept_less);

        let command = security::add_options(command, &self.security);
        self.addons.add_options(self.endpoint.add_options(command))
    }

    fn pool(&self) -> Option<&PoolName> {
        Some(&self.pool)
    }

    fn activity(&self) -> &'static str {
        "creating"
    }
}

/// Checks what does not depend on the spares: the name, the control-plane count and the size.
fn validate(context: &PlanContext<'_>, request: &Create) -> Result<(), PlanError> {
    if context.fleet.pools.contains_key(&request.pool) {
        return Err(PlanError::new(
            ErrorKind::Conflict,
            format!("pool \"{}\" already exists", request.pool),
            "choose another name, or resize the pool",
        ));
    }

    control_planes::require_valid_count(request.control_planes)?;
    let named = &request.control_plane_servers;
    if named.len() > request.control_planes.into() {
        return Err(PlanError::invalid(
            format!(
                "{} servers are named for {}",
                named.len(),
                format::count(request.control_planes.into(), "control plane")
            ),
            "name fewer servers; `--control-planes` can be 1, 3 or 5",
        ));
    }
    if let Some(name) = named.intersection(&request.servers).next() {
        return Err(PlanError::invalid(
            format!("{name} cannot be both a control plane and a worker"),
            "pass it to either `--control-plane-server` or `--server`",
        ));
    }

    if request.desired == Capacity::default()
        && request.fit.is_none()
        && request.servers.is_empty()
        && !request.scheduling.schedule_on_control_planes
    {
        return Err(PlanError::invalid(
            "a pool needs at least one worker",
            "pass `--cores`, `--memory`, `--fit` or `--server`, or `--schedule-on-control-planes`",
        ));
    }
    Ok(())
}

fn create(context: &PlanContext<'_>, request: &Create) -> Result<Draft, PlanError> {
    validate(context, request)?;

    let mut survey = context.survey();
    let named = &request.control_plane_servers | &request.servers;
    placement::retain_trusted(context, &request.pool, &named, &mut survey);
    for name in &named {
        context.require_spare(&survey, name)?;
    }
    members::retain_selected(context, request, &mut survey)?;
    let placement = best_placement(context, request, &mut survey)?;

    // All members share the group of the first control plane. Tell the operator why the servers of
    // other groups were not used.
    if let Some(first) = placement.control_planes.first() {
        for candidate in &survey.candidates {
            if members::group_of(candidate, request) != members::group_of(first, request) {
                let reason = members::describe_mismatch(first, candidate);
                survey
                    .excluded
                    .push(Exclusion::ineligible(candidate.name(), reason));
            }
        }
    }

    build_draft(context, request, placement, &survey)
}

/// Returns the best placement of any group.
fn best_placement<'a>(
    context: &PlanContext<'a>,
    request: &'a Create,
    survey: &mut Survey<'a>,
) -> Result<Placement<'a>, PlanError> {
    let groups = members::group_candidates(request, survey)?;
    let mut best: Option<Placement<'a>> = None;
    let mut failure = None;
    for (group, candidates) in groups {
        match members::place(context, request, group, candidates, &mut survey.excluded) {
            Ok(placement)
                if best
                    .as_ref()
                    .is_none_or(|best| placement.is_better_than(best)) =>
            {
                best = Some(placement);
            }
            Ok(_) => {}
            Err(error) => failure = Some(more_useful(failure, error)),
        }
    }

    best.ok_or_else(|| {
        failure.unwrap_or_else(|| placement::shortage(request.desired, [], &survey.excluded, None))
    })
}

/// Picks the more useful error. Of two shortages, that is the one with more capacity available.
fn more_useful(current: Option<PlanError>, other: PlanError) -> PlanError {
    let available = |error: &PlanError| match error {
        PlanError::Shortage(shortage) => (shortage.available.cores, shortage.available.memory),
        PlanError::Rejected(_) => (0, Bytes(0)),
    };
    match current {
        Some(current) if available(&current) >= available(&other) => current,
        _ => other,
    }
}

/// Builds the record, the steps and the preview for the selected servers.
fn build_draft(
    context: &PlanContext<'_>,
    request: &Create,
    placement: Placement<'_>,
    survey: &Survey<'_>,
) -> Result<Draft, PlanError> {
    let (mut pool, incoming) = new_pool(context, request, &placement)?;
    pool.security = security::resolve(&pool, &request.security, &pool.repos)?;
    let addons = with_required_addons(context, request, &pool)?.resolve(context, &mut pool)?;

    let awaits_cni = pool.cni == Cni::None;
    if !awaits_cni {
        placement.require_dns_node()?;
    }

    let steps = builder::change(&builder::MembershipChange {
        pool: &pool,
        context,
        repos: &placement.repos,
        incoming: &incoming,
        outgoing: &[],
        lost: &[],
        unavailable: &[],
        accepted_losses: "",
        awaits_cni,
        cni: addons.cni(),
    });
    let mut builder = StepBuilder::after(steps);
    add_cluster_setup(&mut builder, &pool, &addons);
    await_gpus(&mut builder, context, &pool, &incoming);

    let mut draft = Draft::for_pool(
        Request::Create(request.clone()),
        pool.clone(),
        builder.steps,
    );
    draft.policy.groups = required_groups(&pool);
    draft.policy.awaits_cni = awaits_cni;
    draft.incoming(&incoming, |name, role| match role {
        _ if request.names(name) => "requested by name".to_owned(),
        Role::ControlPlane => {
            control_plane_reason(&pool, &placement, placement::storage_reason(context, name))
        }
        Role::Worker => {
            let reason = placement.reason.as_deref();
            reason.unwrap_or("needed for the pods").to_owned()
        }
    });

    let summary = &mut draft.summary;
    let count = format::count(placement.workers.len(), "worker");
    let planes = format::count(pool.control_planes.into(), "control plane");
    summary.title = format!("create {}: {planes} and {count}", request.pool);
    summary.desired = pool.desired.minimum();
    summary.effects.extend(placement.reason);
    summary.after = pool.capacity();
    let pod_capacity = request.pod_capacity(context, &pool.repos);
    summary.allocatable =
        Some(pod_capacity.allocatable(&pool.workload_nodes().collect::<Vec<_>>(), request.fit));
    if pool.runs_workloads(Role::ControlPlane) {
        let reserve = format::size(CONTROL_PLANE_RESERVE);
        summary.notes.push(format!(
            "control planes run workloads; {reserve} of each do not count as capacity"
        ));
    }
    summary.quorum.lowest = (0, pool.control_planes);
    summary.quorum.after = (pool.control_planes, pool.control_planes);
    summary.near_match = placement.near_match;
    summary.cautions.extend(placement.surplus);
    if request.desired.memory.0 > 0 {
        summary.note_usable_memory(pool.installed_capacity());
    }

    let PlanContext {
        fleet, observed, ..
    } = *context;
    summary
        .cautions
        .extend(request.only.caution(fleet, observed, &request.servers));
    summary
        .cautions
        .extend(cidr::cautions(fleet, observed, context.site, &pool));

    draft.note_pool(context, &placement.repos);
    endpoint::describe(&mut draft, context, &pool);
    control_planes::note_fault_tolerance(&mut draft, context, &pool);
    let protected = "new pools are protected: removing servers requires typing the pool name";
    draft.summary.notes.push(protected.to_owned());
    security::describe(&mut draft.summary, context, &PoolSecurity::default(), &pool);
    addons.describe(&mut draft, context);
    if !addons.0.is_empty() {
        draft.note_rollback(
            "if an add-on fails to start, the pool is kept; cancelling the run removes it",
        );
    }
    draft.note_survey(survey);
    Ok(draft)
}

/// Adds the OIDC role bindings and the add-ons after the builder's last step, which verifies the
/// pool.
fn add_cluster_setup(builder: &mut StepBuilder, pool: &Pool, addons: &Installations) {
    let Some(verify) = builder.steps.last().cloned() else {
        return;
    };

    if pool.security.oidc.is_some() {
        let mut variables = security::provider_env(pool);
        variables.extend(security::writable_env(
            &PoolSecurity::UNKNOWN,
            &pool.security,
        ));
        let step = security::bind_groups(builder, pool, &verify.target, &[verify.id], variables);
        // An unreachable provider is no reason to remove a working cluster.
        builder.policy(step).on_failure = OnFailure::Pause;
    }

    addons.check_exports(builder);
    // The earlier steps have already installed the CNI.
    let installed = addons.cni().map(Installation::name);
    addons.add_steps(builder, pool, &verify.target, &[verify.id], installed);
}

/// Adds a wait for each new node to advertise its GPUs. These follow the pool-wide steps, which
/// install the device plugin.
fn await_gpus(
    builder: &mut StepBuilder,
    context: &PlanContext<'_>,
    pool: &Pool,
    incoming: &[ServerName],
) {
    let pool_steps: Vec<_> = builder
        .steps
        .iter()
        .filter(|step| step.policy.scope == StepScope::Pool)
        .map(|step| step.id)
        .collect();

    for name in incoming {
        if let Some(step) = gpus::await_advertised(builder, context, pool, name, &pool_steps) {
            builder.policy(step).on_failure = OnFailure::Pause;
        }
    }
}

/// Explains why the control planes that the request does not name were selected.
fn control_plane_reason(pool: &Pool, placement: &Placement<'_>, storage: &str) -> String {
    if !placement.smallest && pool.runs_workloads(Role::ControlPlane) {
        return "large enough for the workloads".to_owned();
    }

    let which = if pool.control_planes == 1 {
        format!("smallest eligible server{storage}")
    } else {
        format!("smallest eligible servers{storage} across zones")
    };
    if placement.smallest {
        which
    } else {
        format!("{which} not needed for workers")
    }
}

/// Returns the servers without which the pool is not created: every control plane, and one node for workloads.
fn required_groups(pool: &Pool) -> Vec<ServerGroup> {
    let with_role = |role| pool.with_role(role).map(|(name, _)| name);
    vec![
        ServerGroup::all(with_role(Role::ControlPlane)),
        ServerGroup::at_least(
            (!pool.runs_workloads(Role::ControlPlane)).into(),
            with_role(Role::Worker),
        ),
    ]
}

/// Returns the requested add-ons, with NVIDIA's device plugin and the enforcement of NetworkPolicy if the
/// pool needs them.
fn with_required_addons(
    context: &PlanContext<'_>,
    request: &Create,
    pool: &Pool,
) -> Result<AddonSelection, PlanError> {
    let mut selection = request.addons.clone();
    let facts = pool
        .workload_nodes()
        .filter_map(|(name, _)| context.facts(name));
    let has_nvidia = facts
        .flat_map(|facts| &facts.devices.gpus)
        .any(|gpu| gpu.vendor == GpuVendor::Nvidia);

    let mut required = Vec::new();
    if has_nvidia && pool.cni != Cni::None {
        required.push((Capability::Gpu, gpus::NVIDIA_ADDON));
    }
    if pool.security.hardened && pool.cni == Cni::Flannel {
        required.push((Capability::NetworkPolicy, security::POLICY_ADDON));
    }

    for (capability, name) in required {
        let mut chosen = selection
            .addons
            .iter()
            .filter_map(|name| context.fleet.addons.get(name));
        if !chosen.any(|addon| addon.provides.contains(&capability)) {
            // A setting without an add-on's name would be ambiguous once another is added.
            selection.set = qualify(&selection.set, &selection.addons)?;
            selection.addons.push(name.parse()?);
        }
    }
    Ok(selection)
}

/// Builds the pool record and lists its servers, control planes first.
fn new_pool(
    context: &PlanContext<'_>,
    request: &Create,
    placement: &Placement<'_>,
) -> Result<(Pool, Vec<ServerName>), PlanError> {
    let selected: Vec<_> = placement
        .control_planes
        .iter()
        .chain(&placement.workers)
        .map(Candidate::name)
        .collect();
    let (pod_cidr, service_cidr) = cidr::choose(
        context.fleet,
        context.observed,
        context.site,
        &selected,
        request.pod_cidr,
        request.service_cidr,
    )?;

    let mut pool = Pool {
        name: request.pool.clone(),
        desired: request.desired.into(),
        scheduling: request.scheduling.clone(),
        control_planes: request.control_planes,
        endpoint: request
            .endpoint
            .resolve(context, &request.pool, &Endpoint::Hosts)?,
        adopted: false,
        external_etcd: false,
        version: format!("v{}", placement.version),
        pod_cidr,
        service_cidr,
        cni: request.cni,
        flannel: FlannelRelease::LATEST,
        addons: BTreeMap::new(),
        repos: placement.sources.clone(),
        settings: PoolSettings::initial(false),
        schedules: BTreeMap::new(),
        adjustment: None,
        security: PoolSecurity::default(),
        generation: 0,
        members: BTreeMap::new(),
    };

    let mut names = Vec::new();
    for (role, spares) in [
        (Role::ControlPlane, &placement.control_planes),
        (Role::Worker, &placement.workers),
    ] {
        for spare in spares {
            pool.members
                .insert(spare.name().clone(), spare.to_member(role));
            names.push(spare.name().clone());
        }
    }

    // If only servers or pods were given, the total of the workers becomes the desired capacity.
    if (!request.servers.is_empty() || request.fit.is_some())
        && request.desired == Capacity::default()
    {
        pool.desired = pool.installed_capacity().into();
    }
    cidr::check_capacity(&pool)?;
    Ok((pool, names))
}
