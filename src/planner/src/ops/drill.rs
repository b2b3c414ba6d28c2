//! `pool drill`: reboots one server or cuts its power while a service is under load, and measures the effect.
//!
//! The drill's own steps belong to the worker that runs the load generator. That worker has no
//! irreversible step, so every rollback deletes the sample service, however far the reboot has got.

use jiff::SignedDuration;
use pooldeck_model::{
    BootId, Bytes, Hint, NodeStatus, Pool, PoolName, Role, ServerName,
    cluster::etcd::REDUNDANT_CONTROL_PLANES,
    hint,
    host::power::{BmcStatus, PowerAction},
    pool::automation::parse_duration,
    suggest,
};
use serde::{Deserialize, Serialize};

use super::{Draft, Operation, Reboot, reboot};
use crate::{
    plan::{
        OnFailure, PlanContext, PlanError, Step, StepId, WarningKind,
        builder::{self, StepBuilder},
        checks::removal,
        command::CommandLine,
        pods::{self, PodImpact},
        script::env::{self, Env},
    },
    steps::{Action, DRAIN_SECONDS},
};

/// The requests of each pod in `assets/steps/drill/start-drill.sh`.
const POD_MILLICORES: u64 = 50;
const POD_MEMORY: Bytes = Bytes(32 << 20);
/// Both replicas and the load generator.
const PODS_DURING_REBOOT: u32 = 3;
const MIN_DURATION: SignedDuration = SignedDuration::from_mins(1);
const MAX_DURATION: SignedDuration = SignedDuration::from_hours(1);
const MIN_POWER_OFF: SignedDuration = SignedDuration::from_secs(10);
const MAX_POWER_OFF: SignedDuration = SignedDuration::from_mins(30);
const DEFAULT_RATE: u32 = 20;
const MAX_RATE: u32 = 1000;
const DEFAULT_CONCURRENCY: u32 = 1;
const MAX_CONCURRENCY: u32 = 100;
const MAX_URL_BYTES: usize = 1024;
/// The punctuation allowed in a URL. It needs no escaping in a quoted shell word, YAML or a pod's `command`.
const URL_PUNCTUATION: &str = "-._~:/?=&%+,;@[]";

/// Measures the effect of a reboot or a power cut on a service.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize, clap::Args)]
pub struct Drill {
    /// Pool name
    #[arg(value_name = "NAME")]
    pub pool: PoolName,
    /// Worker or redundant control plane to interrupt [default: the worker with the fewest pods at risk]
    #[arg(long, value_name = "SERVER")]
    pub server: Option<ServerName>,
    /// Stop the load after this time, even if the server is not back (1m to 1h)
    #[arg(long, value_name = "DURATION", default_value = "20m", value_parser = parse_duration)]
    pub max_duration: SignedDuration,
    /// Load this http or https URL from inside the cluster, instead of a sample service
    #[arg(long, value_name = "URL")]
    pub url: Option<String>,
    /// Requests per second (1 to 1000)
    #[arg(long, value_name = "N", default_value = "20")]
    #[serde(default = "default_rate")]
    pub rate: u32,
    /// Parallel connections for each second's requests (1 to 100, at most the rate)
    #[arg(long, value_name = "N", default_value = "1")]
    #[serde(default = "default_concurrency")]
    pub concurrency: u32,
    /// Cut the power through the BMC for this long, instead of draining and rebooting (10s to 30m)
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    pub power_off: Option<SignedDuration>,
}

/// The two servers that take part in a drill.
#[derive(Clone, Copy)]
struct DrillServers<'a> {
    /// The server that is rebooted or loses power.
    target: &'a ServerName,
    /// The worker that runs the load generator.
    generator: &'a ServerName,
}

const fn default_rate() -> u32 {
    DEFAULT_RATE
}

const fn default_concurrency() -> u32 {
    DEFAULT_CONCURRENCY
}

