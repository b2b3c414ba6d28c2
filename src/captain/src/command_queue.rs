//! Handles the commands that clients queue in the store.
//!
//! A command first gets the fresh observations that it depends on, and is then admitted. Its result
//! is committed atomically with its effect.
//!
//! Nothing here waits. Every tick advances each pending command as far as possible, and its
//! [`Progress`] records what has been started. That is only in memory, so a new captain starts over
//! with the commands that have not expired.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use futures::future::BoxFuture;
use jiff::{SignedDuration, Timestamp};
use pooldeck_commands::{Work, permit};
use pooldeck_external::{
    backup::storage::{self, Storage},
    ssh::Transport,
};
use pooldeck_model::{
    Actor, BackupLocation, Diagnostic, ErrorKind, PoolName, ServerName, ServerStatus,
    auth::token::TokenRole,
    cluster::{
        control_plane::Inspection,
        logs::LogManifest,
        replacement::{CHECK_LIFETIME, CheckDemand, CheckPurpose},
    },
    hint,
    host::power::PowerAction,
    suggest,
};
use pooldeck_planner::ops::Plan;
use pooldeck_state::{
    rules::hold::JobKind,
    run::{AnswerRequest, Reply, Run},
    store::{
        Commit, StoreError,
        command::{BackupQuery, CONFIRM_PROBE_TIMEOUT, Command, CommandKind, CommandResult},
        log_archive,
    },
};

use crate::{
    cache_writer::CacheWriter,
    captain_state::CaptainState,
    housekeeping::retention,
    jobs::JobHandle,
    observers::{
        cluster_watch::ClusterWatches, inspections::Inspections, package_checks::PackageChecks,
        prober::Prober, source_checks,
    },
    options::CaptainOptions,
    reconcilers::{automatic_actions, power::PowerControl, vms::VmControl},
    runs::transfer,
    services::{automation::Scanner, logs::Collection},
};

/// How long a command waits for pool members to be probed before it uses their cached status.
const MEMBER_PROBE_WAIT: SignedDuration = SignedDuration::from_secs(10);

/// Maximum age of a preview's probe for its confirmation to reuse it, as it does with `--yes`.
const MAX_REUSED_PROBE_AGE: SignedDuration = SignedDuration::from_secs(5);

/// A live watch updates at least every 10 seconds. Re-planning against older data would only
/// compare the preview with itself.
const MAX_CLUSTER_STATUS_AGE: SignedDuration = SignedDuration::from_secs(30);

/// The commands that this captain has started and not completed, by store key.
#[derive(Default)]
pub struct CommandQueue {
    progress: BTreeMap<String, Progress>,
    /// Whether a probe or inspection that a command waits for has finished since the last pass.
    is_due: bool,
}

/// What a pending command is waiting for, and what it already has.
#[derive(Default)]
struct Progress {
    probes: Option<ProbeWait>,
    job: Option<JobHandle<Answer>>,
    /// The plan's add-on files were fetched and verified.
    has_downloads: bool,
    has_requested_packages: bool,
    /// The reports of the source checks are stored.
    has_sources: bool,
}

/// A command waiting for fresh probe results.
struct ProbeWait {
    /// Servers whose probe has not returned.
    unprobed: BTreeSet<ServerName>,
    since: Timestamp,
}

/// The result of a command's job.
enum Answer {
    Downloaded,
    /// The directory for a pool's backups exists and is writable.
    DirectoryChecked,
    Sources(source_checks::Reports),
    Logs(LogManifest, Vec<u8>),
    Result(CommandResult),
}

/// The parts of the captain that commands use.
pub struct Handler<'a> {
    pub state: &'a mut CaptainState,
    pub cache: &'a mut CacheWriter,
    pub prober: &'a mut Prober,
    pub inspections: &'a mut Inspections,
    pub watches: &'a ClusterWatches,
    pub packages: &'a mut PackageChecks,
    pub power: &'a mut PowerControl,
    pub vms: &'a mut VmControl,
    pub scanner: &'a mut Scanner,
    pub transport: &'a Arc<dyn Transport>,
    pub options: &'a CaptainOptions,
}

