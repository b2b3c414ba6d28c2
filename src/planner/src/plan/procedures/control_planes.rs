//! Plans changes to the set of control planes, and describes which failures a set survives.
//!
//! etcd's membership changes one member at a time: failed members leave first, then new ones join,
//! then healthy ones leave. See "Runtime reconfiguration" in the etcd documentation.

use std::{cmp::Reverse, collections::BTreeSet};

use jiff::Timestamp;
use pooldeck_model::{
    Bytes, Capacity, ConnectErrorKind, Endpoint, Hint, Observed, Pool, Role, ServerName, hint,
    suggest,
};

use super::endpoint;
use crate::plan::{
    Action, IfBlocked, OnFailure, PlanContext, PlanError, ServerGroup, StateChange, Step, StepId,
    WarningKind,
    builder::{self, MembershipChange, StepBuilder},
    checks::removal,
    config::{
        cidr,
        repos::{ResolvedRepos, parse_version},
    },
    context::join_version,
    draft::Draft,
    format,
    pods::{self, PodImpact},
    sizing::{candidates::Candidate, placement, select::CapacityWeights},
};

/// Supported control-plane counts. An even count adds no etcd fault tolerance.
pub const CONTROL_PLANES: [u8; 3] = [1, 3, 5];

/// Returns how many etcd members can fail without losing quorum.
///
/// `voters` excludes learners. See the etcd FAQ, "What is failure tolerance?".
pub const fn fault_tolerance(voters: usize) -> usize {
    voters.saturating_sub(1) / 2
}

pub(crate) fn require_valid_count(count: u8) -> Result<(), PlanError> {
    if CONTROL_PLANES.contains(&count) {
        return Ok(());
    }
    Err(PlanError::invalid(
        format!("invalid control-plane count {count}"),
        "use 1, 3 or 5 (etcd quorum)",
    ))
}

/// Returns the operator's options once etcd has lost quorum.
pub fn options_without_quorum(pool: &Pool) -> Hint {
    let count = pool.with_role(Role::ControlPlane).count();
    hint!(
        "start {} again, or run {}",
        match count {
            1 => "the control plane".to_owned(),
            _ => format!(
                "at least {} of the {count} control planes",
                count - fault_tolerance(count)
            ),
        },
        suggest!("pool restore", "{} --from BACKUP", pool.name)
    )
}

/// Returns the first thing to try when the pool's API is unreachable.
pub fn api_unreachable_hint(observed: &Observed, pool: &Pool, now: Timestamp) -> Hint {
    let names = builder::control_planes(pool);
    let is_down = |name: &&ServerName| {
        observed
            .servers
            .get(*name)
            .is_some_and(|it| it.error.is_some())
    };
    // A host that refuses the connection or the login is running.
    let may_be_lost = |name: &&ServerName| {
        let error = observed.servers.get(*name).and_then(|it| it.error.as_ref());
        error.is_some_and(|it| it.kind.is_gone() && it.kind != ConnectErrorKind::Refused)
    };
    if names.iter().filter(may_be_lost).count() > fault_tolerance(names.len()) {
        let options = options_without_quorum(pool);
        return hint!(
            "run `kubectl get nodes`; if it works, restore SSH access, otherwise {}",
            options
        );
    }
    match names.first() {
        None => "check the control plane".into(),
        Some(name) if is_down(&name) => {
            format!("restore SSH access to {name} first; the cluster may still be working").into()
        }
        Some(name)
            if observed
                .renewal_deadline(pool, name)
                .is_some_and(|at| at <= now) =>
        {
            hint!(
                "its certificates have expired; run {}",
                suggest!("pool renew-certs", "{}", pool.name)
            )
        }
        Some(name) => format!("check `journalctl -u kubelet` and /var/log/pods on {name}").into(),
    }
}