impl Operation for Drill {
    fn plan(&self, context: &PlanContext<'_>) -> Result<Draft, PlanError> {
        let pool = context.pool(&self.pool)?;
        context.cluster(pool)?;
        self.validate()?;
        let url = self.url.as_deref().map(checked_url).transpose()?;

        let servers = self.select(context, pool)?;
        let DrillServers { target, generator } = servers;
        let targets = vec![target.clone()];
        let pods = PodImpact::temporary(context, pool, std::slice::from_ref(&targets));

        let steps = self.steps(pool, servers, url, |builder, start| {
            if let Some(duration) = self.power_off {
                let boot = require_bmc(context, target)?;
                return Ok(vec![cut_power(
                    builder, pool, target, boot, start, duration,
                )]);
            }

            let batches = std::slice::from_ref(&targets);
            let losses = pods.accepted_losses();
            let reboot = |name: &_| reboot_of(pool, name).steps_for(pool, name);
            let done = builder::roll(builder, context, pool, batches, &[start], &losses, reboot);

            // A closed gate ends the drill and deletes its pods, instead of pausing under load.
            for gate in builder.steps.iter_mut().filter(|step| step.is_gate()) {
                gate.policy.on_failure = OnFailure::RollBack;
                gate.policy.pauses_on_timeout = false;
            }
            Ok(done)
        })?;

        // The captain plans this request again at confirmation, and must not select another server.
        let request = Self {
            server: Some(target.clone()),
            ..self.clone()
        };
        let mut draft = Draft::for_pool(request.into(), pool.clone(), steps);
        draft.control_planes.retain(|name| name != target);
        draft.baseline(context, pool);
        draft.summary.unknown = pods::unknown(context, pool, &targets);
        draft.summary.notes = self.notes(pool, target, generator);
        match self.power_off {
            Some(duration) => describe_power_cut(&mut draft, pool, target, duration),
            None => describe_reboot(&mut draft, pool, target, pods),
        }

        if pool.is_control_plane(target) {
            reboot::require_ready_control_planes(context, pool, target)?;
        }
        let protected = pool
            .settings
            .protected
            .then(|| format!("{} is protected", pool.name));
        removal::require_name_if_risky(&mut draft, pool, protected);
        Ok(draft)
    }

