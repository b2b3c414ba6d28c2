//! Asks pool members which OS updates are pending, and which versions the pool's repositories offer.

use std::{collections::BTreeMap, sync::Arc};

use jiff::{SignedDuration, Timestamp};
use pooldeck_external::ssh::{Stream, Transport, secrets};
use pooldeck_model::{
    AutomationMode, Diagnostic, Pool, RunId, Script, ScriptVerb, Server, ServerName,
    auth::credentials::REGISTRY_CREDENTIALS, host::packages::PackageReport, pool::release,
    script::script_output::diagnose,
};
use pooldeck_planner::plan::{RunsOn, script::env};
use pooldeck_state::{rules::hold::JobKind, store::StoreError};
use semver::Version;

use crate::{cache_writer::CacheWriter, captain_state::CaptainState, jobs::JobHandle};

/// Time between two checks of a server. Each can download its distribution's package lists.
const INTERVAL: SignedDuration = SignedDuration::from_hours(12);
const RETRY_INTERVAL: SignedDuration = SignedDuration::from_hours(1);
/// How long after a run the routine check of its servers waits, so that it does not slow their pods' start.
const SETTLE_TIME: SignedDuration = SignedDuration::from_mins(30);
/// Limits concurrent checks per pool, so that slow servers in one pool cannot delay the others.
const MAX_CHECKS_PER_POOL: usize = 3;
const MAX_OUTPUT_BYTES: u64 = 64 << 10;

/// Tracks running package checks and those that an operator has requested.
#[derive(Default)]
pub struct PackageChecks {
    jobs: BTreeMap<ServerName, JobHandle<PackageReport>>,
    /// The time of each request. A check that started before it does not satisfy the request.
    requested: BTreeMap<ServerName, Timestamp>,
}

impl PackageChecks {
    /// Schedules an immediate package check on every member of `pool`.
    pub fn request(&mut self, pool: &Pool, now: Timestamp) {
        self.requested
            .extend(pool.members.keys().map(|name| (name.clone(), now)));
    }

    /// Returns whether any server in `pool` has an unfinished package check that an operator requested.
    pub fn is_pending(&self, pool: &Pool) -> bool {
        pool.members
            .keys()
            .any(|name| self.requested.contains_key(name))
    }

    /// Records the finished checks and starts those that are due.
    pub fn tick(
        &mut self,
        state: &mut CaptainState,
        cache: &mut CacheWriter,
        transport: &Arc<dyn Transport>,
        now: Timestamp,
    ) -> Result<(), StoreError> {
        self.collect(state, cache, now)?;
        self.start_due(state, transport, now);
        Ok(())
    }

    /// Stores the reports of finished checks, and expires old ones.
    fn collect(
        &mut self,
        state: &mut CaptainState,
        cache: &mut CacheWriter,
        now: Timestamp,
    ) -> Result<(), StoreError> {
        for (name, result) in JobHandle::take_all(&mut self.jobs) {
            let report =
                result.unwrap_or_else(|error| PackageReport::failed(now, &error.summary()));
            // A request that is dated in the future means that the clock went backwards.
            if self
                .requested
                .get(&name)
                .is_some_and(|at| *at <= report.at || now < *at)
            {
                self.requested.remove(&name);
            }

            if let Some(status) = state.snapshot.observed.servers.get_mut(&name) {
                let reboot_required = status
                    .facts
                    .as_ref()
                    .is_some_and(|facts| facts.reboot_required);
                let due = report.due_since(
                    state.snapshot.fleet.updates_due.get(&name).copied(),
                    reboot_required,
                );
                status.packages = Some(Arc::new(report));
                cache.server(&name, status);
                state.set_updates_due(&name, due)?;
            }
        }

        for (name, status) in &mut state.snapshot.observed.servers {
            if let Some(expired) = status
                .packages
                .as_ref()
                .and_then(|report| report.expired(now))
            {
                status.packages = Some(Arc::new(expired));
                cache.server(name, status);
            }
        }
        Ok(())
    }

    /// Aborts the checks that are no longer allowed, and starts those that are requested or due.
    fn start_due(&mut self, state: &CaptainState, transport: &Arc<dyn Transport>, now: Timestamp) {
        let fleet = &state.snapshot.fleet;
        self.jobs.retain(|name, _| can_check(state, name, now));
        self.requested
            .retain(|name, _| can_check(state, name, now) && fleet.pool_of(name).is_some());

        for pool in fleet.pools.values() {
            for server in pool
                .members
                .keys()
                .filter_map(|name| fleet.servers.get(name))
            {
                let name = &server.name;
                let is_wanted = self.requested.contains_key(name) || is_due(state, pool, name, now);
                if !is_wanted || !can_check(state, name, now) || self.jobs.contains_key(name) {
                    continue;
                }

                if state.room_for(JobKind::PackageCheck) == 0 {
                    return;
                }
                let running = self
                    .jobs
                    .keys()
                    .filter(|other| pool.members.contains_key(*other));
                if running.count() >= MAX_CHECKS_PER_POOL {
                    break;
                }

                let scripts = scripts(state, pool, name, now);
                let work = check(Arc::clone(transport), server.clone(), scripts, now);
                if let Some(job) = state.start_job(JobKind::PackageCheck, work) {
                    self.jobs.insert(name.clone(), job);
                }
            }
        }
    }
}

