//! Samples and probes servers over SSH.
//!
//! A sample is cheap, needs no privileges and reports usage. Its interval grows with the size of the
//! fleet. A probe collects all facts as root, so it follows a sample only every few minutes, on
//! request, and when the facts may have changed. An [overloaded](super::overload) server gets fewer
//! of both.
//!
//! Some probes of an enabled server outside pools also run preflight, and report both together.
//! If an operator requests a probe of a control plane by name, it also describes the cluster.

use std::{
    collections::{BTreeMap, BTreeSet},
    hash::{DefaultHasher, Hash, Hasher},
    ops::Range,
    panic::AssertUnwindSafe,
    sync::Arc,
    time::Duration,
};

use futures::FutureExt;
use jiff::{SignedDuration, Timestamp};
use pooldeck_external::ssh::{
    ProbeOutput, Transport, TransportError,
    probe::{self, Sample},
};
use pooldeck_model::{
    BootId, ClusterStatus, ConnectErrorKind, Diagnostic, ErrorKind, ExpectedHardware, MachineId,
    NodeStatus, PreflightReport, Repos, RunId, Script, ScriptVerb, Server, ServerName,
    ServerStatus, SshAccess, Usage,
    cluster::discovery::{DiscoveredCluster, Discovery},
    hint,
    host::connect::ConnectStage,
    suggest,
};
use pooldeck_planner::plan::{RunsOn, checks::preflight};
use pooldeck_state::store::Revision;
use secrecy::ExposeSecret;
use tokio::{sync::mpsc, task::JoinSet, time::timeout};

use super::overload::{self, SLOW_PROBE};
use crate::{
    captain_state::CaptainState,
    channel::CaptainInput,
    options::{CaptainOptions, Clock},
};

/// The transport limits concurrent logins separately.
const MAX_CONCURRENT_PROBES: usize = 64;
/// Maximum number of servers polled over SSH at once, per CPU core of the captain's host.
///
/// Opening an SSH connection takes up to 0.4 s of CPU time on that host. Opening too many at once
/// saturates its CPU, so polls time out and healthy servers appear unreachable.
const MAX_PROBES_PER_CORE: usize = 32;
/// Probe interval for an unused server that denies access. By default fail2ban bans an address
/// after five failures in ten minutes, which locks out every user of a jump host. `server check` or
/// new connection settings probe immediately.
const ACCESS_DENIED_INTERVAL: SignedDuration = SignedDuration::from_mins(3);

const DISCOVERY_TIMEOUT: Duration = Duration::from_secs(15);

/// Preflight waits for connections to the package repositories and the registries.
const PREFLIGHT_TIMEOUT: Duration = Duration::from_secs(25);

/// Longest time between two probes. See [`probe_interval`].
const MAX_PROBE_INTERVAL: SignedDuration = SignedDuration::from_mins(5);
/// Minimum time between probes that a change triggers, as when a kubelet crash-loops or sudo keeps failing.
const MIN_PROBE_INTERVAL: SignedDuration = SignedDuration::from_secs(15);
/// Like [`MIN_PROBE_INTERVAL`], for a server that is joining a pool. Every step changes its facts.
const MIN_JOINING_PROBE_INTERVAL: SignedDuration = SignedDuration::from_mins(1);
/// Like [`MIN_PROBE_INTERVAL`], for an overloaded server.
const MIN_OVERLOADED_PROBE_INTERVAL: SignedDuration = SignedDuration::from_mins(2);
/// Minimum time between the samples of an overloaded server.
const OVERLOADED_SAMPLE_INTERVAL: SignedDuration = SignedDuration::from_secs(10);
/// Time until a failed preflight check is repeated. With its probe, preflight makes two sudo calls.
const FAILED_PREFLIGHT_INTERVAL: SignedDuration = SignedDuration::from_mins(2);

/// Holds a server's CPU and memory reading, and its full host facts if those were also collected.
#[derive(Debug)]
pub struct ProbeResult {
    sample: Sample,
    probe: Option<ProbeReport>,
}

impl ProbeResult {
    pub const fn is_sample_only(&self) -> bool {
        self.probe.is_none()
    }
}

