//! Executes VM commands, and drives each VM's record to its goal with at most one task per VM.
//!
//! A command only reads from Proxmox and writes the record. All changes in Proxmox follow from the
//! records, so a new captain continues where the previous one stopped.

use std::{collections::BTreeMap, sync::Arc};

use jiff::{SignedDuration, Timestamp};
use pooldeck_external::{
    proxmox::{
        ProxmoxApi, ProxmoxConnector,
        steps::{self, Progress},
    },
    ssh::Transport,
};
use pooldeck_model::{
    Diagnostic, ErrorKind, ServerName,
    host::{
        proxmox::{Catalog, ProxmoxLogin, ProxmoxSettings, ProxmoxStatus},
        vm::{Vm, VmCommand, VmConnection, VmPhase, VmRequest},
    },
};
use pooldeck_state::{
    rules::hold::JobKind,
    store::{
        Commit, StoreError,
        audit::AuditEntry,
        command::{Command, CommandResult},
        json, metadata,
        record::{cache_key, key},
    },
};
use tokio::time::timeout;

use crate::{cache_writer::CacheWriter, captain_state::CaptainState, jobs::JobHandle};

/// How often the nodes and templates are read from Proxmox.
const CATALOG_INTERVAL: SignedDuration = SignedDuration::from_mins(1);
/// Time limit for the cloning phase. A full clone copies the template's disks.
const CLONE_TIMEOUT: SignedDuration = SignedDuration::from_hours(1);
/// Time limit from the end of the clone until SSH works, and for each step of a deletion.
const START_TIMEOUT: SignedDuration = SignedDuration::from_mins(10);
/// Delay before a failed step of a creation is retried.
const RETRY_INTERVAL: SignedDuration = SignedDuration::from_secs(3);
/// Delay before a failed step of a deletion is retried. Retries never end, because success may need
/// an operator.
const DELETE_RETRY_INTERVAL: SignedDuration = SignedDuration::from_secs(30);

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
    /// Tells this VM from an earlier or later one with the same name.
    marker: String,
    phase: VmPhase,
    /// Start of the phase's time limit. It restarts with a new captain and after a hold.
    since: Timestamp,
    retry_at: Timestamp,
    step: Option<JobHandle<Progress>>,
}

impl Driver {
    fn new(vm: &Vm, now: Timestamp) -> Self {
        Self {
            marker: vm.marker.clone(),
            phase: vm.phase,
            since: now,
            retry_at: now,
            step: None,
        }
    }
}

/// The Proxmox tasks of one epoch.
pub struct VmControl {
    connector: Arc<dyn ProxmoxConnector>,
    transport: Arc<dyn Transport>,
    pub status: Option<ProxmoxStatus>,
    poll: Option<JobHandle<Catalog>>,
    /// When the last poll started, and with which settings.
    polled: Option<(Timestamp, ProxmoxLogin)>,
    /// The running queries, by the store key of their command.
    queries: BTreeMap<String, Option<JobHandle<Answer>>>,
    drivers: BTreeMap<ServerName, Driver>,
}

impl VmControl {
    pub fn new(connector: Arc<dyn ProxmoxConnector>, transport: Arc<dyn Transport>) -> Self {
        Self {
            connector,
            transport,
            status: None,
            poll: None,
            polled: None,
            queries: BTreeMap::new(),
            drivers: BTreeMap::new(),
        }
    }

    /// Stores the result of reading the catalog, and counts consecutive failures.
    fn record_catalog(&mut self, catalog: Result<Catalog, Diagnostic>, at: Timestamp) {
        let previous = self.status.as_ref().map_or(0, |status| status.failures);
        let failures = if catalog.is_ok() {
            0
        } else {
            previous.saturating_add(1)
        };
        self.status = Some(ProxmoxStatus {
            at,
            catalog,
            failures,
        });
    }

