//! `pool resize`: adds and removes workers, by capacity or by name.
//!
//! Workers are removed only if the request names them or lowers a total. Control planes have their own
//! operation.

use std::collections::BTreeSet;

use jiff::Timestamp;
use pooldeck_model::{
    AutomationMode, Bytes, Capacity, Hint, Pool, PoolName, Role, ServerName, SizeChange,
    error::{Diagnostic, ErrorKind},
    hint,
    name::ScheduleName,
    pool::{fit::Fit, labels::LabelSelector, schedule::Schedule},
    suggest,
};
use serde::{Deserialize, Serialize};

use super::{Draft, Operation, Plan, Request, plan};
use crate::plan::{
    IfBlocked, NearMatch, PlanError, PlanSummary, StateChange, Step, builder,
    checks::removal,
    command::CommandLine,
    config::{
        cidr,
        repos::{self, ResolvedRepos},
    },
    context::{self, PlanContext},
    error::Shortage,
    format,
    pods::{PodCapacity, PodImpact, risk},
    procedures::warm,
    scheduler::Cluster,
    sizing::{
        candidates::Survey,
        lending,
        placement::{self, worker_option},
        select::{self, CapacityWeights, WorkerOption},
        workers::{self, WorkerQuery, WorkerSelection},
    },
};

/// Resizes a pool by absolute or relative capacity, by named servers, or both.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Resize {
    pub pool: PoolName,
    /// Logical CPUs.
    pub cores: Option<SizeChange<u32>>,
    pub memory: Option<SizeChange<Bytes>>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub gpus: Option<SizeChange<u32>>,
    /// The pods that must fit, instead of the totals.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fit: Option<Fit>,
    pub add: BTreeSet<ServerName>,
    pub remove: BTreeSet<ServerName>,
    /// Limits the servers that are selected automatically. Unlike the pool's selector, it is not kept.
    #[serde(default, skip_serializing_if = "LabelSelector::is_empty")]
    pub only: LabelSelector,
    /// Allow an absolute size that removes workers.
    pub shrink: bool,
    /// Accept up to 5% less capacity than requested.
    pub accept_less: bool,
    pub if_blocked: IfBlocked,
    /// Keeps automation from reversing the change before this time.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub keep_until: Option<Timestamp>,
    /// Set if a schedule makes the change. The desired size is then kept, so that the pool can return to it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub scheduled: bool,
}

impl Resize {
    /// Returns a request that changes nothing.
    pub fn unchanged(pool: PoolName) -> Self {
        Self {
            pool,
            cores: None,
            memory: None,
            gpus: None,
            add: BTreeSet::new(),
            remove: BTreeSet::new(),
            shrink: false,
            only: LabelSelector::default(),
            accept_less: false,
            if_blocked: IfBlocked::Revert,
            fit: None,
            keep_until: None,
            scheduled: false,
        }
    }

    const fn is_relative_growth(&self) -> bool {
        matches!(self.cores, Some(SizeChange::More(_)))
            || matches!(self.memory, Some(SizeChange::More(_)))
    }
}

impl Operation for Resize {
    fn plan(&self, context: &PlanContext<'_>) -> Result<Draft, PlanError> {
        let mut draft = resize(context, self)?;
        lending::warn_of_lost_loans(&mut draft, context, |_| true);
        Ok(draft)
    }

    fn command(&self) -> CommandLine {
        let cores = self.cores.map(|it| signed(it, |n| n.to_string()));
        let if_blocked = match self.if_blocked {
            IfBlocked::Wait => Some("wait"),
            IfBlocked::Revert => None,
            IfBlocked::Suggest => Some("suggest"),
        };
        CommandLine::new("pool resize", &self.pool)
            .option("cores", cores)
            .option("memory", self.memory.map(|it| signed(it, Bytes::exact)))
            .option("gpus", self.gpus.map(|it| signed(it, |n| n.to_string())))
            .fit(self.fit)
            .option("add", &self.add)
            .option("remove", &self.remove)
            .selector("only", &self.only)
            .flag("shrink", self.shrink)
            .flag("accept-less", self.accept_less)
            .option("if-blocked", if_blocked)
            .option("keep-until", self.keep_until)
    }

    fn pool(&self) -> Option<&PoolName> {
        Some(&self.pool)
    }

