//! `pool set-scheduling`: applies labels and taints to a pool's nodes, and sets whether its control
//! planes run workloads.

use std::collections::BTreeSet;

use pooldeck_model::{Pool, PoolName, Role, ServerName, hint, suggest};
use serde::{Deserialize, Serialize};

use super::{Draft, Operation};
use crate::plan::{
    Action, OnFailure, PlanContext, PlanError, StateChange, WarningKind, builder::StepBuilder,
    command::CommandLine, format, pods, script::env,
};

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
        let (mut changes, mut skipped) = (Vec::new(), Vec::new());
        for name in pool.members.keys() {
            let is_known =
                context.server(name).is_ok_and(|it| it.enabled) && context.facts(name).is_some();
            let must_switch = is_switched && pool.is_control_plane(name);
            let Some(node) = cluster.nodes.get(name.as_str()).filter(|_| is_known) else {
                if must_switch {
                    let reason = "it is disabled, has no Node or has never been probed";
                    return Err(PlanError::cannot(
                        "change",
                        name,
                        reason,
                        format!("see `pooldeck server show {name}`"),
                    ));
                }
                skipped.push(name);
                continue;
            };
            let mut variables = env::labels(context, &target, name);
            let wanted =
                ["POOLDECK_LABELS", "POOLDECK_TAINTS"].map(|key| variables[key].split_whitespace());
            let wanted: BTreeSet<_> = wanted.into_iter().flatten().collect();
            let current: BTreeSet<_> = node.managed.split_whitespace().collect();
            let before = changes.len();
            changes.extend(
                current
                    .difference(&wanted)
                    .map(|it| (Change::Remove, (*it).to_owned(), name)),
            );
            changes.extend(
                wanted
                    .difference(&current)
                    .map(|it| (Change::Add, (*it).to_owned(), name)),
            );
            if must_switch {
                let on = target.scheduling.schedule_on_control_planes;
                variables.insert(env::SCHEDULABLE.to_owned(), u8::from(on).to_string());
            }
            if must_switch || changes.len() > before {
                let previous = Vec::from_iter(builder.steps.last().map(|it| it.id));
                builder.add(Action::LabelNode, name, &previous, variables);
            }
        }
        if let Some(last) = builder.steps.last_mut().filter(|_| is_switched) {
            let on = target.scheduling.schedule_on_control_planes;
            last.policy
                .on_success
                .push(StateChange::ScheduleOnControlPlanes(on));
        }
        let mut draft = Draft::for_pool(self.clone().into(), pool.clone(), builder.steps);
        draft.policy.must_be_enabled = draft.steps.iter().map(|it| it.target.clone()).collect();
        draft.baseline(context, pool);
        describe(&mut draft, pool, &target, changes);
        let stranded = pool.with_role(Role::ControlPlane).map(|(name, _)| name);
        let stranded = stranded.filter(|name| {
            is_switched
                && !target.scheduling.schedule_on_control_planes
                && pods::has_local_volumes(context, cluster, name) == Some(true)
        });
        let stranded = format::list(stranded.collect::<Vec<_>>(), 5);
        if !stranded.is_empty() {
            let message = format!(
                "access to the local volumes on {stranded}; their pods stay Pending once they are recreated"
            );
            draft
                .summary
                .warn(WarningKind::ServiceLoss, &stranded, message);
            draft.require_name(&pool.name, "pods lose their volumes".to_owned());
        }
        if !skipped.is_empty() {
            let names = format::list(skipped, 8);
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
        if let Some(on) = self.schedule_on_control_planes.filter(|on| *on != current) {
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

/// `changes` has an entry for each label or taint of each node.
fn describe(
    draft: &mut Draft,
    pool: &Pool,
    target: &Pool,
    mut changes: Vec<(Change, String, &ServerName)>,
) {
    let nodes = format::count(draft.steps.len(), "node");
    draft.note_rollback("cancelling reverts nothing; restore the settings and repeat this command");
    let summary = &mut draft.summary;
    summary.title = format!("set labels and taints of {}: {nodes}", pool.name);
    (summary.after, summary.desired) = (target.capacity(), target.desired);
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
    // Only a label has no colon, and taints matter more.
    changes.sort_by_key(|(change, mark, _)| (!mark.contains(':'), *change, mark.clone()));
    let groups: Vec<_> = changes
        .chunk_by(|a, b| (a.0, &a.1) == (b.0, &b.1))
        .collect();
    for (index, group) in groups.iter().enumerate() {
        let ((change, mark, _), names) = (&group[0], format::list(group.iter().map(|it| it.2), 4));
        if *change == Change::Add && mark.ends_with(":NoExecute") {
            let message = format!(
                "the pods on {names} that do not tolerate the taint {mark}, with their local data and regardless of PodDisruptionBudgets"
            );
            draft.summary.warn(WarningKind::DataLoss, mark, message);
            draft.require_name(&pool.name, format!("the taint {mark} deletes pods"));
        } else if index < LISTED_CHANGES {
            let kind = if mark.contains(':') { "taint" } else { "label" };
            draft
                .summary
                .cautions
                .push(format!("{change} {kind} {mark}: {names}"));
        }
    }
    if let Some(more @ 1..) = groups.len().checked_sub(LISTED_CHANGES) {
        draft
            .summary
            .cautions
            .push(format::count(more, "more change"));
    }
}
