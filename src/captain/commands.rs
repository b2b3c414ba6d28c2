//! Handles the commands that clients queue in the store.
//!
//! Every command gets a result, committed atomically with its effect. A confirmed plan starts only
//! after its servers are probed again and a fresh plan is no worse than the preview.

use std::{collections::BTreeSet, sync::Arc};

use jiff::{SignedDuration, Timestamp};

use super::{controller::Controller, metadata, state::ControllerState};
use crate::{
    k8s::ClusterApi,
    model::{
        Automation, BackupSettings, Diagnostic, ErrorKind, FleetSettingsUpdate, Pool, PoolName,
        RunId, ServerName, control_plane::Inspection, power::PowerAction, token::Token,
        vm::VmCommand,
    },
    plan::{Confirmation, Plan, Site, compare, lint, plan},
    run::{AnswerRequest, EventKind, RollbackCause, Run, RunRecord},
    ssh::Transport,
    store::{
        Commit, FREE_TO_START, StoreError,
        audit::{AUDIT_PREFIX, AuditEntry, expired},
        command::{COMMAND_TTL, CONFIRM_PROBE_TIMEOUT, Command, CommandKind, CommandResult},
        json,
        metadata::MetadataUpdate,
        record::key,
    },
};

/// How long a command waits for pool members to be probed before it uses their cached status.
const MEMBER_PROBE_WAIT: SignedDuration = SignedDuration::from_secs(10);

/// A live watch updates at least every 10 seconds. Re-planning against older data would only
/// compare the preview with itself.
const MAX_CLUSTER_STATUS_AGE: SignedDuration = SignedDuration::from_secs(30);

/// How long a result stays in the store for the client to read.
const RESULT_RETENTION: SignedDuration = SignedDuration::from_hours(1);

/// A command waiting for fresh probe results.
pub struct ProbeWait {
    /// Servers whose probe has not returned.
    pub unprobed: BTreeSet<ServerName>,
    pub since: Timestamp,
}

impl<T: Transport, C: ClusterApi> Controller<T, C> {
    /// Executes a command, or starts the probes it needs. Called on every tick until it has a
    /// result.
    pub fn handle_command(
        &mut self,
        key: &str,
        command: &Command,
        now: Timestamp,
    ) -> Result<(), StoreError> {
        let respond = |state: &mut ControllerState, result: CommandResult| {
            complete(state, key, command, result)
        };
        if is_expired(command, now)
            && !self.probe_waits.contains_key(key)
            && !self.backup_queries.has_taken(key)
            && !self.download_checks.has_taken(key)
            && !self.log_collections.has_taken(key)
            && !self.vms.has_taken(key)
            && !self.power.has_taken(&self.state.snapshot, key)
        {
            let result = Diagnostic::new(
                ErrorKind::Timeout,
                "command expired: no captain picked it up within 60s",
            )
            .with_hint("run the command again");
            return respond(&mut self.state, CommandResult::Rejected(result));
        }
        // Opening a BMC session takes long enough for a worker to recover.
        if matches!(command.kind, CommandKind::Power { .. })
            && !super::power::is_started(&self.state.snapshot, key)
            && let Some(reason) = self.obsolete_action(command, now)
        {
            return respond(&mut self.state, CommandResult::Rejected(reason));
        }
        match &command.kind {
            CommandKind::Confirm { plan, .. } => {
                match self
                    .download_checks
                    .poll(key, plan, &self.options.downloader)
                {
                    None => Ok(()),
                    Some(Ok(())) => self.probe_then_execute(key, command, now),
                    Some(Err(reason)) => respond(&mut self.state, CommandResult::Rejected(reason)),
                }
            }
            CommandKind::Check(_) | CommandKind::Resume(_) => {
                self.probe_then_execute(key, command, now)
            }
            CommandKind::Pause(run) | CommandKind::Cancel(run) | CommandKind::Rollback(run) => {
                match run_control_events(
                    self.state.snapshot.runs.get(run),
                    &command.kind,
                    &command.by,
                ) {
                    Ok(events) => {
                        complete_with_events(&mut self.state, *run, &events, key, command, now)
                    }
                    Err(reason) => respond(&mut self.state, CommandResult::Rejected(reason)),
                }
            }
            CommandKind::Decide(decision) => {
                match decision_events(&self.state, decision, &command.by) {
                    Ok(events) => complete_with_events(
                        &mut self.state,
                        decision.run,
                        &events,
                        key,
                        command,
                        now,
                    ),
                    Err(reason) => respond(&mut self.state, CommandResult::Rejected(reason)),
                }
            }
            CommandKind::SetFleet(update) => set_fleet(&mut self.state, key, command, *update),
            CommandKind::RetrySudo(names) => {
                let result = self.retry_sudo(names);
                respond(&mut self.state, result)
            }
            CommandKind::Trust(server) => {
                self.transport.clear_host_key_error(server);
                if let Some(server) = self.state.snapshot.fleet.servers.get(server) {
                    self.prober.probe_now(&self.state, server, now);
                }
                respond(
                    &mut self.state,
                    CommandResult::Done(format!("reconnecting to {server}")),
                )
            }
            CommandKind::Power { .. } => {
                if !self.power.has_taken(&self.state.snapshot, key)
                    && !self.await_inspection(key, command, now)
                {
                    return Ok(());
                }
                self.power
                    .handle_command(&mut self.state, key, command, now)
            }
            CommandKind::Vm(request) => self.handle_vm_command((key, command), request, now),
            CommandKind::ReadBackups(query) => {
                self.backup_queries
                    .handle(&mut self.state, &self.transport, (key, command), query)
            }
            CommandKind::CollectLogs(request) => self.log_collections.handle(
                &mut self.state,
                &self.transport,
                (key, command),
                request,
                now,
            ),
            CommandKind::Forget(server) => {
                let (result, mut commit) = self.state.forget(server)?;
                put_result(&self.state, &mut commit, key, command, result)?;
                self.state.commit(commit)?;
                // Pin the new machine ID without waiting for the next periodic probe.
                if let Some(server) = self.state.snapshot.fleet.servers.get(server) {
                    self.prober.probe_now(&self.state, server, now);
                }
                Ok(())
            }
            CommandKind::Protect { pool, on, typed } => metadata::set_protection(
                &mut self.state,
                key,
                command,
                (pool, *on, typed.as_deref()),
            ),
            CommandKind::UpdateMetadata(update) => {
                metadata::apply_update(&mut self.state, key, command, update, now)
            }
        }
    }