    fn command(&self) -> CommandLine {
        let seconds = |duration: SignedDuration| format!("{}s", duration.as_secs());
        let duration =
            Some(self.max_duration).filter(|duration| *duration != Self::DEFAULT_DURATION);

        CommandLine::new("pool drill", &self.pool)
            .option("server", &self.server)
            .option("max-duration", duration.map(seconds))
            .option("url", &self.url)
            .option("rate", Some(self.rate).filter(|rate| *rate != DEFAULT_RATE))
            .option(
                "concurrency",
                Some(self.concurrency).filter(|count| *count != DEFAULT_CONCURRENCY),
            )
            .option("power-off", self.power_off.map(seconds))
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
            url: None,
            rate: DEFAULT_RATE,
            concurrency: DEFAULT_CONCURRENCY,
            power_off: None,
        }
    }

    /// Checks the ranges of the numeric arguments.
    fn validate(&self) -> Result<(), PlanError> {
        let reject = |value: String, hint: &str| {
            Err(PlanError::invalid(
                format!("the {value} is out of range"),
                hint,
            ))
        };

        if !(MIN_DURATION..=MAX_DURATION).contains(&self.max_duration) {
            return reject(format!("duration {:#}", self.max_duration), "use 1m to 1h");
        }
        if !(1..=MAX_RATE).contains(&self.rate) {
            return reject(format!("rate {}", self.rate), "use 1 to 1000");
        }
        if !(1..=MAX_CONCURRENCY.min(self.rate)).contains(&self.concurrency) {
            let hint = "use 1 to 100, and no more than --rate";
            return reject(format!("concurrency {}", self.concurrency), hint);
        }
        if let Some(duration) = self.power_off
            && (!(MIN_POWER_OFF..=MAX_POWER_OFF).contains(&duration)
                || self.max_duration <= duration)
        {
            let hint = "use 10s to 30m, and less than --max-duration";
            return reject(format!("power-off time {duration:#}"), hint);
        }
        Ok(())
    }

    /// Describes the service and the load for the preview.
    fn notes(&self, pool: &Pool, target: &ServerName, generator: &ServerName) -> Vec<String> {
        let image = env::drill_image(&pool.repos);
        let load = format!(
            "load: ApacheBench on {generator}, {} requests a second, {} at a time, for at most {:#}",
            self.rate, self.concurrency, self.max_duration
        );

        match &self.url {
            None => vec![
                format!("sample service: one replica each on {target} and {generator}"),
                load,
                format!("both nodes pull {image}"),
            ],
            Some(url) => vec![
                format!("service: {url}"),
                format!(
                    "pooldeck does not check that {target} serves this URL; select a server that does with --server"
                ),
                load,
                format!("{generator} pulls {image}"),
            ],
        }
    }

    /// Returns the server to interrupt and the worker for the load generator. Prefers a worker whose
    /// drain loses no data and is not blocked.
    fn select<'a>(
        &'a self,
        context: &PlanContext<'_>,
        pool: &'a Pool,
    ) -> Result<DrillServers<'a>, PlanError> {
        if let Some(target) = &self.server {
            let generator = self.generator_for(context, pool, target)?;
            return Ok(DrillServers { target, generator });
        }

        let mut suitable = Vec::new();
        let mut first_error = None;
        for (target, _) in pool.with_role(Role::Worker) {
            match self.generator_for(context, pool, target) {
                Ok(generator) => suitable.push(DrillServers { target, generator }),
                Err(error) => first_error = first_error.or(Some(error)),
            }
        }

        let safest = suitable.into_iter().min_by_key(|servers| {
            let impact = PodImpact::temporary(context, pool, &[vec![servers.target.clone()]]);
            let stops_pods = impact.unschedulable().is_some();
            (
                impact.losing().count() + impact.not_replaced().count(),
                stops_pods,
                impact.protected().count(),
            )
        });
        if let Some(servers) = safest {
            return Ok(servers);
        }
        if let Some(error) = first_error {
            return Err(error);
        }

        let message = format!("pool \"{}\" has no workers", pool.name);
        Err(PlanError::precondition(
            message,
            hint!("add some with {}", suggest!("pool resize")),
        ))
    }

    /// Returns the worker that carries the service and the load while `target` is down. Fails if there
    /// is none, or if `target` is unsuitable.
    fn generator_for<'a>(
        &self,
        context: &PlanContext<'_>,
        pool: &'a Pool,
        target: &ServerName,
    ) -> Result<&'a ServerName, PlanError> {
        let reject =
            |reason: &str, hint: Hint| PlanError::cannot("run a drill on", target, reason, hint);

        // Whatever forbids a reboot of the target also forbids a drill.
        reboot_of(pool, target).select(context, pool)?;
        if pool.is_control_plane(target)
            && pool.with_role(Role::ControlPlane).count() < REDUNDANT_CONTROL_PLANES
        {
            return Err(reject(
                "the control plane is not redundant",
                hint!(
                    "select a worker, or run {}",
                    suggest!("pool resize", "{} --control-planes 3", pool.name)
                ),
            ));
        }

        let nodes = &context.cluster(pool)?.nodes;
        let fits = |name: &ServerName, pods| {
            nodes
                .get(name.as_str())
                .is_some_and(|node| accepts(node, pods))
        };
        if self.power_off.is_some() {
            require_bmc(context, target)?;
        }
        if self.url.is_none() && !fits(target, 1) {
            return Err(reject(
                "it is tainted or too full for the sample service",
                "select another server with --server".into(),
            ));
        }

        // With a URL there is no sample service, so only the load generator needs room.
        let pods = if self.url.is_some() {
            1
        } else {
            PODS_DURING_REBOOT
        };
        pool.with_role(Role::Worker)
            .map(|(name, _)| name)
            .find(|name| *name != target && context.can_change(name) && fits(name, pods))
            .ok_or_else(|| {
                reject(
                    "no other worker can run the drill's pods",
                    "a drill needs another Ready, uncordoned and untainted worker with room for up to three small pods".into(),
                )
            })
    }

    /// Builds the drill's steps. `interrupt` adds the reboot or power cut after a given step, and returns
    /// the last step that it added.
    fn steps(
        &self,
        pool: &Pool,
        DrillServers { target, generator }: DrillServers<'_>,
        url: Option<String>,
        interrupt: impl FnOnce(&mut StepBuilder, StepId) -> Result<Vec<StepId>, PlanError>,
    ) -> Result<Vec<Step>, PlanError> {
        let mut builder = StepBuilder::new(OnFailure::Abort);
        let mut variables = env::env([
            ("NODE", generator.to_string()),
            ("DRILL_NODE", target.to_string()),
            ("DRILL_IMAGE", env::drill_image(&pool.repos).to_owned()),
            ("LOAD_SECONDS", self.max_duration.as_secs().to_string()),
            ("RATE", self.rate.to_string()),
            ("CONCURRENCY", self.concurrency.to_string()),
        ]);
        variables.extend(url.map(|url| ("POOLDECK_URL".to_owned(), url)));

        let start = builder.add(Action::StartDrill, generator, &[], variables);
        let back = interrupt(&mut builder, start)?;
        let rate = env::env([("RATE", self.rate.to_string())]);
        let measure = builder.add(Action::MeasureDrill, generator, &back, rate);
        let remove = builder.add(Action::RemoveDrill, generator, &[measure], Env::new());

        builder.policy(start).on_failure = OnFailure::RollBack;
        builder.policy(measure).on_failure = OnFailure::RollBack;
        // A rollback would only attempt the same deletion again.
        builder.policy(remove).on_failure = OnFailure::Stop;
        Ok(builder.steps)
    }
}

fn reboot_of(pool: &Pool, server: &ServerName) -> Reboot {
    Reboot {
        servers: vec![server.clone()],
        ..Reboot::new(pool.name.clone())
    }
}

