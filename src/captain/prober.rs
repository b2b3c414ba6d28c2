//! Probes servers over SSH, at an interval that grows with the size of the fleet.
//!
//! Some probes of an enabled server outside pools also run preflight, and report both together.
//! If an operator requests a probe of a control plane by name, it also describes the cluster.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
    sync::Arc,
    time::Duration,
};

use jiff::{SignedDuration, Timestamp};
use secrecy::ExposeSecret;
use tokio::{sync::mpsc, task::JoinSet, time::timeout};

use super::{channel::ControllerInput, options::Clock, state::ControllerState};
use crate::{
    model,
    model::{
        ConnectErrorKind, Diagnostic, ErrorKind, MachineId, PreflightReport, Repos, RunId, Script,
        ScriptVerb, Server, ServerName, ServerStatus, SshAccess,
        discovery::{DiscoveredCluster, Discovery},
    },
    plan::{RunsOn, preflight},
    ssh::{ProbeOutput, Transport, TransportError, probe},
    store::Revision,
};

/// The transport limits concurrent logins separately.
const MAX_CONCURRENT_PROBES: usize = 64;
/// Probe interval for an unused server that denies access. By default fail2ban bans an address
/// after five failures in ten minutes, which locks out every user of a jump host. `server check` or
/// new connection settings probe immediately.
const ACCESS_DENIED_INTERVAL: SignedDuration = SignedDuration::from_mins(3);

/// A probe normally takes 100 ms. A server that connects but hangs counts as unreachable.
const PROBE_TIMEOUT: Duration = Duration::from_secs(15);

/// Preflight connects to the package and image sources, so it runs less often than the probe.
const PREFLIGHT_INTERVAL: SignedDuration = SignedDuration::from_mins(5);
/// The operator may be fixing the errors.
const FAILED_PREFLIGHT_INTERVAL: SignedDuration = SignedDuration::from_secs(30);

/// A successful probe.
#[derive(Debug)]
pub struct ProbeResult {
    output: ProbeOutput,
    /// When `output` arrived, for computing clock skew.
    received: Timestamp,
    allowed_services: Vec<String>,
    /// `None` if preflight was not due.
    preflight: Option<PreflightReport>,
    /// `None` unless it was requested and the server is a control plane.
    discovery: Option<Box<Discovery>>,
}

/// Schedules probes, at most one per server at a time.
pub struct Prober<T> {
    transport: Arc<T>,
    sender: mpsc::Sender<ControllerInput>,
    tasks: JoinSet<()>,
    clock: Clock,
    /// The time and settings of each server's last preflight.
    preflights: BTreeMap<ServerName, (Timestamp, Repos)>,
    /// Servers whose next probe includes a discovery.
    discoveries: BTreeSet<ServerName>,
    in_flight: BTreeSet<ServerName>,
    /// The time and connection settings of each server's last probe.
    last: BTreeMap<ServerName, (Timestamp, SshAccess)>,
    /// When a probe of the whole fleet was last requested.
    refresh_requested: Option<Timestamp>,
    /// No probe is due in this time range, as long as the store stays at this revision.
    idle_window: Option<(Revision, Range<Timestamp>)>,
}

impl<T: Transport> Prober<T> {
    pub fn new(transport: Arc<T>, sender: mpsc::Sender<ControllerInput>, clock: Clock) -> Self {
        Self {
            transport,
            sender,
            tasks: JoinSet::new(),
            clock,
            preflights: BTreeMap::new(),
            discoveries: BTreeSet::new(),
            in_flight: BTreeSet::new(),
            last: BTreeMap::new(),
            refresh_requested: None,
            idle_window: None,
        }
    }

    /// Starts due probes, least recently probed first. Unreachable servers occupy a slot for
    /// seconds, so any other order could starve some servers.
    pub fn start_due(&mut self, state: &ControllerState, min_interval: Duration, now: Timestamp) {
        while self.tasks.try_join_next().is_some() {}
        let revision = state.snapshot.revision;
        let idle_window = self.idle_window.as_ref();
        if idle_window.is_some_and(|(at, span)| *at == revision && span.contains(&now)) {
            return;
        }
        let fleet = &state.snapshot.fleet;
        let min_interval = SignedDuration::try_from(min_interval).unwrap_or(SignedDuration::MAX);
        let interval = min_interval.max(fleet.probe_interval(false));
        let mut next = now + interval;
        let mut due = Vec::new();
        for server in fleet.servers.values() {
            let interval = match &server.name {
                name if is_running_steps(state, name) => interval * model::BUSY_PROBE_FACTOR,
                name if is_denied_and_unused(state, name) => interval.max(ACCESS_DENIED_INTERVAL),
                name if min_interval < interval && awaits_cpu_sample(state, name) => min_interval,
                _ => interval,
            };
            let released_at = state.snapshot.fleet.released_at.get(&server.name);
            let last = self.last.get(&server.name);
            let is_due = last.is_none_or(|(last, access)| {
                // If the clock went backwards, probe now instead of waiting for it to catch up.
                let is_recent =
                    (SignedDuration::ZERO..interval).contains(&now.duration_since(*last));
                !is_recent
                    || *access != server.access
                    || self.refresh_requested.is_some_and(|refresh_requested| {
                        *last < refresh_requested && refresh_requested <= now
                    })
                    || released_at
                        .is_some_and(|released_at| last <= released_at && *released_at <= now)
            });
            let last = last.map(|(last, _)| *last);
            if is_due && !self.in_flight.contains(&server.name) {
                due.push((last, server));
            }
            next = next.min(last.map_or(now, |last| last + interval));
        }
        self.idle_window = due.is_empty().then_some((revision, now..next));
        due.sort_by_key(|(last, _)| *last);
        let free = MAX_CONCURRENT_PROBES.saturating_sub(self.in_flight.len());
        for (_, server) in due.into_iter().take(free) {
            self.probe_now(state, server, now);
        }
    }

