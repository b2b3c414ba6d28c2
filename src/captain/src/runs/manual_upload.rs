//! Keeps a run's manual procedure on the servers it has claimed, so that an operator can finish the
//! run without pooldeck.
//!
//! Uploads run in the background and skip servers that are unclaimed or in maintenance. The file is
//! removed when the run ends.

use std::{collections::BTreeMap, sync::Arc};

use jiff::{SignedDuration, Timestamp};
use pooldeck_external::ssh::{Transport, UnitName, UnitState, upload::run_upload};
use pooldeck_model::{RunId, Script, ScriptVerb, Server, ServerName, script::exit};
use pooldeck_planner::plan::{RunsOn, script::RunEnv};
use pooldeck_state::{
    rules::hold::JobKind,
    run::{
        Run,
        manual::{self, ManualProcedure},
    },
};
use secrecy::SecretString;

use crate::{jobs::Job, options::CaptainOptions, state::CaptainState};

/// Refresh interval for an active run. A stale procedure is safe: each step has a check.
const ACTIVE_REFRESH: SignedDuration = SignedDuration::from_secs(60);
/// Refresh interval for a paused or finished run, whose procedure may be needed soon.
const IDLE_REFRESH: SignedDuration = SignedDuration::from_secs(5);
const RETRY_INTERVAL: SignedDuration = SignedDuration::from_secs(30);

/// Reconciles the manual procedure on each server with the state of its run.
#[derive(Debug, Default)]
pub struct ManualUploader {
    /// Each upload returns its version and whether it succeeded.
    uploads: BTreeMap<ServerName, Job<(Option<String>, bool)>>,
    /// The version last uploaded to each server; `None` after a removal.
    uploaded: BTreeMap<ServerName, Option<String>>,
    last_attempt: BTreeMap<ServerName, Timestamp>,
    sequence: u64,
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
        for (server, result) in Job::take_all(&mut self.uploads) {
            if let Ok((version, true)) = result {
                changed.push(server.clone());
                self.uploaded.insert(server, version);
            }
        }
        let desired = desired_manuals(state);
        let observed = &state.snapshot.observed.servers;
        let listed = observed
            .iter()
            .filter(|(_, status)| status.error.is_none())
            .filter_map(|(name, status)| Some((name, status.facts.as_ref()?)));
        let claimed = listed.filter(|(_, facts)| {
            let claim = facts.claim.as_ref();
            claim.is_some_and(|claim| claim.belongs_to(&state.snapshot.fleet.id))
        });
        let mut due = Vec::new();
        for (name, facts) in claimed {
            let current = self
                .uploaded
                .get(name)
                .unwrap_or(&facts.manual_procedure)
                .as_ref();
            let since = self
                .last_attempt
                .get(name)
                .map(|at| now.duration_since(*at));
            let has_elapsed = |interval| since.is_none_or(|since| interval <= since);
            let manual = desired.get(name);
            let is_due = match (manual, current) {
                (None, None) => false,
                (None, Some(_)) => has_elapsed(RETRY_INTERVAL),
                (Some(_), None) => has_elapsed(IDLE_REFRESH),
                (Some(manual), Some(current)) => {
                    *current != manual.version && has_elapsed(manual.interval)
                }
            };
            let snapshot = &state.snapshot;
            // A disabled server is changed only while a run is using it.
            let may_modify = snapshot.is_enabled(name) || snapshot.fleet.busy.contains_key(name);
            let is_free = !self.uploads.contains_key(name)
                && may_modify
                && snapshot.fleet.maintenance(name, now).is_none();
            if is_due && is_free {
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
                let text = manual.map(|it| {
                    let procedure = procedures.entry(it.run.id());
                    let procedure =
                        procedure.or_insert_with(|| ManualProcedure::new(it.run, fleet));
                    procedure.script_for(name)
                });
                let script = upload_script(state, options, server, manual.zip(text), now);
                let version = manual.map(|manual| manual.version.clone());
                self.spawn_upload(state, transport, server, (script, version), now);
            }
        }
        changed
    }

    fn spawn_upload(
        &mut self,
        state: &CaptainState,
        transport: &Arc<dyn Transport>,
        server: &Server,
        (script, version): (Script, Option<String>),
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
        let (transport, server) = (Arc::clone(transport), server.clone());
        let job = state.start_job(JobKind::ManualUpload, async move {
            let result = run_upload(transport.as_ref(), &server, &unit, &script, &mut |_| ()).await;
            let succeeded = matches!(result, Ok(UnitState::Finished { code: exit::OK, .. }));
            Ok((version, succeeded))
        });
        self.uploads.extend(job.map(|job| (name, job)));
    }
}

/// The procedure for each server that is claimed by an open run or pending cleanup.
fn desired_manuals(state: &CaptainState) -> BTreeMap<ServerName, DesiredManual<'_>> {
    let (runs, fleet) = (&state.snapshot.runs, &state.snapshot.fleet);
    let cleanups = fleet.pending_cleanups.iter().filter_map(|(name, cleanup)| {
        let manual = desired_manual(runs.get(&cleanup.run)?, true);
        Some((name.clone(), manual))
    });
    let mut desired: BTreeMap<_, _> = cleanups.collect();
    for run in runs.values().filter(|run| run.is_open()) {
        let claimed = manual::claimed_servers(run);
        desired.extend(
            claimed
                .into_iter()
                .map(|name| (name, desired_manual(run, false))),
        );
    }
    desired
}

fn desired_manual(run: &Run, pending_cleanup: bool) -> DesiredManual<'_> {
    let is_idle = run.paused.is_some() || !run.is_open();
    DesiredManual {
        run,
        version: manual::version(run),
        interval: if is_idle {
            IDLE_REFRESH
        } else {
            ACTIVE_REFRESH
        },
        pending_cleanup,
    }
}

fn upload_script(
    state: &CaptainState,
    options: &CaptainOptions,
    server: &Server,
    manual: Option<(&DesiredManual<'_>, String)>,
    now: Timestamp,
) -> Script {
    let snapshot = &state.snapshot;
    let last = || snapshot.runs.values().next_back();
    let Some(run) = manual.as_ref().map(|(manual, _)| manual.run).or_else(last) else {
        return Script::new("upload-manual", ScriptVerb::Undo);
    };
    let verb = manual
        .as_ref()
        .map_or(ScriptVerb::Undo, |_| ScriptVerb::Apply);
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
