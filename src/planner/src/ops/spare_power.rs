//! `server shutdown` and `server start`: power servers that are in no pool off and on.

use std::collections::BTreeSet;

use pooldeck_model::{
    PoolName, ServerName, ServerState,
    fleet::open_run::{NewRun, Passage},
    hint,
    hint::Words,
    host::power::{OffReason, PowerGoal, require_verified_bmc},
    server_state, suggest,
    units::Interval,
};
use serde::{Deserialize, Serialize};

use super::{
    Draft, Operation, Request,
    shutdown::ShutdownOptions,
    start::{StartOptions, may_start},
};
use crate::plan::{
    Action, OnFailure, PlanContext, PlanError, PlanSummary, RunPolicy, Step, builder::StepBuilder,
    command::CommandLine, format, procedures::power, script::env::Env,
};

/// Shuts spares down.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize, clap::Args)]
pub struct ShutdownSpares {
    /// Server names
    #[arg(value_name = "NAME", required = true)]
    pub servers: Vec<ServerName>,
    /// Keep them available: a run that needs one wakes it through its BMC
    #[arg(long)]
    pub standby: bool,
    /// Stop waiting for a server after this time
    #[arg(long, value_name = "DURATION")]
    pub deadline: Option<Interval>,
}

/// Powers on servers that are in no pool.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize, clap::Args)]
pub struct StartSpares {
    /// Server names
    #[arg(value_name = "NAME", required = true)]
    pub servers: Vec<ServerName>,
    #[command(flatten)]
    pub options: StartOptions,
}

impl Operation for ShutdownSpares {
    fn plan(&self, context: &PlanContext<'_>) -> Result<Draft, PlanError> {
        let options = ShutdownOptions {
            deadline: self.deadline,
            no_backup: true,
        };
        options.validate()?;

        let mut builder = StepBuilder::new(OnFailure::Proceed);
        for name in BTreeSet::from_iter(&self.servers) {
            let refuse = |reason: &dyn std::fmt::Display, hint| {
                PlanError::cannot("shut down", name, reason, hint)
            };
            match state(context, name)? {
                ServerState::Spare => (),
                // It is already off, but must be recorded as shut down so that no run wakes it.
                ServerState::Standby if !self.standby => (),
                ServerState::Standby | ServerState::ShutDown => continue,
                state @ ServerState::Member(_) => {
                    return Err(refuse(
                        &state,
                        hint!("shut its pool down with {}", suggest!("pool shutdown")),
                    ));
                }
                state => return Err(refuse(&state, context.hint(name, "choose a spare").into())),
            }

            if context.site.is_on(context.fleet, name) {
                return Err(refuse(
                    &"the captain runs on it",
                    "choose another server".into(),
                ));
            }
            if self.standby
                && let Err(reason) = require_verified_bmc(context.fleet, context.observed, name)
            {
                return Err(refuse(
                    &reason,
                    "standby needs a working `pooldeck_bmc` in the inventory".into(),
                ));
            }

            let step = builder.add(Action::PowerOff, name, &[], Env::new());
            // Any foreign workload fails the step. A spare in standby cannot be probed for one, so
            // its step only confirms that it is off.
            if !context.fleet.is_in_standby(name) {
                builder.policy(step).accepted_workloads = Some(BTreeSet::new());
            }
            options.apply_deadline(&mut builder, step, 100);
            power::bind_to_boots(&mut builder.steps[step.index()], context, [name]);
        }

        let names = format::list(builder.steps.iter().map(|step| &step.target), 3);
        let (reason, title) = if names.is_empty() {
            (
                OffReason::Shutdown,
                "the servers are already off".to_owned(),
            )
        } else if self.standby {
            (OffReason::Standby, format!("put {names} into standby"))
        } else {
            (OffReason::Shutdown, format!("shut down {names}"))
        };
        let mut draft = draft(
            self.clone().into(),
            builder.steps,
            PowerGoal::Off(reason),
            title,
        );

        if let Some(names) = power::without_bmc(context, &draft.policy.must_be_enabled) {
            draft.summary.cautions.push(format!(
                "someone must switch these servers on again, because they have no verified BMC: {names}"
            ));
        }
        Ok(draft)
    }

    fn command(&self) -> CommandLine {
        CommandLine::new("server shutdown", &Words::new(&self.servers))
            .flag("standby", self.standby)
            .option(
                "deadline",
                self.deadline
                    .map(|deadline| format!("{}s", deadline.0.as_secs())),
            )
    }

    fn pool(&self) -> Option<&PoolName> {
        None
    }
}

