//! Spawns ssh processes that exit when pooldeck does.
//!
//! `PR_SET_PDEATHSIG` fires when the parent *thread* exits, so all of them are spawned from one
//! long-lived thread.

use std::{
    io,
    panic::{AssertUnwindSafe, catch_unwind},
    sync::{OnceLock, mpsc},
    thread,
};

use rustix::process::{Resource, Signal, getrlimit, set_parent_process_death_signal, setrlimit};
use tokio::{
    process::{Child, Command},
    runtime::Handle,
    sync::oneshot,
};

struct SpawnRequest {
    command: Command,
    runtime: Handle,
    reply: oneshot::Sender<io::Result<Child>>,
}

/// Spawns `command`. The child is killed when it is dropped or this process dies.
pub(super) async fn spawn(mut command: Command) -> io::Result<Child> {
    static SPAWNER: OnceLock<mpsc::Sender<SpawnRequest>> = OnceLock::new();

    command.kill_on_drop(true);
    kill_on_parent_exit(&mut command);
    let (reply, response) = oneshot::channel();
    let request = SpawnRequest {
        command,
        runtime: Handle::current(),
        reply,
    };

    let gone = || io::Error::other("the ssh spawner thread has exited");
    let spawner = SPAWNER.get_or_init(start_thread);
    spawner.send(request).map_err(|_| gone())?;
    response.await.map_err(|_| gone())?
}

fn start_thread() -> mpsc::Sender<SpawnRequest> {
    let (requests, queue) = mpsc::channel::<SpawnRequest>();
    let thread = thread::Builder::new().name("ssh-masters".to_owned());
    if let Err(error) = thread.spawn(move || serve(queue)) {
        tracing::error!(%error, "failed to start the ssh spawner thread");
    }
    requests
}

/// Spawns the requested processes for as long as this process runs.
fn serve(queue: mpsc::Receiver<SpawnRequest>) {
    for mut request in queue {
        let _guard = request.runtime.enter();
        // tokio panics if the runtime is shutting down. Losing this thread would kill every
        // connection.
        let child = catch_unwind(AssertUnwindSafe(|| request.command.spawn()))
            .unwrap_or_else(|_| Err(io::Error::other("shutting down")));

        // If the caller has gone, the child is dropped and therefore killed.
        drop(request.reply.send(child));
    }
}

#[expect(
    unsafe_code,
    reason = "prctl between fork and exec; it is async-signal-safe"
)]
fn kill_on_parent_exit(command: &mut Command) {
    // SAFETY: the closure makes one async-signal-safe system call and does not allocate.
    unsafe {
        command.pre_exec(|| Ok(set_parent_process_death_signal(Some(Signal::TERM))?));
    }
}

/// Raises the soft limit on open files, usually 1024, to the hard limit. Each command uses four.
pub(super) fn raise_open_file_limit() {
    let mut limit = getrlimit(Resource::Nofile);
    limit.current = limit.maximum;
    if let Err(error) = setrlimit(Resource::Nofile, limit) {
        tracing::warn!(%error, "failed to raise the open file limit");
    }
}