impl CommandQueue {
    /// Advances every pending command, and drops the work of those that were withdrawn.
    pub fn tick(&mut self, handler: &mut Handler<'_>, now: Timestamp) -> Result<(), StoreError> {
        let mut pending = handler
            .state
            .snapshot
            .commands
            .iter()
            .filter(|(_, command)| command.result.is_none())
            .map(|(key, command)| (key.clone(), command.clone()))
            .collect::<BTreeMap<_, _>>();
        self.progress.retain(|key, _| pending.contains_key(key));

        while let Some((key, command)) = pending.pop_first() {
            let has_started = handler.state.snapshot.has_started(&key);
            let is_expired = command.kind.lifetime() < now.duration_since(command.at);
            if is_expired && !has_started && !self.progress.contains_key(&key) {
                let error =
                    Diagnostic::new(ErrorKind::Timeout, "command expired; nothing was changed")
                        .with_cause("no captain started it in time, or its captain restarted");
                handler
                    .state
                    .reject(&key, error.with_hint("run the command again"))?;
                continue;
            }

            // Queries and source checks have few slots, so a token gets only one of them.
            let is_query = matches!(
                command.kind,
                CommandKind::ReadBackups(_) | CommandKind::CollectLogs(_)
            );
            let checks_sources = matches!(command.kind, CommandKind::CheckSources(_));
            if (is_query || checks_sources)
                && self.waits_for_token_job(handler.state, &key, &command.by)
            {
                continue;
            }

            // Authorization and holds can change while a command waits, so every tick checks them.
            let handled = match permit(&handler.state.conditions(), &command) {
                // A hold cannot undo an external effect, so its result is still reported.
                Err(reason) if !has_started => handler.state.reject(&key, reason),
                _ => handler.advance(
                    &key,
                    &command,
                    self.progress.entry(key.clone()).or_default(),
                    now,
                ),
            };

            match handled {
                Err(error @ (StoreError::TooLarge { .. } | StoreError::Undecodable { .. })) => {
                    retention::reject_oversized(handler.state, &key, error)?;
                }
                handled => handled?,
            }

            // A query that got no slot has not started, and can still expire.
            if is_query
                && self
                    .progress
                    .get(&key)
                    .is_some_and(|progress| progress.job.is_none())
            {
                self.progress.remove(&key);
            }
        }
        Ok(())
    }

    /// Returns whether the command at `key` has no job, while another one of the same token has.
    fn waits_for_token_job(&self, state: &CaptainState, key: &str, by: &Actor) -> bool {
        let own = self.progress.get(key);
        if by.token().is_none() || own.is_some_and(|progress| progress.job.is_some()) {
            return false;
        }

        self.progress.iter().any(|(other_key, progress)| {
            let other = state.snapshot.commands.get(other_key);
            progress.job.is_some() && other.is_some_and(|command| command.by == *by)
        })
    }

    /// Returns whether a command's last pending probe or inspection has finished since the previous call.
    /// The event loop then processes commands at once, instead of at the next timer tick.
    pub fn take_due(&mut self) -> bool {
        std::mem::take(&mut self.is_due)
    }

    /// Records an inspection or a snapshot of a pool, for which a command may be waiting.
    pub fn on_pool_observed(&mut self) {
        let mut waits = self
            .progress
            .values()
            .filter_map(|progress| progress.probes.as_ref());
        self.is_due |= waits.any(|wait| wait.unprobed.is_empty());
    }

    /// Records a probe that was sent at `sent`. Returns whether a command needs another one.
    pub fn on_probed(
        &mut self,
        server: &ServerName,
        sent: Timestamp,
        is_sample_only: bool,
    ) -> bool {
        let mut is_stale = false;
        for wait in self
            .progress
            .values_mut()
            .filter_map(|progress| progress.probes.as_mut())
        {
            // A probe sent before the command arrived may predate the change that prompted it.
            if wait.since <= sent && !is_sample_only {
                let was_awaited = wait.unprobed.remove(server);
                self.is_due |= was_awaited && wait.unprobed.is_empty();
            } else {
                is_stale |= wait.unprobed.contains(server);
            }
        }
        is_stale
    }
}