#[derive(Debug)]
struct ProbeReport {
    output: ProbeOutput,
    /// From sending the probe until `output` arrived, for computing clock skew.
    round_trip: Range<Timestamp>,
    settings: ProbeSettings,
    /// `None` if preflight was not due.
    preflight: Option<PreflightReport>,
    /// `None` unless it was requested and the server is a control plane.
    discovery: Option<Box<Discovery>>,
}

impl ProbeReport {
    fn was_slow(&self) -> bool {
        let Range { start, end } = self.round_trip;
        start + SLOW_PROBE <= end
    }
}

/// The conditions under which a server's current facts were collected.
#[derive(Debug)]
struct Baseline {
    at: Timestamp,
    boot: Option<BootId>,
    fingerprint: String,
    settings: ProbeSettings,
}

/// The inventory variables that determine how a probe's output is interpreted.
#[derive(Debug, Clone, PartialEq)]
struct ProbeSettings {
    allowed_services: Vec<String>,
    expected: ExpectedHardware,
    ignores_gpus: bool,
}

impl ProbeSettings {
    fn of(server: &Server) -> Self {
        Self {
            allowed_services: server.allowed_services.clone(),
            expected: server.expected,
            ignores_gpus: server.ignores_gpus,
        }
    }
}

/// Decides whether a probe follows a sample.
enum ProbeCondition {
    Always,
    /// Only if the sample differs from these values. The fingerprint is `None` while probes are
    /// rate-limited.
    Changed {
        boot: Option<BootId>,
        fingerprint: Option<String>,
    },
}

impl ProbeCondition {
    fn is_met(&self, sample: &Sample) -> bool {
        match self {
            Self::Always => true,
            Self::Changed { boot, fingerprint } => {
                *boot != sample.boot
                    || fingerprint
                        .as_ref()
                        .is_some_and(|known| *known != sample.fingerprint)
            }
        }
    }
}

/// When a server's last sample was sent, and with which connection settings.
struct LastSample {
    at: Timestamp,
    access: SshAccess,
    is_sudo_password_withheld: bool,
}

impl LastSample {
    /// Returns whether the sample used the connection settings that `server` has now.
    fn has_settings_of(&self, server: &Server) -> bool {
        self.access == server.access
            && self.is_sudo_password_withheld == server.is_sudo_password_withheld()
    }
}

/// Schedules samples and probes, at most one per server at a time.
pub struct Prober {
    transport: Arc<dyn Transport>,
    sender: mpsc::Sender<CaptainInput>,
    tasks: JoinSet<()>,
    clock: Clock,
    /// The time and settings of each server's last preflight.
    preflights: BTreeMap<ServerName, (Timestamp, Repos)>,
    /// Servers whose next probe includes a discovery.
    discoveries: BTreeSet<ServerName>,
    in_flight: BTreeSet<ServerName>,
    /// The servers of `in_flight` whose probe has taken longer than [`SLOW_PROBE`].
    slow_probes: BTreeSet<ServerName>,
    last_samples: BTreeMap<ServerName, LastSample>,
    /// A server without a baseline is probed after its next sample.
    baselines: BTreeMap<ServerName, Baseline>,
    /// Servers that may have changed since their last probe was sent.
    expired: BTreeSet<ServerName>,
    /// Run events before this time have been applied to `expired`.
    runs_checked_at: Timestamp,
    /// When a probe of the whole fleet was last requested.
    refresh_requested: Option<Timestamp>,
    /// No sample is due in this time range, as long as the store stays at this revision.
    idle_window: Option<(Revision, Range<Timestamp>)>,
}

impl Prober {
    pub fn new(
        transport: Arc<dyn Transport>,
        sender: mpsc::Sender<CaptainInput>,
        clock: Clock,
    ) -> Self {
        Self {
            transport,
            sender,
            tasks: JoinSet::new(),
            runs_checked_at: clock(),
            clock,
            preflights: BTreeMap::new(),
            discoveries: BTreeSet::new(),
            in_flight: BTreeSet::new(),
            slow_probes: BTreeSet::new(),
            last_samples: BTreeMap::new(),
            baselines: BTreeMap::new(),
            expired: BTreeSet::new(),
            refresh_requested: None,
            idle_window: None,
        }
    }

