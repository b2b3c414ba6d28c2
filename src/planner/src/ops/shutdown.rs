//! `pool shutdown`: stops a pool's workloads without evicting them, and powers its servers off.
//!
//! Applications stop first, then the workers, and the control planes last.

use jiff::SignedDuration;
use pooldeck_model::{
    Pool, PoolName, Role, ServerName,
    cluster::cluster_health::KubeletCertificate,
    fleet::open_run::NewRun,
    host::power::{OffReason, PowerGoal},
    shell,
    units::Interval,
};
use serde::{Deserialize, Serialize};

use super::{Draft, Operation};
use crate::plan::{
    Action, OnFailure, PlanContext, PlanError, StepId, StepScope, WarningKind,
    builder::{self, StepBuilder},
    command::CommandLine,
    format, pods,
    procedures::{
        backup, passing,
        power::{self, LISTED_SERVERS},
    },
    script::env::{self, Env},
};

const MIN_DEADLINE: SignedDuration = SignedDuration::from_mins(2);
const MAX_DEADLINE: SignedDuration = SignedDuration::from_hours(24);
/// The preview names certificates that expire within this time.
const EXPIRY_NOTICE: SignedDuration = SignedDuration::from_hours(60 * 24);

// The shares of a deadline, in percent. With those of `STAGES`, they add up to 100.
const BACKUP_PERCENT: u32 = 20;
const CORDON_PERCENT: u32 = 10;

/// One action, applied to all servers of one role in parallel.
struct Stage {
    action: Action,
    role: Role,
    /// The stage's share of a deadline.
    percent: u32,
}

/// The stages in order. The control planes stop their pods after the workers, so that the number of
/// dependencies grows only linearly with the pool.
const STAGES: [Stage; 4] = [
    Stage {
        action: Action::StopPods,
        role: Role::Worker,
        percent: 25,
    },
    Stage {
        action: Action::StopPods,
        role: Role::ControlPlane,
        percent: 10,
    },
    Stage {
        action: Action::PowerOff,
        role: Role::Worker,
        percent: 15,
    },
    Stage {
        action: Action::PowerOff,
        role: Role::ControlPlane,
        percent: 20,
    },
];

/// Shuts a pool down.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize, clap::Args)]
pub struct Shutdown {
    /// Pool name
    #[arg(value_name = "NAME")]
    pub pool: PoolName,
    #[command(flatten)]
    pub options: ShutdownOptions,
}

/// The options of `pool shutdown` and `fleet shutdown`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash, Serialize, Deserialize, clap::Args)]
pub struct ShutdownOptions {
    /// Finish within this time, such as 5m: continue after any step that fails or is late, and pause other runs
    #[arg(long, value_name = "DURATION")]
    pub deadline: Option<Interval>,
    /// Do not back up etcd first
    #[arg(long)]
    pub no_backup: bool,
}

impl ShutdownOptions {
    /// Checks the options.
    ///
    /// # Errors
    /// If the deadline is out of range.
    pub fn validate(&self) -> Result<(), PlanError> {
        match self.deadline {
            Some(deadline) if !(MIN_DEADLINE..=MAX_DEADLINE).contains(&deadline.0) => {
                Err(PlanError::invalid(
                    "the deadline is out of range",
                    "use a duration from 2m to 24h",
                ))
            }
            _ => Ok(()),
        }
    }

    /// Returns the shutdown's column in the table of which run may pass which.
    pub const fn kind(&self) -> NewRun {
        match self.deadline {
            Some(_) => NewRun::UrgentShutdown,
            None => NewRun::Shutdown,
        }
    }

    /// Limits `step` to a share of the deadline, if there is one, and makes the run continue without it.
    pub(super) fn apply_deadline(self, builder: &mut StepBuilder, step: StepId, percent: u32) {
        if let Some(deadline) = self.deadline {
            let seconds = u32::try_from(deadline.0.as_secs()).unwrap_or_default();
            let step = &mut builder.steps[step.index()];
            step.timeout_s = step.timeout_s.min(seconds * percent / 100);
            step.policy.on_failure = OnFailure::Proceed;
        }
    }
}