impl Handler<'_> {
    /// Starts or checks what the command waits for, and completes it once nothing remains.
    fn advance(
        &mut self,
        key: &str,
        command: &Command,
        progress: &mut Progress,
        now: Timestamp,
    ) -> Result<(), StoreError> {
        // Collect the job that an earlier tick started. Downloads and source checks are only a stage
        // of their command; any other result completes it.
        match JobHandle::take(&mut progress.job) {
            None if progress.job.is_some() => return Ok(()),
            None => (),
            Some(Ok(Answer::Downloaded)) => progress.has_downloads = true,
            Some(Ok(Answer::DirectoryChecked)) => return self.commit(key, command, now),
            Some(Ok(Answer::Sources(reports))) => {
                source_checks::record(self.state, self.cache, reports);
                progress.has_sources = true;
            }
            Some(Ok(Answer::Logs(manifest, archive))) => {
                return self.store_logs(key, &command.by, manifest, &archive);
            }
            Some(Ok(Answer::Result(result))) => {
                return self.state.complete(key, result, Commit::default());
            }
            Some(Err(reason)) => return self.state.reject(key, reason),
        }

        // Contacting a BMC or Proxmox takes long enough for a worker to recover.
        if matches!(command.kind, CommandKind::Power { .. } | CommandKind::Vm(_))
            && !self.state.snapshot.has_started(key)
            && let Some(reason) =
                automatic_actions::obsolete_action(self.scanner, self.state, command, now)
        {
            return self.state.reject(key, reason);
        }

        match &command.kind {
            // Downloads come before the probes, which must be fresh at admission.
            CommandKind::Confirm(plan)
                if !progress.has_downloads && plan.downloads().next().is_some() =>
            {
                progress.job = self.check_downloads(plan);
                Ok(())
            }
            CommandKind::Confirm(_)
            | CommandKind::Resume(_)
            | CommandKind::Check(_)
            | CommandKind::Refresh(_)
            | CommandKind::CheckSources(_)
            | CommandKind::RetrySudo(_) => self.advance_probes(key, command, progress, now),
            // This resumes the drain of a node that has been in service since it stopped.
            CommandKind::Decide(answer) if resumes_stopped_drain(self.state, answer) => {
                self.advance_probes(key, command, progress, now)
            }
            // The plans name each server's boot ID, and those of the previous captain may be outdated.
            CommandKind::ShutdownFleet(_) if self.awaits_first_probes(now) => Ok(()),
            CommandKind::CheckPackages(pool) => self.check_packages(key, pool, progress, now),
            CommandKind::Trust(server) => {
                self.transport.clear_host_key_error(server);
                self.probe_now(server, now);
                self.complete_with_message(key, format!("reconnecting to {server}"))
            }
            CommandKind::Power { .. } => {
                // Only admission needs the state of etcd, and a started command is past that.
                if self.state.snapshot.has_started(key)
                    || self.await_inspection(command, progress, now)
                {
                    self.power.handle_command(self.state, key, command, now)?;
                }
                Ok(())
            }
            CommandKind::Vm(request) => self
                .vms
                .handle_command(self.state, self.cache, key, command, request, now),
            CommandKind::ReadBackups(query) => {
                let kind = match query {
                    BackupQuery::List { .. } => JobKind::BackupListing,
                    BackupQuery::Inspect(_) => JobKind::BackupInspection,
                };
                let work = read_backups(self.state, Arc::clone(self.transport), query.clone(), now);
                progress.job = self.state.start_job(kind, work);
                Ok(())
            }
            CommandKind::CollectLogs(request) => {
                let collection =
                    Collection::new(&self.state.snapshot.fleet, self.state.epoch, request, now);
                let transport = Arc::clone(self.transport);
                let recipient = request.recipient.clone();

                progress.job = self.state.start_job(JobKind::LogCollection, async move {
                    let (manifest, mut archive) = collection?.run(&*transport).await?;
                    if let Some(recipient) = recipient {
                        archive = log_archive::encrypt(&recipient, &archive)?;
                    }
                    Ok(Answer::Logs(manifest, archive))
                });
                Ok(())
            }
            kind if let Some(directory) = kind.backup_directory() => {
                progress.job = self.check_backup_directory(directory.clone());
                Ok(())
            }
            CommandKind::Forget(server) => {
                self.commit(key, command, now)?;
                // Pin the new machine ID without waiting for the next periodic probe.
                self.probe_now(server, now);
                Ok(())
            }
            _ => self.commit(key, command, now),
        }
    }

    /// Returns whether this captain has only just started, and has yet to contact an enabled server.
    fn awaits_first_probes(&self, now: Timestamp) -> bool {
        let state = &*self.state;
        if now.duration_since(state.started_at).abs() >= MEMBER_PROBE_WAIT {
            return false;
        }

        let servers = state.snapshot.fleet.servers.values();
        servers.filter(|server| server.enabled).any(|server| {
            let status = state.snapshot.observed.servers.get(&server.name);
            let probed_at = status.and_then(ServerStatus::probed_at);
            probed_at.is_none_or(|at| !state.is_in_epoch(at, now))
        })
    }

    /// Starts the job that checks whether backups can be written to `directory`.
    fn check_backup_directory(&self, directory: BackupLocation) -> Option<JobHandle<Answer>> {
        self.state.start_job(JobKind::BackupListing, async move {
            storage::check_destination(&directory).await?;
            Ok(Answer::DirectoryChecked)
        })
    }

    /// Completes a command that has no other writes to commit.
    fn complete_with_message(&mut self, key: &str, message: String) -> Result<(), StoreError> {
        self.state
            .complete(key, CommandResult::Done(message), Commit::default())
    }

    /// Requests a package check of the pool once, and completes the command when that has finished.
    fn check_packages(
        &mut self,
        key: &str,
        name: &PoolName,
        progress: &mut Progress,
        now: Timestamp,
    ) -> Result<(), StoreError> {
        let Some(pool) = self.state.snapshot.fleet.pools.get(name) else {
            return self.state.reject(key, Diagnostic::not_found("pool", name));
        };

        if !progress.has_requested_packages {
            progress.has_requested_packages = true;
            self.packages.request(pool, now);
        }
        if self.packages.is_pending(pool) {
            return Ok(());
        }

        // The client reads the reports as soon as it sees the command result.
        self.cache.flush(self.state.store.as_ref())?;
        self.complete_with_message(key, format!("checked the packages of {name}"))
    }

    /// Waits for the probes of a command. Then finishes a check, or admits any other command.
    fn advance_probes(
        &mut self,
        key: &str,
        command: &Command,
        progress: &mut Progress,
        now: Timestamp,
    ) -> Result<(), StoreError> {
        let wait = progress
            .probes
            .get_or_insert_with(|| self.start_probes(command, now));
        let vacated = servers_to_vacate(self.state, command);
        let purpose = match &command.kind {
            CommandKind::Refresh(stale) => stale.check_purpose(),
            _ => CheckPurpose::Run,
        };
        let demand = CheckDemand::new(purpose, wait.since);
        let has_checks = self.watches.check_workloads(self.state, &vacated, demand);
        let awaits_checks = !has_checks && now.duration_since(wait.since) < CONFIRM_PROBE_TIMEOUT;
        if awaits_checks || !self.probes_finished(command, wait, now) {
            return Ok(());
        }

        // Source checks follow the probes, whose facts decide which servers can be checked.
        if let CommandKind::CheckSources(names) | CommandKind::RetrySudo(names) = &command.kind
            && !progress.has_sources
        {
            if self.state.room_for(JobKind::SourceCheck) > 0 {
                let reports = source_checks::check(self.state, self.transport, names, now);
                let work = async move { Ok(Answer::Sources(reports.await)) };
                progress.job = self.state.start_job(JobKind::SourceCheck, work);
            }
            return Ok(());
        }

        if is_check(command) {
            // The client reads the probe results as soon as it sees the command result.
            self.cache.flush(self.state.store.as_ref())?;
            return self.complete_with_message(key, probe_summary(&command.kind, &wait.unprobed));
        }

        if let Some(reason) =
            automatic_actions::obsolete_action(self.scanner, self.state, command, now)
        {
            return self.state.reject(key, reason);
        }
        if let Some(reason) = self.stale_data_error(command, &wait.unprobed, now) {
            return self.state.reject(key, reason);
        }

        // An operator has seen the `?` of an unchecked workload, but nobody reads an automatic preview.
        // A large pool needs longer than one wait, so the checks of the previous attempt count too.
        if command.by.automation().is_some()
            && matches!(command.kind, CommandKind::Confirm(_))
            && !self.watches.check_workloads(
                self.state,
                &vacated,
                CheckDemand::new(purpose, now - CHECK_LIFETIME),
            )
        {
            let message =
                "cannot verify that the evicted pods would be replaced: the checks timed out";
            return self
                .state
                .reject(key, Diagnostic::new(ErrorKind::Unavailable, message));
        }
        self.commit(key, command, now)
    }

    /// Admits the command, and commits its work together with its result, so that a crash cannot
    /// apply it twice.
    fn commit(&mut self, key: &str, command: &Command, now: Timestamp) -> Result<(), StoreError> {
        match self.state.admit(command, now) {
            Err(reason) => self.state.reject(key, reason),
            Ok(Work::Run(plan)) => {
                let mut commit = Commit::default();
                let run = self
                    .state
                    .create_run(&mut commit, *plan, &command.by, now)?;
                self.state.complete(key, CommandResult::Run(run), commit)
            }
            Ok(Work::Runs {
                plans,
                open,
                failures,
            }) => {
                let mut commit = Commit::default();
                let mut started = Vec::new();
                for plan in plans {
                    started.push(self.state.create_run(&mut commit, plan, &command.by, now)?);
                }
                started.extend(open);

                self.state
                    .complete(key, CommandResult::Runs { started, failures }, commit)
            }
            Ok(Work::Control(run, events)) => {
                self.state.record_with(run, &events, now, |state, commit| {
                    state.put_result(commit, key, CommandResult::Run(run))
                })
            }
            Ok(Work::Write(commit, message)) => {
                self.state
                    .complete(key, CommandResult::Done(message), commit)
            }
            // `advance` handles every command that needs a job before it gets here.
            Ok(Work::Job) => {
                let error = Diagnostic::new(ErrorKind::Internal, "the command has no handler");
                self.state.reject(key, error)
            }
        }
    }

    /// Fetches and verifies a plan's add-on files before its run is created, so that a missing or
    /// altered file changes nothing. The steps fetch and verify them again.
    fn check_downloads(&self, plan: &Plan) -> Option<JobHandle<Answer>> {
        let planned: Vec<_> = plan.downloads().cloned().collect();
        let downloader = Arc::clone(&self.options.downloader);
        self.state.start_job(JobKind::DownloadCheck, async move {
            for downloads in &planned {
                for file in &downloads.files {
                    downloader.fetch(file, downloads).await?;
                }
            }
            Ok(Answer::Downloaded)
        })
    }

    /// Stores a log archive for the client to take, and completes its command.
    fn store_logs(
        &mut self,
        key: &str,
        by: &Actor,
        manifest: LogManifest,
        archive: &[u8],
    ) -> Result<(), StoreError> {
        let store = Arc::clone(&self.state.store);

        // Each token can fill the store with only one archive.
        for (earlier, command) in &self.state.snapshot.commands {
            if by.token().is_some()
                && command.by == *by
                && matches!(command.result, Some(CommandResult::Logs(_)))
            {
                log_archive::delete(&*store, earlier)?;
            }
        }

        let result = match log_archive::write(&*store, key, manifest, archive) {
            Ok(()) => CommandResult::Logs(key.to_owned()),
            Err(error) => CommandResult::Rejected(error.into()),
        };

        // Without a result, nothing would delete the archive later.
        let completed = self.state.complete(key, result, Commit::default());
        completed.inspect_err(|_| drop(log_archive::delete(&*store, key)))
    }

    fn probe_now(&mut self, name: &ServerName, now: Timestamp) {
        if let Some(server) = self.state.snapshot.fleet.servers.get(name) {
            self.prober.probe_now(self.state, server, now);
        }
    }

    /// Returns whether the control planes that a power command concerns have been inspected since it
    /// arrived. After a timeout, their state becomes unknown.
    fn await_inspection(
        &mut self,
        command: &Command,
        progress: &mut Progress,
        now: Timestamp,
    ) -> bool {
        let since = progress
            .probes
            .get_or_insert_with(|| self.start_probes(command, now))
            .since;

        if CONFIRM_PROBE_TIMEOUT <= now.duration_since(since) && !self.is_inspected(command, since)
        {
            // An inspection hangs when its server has just failed, so the previous one is not valid.
            for pool in pools_to_inspect(self.state, command) {
                let result = Err("the inspection timed out".to_owned());
                self.inspections.finish(&pool);
                self.state.record_inspection(
                    self.cache,
                    &pool,
                    Inspection { at: now, result },
                    now,
                );
            }
        }

        self.is_inspected(command, since)
    }

    /// Returns whether each pool whose control planes the command concerns was inspected after `since`.
    fn is_inspected(&self, command: &Command, since: Timestamp) -> bool {
        pools_to_inspect(self.state, command).iter().all(|pool| {
            let cluster = self.state.snapshot.observed.pools.get(pool);
            cluster.is_none_or(|cluster| {
                let inspection = cluster.inspection.as_ref();
                inspection.is_some_and(|inspection| since <= inspection.at)
            })
        })
    }

    /// Requests the probes and inspections that the command needs. A check without names covers the
    /// whole fleet.
    fn start_probes(&mut self, command: &Command, now: Timestamp) -> ProbeWait {
        for pool in pools_to_inspect(self.state, command) {
            self.inspections.request(&pool);
        }

        // Discovery reads a foreign cluster with its admin credentials.
        let tokens = &self.state.snapshot.tokens;
        let may_discover = match command.by.token() {
            Some(name) => tokens
                .get(name)
                .is_some_and(|token| token.role == TokenRole::Admin),
            None => true,
        };

        let listed = &self.state.snapshot.fleet.servers;
        let mut names = servers_to_probe(self.state, command);
        if matches!(command.kind, CommandKind::Confirm(_)) {
            names.retain(|name| confirmation_needs_probe(self.state, name, now));
        }
        if checks_whole_fleet(command) {
            names = listed.keys().cloned().collect();
            self.prober.probe_all(now);
        } else {
            for server in names.iter().filter_map(|name| listed.get(name)) {
                if matches!(command.kind, CommandKind::RetrySudo(_)) {
                    self.transport.retry_sudo_password(server);
                }
                self.prober.expire_preflight(&server.name);
                if may_discover {
                    self.prober.request_discovery(&server.name);
                }
                self.prober.probe_now(self.state, server, now);
            }
        }

        names.retain(|name| listed.contains_key(name));
        ProbeWait {
            unprobed: names.into_iter().collect(),
            since: now,
        }
    }

    /// Returns whether all probes and the pool's API have responded, or the wait has timed out.
    fn probes_finished(&self, command: &Command, wait: &ProbeWait, now: Timestamp) -> bool {
        let pool = match &command.kind {
            CommandKind::Confirm(plan) => self.existing_pool(plan),
            _ => None,
        };
        let is_recent = |at: Timestamp| now.duration_since(at) < MAX_CLUSTER_STATUS_AGE;
        let cluster_is_fresh = pool
            .is_none_or(|pool| self.last_api_attempt(pool, now).is_some_and(is_recent))
            && self.is_inspected(command, wait.since);

        // Probes of healthy servers may be queued behind unreachable ones, and preflight may wait
        // for an unreachable mirror.
        let max_wait = if is_check(command)
            || !cluster_is_fresh
            || unprobed_joiner(command, &wait.unprobed).is_some()
        {
            CONFIRM_PROBE_TIMEOUT
        } else {
            MEMBER_PROBE_WAIT
        };

        let all_responded = wait.unprobed.is_empty() && cluster_is_fresh;
        all_responded || max_wait <= now.duration_since(wait.since)
    }

    /// Returns the pool that the plan changes, unless the plan creates it.
    fn existing_pool<'a>(&self, plan: &'a Plan) -> Option<&'a PoolName> {
        let pools = &self.state.snapshot.fleet.pools;
        plan.request.pool().filter(|pool| pools.contains_key(*pool))
    }

    /// Returns when this captain last tried the pool's API, successfully or not.
    fn last_api_attempt(&self, pool: &PoolName, now: Timestamp) -> Option<Timestamp> {
        let tried = self.state.snapshot.observed.pools.get(pool)?.last_attempt;
        tried.filter(|at| self.state.is_in_epoch(*at, now))
    }

    /// Returns why observations are too unreliable to start the plan.
    fn stale_data_error(
        &self,
        command: &Command,
        unprobed: &BTreeSet<ServerName>,
        now: Timestamp,
    ) -> Option<Diagnostic> {
        let CommandKind::Confirm(plan) = &command.kind else {
            return None;
        };

        if let Some(name) = unprobed_joiner(command, unprobed) {
            return Some(
                Diagnostic::new(
                    ErrorKind::Unavailable,
                    format!("cannot verify that {name} is still spare: probe timed out"),
                )
                .with_hint(hint!(
                    "run {}, then retry",
                    suggest!("server check", "{name}")
                )),
            );
        }

        if !plan.policy.works_without_api
            && let Some(pool) = self.existing_pool(plan)
            && self.last_api_attempt(pool, now).is_none()
        {
            let message = "cannot verify the preview: the pool's API has not responded yet";
            let error = Diagnostic::new(ErrorKind::Unavailable, message);
            return Some(error.with_hint("retry in a minute"));
        }
        None
    }
}

