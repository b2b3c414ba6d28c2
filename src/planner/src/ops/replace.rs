//! `server replace`: restores a worker's cores and memory from spares, then removes and quarantines
//! it. A Ready worker is drained; the Node of a NotReady one is deleted. Control planes are
//! replaced by `plan::procedures::control_planes`.

use std::collections::BTreeSet;

use jiff::SignedDuration;
use pooldeck_model::{
    Bytes, Capacity, Pool, PoolName, Role, ServerName,
    fleet::open_run::NewRun,
    hint,
    host::power::{Fencing, fencing},
    pool::target::Target,
    shell, suggest,
};
use serde::{Deserialize, Serialize};

use super::{Draft, Operation};
use crate::plan::{
    IfBlocked, PlanContext, PlanError, WarningKind, builder,
    checks::removal,
    command::CommandLine,
    config::{
        cidr,
        repos::{ResolvedRepos, parse_version},
    },
    context::join_version,
    format,
    pods::{self, PodImpact},
    procedures::control_planes::ControlPlaneChange,
    sizing::{
        candidates::{Candidate, Survey},
        placement,
        worker_option::WorkerOption,
        workers::{self, WorkerQuery},
    },
};

/// A worker that fails again this soon after its replacement is not replaced a second time.
const SAME_FAILURE: SignedDuration = SignedDuration::from_mins(10);

/// Replaces a member. Repeating the request after `keep_node` only removes the worker.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Replace {
    pub pool: PoolName,
    pub server: ServerName,
    /// The spares to add. If empty, the planner selects them.
    pub with: BTreeSet<ServerName>,
    /// Only add the spares. The worker keeps its Node and its pods.
    pub keep_node: bool,
}

impl Operation for Replace {
    fn plan(&self, context: &PlanContext<'_>) -> Result<Draft, PlanError> {
        let pool = context.pool_for(&self.pool, NewRun::Repair)?;
        let name = &self.server;
        if pool.is_control_plane(name) {
            return self.plan_control_plane(context, pool);
        }
        context.require_worker("replace", pool, name)?;
        let is_down = context.is_down(pool, name)?;

        let mut survey = context.survey();
        placement::retain_compatible_with(context, pool, &self.with, &mut survey);
        survey.exclude(|spare| placement::selector_mismatch(&pool.scheduling, Role::Worker, spare));
        let spares = self.spares(context, pool, &survey)?;

        let worker = std::slice::from_ref(name);
        let incoming: Vec<_> = spares.iter().map(|spare| spare.name().clone()).collect();
        let outgoing = if self.keep_node { &[] } else { worker };
        // A NotReady worker cannot be drained, so its Node is deleted.
        let lost = if is_down { outgoing } else { &[] };

        let mut next = Pool {
            version: join_version(context, pool, Role::Worker),
            ..pool.clone()
        };
        next.members.extend(
            spares
                .iter()
                .map(|spare| (spare.name().clone(), spare.to_member(Role::Worker))),
        );
        cidr::check_capacity(&next)?;
        let remaining = next.capacity().saturating_sub(pool.members[name].capacity);

        let repos = ResolvedRepos::of(&pool.repos, &parse_version(&next.version)?)?;
        let joining: Vec<_> = spares
            .iter()
            .map(|spare| (spare.name(), spare.capacity))
            .collect();
        let impact = PodImpact::replacing(context, pool, outgoing, lost, &joining, Some(name));
        let awaits_cni = context.observed.awaits_cni(pool);
        let steps = if incoming.is_empty() && outgoing.is_empty() {
            Vec::new()
        } else {
            builder::change(&builder::MembershipChange {
                pool: &next,
                context,
                repos: &repos,
                incoming: &incoming,
                outgoing,
                lost,
                unavailable: &context.unavailable(pool, outgoing),
                accepted_losses: &impact.accepted_losses(),
                awaits_cni,
                cni: None,
            })
        };

        let mut draft = Draft::for_pool(self.clone().into(), next.clone(), steps);
        draft.policy.awaits_cni = awaits_cni;
        draft.policy.replaces = Some(name.clone());
        draft.incoming(&incoming, |_, _| format!("replaces {name}"));
        draft.outgoing(outgoing, |_, _| "replaced".to_owned());
        draft.baseline(context, pool);

        draft.summary.after = if self.keep_node {
            next.capacity()
        } else {
            remaining
        };
        draft.summary.pods = impact;

        self.describe(&mut draft, pool, &incoming);
        self.compare_with_target(&mut draft, context, pool, &next);
        if !incoming.is_empty() {
            draft.describe_joining(context, &survey, &repos);
        }
        if !lost.is_empty() {
            self.warn_node_deletion(&mut draft, context, pool);
        } else if !self.keep_node {
            removal::summarize(&mut draft, context, pool, IfBlocked::Revert, &[]);
        }
        Ok(draft)
    }