    /// Returns whether the control planes that a power command concerns have been inspected since it
    /// arrived. After a timeout, their state becomes unknown.
    fn await_inspection(&mut self, key: &str, command: &Command, now: Timestamp) -> bool {
        if !self.probe_waits.contains_key(key) {
            let wait = self.start_probes(command, now);
            self.probe_waits.insert(key.to_owned(), wait);
        }
        let since = self.probe_waits[key].since;
        if CONFIRM_PROBE_TIMEOUT <= now.duration_since(since) && !self.is_inspected(command, since)
        {
            // An inspection hangs when its server has just failed, so the previous one is not valid.
            for pool in pools_to_inspect(&self.state, command) {
                let result = Err("the inspection timed out".to_owned());
                self.on_inspected(&pool, Inspection { at: now, result }, now);
            }
        }
        self.is_inspected(command, since)
    }

    /// Returns whether each pool whose control planes the command concerns was inspected after `since`.
    fn is_inspected(&self, command: &Command, since: Timestamp) -> bool {
        pools_to_inspect(&self.state, command).iter().all(|pool| {
            let cluster = self.state.snapshot.observed.pools.get(pool);
            cluster.is_none_or(|it| it.inspection.as_ref().is_some_and(|it| since <= it.at))
        })
    }

    fn probe_then_execute(
        &mut self,
        key: &str,
        command: &Command,
        now: Timestamp,
    ) -> Result<(), StoreError> {
        if !self.probe_waits.contains_key(key) {
            let wait = self.start_probes(command, now);
            self.probe_waits.insert(key.to_owned(), wait);
        }
        let Some(wait) = self.probe_waits.get(key) else {
            return Ok(());
        };
        if !self.probes_finished(command, wait, now) {
            return Ok(());
        }
        let unprobed = wait.unprobed.clone();
        let result = self.execute_probed(key, command, &unprobed, now);
        if !matches!(result, Err(StoreError::Conflict(_))) {
            self.probe_waits.remove(key);
        }
        self.start_ready_steps();
        result
    }