    /// Starts due samples, least recently sampled first. Unreachable servers occupy a slot for
    /// seconds, so any other order could starve some servers.
    pub fn start_due(&mut self, state: &CaptainState, options: &CaptainOptions, now: Timestamp) {
        while self.tasks.try_join_next().is_some() {}
        let revision = state.snapshot.revision;
        if let Some((idle_revision, window)) = &self.idle_window
            && *idle_revision == revision
            && window.contains(&now)
        {
            return;
        }

        let fleet = &state.snapshot.fleet;
        let observed = &state.snapshot.observed;
        let min_interval =
            SignedDuration::try_from((options.intervals)().sample).unwrap_or(SignedDuration::MAX);
        let interval = min_interval.max(fleet.sample_interval());

        let mut next_due = now + interval;
        let mut due = Vec::new();
        for server in fleet.servers.values() {
            let interval = match &server.name {
                name if is_denied_and_unused(state, name) => interval.max(ACCESS_DENIED_INTERVAL),
                name if fails_after_login(state, name) => interval.max(MIN_PROBE_INTERVAL),
                name if observed.is_overloaded(name) => interval.max(OVERLOADED_SAMPLE_INTERVAL),
                // CPU usage is unknown until the second sample, so a large fleet does not delay that.
                name if min_interval < interval && awaits_cpu_sample(state, name) => min_interval,
                _ => interval,
            };
            let last = self.last_samples.get(&server.name);
            let is_due = last.is_none_or(|last| {
                !is_within(last.at, interval, now)
                    || !last.has_settings_of(server)
                    || self.is_superseded(state, &server.name, last.at, now)
            });

            let sampled_at = last.map(|last| last.at);
            if is_due && !self.in_flight.contains(&server.name) {
                due.push((sampled_at, server));
            }
            next_due = next_due.min(sampled_at.map_or(now, |at| at + interval));
        }
        self.idle_window = due.is_empty().then_some((revision, now..next_due));

        due.sort_by_key(|(sampled_at, _)| *sampled_at);
        let limit = MAX_CONCURRENT_PROBES.min(MAX_PROBES_PER_CORE * options.cores);
        // A slow probe can take minutes, during which the captain only waits. As many again may run
        // beside them. More would add to the load if the captain's own host is what makes them slow.
        let slow = self.slow_probes.len().min(limit);
        let free = (limit + slow).saturating_sub(self.in_flight.len());
        for (_, server) in due.into_iter().take(free) {
            self.sample_now(state, server, now);
        }
    }

    /// Returns whether a run released the server, or all probes were requested, after `at`.
    fn is_superseded(
        &self,
        state: &CaptainState,
        server: &ServerName,
        at: Timestamp,
        now: Timestamp,
    ) -> bool {
        let released_at = state.snapshot.fleet.released_at.get(server);
        self.refresh_requested
            .is_some_and(|requested| at < requested && requested <= now)
            || released_at.is_some_and(|released_at| (at..=now).contains(released_at))
    }