impl Operation for Shutdown {
    fn plan(&self, context: &PlanContext<'_>) -> Result<Draft, PlanError> {
        self.options.validate()?;
        let pool = power::find_pool(context, &self.pool)?;
        let passed = passing::check(context.fleet, pool, self.options.kind())?;
        let (mut targets, mut omitted): (Vec<_>, Vec<_>) = pool
            .members
            .keys()
            .partition(|name| obstacle(context, name).is_none());

        // Even if no server responds, an open start must end, or it would go on to power them on.
        // The run then only verifies that they are off.
        let only_verifies = targets.is_empty() && !passed.superseded.is_empty();
        if only_verifies {
            (targets, omitted) = omitted
                .into_iter()
                .partition(|name| context.server(name).is_ok_and(|server| server.enabled));
        }

        let mut draft = Draft::for_pool(self.clone().into(), pool.clone(), Vec::new());
        draft.baseline(context, pool);
        if targets.is_empty() {
            if !context.fleet.is_shut_down(pool) {
                let message = format!(
                    "no server of pool \"{}\" is enabled and reachable",
                    pool.name
                );
                return Err(PlanError::precondition(
                    message,
                    format!("see {}", shell!("pooldeck pool show {}", pool.name)),
                ));
            }
            draft.summary.title = format!("{} is already shut down", pool.name);
            return Ok(draft);
        }

        // Only a running control plane can run kubectl. If none runs, the plan has no kubectl step.
        draft.control_planes = power::running_control_planes(context, pool);
        if draft.control_planes.is_empty() {
            draft.control_planes = builder::control_planes(pool);
        }

        let mut builder = StepBuilder::new(OnFailure::RollBack);
        if only_verifies {
            self.verify_off(&mut builder, pool, &targets);
        } else if let Some(run) = passed.owns_cluster {
            // A backup of a cluster that is half restored would become the newest one.
            let caution = format!("the pool is neither backed up nor cordoned during run {run}");
            draft.summary.cautions.push(caution);
            self.stop_servers(&mut builder, context, pool, &targets, None);
        } else {
            let prepared = self.prepare(&mut builder, &mut draft, context, pool);
            self.stop_servers(&mut builder, context, pool, &targets, prepared);
        }
        draft.steps = builder.steps;
        bind_to_boots(&mut draft, context);

        draft.policy.supersedes = passed.superseded;
        draft.policy.power = Some(PowerGoal::Off(OffReason::Shutdown));
        draft.policy.works_without_api = true;
        // Once one server has powered off, a cancellation no longer stops the others.
        draft.policy.decisive = targets.iter().map(|name| (*name).clone()).collect();
        draft
            .policy
            .must_be_enabled
            .clone_from(&draft.policy.decisive);

        // A member that may keep running makes the run degraded, so that it is not taken for off.
        for name in omitted {
            if let Some(reason) = obstacle(context, name)
                && !power::is_known_off(context, name)
            {
                let message = format!("{name} may keep running: {reason}");
                draft.summary.warn(WarningKind::Disruption, name, message);
                draft.policy.omitted.insert(name.clone(), reason.to_owned());
            }
        }

        self.describe(&mut draft, context, pool, &targets);
        Ok(draft)
    }

    fn command(&self) -> CommandLine {
        let deadline = self
            .options
            .deadline
            .map(|deadline| format!("{}s", deadline.0.as_secs()));
        CommandLine::new("pool shutdown", &self.pool)
            .option("deadline", deadline)
            .flag("no-backup", self.options.no_backup)
    }

    fn pool(&self) -> Option<&PoolName> {
        Some(&self.pool)
    }

    fn activity(&self) -> &'static str {
        "shutting down"
    }
}

