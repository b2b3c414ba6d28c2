//! `pool start`: powers a pool's servers on after a shutdown or an outage, and verifies its workloads.

use jiff::SignedDuration;
use pooldeck_model::{
    Pool, PoolName, ServerName,
    host::power::{PowerGoal, PowerRun, require_verified_bmc},
    units::Interval,
};
use serde::{Deserialize, Serialize};

use super::{Draft, Operation};
use crate::plan::{
    Action, OnFailure, PlanContext, PlanError, ServerGroup, StepId, StepScope,
    builder::StepBuilder,
    command::CommandLine,
    format,
    procedures::{
        gates,
        power::{self, LISTED_SERVERS},
    },
    script::env::{self, Env},
};

/// The default time for a server that someone must switch on, in seconds.
const MANUAL_TIMEOUT_S: u32 = 3600;

/// Starts a pool.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize, clap::Args)]
pub struct Start {
    /// Pool name
    #[arg(value_name = "NAME")]
    pub pool: PoolName,
    #[command(flatten)]
    pub options: StartOptions,
}

/// The options of `pool start` and `fleet start`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash, Serialize, Deserialize, clap::Args)]
pub struct StartOptions {
    /// Continue without a server that is not up after this time [default: 15m, or 1h without a BMC]
    #[arg(long, value_name = "DURATION")]
    pub boot_timeout: Option<Interval>,
}

impl StartOptions {
    /// Checks the options.
    ///
    /// # Errors
    /// If the timeout is out of range.
    pub fn validate(&self) -> Result<(), PlanError> {
        let range = SignedDuration::from_mins(1)..=SignedDuration::from_hours(24);
        match self.boot_timeout {
            Some(timeout) if !range.contains(&timeout.0) => Err(PlanError::invalid(
                "the boot timeout is out of range",
                "use a duration from 1m to 24h",
            )),
            _ => Ok(()),
        }
    }

    /// Adds the steps that power `servers` on after `needs`. Those with a BMC come first.
    pub(super) fn power_on(
        self,
        builder: &mut StepBuilder,
        context: &PlanContext<'_>,
        servers: &[&ServerName],
        needs: &[StepId],
        variables: impl Fn(&ServerName) -> Env,
    ) -> Vec<StepId> {
        let is_manual = |name: &ServerName| {
            require_verified_bmc(context.fleet, context.observed, name).is_err()
        };
        let mut servers = servers.to_vec();
        servers.sort_by_key(|name| is_manual(name));

        let mut steps = Vec::new();
        for name in servers {
            let id = builder.add(Action::PowerOn, name, needs, variables(name));
            let step = &mut builder.steps[id.index()];
            step.timeout_s = match self.boot_timeout {
                Some(timeout) => timeout.0.as_secs().try_into().unwrap_or_default(),
                None if is_manual(name) => MANUAL_TIMEOUT_S,
                None => step.timeout_s,
            };
            steps.push(id);
        }
        steps
    }

    pub(super) fn add_option(self, command: CommandLine) -> CommandLine {
        command.option(
            "boot-timeout",
            self.boot_timeout
                .map(|timeout| format!("{}s", timeout.0.as_secs())),
        )
    }
}