    /// Marks the facts of the servers as outdated. They are probed as soon as the rate limit allows.
    pub fn expire<'a>(&mut self, servers: impl IntoIterator<Item = &'a ServerName>) {
        self.expired.extend(servers.into_iter().cloned());
    }

    /// Expires the servers on which a step has ended, and those that a run is waiting for. The
    /// targets of a finished run are probed after their next sample, regardless of the rate limit.
    pub fn expire_run_targets(&mut self, state: &CaptainState, now: Timestamp) {
        let since = std::mem::replace(&mut self.runs_checked_at, now);
        let is_new = |at: Timestamp| (since..=now).contains(&at);

        for run in state.snapshot.runs.values() {
            if run.is_open() {
                let waiting = run.waiting.keys();
                self.expire(waiting.filter(|name| !run.awaiting_operator.contains(*name)));
                let ended = run
                    .progress()
                    .filter(|(_, progress)| progress.ended_at.is_some_and(is_new));
                self.expire(ended.map(|(step, _)| &step.target));
            } else if is_new(run.last_event_at) {
                for name in run.plan().targets() {
                    self.baselines.remove(name);
                    // A probe that is in flight restores the baseline, but may predate the end.
                    self.expire([name]);
                }
            }
        }
    }

    /// Expires the members whose Node appeared, disappeared or changed its readiness.
    pub fn expire_changed_nodes<'a>(
        &mut self,
        members: impl Iterator<Item = &'a ServerName>,
        before: &ClusterStatus,
        after: &ClusterStatus,
    ) {
        let readiness = |node: &NodeStatus| (node.ready, node.not_ready_since);
        self.expire(members.filter(|name| {
            let name = name.as_str();
            before.nodes.get(name).map(readiness) != after.nodes.get(name).map(readiness)
        }));
    }

    /// Disconnects from the servers that have left the fleet, which stops their samplers.
    pub fn prune(&mut self, state: &CaptainState) {
        let servers = &state.snapshot.fleet.servers;
        let is_removed =
            |name: &ServerName| !servers.contains_key(name) && !self.in_flight.contains(name);
        for (name, _) in self.last_samples.extract_if(.., |name, _| is_removed(name)) {
            self.transport.disconnect(&name);
            self.baselines.remove(&name);
            self.preflights.remove(&name);
            self.expired.remove(&name);
        }
    }

    /// Makes the next [`Self::start_due`] recompute which servers are due.
    pub fn reschedule(&mut self) {
        self.idle_window = None;
    }

    /// Marks every server as due. The concurrency limit still applies.
    pub fn probe_all(&mut self, now: Timestamp) {
        self.refresh_requested = Some(now);
        self.idle_window = None;
        self.preflights.clear();
    }

    /// Makes the server's next probe include preflight.
    pub fn expire_preflight(&mut self, server: &ServerName) {
        self.preflights.remove(server);
    }

    /// Makes the server's next probe describe its cluster. This uses the admin credentials of a
    /// cluster that is not ours, so it never happens periodically.
    pub fn request_discovery(&mut self, server: &ServerName) {
        self.discoveries.insert(server.clone());
    }

    /// Consumes a request for discovery, and returns its script if the server is enabled and unused.
    fn take_discovery(
        &mut self,
        state: &CaptainState,
        server: &Server,
        now: Timestamp,
    ) -> Option<Script> {
        const SCRIPT: &str = "discover-cluster";

        let name = &server.name;
        let was_requested = self.discoveries.remove(name);
        if !was_requested || !server.enabled || !is_unused(state, name) {
            return None;
        }

        let env = state.env(RunId(0), None, "", now);
        let script = env.script(SCRIPT, ScriptVerb::Fetch, name, RunsOn::ControlPlane);
        Some(state.bind_to_machine(script.with("POOLDECK_STEP", &SCRIPT), name))
    }

    /// Returns the preflight script if it is due, and records it as sent.
    fn take_preflight(
        &mut self,
        state: &CaptainState,
        server: &Server,
        now: Timestamp,
    ) -> Option<Script> {
        let snapshot = &state.snapshot;
        let name = &server.name;
        if !server.enabled || !is_unused(state, name) {
            self.expire_preflight(name);
            return None;
        }

        let status = snapshot
            .observed
            .servers
            .get(name)
            .filter(|status| status.error.is_none());
        let interval = match status.and_then(|status| status.preflight.as_ref()) {
            // First contact, or the end of an outage.
            None => SignedDuration::ZERO,
            Some(report) if report.first_error().is_some() => FAILED_PREFLIGHT_INTERVAL,
            Some(_) => probe_interval(name),
        };
        let is_current = self.preflights.get(name).is_some_and(|(at, repos)| {
            now.duration_since(*at).abs() < interval
                && *repos == server.repos
                && snapshot.fleet.released_at.get(name) < Some(at)
        });
        if is_current {
            return None;
        }

        self.preflights
            .insert(name.clone(), (now, server.repos.clone()));
        Some(preflight::script(&server.repos, checks_keys(state, server)))
    }

    /// Probes the server now. If a sample or probe is in flight, expires the server instead.
    pub fn probe_now(&mut self, state: &CaptainState, server: &Server, now: Timestamp) {
        if self.in_flight.contains(&server.name) {
            self.expire([&server.name]);
        } else {
            self.baselines.remove(&server.name);
            self.sample_now(state, server, now);
        }
    }

    /// Samples the server now, unless that is already in flight. A probe follows if it is due.
    pub fn sample_now(&mut self, state: &CaptainState, server: &Server, now: Timestamp) {
        if !self.in_flight.insert(server.name.clone()) {
            return;
        }

        // Preflight and discovery are part of a probe, so either one forces it.
        let preflight = self.take_preflight(state, server, now);
        let discovery = self.take_discovery(state, server, now);
        let condition = if preflight.is_some() || discovery.is_some() {
            ProbeCondition::Always
        } else {
            self.probe_condition(state, server, now)
        };
        // This is cleared before the probe is sent, so that a change during it causes another one.
        if matches!(condition, ProbeCondition::Always) {
            self.expired.remove(&server.name);
        }

        let last = LastSample {
            at: now,
            access: server.access.clone(),
            is_sudo_password_withheld: server.is_sudo_password_withheld(),
        };
        self.last_samples.insert(server.name.clone(), last);
        self.transport.update_access(server);

        let status = state.snapshot.observed.servers.get(&server.name);
        let sample_timeout = overload::sample_timeout(status);
        let transport = Arc::clone(&self.transport);
        let sender = self.sender.clone();
        let server = server.clone();
        let clock = Arc::clone(&self.clock);
        self.tasks.spawn(async move {
            let work = async {
                let refresh = matches!(condition, ProbeCondition::Always);
                let sample =
                    overload::take_sample(&*transport, &server, refresh, sample_timeout).await?;
                let probe = if condition.is_met(&sample) {
                    let sent = clock();
                    let output = overload::await_probe(
                        &*transport,
                        &server,
                        sample_timeout,
                        &sender,
                        &clock,
                    )
                    .await?;
                    let round_trip = sent..clock();
                    Some(
                        complete_probe(
                            &*transport,
                            &server,
                            output,
                            round_trip,
                            preflight,
                            discovery,
                        )
                        .await?,
                    )
                } else {
                    None
                };
                Ok(Box::new(ProbeResult { sample, probe }))
            };

            // Without a result, the server would stay in flight and never be sampled again.
            let result = Box::pin(AssertUnwindSafe(work).catch_unwind())
                .await
                .unwrap_or_else(|_| Err(panic_error()));
            let server = server.name;
            drop(sender.send(CaptainInput::Probed { server, result }).await);
        });
    }

    /// Decides whether a probe must follow the next sample, or only if that shows a change.
    fn probe_condition(
        &self,
        state: &CaptainState,
        server: &Server,
        now: Timestamp,
    ) -> ProbeCondition {
        let name = &server.name;
        let Some(baseline) = self.baselines.get(name) else {
            return ProbeCondition::Always;
        };

        // An error always needs a probe, because a sample checks neither sudo nor the machine ID.
        let status = state.snapshot.observed.servers.get(name);
        if status.is_none_or(|status| status.error.is_some()) {
            return ProbeCondition::Always;
        }

        let last = self.last_samples.get(name);
        let is_current = last.is_some_and(|last| last.has_settings_of(server))
            && baseline.settings == ProbeSettings::of(server)
            && is_within(baseline.at, probe_interval(name), now)
            && !self.is_superseded(state, name, baseline.at, now);
        if !is_current {
            return ProbeCondition::Always;
        }

        // Other changes are rate-limited, except for a new boot ID.
        let is_allowed = !is_within(baseline.at, min_probe_interval(state, name), now);
        if is_allowed && self.expired.contains(name) {
            return ProbeCondition::Always;
        }
        ProbeCondition::Changed {
            boot: baseline.boot.clone(),
            fingerprint: is_allowed.then(|| baseline.fingerprint.clone()),
        }
    }

    /// Frees the slot of a probe that is slow, so that it does not delay other servers.
    pub fn mark_slow(&mut self, server: &ServerName) {
        self.slow_probes.insert(server.clone());
    }

    /// Marks the sample as finished and returns when it was sent.
    pub fn finish(
        &mut self,
        server: &ServerName,
        result: Option<&ProbeResult>,
    ) -> Option<Timestamp> {
        self.in_flight.remove(server);
        self.slow_probes.remove(server);
        let sent = self.last_samples.get(server)?.at;

        if let Some(ProbeResult {
            sample,
            probe: Some(probe),
        }) = result
        {
            let baseline = Baseline {
                at: sent,
                boot: sample.boot.clone(),
                fingerprint: sample.fingerprint.clone(),
                settings: probe.settings.clone(),
            };
            self.baselines.insert(server.clone(), baseline);
        }
        Some(sent)
    }
}