/// Adds the step that cuts the power of `target`, whose current boot ID is `boot`.
fn cut_power(
    builder: &mut StepBuilder,
    pool: &Pool,
    target: &ServerName,
    boot: &BootId,
    start: StepId,
    duration: SignedDuration,
) -> StepId {
    let mut variables = env::env([("NODE", target.to_string()), ("BOOT_ID", boot.to_string())]);
    if pool.is_control_plane(target) {
        let members = pool.with_role(Role::ControlPlane);
        let addresses: Vec<_> = members.map(|(_, member)| member.address).collect();
        variables.extend(env::etcd_members(&addresses));
    }

    let step = builder.add(Action::CutPower, target, &[start], variables);
    let seconds = u32::try_from(duration.as_secs()).unwrap_or_default();
    builder.policy(step).power_off_s = Some(seconds);
    builder.steps[step.index()].timeout_s += seconds;
    step
}

/// Returns the server's boot ID. Fails unless its BMC is reachable and verified.
fn require_bmc<'a>(context: &PlanContext<'a>, name: &ServerName) -> Result<&'a BootId, PlanError> {
    let reject =
        |reason: &str, hint: Hint| PlanError::cannot("cut the power of", name, reason, hint);
    if context.server(name)?.bmc.is_none() {
        return Err(reject(
            "it has no BMC",
            "set `pooldeck_bmc` in the inventory".into(),
        ));
    }

    let status = BmcStatus::of(context.fleet, context.observed, name).ok_or_else(|| {
        let hint = hint!("run {}", suggest!("server power", "{name} status"));
        reject("its BMC has not been read yet", hint)
    })?;
    status.permit(name, PowerAction::Off)?;

    let boot = context.facts(name).and_then(|facts| facts.boot.as_ref());
    boot.ok_or_else(|| {
        let hint = hint!("run {}", suggest!("server check", "{name}"));
        reject("its boot ID is unknown", hint)
    })
}

/// Returns the URL with at least `/` as its path, which ApacheBench requires. The error omits the
/// URL, which may contain a password.
fn checked_url(url: &str) -> Result<String, PlanError> {
    let reject = |reason: &str, hint: &str| PlanError::invalid(format!("the URL {reason}"), hint);
    let example = "use a URL such as http://SERVICE.NAMESPACE:8080/healthz";
    let (scheme, rest) = url
        .split_once("://")
        .filter(|(scheme, _)| matches!(*scheme, "http" | "https"))
        .ok_or_else(|| reject("does not start with http:// or https://", example))?;
    let (host, path) = rest.split_at(rest.find(['/', '?']).unwrap_or(rest.len()));

    if host.contains('@') {
        return Err(reject(
            "contains credentials",
            "use a URL that needs no login",
        ));
    }
    if host.is_empty() || host.starts_with(':') {
        return Err(reject("has no host", example));
    }
    if url.len() > MAX_URL_BYTES {
        return Err(reject("is too long", "use at most 1024 characters"));
    }

    let is_safe =
        |character: char| character.is_ascii_alphanumeric() || URL_PUNCTUATION.contains(character);
    if !url.chars().all(is_safe) {
        let hint = format!("percent-encode everything but letters, digits and {URL_PUNCTUATION}");
        return Err(reject("contains an unsupported character", &hint));
    }

    let path = path.strip_prefix('/').unwrap_or(path);
    Ok(format!("{scheme}://{host}/{path}"))
}

fn describe_reboot(draft: &mut Draft, pool: &Pool, target: &ServerName, pods: PodImpact) {
    draft.policy.must_be_enabled = [target.clone()].into();
    draft.note_rollback("failing or cancelling deletes the drill's pods and uncordons the node");
    draft.note_rollback("a reboot in progress is finished");

    let summary = &mut draft.summary;
    summary.title = format!("drill {}: reboot {target} under load", pool.name);
    summary.pods = pods;
    summary.pods.if_blocked = format!(
        "if the drain is blocked for {} min, the drill fails",
        DRAIN_SECONDS / 60
    );
    summary.cautions.push(format!(
        "{target} is drained and rebooted, which also evicts your own pods"
    ));
}

fn describe_power_cut(
    draft: &mut Draft,
    pool: &Pool,
    target: &ServerName,
    duration: SignedDuration,
) {
    draft.note_rollback("failing or cancelling powers the server on and deletes the drill's pods");
    draft.require_name(&pool.name, format!("{target} loses power without a drain"));

    let summary = &mut draft.summary;
    summary.title = format!(
        "drill {}: power off {target} for {duration:#} under load",
        pool.name
    );

    let message =
        format!("all pods on {target} stop without a drain; PodDisruptionBudgets are not honoured");
    summary.warn(WarningKind::Disruption, target, message);
    let message = format!("unwritten data on {target}, which is not shut down first");
    summary.warn(WarningKind::DataLoss, target, message);
    summary.cautions.push(format!(
        "{target} stays off while no captain runs or its BMC is unreachable"
    ));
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