    fn start_probes(&mut self, command: &Command, now: Timestamp) -> ProbeWait {
        for pool in pools_to_inspect(&self.state, command) {
            self.inspections.request(&pool);
        }
        let listed = &self.state.snapshot.fleet.servers;
        let mut names = servers_to_probe(&self.state, command);
        if names.is_empty() && matches!(command.kind, CommandKind::Check(_)) {
            names = listed.keys().cloned().collect();
            self.prober.probe_all(now);
        } else {
            for server in names.iter().filter_map(|name| listed.get(name)) {
                self.prober.expire_preflight(&server.name);
                self.prober.request_discovery(&server.name);
                self.prober.probe_now(&self.state, server, now);
            }
        }
        names.retain(|name| listed.contains_key(name));
        ProbeWait {
            unprobed: names.into_iter().collect(),
            since: now,
        }
    }

    fn retry_sudo(&self, names: &[ServerName]) -> CommandResult {
        let servers = &self.state.snapshot.fleet.servers;
        for server in names.iter().filter_map(|name| servers.get(name)) {
            self.transport.retry_sudo_password(server);
        }
        CommandResult::Done("the next probe tries the sudo password".to_owned())
    }

    /// Whether all probes and the pool's API have responded, or the wait has timed out.
    fn probes_finished(&self, command: &Command, wait: &ProbeWait, now: Timestamp) -> bool {
        let pool = match &command.kind {
            CommandKind::Confirm { plan, .. } => self.existing_pool(plan),
            _ => None,
        };
        let is_recent = |at: Timestamp| now.duration_since(at) < MAX_CLUSTER_STATUS_AGE;
        let cluster_is_fresh = pool
            .is_none_or(|pool| self.last_api_attempt(pool, now).is_some_and(is_recent))
            && self.is_inspected(command, wait.since);
        // Probes of healthy servers may be queued behind unreachable ones, and preflight may wait
        // for an unreachable mirror.
        let max_wait = if matches!(command.kind, CommandKind::Check(_))
            || !cluster_is_fresh
            || unprobed_joiner(command, &wait.unprobed).is_some()
        {
            CONFIRM_PROBE_TIMEOUT
        } else {
            MEMBER_PROBE_WAIT
        };
        let all = wait.unprobed.is_empty() && cluster_is_fresh;
        all || max_wait <= now.duration_since(wait.since)
    }

    /// The pool that the plan changes, unless the plan creates it.
    fn existing_pool<'a>(&self, plan: &'a Plan) -> Option<&'a PoolName> {
        let pools = &self.state.snapshot.fleet.pools;
        plan.request.pool().filter(|pool| pools.contains_key(*pool))
    }

    /// When this controller last tried the pool's API, successfully or not.
    fn last_api_attempt(&self, pool: &PoolName, now: Timestamp) -> Option<Timestamp> {
        let tried = self.state.snapshot.observed.pools.get(pool)?.last_attempt;
        tried.filter(|at| self.state.is_in_epoch(*at, now))
    }

    fn execute_probed(
        &mut self,
        key: &str,
        command: &Command,
        unprobed: &BTreeSet<ServerName>,
        now: Timestamp,
    ) -> Result<(), StoreError> {
        let result = match &command.kind {
            CommandKind::Resume(_) => return resume_run(&mut self.state, key, command, now),
            CommandKind::Confirm { plan, .. } => {
                let Some(reason) = self
                    .obsolete_action(command, now)
                    .or_else(|| self.stale_data_error(command, plan, unprobed, now))
                else {
                    let site = self.site();
                    return confirm_plan(&mut self.state, &site, key, command, now);
                };
                CommandResult::Rejected(reason)
            }
            kind => {
                // The client reads the probe results as soon as it sees the command result.
                self.cache.flush(self.state.store.as_ref())?;
                CommandResult::Done(probe_summary(kind, unprobed))
            }
        };
        complete(&mut self.state, key, command, result)
    }

    /// Returns why observations are too unreliable to start the plan.
    fn stale_data_error(
        &self,
        command: &Command,
        plan: &Plan,
        unprobed: &BTreeSet<ServerName>,
        now: Timestamp,
    ) -> Option<Diagnostic> {
        if let Some(partition) = &self.partition {
            return Some(
                Diagnostic::new(
                    ErrorKind::Unavailable,
                    "cannot start a run during a suspected network partition",
                )
                .with_cause(&partition.reason)
                .with_hint("retry when connectivity is restored"),
            );
        }
        if let Some(name) = unprobed_joiner(command, unprobed) {
            return Some(
                Diagnostic::new(
                    ErrorKind::Unavailable,
                    format!("cannot verify that {name} is still spare: probe timed out"),
                )
                .with_hint(format!("run `pooldeck server check {name}`, then retry")),
            );
        }
        let needs_api = !plan.policy.works_without_api;
        let pool = self.existing_pool(plan).filter(|_| needs_api);
        pool.is_some_and(|pool| self.last_api_attempt(pool, now).is_none())
            .then(|| {
                Diagnostic::new(
                    ErrorKind::Unavailable,
                    "cannot verify the preview: the pool's API has not responded yet",
                )
                .with_hint("retry in a minute")
            })
    }
}