/// Returns a joining server whose probe has not returned.
fn unprobed_joiner<'a>(
    command: &'a Command,
    unprobed: &BTreeSet<ServerName>,
) -> Option<&'a ServerName> {
    let CommandKind::Confirm(plan) = &command.kind else {
        return None;
    };
    let mut joining = plan.policy.joining.iter();
    joining.find(|name| unprobed.contains(*name))
}

/// Returns the message with which a check completes.
fn probe_summary(kind: &CommandKind, unprobed: &BTreeSet<ServerName>) -> String {
    if !unprobed.is_empty() {
        let missing: Vec<_> = unprobed.iter().map(ServerName::as_str).collect();
        return format!("no response yet from {}", missing.join(", "));
    }

    match kind {
        CommandKind::Check(names)
        | CommandKind::CheckSources(names)
        | CommandKind::RetrySudo(names)
            if !names.is_empty() =>
        {
            let probed: Vec<_> = names.iter().map(ServerName::as_str).collect();
            format!("probed {}", probed.join(", "))
        }
        CommandKind::Refresh(_) => "refreshed the observations".to_owned(),
        _ => "probed all servers".to_owned(),
    }
}

const fn is_check(command: &Command) -> bool {
    matches!(
        command.kind,
        CommandKind::Check(_)
            | CommandKind::Refresh(_)
            | CommandKind::CheckSources(_)
            | CommandKind::RetrySudo(_)
    )
}