    fn command(&self) -> CommandLine {
        CommandLine::new("server replace", &self.server)
            .option("with", &self.with)
            .flag("keep-node", self.keep_node)
    }

    fn pool(&self) -> Option<&PoolName> {
        Some(&self.pool)
    }

    fn activity(&self) -> &'static str {
        "healing"
    }
}

impl Replace {
    /// Returns a request for a complete replacement with automatically selected spares.
    pub const fn new(pool: PoolName, server: ServerName) -> Self {
        Self {
            pool,
            server,
            with: BTreeSet::new(),
            keep_node: false,
        }
    }

    fn plan_control_plane(
        &self,
        context: &PlanContext<'_>,
        pool: &Pool,
    ) -> Result<Draft, PlanError> {
        let name = &self.server;
        if self.keep_node {
            return Err(PlanError::invalid(
                format!("`--keep-node` does not apply to the control plane {name}"),
                "omit it: a failed member must leave etcd before another can join",
            ));
        }

        let change = ControlPlaneChange {
            pool,
            count: pool.intended_control_planes().into(),
            add: &self.with,
            remove: &[name.clone()].into(),
        };
        let mut draft = change.plan(context, self.clone().into())?;
        draft.policy.replaces = Some(name.clone());
        draft.summary.cautions.push(format!(
            "{name} is quarantined until {}",
            shell!("pooldeck server return {}", name)
        ));
        Ok(draft)
    }

    /// Returns the spares that join: the named ones, or else enough for the capacity that is still
    /// missing.
    fn spares<'s, 'a>(
        &self,
        context: &PlanContext<'_>,
        pool: &Pool,
        survey: &'s Survey<'a>,
    ) -> Result<Vec<&'s Candidate<'a>>, PlanError> {
        let name = &self.server;
        for spare in &self.with {
            context.require_compatible_spare(survey, spare)?;
        }

        let missing = missing_capacity(context, pool, name);
        let names = if !self.with.is_empty() || missing == Capacity::default() {
            self.with.clone()
        } else {
            select(context, pool, name, &survey.candidates).ok_or_else(|| {
                let reason = format!("the spares cannot provide its {}", format::size(missing));
                let hint = hint!(
                    "enable another server, choose a smaller one with `--with`, or run {}",
                    suggest!("pool resize", "{} --remove {name}", pool.name)
                );
                PlanError::cannot("replace", name, reason, hint)
            })?
        };

        Ok(survey
            .candidates
            .iter()
            .filter(|spare| names.contains(spare.name()))
            .collect())
    }

    fn describe(&self, draft: &mut Draft, pool: &Pool, incoming: &[ServerName]) {
        let name = &self.server;
        let summary = &mut draft.summary;
        summary.title = match incoming {
            [] if self.keep_node => format!("{name} is already replaced"),
            [] => format!("remove replaced {name} from {}", pool.name),
            _ => format!(
                "replace {name} in {} with {}",
                pool.name,
                format::list(incoming, 3)
            ),
        };

        if self.keep_node {
            summary.cautions.push(format!(
                "{name} keeps its Node and its pods until {}",
                shell!("pooldeck server replace {}", name)
            ));
        }
        summary.cautions.push(format!(
            "{name} is quarantined until {}",
            shell!("pooldeck server return {}", name)
        ));
    }

    /// Warns if smaller spares leave the pool below its target. A replacement never lowers that.
    fn compare_with_target(
        &self,
        draft: &mut Draft,
        context: &PlanContext<'_>,
        pool: &Pool,
        next: &Pool,
    ) {
        let target = Target::of(pool, context.now).size.minimum();
        let replaced = pool.installed_capacity_of([&self.server]);
        let remaining = next.installed_capacity().saturating_sub(replaced);

        draft.summary.desired = target.min(remaining);
        if !remaining.covers(target.min(pool.installed_capacity())) {
            draft.summary.cautions.push(format!(
                "{} is then {} short of its target size",
                pool.name,
                format::amount(target.saturating_sub(remaining))
            ));
        }
    }

    /// Warns that the Node is deleted without a drain, and requires typed confirmation.
    fn warn_node_deletion(&self, draft: &mut Draft, context: &PlanContext<'_>, pool: &Pool) {
        let name = &self.server;
        let summary = &mut draft.summary;
        summary.warn(
            WarningKind::DataLoss,
            name,
            format!("pods and local data on {name}: it is NotReady, so its Node is deleted without a drain"),
        );
        summary
            .unknown
            .extend(pods::unknown(context, pool, std::slice::from_ref(name)));
        summary.notes.push(removal::CLEANED_LATER.to_owned());

        let doubt = match fencing(context.fleet, context.observed, name, context.now) {
            Fencing::Off => None,
            Fencing::On => Some(format!("{name} is still powered on")),
            Fencing::Unavailable(reason) => Some(format!("{name} may still be running ({reason})")),
        };
        if let Some(doubt) = &doubt {
            summary.warn(
                WarningKind::Disruption,
                name,
                format!("{doubt}, so its pods could run twice and corrupt shared storage; power it off first, or pass `--keep-node`"),
            );
            let detach = removal::immediate_detach(pool, name.as_str());
            summary.cautions.extend(detach);
        }

        // If the preview relies on the server being off, each of its steps checks that again.
        for step in draft.steps.iter_mut().filter(|step| step.target == *name) {
            step.policy.requires_power_off = doubt.is_none();
        }

        draft.note_rollback("the Node is deleted last, which cannot be undone");
        draft.require_name(
            &pool.name,
            doubt.unwrap_or_else(|| format!("{name} is powered off and cannot be drained")),
        );
    }
}

