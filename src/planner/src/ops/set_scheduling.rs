//! `pool set-scheduling`: applies labels and taints to a pool's nodes, and sets whether its control
//! planes run workloads.

use std::collections::BTreeSet;

use pooldeck_model::{ClusterStatus, Pool, PoolName, Role, ServerName, hint, shell, suggest};
use serde::{Deserialize, Serialize};

use super::{Draft, Operation};
use crate::plan::{
    Action, OnFailure, PlanContext, PlanError, StateChange, WarningKind, builder::StepBuilder,
    command::CommandLine, format, pods, script::env,
};

/// How many skipped servers the preview names before it abbreviates.
const LISTED_SERVERS: usize = 8;

/// How many distinct changes the preview lists.
const LISTED_CHANGES: usize = 12;

/// Gives each node the labels and taints of its server's inventory entry and hardware.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize, clap::Args)]
pub struct SetScheduling {
    /// Pool name
    #[arg(value_name = "NAME")]
    pub pool: PoolName,
    /// Whether the control planes run workloads [default: unchanged]
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub schedule_on_control_planes: Option<bool>,
}

impl Operation for SetScheduling {
    fn plan(&self, context: &PlanContext<'_>) -> Result<Draft, PlanError> {
        let pool = context.pool(&self.pool)?;
        let cluster = context.cluster(pool)?;
        let target = self.target(pool)?;
        let is_switched = target.scheduling != pool.scheduling;

        let mut builder = StepBuilder::new(OnFailure::Pause);
        let mut changes = Vec::new();
        let mut skipped = Vec::new();
        for name in pool.members.keys() {
            let is_known = context.server(name).is_ok_and(|server| server.enabled)
                && context.facts(name).is_some();
            let must_switch = is_switched && pool.is_control_plane(name);
            let node = match cluster.nodes.get(name.as_str()) {
                Some(node) if is_known => node,
                // The setting is recorded for the whole pool, so no control plane can be skipped.
                _ if must_switch => {
                    let reason = "it is disabled, has no Node or has never been probed";
                    return Err(PlanError::cannot(
                        "change",
                        name,
                        reason,
                        format!("see {}", shell!("pooldeck server show {}", name)),
                    ));
                }
                _ => {
                    skipped.push(name);
                    continue;
                }
            };

            let mut variables = env::labels(context, &target, name);
            let node_changes = mark_changes(name, &node.managed, &variables);
            if node_changes.is_empty() && !must_switch {
                continue;
            }

            // The node can add to its own list of managed marks, so the step removes only those that
            // this preview shows.
            let removed = node_changes
                .iter()
                .filter(|entry| entry.change == Change::Remove)
                .map(|entry| entry.mark.as_str());
            let removed = removed.collect::<Vec<_>>().join(" ");
            variables.insert("POOLDECK_REMOVED".to_owned(), removed);
            changes.extend(node_changes);

            if must_switch {
                let on = target.scheduling.schedule_on_control_planes;
                variables.insert(env::SCHEDULABLE.to_owned(), u8::from(on).to_string());
            }
            let previous = Vec::from_iter(builder.steps.last().map(|step| step.id));
            builder.add(Action::LabelNode, name, &previous, variables);
        }

        if is_switched && let Some(last) = builder.steps.last_mut() {
            let on = target.scheduling.schedule_on_control_planes;
            last.policy
                .on_success
                .push(StateChange::ScheduleOnControlPlanes(on));
        }

        let mut draft = Draft::for_pool(self.clone().into(), pool.clone(), builder.steps);
        draft.policy.must_be_enabled = draft.steps.iter().map(|step| step.target.clone()).collect();
        draft.baseline(context, pool);
        describe(&mut draft, pool, &target, changes);
        if is_switched && !target.scheduling.schedule_on_control_planes {
            warn_stranded_volumes(&mut draft, context, pool, cluster);
        }

        if !skipped.is_empty() {
            let names = format::list(skipped, LISTED_SERVERS);
            draft.summary.cautions.push(format!(
                "skips {names} (disabled, never probed or without a Node)"
            ));
        }
        Ok(draft)
    }

    fn command(&self) -> CommandLine {
        let command = CommandLine::new("pool set-scheduling", &self.pool);
        match self.schedule_on_control_planes {
            Some(on) => command.flag(&format!("schedule-on-control-planes={on}"), true),
            None => command,
        }
    }

    fn pool(&self) -> Option<&PoolName> {
        Some(&self.pool)
    }
}