    /// Plans the same size again, with the retained servers pinned to the pool.
    fn suggest_alternative(
        &self,
        context: &PlanContext<'_>,
        original: &Plan,
        retained: &BTreeSet<ServerName>,
    ) -> Option<Diagnostic> {
        let mut fleet = context.fleet.clone();
        if let Some(pool) = fleet.pools.get_mut(&self.pool) {
            // Workers are removed only if the request lowers the desired size.
            pool.desired = pool.capacity();
        }
        let retry = Request::from(Self {
            cores: Some(SizeChange::To(original.summary.desired.cores)),
            memory: Some(SizeChange::To(original.summary.desired.memory)),
            gpus: Some(SizeChange::To(original.summary.desired.gpus)),
            fit: None,
            add: retained.clone(),
            remove: BTreeSet::new(),
            shrink: true,
            ..self.clone()
        });
        let kept = format::list(retained, retained.len());
        let cause = match plan(&fleet, context.observed, &retry, context.now, context.site) {
            Ok(Plan {
                policy,
                summary,
                steps,
                ..
            }) => {
                let blocked = summary.all_blocked(1).into_iter().next();
                if blocked.is_none() && !steps.is_empty() {
                    let removed = format::list(&policy.leaving, policy.leaving.len());
                    let request = Request::from(Self {
                        add: policy.joining,
                        remove: policy.leaving,
                        cores: None,
                        memory: None,
                        gpus: None,
                        fit: None,
                        shrink: false,
                        ..self.clone()
                    });
                    let message = format!("{removed} can be removed instead of {kept}");
                    return Some(
                        Diagnostic::new(ErrorKind::FailedPrecondition, message)
                            .with_hint(hint!("run {}", &request)),
                    );
                }
                blocked.or(summary.cannot_shrink.map(|it| it.message))
            }
            Err(error) => Some(Diagnostic::from(error).message),
        };
        Some(Diagnostic {
            kind: ErrorKind::FailedPrecondition,
            message: format!("no other server can be removed instead of {kept}"),
            cause,
            hint: Some(hint!("unblock its pods, then run {}", &original.request)),
        })
    }
}

fn signed<T>(change: SizeChange<T>, text: fn(T) -> String) -> String {
    match change {
        SizeChange::To(n) => text(n),
        SizeChange::More(n) => format!("+{}", text(n)),
        SizeChange::Less(n) => format!("-{}", text(n)),
    }
}

/// The membership change that a resize resolves to.
struct Resolution<'a> {
    /// The pool before the change.
    pool: &'a Pool,
    request: &'a Resize,
    totals: Option<ResizeTotals>,
    /// All workers after the change.
    workers: Vec<WorkerOption<'a>>,
    incoming: Vec<ServerName>,
    outgoing: Vec<ServerName>,
}

/// Plans the resize, without a warning for borrowed workers.
pub(super) fn resize(context: &PlanContext<'_>, request: &Resize) -> Result<Draft, PlanError> {
    let pool = context.pool(&request.pool)?;
    let pod_capacity = PodCapacity::of(context, pool, context.cluster(pool)?);
    let survey = survey(context, pool, request);
    check_names(context, pool, request, &survey)?;
    let (resolution, near_match, mut pods) =
        select_and_assess(context, pool, request, &survey, &pod_capacity)?;
    let next = resolution.pool_during_run(context, &survey)?;
    let repos = ResolvedRepos::of(&pool.repos, &repos::parse_version(&next.version)?)?;
    let (lost, joining) = (resolution.lost(context), resolution.joining());
    if let ([server], [], None) = (&resolution.outgoing[..], &joining[..], &resolution.totals)
        && context.simulates_drains
        && pods.confirmation_reason().is_some()
    {
        pods.safer_removal = risk::safer_removal(context, pool, server);
    }
    let mut steps = resolution.steps(context, &next, &repos, &lost, &pods);
    let kept = resolution.keep(context, &mut steps)?;
    let desired = resolution
        .totals
        .as_ref()
        .map_or(next.desired, |totals| totals.desired);
    // A schedule leaves the desired size in the record, but does not aim for it.
    let desired = if request.scheduled || pool.resized_by_schedule && resolution.totals.is_none() {
        desired.min(select::total(&resolution.workers))
    } else {
        desired
    };
    let stored = next.desired;
    let mut draft = Draft::for_pool(Request::Resize(request.clone()), next, steps);
    draft.policy.if_blocked = request.if_blocked;
    draft.policy.has_alternatives = true;
    draft.policy.awaits_cni = context.observed.awaits_cni(pool);
    draft.incoming(&resolution.incoming, |name, _| {
        if request.add.contains(name) {
            "requested by name".to_owned()
        } else if request.fit.is_some() {
            "needed for the pods".to_owned()
        } else {
            workers::reason_to_add(&resolution.workers, name, desired)
        }
    });
    draft.outgoing(&resolution.outgoing, |name, _| {
        if request.remove.contains(name) {
            "requested by name".to_owned()
        } else {
            workers::reason_to_remove(&resolution.workers, resolution.outgoing.len())
        }
    });
    draft.baseline(context, pool);
    let summary = &mut draft.summary;
    summary.title = title(pool, &resolution.incoming, &resolution.outgoing);
    summary.after = select::total(&resolution.workers);
    summary.desired = desired;
    summary.near_match = near_match;
    summary.pods = pods;
    let after: Vec<_> = resolution
        .workers
        .iter()
        .map(|worker| (worker.name, worker.capacity))
        .collect();
    summary.allocatable = Some(pod_capacity.allocatable(&after, request.fit));
    summary.cautions.extend(
        request
            .fit
            .and_then(|fit| pod_capacity.crowding(fit, &after)),
    );
    summary.effects.extend(kept);
    resolution.note_automation(context, summary);
    summary.cautions.extend(
        request
            .only
            .caution(context.fleet, context.observed, &request.add),
    );
    draft.note_survey(&survey);
    // Adding or removing servers by name also changes the desired capacity.
    if resolution.totals.is_none()
        && !request.scheduled
        && stored != pool.desired
        && !resolution.keeps_membership()
    {
        let (now, before) = (stored.format_desired(), pool.desired.format_desired());
        let note = format!(
            "the desired capacity of {} changes from {before} to {now}",
            pool.name
        );
        draft.summary.notes.push(note);
    }
    if !resolution.incoming.is_empty() {
        draft.note_repos(context, &repos);
        draft.allow_node_networks(context);
        draft.note_smoke_test();
        draft.note_reservations();
    }
    if resolution.outgoing.is_empty() {
        draft.summary.cannot_shrink = resolution.explain_no_shrink();
    } else {
        removal::summarize(&mut draft, context, pool, request.if_blocked, &lost);
    }
    Ok(draft)
}