/// Extends `named` to `count` spares that can be control planes of `pool`: the smallest, spread
/// over zones, and in the subnet of its virtual IP. `staying` are the control planes that remain.
///
/// # Errors
/// If a named spare is unsuitable, or there are too few.
pub fn select<'s, 'a>(
    context: &PlanContext<'_>,
    pool: &Pool,
    staying: &[ServerName],
    spares: &'s [Candidate<'a>],
    named: &BTreeSet<ServerName>,
    count: usize,
) -> Result<Vec<&'s Candidate<'a>>, PlanError> {
    let vip = pool.endpoint.vip();
    let chosen = placement::named_control_planes(named, spares, vip)?;
    let weights = CapacityWeights::of(Capacity::default());
    let size = |it: &Candidate<'_>| weights.score(it.capacity);
    let mismatch =
        |it: &Candidate<'_>| placement::selector_mismatch(&pool.scheduling, Role::ControlPlane, it);
    if let Some((name, reason)) = chosen
        .iter()
        .find_map(|it| Some((it.name(), mismatch(it)?)))
    {
        return Err(PlanError::cannot(
            "add",
            name,
            format!("it {reason}"),
            spare_hint(pool),
        ));
    }
    // A control plane that runs workloads must have room for the pods of the one that it replaces.
    let replaced = pool
        .workload_nodes()
        .map(|(name, _)| name)
        .filter(|name| pool.is_control_plane(name) && !staying.contains(name));
    let replaced: Vec<_> = replaced.collect();
    let needed = replaced.iter().fold(Capacity::default(), |all, name| {
        all.max(pool.members[*name].capacity)
    });
    let needed = Capacity {
        memory: Bytes(needed.memory.0 / 100 * 95),
        ..needed
    };
    let mut eligible: Vec<_> = spares
        .iter()
        .filter(|it| !named.contains(it.name()) && placement::can_be_control_plane(it, vip))
        .filter(|it| mismatch(it).is_none() && (it.capacity.gpus == 0 || needed.gpus > 0))
        .filter(|it| (replaced.iter()).all(|old| placement::has_gpu_model_of(context, old, it)))
        .collect();
    // Quorum matters more than capacity, so the closest spares stand in if too few are large enough.
    eligible.sort_by_key(|it| Reverse((it.capacity.covers(needed), it.capacity.gpus, size(it))));
    let sufficient = eligible.iter().filter(|it| it.capacity.covers(needed));
    eligible.truncate(sufficient.count().max(count.saturating_sub(chosen.len())));
    eligible.sort_by_key(|it| (size(it), it.name()));
    let zones: Vec<_> = staying
        .iter()
        .filter_map(|name| context.zone(name))
        .collect();
    placement::spread_over_zones(&chosen, &eligible, count, &zones, size).ok_or_else(|| {
        PlanError::precondition(
            format!(
                "not enough spares for the control plane: {count} needed, {} eligible",
                chosen.len() + eligible.len()
            ),
            spare_hint(pool),
        )
    })
}

/// Selects the spares that bring the pool back to its intended number of control planes after `failed`
/// are removed. Returns `None` if too few are eligible.
pub fn replacements(
    context: &PlanContext<'_>,
    pool: &Pool,
    failed: &[&ServerName],
    spares: &[Candidate<'_>],
) -> Option<BTreeSet<ServerName>> {
    let mut staying = builder::control_planes(pool);
    staying.retain(|name| !failed.contains(&name));
    let count = usize::from(pool.intended_control_planes()).saturating_sub(staying.len());
    let selected = select(context, pool, &staying, spares, &BTreeSet::new(), count).ok()?;
    Some(selected.iter().map(|it| it.name().clone()).collect())
}

/// Says which servers could become control planes of `pool`.
pub fn spare_hint(pool: &Pool) -> Hint {
    let (hint, selector) = (
        placement::control_plane_hint(pool.endpoint.vip()),
        &pool.scheduling.control_plane_selector,
    );
    if selector.is_empty() {
        hint.into()
    } else {
        format!("{hint} that match `{selector}`").into()
    }
}

/// Lists the failures that the control planes of `pool` survive, and warns of a zone that holds too
/// many of them.
pub(crate) fn note_fault_tolerance<R>(
    draft: &mut Draft<R>,
    context: &PlanContext<'_>,
    pool: &Pool,
) {
    let (summary, names) = (&mut draft.summary, builder::control_planes(pool));
    let (count, tolerance) = (names.len(), fault_tolerance(names.len()));
    if tolerance == 0 {
        summary
            .notes
            .push("the API does not survive the failure of a control plane".to_owned());
        return;
    }
    summary
        .survives
        .push(format::count(tolerance, "control-plane failure"));
    let zones: Vec<_> = names.iter().filter_map(|name| context.zone(name)).collect();
    let members = |zone: &str| zones.iter().filter(|it| **it == zone).count();
    match zones.iter().find(|zone| members(zone) > tolerance) {
        Some(zone) => {
            let message = format!(
                "zone {zone} has {} of {count} control planes, so its failure loses etcd quorum",
                members(zone)
            );
            summary.warn(WarningKind::Disruption, zone, message);
        }
        None if zones.len() == count => {
            summary.survives.push("the loss of any one zone".to_owned());
        }
        None => (),
    }
    if pool.endpoint == Endpoint::Hosts {
        summary.cautions.push(
            "nodes fail over, but a kubeconfig names one control plane; for a stable address, set a virtual IP (`--vip`) or a load balancer (`--endpoint`)".to_owned(),
        );
    }
}

/// The wanted control planes of an existing pool.
pub(crate) struct ControlPlaneChange<'a> {
    pub pool: &'a Pool,
    pub count: usize,
    /// Spares that must join.
    pub add: &'a BTreeSet<ServerName>,
    /// Control planes that must leave.
    pub remove: &'a BTreeSet<ServerName>,
}

