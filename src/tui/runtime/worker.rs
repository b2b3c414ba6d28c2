//! Background thread for planning, submitting commands and writing inventory fragments.

use std::{
    collections::BTreeSet,
    panic::{AssertUnwindSafe, catch_unwind},
    path::PathBuf,
    sync::{
        Arc, Condvar, Mutex, PoisonError,
        mpsc::{Sender, channel},
    },
    thread,
    time::Duration,
};

use jiff::Timestamp;

use super::{UiEvent, enable_servers};
use crate::{
    client,
    inventory::enable::generate,
    model::ServerName,
    plan::Request,
    status::FleetStatus,
    store::{Store, command::Command},
    tui::{
        Msg,
        effect::{ConfirmedCommand, ConfirmedFragment},
    },
};

/// Counts writes that must finish before the process exits.
#[derive(Debug, Clone, Default)]
pub struct PendingWrites(Arc<(Mutex<usize>, Condvar)>);

impl PendingWrites {
    /// Blocks until no write is pending or `timeout` elapses.
    pub fn wait(&self, timeout: Duration) {
        let (count, changed) = &*self.0;
        let guard = count.lock().unwrap_or_else(PoisonError::into_inner);
        drop(changed.wait_timeout_while(guard, timeout, |count| *count > 0));
    }

    fn add(&self, delta: isize) {
        let (count, changed) = &*self.0;
        let mut count = count.lock().unwrap_or_else(PoisonError::into_inner);
        *count = count.saturating_add_signed(delta);
        changed.notify_all();
    }
}

/// A task for the worker.
pub enum WorkerJob {
    /// Plan a request. The ticket number matches the result to its dialog.
    Plan(u64, Box<Request>, Arc<FleetStatus>),
    /// Submit a command, stamped with the time of its confirmation.
    Submit(ConfirmedCommand, Timestamp),
    /// Withdraw the queued command with this key.
    Withdraw(String),
    /// Preview the fragment that enables these servers in the inventory at this path.
    Compose(PathBuf, BTreeSet<ServerName>),
    /// Write a previewed fragment.
    Write(PathBuf, ConfirmedFragment),
}

impl WorkerJob {
    const fn is_write(&self) -> bool {
        matches!(self, Self::Submit(..) | Self::Withdraw(_) | Self::Write(..))
    }
}

/// Handle to the worker thread, which exits when this is dropped.
pub struct Worker {
    jobs: Sender<WorkerJob>,
    pending: PendingWrites,
}

impl Worker {
    pub fn start(
        store: Arc<dyn Store>,
        operator: String,
        now: fn() -> Timestamp,
        pending: PendingWrites,
        events: Sender<UiEvent>,
    ) -> std::io::Result<Self> {
        let (work, queue) = channel();
        let done = pending.clone();
        thread::Builder::new()
            .name("tui-work".to_owned())
            .spawn(move || {
                for work in queue {
                    let msg = match work {
                        WorkerJob::Plan(ticket, request, status) => Msg::Planned {
                            ticket,
                            plan: catch_panic(|| {
                                client::preview(&status.snapshot, &request, now())
                                    .map(Box::new)
                                    .map_err(|error| error.to_string())
                            }),
                        },
                        WorkerJob::Submit(confirmed, at) => {
                            let result = catch_panic(|| {
                                client::enqueue(&*store, confirmed.what().clone(), &operator, at)
                                    .map_err(|error| error.to_string())
                            });
                            done.add(-1);
                            Msg::Submitted(result)
                        }
                        WorkerJob::Withdraw(key) => {
                            let withdrawn = catch_panic(|| {
                                Command::withdraw(&*store, &key).map_err(|error| error.to_string())
                            });
                            done.add(-1);
                            Msg::Withdrawn(withdrawn)
                        }
                        WorkerJob::Compose(path, names) => {
                            let lines = catch_panic(|| {
                                generate(&path, &names)
                                    .map(Box::new)
                                    .map_err(|error| error.to_string())
                            });
                            Msg::Composed(names, lines)
                        }
                        WorkerJob::Write(path, fragment) => {
                            let written = catch_panic(|| {
                                enable_servers::write(&path, &fragment)
                                    .map_err(|error| error.to_string())
                            });
                            done.add(-1);
                            Msg::Written(written.map(Box::new))
                        }
                    };
                    if events.send(UiEvent::Msg(msg)).is_err() {
                        return;
                    }
                }
            })?;
        Ok(Self {
            jobs: work,
            pending,
        })
    }

    pub fn enqueue(&self, work: WorkerJob) {
        let is_write = work.is_write();
        if is_write {
            self.pending.add(1);
        }
        if self.jobs.send(work).is_err() && is_write {
            self.pending.add(-1);
        }
    }
}

/// Turns a panic into an error, so that later jobs still run.
fn catch_panic<T>(work: impl FnOnce() -> Result<T, String>) -> Result<T, String> {
    catch_unwind(AssertUnwindSafe(work))
        .unwrap_or_else(|_| Err("internal error; check the run list before retrying".to_owned()))
}