/// Selects the workers and predicts the effect on pods. Tries other selections only if pods would not fit.
fn select_and_assess<'a>(
    context: &PlanContext<'a>,
    pool: &'a Pool,
    request: &'a Resize,
    survey: &Survey<'a>,
    pod_capacity: &PodCapacity<'_>,
) -> Result<(Resolution<'a>, Option<NearMatch>, PodImpact), PlanError> {
    let select = |avoids_stranding| {
        let selection = select_workers(
            context,
            pool,
            request,
            survey,
            pod_capacity,
            avoids_stranding,
        )?;
        let resolution = resolve(pool, request, selection.workers)?;
        let pods = PodImpact::of(
            context,
            pool,
            &resolution.outgoing,
            &resolution.lost(context),
            &resolution.joining(),
        );
        Ok((resolution, selection.near_match, pods))
    };
    let (resolution, near_match, pods) = select(false)?;
    let has_choice = resolution
        .outgoing
        .iter()
        .any(|name| !request.remove.contains(name));
    let may_not_fit = pods
        .rescheduling
        .as_ref()
        .is_none_or(|result| result.pending > 0);
    if context.simulates_drains && request.fit.is_none() && has_choice && may_not_fit {
        return select(true);
    }
    Ok((resolution, near_match, pods))
}

/// Classifies the servers outside pools, and excludes those that this resize may not add.
fn survey<'a>(context: &PlanContext<'a>, pool: &Pool, request: &Resize) -> Survey<'a> {
    let mut survey = context.survey();
    placement::retain_compatible(context, pool, &mut survey);
    let staying = pool
        .workload_nodes()
        .filter(|(name, _)| !request.remove.contains(*name));
    let gpus = staying.map(|(_, capacity)| capacity).sum::<Capacity>().gpus;
    let needs_gpus = ResizeTotals::of(pool, request).is_some_and(|it| gpus < it.desired.gpus)
        || request.fit.is_some_and(|fit| fit.gpus > 0);
    survey.exclude(|it| {
        placement::worker_objection(
            &pool.scheduling,
            it,
            needs_gpus || request.add.contains(it.name()),
        )
    });
    survey.exclude(|spare| {
        request
            .only
            .mismatch_reason(spare.server, Some(spare.facts))
            .filter(|_| !request.add.contains(spare.name()))
    });
    survey
}