/// Returns a joining server whose probe has not returned.
fn unprobed_joiner<'a>(
    command: &'a Command,
    unprobed: &BTreeSet<ServerName>,
) -> Option<&'a ServerName> {
    let CommandKind::Confirm { plan, .. } = &command.kind else {
        return None;
    };
    let mut joining = plan.policy.joining.iter();
    joining.find(|name| unprobed.contains(*name))
}

fn probe_summary(kind: &CommandKind, unprobed: &BTreeSet<ServerName>) -> String {
    let (prefix, names): (_, Vec<&str>) = match kind {
        _ if !unprobed.is_empty() => {
            let missing = unprobed.iter().map(ServerName::as_str);
            ("no response yet from", missing.collect())
        }
        CommandKind::Check(names) if !names.is_empty() => {
            let probed = names.iter().map(ServerName::as_str);
            ("probed", probed.collect())
        }
        _ => return "probed all servers".to_owned(),
    };
    format!("{prefix} {}", names.join(", "))
}

/// Commands without a result, with their store keys.
pub fn pending_commands(state: &ControllerState) -> Vec<(String, Command)> {
    let open = state
        .snapshot
        .commands
        .iter()
        .filter(|(_, command)| command.result.is_none());
    open.map(|(key, command)| (key.clone(), command.clone()))
        .collect()
}

/// Deletes expired command results and audit entries.
pub fn prune_commands(state: &mut ControllerState, now: Timestamp) -> Result<(), StoreError> {
    let commands = state.snapshot.commands.iter();
    let old = commands.filter(|(_, command)| {
        command.result.is_some() && RESULT_RETENTION < now.duration_since(command.at)
    });
    let mut commit = Commit::default();
    for (key, command) in old {
        // Its client may have exited without taking the archive.
        if matches!(command.result, Some(CommandResult::Logs(_)))
            && crate::store::log_archive::delete(&*state.store, key).is_err()
        {
            continue;
        }
        commit.put(&state.snapshot, key.clone(), None);
    }
    let expired_entries = expired(&state.snapshot.audit_log, now).into_iter();
    let expired_entries = expired_entries.map(|name| (format!("{AUDIT_PREFIX}{name}"), None));
    commit.writes.extend(expired_entries);
    if commit.writes.is_empty() {
        return Ok(());
    }
    state.commit(commit)
}

/// Whether the command has been queued for so long that its client gave up.
fn is_expired(command: &Command, now: Timestamp) -> bool {
    now.duration_since(command.at) > COMMAND_TTL
}

fn servers_to_probe(state: &ControllerState, command: &Command) -> Vec<ServerName> {
    match &command.kind {
        CommandKind::Resume(run) => {
            let run = state.snapshot.runs.get(run);
            let targets = run.map(|run| run.plan().targets());
            targets.into_iter().flatten().cloned().collect()
        }
        CommandKind::Confirm { plan, .. } => {
            let control_planes = plan.control_planes.iter();
            plan.targets()
                .into_iter()
                .chain(control_planes)
                .cloned()
                .collect()
        }
        CommandKind::Check(servers) => servers.clone(),
        _ => Vec::new(),
    }
}

/// Returns the pools whose control planes the command probes, or whose power it reads or cuts.
fn pools_to_inspect(state: &ControllerState, command: &Command) -> Vec<PoolName> {
    let servers = match &command.kind {
        CommandKind::Power {
            action: PowerAction::On,
            ..
        } => Vec::new(),
        CommandKind::Power { server, .. } => vec![server.clone()],
        _ => servers_to_probe(state, command),
    };
    let is_all = servers.is_empty() && matches!(command.kind, CommandKind::Check(_));
    let pools = state.snapshot.fleet.pools.values();
    let pools = pools.filter(|pool| is_all || servers.iter().any(|it| pool.is_control_plane(it)));
    pools.map(|pool| pool.name.clone()).collect()
}

