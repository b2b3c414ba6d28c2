//! `pool drill`: reboots one server while a sample service is under load, and measures the effect.
//!
//! The drill's own steps belong to the worker that runs the load generator. That worker has no
//! irreversible step, so every rollback deletes the sample service, however far the reboot has got.

use jiff::SignedDuration;
use serde::{Deserialize, Serialize};

use super::{Draft, Operation, Reboot, reboot};
use crate::{
    model::{Bytes, NodeStatus, Pool, PoolName, Role, ServerName, automation::parse_duration},
    plan::{
        OnFailure, PlanContext, PlanError, Step,
        builder::{self, StepBuilder},
        command::CommandLine,
        env::{self, Env},
        pods::{self, PodImpact},
        removal,
    },
    steps::{Action, DRAIN_SECONDS},
};

/// The requests of each pod in `assets/steps/start-drill.sh`.
const POD_MILLICORES: u64 = 50;
const POD_MEMORY: Bytes = Bytes(32 << 20);
/// Both replicas and the load generator.
const PODS_DURING_REBOOT: u32 = 3;
/// The smallest etcd cluster that keeps quorum without one member.
const REDUNDANT_CONTROL_PLANES: usize = 3;
const MIN_DURATION: SignedDuration = SignedDuration::from_mins(1);
const MAX_DURATION: SignedDuration = SignedDuration::from_hours(1);

/// Measures how a sample service fares while a server reboots.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize, clap::Args)]
pub struct Drill {
    /// Pool name
    #[arg(value_name = "NAME")]
    pub pool: PoolName,
    /// Worker or redundant control plane to reboot [default: the worker with the fewest pods at risk]
    #[arg(long, value_name = "SERVER")]
    pub server: Option<ServerName>,
    /// Stop the load after this time, even if the server is not back (1m to 1h)
    #[arg(long, value_name = "DURATION", default_value = "20m", value_parser = parse_duration)]
    pub max_duration: SignedDuration,
}

impl Operation for Drill {
    fn plan(&self, context: &PlanContext<'_>) -> Result<Draft, PlanError> {
        let pool = context.pool(&self.pool)?;
        context.cluster(pool)?;
        if !(MIN_DURATION..=MAX_DURATION).contains(&self.max_duration) {
            let message = format!("the duration {:#} is out of range", self.max_duration);
            return Err(PlanError::invalid(message, "use 1m to 1h"));
        }
        let (target, generator) = self.select(context, pool)?;
        let targets = vec![target.clone()];
        let pods = PodImpact::temporary(context, pool, std::slice::from_ref(&targets));
        let steps = self.steps(pool, target, generator, &pods.accepted_losses());

        // The captain plans this request again at confirmation, and must not select another server.
        let request = Self {
            server: Some(target.clone()),
            ..self.clone()
        };
        let mut draft = Draft::for_pool(request.into(), pool.clone(), steps);
        draft.control_planes.retain(|name| name != target);
        draft.policy.must_be_enabled = [target.clone()].into();
        draft.baseline(context, pool);
        draft.note_rollback(
            "failing or cancelling deletes the sample service and uncordons the node",
        );
        draft.note_rollback("a reboot in progress is finished");
        let summary = &mut draft.summary;
        summary.title = format!("drill {}: reboot {target} under load", pool.name);
        summary.pods = pods;
        summary.pods.if_blocked = format!(
            "if the drain is blocked for {} min, the drill fails",
            DRAIN_SECONDS / 60
        );
        summary.unknown = pods::unknown(context, pool, &targets);
        summary.cautions.push(format!(
            "{target} is drained and rebooted, which also evicts your own pods"
        ));
        summary.notes = vec![
            format!("sample service: one replica each on {target} and {generator}"),
            format!(
                "load: ApacheBench on {generator}, 20 requests a second for at most {:#}",
                self.max_duration
            ),
            format!("both nodes pull {}", env::drill_image(&pool.repos)),
        ];
        if pool.is_control_plane(target) {
            reboot::require_ready_control_planes(&draft, target)?;
        }
        let protected = pool
            .protected
            .then(|| format!("{} is protected", pool.name));
        removal::require_name_if_risky(&mut draft, pool, protected);
        Ok(draft)
    }

    fn command(&self) -> CommandLine {
        let duration = Some(self.max_duration).filter(|it| *it != Self::DEFAULT_DURATION);
        CommandLine::new("pool drill", &self.pool)
            .option("server", &self.server)
            .option(
                "max-duration",
                duration.map(|it| format!("{}s", it.as_secs())),
            )
    }

    fn pool(&self) -> Option<&PoolName> {
        Some(&self.pool)
    }

    fn activity(&self) -> &'static str {
        "in a drill"
    }
}

impl Drill {
    /// Covers the slow firmware of physical servers.
    pub const DEFAULT_DURATION: SignedDuration = SignedDuration::from_mins(20);

