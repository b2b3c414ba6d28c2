//! Plans changes to the set of control planes, and describes which failures a set survives.
//!
//! etcd's membership changes one member at a time: failed members leave first, then new ones join,
//! then healthy ones leave. See "Runtime reconfiguration" in the etcd documentation.

use std::{cmp::Reverse, collections::BTreeSet};

use jiff::Timestamp;
use pooldeck_model::{
    Bytes, Capacity, ConnectErrorKind, Endpoint, Hint, Observed, Pool, Role, ServerName, hint,
    shell, suggest,
};

use super::endpoint;
use crate::plan::{
    Action, IfBlocked, OnFailure, PlanContext, PlanError, ServerGroup, StateChange, Step, StepId,
    WarningKind,
    builder::{self, MembershipChange, StepBuilder},
    checks::{health, removal},
    config::{
        cidr,
        repos::{ResolvedRepos, parse_version},
    },
    context::join_version,
    draft::Draft,
    format,
    pods::{self, PodImpact},
    script::env,
    sizing::{candidates::Candidate, placement, rank},
};

/// Supported control-plane counts. An even count adds no etcd fault tolerance.
pub const CONTROL_PLANES: [u8; 3] = [1, 3, 5];

/// The share of a control plane's memory that is enough for its replacement.
const REPLACEMENT_MEMORY_PERCENT: u64 = 95;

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
    let ssh_error = |name: &ServerName| observed.servers.get(name)?.error.as_ref();

    // A host that refuses the connection or the login is running.
    let possibly_lost = names
        .iter()
        .filter_map(ssh_error)
        .filter(|error| error.kind.is_gone() && error.kind != ConnectErrorKind::Refused)
        .count();
    if possibly_lost > fault_tolerance(names.len()) {
        let options = options_without_quorum(pool);
        return hint!(
            "run `kubectl get nodes`; if it works, restore SSH access, otherwise {}",
            options
        );
    }

    let Some(name) = names.first() else {
        return "check the control plane".into();
    };
    if ssh_error(name).is_some() {
        return format!("restore SSH access to {name} first; the cluster may still be working")
            .into();
    }
    if observed
        .renewal_deadline(pool, name)
        .is_some_and(|at| at <= now)
    {
        return hint!(
            "its certificates have expired; run {}",
            suggest!("pool renew-certs", "{}", pool.name)
        );
    }
    format!("check `journalctl -u kubelet` and /var/log/pods on {name}").into()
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
    for spare in &chosen {
        if let Some(reason) =
            placement::selector_mismatch(&pool.scheduling, Role::ControlPlane, spare)
        {
            return Err(PlanError::cannot(
                "add",
                spare.name(),
                format!("it {reason}"),
                spare_hint(pool),
            ));
        }
    }

    // A control plane that runs workloads must have room for the pods of the one that it replaces.
    let replaced: Vec<_> = pool
        .workload_nodes()
        .map(|(name, _)| name)
        .filter(|name| pool.is_control_plane(name) && !staying.contains(name))
        .collect();
    let needed = capacity_to_replace(pool, &replaced);

    // A GPU server is eligible only in place of a control plane that offers GPUs.
    let mut eligible: Vec<_> = spares
        .iter()
        .filter(|spare| {
            !named.contains(spare.name())
                && placement::can_be_control_plane(spare, vip)
                && placement::selector_mismatch(&pool.scheduling, Role::ControlPlane, spare)
                    .is_none()
                && (spare.capacity.gpus == 0 || needed.gpus > 0)
                && replaced
                    .iter()
                    .all(|old| placement::has_gpu_model_of(context, old, spare))
        })
        .collect();

    let size = |spare: &Candidate<'_>| rank::score(spare.capacity);

    // Quorum matters more than capacity, so the closest spares stand in if too few are large enough.
    eligible.sort_by_key(|spare| {
        Reverse((
            spare.capacity.covers(needed),
            spare.capacity.gpus,
            size(spare),
        ))
    });
    let sufficient = eligible
        .iter()
        .filter(|spare| spare.capacity.covers(needed));
    eligible.truncate(sufficient.count().max(count.saturating_sub(chosen.len())));

    eligible.sort_unstable_by_key(|&spare| placement::control_plane_rank(spare));
    let zones: Vec<_> = staying
        .iter()
        .filter_map(|name| context.zone(name))
        .collect();
    placement::spread_over_zones(&chosen, &eligible, count, &zones).ok_or_else(|| {
        PlanError::precondition(
            format!(
                "not enough spares for the control plane: {count} needed, {} eligible",
                chosen.len() + eligible.len()
            ),
            spare_hint(pool),
        )
    })
}

/// Returns the capacity that a spare needs to stand in for any one of the `replaced` members.
fn capacity_to_replace(pool: &Pool, replaced: &[&ServerName]) -> Capacity {
    let largest = replaced.iter().fold(Capacity::default(), |largest, name| {
        largest.max(pool.members[*name].capacity)
    });
    Capacity {
        memory: Bytes(largest.memory.0 / 100 * REPLACEMENT_MEMORY_PERCENT),
        ..largest
    }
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
    Some(selected.iter().map(|spare| spare.name().clone()).collect())
}

