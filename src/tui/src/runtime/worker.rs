//! The background thread that plans, submits commands and writes files.

use std::{
    panic::{AssertUnwindSafe, catch_unwind},
    sync::{
        Arc, Condvar, Mutex, PoisonError,
        mpsc::{Sender, channel},
    },
    thread,
    time::Duration,
};

use pooldeck_model::{Diagnostic, ErrorKind};

use super::UiEvent;
use crate::Msg;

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

/// Lowers the calling thread's priority, so that it does not delay keyboard input when all cores are busy.
///
/// On Linux, each thread has its own nice value; see setpriority(2).
pub fn yield_to_input() {
    const NICE_INCREMENT: i32 = 5;
    rustix::process::nice(NICE_INCREMENT).ok();
}

/// Runs jobs in order. The thread exits when this is dropped.
pub struct Worker {
    jobs: Sender<Box<dyn FnOnce() -> Msg + Send>>,
    pub pending: PendingWrites,
}

impl Worker {
    pub fn start(events: Sender<UiEvent>) -> std::io::Result<Self> {
        let (jobs, queue) = channel::<Box<dyn FnOnce() -> Msg + Send>>();
        thread::Builder::new()
            .name("tui-worker".to_owned())
            .spawn(move || {
                yield_to_input();
                for job in queue {
                    drop(events.send(UiEvent::Msg(job())));
                }
            })?;

        Ok(Self {
            jobs,
            pending: PendingWrites::default(),
        })
    }

    /// Runs `job` and sends its result as a message. A panic becomes an error.
    pub fn run<T>(
        &self,
        message: impl FnOnce(Result<T, Diagnostic>) -> Msg + Send + 'static,
        job: impl FnOnce() -> Result<T, Diagnostic> + Send + 'static,
    ) {
        drop(self.jobs.send(Box::new(|| {
            let result = catch_unwind(AssertUnwindSafe(job)).unwrap_or_else(|_| {
                Err(Diagnostic::new(ErrorKind::Internal, "internal error")
                    .with_hint("check the run list before retrying"))
            });
            message(result)
        })));
    }

    /// Like [`Self::run`], for a job that the process must wait for before it exits.
    pub fn write<T: 'static>(
        &self,
        message: fn(Result<T, Diagnostic>) -> Msg,
        job: impl FnOnce() -> Result<T, Diagnostic> + Send + 'static,
    ) {
        let pending = self.pending.clone();
        pending.add(1);

        // The count is lowered outside `job`, so that this also happens after a panic.
        let finish = move |result| {
            pending.add(-1);
            message(result)
        };
        self.run(finish, job);
    }
}