    /// Returns a drill that selects a worker.
    pub const fn new(pool: PoolName) -> Self {
        Self {
            pool,
            server: None,
            max_duration: Self::DEFAULT_DURATION,
        }
    }

    /// Returns the server to reboot and the worker for the load generator. Prefers a worker whose
    /// drain loses no data and is not blocked.
    fn select<'a>(
        &'a self,
        context: &PlanContext<'_>,
        pool: &'a Pool,
    ) -> Result<(&'a ServerName, &'a ServerName), PlanError> {
        let pair = |target| Ok((target, generator_for(context, pool, target)?));
        if let Some(target) = &self.server {
            return pair(target);
        }
        let attempts = || pool.with_role(Role::Worker).map(|(name, _)| pair(name));
        let risks = |(target, _): &(&ServerName, _)| {
            let impact = PodImpact::temporary(context, pool, &[vec![(*target).clone()]]);
            let stops_pods = impact.unschedulable().is_some();
            (
                impact.losing().count(),
                stops_pods,
                impact.protected().count(),
            )
        };
        let safest = attempts().flatten().min_by_key(risks);
        let selected = safest.map(Ok).or_else(|| attempts().next());
        selected.unwrap_or_else(|| {
            let message = format!("pool \"{}\" has no workers", pool.name);
            Err(PlanError::precondition(
                message,
                "add some with `pooldeck pool resize`",
            ))
        })
    }

    fn steps(
        &self,
        pool: &Pool,
        target: &ServerName,
        generator: &ServerName,
        accepted_losses: &str,
    ) -> Vec<Step> {
        let mut builder = StepBuilder::new(OnFailure::Abort);
        let variables = env::env([
            ("NODE", generator.to_string()),
            ("DRILL_NODE", target.to_string()),
            ("DRILL_IMAGE", env::drill_image(&pool.repos).to_owned()),
            ("LOAD_SECONDS", self.max_duration.as_secs().to_string()),
        ]);
        let start = builder.add(Action::StartDrill, generator, &[], variables);
        let back = builder::roll(
            &mut builder,
            pool,
            &[vec![target.clone()]],
            &[start],
            accepted_losses,
            |name| reboot_of(pool, name).steps_for(pool, name),
        );
        let measure = builder.add(Action::MeasureDrill, generator, &back, Env::new());
        let remove = builder.add(Action::RemoveDrill, generator, &[measure], Env::new());
        builder.policy(start).on_failure = OnFailure::RollBack;
        builder.policy(measure).on_failure = OnFailure::RollBack;
        // A rollback would only attempt the same deletion again.
        builder.policy(remove).on_failure = OnFailure::Stop;
        builder.steps
    }
}

fn reboot_of(pool: &Pool, server: &ServerName) -> Reboot {
    Reboot {
        servers: vec![server.clone()],
        ..Reboot::new(pool.name.clone())
    }
}

/// Returns the worker that carries the service and the load while `target` reboots. Fails if there
/// is none, or if `target` is unsuitable.
fn generator_for<'a>(
    context: &PlanContext<'_>,
    pool: &'a Pool,
    target: &ServerName,
) -> Result<&'a ServerName, PlanError> {
    let reject =
        |reason: &str, hint: &str| PlanError::cannot("run a drill on", target, reason, hint);
    reboot_of(pool, target).select(context, pool)?;
    if pool.is_control_plane(target)
        && pool.with_role(Role::ControlPlane).count() < REDUNDANT_CONTROL_PLANES
    {
        return Err(reject(
            "the control plane is not redundant",
            &format!(
                "select a worker, or run `pooldeck pool resize {} --control-planes 3`",
                pool.name
            ),
        ));
    }
    let nodes = &context.cluster(pool)?.nodes;
    let fits =
        |name: &ServerName, pods| nodes.get(name.as_str()).is_some_and(|it| accepts(it, pods));
    if !fits(target, 1) {
        return Err(reject(
            "it is tainted or too full for the sample service",
            "select another server with --server",
        ));
    }
    let mut workers = pool.with_role(Role::Worker).map(|(name, _)| name);
    workers
        .find(|name| *name != target && context.can_change(name) && fits(name, PODS_DURING_REBOOT))
        .ok_or_else(|| {
            reject(
                "no other worker can carry the sample service",
                "a drill needs another Ready, uncordoned and untainted worker with room for three small pods",
            )
        })
}

/// Returns whether `count` of the drill's pods can be scheduled on the node.
fn accepts(node: &NodeStatus, count: u32) -> bool {
    let pods = u64::from(count);
    node.ready
        && !(node.cordoned || node.tainted || node.startup_taint)
        && node.pressures.is_empty()
        && node.requested_millicores + pods * POD_MILLICORES <= node.allocatable_millicores
        && node.requested_memory.0 + pods * POD_MEMORY.0 <= node.allocatable_memory.0
        && (node.max_pods == 0 || node.pods + count <= node.max_pods)
}