/// Derives the joining and leaving servers. Rejects an absolute size that removes workers without
/// `--shrink`.
fn resolve<'a>(
    pool: &'a Pool,
    request: &'a Resize,
    workers: Vec<WorkerOption<'a>>,
) -> Result<Resolution<'a>, PlanError> {
    if workers.is_empty() || removes_everything(pool, request) {
        return Err(PlanError::invalid(
            "a pool needs at least one worker",
            last_worker_hint(pool),
        ));
    }
    let gpus = pool.capacity().gpus;
    if matches!(request.gpus, Some(SizeChange::Less(count)) if count > gpus) {
        return Err(PlanError::invalid(
            format!(
                "pool \"{}\" has only {}",
                pool.name,
                format::count(gpus as usize, "GPU")
            ),
            "to remove all of them, use `--gpus 0 --shrink`",
        ));
    }
    let leaving = |name: &&ServerName| !workers.iter().any(|it| it.name == *name);
    let members = pool.with_role(Role::Worker).map(|(name, _)| name);
    let outgoing: Vec<ServerName> = members.filter(leaving).cloned().collect();
    let joining = workers.iter().filter(|it| !it.member);
    let incoming = joining.map(|it| it.name.clone()).collect();
    let totals = ResizeTotals::of(pool, request);
    let removes_unnamed = outgoing.iter().any(|name| !request.remove.contains(name));
    if let Some(totals) = &totals
        && removes_unnamed
        && !request.shrink
        && !totals.implicit_shrinks.is_empty()
    {
        return Err(PlanError::precondition(
            format!(
                "this would remove workers ({})",
                totals.implicit_shrinks.join("; ")
            ),
            "pass `--shrink` to allow it, or use `+N` or `-N` for a relative change",
        ));
    }
    Ok(Resolution {
        pool,
        request,
        totals,
        workers,
        incoming,
        outgoing,
    })
}