pub fn complete(
    state: &mut ControllerState,
    key: &str,
    command: &Command,
    result: CommandResult,
) -> Result<(), StoreError> {
    let mut commit = Commit::default();
    put_result(state, &mut commit, key, command, result)?;
    state.commit(commit)
}

/// Adds the result and its audit entry to `commit`.
pub(super) fn put_result(
    state: &ControllerState,
    commit: &mut Commit,
    name: &str,
    command: &Command,
    result: CommandResult,
) -> Result<(), StoreError> {
    // The client may have withdrawn the command. Writing the missing key would recreate it.
    let Some(revision) = state.snapshot.revisions.get(name).copied() else {
        return Err(StoreError::Conflict(name.to_owned()));
    };
    if let Some(entry) = audit_entry(command, &result) {
        entry.add_to(commit, name.trim_start_matches(key::COMMANDS))?;
    }
    let completed = Command {
        result: Some(result),
        ..command.clone()
    };
    commit.reads.insert(name.to_owned(), revision);
    commit
        .writes
        .insert(name.to_owned(), Some(json(&completed)?));
    Ok(())
}

fn set_fleet(
    state: &mut ControllerState,
    name: &str,
    command: &Command,
    update: FleetSettingsUpdate,
) -> Result<(), StoreError> {
    let settings = update.applied_to(state.snapshot.fleet.settings);
    let mut commit = Commit::default();
    commit.put(
        &state.snapshot,
        key::SETTINGS.to_owned(),
        Some(json(&settings)?),
    );
    let result = CommandResult::Done(format!("set {update}"));
    put_result(state, &mut commit, name, command, result)?;
    state.commit(commit)
}

/// Starts a run for a confirmed plan, or rejects it.
fn confirm_plan(
    state: &mut ControllerState,
    site: &Site,
    key: &str,
    command: &Command,
    now: Timestamp,
) -> Result<(), StoreError> {
    let CommandKind::Confirm {
        plan: previewed,
        typed,
    } = &command.kind
    else {
        return Ok(());
    };
    let fresh = revalidate_plan(state, previewed, typed.as_deref(), site, now)
        .and_then(|fresh| check_token(state, &command.by, &fresh).map(|()| fresh));
    match fresh {
        Ok(fresh) => accept_plan(state, key, command, fresh, now),
        Err(reason) => complete(state, key, command, CommandResult::Rejected(reason)),
    }
}

/// Enforces the quota of an API token. Commands are handled one at a time, so two concurrent
/// requests cannot both use the same room.
fn check_token(state: &ControllerState, by: &str, plan: &Plan) -> Result<(), Diagnostic> {
    let Some(name) = Token::name_of_actor(by) else {
        return Ok(());
    };
    let token = state.snapshot.tokens.get(name).ok_or_else(|| {
        let message = format!("token \"{name}\" has been revoked");
        Diagnostic::new(ErrorKind::PermissionDenied, message)
    })?;
    token.check_quota(&state.snapshot.fleet, plan.pools())
}

/// Resumes a run if its remaining steps are no worse than what was confirmed.
fn resume_run(
    state: &mut ControllerState,
    key: &str,
    command: &Command,
    now: Timestamp,
) -> Result<(), StoreError> {
    let CommandKind::Resume(id) = &command.kind else {
        return Ok(());
    };
    let snapshot = &state.snapshot;
    let run = snapshot.runs.get(id);
    let allowed = run_control_events(run, &command.kind, &command.by).and_then(|events| {
        // A rollback may always resume; otherwise it could never finish.
        let run = run.filter(|run| run.rollback.is_none());
        let rest = run.map(|run| {
            run.resume_preview(
                &snapshot.fleet,
                &snapshot.observed,
                &|name| snapshot.is_enabled(name),
                now,
            )
        });
        match rest
            .map(|rest| rest.blockers.join("; "))
            .filter(|worse| !worse.is_empty())
        {
            None => Ok(events),
            Some(worse) => Err(Diagnostic::new(
                ErrorKind::Conflict,
                format!("cannot resume run {id}: {worse}"),
            )
            .with_hint(format!("fix this, or run `pooldeck run cancel {id}`"))),
        }
    });
    match allowed {
        Ok(events) => complete_with_events(state, *id, &events, key, command, now),
        Err(reason) => complete(state, key, command, CommandResult::Rejected(reason)),
    }
}

