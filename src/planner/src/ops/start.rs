//! `pool start`: powers a pool's servers on after a shutdown or an outage, and verifies its workloads.

use jiff::SignedDuration;
use pooldeck_model::{
    Pool, PoolName, Role, RunId, ServerName,
    fleet::open_run::NewRun,
    host::power::{PowerGoal, require_verified_bmc},
    shell,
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
        gates, passing,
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
        let pool = power::find_pool(context, &self.pool)?;
        let passed = passing::check(context.fleet, pool, NewRun::Start)?;

        // An unfinished shutdown may have stopped the kubelet of a server that it has not powered off.
        let ends_shutdown = !passed.superseded.is_empty();
        let (targets, omitted): (Vec<_>, Vec<_>) = pool.members.keys().partition(|name| {
            may_start(context, name) || (ends_shutdown && runs_in_maintenance(context, name))
        });
        let (control_planes, workers): (Vec<_>, Vec<_>) = targets
            .iter()
            .copied()
            .partition(|name| pool.is_control_plane(name));

        // A control plane that is not started can still run kubectl, as the captain's host does.
        let mut api_hosts: Vec<_> = control_planes.iter().copied().cloned().collect();
        if api_hosts.is_empty() {
            api_hosts = power::running_control_planes(context, pool);
        }
        let Some(first) = api_hosts.first() else {
            return Err(no_control_plane(context, pool));
        };

        // A server that another run is adding or removing may not be a node, and that run may have
        // stopped its kubelet on purpose.
        let is_node =
            |name: &ServerName| passed.owns_cluster.is_none() && !is_moving(context, name);
        let variables = |name: &ServerName| {
            if is_node(name) {
                env::node_name(name)
            } else {
                Env::new()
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

        if passed.owns_cluster.is_none() {
            let moving = targets.iter().copied().filter(|name| !is_node(name));
            let exempt = env::verify(pool, omitted.iter().copied().chain(moving));
            return_to_service(&mut builder, pool, first, &started, exempt);
        }

        let mut draft = Draft::for_pool(self.clone().into(), pool.clone(), builder.steps);
        draft.baseline(context, pool);

        // The run needs a majority of all control planes, but cannot require more than it starts.
        let quorum = (draft.control_planes.len() / 2 + 1).min(control_planes.len());
        draft.control_planes = api_hosts;
        let policy = &mut draft.policy;
        policy.groups = vec![ServerGroup::at_least(
            quorum,
            control_planes.iter().copied(),
        )];
        policy.power = Some(PowerGoal::On);
        policy.supersedes = passed.superseded;
        policy.works_without_api = true;
        policy.awaits_cni = context.observed.awaits_cni(pool);
        policy.must_be_enabled = targets.iter().map(|name| (*name).clone()).collect();
        policy.omitted = omitted
            .iter()
            .map(|name| ((*name).clone(), "it was not started".to_owned()))
            .collect();

        describe(&mut draft, context, pool, &targets, passed.owns_cluster);
        describe_omitted(&mut draft, context, &omitted);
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

/// Adds the steps that uncordon the nodes and verify the pool, after all servers have `started`.
/// Otherwise every Pending pod would go to the first worker.
fn return_to_service(
    builder: &mut StepBuilder,
    pool: &Pool,
    control_plane: &ServerName,
    started: &[StepId],
    verify_env: Env,
) {
    let uncordon = builder.add(Action::UncordonPool, control_plane, started, Env::new());
    let verify = builder.add(Action::VerifyPool, control_plane, &[uncordon], verify_env);
    for step in [uncordon, verify] {
        builder.policy(step).scope = StepScope::Pool;
        builder.policy(step).on_failure = OnFailure::Stop;
    }
    gates::final_check(builder, pool, control_plane, &[verify]);
}

/// Returns the error for a pool of which no control plane runs or may be started.
fn no_control_plane(context: &PlanContext<'_>, pool: &Pool) -> PlanError {
    let hint = format!("see {}", shell!("pooldeck pool show {}", pool.name));
    for (name, _) in pool.with_role(Role::ControlPlane) {
        if let Some(reason) = context.fleet.must_stay_off(name) {
            return PlanError::cannot("start", name, reason, hint);
        }
    }

    let message = format!(
        "every control plane of pool \"{}\" is disabled, quarantined or in maintenance",
        pool.name
    );
    PlanError::precondition(message, hint)
}

/// Returns whether a start may power the server on. One in maintenance or quarantine may be off for a reason,
/// unless a shutdown has powered it off.
pub(crate) fn may_start(context: &PlanContext<'_>, name: &ServerName) -> bool {
    let fleet = context.fleet;
    let is_enabled = context.server(name).is_ok_and(|server| server.enabled);
    if !is_enabled || fleet.must_stay_off(name).is_some() {
        return false;
    }

    let is_out_of_service =
        fleet.maintenance_windows.contains_key(name) || fleet.quarantined.contains_key(name);
    fleet.powered_off.contains_key(name) || !is_out_of_service
}

/// Returns whether the server is in maintenance, and responds.
fn runs_in_maintenance(context: &PlanContext<'_>, name: &ServerName) -> bool {
    let fleet = context.fleet;
    fleet.maintenance_windows.contains_key(name)
        && fleet.must_stay_off(name).is_none()
        && context.server(name).is_ok_and(|server| server.enabled)
        && context.observed.current_facts(name).is_some()
}

/// Returns whether an open run is adding the member to its cluster, or removing it.
fn is_moving(context: &PlanContext<'_>, name: &ServerName) -> bool {
    let mut runs = context.fleet.open_runs.values();
    runs.any(|run| run.moving.contains(name))
}

/// Writes the preview. `owns_cluster` is the run that limits this one to powering servers on.
fn describe(
    draft: &mut Draft,
    context: &PlanContext<'_>,
    pool: &Pool,
    targets: &[&ServerName],
    owns_cluster: Option<RunId>,
) {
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
    let afterwards = match owns_cluster {
        Some(run) => format!("leaves the cluster to run {run}"),
        None => "verifies the nodes and workloads".to_owned(),
    };
    summary.effects.push(format!(
        "powers on the control planes and then the workers, and {afterwards}"
    ));

    let off = targets
        .iter()
        .copied()
        .filter(|name| context.observed.current_facts(name).is_none());
    if let Some(names) = power::without_bmc(context, off) {
        summary.cautions.push(format!(
            "switch these servers on by hand, because they have no verified BMC: {names}"
        ));
    }
}

/// Adds a caution to the preview for the members that stay off, with the reason.
fn describe_omitted(draft: &mut Draft, context: &PlanContext<'_>, omitted: &[&ServerName]) {
    let cautions = &mut draft.summary.cautions;
    let mut out_of_service = Vec::new();
    for name in omitted {
        if let Some(reason) = context.fleet.must_stay_off(name) {
            cautions.push(format!("{name} is not started: {reason}"));
        } else if !context.site.is_on(context.fleet, name) {
            out_of_service.push(name);
        }
    }

    if !out_of_service.is_empty() {
        let names = format::list(out_of_service, LISTED_SERVERS);
        cautions.push(format!(
            "not started (disabled, quarantined or in maintenance): {names}"
        ));
    }
}