impl Resolution<'_> {
    /// Returns the pool record during the run, with both joining and leaving members.
    fn pool_during_run(
        &self,
        context: &PlanContext<'_>,
        survey: &Survey<'_>,
    ) -> Result<Pool, PlanError> {
        let mut next = self.pool.clone();
        if !self.keeps_membership() {
            // A removal must stay possible, because a failed node blocks the rest of an upgrade.
            next.version = if self.incoming.is_empty() {
                context::join_version(context, self.pool)
            } else {
                context::current_version(context, self.pool, &self.outgoing)?
            };
        }
        let after = select::total(&self.workers);
        next.desired = if let Some(totals) = &self.totals {
            totals.stored
        } else if self.keeps_membership() || self.request.scheduled && self.pool.resized_by_schedule
        {
            self.pool.desired
        } else if self.request.scheduled {
            // The pool returns to the size that it has now, whatever was requested.
            let capacity = self.pool.capacity();
            if self.pool.has_surplus_worker() {
                capacity
            } else {
                self.pool.desired.min(capacity)
            }
        } else if self.request.fit.is_some() {
            after
        } else {
            // Servers added by name raise the desired capacity; removals cap it at what remains.
            // What a scheduled maximum has taken still counts as remaining.
            let withheld = if self.pool.resized_by_schedule {
                self.pool.desired.saturating_sub(self.pool.capacity())
            } else {
                Capacity::default()
            };
            (self.pool.desired + self.added()).min(after + withheld)
        };
        next.resized_by_schedule |= self.request.scheduled;
        for name in &self.incoming {
            if let Some(it) = survey.candidates.iter().find(|it| it.name() == name) {
                next.members
                    .insert(name.clone(), it.to_member(Role::Worker));
            }
        }
        cidr::check_capacity(&next)?;
        Ok(next)
    }

    /// Makes the last step record the schedule that `--keep-until` asks for, and describes it.
    fn keep(
        &self,
        context: &PlanContext<'_>,
        steps: &mut [Step],
    ) -> Result<Option<String>, PlanError> {
        let Some(until) = self.request.keep_until else {
            return Ok(None);
        };
        if until <= context.now {
            return Err(PlanError::invalid(
                "`--keep-until` is in the past",
                "give a later time",
            ));
        }
        let Some(last) = steps.last_mut() else {
            let (name, cores) = (&self.pool.name, self.pool.capacity().cores);
            return Err(PlanError::precondition(
                format!(
                    "`--keep-until` has no resize to keep, because {name} already has that size"
                ),
                hint!(
                    "to keep its size, run {}",
                    suggest!(
                        "pool schedule",
                        "{name} keep --min-cores {cores} --until {until:.0}"
                    )
                ),
            ));
        };
        let schedule =
            Schedule::for_resize(self.pool.capacity(), select::total(&self.workers), until);
        let (settings, size) = (&self.pool.automation, select::total(&self.workers));
        if settings.autoscale != AutomationMode::Off
            && !schedule.max.or_unlimited().covers(settings.min)
        {
            let (name, lower) = (&self.pool.name, settings.min.min(size));
            let options = [
                (lower.cores < settings.min.cores).then(|| format!(" --min-cores {}", lower.cores)),
                (lower.memory < settings.min.memory)
                    .then(|| format!(" --min-memory {}GiB", lower.memory.0 >> 30)),
                (lower.gpus < settings.min.gpus).then(|| format!(" --min-gpus {}", lower.gpus)),
            ];
            let options: String = options.into_iter().flatten().collect();
            return Err(PlanError::precondition(
                format!(
                    "cannot keep {name} at {}, because autoscaling keeps at least {}",
                    format::size(size),
                    settings.min.format_nonzero().unwrap_or_default()
                ),
                hint!(
                    "first lower that minimum with {}",
                    suggest!("pool set", "{name}{options}")
                ),
            ));
        }
        let mut pool = self.pool.clone();
        let replaced = pool
            .remove_contradicted(&schedule)
            .into_iter()
            .filter(|(_, old)| old.next(context.now).is_some());
        let replaced: Vec<_> = replaced
            .map(|(name, old)| format!("; it replaces {name} ({})", old.describe()))
            .collect();
        let name = unused_kept_name(&pool, context.now)?;
        let effect = format!(
            "adds the schedule {name}: {}{}",
            schedule.describe(),
            replaced.concat()
        );
        pool.schedules.insert(name.clone(), schedule.clone());
        pool.validate_schedules(context.now)?;
        last.policy
            .on_success
            .push(StateChange::KeepSize(name, Box::new(schedule)));
        Ok(Some(effect))
    }

    /// Describes the automation that may reverse a manual change, and a request for more that adds nothing.
    fn note_automation(&self, context: &PlanContext<'_>, summary: &mut PlanSummary) {
        let (pool, limits) = (self.pool, self.pool.limits_at(context.now));
        if self.request.keep_until.is_none() && !self.keeps_membership() && !self.request.scheduled
        {
            summary.cautions.extend(autoscale_caution(pool));
        }
        if self.totals.is_some()
            && self.keeps_membership()
            && !summary.after.covers(summary.desired)
        {
            summary.cautions.push(format!("no server is added, because {} is within 5% of that size; omit `--accept-less` to get all of it", pool.name));
        }
        let grows_past = !self.incoming.is_empty() && !limits.max.covers(summary.after);
        let shrinks_below = !self.outgoing.is_empty() && !summary.after.covers(limits.min);
        let opposed = limits
            .lowered_by
            .iter()
            .filter(|_| grows_past)
            .chain(limits.raised_by.iter().filter(|_| shrinks_below));
        let is_replaced = |name: &ScheduleName| {
            self.request.keep_until.is_some() && Schedule::is_kept_resize(name.as_str())
        };
        summary.cautions.extend(opposed.filter(|name| !is_replaced(name)).map(|name| {
        format!("schedule {name} will reverse this; remove it with `pooldeck pool schedule {} {name} --remove`", pool.name)
    }));
    }

    /// Returns the outgoing workers that cannot be drained.
    fn lost(&self, context: &PlanContext<'_>) -> Vec<ServerName> {
        let outgoing = self.outgoing.iter();
        outgoing
            .filter(|name| context.observed.is_lost(&self.pool.name, name))
            .cloned()
            .collect()
    }

    fn joining(&self) -> Vec<(&ServerName, Capacity)> {
        let joining = self.workers.iter().filter(|worker| !worker.member);
        joining
            .map(|worker| (worker.name, worker.capacity))
            .collect()
    }

    fn added(&self) -> Capacity {
        let joining = self.workers.iter().filter(|it| !it.member);
        select::total(joining)
    }

    fn steps(
        &self,
        context: &PlanContext<'_>,
        next: &Pool,
        repos: &ResolvedRepos,
        lost: &[ServerName],
        pods: &PodImpact,
    ) -> Vec<Step> {
        if self.keeps_membership() {
            return Vec::new();
        }
        builder::change(&builder::MembershipChange {
            pool: next,
            context,
            repos,
            incoming: &self.incoming,
            outgoing: &self.outgoing,
            lost,
            unavailable: &context.unavailable(self.pool, &self.outgoing),
            accepted_losses: &pods.accepted_losses(),
            awaits_cni: context.observed.awaits_cni(self.pool),
            cni: None,
        })
    }

    fn keeps_membership(&self) -> bool {
        self.incoming.is_empty() && self.outgoing.is_empty()
    }

    /// Explains why a request to shrink removes nothing, and suggests the worker that comes
    /// closest.
    fn explain_no_shrink(&self) -> Option<Diagnostic> {
        let totals = self.totals.as_ref().filter(|totals| totals.shrinks)?;
        if let [only] = &self.workers[..] {
            let message = format!("no server can be removed: {} is the only worker", only.name);
            let error = Diagnostic::new(ErrorKind::FailedPrecondition, message);
            return Some(error.with_hint(last_worker_hint(self.pool)));
        }
        if !self.request.only.is_empty() {
            let message = format!(
                "no worker that matches `{}` can be removed at that size",
                self.request.only
            );
            return Some(
                Diagnostic::new(ErrorKind::FailedPrecondition, message)
                    .with_hint("lower the size further, or match more workers"),
            );
        }
        let (desired, all) = (totals.desired, select::total(&self.workers));
        let weights = CapacityWeights::of(desired);
        let missing =
            |it: &WorkerOption<'_>| desired.saturating_sub(all.saturating_sub(it.capacity));
        let members = self
            .workers
            .iter()
            .filter(|it| it.member && !self.pool.is_control_plane(it.name))
            .filter(|it| missing(it) != Capacity::default());
        let first = members.min_by_key(|it| (weights.score(missing(it)), it.name))?;
        let left = all.saturating_sub(first.capacity);
        let reasons = [
            (left.cores < desired.cores).then(|| format::cpus(desired.cores)),
            (left.memory < desired.memory).then(|| desired.memory.to_string()),
            desired.format_gpus().filter(|_| left.gpus < desired.gpus),
        ];
        let kept = reasons
            .into_iter()
            .flatten()
            .collect::<Vec<_>>()
            .join(" and ");
        let name = &self.pool.name;
        let hint = hint!(
            "to remove it anyway, run {}",
            suggest!("pool resize", "{name} --remove {}", first.name)
        );
        let omitted = self.omitted_dimension(left, desired);
        let message = format!(
            "no server can be removed: without {} the pool has {}, below the desired {kept}{omitted}",
            first.name,
            format::size(left)
        );
        Some(Diagnostic::new(ErrorKind::FailedPrecondition, message).with_hint(hint))
    }

    /// Points out when the limiting dimension is one that the request did not mention.
    fn omitted_dimension(&self, left: Capacity, desired: Capacity) -> &'static str {
        match (self.request.cores, self.request.memory) {
            (_, None) if left.memory < desired.memory => " (lower the memory too)",
            (None, _) if left.cores < desired.cores => " (lower the cores too)",
            _ => "",
        }
    }
}