    /// Starts `work` with a new API client, so that a replaced token takes effect.
    fn start<R: Send + 'static, F: Future<Output = Result<R, Diagnostic>> + Send>(
        &self,
        state: &CaptainState,
        kind: JobKind,
        work: impl FnOnce(Box<dyn ProxmoxApi>, Arc<ProxmoxSettings>) -> F + Send + 'static,
    ) -> Option<JobHandle<R>> {
        let connector = Arc::clone(&self.connector);
        let settings = state.snapshot.proxmox().cloned();
        state.start_job(kind, async move {
            let settings = settings?;
            work(connector.connect(&settings.login)?, settings).await
        })
    }

    /// Executes a command, or starts the query that it needs. Called on every tick until it has a
    /// result.
    pub fn handle_command(
        &mut self,
        state: &mut CaptainState,
        cache: &mut CacheWriter,
        key: &str,
        command: &Command,
        request: &VmCommand,
        now: Timestamp,
    ) -> Result<(), StoreError> {
        // A deletion only changes the record, so it is accepted even while Proxmox is unreachable.
        let answer = if matches!(request, VmCommand::Delete { .. }) {
            Ok(None)
        } else {
            let Some(answer) = self.query(state, cache, key, request, now) else {
                return Ok(());
            };
            answer.map(Some)
        };

        // Admission follows the query, so that it sees the state at the time of the commit.
        let admitted = answer.and_then(|answer| {
            state.admit(command, now)?;
            Ok(answer)
        });

        // Another command took the VMID meanwhile. The next tick asks again.
        if let Ok(Some(Answer::Vacancy(_, vmid))) = &admitted
            && state.snapshot.vms.values().any(|vm| vm.vmid == *vmid)
        {
            return Ok(());
        }

        let mut commit = Commit::default();
        let result = match (admitted, request) {
            (Err(error), _) => Err(error),
            (Ok(Some(Answer::Vacancy(_, vmid))), VmCommand::Create(request)) => {
                create_vm(state, command, request, vmid, &mut commit, now)
            }
            (Ok(Some(Answer::Connection(marker, connection))), VmCommand::Reconnect(name)) => {
                reconnect_vm(state, name, &marker, connection, &mut commit)
            }
            (_, VmCommand::Delete { name, forget }) => {
                self.delete_vm(state, name, *forget, &mut commit, now)
            }
            _ => Ok("read the nodes and templates".to_owned()),
        };

        // The client reads the catalog as soon as it sees the result.
        cache.flush(state.store.as_ref())?;
        match result {
            Ok(message) => {
                // Conflict with a concurrent `pooldeck stop`.
                commit.depend_on(&state.snapshot, key::STOP);
                state.complete(key, CommandResult::Done(message), commit)
            }
            Err(error) => {
                // The attempt has pointed the transport at the address that the guest reported.
                if let VmCommand::Reconnect(name) = request
                    && let Some(stored) = state.snapshot.fleet.servers.get(name)
                {
                    self.transport.update_access(stored);
                }
                state.reject(key, error)
            }
        }
    }

    /// Starts the command's query if necessary. Returns `None` while it runs.
    fn query(
        &mut self,
        state: &mut CaptainState,
        cache: &mut CacheWriter,
        key: &str,
        request: &VmCommand,
        now: Timestamp,
    ) -> Option<Result<Answer, Diagnostic>> {
        let Some(job @ Some(_)) = self.queries.get_mut(key) else {
            let job = self.start_query(state, request);
            self.queries.insert(key.to_owned(), job);
            return None;
        };
        let answer = JobHandle::take(job)?;

        // Every query but a reconnect reads the catalog, which clients get from the heartbeat.
        let catalog = match &answer {
            Ok(Answer::Catalog(catalog) | Answer::Vacancy(catalog, _)) => Ok(catalog.clone()),
            Err(error) if !matches!(request, VmCommand::Reconnect(_)) => Err(error.clone()),
            _ => return Some(answer),
        };
        self.record_catalog(catalog, now);
        if let Some(heartbeat) = &mut state.snapshot.captain {
            heartbeat.proxmox.clone_from(&self.status);
            cache.heartbeat(heartbeat);
        }
        Some(answer)
    }

    /// Starts reading what the command needs: a VM's connection, or else the catalog and, to create
    /// a VM, a free VMID.
    fn start_query(&self, state: &CaptainState, request: &VmCommand) -> Option<JobHandle<Answer>> {
        let snapshot = &state.snapshot;
        if let VmCommand::Reconnect(name) = request {
            let vm = snapshot.vm(name).cloned();
            let transport = Arc::clone(&self.transport);
            return self.start(state, JobKind::ProxmoxQuery, |api, settings| async move {
                let vm = vm?;
                let connection = steps::reconnect(&*api, &*transport, &settings, &vm).await?;
                Ok(Answer::Connection(vm.marker, connection))
            });
        }

        let recorded = matches!(request, VmCommand::Create(_))
            .then(|| snapshot.vms.values().map(|vm| vm.vmid).collect());
        self.start(state, JobKind::ProxmoxQuery, |api, _| async move {
            let catalog = api.catalog().await?;
            Ok(match recorded {
                Some(recorded) => {
                    Answer::Vacancy(catalog, steps::free_vmid(&*api, &recorded).await?)
                }
                None => Answer::Catalog(catalog),
            })
        })
    }

    /// Adds to `commit` the VM's change to `Deleting` or, with `forget`, the removal of its record.
    /// Either takes the VM out of the fleet, so no later plan can select it.
    fn delete_vm(
        &mut self,
        state: &CaptainState,
        name: &ServerName,
        forget: bool,
        commit: &mut Commit,
        now: Timestamp,
    ) -> Result<String, Diagnostic> {
        let vm = state.snapshot.vm(name)?.clone();
        if forget {
            commit.put(&state.snapshot, key::vm(name), None);
            return Ok(format!("forgot {name}; VM {} was not changed", vm.vmid));
        }

        put_vm(state, &vm.enter(VmPhase::Deleting, now), commit)?;
        // Repeating the command retries a failed deletion at once.
        if let Some(driver) = self.drivers.get_mut(name) {
            driver.retry_at = now;
        }
        Ok(format!("deleting {name}"))
    }

    /// Polls the catalog, records the results of finished steps and starts the next ones.
    pub fn tick(
        &mut self,
        state: &mut CaptainState,
        cache: &mut CacheWriter,
        now: Timestamp,
    ) -> Result<(), StoreError> {
        let snapshot = &state.snapshot;
        self.queries.retain(|key, _| {
            let command = snapshot.commands.get(key);
            command.is_some_and(|command| command.result.is_none())
        });
        self.drivers.retain(|name, driver| {
            let vm = snapshot.vms.get(name);
            vm.is_some_and(|vm| vm.marker == driver.marker && vm.is_changing())
        });

        let Ok(settings) = snapshot.proxmox().cloned() else {
            self.status = None;
            self.polled = None;
            self.drivers.clear();
            return Ok(());
        };

        let changing: Vec<Vm> = snapshot
            .vms
            .values()
            .filter(|vm| vm.is_changing())
            .cloned()
            .collect();
        self.poll_catalog(state, &settings, now);
        for vm in &changing {
            self.drive_vm(state, cache, vm, now)?;
        }
        Ok(())
    }

    /// Collects the last poll, and starts another one if that is due or the login has changed.
    fn poll_catalog(
        &mut self,
        state: &CaptainState,
        settings: &Arc<ProxmoxSettings>,
        now: Timestamp,
    ) {
        if let Some(catalog) = JobHandle::take(&mut self.poll) {
            self.record_catalog(catalog, now);
        }

        let is_recent = self.polled.as_ref().is_some_and(|(at, login)| {
            *login == settings.login && now.duration_since(*at).abs() < CATALOG_INTERVAL
        });
        if !is_recent {
            let work = |api: Box<dyn ProxmoxApi>, _| async move { api.catalog().await };
            self.poll = self.start(state, JobKind::ProxmoxQuery, work);
            self.polled = Some((now, settings.login.clone()));
        }
    }

    /// Records the result of the VM's step if it has finished, or starts the next step when due.
    fn drive_vm(
        &mut self,
        state: &mut CaptainState,
        cache: &mut CacheWriter,
        vm: &Vm,
        now: Timestamp,
    ) -> Result<(), StoreError> {
        let name = &vm.spec.name;
        let kind = if vm.is_automatic() && vm.is_being_created() {
            JobKind::AutomaticVmStep
        } else {
            JobKind::VmStep
        };
        let is_held = state.conditions().hold(kind).is_some();

        let driver = self
            .drivers
            .entry(name.clone())
            .or_insert_with(|| Driver::new(vm, now));
        // A hold must not make the VM time out.
        if is_held {
            driver.since = now;
        }

        if driver.step.is_some() {
            let Some(result) = JobHandle::take(&mut driver.step) else {
                return Ok(());
            };
            // If the phase differs, a deletion was requested during the step; discard its result.
            if driver.phase == vm.phase {
                driver.retry_at = match (&result, vm.phase) {
                    (Ok(_), _) => now,
                    (Err(_), VmPhase::Deleting) => now + DELETE_RETRY_INTERVAL,
                    (Err(_), _) => now + RETRY_INTERVAL,
                };
                let elapsed = now.duration_since(driver.since);
                return record_step(
                    state,
                    cache,
                    vm,
                    with_deadline(vm.phase, result, elapsed),
                    now,
                );
            }
        }

        // The time limit restarts with each phase, and if the clock went backwards.
        if driver.phase != vm.phase || now < driver.since {
            *driver = Driver::new(vm, now);
        }
        if is_held || now < driver.retry_at {
            return Ok(());
        }

        // Proxmox does not check epochs, so a deposed captain must find out by itself.
        state.renew_lease()?;
        let record = vm.clone();
        let transport = Arc::clone(&self.transport);
        let step = self.start(state, kind, |api, settings| async move {
            let limit = time_limit(record.phase);
            let step = steps::advance(&*api, &*transport, &settings, &record);
            timeout(limit.unsigned_abs(), step).await.map_err(|_| {
                Diagnostic::new(
                    ErrorKind::Timeout,
                    format!("Proxmox did not finish within {limit:#}"),
                )
            })?
        });
        if let Some(driver) = self.drivers.get_mut(name) {
            driver.step = step;
        }
        Ok(())
    }
}