/// The current control planes, grouped by what the plan does with them.
struct Partition {
    /// NotReady. Removed without a drain.
    failed: Vec<ServerName>,
    /// Healthy, and removed after the new ones have joined.
    leaving: Vec<ServerName>,
    staying: Vec<ServerName>,
}

impl ControlPlaneChange<'_> {
    pub fn plan<R>(&self, context: &PlanContext<'_>, request: R) -> Result<Draft<R>, PlanError> {
        let pool = self.pool;
        context.require_managed_control_plane(pool)?;
        let present = self.partition(context)?;
        let abandoned = crate::plan::checks::health::abandoned_members(context, pool)?.join(" ");
        let mut survey = context.survey();
        placement::retain_compatible(context, pool, &mut survey);
        for name in self.add {
            context.require_compatible_spare(&survey, name)?;
        }
        let needed = self.count - present.staying.len();
        let spares = select(
            context,
            pool,
            &present.staying,
            &survey.candidates,
            self.add,
            needed,
        )?;
        let incoming: Vec<_> = spares.iter().map(|it| it.name().clone()).collect();
        let outgoing = [&present.failed[..], &present.leaving].concat();

        let mut during = Pool {
            version: join_version(context, pool),
            ..pool.clone()
        };
        during.members.extend(
            spares
                .iter()
                .map(|it| (it.name().clone(), it.to_member(Role::ControlPlane))),
        );
        cidr::check_capacity(&during)?;
        let repos = ResolvedRepos::of(&pool.repos, &parse_version(&during.version)?)?;
        let joining = spares
            .iter()
            .filter(|_| pool.runs_workloads(Role::ControlPlane));
        let joining: Vec<_> = joining
            .map(|it| (it.name(), Role::ControlPlane.usable(it.capacity)))
            .collect();
        let impact = PodImpact::of(context, pool, &outgoing, &present.failed, &joining);
        let change = MembershipChange {
            pool: &during,
            context,
            repos: &repos,
            incoming: &incoming,
            outgoing: &outgoing,
            lost: &present.failed,
            unavailable: &context.unavailable(pool, &outgoing),
            accepted_losses: &impact.accepted_losses(),
            awaits_cni: context.observed.awaits_cni(pool),
            cni: None,
        };
        let mut steps = self.steps(context, &change, &present);
        for step in steps.iter_mut().filter(|_| !abandoned.is_empty()) {
            if matches!(step.action, Action::CheckEtcd | Action::RemoveEtcdMember) {
                step.env
                    .insert("POOLDECK_ETCD_ABANDONED".to_owned(), abandoned.clone());
            }
        }

        let mut draft = Draft::for_pool(request, during.clone(), steps);
        draft
            .control_planes
            .retain(|it| !present.failed.contains(it));
        draft.policy.awaits_cni = change.awaits_cni;
        draft.policy.if_blocked = IfBlocked::Wait;
        draft.policy.groups = vec![ServerGroup::all(incoming.iter().chain(&present.leaving))];
        let reason = |name: &ServerName, named: &BTreeSet<_>, otherwise: &str| {
            if named.contains(name) {
                "requested by name"
            } else {
                otherwise
            }
            .to_owned()
        };
        draft.incoming(&incoming, |name, _| {
            reason(name, self.add, "smallest eligible server across zones")
        });
        draft.outgoing(&outgoing, |name, _| match name {
            _ if present.failed.contains(name) => "NotReady".to_owned(),
            _ => reason(
                name,
                self.remove,
                "the remaining ones are best spread across zones",
            ),
        });
        draft.baseline(context, pool);
        draft.summary.after = without(&during, &outgoing).capacity();
        draft.summary.pods = impact;
        if !abandoned.is_empty() {
            let caution = format!(
                "removes the etcd members at {abandoned}, which are left from an earlier run"
            );
            draft.summary.cautions.push(caution);
        }
        self.describe(&mut draft, context, &present, &without(&during, &outgoing));
        draft.describe_joining(context, &survey, &repos);
        Ok(draft)
    }

    /// Decides which control planes stay. Fails if etcd has no quorum.
    fn partition(&self, context: &PlanContext<'_>) -> Result<Partition, PlanError> {
        let pool = self.pool;
        context.require_quorum(pool)?;
        if let Some(name) = self.remove.iter().find(|name| !pool.is_control_plane(name)) {
            let reason = format!("it is not a control plane of pool \"{}\"", pool.name);
            return Err(PlanError::cannot(
                "remove",
                name,
                reason,
                "change workers without `--control-planes`",
            ));
        }
        let room = self.count.checked_sub(self.add.len()).ok_or_else(|| {
            PlanError::invalid(
                format!(
                    "{} are named for {}",
                    format::count(self.add.len(), "server"),
                    format::count(self.count, "control plane")
                ),
                "name fewer servers",
            )
        })?;
        let (mut failed, mut leaving, mut staying) = (Vec::new(), Vec::new(), Vec::new());
        for name in builder::control_planes(pool) {
            let is_down = context.is_down(pool, &name)?;
            if context.fleet.maintenance_windows.contains_key(&name)
                && !(is_down && self.remove.contains(&name))
            {
                return Err(PlanError::precondition(
                    format!("cannot change the control planes while {name} is in maintenance"),
                    hint!(
                        "run {}, or power it off and run {}",
                        suggest!("server return", "{name}"),
                        suggest!("server replace", "{name}")
                    ),
                ));
            } else if is_down {
                failed.push(name);
            } else if !context.can_change(&name) {
                let hint = context.hint(&name, "enable it and restore SSH access");
                return Err(PlanError::cannot(
                    "change",
                    &name,
                    "this control plane is Ready, but disabled or unreachable",
                    hint,
                ));
            } else if self.remove.contains(&name) {
                leaving.push(name);
            } else {
                staying.push(name);
            }
        }
        while staying.len() > room {
            let crowding = |name: &ServerName| {
                staying
                    .iter()
                    .filter(|it| context.zone(it) == context.zone(name))
                    .count()
            };
            let rank = |index: &usize| {
                let name = &staying[*index];
                (
                    !self.is_endpoint(context, name),
                    crowding(name),
                    Reverse(pool.members[name].capacity.memory),
                )
            };
            let Some(index) = (0..staying.len()).max_by_key(rank) else {
                break;
            };
            leaving.push(staying.remove(index));
        }
        if let Some(name) = failed
            .iter()
            .chain(&leaving)
            .find(|name| self.is_endpoint(context, name))
        {
            return Err(PlanError::cannot(
                "remove",
                name,
                format!("the pool's endpoint {} is its address", pool.api()),
                hint!(
                    "first run {}",
                    suggest!("pool set-endpoint", "{} --vip ADDRESS", pool.name)
                ),
            ));
        }
        Ok(Partition {
            failed,
            leaving,
            staying,
        })
    }

    /// An adopted cluster may use one of its control planes as its endpoint.
    fn is_endpoint(&self, context: &PlanContext<'_>, name: &ServerName) -> bool {
        let host = self.pool.api().host;
        let short = host.split('.').next().unwrap_or_default();
        let hostname = context.facts(name).map(|it| it.hostname.as_str());
        matches!(self.pool.endpoint, Endpoint::External(_))
            && (host == self.pool.members[name].address.to_string()
                || [host.as_str(), short]
                    .iter()
                    .any(|it| *it == name.as_str() || Some(*it) == hostname))
    }

    fn steps(
        &self,
        context: &PlanContext<'_>,
        change: &MembershipChange<'_>,
        present: &Partition,
    ) -> Vec<Step> {
        let mut builder = StepBuilder::default();
        let mut pool = without(change.pool, &present.failed);
        let mut needs = if change.incoming.is_empty() {
            builder::remove_failed_control_planes(&mut builder, change, &[])
        } else {
            builder::join_servers(&mut builder, change)
        };
        if !needs.is_empty() {
            needs = endpoint::sync(&mut builder, context, &pool, &needs);
        }
        for name in &present.leaving {
            pool.members.remove(name);
            needs = remove(&mut builder, change, &pool, name, &needs);
        }
        if !present.leaving.is_empty() {
            needs = endpoint::sync(&mut builder, context, &pool, &needs);
        }
        let count = u8::try_from(self.count).unwrap_or(u8::MAX);
        if (!needs.is_empty() || count != pool.control_planes)
            && let Some(verify) = builder::verify_pool(&mut builder, change, &needs)
        {
            builder
                .policy(verify)
                .on_success
                .push(StateChange::SetControlPlanes(count));
        }
        builder.steps
    }

    fn describe<R>(
        &self,
        draft: &mut Draft<R>,
        context: &PlanContext<'_>,
        present: &Partition,
        after: &Pool,
    ) {
        let (pool, count) = (self.pool, self.count);
        let (_, before) = draft.summary.quorum.before;
        let total = u8::try_from(count).unwrap_or(u8::MAX);
        let summary = &mut draft.summary;
        summary.quorum.after = (total, total);
        summary.quorum.lowest = summary.quorum.before.min(summary.quorum.after);
        let outgoing = [&present.failed[..], &present.leaving].concat();
        summary.title = match &draft.policy.joining {
            _ if usize::from(before) != count => {
                format!(
                    "resize {} from {before} to {}",
                    pool.name,
                    format::count(count, "control plane")
                )
            }
            incoming if incoming.is_empty() => format!("keep the control planes of {}", pool.name),
            incoming => format!(
                "replace control plane {} in {} with {}",
                format::list(&outgoing, 3),
                pool.name,
                format::list(incoming, 3)
            ),
        };
        if draft.steps.is_empty() {
            return;
        }
        if count == 1 && before > 1 {
            summary.warn(
                WarningKind::Disruption,
                &pool.name,
                "with one control plane, its failure stops the API and can lose etcd's data",
            );
        } else if before == 1 {
            summary.cautions.push("while etcd has two members, the failure of either stops the API; take a backup first".to_owned());
        }
        for name in &present.failed {
            let message = format!(
                "pods and local data on {name}: it is NotReady, so it leaves etcd and its Node is deleted without a drain"
            );
            summary.warn(WarningKind::DataLoss, name, message);
            summary.notes.push(removal::CLEANED_LATER.to_owned());
        }
        if !outgoing.is_empty() && pool.endpoint == Endpoint::Hosts {
            let message = format!(
                "kubeconfigs that name {} stop working; afterwards, run `pooldeck pool kubeconfig {}` again",
                format::list(&outgoing, 3),
                pool.name
            );
            summary.warn(WarningKind::Disruption, &pool.name, message);
        }
        if !outgoing.is_empty() {
            summary
                .unknown
                .extend(pods::unknown(context, pool, &outgoing));
            removal::note_if_blocked(summary, IfBlocked::Wait);
            draft.note_rollback("a control plane that has left etcd cannot be put back");
            removal::require_name_if_risky(
                draft,
                pool,
                Some("a control plane is removed".to_owned()),
            );
        }
        endpoint::describe(draft, context, after);
        note_fault_tolerance(draft, context, after);
    }
}

fn without(pool: &Pool, names: &[ServerName]) -> Pool {
    let mut pool = pool.clone();
    pool.members.retain(|name, _| !names.contains(name));
    pool
}

/// Adds the removal of a healthy control plane. `remaining` is the pool without it.
fn remove(
    builder: &mut StepBuilder,
    change: &MembershipChange<'_>,
    remaining: &Pool,
    name: &ServerName,
    needs: &[StepId],
) -> Vec<StepId> {
    let first = builder.steps.len();
    let drained = builder::drain(builder, change.pool, name, needs, change.accepted_losses);
    let voters = builder::control_planes(remaining);
    let variables = crate::plan::script::env::leave_etcd(change.pool, name, &voters, &[]);
    let left = builder.add(Action::RemoveEtcdMember, name, &[drained], variables);
    let released = builder::retire(builder, change.pool, name, &[left]);
    for step in builder.steps[first..].iter_mut().filter(|it| !it.is_gate()) {
        step.policy.on_failure = OnFailure::RevertServer;
    }
    builder.policy(left).on_failure = OnFailure::Pause;
    released
}