/// Returns a name for the schedule of `--keep-until` that no current schedule has, so that earlier ones still apply.
fn unused_kept_name(pool: &Pool, now: Timestamp) -> Result<ScheduleName, Diagnostic> {
    let numbered =
        (2..=pool.schedules.len() + 1).map(|number| format!("{}-{number}", Schedule::KEPT_RESIZE));
    let mut names = [Schedule::KEPT_RESIZE.to_owned()]
        .into_iter()
        .chain(numbered);
    let is_used = |name: &String| {
        pool.schedules
            .iter()
            .any(|(used, schedule)| used.as_str() == name && schedule.next(now).is_some())
    };
    names
        .find(|name| !is_used(name))
        .unwrap_or_default()
        .parse()
}

/// Warns that autoscaling may reverse a manual change of the pool's size, if it is on.
pub(super) fn autoscale_caution(pool: &Pool) -> Option<String> {
    (pool.automation.autoscale == AutomationMode::Auto).then(|| {
        format!(
            "autoscaling of {} may reverse this within minutes; prevent that with `--keep-until`",
            pool.name
        )
    })
}

fn last_worker_hint(pool: &Pool) -> Hint {
    let name = &pool.name;
    let workers: Vec<_> = pool.with_role(Role::Worker).collect();
    let alternative = match workers[..] {
        [(only, _)] => {
            hint!(
                "replace it with {}",
                suggest!("pool resize", "{name} --add SERVER --remove {only}")
            )
        }
        _ => "remove fewer workers".into(),
    };
    hint!(
        "{}, or delete the pool with `pooldeck pool destroy {name}`",
        alternative
    )
}

fn title(pool: &Pool, joining: &[ServerName], leaving: &[ServerName]) -> String {
    let name = &pool.name;
    // Name a single server, so that the run history identifies it.
    let by = |all: &[ServerName]| match all {
        [only] => format!("1 server ({only})"),
        all => format::count(all.len(), "server"),
    };
    match (joining, leaving) {
        ([], []) => format!("no changes to {name}"),
        (all, []) => format!("grow {name} by {}", by(all)),
        ([], all) => format!("shrink {name} by {}", by(all)),
        ([added], [removed]) => format!("resize {name}: add {added}, remove {removed}"),
        (all, out) => {
            let joining = format::count(all.len(), "server");
            format!("resize {name}: add {joining}, remove {}", out.len())
        }
    }
}