impl Shutdown {
    /// Adds the backup and the cordon, if the pool's state allows them. Returns the last of these steps.
    fn prepare(
        &self,
        builder: &mut StepBuilder,
        draft: &mut Draft,
        context: &PlanContext<'_>,
        pool: &Pool,
    ) -> Option<StepId> {
        let running = power::running_control_planes(context, pool);
        let (Some(api_host), Ok(_)) = (running.first(), context.cluster(pool)) else {
            let message =
                "the Kubernetes API is unreachable, so the pool is neither backed up nor cordoned";
            draft.summary.warn(
                WarningKind::Disruption,
                &format!("{}/api", pool.name),
                message,
            );
            return None;
        };

        let mut backed_up = None;
        if pool.external_etcd {
            draft
                .summary
                .cautions
                .push("etcd is external: back it up, and stop it after this run".to_owned());
        } else if !self.options.no_backup {
            if let Ok(source) = super::backup::source(context, pool) {
                let step = backup::step(builder, pool, source, &[]);
                self.options.apply_deadline(builder, step, BACKUP_PERCENT);
                backed_up = Some(step);
                let effect = format!("backs up etcd; {}", backup::describe(pool, source));
                draft.summary.effects.push(effect);
            } else {
                let subject = format!("{}/backup", pool.name);
                let message = "no running control plane is enabled, so the pool is not backed up";
                draft
                    .summary
                    .warn(WarningKind::Disruption, &subject, message);
            }
        }

        let cordon = builder.add(
            Action::CordonPool,
            api_host,
            backed_up.as_slice(),
            Env::new(),
        );
        builder.policy(cordon).scope = StepScope::Pool;
        // etcd may reject writes, which is no reason to keep the servers running.
        builder.policy(cordon).on_failure = OnFailure::Proceed;
        self.options.apply_deadline(builder, cordon, CORDON_PERCENT);
        Some(cordon)
    }

    /// Adds a power-off for each of these unreachable servers. It succeeds if the BMC reports it off.
    ///
    /// A server may respond again by then, so the workers still go first.
    fn verify_off(&self, builder: &mut StepBuilder, pool: &Pool, servers: &[&ServerName]) {
        let mut previous = Vec::new();
        for role in [Role::Worker, Role::ControlPlane] {
            let mut stage = Vec::new();
            for name in servers
                .iter()
                .filter(|name| pool.members[**name].role == role)
            {
                let id = builder.add(Action::PowerOff, name, &previous, Env::new());
                builder.policy(id).on_failure = OnFailure::Proceed;
                self.options.apply_deadline(builder, id, 50);

                let step = &mut builder.steps[id.index()];
                let grace = pods::shutdown::grace_limit(step);
                step.env = env::env([("GRACE", grace.to_string())]);
                stage.push(id);
            }
            previous = stage;
        }
    }

    /// Adds four stages, each of which waits for the whole of the previous one.
    fn stop_servers(
        &self,
        builder: &mut StepBuilder,
        context: &PlanContext<'_>,
        pool: &Pool,
        targets: &[&ServerName],
        prepared: Option<StepId>,
    ) {
        let cluster = context.observed.pools.get(&pool.name);
        let mut previous = Vec::from_iter(prepared);
        let mut unused_percent = 0;
        for Stage {
            action,
            role,
            percent,
        } in STAGES
        {
            let servers = targets
                .iter()
                .filter(|name| pool.members[**name].role == role);
            let timeout_s = pods::shutdown::timeout(action, cluster);

            // The time of a skipped backup goes to the storage services, which otherwise get the least.
            if self.options.no_backup && (action, role) == (Action::PowerOff, Role::Worker) {
                unused_percent += BACKUP_PERCENT;
            }

            let mut stage = Vec::new();
            for name in servers {
                let id = builder.add(action, name, &previous, Env::new());
                builder.policy(id).on_failure = OnFailure::Proceed;
                builder.steps[id.index()].timeout_s = timeout_s;
                self.options
                    .apply_deadline(builder, id, percent + unused_percent);

                let step = &mut builder.steps[id.index()];
                let grace = pods::shutdown::grace_limit(step);
                step.env = env::env([("GRACE", grace.to_string())]);
                if action == Action::StopPods {
                    step.env.extend(env::node_name(name));
                }
                stage.push(id);
            }

            // A stage without servers leaves its share of the deadline to the next one.
            if stage.is_empty() {
                unused_percent += percent;
            } else {
                previous = stage;
                unused_percent = 0;
            }
        }
    }