fn resumes_stopped_drain(state: &CaptainState, answer: &AnswerRequest) -> bool {
    let run = state.snapshot.runs.get(&answer.run);
    answer.reply == Reply::Wait && run.is_some_and(|run| run.has_stopped_drain(&answer.server))
}

const fn checks_whole_fleet(command: &Command) -> bool {
    match &command.kind {
        CommandKind::Check(servers)
        | CommandKind::CheckSources(servers)
        | CommandKind::RetrySudo(servers) => servers.is_empty(),
        _ => false,
    }
}

/// Returns the servers whose workloads must be checked before the command completes.
fn servers_to_vacate(state: &CaptainState, command: &Command) -> BTreeSet<ServerName> {
    let snapshot = &state.snapshot;
    let mut servers: BTreeSet<_> = match &command.kind {
        CommandKind::Refresh(stale) => return stale.workloads_on.clone(),
        CommandKind::Decide(answer) => BTreeSet::from([answer.server.clone()]),
        CommandKind::Confirm(plan) => plan.vacated().into_iter().cloned().collect(),
        CommandKind::Resume(run) => {
            let batches = snapshot.runs.get(run).map(Run::undrained_batches);
            batches.into_iter().flatten().flatten().collect()
        }
        _ => BTreeSet::new(),
    };

    // The pods of a failed node are down already, so no answer could justify delaying its removal.
    servers.retain(|server| {
        let pool = snapshot.fleet.pool_of(server);
        let cluster = pool.and_then(|pool| snapshot.observed.pools.get(&pool.name));
        let node = cluster.and_then(|cluster| cluster.nodes.get(server.as_str()));
        node.is_some_and(|node| node.ready)
    });
    servers
}

