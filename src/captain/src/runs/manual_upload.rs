//! Keeps a run's manual procedure on the servers it has claimed, so that an operator can finish the
//! run without pooldeck.
//!
//! Uploads run in the background and skip servers that are unclaimed or in maintenance. The file is
//! removed when the run ends.

use std::{collections::BTreeMap, sync::Arc};

use jiff::{SignedDuration, Timestamp};
use pooldeck_external::ssh::{Transport, UnitName, UnitState, upload::run_upload};
use pooldeck_model::{Facts, RunId, Script, ScriptVerb, Server, ServerName, script::exit};
use pooldeck_planner::plan::{RunsOn, script::RunEnv};
use pooldeck_state::{
    rules::hold::JobKind,
    run::{
        Run,
        manual::{self, ManualProcedure},
    },
};
use secrecy::SecretString;

use crate::{captain_state::CaptainState, jobs::JobHandle, options::CaptainOptions};

/// Refresh interval for an active run. A stale procedure is safe: each step has a check.
const ACTIVE_REFRESH: SignedDuration = SignedDuration::from_secs(60);
/// Refresh interval for a paused or finished run, whose procedure may be needed soon.
const IDLE_REFRESH: SignedDuration = SignedDuration::from_secs(5);
const RETRY_INTERVAL: SignedDuration = SignedDuration::from_secs(30);

/// Reconciles the manual procedure on each server with the state of its run.
#[derive(Debug, Default)]
pub struct ManualUploader {
    uploads: BTreeMap<ServerName, JobHandle<FinishedUpload>>,
    /// The version last uploaded to each server; `None` after a removal.
    uploaded: BTreeMap<ServerName, Option<String>>,
    last_attempt: BTreeMap<ServerName, Timestamp>,
    /// Makes the unit name of each upload unique within the epoch.
    sequence: u64,
}

#[derive(Debug)]
struct FinishedUpload {
    /// `None` for a removal.
    version: Option<String>,
    succeeded: bool,
}

/// The procedure that a server should have.
struct DesiredManual<'a> {
    run: &'a Run,
    version: String,
    interval: SignedDuration,
    pending_cleanup: bool,
}

impl ManualUploader {
    /// Starts the uploads and removals that are due. Returns the servers on which one has finished.
    pub fn tick(
        &mut self,
        state: &CaptainState,
        transport: &Arc<dyn Transport>,
        options: &CaptainOptions,
        now: Timestamp,
    ) -> Vec<ServerName> {
        let mut changed = Vec::new();
        for (server, result) in JobHandle::take_all(&mut self.uploads) {
            if let Ok(upload) = result
                && upload.succeeded
            {
                changed.push(server.clone());
                self.uploaded.insert(server, upload.version);
            }
        }

        let desired = desired_manuals(state);
        let mut due = Vec::new();
        for (name, status) in &state.snapshot.observed.servers {
            let manual = desired.get(name);
            if status.error.is_none()
                && let Some(facts) = &status.facts
                && self.is_due(name, facts, manual, now)
                && may_modify(state, name, facts, now)
            {
                due.push((name, manual));
            }
        }

        // Drop the entries of released servers.
        self.uploaded
            .retain(|name, current| current.is_some() || desired.contains_key(name));

        due.truncate(state.room_for(JobKind::ManualUpload));
        let fleet = &state.snapshot.fleet;
        // Build each run's procedure once and render it per server.
        let mut procedures: BTreeMap<RunId, ManualProcedure<'_>> = BTreeMap::new();
        for (name, manual) in due {
            if let Some(server) = fleet.servers.get(name) {
                let text = manual.map(|manual| {
                    procedures
                        .entry(manual.run.id())
                        .or_insert_with(|| ManualProcedure::new(manual.run, fleet))
                        .script_for(name)
                });
                let script = upload_script(state, options, server, manual.zip(text), now);
                let version = manual.map(|manual| manual.version.clone());
                self.spawn_upload(state, transport, server, script, version, now);
            }
        }
        changed
    }

    /// Returns whether the server's procedure differs from `desired`, and another upload may start.
    fn is_due(
        &self,
        name: &ServerName,
        facts: &Facts,
        desired: Option<&DesiredManual<'_>>,
        now: Timestamp,
    ) -> bool {
        if self.uploads.contains_key(name) {
            return false;
        }

        // The last probe may predate this captain's own upload.
        let current = self.uploaded.get(name).unwrap_or(&facts.manual_procedure);
        let interval = match (desired, current) {
            (None, None) => return false,
            (None, Some(_)) => RETRY_INTERVAL,
            (Some(_), None) => IDLE_REFRESH,
            (Some(manual), Some(version)) if *version == manual.version => return false,
            (Some(manual), Some(_)) => manual.interval,
        };

        let last_attempt = self.last_attempt.get(name);
        last_attempt.is_none_or(|at| interval <= now.duration_since(*at))
    }

