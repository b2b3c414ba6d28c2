//! Executes VM commands, and drives each VM's record to its goal with at most one task per VM.
//!
//! A command only reads from Proxmox and writes the record. All changes in Proxmox follow from the
//! records, so a new captain continues where the previous one stopped.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use futures::FutureExt;
use jiff::{SignedDuration, Timestamp};
use tokio::time::timeout;
use tokio_util::task::AbortOnDropHandle;

use super::{
    commands::{complete, put_result},
    controller::Controller,
};
use crate::{
    k8s::ClusterApi,
    model::{
        Diagnostic, ErrorKind, ServerName,
        proxmox::{Catalog, ProxmoxLogin, ProxmoxSettings, ProxmoxStatus},
        vm::{Vm, VmCommand, VmConnection, VmPhase, VmRequest},
    },
    proxmox::{
        ProxmoxApi,
        steps::{self, Progress},
    },
    ssh::Transport,
    store::{
        Commit, StoreError,
        audit::AuditEntry,
        command::{Command, CommandResult},
        json, metadata,
        record::{cache_key, key},
    },
};

/// How often the nodes and templates are read from Proxmox.
const CATALOG_INTERVAL: SignedDuration = SignedDuration::from_mins(1);
/// Time limit for a catalog poll or a command's query. It expires before the command's client stops
/// waiting.
const QUERY_TIMEOUT: Duration = Duration::from_secs(35);
/// Time limit for the cloning phase. A full clone copies the template's disks.
const CLONE_TIMEOUT: SignedDuration = SignedDuration::from_hours(1);
/// Time limit from the end of the clone until SSH works, and for each step of a deletion.
const START_TIMEOUT: SignedDuration = SignedDuration::from_mins(10);
/// Delay before a failed step of a creation is retried.
const RETRY_INTERVAL: SignedDuration = SignedDuration::from_secs(3);
/// Delay before a failed step of a deletion is retried. Retries never end, because success may need
/// an operator.
const DELETE_RETRY_INTERVAL: SignedDuration = SignedDuration::from_secs(30);

type Task<T> = AbortOnDropHandle<Result<T, Diagnostic>>;

/// What a command has read from Proxmox.
enum Answer {
    Catalog(Catalog),
    /// The catalog and a free VMID.
    Vacancy(Catalog, u32),
    /// The result of a reconnect: the ownership marker from the VM's Proxmox description, and the
    /// IP address and host key with which an SSH login succeeded.
    Connection(String, VmConnection),
}

/// This captain's work on one phase of one VM.
struct Driver {
    marker: String,
    phase: VmPhase,
    /// Start of the phase's time limit. It restarts with a new captain and after an emergency stop.
    since: Timestamp,
    retry_at: Timestamp,
    step: Option<Task<Progress>>,
}

/// The Proxmox tasks of one epoch.
#[derive(Default)]
pub struct VmControl {
    pub status: Option<ProxmoxStatus>,
    poll: Option<Task<Catalog>>,
    /// When the last poll started, and with which settings.
    polled: Option<(Timestamp, ProxmoxLogin)>,
    /// The running queries, by the store key of their command.
    queries: BTreeMap<String, Task<Answer>>,
    drivers: BTreeMap<ServerName, Driver>,
}

impl VmControl {
    /// Returns whether a Proxmox request for the command stored under `command_key` is in progress,
    /// or has finished but its result has not been processed.
    pub fn has_taken(&self, command_key: &str) -> bool {
        self.queries.contains_key(command_key)
    }

    fn record_catalog(&mut self, catalog: Result<Catalog, Diagnostic>, at: Timestamp) {
        let previous = self.status.as_ref().map_or(0, |it| it.failures);
        let failures = catalog.as_ref().map_or(previous.saturating_add(1), |_| 0);
        self.status = Some(ProxmoxStatus {
            at,
            catalog,
            failures,
        });
    }
}

/// Returns the task's result, or `None` while it runs. After a result, the task must not be polled
/// again.
fn result_of<T>(task: &mut Task<T>) -> Option<Result<T, Diagnostic>> {
    Some(task.now_or_never()?.unwrap_or_else(|error| {
        Err(Diagnostic::new(ErrorKind::Internal, "a Proxmox task failed").with_cause(error))
    }))
}