/// Checks that servers named with `--add` are spare and those named with `--remove` are workers of
/// the pool.
fn check_names(
    context: &PlanContext<'_>,
    pool: &Pool,
    request: &Resize,
    survey: &Survey<'_>,
) -> Result<(), PlanError> {
    for name in &request.add {
        if request.remove.contains(name) {
            return Err(PlanError::invalid(
                format!("cannot both add and remove {name}"),
                "pass it to either `--add` or `--remove`",
            ));
        }
        if pool.members.contains_key(name) {
            continue;
        }
        context.require_compatible_spare(survey, name)?;
    }
    for name in &request.remove {
        let relation = match pool.members.get(name).map(|member| member.role) {
            Some(Role::Worker) => continue,
            Some(Role::ControlPlane) => "a control plane",
            None => "not a member",
        };
        let pool = &pool.name;
        let reason = format!("it is {relation} of pool \"{pool}\"");
        let hint = format!(
            "to remove a control plane, add `--control-planes N`; see `pooldeck pool show {pool}`"
        );
        return Err(PlanError::cannot("remove", name, reason, hint));
    }
    Ok(())
}

/// Selects the workers after the resize. Named servers always take precedence.
///
/// `avoids_stranding` tries other selections, which takes one simulated drain each.
fn select_workers<'a>(
    context: &PlanContext<'a>,
    pool: &'a Pool,
    request: &Resize,
    survey: &Survey<'a>,
    pod_capacity: &PodCapacity<'_>,
    avoids_stranding: bool,
) -> Result<WorkerSelection<'a>, PlanError> {
    let zone = |name: &ServerName| context.fleet.servers.get(name)?.zone.as_deref();
    let nodes = context.observed.pools.get(&pool.name);
    let unschedulable = |name: &ServerName| {
        let node = nodes.and_then(|cluster| cluster.nodes.get(name.as_str()));
        node.is_some_and(|node| !node.is_schedulable())
    };
    let totals = ResizeTotals::of(pool, request);
    let shrinks = totals.as_ref().is_some_and(|totals| totals.shrinks)
        || request.fit.is_some() && request.shrink;
    let shrinking = nodes.filter(|_| shrinks).map(|it| Cluster::new(it, &[]));
    let risks = shrinking
        .as_ref()
        .map(risk::removal_risks)
        .unwrap_or_default();
    let disrupted_pods = |name: &ServerName| risks.get(name.as_str()).copied().unwrap_or(0);
    let members = pool
        .workload_nodes()
        .filter(|(name, _)| !request.remove.contains(*name))
        .map(|(name, capacity)| WorkerOption {
            name,
            capacity,
            zone: zone(name),
            member: true,
            is_restricted: false,
            unschedulable: unschedulable(name),
            disrupted_pods: disrupted_pods(name),
        });
    let all = members.chain(survey.candidates.iter().map(worker_option));
    let is_named = |it: &WorkerOption<'_>| request.add.contains(it.name);
    // A worker that is borrowed or in maintenance is removed only by name.
    let in_maintenance =
        |it: &WorkerOption<'_>| context.fleet.maintenance(it.name, context.now).is_some();
    let only_gpus = totals.as_ref().is_some_and(|it| it.only_gpus);
    let is_left_out = |name: &ServerName| {
        let server = context.fleet.servers.get(name);
        server.is_some_and(|server| {
            request
                .only
                .mismatch_reason(server, context.observed.facts(name))
                .is_some()
        })
    };
    let must_stay = |it: &WorkerOption<'_>| {
        !shrinks
            || in_maintenance(it)
            || is_left_out(it.name)
            || pool.loans.contains_key(it.name)
            || pool.is_control_plane(it.name)
            || (only_gpus || request.fit.is_some_and(|fit| fit.gpus > 0)) && it.capacity.gpus == 0
            || request.fit.is_some_and(|fit| fit.gpus == 0) && it.capacity.gpus > 0
    };
    let (fixed, mut movable): (Vec<_>, Vec<_>) =
        all.partition(|it| is_named(it) || it.member && must_stay(it));
    if totals.is_none() && request.fit.is_none() {
        movable.clear();
    }
    let desired = totals.map_or_else(Capacity::default, |totals| totals.desired);
    let query = WorkerQuery {
        desired,
        shrinks,
        fixed: &fixed,
        movable: &movable,
        accept_less: request.accept_less,
        base: if request.is_relative_growth() {
            pool.capacity()
        } else {
            Capacity::default()
        },
    };
    let shortage = |near_match: Option<NearMatch>, fit| {
        let all = fixed.iter().chain(&movable);
        PlanError::Shortage(Box::new(Shortage {
            desired,
            servers: all.clone().filter(|it| !it.member).count(),
            available: select::total(all),
            excluded: survey.excluded.clone(),
            new_pool: false,
            fits_on_control_planes: false,
            near_match: near_match.map(|near_match| near_match.text),
            fit,
        }))
    };
    if let Some(fit) = request.fit {
        return workers::choose_to_fit(pod_capacity, fit, &fixed, &movable)
            .map_err(|pods| shortage(None, Some((fit, pods))));
    }
    let selection = workers::choose(&query).map(|first| match &shrinking {
        Some(cluster) if avoids_stranding => workers::avoid_stranding(cluster, pool, &query, first),
        _ => first,
    });
    let mut selection = selection.map_err(|near_match| shortage(near_match, None))?;
    warm::prefer(
        &mut selection,
        pool,
        &survey.candidates,
        &request.add,
        desired,
    );
    Ok(selection)
}