    fn spawn_upload(
        &mut self,
        state: &CaptainState,
        transport: &Arc<dyn Transport>,
        server: &Server,
        script: Script,
        version: Option<String>,
        now: Timestamp,
    ) {
        self.sequence += 1;
        let name = server.name.clone();
        let fleet = &state.snapshot.fleet;
        let unit = UnitName(format!(
            "pooldeck-{}-manual-{}-{}",
            fleet.id, state.epoch, self.sequence
        ));
        self.last_attempt.insert(name.clone(), now);

        let transport = Arc::clone(transport);
        let server = server.clone();
        let job = state.start_job(JobKind::ManualUpload, async move {
            let result = run_upload(transport.as_ref(), &server, &unit, &script, &mut |_| ()).await;
            let succeeded = matches!(result, Ok(UnitState::Finished { code: exit::OK, .. }));
            Ok(FinishedUpload { version, succeeded })
        });
        if let Some(job) = job {
            self.uploads.insert(name, job);
        }
    }
}

/// Returns whether this fleet has claimed the server and may write to it now.
fn may_modify(state: &CaptainState, name: &ServerName, facts: &Facts, now: Timestamp) -> bool {
    let fleet = &state.snapshot.fleet;
    let claim = facts.claim.as_ref();
    if !claim.is_some_and(|claim| claim.belongs_to(&fleet.id)) {
        return false;
    }

    // A disabled server is changed only while a run is using it.
    let is_managed = state.snapshot.is_enabled(name) || fleet.busy.contains_key(name);
    is_managed && fleet.maintenance(name, now).is_none()
}

/// The procedure for each server that is claimed by an open run or pending cleanup.
fn desired_manuals(state: &CaptainState) -> BTreeMap<ServerName, DesiredManual<'_>> {
    let runs = &state.snapshot.runs;
    let mut desired = BTreeMap::new();
    for (name, cleanup) in &state.snapshot.fleet.pending_cleanups {
        if let Some(run) = runs.get(&cleanup.run) {
            let manual = DesiredManual {
                pending_cleanup: true,
                ..desired_manual(run)
            };
            desired.insert(name.clone(), manual);
        }
    }

    // The procedure of an open run replaces that of a pending cleanup.
    for run in runs.values().filter(|run| run.is_open()) {
        for name in manual::claimed_servers(run) {
            desired.insert(name, desired_manual(run));
        }
    }
    desired
}

fn desired_manual(run: &Run) -> DesiredManual<'_> {
    let is_idle = run.paused.is_some() || !run.is_open();
    DesiredManual {
        run,
        version: manual::version(run),
        interval: if is_idle {
            IDLE_REFRESH
        } else {
            ACTIVE_REFRESH
        },
        pending_cleanup: false,
    }
}

/// Returns the script that uploads the text of `manual`, or removes the file if that is `None`.
fn upload_script(
    state: &CaptainState,
    options: &CaptainOptions,
    server: &Server,
    manual: Option<(&DesiredManual<'_>, String)>,
    now: Timestamp,
) -> Script {
    // A removal belongs to no run, so it uses the environment of the latest one.
    let latest = state.snapshot.runs.values().next_back();
    let (run, verb) = match (&manual, latest) {
        (Some((manual, _)), _) => (manual.run, ScriptVerb::Apply),
        (None, Some(latest)) => (latest, ScriptVerb::Undo),
        (None, None) => return Script::new("upload-manual", ScriptVerb::Undo),
    };

    let env: RunEnv = state.run_env(run, &options.holder, now);
    // No step reads this file, so run it like a kubectl step, without the host lock.
    let mut script = env
        .script("upload-manual", verb, &server.name, RunsOn::ControlPlane)
        .with("POOLDECK_STEP", &"manual");
    if let Some((manual, text)) = manual {
        script = script.with("POOLDECK_MANUAL_VERSION", &manual.version);
        script.secret = Some(SecretString::from(text));
        if manual.pending_cleanup {
            script = script.with("POOLDECK_NEEDS_CLEANUP", &"1");
        }
    }
    state.bind_to_machine(script, &server.name)
}