/// Returns the servers that the command names, or that its plan or run involves.
fn servers_to_probe(state: &CaptainState, command: &Command) -> Vec<ServerName> {
    match &command.kind {
        CommandKind::Resume(run) => {
            let run = state.snapshot.runs.get(run);
            let targets = run.map(|run| run.plan().targets());
            targets.into_iter().flatten().cloned().collect()
        }
        CommandKind::Confirm(plan) => {
            let control_planes = plan.control_planes.iter();
            plan.targets()
                .into_iter()
                .chain(control_planes)
                .cloned()
                .collect()
        }
        CommandKind::Check(servers)
        | CommandKind::CheckSources(servers)
        | CommandKind::RetrySudo(servers) => servers.clone(),
        CommandKind::Decide(answer) => vec![answer.server.clone()],
        CommandKind::Refresh(stale) => stale.servers.iter().cloned().collect(),
        _ => Vec::new(),
    }
}

/// Returns whether a server must be probed again before a plan that involves it is admitted.
fn confirmation_needs_probe(state: &CaptainState, server: &ServerName, now: Timestamp) -> bool {
    let snapshot = &state.snapshot;

    // The probe of an overloaded member would outlast the wait for it.
    if snapshot.observed.is_overloaded(server) && snapshot.fleet.pool_of(server).is_some() {
        return false;
    }

    let status = snapshot.observed.servers.get(server);
    let working = status.filter(|status| status.error.is_none());
    let Some(probed_at) = working.and_then(|status| status.facts_at) else {
        return true;
    };
    if !(now - MAX_REUSED_PROBE_AGE..=now).contains(&probed_at) {
        return true;
    }

    // Unlike a periodic probe, one that a preview has requested always includes preflight.
    let was_requested = snapshot.commands.values().any(|command| {
        let is_recent = (now - MAX_REUSED_PROBE_AGE..=probed_at).contains(&command.at);
        let is_refresh =
            matches!(&command.kind, CommandKind::Refresh(stale) if stale.servers.contains(server));
        is_recent && is_refresh && matches!(command.result, Some(CommandResult::Done(_)))
    });
    !was_requested
}