/// Commits run events together with the command's result, so that a crash cannot apply it twice.
fn complete_with_events(
    state: &mut ControllerState,
    run: RunId,
    events: &[EventKind],
    key: &str,
    command: &Command,
    now: Timestamp,
) -> Result<(), StoreError> {
    state.record_with(run, events, now, |state, commit| {
        put_result(state, commit, key, command, CommandResult::Run(run))
    })
}

/// Plans the request again and returns the fresh plan if it may start.
fn revalidate_plan(
    state: &ControllerState,
    previewed: &Plan,
    typed: Option<&str>,
    site: &Site,
    now: Timestamp,
) -> Result<Plan, Diagnostic> {
    if let Some(stop) = &state.snapshot.stop {
        return Err(Diagnostic::new(
            ErrorKind::FailedPrecondition,
            format!("new runs were stopped by {}", stop.by),
        )
        .with_hint("run `pooldeck stop --clear` to allow them again"));
    }
    if let Some(reason) = state.snapshot.inventory.blocking_error() {
        return Err(reason);
    }
    if let Some(free) = state
        .store
        .free_bytes()
        .filter(|free| *free < FREE_TO_START)
    {
        let full = StoreError::Full {
            location: state.store.location(),
            free_mb: free / 1_000_000,
        };
        return Err(full.into());
    }
    let snapshot = &state.snapshot;
    let fresh = plan(
        &snapshot.fleet,
        &snapshot.observed,
        &previewed.request,
        now,
        site,
    )
    .map_err(Diagnostic::from)?;
    if fresh.is_empty() {
        return Err(Diagnostic::new(
            ErrorKind::FailedPrecondition,
            "nothing to do: already in the requested state",
        ));
    }
    let violations = lint::lint(&fresh);
    if !violations.is_empty() {
        return Err(
            Diagnostic::new(ErrorKind::Internal, "internal error: the plan is invalid")
                .with_cause(violations.join("; "))
                .with_hint("report this bug and keep a copy of the store"),
        );
    }
    let worse = compare::regressions(previewed, &fresh);
    if !worse.is_empty() {
        return Err(Diagnostic::new(
            ErrorKind::Conflict,
            format!("changed since the preview: {}", worse.join("; ")),
        )
        .with_hint("review and confirm the new plan"));
    }
    match &fresh.summary.confirm {
        Confirmation::TypeName { name, reason } if typed != Some(name.as_str()) => {
            Err(Diagnostic::new(
                ErrorKind::FailedPrecondition,
                format!("typed confirmation required: {reason}"),
            )
            .with_hint(format!("pass `--confirm {name}`")))
        }
        _ => Ok(fresh),
    }
}

/// Creates the run and completes the command in one commit.
fn accept_plan(
    state: &mut ControllerState,
    key: &str,
    command: &Command,
    mut plan: Plan,
    now: Timestamp,
) -> Result<(), StoreError> {
    if let Some(automation) = Automation::from_actor(&command.by) {
        plan.summary.title = format!("{automation}: {}", plan.summary.title);
    }
    let mut commit = Commit::default();
    let id = create_run(state, &mut commit, plan, &command.by, now)?;
    put_result(state, &mut commit, key, command, CommandResult::Run(id))?;
    state.commit(commit)
}