/// Returns the part of a worker's installed capacity that no earlier run has replaced.
///
/// If the worker recovered and failed again much later, its replacement may have left the pool.
pub fn missing_capacity(context: &PlanContext<'_>, pool: &Pool, worker: &ServerName) -> Capacity {
    let cluster = context.observed.pools.get(&pool.name);
    let failed_at = cluster.and_then(|cluster| cluster.nodes.get(worker.as_str())?.not_ready_since);
    let has_others = pool.workload_nodes().nth(1).is_some();
    if let Some(quarantine) = context.fleet.quarantined.get(worker)
        && has_others
        && failed_at.is_none_or(|at| at.duration_since(quarantine.since) < SAME_FAILURE)
    {
        return quarantine.missing;
    }

    // A worker that has lost hardware is replaced at its original size.
    let previous = context
        .facts(worker)
        .and_then(|facts| facts.devices.previous_capacity);
    pool.members[worker]
        .capacity
        .max(previous.unwrap_or_default())
        .installed()
}

/// The share of a server's memory that its replacement must have. Servers with the same DIMMs report
/// slightly different totals.
pub(super) const REPLACEMENT_MEMORY_PERCENT: u64 = 95;

/// Returns the least capacity that counts as a replacement for `desired`.
pub fn sufficient(desired: Capacity) -> Capacity {
    let memory = Bytes(desired.memory.0 / 100 * REPLACEMENT_MEMORY_PERCENT);
    Capacity::new(desired.cores.max(1), memory).with_gpus(desired.gpus)
}

/// The harm of a replacement that lacks the worker's labels or taints, so that pods may not select it.
const OTHER_LABELS_HARM: u64 = 10_000;

/// The harm of each replacement, because a pod that fits the worker may not fit a part of its capacity.
const SPLIT_HARM: u64 = 100;

/// The harm of a replacement in another zone, which pods that spread over zones cannot use.
const OTHER_ZONE_HARM: u64 = 1;

/// Selects spares with the worker's capacity, preferring those with its labels. Failing that, it
/// settles for the pool's target size. `None` if the spares provide neither. A GPU worker is
/// replaced only by as many GPUs of the same model.
pub fn select(
    context: &PlanContext<'_>,
    pool: &Pool,
    worker: &ServerName,
    spares: &[Candidate<'_>],
) -> Option<BTreeSet<ServerName>> {
    if spares.is_empty() {
        return None;
    }
    let server = context.fleet.servers.get(worker)?;
    let missing = missing_capacity(context, pool, worker);

    let allowed = spares.iter().filter(|spare| {
        placement::selector_mismatch(&pool.scheduling, Role::Worker, spare).is_none()
            && placement::has_gpu_model_of(context, worker, spare)
    });
    let options: Vec<_> = allowed
        .map(|spare| {
            let mut labels = server.labels.iter();
            let has_labels = labels.all(|(key, value)| spare.server.labels.get(key) == Some(value))
                && spare.server.taints == server.taints;
            let harm = SPLIT_HARM
                + u64::from(!has_labels) * OTHER_LABELS_HARM
                + u64::from(spare.server.zone != server.zone) * OTHER_ZONE_HARM;
            WorkerOption {
                harm,
                ..placement::worker_option(context, Some(pool), spare)
            }
        })
        .collect();
    let choose = |wanted| {
        let selection = workers::choose(&WorkerQuery::of_spares(sufficient(wanted), &options));
        selection.ok().map(|selection| selection.names().collect())
    };
    if let Some(names) = choose(missing) {
        return Some(names);
    }

    // The spares cannot match the worker. Settle for what the pool lacks of its target.
    let working = pool
        .workload_nodes()
        .filter(|(name, _)| *name != worker && !context.fleet.quarantined.contains_key(*name));
    let shortfall = Target::of(pool, context.now)
        .size
        .minimum()
        .saturating_sub(pool.installed_capacity_of(working.map(|(name, _)| name)))
        .with_gpus(missing.gpus);
    if shortfall == Capacity::default() {
        return None;
    }
    choose(shortfall)
}