/// Returns the pools whose control planes the command probes, or whose power it reads or cuts.
fn pools_to_inspect(state: &CaptainState, command: &Command) -> Vec<PoolName> {
    let servers = match &command.kind {
        CommandKind::Power {
            action: PowerAction::On,
            ..
        } => Vec::new(),
        CommandKind::Power { server, .. } => vec![server.clone()],
        _ => servers_to_probe(state, command),
    };

    let pools = state.snapshot.fleet.pools.values();
    pools
        .filter(|pool| {
            checks_whole_fleet(command) || servers.iter().any(|name| pool.is_control_plane(name))
        })
        .map(|pool| pool.name.clone())
        .collect()
}

/// Reads from a backup destination. The captain does so, because it has the S3 credentials and must
/// be able to read the key during a restore.
fn read_backups(
    state: &CaptainState,
    transport: Arc<dyn Transport>,
    query: BackupQuery,
    now: Timestamp,
) -> BoxFuture<'static, Result<Answer, Diagnostic>> {
    match query {
        BackupQuery::List { pool, location } => Box::pin(async move {
            let backups = Storage::open(&location)?.list(&pool).await?;
            Ok(Answer::Result(CommandResult::Backups(backups)))
        }),
        BackupQuery::Inspect(mut request) => {
            let holder = transfer::holder(state, &request.from);
            Box::pin(async move {
                request.from = storage::resolve(&request.from, &request.pool, now).await?;
                let identity = request.identity.as_deref();
                let archive =
                    transfer::open(&*transport, &request.from, identity, holder.as_ref()).await?;
                request.archive = Some(Box::new(archive.contents));
                Ok(Answer::Result(CommandResult::Inspected(request)))
            })
        }
    }
}

#[cfg(test)]
mod tests {
    use pooldeck_state::store::{Store, memory::MemoryStore};

    use super::*;

    #[test]
    fn withdrawn_command_is_not_completed() {
        let (store, now) = (Arc::new(MemoryStore::new().unwrap()), Timestamp::UNIX_EPOCH);
        let epoch = store.campaign("ops1").unwrap().unwrap();
        let command = Command::new("ops1@jump1".into(), now, CommandKind::Check(Vec::new()));
        let name = command.submit(&*store).unwrap();
        let mut state = CaptainState::new(store.clone(), epoch, now).unwrap();
        assert!(Command::withdraw(&*store, &name).unwrap());
        // The first attempt has a stale snapshot and the second a fresh one. Both must conflict.
        for _ in 0..2 {
            let done = state.complete(&name, CommandResult::Done(String::new()), Commit::default());
            assert!(matches!(done, Err(StoreError::Conflict(_))), "{done:?}");
        }
        assert_eq!(store.get(&name).unwrap(), None);
    }
}