/// Adds a new run to `commit`, marks its servers busy and increments their generations and the
/// pool's.
pub fn create_run(
    state: &ControllerState,
    commit: &mut Commit,
    plan: Plan,
    by: &str,
    now: Timestamp,
) -> Result<RunId, StoreError> {
    let snapshot = &state.snapshot;
    // Remote unit names contain the run ID, so IDs used before a recovery are never reused.
    let last = snapshot.runs.keys().last().map_or(0, |last| last.0);
    let recovered = snapshot.recovered.as_ref().map_or(0, |it| it.run.0);
    let id = RunId(last.max(recovered) + 1);
    if let Some(pool) = &plan.pool {
        let pool = Pool {
            generation: pool_generation(state, pool) + 1,
            ..pool.clone()
        };
        commit.put(snapshot, key::pool(&pool.name), Some(json(&pool)?));
    }
    for server in plan.reserved() {
        let mut record = snapshot.records.get(server).cloned().unwrap_or_default();
        record.generation += 1;
        record.busy = Some(id);
        record.last_inventory_entry = snapshot
            .fleet
            .servers
            .get(server)
            .cloned()
            .or(record.last_inventory_entry);
        commit.put(snapshot, key::server(server), Some(json(&record)?));
    }
    let record = RunRecord {
        id,
        plan: Arc::new(plan),
        by: by.to_owned(),
        accepted: now,
    };
    commit.put(snapshot, key::run(id), Some(json(&record)?));
    // Conflict with a concurrent `pooldeck stop`.
    let stop = snapshot.revisions.get(key::STOP).copied();
    commit.reads.insert(key::STOP.to_owned(), stop.unwrap_or(0));
    Ok(id)
}

fn pool_generation(state: &ControllerState, pool: &Pool) -> u64 {
    state
        .snapshot
        .fleet
        .pools
        .get(&pool.name)
        .map_or(0, |pool| pool.generation)
}

fn run_not_found() -> Diagnostic {
    Diagnostic::new(ErrorKind::NotFound, "run not found")
        .with_hint("list runs with `pooldeck run list`")
}

/// Translates an operator's decision about one server into run events.
fn decision_events(
    state: &ControllerState,
    decision: &AnswerRequest,
    by: &str,
) -> Result<Vec<EventKind>, Diagnostic> {
    let run = state
        .snapshot
        .runs
        .get(&decision.run)
        .ok_or_else(run_not_found)?;
    run.answer(decision, by, state.snapshot.is_protected(run))
}

/// Translates pause, resume, cancel or rollback into run events.
///
/// # Errors
/// If the run does not exist, has finished or is already in the requested state.
fn run_control_events(
    run: Option<&Run>,
    kind: &CommandKind,
    by: &str,
) -> Result<Vec<EventKind>, Diagnostic> {
    let run = run.ok_or_else(run_not_found)?;
    if let Some(outcome) = &run.outcome {
        let id = run.id();
        return Err(Diagnostic::new(
            ErrorKind::FailedPrecondition,
            format!("run {id} has ended: {}", outcome.label()),
        )
        .with_hint(format!("see `pooldeck run show {id}`")));
    }
    let by = by.to_owned();
    let resume = || {
        let servers = run.waiting.keys().cloned();
        let resumed = servers.map(|server| EventKind::WaitEnded { server });
        resumed
            .chain(
                run.paused
                    .is_some()
                    .then(|| EventKind::Resumed { by: by.clone() }),
            )
            .collect()
    };
    let events: Vec<EventKind> = match kind {
        CommandKind::Pause(_) if run.paused.is_none() => {
            let reason = "requested by the operator".to_owned();
            vec![EventKind::Paused { by, reason }]
        }
        CommandKind::Resume(_) => resume(),
        CommandKind::Cancel(_) if run.rollback.is_none() => vec![EventKind::RollingBack {
            by,
            cause: RollbackCause::Cancel,
        }],
        CommandKind::Rollback(_) if run.rollback.is_none() => {
            vec![EventKind::RollingBack {
                by,
                cause: RollbackCause::Rollback,
            }]
        }
        _ => Vec::new(),
    };
    if events.is_empty() {
        let id = run.id();
        return Err(Diagnostic::new(
            ErrorKind::FailedPrecondition,
            format!("run {id} is already in that state"),
        )
        .with_hint(format!("see `pooldeck run show {id}`")));
    }
    Ok(events)
}

/// Returns the audit entry for a command. Probes and commands journaled by a run have none.
fn audit_entry(command: &Command, result: &CommandResult) -> Option<AuditEntry> {
    let rejection = match result {
        CommandResult::Run(_) | CommandResult::Backups(_) | CommandResult::Inspected(_) => {
            return None;
        }
        CommandResult::Done(_) | CommandResult::Logs(_) => None,
        CommandResult::Rejected(reason) => Some(reason.summary()),
    };
    Some(AuditEntry::new(
        &command.by,
        command.at,
        describe_command(&command.kind)?,
        rejection.as_deref(),
    ))
}