impl<T: Transport, C: ClusterApi> Controller<T, C> {
    /// Spawns `work`, which fails with `Timeout` after `limit`. Each task gets a new API client, so
    /// that a replaced token takes effect.
    fn spawn_proxmox_task<R: Send + 'static, F>(
        &self,
        settings: &Arc<ProxmoxSettings>,
        limit: Duration,
        work: impl FnOnce(Box<dyn ProxmoxApi>, Arc<ProxmoxSettings>) -> F + Send + 'static,
    ) -> Task<R>
    where
        F: Future<Output = Result<R, Diagnostic>> + Send,
    {
        let (connector, settings) = (Arc::clone(&self.options.proxmox), Arc::clone(settings));
        AbortOnDropHandle::new(tokio::spawn(async move {
            let api = connector.connect(&settings.login)?;
            timeout(limit, work(api, settings)).await.map_err(|_| {
                let message = format!("Proxmox did not finish within {}s", limit.as_secs());
                Diagnostic::new(ErrorKind::Timeout, message)
            })?
        }))
    }

    /// Executes a command, or starts the query that it needs. Called on every tick until it has a
    /// result.
    pub(super) fn handle_vm_command(
        &mut self,
        (key, command): (&str, &Command),
        request: &VmCommand,
        now: Timestamp,
    ) -> Result<(), StoreError> {
        let mut commit = Commit::default();
        let result = if let VmCommand::Delete {
            name,
            forget,
            typed,
        } = request
        {
            self.delete_vm(name, *forget, typed.as_deref(), &mut commit, now)
        } else {
            let Some(answer) = self.query(key, request, now).transpose() else {
                return Ok(());
            };
            let recorded = |vmid| self.state.snapshot.vms.values().any(|it| it.vmid == vmid);
            match (answer, request) {
                (Err(error), _) => Err(error),
                // Another command took the VMID meanwhile. The next tick asks again.
                (Ok(Answer::Vacancy(_, vmid)), _) if recorded(vmid) => return Ok(()),
                (Ok(Answer::Vacancy(_, vmid)), VmCommand::Create(request)) => {
                    self.create_vm(command, request, vmid, &mut commit, now)
                }
                (Ok(Answer::Connection(marker, connection)), VmCommand::Reconnect(name)) => {
                    self.reconnect_vm(name, &marker, connection, &mut commit)
                }
                _ => Ok("read the nodes and templates".to_owned()),
            }
        };
        // The client reads the catalog as soon as it sees the result.
        self.cache.flush(self.state.store.as_ref())?;
        match result {
            Ok(message) => {
                let snapshot = &self.state.snapshot;
                // Conflict with a concurrent `pooldeck stop`.
                let stop = snapshot.revisions.get(key::STOP).copied().unwrap_or(0);
                commit.reads.insert(key::STOP.to_owned(), stop);
                let result = CommandResult::Done(message);
                put_result(&self.state, &mut commit, key, command, result)?;
                self.state.commit(commit)
            }
            Err(error) => {
                // The attempt has pointed the transport at the address that the guest reported.
                if let VmCommand::Reconnect(name) = request
                    && let Some(stored) = self.state.snapshot.fleet.servers.get(name)
                {
                    self.transport.update_access(stored);
                }
                complete(
                    &mut self.state,
                    key,
                    command,
                    CommandResult::Rejected(error),
                )
            }
        }
    }

    /// Starts the command's query if necessary. Returns `None` while it runs.
    fn query(
        &mut self,
        key: &str,
        request: &VmCommand,
        now: Timestamp,
    ) -> Result<Option<Answer>, Diagnostic> {
        let Some(task) = self.vms.queries.get_mut(key) else {
            let task = self.start_query(request)?;
            self.vms.queries.insert(key.to_owned(), task);
            return Ok(None);
        };
        let Some(answer) = result_of(task) else {
            return Ok(None);
        };
        self.vms.queries.remove(key);
        let catalog = match &answer {
            Ok(Answer::Catalog(catalog) | Answer::Vacancy(catalog, _)) => Ok(catalog.clone()),
            Err(error) if !matches!(request, VmCommand::Reconnect(_)) => Err(error.clone()),
            _ => return answer.map(Some),
        };
        self.vms.record_catalog(catalog, now);
        let heartbeat = self.heartbeat(now);
        self.cache.heartbeat(&heartbeat);
        self.state.snapshot.captain = Some(heartbeat);
        answer.map(Some)
    }

    fn start_query(&self, request: &VmCommand) -> Result<Task<Answer>, Diagnostic> {
        let snapshot = &self.state.snapshot;
        let settings = snapshot.proxmox()?;
        if let VmCommand::Reconnect(name) = request {
            let (vm, transport) = (snapshot.vm(name)?.clone(), Arc::clone(&self.transport));
            let work = |api: Box<dyn ProxmoxApi>, settings: Arc<ProxmoxSettings>| async move {
                let connection = steps::reconnect(&*api, &*transport, &settings, &vm).await?;
                Ok(Answer::Connection(vm.marker, connection))
            };
            return Ok(self.spawn_proxmox_task(settings, QUERY_TIMEOUT, work));
        }
        let recorded = matches!(request, VmCommand::Create(_))
            .then(|| snapshot.vms.values().map(|it| it.vmid).collect());
        let work = |api: Box<dyn ProxmoxApi>, _| async move {
            let catalog = api.catalog().await?;
            Ok(match recorded {
                Some(it) => Answer::Vacancy(catalog, steps::free_vmid(&*api, &it).await?),
                None => Answer::Catalog(catalog),
            })
        };
        Ok(self.spawn_proxmox_task(settings, QUERY_TIMEOUT, work))
    }

    /// Adds the record of a new VM in the `Cloning` phase to `commit`, and returns a message for
    /// the client.
    fn create_vm(
        &mut self,
        command: &Command,
        request: &VmRequest,
        vmid: u32,
        commit: &mut Commit,
        now: Timestamp,
    ) -> Result<String, Diagnostic> {
        if let Some(reason) = self.obsolete_action(command, now) {
            return Err(reason);
        }
        let snapshot = &self.state.snapshot;
        snapshot.require_vm_changes()?;
        let spec = snapshot.plan_vm(request)?;
        let message = format!("creating {} as VM {vmid} on {}", spec.name, spec.node);
        let (fleet, millis) = (&snapshot.fleet.id, now.as_millisecond());
        let vm = Vm {
            spec,
            vmid,
            marker: format!("pooldeck-{fleet}-{vmid}-{millis}"),
            by: command.by.clone(),
            pool: request.pool.clone(),
            created_at: now,
            phase: VmPhase::Cloning,
            since: now,
            error: None,
            connection: None,
        };
        self.put_vm(&vm, commit)?;
        Ok(message)
    }

    /// Adds the VM's new address and host key to `commit`. Fails if the VM is no longer the ready
    /// one with `marker`, or if another server has its name or address.
    fn reconnect_vm(
        &self,
        name: &ServerName,
        marker: &str,
        connection: VmConnection,
        commit: &mut Commit,
    ) -> Result<String, Diagnostic> {
        let (snapshot, address) = (&self.state.snapshot, connection.address);
        let vm = snapshot.vm(name)?;
        let is_ready = vm.marker == marker && vm.phase == VmPhase::Ready;
        let obstacle = snapshot.vm_collision(name, Some(address));
        if let Some(obstacle) = obstacle.or((!is_ready).then(|| "it is not ready".to_owned())) {
            let message = format!("cannot reconnect to {name}: {obstacle}");
            return Err(Diagnostic::new(ErrorKind::Conflict, message));
        }
        let vm = Vm {
            connection: Some(connection),
            ..vm.clone()
        };
        self.put_vm(&vm, commit)?;
        Ok(format!("{name} is at {address}, and SSH works"))
    }

    /// Adds to `commit` the VM's change to `Deleting` or, with `forget`, the removal of its record.
    /// Either takes the VM out of the fleet, so no later plan can select it. `typed` must be the
    /// VM's name.
    fn delete_vm(
        &mut self,
        name: &ServerName,
        forget: bool,
        typed: Option<&str>,
        commit: &mut Commit,
        now: Timestamp,
    ) -> Result<String, Diagnostic> {
        let vm = self.state.snapshot.deletable_vm(name, forget)?.clone();
        if typed != Some(name.as_str()) {
            let message = format!("typed confirmation required to delete {name}");
            return Err(Diagnostic::new(ErrorKind::FailedPrecondition, message)
                .with_hint(format!("pass `--confirm {name}`")));
        }
        if forget {
            commit.put(&self.state.snapshot, key::vm(name), None);
            return Ok(format!("forgot {name}; VM {} was not changed", vm.vmid));
        }
        self.put_vm(&vm.enter(VmPhase::Deleting, now), commit)?;
        if let Some(driver) = self.vms.drivers.get_mut(name) {
            driver.retry_at = now;
        }
        Ok(format!("deleting {name}"))
    }

    fn put_vm(&self, vm: &Vm, commit: &mut Commit) -> Result<(), StoreError> {
        let key = key::vm(&vm.spec.name);
        commit.put(&self.state.snapshot, key, Some(json(vm)?));
        Ok(())
    }

    /// Polls the catalog, records the results of finished steps and starts the next ones.
    pub(super) fn drive_vms(&mut self, now: Timestamp) -> Result<(), StoreError> {
        let snapshot = &self.state.snapshot;
        let is_pending =
            |key: &String| (snapshot.commands.get(key)).is_some_and(|it| it.result.is_none());
        self.vms.queries.retain(|key, _| is_pending(key));
        self.vms.drivers.retain(|name, driver| {
            let vm = snapshot.vms.get(name);
            vm.is_some_and(|it| it.marker == driver.marker && it.is_changing())
        });
        let Ok(settings) = snapshot.proxmox().cloned() else {
            (self.vms.status, self.vms.polled) = (None, None);
            self.vms.drivers.clear();
            return Ok(());
        };
        let changing = snapshot.vms.values().filter(|it| it.is_changing());
        let changing: Vec<Vm> = changing.cloned().collect();
        self.poll_catalog(&settings, now);
        changing
            .iter()
            .try_for_each(|vm| self.drive_vm(&settings, vm, now))
    }

    fn poll_catalog(&mut self, settings: &Arc<ProxmoxSettings>, now: Timestamp) {
        if let Some(catalog) = self.vms.poll.as_mut().and_then(result_of) {
            self.vms.poll = None;
            self.vms.record_catalog(catalog, now);
        }
        let is_recent = self.vms.polled.as_ref().is_some_and(|(at, login)| {
            *login == settings.login && now.duration_since(*at).abs() < CATALOG_INTERVAL
        });
        if !is_recent {
            let work = |api: Box<dyn ProxmoxApi>, _| async move { api.catalog().await };
            self.vms.poll = Some(self.spawn_proxmox_task(settings, QUERY_TIMEOUT, work));
            self.vms.polled = Some((now, settings.login.clone()));
        }
    }

    /// Records the result of the VM's step if it has finished, or starts the next step when due.
    fn drive_vm(
        &mut self,
        settings: &Arc<ProxmoxSettings>,
        vm: &Vm,
        now: Timestamp,
    ) -> Result<(), StoreError> {
        let name = &vm.spec.name;
        // As for runs, a plain stop halts only what automation has started.
        let stop = self.state.snapshot.stop.as_ref();
        let is_stopped =
            stop.is_some_and(|it| it.all || vm.is_automatic() && vm.is_being_created());
        let fresh = || Driver {
            marker: vm.marker.clone(),
            phase: vm.phase,
            since: now,
            retry_at: now,
            step: None,
        };
        let driver = self.vms.drivers.entry(name.clone()).or_insert_with(fresh);
        if let Some(step) = &mut driver.step {
            let Some(result) = result_of(step) else {
                return Ok(());
            };
            driver.step = None;
            // If the phase differs, a deletion was requested during the step; discard its result.
            if driver.phase == vm.phase {
                driver.retry_at = match (&result, vm.phase) {
                    (Ok(_), _) => now,
                    (Err(_), VmPhase::Deleting) => now + DELETE_RETRY_INTERVAL,
                    (Err(_), _) => now + RETRY_INTERVAL,
                };
                let elapsed = now.duration_since(driver.since);
                return self.record_step(vm, with_deadline(vm.phase, result, elapsed), now);
            }
        }
        if driver.phase != vm.phase || is_stopped || now < driver.since {
            *driver = fresh();
        }
        if is_stopped || now < driver.retry_at {
            return Ok(());
        }
        // Proxmox does not check epochs, so a deposed captain must find out by itself.
        self.renew_lease()?;
        let (record, transport) = (vm.clone(), Arc::clone(&self.transport));
        let work = |api: Box<dyn ProxmoxApi>, settings: Arc<ProxmoxSettings>| async move {
            steps::advance(&*api, &*transport, &settings, &record).await
        };
        let step = self.spawn_proxmox_task(settings, time_limit(vm.phase).unsigned_abs(), work);
        if let Some(driver) = self.vms.drivers.get_mut(name) {
            driver.step = Some(step);
        }
        Ok(())
    }

    /// Commits the result of a step to the VM's record. If the commit conflicts, the result is lost
    /// and the step is repeated.
    fn record_step(
        &mut self,
        vm: &Vm,
        result: Result<Progress, Diagnostic>,
        now: Timestamp,
    ) -> Result<(), StoreError> {
        let name = &vm.spec.name;
        let failed = |error| Vm {
            error: Some(error),
            ..vm.enter(VmPhase::Failed, now)
        };
        let mut commit = Commit::default();
        let next = match result {
            Ok(Progress::Cloned) => vm.enter(VmPhase::Starting, now),
            Ok(Progress::Failed(error)) => failed(error),
            Ok(Progress::Ready(connection)) => {
                let snapshot = &self.state.snapshot;
                if let Some(collision) = snapshot.vm_collision(name, Some(connection.address)) {
                    failed(Diagnostic::new(ErrorKind::Conflict, collision))
                } else {
                    self.clear_server(name, &mut commit);
                    Vm {
                        connection: Some(connection),
                        ..vm.enter(VmPhase::Ready, now)
                    }
                }
            }
            Ok(Progress::Gone) => {
                self.clear_server(name, &mut commit);
                commit.put(&self.state.snapshot, key::vm(name), None);
                return self.state.commit(commit);
            }
            Ok(Progress::Continue) | Err(_) => Vm {
                error: result.err(),
                ..vm.clone()
            },
        };
        if next == *vm {
            return Ok(());
        }
        if !next.is_changing() {
            let error = next.error.as_ref().map(Diagnostic::summary);
            let action = format!("add VM {} to the fleet as {name}", vm.vmid);
            AuditEntry::new(&vm.by, now, action, error.as_deref())
                .add_to(&mut commit, &format!("{:015}-{name}", now.as_millisecond()))?;
        }
        self.put_vm(&next, &mut commit)?;
        self.state.commit(commit)
    }

    /// Removes what is known about the last machine with this name, such as its machine ID.
    fn clear_server(&mut self, name: &ServerName, commit: &mut Commit) {
        let snapshot = &mut self.state.snapshot;
        let fleet = &snapshot.fleet;
        // The inventory may have listed a server of this name in the meantime.
        if snapshot.inventory.servers.contains_key(name)
            || fleet.busy.contains_key(name)
            || fleet.pool_of(name).is_some()
        {
            return;
        }
        for key in [
            key::server(name),
            metadata::quarantine_key(name),
            metadata::maintenance_key(name),
        ] {
            commit.put(snapshot, key, None);
        }
        snapshot.observed.servers.remove(name);
        self.cache.extend([(cache_key::server(name), None)]);
    }
}

const fn time_limit(phase: VmPhase) -> SignedDuration {
    match phase {
        VmPhase::Cloning => CLONE_TIMEOUT,
        _ => START_TIMEOUT,
    }
}

/// Fails a creation whose phase has not ended in time.
fn with_deadline(
    phase: VmPhase,
    result: Result<Progress, Diagnostic>,
    elapsed: SignedDuration,
) -> Result<Progress, Diagnostic> {
    let limit = time_limit(phase);
    if phase == VmPhase::Deleting || elapsed < limit {
        return result;
    }
    let message = format!("still {phase} after {limit:#}");
    Ok(Progress::Failed(match result {
        Ok(Progress::Continue) => Diagnostic::new(ErrorKind::Timeout, message),
        Err(error) => Diagnostic {
            kind: ErrorKind::Timeout,
            ..error.context(message)
        },
        Ok(_) => return result,
    }))
}