fn panic_error() -> TransportError {
    let error = Diagnostic::new(ErrorKind::Internal, "internal error: the probe panicked")
        .with_hint("report this bug with the file from `pooldeck support-bundle`");
    TransportError::new(ConnectErrorKind::InvalidResponse, error)
}

/// Returns whether the server's preflight checks the signing keys. Only the first of the servers
/// with the same sources and OS does, so that a fleet does not flood the repositories with requests.
fn checks_keys(state: &CaptainState, server: &Server) -> bool {
    let snapshot = &state.snapshot;
    let os = |name| {
        let facts = snapshot.observed.current_facts(name);
        facts.filter(|facts| facts.root).map(|facts| &facts.os)
    };
    let own_os = os(&server.name);

    let mut earlier = snapshot
        .fleet
        .servers
        .range::<ServerName, _>(..&server.name);
    !earlier.any(|(name, other)| {
        other.enabled
            && is_unused(state, name)
            && os(name).is_some_and(|other_os| own_os.is_none_or(|own_os| own_os == other_os))
            && other.repos == server.repos
    })
}

/// Returns the time between two periodic probes: four to five minutes, depending on the name, so
/// that servers that were first probed together drift apart.
fn probe_interval(server: &ServerName) -> SignedDuration {
    let mut hasher = DefaultHasher::new();
    server.hash(&mut hasher);
    MAX_PROBE_INTERVAL - SignedDuration::from_secs((hasher.finish() % 60).cast_signed())
}