impl Operation for Start {
    fn plan(&self, context: &PlanContext<'_>) -> Result<Draft, PlanError> {
        self.options.validate()?;
        let fleet = context.fleet;
        let pool = power::find_pool(context, &self.pool)?;
        match fleet.power_runs.get(&pool.name) {
            Some(PowerRun {
                run,
                goal: PowerGoal::On,
            }) => return Err(power::conflict(pool, run, "starting")),
            Some(PowerRun {
                run,
                goal: PowerGoal::Off(_),
            }) => {
                return Err(power::conflict(pool, run, "shutting down"));
            }
            None => (),
        }

        let (targets, omitted): (Vec<_>, Vec<_>) = pool
            .members
            .keys()
            .partition(|name| may_start(context, name));
        let (control_planes, workers): (Vec<_>, Vec<_>) = targets
            .iter()
            .copied()
            .partition(|name| pool.is_control_plane(name));
        let Some(&first) = control_planes.first() else {
            let message = format!(
                "every control plane of pool \"{}\" is disabled, quarantined or in maintenance",
                pool.name
            );
            return Err(PlanError::precondition(
                message,
                format!("see `pooldeck pool show {}`", pool.name),
            ));
        };

        // A server that another run is adding or removing may not be a node.
        let variables = |name: &ServerName| {
            if is_moving(context, pool, name) {
                Env::new()
            } else {
                env::node_name(name)
            }
        };
        let mut builder = StepBuilder::new(OnFailure::SkipServer);
        let mut started =
            self.options
                .power_on(&mut builder, context, &control_planes, &[], variables);
        started.extend(
            self.options
                .power_on(&mut builder, context, &workers, &started, variables),
        );

        // Uncordon only after all workers have started, or every Pending pod would go to the first.
        let uncordon = builder.add(Action::UncordonPool, first, &started, Env::new());
        let moving = targets
            .iter()
            .copied()
            .filter(|name| is_moving(context, pool, name));
        let exempt = env::verify(pool, omitted.iter().copied().chain(moving));
        let verify = builder.add(Action::VerifyPool, first, &[uncordon], exempt);
        for step in [uncordon, verify] {
            builder.policy(step).scope = StepScope::Pool;
            builder.policy(step).on_failure = OnFailure::Stop;
        }
        gates::final_check(&mut builder, pool, first, &[verify]);

        let mut draft = Draft::for_pool(self.clone().into(), pool.clone(), builder.steps);
        draft.baseline(context, pool);

        // The run needs a majority of all control planes, but cannot require more than it starts.
        let quorum = (draft.control_planes.len() / 2 + 1).min(control_planes.len());
        draft
            .control_planes
            .retain(|name| control_planes.contains(&name));
        let policy = &mut draft.policy;
        policy.groups = vec![ServerGroup::at_least(
            quorum,
            control_planes.iter().copied(),
        )];
        policy.power = Some(PowerGoal::On);
        policy.works_without_api = true;
        policy.awaits_cni = context.observed.awaits_cni(pool);
        policy.must_be_enabled = targets.iter().map(|name| (*name).clone()).collect();
        policy.omitted = omitted
            .iter()
            .map(|name| ((*name).clone(), "it was not started".to_owned()))
            .collect();

        describe(&mut draft, context, pool, &targets, &omitted);
        Ok(draft)
    }

    fn command(&self) -> CommandLine {
        self.options
            .add_option(CommandLine::new("pool start", &self.pool))
    }

    fn pool(&self) -> Option<&PoolName> {
        Some(&self.pool)
    }

    fn activity(&self) -> &'static str {
        "starting"
    }
}

/// Returns whether a start may power the server on. One in maintenance or quarantine may be off for a reason,
/// unless a shutdown has powered it off.
pub(crate) fn may_start(context: &PlanContext<'_>, name: &ServerName) -> bool {
    let fleet = context.fleet;
    let is_out_of_service =
        fleet.maintenance_windows.contains_key(name) || fleet.quarantined.contains_key(name);
    context.server(name).is_ok_and(|server| server.enabled)
        && (fleet.powered_off.contains_key(name) || !is_out_of_service)
}

/// Returns whether an open run may be adding the member to its cluster, or removing it.
fn is_moving(context: &PlanContext<'_>, pool: &Pool, name: &ServerName) -> bool {
    let cluster = context.observed.pools.get(&pool.name);
    let lacks_node = cluster.is_none_or(|cluster| !cluster.nodes.contains_key(name.as_str()));
    context.fleet.moved_by(name).is_some() || (context.fleet.busy.contains_key(name) && lacks_node)
}

fn describe(
    draft: &mut Draft,
    context: &PlanContext<'_>,
    pool: &Pool,
    targets: &[&ServerName],
    omitted: &[&ServerName],
) {
    power::note_passed_runs(draft, context, pool);
    draft.note_rollback(
        "the run continues without a server that does not start; cancelling powers nothing off",
    );

    let summary = &mut draft.summary;
    summary.title = format!(
        "start {}: {}",
        pool.name,
        format::count(targets.len(), "server")
    );
    // The last readings are from before the pool stopped.
    summary.quorum.lowest.0 = 0;
    summary.effects.push(
        "powers on the control planes and then the workers, and verifies the nodes and workloads"
            .to_owned(),
    );

    let off = targets
        .iter()
        .copied()
        .filter(|name| context.observed.current_facts(name).is_none());
    if let Some(names) = power::without_bmc(context, off) {
        summary.cautions.push(format!(
            "switch these servers on by hand, because they have no verified BMC: {names}"
        ));
    }
    if !omitted.is_empty() {
        let names = format::list(omitted, LISTED_SERVERS);
        summary.cautions.push(format!(
            "not started (disabled, quarantined or in maintenance): {names}"
        ));
    }
}