/// Adds the record of a new VM in the `Cloning` phase to `commit`, and returns a message for
/// the client.
fn create_vm(
    state: &CaptainState,
    command: &Command,
    request: &VmRequest,
    vmid: u32,
    commit: &mut Commit,
    now: Timestamp,
) -> Result<String, Diagnostic> {
    let snapshot = &state.snapshot;
    let spec = snapshot.plan_vm(request)?;
    let message = format!("creating {} as VM {vmid} on {}", spec.name, spec.node);

    let fleet = &snapshot.fleet.id;
    let millis = now.as_millisecond();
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
    put_vm(state, &vm, commit)?;
    Ok(message)
}

/// Adds the VM's new address and host key to `commit`. Fails if the VM is no longer the ready
/// one with `marker`, or if another server has its name or address.
fn reconnect_vm(
    state: &CaptainState,
    name: &ServerName,
    marker: &str,
    connection: VmConnection,
    commit: &mut Commit,
) -> Result<String, Diagnostic> {
    let snapshot = &state.snapshot;
    let address = connection.address;
    let vm = snapshot.vm(name)?;

    let is_ready = vm.marker == marker && vm.phase == VmPhase::Ready;
    let mut obstacle = snapshot.vm_collision(name, Some(address));
    if obstacle.is_none() && !is_ready {
        obstacle = Some("it is not ready".to_owned());
    }
    if let Some(obstacle) = obstacle {
        let message = format!("cannot reconnect to {name}: {obstacle}");
        return Err(Diagnostic::new(ErrorKind::Conflict, message));
    }

    let vm = Vm {
        connection: Some(connection),
        ..vm.clone()
    };
    put_vm(state, &vm, commit)?;
    Ok(format!("{name} is at {address}, and SSH works"))
}