/// Returns the minimum time between two probes that changes of the server trigger.
fn min_probe_interval(state: &CaptainState, server: &ServerName) -> SignedDuration {
    let snapshot = &state.snapshot;
    if snapshot.observed.is_overloaded(server) {
        return MIN_OVERLOADED_PROBE_INTERVAL;
    }

    // The manual procedure is uploaded only after a probe has found the claim, so that probe must not wait.
    let facts = snapshot.observed.current_facts(server);
    let is_claimed = facts.is_some_and(|facts| facts.claim.is_some());
    let run = snapshot
        .fleet
        .busy
        .get(server)
        .and_then(|id| snapshot.runs.get(id));
    let is_joining = run.is_some_and(|run| {
        run.plan().policy.joining.contains(server) && run.paused.is_none() && run.waiting.is_empty()
    });
    if is_claimed && is_joining {
        MIN_JOINING_PROBE_INTERVAL
    } else {
        MIN_PROBE_INTERVAL
    }
}

/// Returns whether `at` is less than `age` ago. It is not if the clock went backwards.
fn is_within(at: Timestamp, age: SignedDuration, now: Timestamp) -> bool {
    (SignedDuration::ZERO..age).contains(&now.duration_since(at))
}

/// Adds the results of the preflight and discovery scripts, if they are given, to a probe's output.
async fn complete_probe(
    transport: &dyn Transport,
    server: &Server,
    output: ProbeOutput,
    round_trip: Range<Timestamp>,
    preflight: Option<Script>,
    discovery: Option<Script>,
) -> Result<ProbeReport, TransportError> {
    let received = round_trip.end;

    // The event loop parses the output later. Here, only the two scripts need the facts.
    let mut facts = None;
    if preflight.is_some() || discovery.is_some() {
        facts = probe::parse(&output.text, received)
            .ok()
            .map(|(facts, _)| facts);
    }

    let preflight = match preflight {
        Some(mut script) => {
            if let Some(address) = server.node_address.or_else(|| facts.as_ref()?.ssh_address) {
                script = script.with("POOLDECK_NODE_IP", &address);
            }
            Some(run_preflight(transport, server, &script, received).await?)
        }
        None => None,
    };

    let is_control_plane = facts.is_some_and(|facts| facts.has_admin_kubeconfig());
    let discovery = match discovery {
        Some(script) if is_control_plane => Some(Box::new(Discovery {
            at: received,
            result: discover(transport, server, &script).await,
        })),
        _ => None,
    };

    Ok(ProbeReport {
        discovery,
        output,
        round_trip,
        settings: ProbeSettings::of(server),
        preflight,
    })
}