    /// Writes the preview, including what could keep the pool from starting again.
    fn describe(
        &self,
        draft: &mut Draft,
        context: &PlanContext<'_>,
        pool: &Pool,
        targets: &[&ServerName],
    ) {
        let name = &pool.name;
        draft.require_name(name, format!("every workload of {name} stops"));
        draft.note_rollback(match self.options.deadline {
            Some(deadline) => format!(
                "the run ends within {:#}, and continues after any step that fails",
                deadline.0
            ),
            None if self.options.no_backup => {
                "the run continues after any step that fails".to_owned()
            }
            None => "a failed backup ends the run before anything stops".to_owned(),
        });
        draft.note_rollback("cancelling restarts the pods until the first server powers off; after that, start the pool");

        let summary = &mut draft.summary;
        summary.title = format!(
            "shut down {name}: {}",
            format::count(targets.len(), "server")
        );
        summary.quorum.lowest.0 = 0;
        let message = format!(
            "all workloads and the Kubernetes API are down until {}",
            shell!("pooldeck pool start {}", name)
        );
        summary.warn(WarningKind::Disruption, name, message);
        summary
            .effects
            .push("stops the pods without evicting them, then powers off the workers and the control planes".to_owned());
        let cluster = context.observed.pools.get(name);
        pods::shutdown::describe(summary, cluster, &draft.steps);

        if let Some(names) = power::without_bmc(context, targets.iter().copied()) {
            summary.cautions.push(format!(
                "someone must switch these servers on again, because they have no verified BMC: {names}"
            ));
        }
        summary
            .cautions
            .extend(expiring_certificates(context, pool));
    }
}

/// Returns why a member cannot be shut down, if it cannot.
fn obstacle(context: &PlanContext<'_>, name: &ServerName) -> Option<&'static str> {
    // The captain could not record that its own host is off, nor finish the other servers.
    if context.site.is_on(context.fleet, name) {
        return Some("the captain runs on it, so shut it down after this run");
    }
    if !context.server(name).is_ok_and(|server| server.enabled) {
        return Some("it is not enabled");
    }

    let error = context.observed.servers.get(name)?.error.as_ref()?;
    error.kind.is_offline().then_some("it is unreachable")
}

/// Limits each step that takes something out of service to the boots that the operator confirms.
fn bind_to_boots(draft: &mut Draft, context: &PlanContext<'_>) {
    for step in &mut draft.steps {
        let hosts = match step.action {
            Action::CordonPool => draft.control_planes.clone(),
            Action::StopPods | Action::PowerOff => vec![step.target.clone()],
            _ => continue,
        };
        power::bind_to_boots(step, context, &hosts);
    }
}

/// Describes the certificates that could expire while the pool is off, which would keep it from starting.
fn expiring_certificates(context: &PlanContext<'_>, pool: &Pool) -> Vec<String> {
    let mut cautions = Vec::new();
    let renew = format!(
        "run {} first",
        shell!("pooldeck pool renew-certs {}", pool.name)
    );
    cautions.extend(expiry_caution(
        context,
        pool,
        "control-plane certificates",
        &renew,
        |name| context.observed.renewal_deadline(pool, name),
    ));

    cautions.extend(expiry_caution(
        context,
        pool,
        "kubelet certificates",
        "a node that is off until then needs `pooldeck server repair` after the start",
        |name| match context.facts(name)?.kubelet_certificate.as_ref()? {
            KubeletCertificate::Expires(at) => Some(*at),
            _ => None,
        },
    ));
    cautions
}

/// Names the members whose certificates of one kind, `what`, expire within [`EXPIRY_NOTICE`].
fn expiry_caution(
    context: &PlanContext<'_>,
    pool: &Pool,
    what: &str,
    remedy: &str,
    expiry: impl Fn(&ServerName) -> Option<jiff::Timestamp>,
) -> Option<String> {
    let soon: Vec<_> = pool
        .members
        .keys()
        .filter_map(|name| Some((expiry(name)?, name)))
        .filter(|(at, _)| at.duration_since(context.now) < EXPIRY_NOTICE)
        .collect();
    let (first, _) = soon.iter().min()?;

    let names = format::list(soon.iter().map(|(_, name)| name), LISTED_SERVERS);
    Some(format!(
        "the {what} of {names} expire from {}; {remedy}",
        first.strftime("%-d %b %Y")
    ))
}