    /// Makes the next [`Self::start_due`] recompute which servers are due.
    pub fn reschedule(&mut self) {
        self.idle_window = None;
    }

    /// Marks every server as due. The concurrency limit still applies.
    pub fn probe_all(&mut self, now: Timestamp) {
        (self.refresh_requested, self.idle_window) = (Some(now), None);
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

    fn take_discovery(
        &mut self,
        state: &ControllerState,
        server: &Server,
        now: Timestamp,
    ) -> Option<Script> {
        const SCRIPT: &str = "discover-cluster";
        let name = &server.name;
        (self.discoveries.remove(name) && server.enabled && is_unused(state, name)).then(|| {
            let env = state.env(RunId(0), None, "", now);
            let script = env.script(SCRIPT, ScriptVerb::Fetch, name, RunsOn::ControlPlane);
            state.bind_to_machine(script.with("POOLDECK_STEP", &SCRIPT), name)
        })
    }

    /// Returns the preflight script if it is due, and records it as sent.
    fn take_preflight(
        &mut self,
        state: &ControllerState,
        server: &Server,
        now: Timestamp,
    ) -> Option<Script> {
        let (snapshot, name) = (&state.snapshot, &server.name);
        if !server.enabled || !is_unused(state, name) {
            self.expire_preflight(name);
            return None;
        }
        let status = snapshot
            .observed
            .servers
            .get(name)
            .filter(|it| it.error.is_none());
        let interval = match status.and_then(|it| it.preflight.as_ref()) {
            None => SignedDuration::ZERO,
            Some(report) if report.first_error().is_some() => FAILED_PREFLIGHT_INTERVAL,
            Some(_) => PREFLIGHT_INTERVAL,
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
        Some(preflight::script(&server.repos))
    }

    /// Probes the server now, unless a probe is already in flight.
    pub fn probe_now(&mut self, state: &ControllerState, server: &Server, now: Timestamp) {
        if !self.in_flight.insert(server.name.clone()) {
            return;
        }
        self.last
            .insert(server.name.clone(), (now, server.access.clone()));
        self.transport.update_access(server);
        let (transport, sender, server) = (
            Arc::clone(&self.transport),
            self.sender.clone(),
            server.clone(),
        );
        let preflight = self.take_preflight(state, &server, now);
        let discovery = self.take_discovery(state, &server, now);
        let clock = Arc::clone(&self.clock);
        self.tasks.spawn(async move {
            let result = run_probe(&*transport, &server, preflight, discovery, &clock).await;
            drop(
                sender
                    .send(ControllerInput::Probed {
                        server: server.name,
                        result,
                    })
                    .await,
            );
        });
    }

    /// Marks the probe as finished and returns when it was sent.
    pub fn finish(&mut self, server: &ServerName) -> Option<Timestamp> {
        self.in_flight.remove(server);
        self.last.get(server).map(|(at, _)| *at)
    }
}

async fn run_probe(
    transport: &impl Transport,
    server: &Server,
    preflight: Option<Script>,
    discovery: Option<Script>,
    clock: &Clock,
) -> Result<ProbeResult, TransportError> {
    let output = timeout(PROBE_TIMEOUT, transport.probe(server))
        .await
        .map_err(|_| timeout_error())??;
    let received = clock();
    let preflight = match preflight {
        None => None,
        Some(script) => Some(
            match timeout(PROBE_TIMEOUT, transport.preflight(server, &script)).await {
                Ok(result) => {
                    result.map(|it| PreflightReport::parse(it.code, &it.output, received))?
                }
                Err(_) => PreflightReport::incomplete("timed out", received),
            },
        ),
    };
    let is_control_plane = || {
        probe::parse(&output.text, received).is_ok_and(|(facts, _)| facts.has_admin_kubeconfig())
    };
    let discovery = match discovery.filter(|_| is_control_plane()) {
        None => None,
        Some(script) => Some(Box::new(Discovery {
            at: received,
            result: discover(transport, server, &script).await,
        })),
    };
    Ok(ProbeResult {
        discovery,
        output,
        received,
        allowed_services: server.allowed_services.clone(),
        preflight,
    })
}

async fn discover(
    transport: &impl Transport,
    server: &Server,
    script: &Script,
) -> Result<DiscoveredCluster, String> {
    match timeout(PROBE_TIMEOUT, transport.fetch(server, script)).await {
        Ok(Ok(output)) => DiscoveredCluster::parse(output.expose_secret()),
        Ok(Err(error)) => Err(error.summary()),
        Err(_) => Err(format!("timed out after {}s", PROBE_TIMEOUT.as_secs())),
    }
}

fn awaits_cpu_sample(state: &ControllerState, server: &ServerName) -> bool {
    let status = state.snapshot.observed.servers.get(server);
    status.is_some_and(ServerStatus::awaits_cpu_sample)
}

/// Whether a run is executing steps on the server, which makes frequent probes unnecessary.
fn is_running_steps(state: &ControllerState, server: &ServerName) -> bool {
    let run = state.snapshot.fleet.busy.get(server);
    let run = run.and_then(|run| state.snapshot.runs.get(run));
    run.is_some_and(|run| run.paused.is_none() && !run.waiting.contains_key(server))
}

/// Whether the server denies login or sudo, and no pool, run or cleanup needs it.
fn is_denied_and_unused(state: &ControllerState, server: &ServerName) -> bool {
    let failure = state.snapshot.observed.servers.get(server);
    let failure = failure.and_then(|status| status.error.as_ref());
    let denied = [
        ConnectErrorKind::Authentication,
        ConnectErrorKind::CredentialsLost,
        ConnectErrorKind::SudoRefused,
    ];
    failure.is_some_and(|it| denied.contains(&it.kind)) && is_unused(state, server)
}

fn is_unused(state: &ControllerState, server: &ServerName) -> bool {
    let fleet = &state.snapshot.fleet;
    !fleet.busy.contains_key(server)
        && !fleet.pending_cleanups.contains_key(server)
        && fleet.pool_of(server).is_none()
}

fn timeout_error() -> TransportError {
    let seconds = PROBE_TIMEOUT.as_secs();
    let error = Diagnostic::new(
        ErrorKind::Timeout,
        format!("the probe timed out after {seconds}s"),
    )
    .with_hint("check whether the server is overloaded or still booting");
    TransportError::new(ConnectErrorKind::Unreachable, error)
}

/// Merges a probe result into the server's status. The data is dated `sent`, because the probe may
/// have missed later changes.
pub fn merge_probe(
    server: &ServerName,
    before: Option<ServerStatus>,
    pinned: Option<&MachineId>,
    result: Result<ProbeResult, TransportError>,
    sent: Timestamp,
    now: Timestamp,
) -> ServerStatus {
    let mut status = before.unwrap_or_default();
    status.last_attempt = Some(sent);
    let failure = match result {
        Ok(probed) => {
            status.host_key = probed.output.host_key.or(status.host_key);
            status.preflight = probed.preflight.or(status.preflight);
            match probe::parse(&probed.output.text, probed.received) {
                Ok((mut facts, mut usage)) => {
                    facts.ignore_services(&probed.allowed_services);
                    let earlier = status
                        .discovery
                        .take()
                        .filter(|_| facts.has_admin_kubeconfig());
                    status.discovery = probed.discovery.or(earlier);
                    let same_boot = status
                        .facts
                        .as_ref()
                        .is_some_and(|it| it.boot == facts.boot);
                    // An average over an outage is not the current usage.
                    if same_boot
                        && status.error.is_none()
                        && let Some(previous) = &status.usage
                    {
                        usage.measure_cpu(previous, facts.capacity.cores);
                    }
                    let mismatch = pinned.is_some() && facts.machine.as_ref() != pinned;
                    (status.facts, status.usage) = (Some(facts), Some(usage));
                    status.last_seen = Some(sent);
                    mismatch.then(|| {
                        let hint = format!(
                            "remove it from its pool, then run `pooldeck server forget {server}`"
                        );
                        let error = Diagnostic::new(
                            ErrorKind::FailedPrecondition,
                            "the machine ID has changed",
                        )
                        .with_hint(hint);
                        TransportError::new(ConnectErrorKind::MachineIdMismatch, error)
                    })
                }
                Err(error) => Some(TransportError::new(
                    ConnectErrorKind::InvalidResponse,
                    error.into(),
                )),
            }
        }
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
    status.error = failure.map(|error| {
        let kind = error.kind;
        // A server in a boot loop alternates between refusing and timing out. That is one outage.
        let continues =
            |old: ConnectErrorKind| old == kind || old.is_unresponsive() && kind.is_unresponsive();
        let same = status.error.as_ref().filter(|old| continues(old.kind));
        error.since(same.map_or(now, |old| old.since))
    });
    status
}