/// Runs preflight. A timeout makes the report incomplete, but does not make the server unreachable.
async fn run_preflight(
    transport: &dyn Transport,
    server: &Server,
    script: &Script,
    at: Timestamp,
) -> Result<PreflightReport, TransportError> {
    match timeout(PREFLIGHT_TIMEOUT, transport.preflight(server, script)).await {
        Ok(Ok(result)) => Ok(PreflightReport::parse(result.code, &result.output, at)),
        Ok(Err(error)) => Err(error),
        Err(_) => Ok(PreflightReport::incomplete("timed out", at)),
    }
}

/// Describes the cluster of a control plane that is in no pool.
async fn discover(
    transport: &dyn Transport,
    server: &Server,
    script: &Script,
) -> Result<DiscoveredCluster, String> {
    match timeout(DISCOVERY_TIMEOUT, transport.fetch(server, script)).await {
        Ok(Ok(output)) => DiscoveredCluster::parse(output.expose_secret()),
        Ok(Err(error)) => Err(error.summary()),
        Err(_) => Err(format!("timed out after {}s", DISCOVERY_TIMEOUT.as_secs())),
    }
}

fn awaits_cpu_sample(state: &CaptainState, server: &ServerName) -> bool {
    let status = state.snapshot.observed.servers.get(server);
    status.is_some_and(ServerStatus::awaits_cpu_sample)
}

/// Whether the server's samples succeed while its probes fail.
fn fails_after_login(state: &CaptainState, server: &ServerName) -> bool {
    let status = state.snapshot.observed.servers.get(server);
    let error = status.and_then(|status| status.error.as_ref());
    error.is_some_and(|error| matches!(error.stage(), (ConnectStage::Login, _)))
}

/// Whether the server denies login or sudo, and no pool, run or cleanup needs it.
fn is_denied_and_unused(state: &CaptainState, server: &ServerName) -> bool {
    let status = state.snapshot.observed.servers.get(server);
    let failure = status.and_then(|status| status.error.as_ref());
    let denied = [
        ConnectErrorKind::Authentication,
        ConnectErrorKind::CredentialsLost,
        ConnectErrorKind::SudoRefused,
    ];
    failure.is_some_and(|error| denied.contains(&error.kind)) && is_unused(state, server)
}

/// Whether the server is in no pool, run or pending cleanup.
pub(crate) fn is_unused(state: &CaptainState, server: &ServerName) -> bool {
    let fleet = &state.snapshot.fleet;
    !fleet.busy.contains_key(server)
        && !fleet.pending_cleanups.contains_key(server)
        && fleet.pool_of(server).is_none()
}

/// Merges a sample or probe into the server's status. The data is dated `sent`, because the probe may
/// have missed later changes.
pub fn merge_probe(
    server: &ServerName,
    before: Option<ServerStatus>,
    pinned: Option<&MachineId>,
    result: Result<Box<ProbeResult>, TransportError>,
    sent: Timestamp,
    now: Timestamp,
) -> ServerStatus {
    let mut status = before.unwrap_or_default();
    // The samples during a slow probe are newer than the probe itself.
    let latest_sample = status.last_attempt.filter(|at| (sent..=now).contains(at));
    status.last_attempt = latest_sample.or(Some(sent));

    let failure = match result.map(|result| (result.sample, result.probe)) {
        // A sample leaves any error in place, because it checks neither sudo nor the machine ID.
        Ok((sample, None)) => {
            merge_usage(&mut status, sample.usage, sent);
            return status;
        }
        Ok((_, Some(report))) => merge_report(&mut status, report, sent)
            .and_then(|()| check_machine(server, &status, pinned))
            .err(),
        // The login has worked before.
        Err(error)
            if error.kind == ConnectErrorKind::Authentication && status.last_seen.is_some() =>
        {
            Some(TransportError {
                kind: ConnectErrorKind::CredentialsLost,
                ..error
            })
        }
        Err(error) => Some(error),
    };

    if failure.is_some() {
        status.overloaded_since = None;
    }
    status.error = failure.map(|error| {
        let since = match &status.error {
            Some(old) if is_same_outage(old.kind, error.kind) => old.since,
            _ => now,
        };
        error.since(since)
    });
    status
}

fn is_same_outage(old: ConnectErrorKind, new: ConnectErrorKind) -> bool {
    // A server in a boot loop alternates between refusing and timing out. That is one outage.
    old == new || (old.is_unresponsive() && new.is_unresponsive())
}