fn put_vm(state: &CaptainState, vm: &Vm, commit: &mut Commit) -> Result<(), StoreError> {
    let key = key::vm(&vm.spec.name);
    commit.put(&state.snapshot, key, Some(json(vm)?));
    Ok(())
}

/// Commits the result of a step to the VM's record. If the commit conflicts, the result is lost
/// and the step is repeated.
fn record_step(
    state: &mut CaptainState,
    cache: &mut CacheWriter,
    vm: &Vm,
    result: Result<Progress, Diagnostic>,
    now: Timestamp,
) -> Result<(), StoreError> {
    let name = &vm.spec.name;
    let mut commit = Commit::default();
    let next = match result {
        Ok(Progress::Cloned) => vm.enter(VmPhase::Starting, now),
        Ok(Progress::Failed(error)) => failed_vm(vm, error, now),
        Ok(Progress::Ready(connection)) => {
            let snapshot = &state.snapshot;
            if let Some(collision) = snapshot.vm_collision(name, Some(connection.address)) {
                failed_vm(vm, Diagnostic::new(ErrorKind::Conflict, collision), now)
            } else {
                clear_server(state, cache, name, &mut commit);
                Vm {
                    connection: Some(connection),
                    ..vm.enter(VmPhase::Ready, now)
                }
            }
        }
        Ok(Progress::Gone) => {
            clear_server(state, cache, name, &mut commit);
            commit.put(&state.snapshot, key::vm(name), None);
            return state.commit(commit);
        }
        // The phase stays the same, so its step runs again.
        Ok(Progress::Continue) | Err(_) => Vm {
            error: result.err(),
            ..vm.clone()
        },
    };

    if next == *vm {
        return Ok(());
    }

    // The creation has ended. Its command completed earlier, so the outcome is audited separately.
    if !next.is_changing() {
        let error = next.error.as_ref().map(Diagnostic::summary);
        let action = format!("add VM {} to the fleet as {name}", vm.vmid);
        AuditEntry::new(&vm.by, now, action, error.as_deref())
            .about(None, Some(&vm.spec.name))
            .add_to(&mut commit, &format!("{:015}-{name}", now.as_millisecond()))?;
    }
    put_vm(state, &next, &mut commit)?;
    state.commit(commit)
}

fn failed_vm(vm: &Vm, error: Diagnostic, now: Timestamp) -> Vm {
    Vm {
        error: Some(error),
        ..vm.enter(VmPhase::Failed, now)
    }
}

/// Removes what is known about the last machine with this name, such as its machine ID.
fn clear_server(
    state: &mut CaptainState,
    cache: &mut CacheWriter,
    name: &ServerName,
    commit: &mut Commit,
) {
    let snapshot = &mut state.snapshot;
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
    cache.extend([(cache_key::server(name), None)]);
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
        // A step that ends the phase counts even if it is late.
        Ok(_) => return result,
    }))
}