fn describe_command(kind: &CommandKind) -> Option<String> {
    let until = |at: &Timestamp| at.strftime("%-d %b %H:%M UTC").to_string();
    Some(match kind {
        CommandKind::Check(_)
        | CommandKind::ReadBackups(_)
        | CommandKind::Vm(VmCommand::Refresh)
        | CommandKind::Power {
            action: PowerAction::Status,
            ..
        } => return None,
        CommandKind::Power { server, action, .. } => format!("power {action} {server}"),
        CommandKind::Vm(VmCommand::Create(request)) => match &request.name {
            Some(name) => format!("create VM {name}"),
            None => "create a VM".to_owned(),
        },
        CommandKind::Vm(VmCommand::Reconnect(name)) => format!("read the host key of VM {name}"),
        CommandKind::Vm(VmCommand::Delete { name, forget, .. }) => {
            format!("{} VM {name}", if *forget { "forget" } else { "delete" })
        }
        CommandKind::Confirm { plan, .. } => plan.summary.title.clone(),
        CommandKind::Pause(run) => format!("pause run {run}"),
        CommandKind::Resume(run) => format!("resume run {run}"),
        CommandKind::Cancel(run) => format!("cancel run {run}"),
        CommandKind::Rollback(run) => format!("roll back run {run}"),
        CommandKind::Decide(decision) => {
            format!("resolve run {} for {}", decision.run, decision.server)
        }
        CommandKind::CollectLogs(request) => format!("collect the logs of {}", request.pool),
        CommandKind::SetFleet(update) => format!("set {update}"),
        CommandKind::RetrySudo(names) => {
            let names: Vec<_> = names.iter().map(ServerName::as_str).collect();
            format!("retry the sudo password on {}", names.join(", "))
        }
        CommandKind::Trust(server) => format!("trust the host key of {server}"),
        CommandKind::Forget(server) => format!("forget the machine ID of {server}"),
        CommandKind::Protect { pool, on: true, .. } => format!("protect {pool}"),
        CommandKind::Protect { pool, .. } => format!("unprotect {pool}"),
        CommandKind::UpdateMetadata(MetadataUpdate::Acknowledge {
            alert,
            until: at,
            reason,
            ..
        }) => format!("acknowledge {alert} until {}: {reason}", until(at)),
        CommandKind::UpdateMetadata(MetadataUpdate::EndQuarantine(server)) => {
            format!("end the quarantine of {server}")
        }
        CommandKind::UpdateMetadata(MetadataUpdate::Automation { pool, settings }) => {
            format!("set {pool}: {}", settings.summary())
        }
        CommandKind::UpdateMetadata(MetadataUpdate::Backups { pool, settings }) => {
            format!(
                "set {pool}: backups {}",
                BackupSettings::describe(settings.as_ref())
            )
        }
        CommandKind::UpdateMetadata(MetadataUpdate::Unacknowledge(alert)) => {
            format!("unacknowledge {alert}")
        }
        CommandKind::UpdateMetadata(MetadataUpdate::Maintain {
            server,
            until: at,
            reason,
        }) => format!(
            "put {server} into maintenance until {}: {reason}",
            until(at)
        ),
        CommandKind::UpdateMetadata(MetadataUpdate::EndMaintenance(server)) => {
            format!("end the maintenance of {server}")
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        model::PoolName,
        store::{Store, memory::MemoryStore},
    };

    #[test]
    fn withdrawn_command_is_not_completed() {
        let store = std::sync::Arc::new(MemoryStore::new().unwrap());
        let epoch = store.campaign("ops1").unwrap().unwrap();
        let pool: PoolName = "web".parse().unwrap();
        let command = Command {
            by: "ops1@jump1".to_owned(),
            at: Timestamp::UNIX_EPOCH,
            kind: CommandKind::Protect {
                pool,
                on: true,
                typed: None,
            },
            result: None,
        };
        let name = command.submit(&*store).unwrap();
        let mut state = ControllerState::new(store.clone(), epoch, Timestamp::UNIX_EPOCH).unwrap();
        assert!(Command::withdraw(&*store, &name).unwrap());
        // The first attempt has a stale snapshot and the second a fresh one. Both must conflict.
        for _ in 0..2 {
            let done = complete(
                &mut state,
                &name,
                &command,
                CommandResult::Done("done".to_owned()),
            );
            assert!(matches!(done, Err(StoreError::Conflict(_))), "{done:?}");
        }
        assert_eq!(store.get(&name).unwrap(), None);
    }
}