/// Says which servers could become control planes of `pool`.
pub fn spare_hint(pool: &Pool) -> Hint {
    let hint = placement::control_plane_hint(pool.endpoint.vip());
    let selector = &pool.scheduling.control_plane_selector;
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
    let summary = &mut draft.summary;
    let names = builder::control_planes(pool);
    let count = names.len();
    let tolerance = fault_tolerance(count);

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
    let members = |zone: &str| zones.iter().filter(|other| **other == zone).count();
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
        // Nothing can be promised while some control plane has no zone.
        None => (),
    }

    if pool.endpoint == Endpoint::Hosts {
        // Only `pool create` takes the endpoint as an option.
        let advice = if context.fleet.pools.contains_key(&pool.name) {
            format!(
                "run {}",
                shell!("pooldeck pool set-endpoint {} --vip ADDRESS", pool.name)
            )
        } else {
            "set a virtual IP (`--vip`) or a load balancer (`--endpoint`)".to_owned()
        };
        summary.cautions.push(format!(
            "nodes fail over, but a kubeconfig names one control plane; for a stable address, {advice}"
        ));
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
    /// Selects the control planes that leave and the spares that join, and drafts that change.
    pub fn plan<R>(&self, context: &PlanContext<'_>, request: R) -> Result<Draft<R>, PlanError> {
        let pool = self.pool;
        context.require_managed_control_plane(pool)?;
        let present = self.partition(context)?;
        let abandoned = health::abandoned_members(context, pool)?.join(" ");

        let mut survey = context.survey();
        placement::retain_compatible_with(context, pool, self.add, &mut survey);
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
        let incoming: Vec<_> = spares.iter().map(|spare| spare.name().clone()).collect();
        let outgoing = [&present.failed[..], &present.leaving].concat();

        // During the run, the pool's record has both the joining and the leaving servers.
        let mut during = Pool {
            version: join_version(context, pool, Role::ControlPlane),
            ..pool.clone()
        };
        during.members.extend(
            spares
                .iter()
                .map(|spare| (spare.name().clone(), spare.to_member(Role::ControlPlane))),
        );
        cidr::check_capacity(&during)?;
        let repos = ResolvedRepos::of(&pool.repos, &parse_version(&during.version)?)?;

        // Evicted pods can move to the new control planes only if those run workloads.
        let mut joining = Vec::new();
        if pool.runs_workloads(Role::ControlPlane) {
            for spare in &spares {
                joining.push((spare.name(), Role::ControlPlane.usable(spare.capacity)));
            }
        }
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
        let steps = self.steps(context, &change, &present);

        let mut draft = Draft::for_pool(request, during.clone(), steps);
        draft
            .control_planes
            .retain(|name| !present.failed.contains(name));
        draft.policy.awaits_cni = change.awaits_cni;
        draft.policy.if_blocked = IfBlocked::Wait;
        draft.policy.groups = vec![ServerGroup::all(incoming.iter().chain(&present.leaving))];
        self.record_member_changes(&mut draft, context, &incoming, &outgoing, &present.failed);

        let after = without(&during, &outgoing);
        draft.baseline(context, pool);
        draft.summary.after = after.capacity();
        draft.summary.pods = impact;
        remove_abandoned_members(&mut draft, &abandoned);
        self.describe(&mut draft, context, &present, &after);
        draft.describe_joining(context, &survey, &repos);
        Ok(draft)
    }

    /// Records the joining and leaving servers, and why each was selected.
    fn record_member_changes<R>(
        &self,
        draft: &mut Draft<R>,
        context: &PlanContext<'_>,
        incoming: &[ServerName],
        outgoing: &[ServerName],
        failed: &[ServerName],
    ) {
        draft.incoming(incoming, |name, _| {
            if self.add.contains(name) {
                "requested by name".to_owned()
            } else {
                let storage = placement::storage_reason(context, name);
                format!("smallest eligible server{storage} across zones")
            }
        });

        draft.outgoing(outgoing, |name, _| {
            if failed.contains(name) {
                "NotReady".to_owned()
            } else if self.remove.contains(name) {
                "requested by name".to_owned()
            } else {
                "the remaining ones are best spread across zones".to_owned()
            }
        });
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

        // The named spares take their places first. The rest are for the current control planes.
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

        let mut present = self.classify(context)?;
        while present.staying.len() > room
            && let Some(index) = self.next_to_leave(context, &present.staying)
        {
            present.leaving.push(present.staying.remove(index));
        }

        for name in present.failed.iter().chain(&present.leaving) {
            if self.is_endpoint(context, name) {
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
        }
        Ok(present)
    }

    /// Groups the control planes by their health and by whether the request names them, whatever the
    /// wanted count.
    ///
    /// # Errors
    /// If one is Ready but cannot be changed, or is in maintenance without being both down and named
    /// for removal.
    fn classify(&self, context: &PlanContext<'_>) -> Result<Partition, PlanError> {
        let pool = self.pool;
        let mut failed = Vec::new();
        let mut leaving = Vec::new();
        let mut staying = Vec::new();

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
            }

            if is_down {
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

        Ok(Partition {
            failed,
            leaving,
            staying,
        })
    }

    /// Returns the index of the control plane to remove when there are too many: one that is not the
    /// endpoint, then one without storage replicas, then one in the zone that has the most, then the
    /// one with the least memory.
    fn next_to_leave(&self, context: &PlanContext<'_>, staying: &[ServerName]) -> Option<usize> {
        (0..staying.len()).max_by_key(|&index| {
            let name = &staying[index];
            let in_same_zone = staying
                .iter()
                .filter(|other| context.zone(other) == context.zone(name))
                .count();
            (
                !self.is_endpoint(context, name),
                !context.holds_replicas(name),
                in_same_zone,
                Reverse(self.pool.members[name].capacity.memory),
            )
        })
    }

    /// Returns whether the pool's endpoint is this control plane's own address or name, as it may be in
    /// an adopted cluster.
    fn is_endpoint(&self, context: &PlanContext<'_>, name: &ServerName) -> bool {
        if !matches!(self.pool.endpoint, Endpoint::External(_)) {
            return false;
        }

        let host = self.pool.api().host;
        let short = host.split('.').next().unwrap_or_default();
        let hostname = context.facts(name).map(|facts| facts.hostname.as_str());
        host == self.pool.members[name].address.to_string()
            || [host.as_str(), short]
                .into_iter()
                .any(|alias| alias == name.as_str() || Some(alias) == hostname)
    }

    /// Returns the steps: failed control planes leave, new ones join, and then healthy ones leave.
    fn steps(
        &self,
        context: &PlanContext<'_>,
        change: &MembershipChange<'_>,
        present: &Partition,
    ) -> Vec<Step> {
        let mut builder = StepBuilder::default();
        let mut pool = without(change.pool, &present.failed);

        // `join_servers` removes the failed ones itself, once the first spare is prepared.
        let mut needs = if change.incoming.is_empty() {
            builder::remove_failed_control_planes(&mut builder, change, &[])
        } else {
            builder::join_servers(&mut builder, change)
        };
        // The endpoint must lead to the new control planes before a healthy one leaves.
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

        // The verification records the wanted count, so it also runs if nothing else changes.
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

    /// Adds the title, the quorum and the risks of the change to the preview.
    fn describe<R>(
        &self,
        draft: &mut Draft<R>,
        context: &PlanContext<'_>,
        present: &Partition,
        after: &Pool,
    ) {
        let pool = self.pool;
        let count = self.count;
        let (_, before) = draft.summary.quorum.before;
        let total = u8::try_from(count).unwrap_or(u8::MAX);
        let summary = &mut draft.summary;
        summary.quorum.after = (total, total);
        summary.quorum.lowest = summary.quorum.before.min(summary.quorum.after);

        let outgoing = [&present.failed[..], &present.leaving].concat();
        let incoming = &draft.policy.joining;
        summary.title = if usize::from(before) != count {
            format!(
                "resize {} from {before} to {}",
                pool.name,
                format::count(count, "control plane")
            )
        } else if incoming.is_empty() {
            format!("keep the control planes of {}", pool.name)
        } else {
            format!(
                "replace control plane {} in {} with {}",
                format::list(&outgoing, 3),
                pool.name,
                format::list(incoming, 3)
            )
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
                "kubeconfigs that name {} stop working; afterwards, run {} again",
                format::list(&outgoing, 3),
                shell!("pooldeck pool kubeconfig {}", pool.name)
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

/// Lets the etcd steps remove the members that an earlier run left behind, and says so in the preview.
/// `abandoned` lists their hosts, separated by spaces.
fn remove_abandoned_members<R>(draft: &mut Draft<R>, abandoned: &str) {
    if abandoned.is_empty() {
        return;
    }

    for step in &mut draft.steps {
        if matches!(step.action, Action::CheckEtcd | Action::RemoveEtcdMember) {
            step.env
                .insert("POOLDECK_ETCD_ABANDONED".to_owned(), abandoned.to_owned());
        }
    }

    let caution =
        format!("removes the etcd members at {abandoned}, which are left from an earlier run");
    draft.summary.cautions.push(caution);
}

/// Returns a copy of `pool` without these members.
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
    let variables = env::leave_etcd(change.pool, name, &voters, &[]);
    let left = builder.add(Action::RemoveEtcdMember, name, &[drained], variables);
    let released = builder::retire(builder, change.pool, name, &[left]);

    for step in builder.steps[first..]
        .iter_mut()
        .filter(|step| !step.is_gate())
    {
        step.policy.on_failure = OnFailure::RevertServer;
    }
    builder.policy(left).on_failure = OnFailure::Pause;
    released
}