impl SetScheduling {
    /// Returns the pool's record after the run.
    fn target(&self, pool: &Pool) -> Result<Pool, PlanError> {
        let mut target = pool.clone();
        let current = pool.scheduling.schedule_on_control_planes;
        if let Some(on) = self.schedule_on_control_planes
            && on != current
        {
            StateChange::ScheduleOnControlPlanes(on).apply_to(&mut target);
            if !on && pool.with_role(Role::Worker).next().is_none() {
                return Err(PlanError::precondition(
                    format!("pool \"{}\" has no worker to run its workloads", pool.name),
                    hint!(
                        "add one first with {}",
                        suggest!("pool resize", "{} --add SERVER", pool.name)
                    ),
                ));
            }
        }
        Ok(target)
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, strum::Display)]
#[strum(serialize_all = "lowercase")]
enum Change {
    Remove,
    Add,
}

/// A label or taint that one node gains or loses.
struct MarkChange<'a> {
    change: Change,
    /// The label or taint.
    mark: String,
    server: &'a ServerName,
}

/// Compares the labels and taints that pooldeck has set on a node, `managed`, with those in the
/// step's `variables`.
fn mark_changes<'a>(
    server: &'a ServerName,
    managed: &str,
    variables: &env::Env,
) -> Vec<MarkChange<'a>> {
    let labels = variables["POOLDECK_LABELS"].split_whitespace();
    let taints = variables["POOLDECK_TAINTS"].split_whitespace();
    let wanted: BTreeSet<_> = labels.chain(taints).collect();
    let current: BTreeSet<_> = managed.split_whitespace().collect();

    let removed = current
        .difference(&wanted)
        .map(|mark| (Change::Remove, *mark));
    let added = wanted.difference(&current).map(|mark| (Change::Add, *mark));
    removed
        .chain(added)
        .map(|(change, mark)| MarkChange {
            change,
            mark: mark.to_owned(),
            server,
        })
        .collect()
}

/// Tells a taint from a label by the colon before its effect.
fn is_taint(mark: &str) -> bool {
    mark.contains(':')
}

/// Warns about local volumes on control planes that will no longer accept workloads.
fn warn_stranded_volumes(
    draft: &mut Draft,
    context: &PlanContext<'_>,
    pool: &Pool,
    cluster: &ClusterStatus,
) {
    let servers: Vec<_> = pool
        .with_role(Role::ControlPlane)
        .map(|(name, _)| name)
        .filter(|name| pods::has_local_volumes(context, cluster, name) == Some(true))
        .collect();
    if servers.is_empty() {
        return;
    }

    let stranded = format::list(servers, 5);
    let message = format!(
        "access to the local volumes on {stranded}; their pods stay Pending once they are recreated"
    );
    draft
        .summary
        .warn(WarningKind::ServiceLoss, &stranded, message);
    draft.require_name(&pool.name, "pods lose their volumes".to_owned());
}

/// Writes the preview, with one line for all nodes that get the same change.
fn describe(draft: &mut Draft, pool: &Pool, target: &Pool, mut changes: Vec<MarkChange<'_>>) {
    let nodes = format::count(draft.steps.len(), "node");
    draft.note_rollback("cancelling reverts nothing; restore the settings and repeat this command");

    let summary = &mut draft.summary;
    summary.title = format!("set labels and taints of {}: {nodes}", pool.name);
    summary.after = target.capacity();
    summary.desired = target.desired.minimum();
    if target.scheduling != pool.scheduling {
        summary.cautions.push(
            if target.scheduling.schedule_on_control_planes {
                "workloads will share the control planes with etcd and the API server"
            } else {
                "pods stay on the control planes until they are recreated"
            }
            .to_owned(),
        );
    }

    // Taints come first, because they matter more and the list may be cut short.
    changes.sort_by_key(|entry| (!is_taint(&entry.mark), entry.change, entry.mark.clone()));
    let groups: Vec<_> = changes
        .chunk_by(|a, b| a.change == b.change && a.mark == b.mark)
        .collect();

    for (index, group) in groups.iter().enumerate() {
        let MarkChange { change, mark, .. } = &group[0];
        let names = format::list(group.iter().map(|entry| entry.server), 4);
        if *change == Change::Add && mark.ends_with(":NoExecute") {
            let message = format!(
                "the pods on {names} that do not tolerate the taint {mark}, with their local data and regardless of PodDisruptionBudgets"
            );
            draft.summary.warn(WarningKind::DataLoss, mark, message);
            draft.require_name(&pool.name, format!("the taint {mark} deletes pods"));
        } else if index < LISTED_CHANGES {
            let kind = if is_taint(mark) { "taint" } else { "label" };
            draft
                .summary
                .cautions
                .push(format!("{change} {kind} {mark}: {names}"));
        }
    }

    if groups.len() > LISTED_CHANGES {
        let more = groups.len() - LISTED_CHANGES;
        draft
            .summary
            .cautions
            .push(format::count(more, "more change"));
    }
}