/// A resize as absolute totals. Relative changes count from the current capacity; an omitted
/// dimension keeps its desired value.
#[derive(Debug, Clone, PartialEq, Eq)]
struct ResizeTotals {
    /// The capacity that the selection must reach.
    pub desired: Capacity,
    /// The desired capacity to store in the pool record.
    pub stored: Capacity,
    pub shrinks: bool,
    /// Only the GPUs are lowered, so workers without any stay.
    pub only_gpus: bool,
    /// Describes absolute values that lower a total: `cores 96 → 8: shrink by 88`.
    pub implicit_shrinks: Vec<String>,
}

/// Returns whether a relative decrease is at least the pool's whole capacity.
fn removes_everything(pool: &Pool, request: &Resize) -> bool {
    let current = pool.capacity();
    let cores = matches!(request.cores, Some(SizeChange::Less(n)) if n >= current.cores);
    cores || matches!(request.memory, Some(SizeChange::Less(n)) if n >= current.memory)
}

impl ResizeTotals {
    /// Returns `None` if the request gives no size.
    pub fn of(pool: &Pool, request: &Resize) -> Option<Self> {
        if request.cores.is_none() && request.memory.is_none() && request.gpus.is_none() {
            return None;
        }
        let current = pool.capacity();
        let count = |change: Option<SizeChange<u32>>, current: u32| {
            change.map(|it| u32::try_from(it.total(current.into())).unwrap_or(u32::MAX))
        };
        let (cores, gpus) = (
            count(request.cores, current.cores),
            count(request.gpus, current.gpus),
        );
        let fewer_gpus = lowers(request.gpus, pool.desired.gpus, current.gpus);
        let memory = request
            .memory
            .map(|change| Bytes(change.total(current.memory.0)));
        let fewer = lowers(request.cores, pool.desired.cores, current.cores);
        let less = lowers(request.memory, pool.desired.memory, current.memory);
        let mut implicit_shrinks = Vec::new();
        if let (Some(SizeChange::To(to)), true) = (request.cores, fewer) {
            let decrease = current.cores - to;
            implicit_shrinks.push(format!(
                "cores {} → {to}: shrink by {decrease}",
                current.cores
            ));
        }
        if let (Some(SizeChange::To(to)), true) = (request.memory, less) {
            let decrease = Bytes(current.memory.0 - to.0);
            implicit_shrinks.push(format!(
                "memory {} → {to}: shrink by {decrease}",
                current.memory
            ));
        }
        if let (Some(SizeChange::To(to)), true) = (request.gpus, fewer_gpus) {
            let decrease = current.gpus - to;
            implicit_shrinks.push(format!(
                "GPUs {} → {to}: shrink by {decrease}",
                current.gpus
            ));
        }
        let or_else = |other: Capacity| Capacity {
            cores: cores.unwrap_or(other.cores),
            memory: memory.unwrap_or(other.memory),
            gpus: gpus.unwrap_or(other.gpus),
        };
        let (mut kept, mut stored) = (pool.desired.min(current), pool.desired);
        if fewer_gpus && !fewer && !less {
            // Only GPU servers leave, and their cores and memory leave with them.
            let others = pool
                .workload_nodes()
                .map(|(_, it)| it)
                .filter(|it| it.gpus == 0);
            kept = kept.min(others.sum());
            stored = kept;
        }
        Some(Self {
            // Do not make up an existing shortfall in a dimension that was not requested.
            desired: or_else(kept),
            stored: or_else(stored),
            shrinks: fewer || less || fewer_gpus,
            only_gpus: fewer_gpus && !fewer && !less,
            implicit_shrinks,
        })
    }
}

/// Returns whether a change lowers a total.
///
/// An absolute value must be below both the current and the desired capacity. Repeating a request
/// therefore never removes a server, however oversized the pool is.
fn lowers<T: Ord + Copy + Into<u64>>(
    change: Option<SizeChange<T>>,
    desired: T,
    current: T,
) -> bool {
    match change {
        Some(SizeChange::To(to)) => to < current && to < desired,
        Some(SizeChange::Less(by)) => by.into() > 0,
        Some(SizeChange::More(_)) | None => false,
    }
}