/// Returns whether the server is available for background work, and no run is changing it.
fn can_check(state: &CaptainState, name: &ServerName, now: Timestamp) -> bool {
    let snapshot = &state.snapshot;
    snapshot.fleet.changed_by(name).is_none() && snapshot.allows_background_work(name, now)
}

/// Returns whether a member needs a routine check: it has no report, an old one, or one from before
/// its last run.
fn is_due(state: &CaptainState, pool: &Pool, name: &ServerName, now: Timestamp) -> bool {
    let snapshot = &state.snapshot;
    let Some(status) = snapshot.observed.servers.get(name) else {
        return false;
    };

    if snapshot.observed.is_overloaded(name) {
        return false;
    }

    let released = snapshot
        .fleet
        .released_at
        .get(name)
        .filter(|at| **at <= now);
    // A report includes whether a reboot is required, which only a later probe can tell.
    if status.facts_at.as_ref() < released {
        return false;
    }

    let has_settled = pool.settings.patching.auto_patch != AutomationMode::Off
        || now.duration_since(*released.unwrap_or(&state.started_at)) >= SETTLE_TIME
        || (released.is_none() && status.packages.is_some());
    let Some(report) = &status.packages else {
        return has_settled;
    };

    // The run may have fixed what the report found, so this does not wait for the pods to settle.
    let predates_run = released > Some(&report.at);
    let has_findings =
        snapshot.fleet.updates_due.contains_key(name) || !report.signing_keys.is_empty();
    if predates_run && has_findings {
        return true;
    }

    let interval = if report.updates.is_ok() {
        INTERVAL
    } else {
        RETRY_INTERVAL
    };
    has_settled && (predates_run || now.duration_since(report.at).abs() >= interval)
}

/// Returns the scripts of a package check. A control plane also lists the next Kubernetes minor version.
fn scripts(state: &CaptainState, pool: &Pool, name: &ServerName, now: Timestamp) -> Vec<Script> {
    if !pool.is_control_plane(name) {
        return vec![script(state, pool, name, "keys updates", now)];
    }

    let current = script(state, pool, name, "kubernetes containerd keys updates", now);
    let Ok(Version { major, minor, .. }) = release::parse_version(&pool.version) else {
        return vec![current];
    };

    // A second script is needed only if the next minor version has its own repository.
    let upgraded = Pool {
        version: format!("v{major}.{}.0", minor + 1),
        ..pool.clone()
    };
    let next = script(state, &upgraded, name, "kubernetes", now);
    if next.env.get("POOLDECK_PACKAGES") == current.env.get("POOLDECK_PACKAGES") {
        return vec![current];
    }
    vec![current, next]
}

/// Returns the script that checks the space-separated `parts` against the pool's sources.
fn script(
    state: &CaptainState,
    pool: &Pool,
    name: &ServerName,
    parts: &str,
    now: Timestamp,
) -> Script {
    const SCRIPT: &str = "check-packages";

    let run = state.env(RunId(0), Some(pool.name.clone()), "", now);
    let mut script = run.script(SCRIPT, ScriptVerb::Fetch, name, RunsOn::Target);
    script
        .env
        .extend(env::sources(pool, name).unwrap_or_default());
    script.env.remove(REGISTRY_CREDENTIALS);

    let script = script
        .with("POOLDECK_STEP", &SCRIPT)
        .with("POOLDECK_CHECK", &parts);
    state.bind_to_machine(script, name)
}

/// Runs the scripts in turn, and adds the Kubernetes versions of the later ones to the first report.
async fn check(
    transport: Arc<dyn Transport>,
    server: Server,
    scripts: Vec<Script>,
    at: Timestamp,
) -> Result<PackageReport, Diagnostic> {
    let mut reports = Vec::new();
    for script in scripts {
        reports.push(match read_report(&*transport, &server, script).await? {
            Ok(output) => PackageReport::parse(&output, at),
            Err(cause) => PackageReport::failed(at, &cause),
        });
    }

    // The repository of the next minor version does not exist until its release, so its errors are ignored.
    let merged = reports.into_iter().reduce(|mut report, next| {
        report.kubernetes.extend(next.kubernetes);
        report
    });
    Ok(merged.unwrap_or_else(|| PackageReport::parse("", at)))
}

/// Runs a script that reads from the sources, with their passwords. Returns its report, or else its error
/// message, without those passwords.
///
/// # Errors
/// If a password is unreadable or the connection fails.
pub(crate) async fn read_report(
    transport: &dyn Transport,
    server: &Server,
    mut script: Script,
) -> Result<Result<String, String>, Diagnostic> {
    secrets::attach(&mut script)?;

    let mut received = Vec::new();
    let stream = Stream::Download {
        sink: &mut received,
        max_bytes: MAX_OUTPUT_BYTES,
    };
    let result = transport.transfer(server, &script, stream).await?;

    let redact = |text| secrets::redact(&script, text);
    Ok(if result.code == 0 {
        Ok(redact(String::from_utf8_lossy(&received).into_owned()))
    } else {
        Err(diagnose(&redact(result.output)).message)
    })
}