impl Operation for StartSpares {
    fn plan(&self, context: &PlanContext<'_>) -> Result<Draft, PlanError> {
        self.options.validate()?;

        let mut off = Vec::new();
        for name in BTreeSet::from_iter(&self.servers) {
            let state = state(context, name)?;
            if !Self::is_startable(context, name) {
                return Err(cannot_start(context, name, &state));
            }
            off.push(name);
        }

        let mut builder = StepBuilder::new(OnFailure::SkipServer);
        self.options
            .power_on(&mut builder, context, &off, &[], |_| Env::new());
        let title = format!("start {}", format::list(&off, 3));
        let mut draft = draft(self.clone().into(), builder.steps, PowerGoal::On, title);
        let reserved = off.iter().filter_map(|name| context.fleet.busy.get(*name));
        draft.policy.supersedes = reserved.copied().collect();

        let abandoned =
            context.fleet.busy.iter().filter(|(name, run)| {
                draft.policy.supersedes.contains(*run) && !off.contains(name)
            });
        let names = format::list(abandoned.map(|(name, _)| name), power::LISTED_SERVERS);
        if !names.is_empty() {
            let caution = format!("the cancelled run leaves these servers as they are: {names}");
            draft.summary.cautions.push(caution);
        }

        // A server that answers needs nobody to switch it on.
        off.retain(|name| context.observed.current_facts(name).is_none());
        if let Some(names) = power::without_bmc(context, off) {
            draft.summary.cautions.push(format!(
                "switch these servers on by hand, because they have no verified BMC: {names}"
            ));
        }
        Ok(draft)
    }

    fn command(&self) -> CommandLine {
        self.options
            .add_option(CommandLine::new("server start", &Words::new(&self.servers)))
    }

    fn pool(&self) -> Option<&PoolName> {
        None
    }
}

/// Explains why `server start` does not apply to a server in this state.
fn cannot_start(context: &PlanContext<'_>, name: &ServerName, state: &ServerState) -> PlanError {
    if matches!(state, ServerState::Member(_)) {
        let hint = hint!("start its pool with {}", suggest!("pool start"));
        return PlanError::cannot("start", name, state, hint);
    }

    let hint = hint!(
        "to power it on anyway, run {}",
        suggest!("server power", "{name} on")
    );
    let reason = match (state, last_use(context, name)) {
        (ServerState::Unknown(_), Some(last)) => {
            format!("at its last probe, it was {last}")
        }
        _ => state.to_string(),
    };
    PlanError::cannot("start", name, reason, hint)
}

/// Returns `InUse` or `Foreign` if the last successful probe found an unmanaged service or cluster
/// on the server.
fn last_use(context: &PlanContext<'_>, name: &ServerName) -> Option<ServerState> {
    let status = context.observed.servers.get(name)?;
    let facts = status.facts.as_ref()?;
    let state =
        pooldeck_model::fleet::server_state::state_from_facts(context.fleet, None, facts, status);
    matches!(state, ServerState::InUse(_) | ServerState::Foreign(_)).then_some(state)
}

impl StartSpares {
    /// Returns whether `server start` may power the server on: it is a spare, pooldeck is powering it off
    /// or has done so, or it is unreachable and its last probe found no other workload or cluster on it.
    ///
    /// A spare that seems to be running is included, because its last probe may be from before an outage.
    pub fn is_startable(context: &PlanContext<'_>, name: &ServerName) -> bool {
        let status = context.observed.servers.get(name);
        let error = status.and_then(|status| status.error.as_ref());
        let may_be_off = error.is_none_or(|error| error.kind.is_offline());

        match state(context, name) {
            Ok(ServerState::Spare | ServerState::Standby | ServerState::ShutDown) => true,
            Ok(ServerState::Busy(run)) => {
                context.fleet.pool_of(name).is_none()
                    && context.fleet.passage(run, NewRun::Start) == Some(Passage::Supersede)
                    && may_start(context, name)
            }
            Ok(ServerState::Unknown(_)) => {
                may_be_off
                    && last_use(context, name).is_none()
                    && may_start(context, name)
                    && !context.fleet.duplicates.contains_key(name)
            }
            _ => false,
        }
    }
}

/// Returns the server's state. Fails if it is not in the inventory.
fn state(context: &PlanContext<'_>, name: &ServerName) -> Result<ServerState, PlanError> {
    context.server(name)?;
    Ok(server_state(
        context.fleet,
        context.observed.servers.get(name),
        name,
        context.now,
    ))
}

/// Returns the draft of a run that switches power and belongs to no pool.
fn draft(request: Request, steps: Vec<Step>, goal: PowerGoal, title: String) -> Draft {
    Draft {
        request,
        next: None,
        pool: None,
        policy: RunPolicy {
            power: Some(goal),
            must_be_enabled: steps.iter().map(|step| step.target.clone()).collect(),
            ..RunPolicy::default()
        },
        steps,
        summary: PlanSummary {
            title,
            ..PlanSummary::default()
        },
        control_planes: Vec::new(),
    }
}