/// Updates the status of a server that answered `sample` at `at`, while its probe was still running.
///
/// `pinned` is the machine ID that was first observed under the server's name.
pub fn merge_overloaded_sample(
    status: &mut ServerStatus,
    pinned: Option<&MachineId>,
    sample: &Sample,
    at: Timestamp,
) {
    status.overloaded_since.get_or_insert(at);
    status.last_attempt = Some(at);

    // The facts of another boot or another machine say nothing about this one. Everything else then
    // waits for the probe.
    let has_other_facts = status.facts.as_ref().is_some_and(|facts| {
        facts.boot != sample.boot || pinned.is_some() && facts.machine.as_ref() != pinned
    });
    if has_other_facts {
        return;
    }

    // The sample shows that SSH works, but it tests neither sudo nor other commands.
    status.error.take_if(|error| error.kind.is_offline());
    merge_usage(status, sample.usage, at);
}

/// Stores a usage reading, and derives the CPU usage from its difference to the previous one.
fn merge_usage(status: &mut ServerStatus, mut usage: Usage, sent: Timestamp) {
    // An average over an outage is not the current usage.
    if status.error.is_none()
        && let Some(previous) = &status.usage
        && let Some(facts) = &status.facts
    {
        usage.measure_cpu(previous, facts.capacity.cores);
    }
    status.usage = Some(usage);
    status.last_seen = Some(sent);
}

/// Parses a probe's output into `status`. Parts that the probe did not collect keep their values.
fn merge_report(
    status: &mut ServerStatus,
    report: ProbeReport,
    sent: Timestamp,
) -> Result<(), TransportError> {
    let was_slow = report.was_slow();
    status.overloaded_since = was_slow.then(|| status.overloaded_since.unwrap_or(sent));
    status.host_key = report.output.host_key.or(status.host_key.take());
    status.preflight = report.preflight.or(status.preflight.take());

    let Range { start, end } = report.round_trip;
    let (mut facts, usage) = probe::parse(&report.output.text, end)
        .map_err(|error| TransportError::new(ConnectErrorKind::InvalidResponse, error.into()))?;
    facts.ignore_services(&report.settings.allowed_services);
    let mut expected = report.settings.expected;
    if report.settings.ignores_gpus {
        facts.ignore_gpus();
        expected.gpus = Some(0);
    }
    if let Some(earlier) = &status.facts {
        facts.detect_missing_hardware(earlier, expected);
        facts.continue_warnings(earlier);
    }

    // The server read its clock at some point of the round trip. A slow probe is not clock skew.
    let delay = end.duration_since(start).as_secs_f64().max(0.0);
    facts.clock_ahead += (-facts.clock_ahead).clamp(0.0, delay);

    // An earlier discovery is kept for as long as the server is a control plane.
    if report.discovery.is_some() || !facts.has_admin_kubeconfig() {
        status.discovery = report.discovery;
    }

    // The CPU counters restart with each boot.
    if status
        .facts
        .as_ref()
        .is_none_or(|earlier| earlier.boot != facts.boot)
    {
        status.usage = None;
    }
    status.facts = Some(facts);
    status.facts_at = Some(sent);

    // The samples during a slow probe have newer usage.
    let has_newer_usage = was_slow && status.usage.is_some() && Some(sent) < status.last_seen;
    if !has_newer_usage {
        merge_usage(status, usage, sent);
    }
    Ok(())
}

/// Fails if the probed machine ID differs from the one that the name is pinned to.
fn check_machine(
    server: &ServerName,
    status: &ServerStatus,
    pinned: Option<&MachineId>,
) -> Result<(), TransportError> {
    let machine = status
        .facts
        .as_ref()
        .and_then(|facts| facts.machine.as_ref());
    if pinned.is_none() || machine == pinned {
        return Ok(());
    }

    let hint = hint!(
        "if it was reinstalled, run {} for a member of a pool, or else {}",
        suggest!("server repair", "{server}"),
        suggest!("server forget", "{server}")
    );
    let error = Diagnostic::new(ErrorKind::FailedPrecondition, "the machine ID has changed");
    Err(TransportError::new(
        ConnectErrorKind::MachineIdMismatch,
        error.with_hint(hint),
    ))
}
