//! The dashboard's event loop and I/O.
//!
//! Store reads, planning, input and terminal writes each have a thread, so a stalled terminal and a
//! slow store cannot block each other.
//!
//! These threads send [`UiEvent`]s over one channel to the UI thread, which owns the [`App`]. It
//! handles all queued events, hands the resulting effects to the other threads, and then draws at
//! most one frame. While the terminal is busy, frames are skipped, not queued.
//!
//! An external tool such as ssh takes over the terminal. The loop keeps processing data meanwhile,
//! but neither reads input nor draws.

mod access;
mod add_servers;
mod ansi;
mod autostart;
pub mod backend;
mod clipboard;
mod enable_servers;
mod external_tool;
pub mod input;
mod log_worker;
mod pacing;
mod planning;
pub mod screen;
pub mod signals;
mod store_watcher;
pub mod terminal;
mod worker;

use std::{
    ffi::OsString,
    path::PathBuf,
    sync::{
        Arc,
        mpsc::{Receiver, Sender, channel},
    },
    thread,
    time::{Duration, Instant},
};

use base64::{Engine, prelude::BASE64_STANDARD};
use color_eyre::eyre::{Result, eyre};
use jiff::Timestamp;
use pooldeck_model::{
    Diagnostic, ErrorKind, PoolName, ServerName,
    inventory::{Environment, enable},
};
use pooldeck_state::store::{
    Store,
    command::{Sent, Submission},
};
use pooldeck_status::{FleetStatus, time_zone};

use self::{
    autostart::CaptainStarter,
    input::InputThread,
    pacing::{DisplayLag, FramePacer, RedrawCause},
    screen::TerminalScreen,
    store_watcher::WatcherRequest,
    worker::Worker,
};
pub use self::{
    backend::{BufferedBackend, FrameBuffer},
    worker::PendingWrites,
};
use crate::{App, Appearance, Effect, Msg, Settings, config::UserConfig};

/// Time for SIGTSTP to stop every thread.
const SUSPEND_DELAY: Duration = Duration::from_millis(100);

/// How long exit waits for confirmed commands to be stored. Slightly above the SQLite busy timeout.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(6);

/// Prevents a busy loop just before a deadline.
const MIN_WAIT: Duration = Duration::from_millis(1);

/// xterm and tmux drop longer OSC 52 payloads. k9s uses the same limit.
const MAX_OSC52_BYTES: usize = 74_994;

/// Starts a captain and waits until it is running.
pub type AutostartFn = Arc<dyn Fn() -> Result<(), Diagnostic> + Send + Sync>;

/// Options for [`dashboard`].
pub struct DashboardOptions {
    /// The inventory that the operator selected. Ansible is run for no other.
    pub inventory: Option<PathBuf>,
    pub settings: Settings,
    /// Recorded in the audit history, for example `ops1@jump1`.
    pub operator: pooldeck_model::Actor,
    /// Theme name or file. Overrides the environment and the user's `theme.yaml`.
    pub theme: Option<String>,
    /// Forces the reduced frame rate.
    pub slow_link: bool,
    pub now: fn() -> Timestamp,
    /// `pooldeck pool` for this fleet, without a subcommand. Empty for simulated pools.
    pub pool_command: Vec<OsString>,
    /// `pooldeck server` for this fleet, without a subcommand. Empty for simulated servers.
    pub server_command: Vec<OsString>,
    /// `None` if the servers are simulated by another process.
    pub logs: Option<Arc<dyn pooldeck_client::LogReader>>,
    /// `pooldeck support-bundle` for this fleet.
    pub bundle_command: Vec<OsString>,
    /// Called after the first frame; `None` if no captain should be started.
    pub autostart: Option<AutostartFn>,
}

impl DashboardOptions {
    /// Returns the defaults for the current environment.
    pub fn new(operator: pooldeck_model::Actor) -> Self {
        let appearance = Appearance::detect(|name| std::env::var(name).ok());
        Self {
            settings: Settings {
                appearance,
                zone: time_zone::local(),
                ..Settings::default()
            },
            operator,
            theme: None,
            slow_link: false,
            now: Timestamp::now,
            pool_command: Vec::new(),
            server_command: Vec::new(),
            logs: None,
            bundle_command: Vec::new(),
            inventory: None,
            autostart: None,
        }
    }
}

/// Input to the UI thread. The wall uses it with its own message type.
#[derive(Debug)]
pub enum UiEvent<M = Msg> {
    Msg(M),
    Resized,
    /// A frame was written, taking this long.
    FrameWritten(Duration),
    /// The process received SIGCONT.
    Continued,
    /// The external tool has released the terminal, possibly with a result.
    ToolExited(Option<M>),
    /// The terminal was closed.
    Hangup,
}

/// Runs the dashboard until the user quits.
///
/// # Errors
/// If there is no terminal or the store cannot be read.
pub fn dashboard(store: Arc<dyn Store>, options: DashboardOptions) -> Result<()> {
    if !terminal::is_interactive() {
        let error = Diagnostic::new(ErrorKind::Io, "the dashboard needs a terminal");
        return Err(eyre!(error.with_hint(
            "use `pooldeck pool list` or `pooldeck server list` instead"
        )));
    }

    terminal::install_panic_hook();
    let mut reader = pooldeck_client::StatusReader::default();
    let status = reader.read(&*store, options.now)?;

    // The panic hook recognizes the thread by this name; see `terminal::UI_THREADS`.
    let ui = thread::Builder::new()
        .name("tui-ui".to_owned())
        .spawn(move || {
            let mut event_loop = EventLoop::open(store, reader, options, status)?;
            let result = event_loop.run();
            event_loop.worker.pending.wait(FLUSH_TIMEOUT);
            result
        })?;
    let result = ui.join();

    // Clean up on this thread, so that it also happens after an error or a panic.
    external_tool::remove_kubeconfig();
    terminal::restore();

    result.unwrap_or_else(|_| {
        let error = Diagnostic::new(
            ErrorKind::Internal,
            "internal error: the dashboard panicked",
        );
        Err(eyre!(error.with_hint(
            "runs are not affected; start the dashboard again"
        )))
    })
}

/// State of the UI thread.
struct EventLoop {
    app: App,
    options: DashboardOptions,
    store: Arc<dyn Store>,
    screen: TerminalScreen,
    events: Receiver<UiEvent>,
    sender: Sender<UiEvent>,
    watcher: Sender<WatcherRequest>,
    worker: Worker,
    logs: Sender<log_worker::LogRead>,
    input: InputThread,
    pacer: FramePacer,
    lag: DisplayLag,
    starter: Option<CaptainStarter>,
    /// The Unix time of the last tick, in seconds.
    second: i64,
    mouse: bool,
    quit: bool,
}

impl EventLoop {
    /// Loads the user's configuration, takes over the terminal and starts the other threads.
    ///
    /// The first frame is drawn before the input and store threads start.
    fn open(
        store: Arc<dyn Store>,
        reader: pooldeck_client::StatusReader,
        options: DashboardOptions,
        status: FleetStatus,
    ) -> Result<Self> {
        let mut settings = options.settings.clone();
        let config = UserConfig::load(
            settings.appearance.theme,
            options.theme.as_deref(),
            |name| std::env::var(name).ok(),
        );
        settings.appearance.theme = config.theme;
        settings.keys = config.keys;

        let (sender, events) = channel();
        let (watcher, requests) = channel();
        let mut this = Self {
            app: App::new(settings, Arc::new(status), (options.now)()),
            store: Arc::clone(&store),
            screen: TerminalScreen::open(sender.clone())?,
            events,
            sender: sender.clone(),
            watcher,
            worker: Worker::start(sender.clone())?,
            logs: log_worker::start(options.logs.clone(), sender.clone())?,
            input: InputThread::default(),
            pacer: FramePacer::new(options.slow_link),
            lag: DisplayLag::default(),
            starter: None,
            second: 0,
            mouse: false,
            quit: false,
            options,
        };

        // Prepare the first frame. It has room for only one notice.
        this.tick()?;
        if this.options.autostart.is_some() {
            this.dispatch(Msg::CaptainStarting)?;
        }
        if let Some(error) = config.errors.into_iter().next() {
            this.dispatch(Msg::Notice(Err(error)))?;
        }

        // Install the handlers before entering raw mode, so that a signal restores the terminal.
        signals::start(sender.clone(), this.worker.pending.clone())?;
        this.reclaim_terminal()?;
        terminal::restore_on_kill();

        this.input = InputThread::start(sender.clone())?;
        store_watcher::start(
            store,
            reader,
            this.options.now,
            this.options.settings.read_only,
            requests,
            sender.clone(),
        )?;
        if let Some(autostart) = this.options.autostart.take() {
            this.starter = Some(CaptainStarter::new(autostart, sender));
        }
        Ok(this)
    }

    /// Handles events and draws frames until the user quits.
    fn run(&mut self) -> Result<()> {
        loop {
            let mut next = self.events.recv_timeout(self.until_next_wakeup()).ok();
            // Update the time first, because the input guard and the timeouts depend on it.
            self.tick()?;

            // Empty the queue, so that a burst of events costs one frame.
            while let Some(event) = next {
                self.handle(event)?;
                if self.quit {
                    return Ok(());
                }
                next = self.events.try_recv().ok();
            }

            self.draw()?;
        }
    }

    /// Returns the time until the clock's next second or the next frame, whichever is first.
    fn until_next_wakeup(&self) -> Duration {
        let next_frame = self.pacer.wait(Instant::now());
        // While no frame can be drawn, `FrameWritten` or `ToolExited` will wake the loop.
        let can_draw = !self.screen.is_busy() && !external_tool::is_running();

        let nanos = (self.options.now)().subsec_nanosecond().unsigned_abs();
        let mut timeout = Duration::from_secs(1).saturating_sub(Duration::from_nanos(nanos.into()));
        if can_draw && let Some(next_frame) = next_frame {
            timeout = timeout.min(next_frame);
        }
        timeout.max(MIN_WAIT)
    }

    /// Sends the time to the app. Once a second, also requests a frame and checks the link and the captain.
    fn tick(&mut self) -> Result<()> {
        let now = (self.options.now)();
        self.dispatch(Msg::Time(now))?;

        if self.second == now.as_second() {
            return Ok(());
        }
        self.second = now.as_second();

        self.pacer.request(RedrawCause::Background);
        let slow = self.pacer.is_slow(Instant::now());
        self.dispatch(Msg::SlowLink(slow))?;

        if !self.app.status().is_captain_running(now)
            && self.starter.as_mut().is_some_and(CaptainStarter::retry)
        {
            self.dispatch(Msg::CaptainStarting)?;
        }
        Ok(())
    }

    /// Handles one event from another thread.
    fn handle(&mut self, event: UiEvent) -> Result<()> {
        match event {
            // While an external tool has the terminal, queued input is obsolete and SIGCONT must
            // not reclaim the terminal.
            UiEvent::Msg(Msg::Key(_) | Msg::Paste(_) | Msg::Wheel(_) | Msg::Click(_))
            | UiEvent::Continued
                if external_tool::is_running() => {}
            UiEvent::Msg(msg @ (Msg::Key(_) | Msg::Paste(_) | Msg::Wheel(_) | Msg::Click(_))) => {
                // The app must know of a stalled display before it gets a key that confirms.
                self.check_lag()?;
                self.pacer.request(RedrawCause::Input);
                self.dispatch(msg)?;
            }
            UiEvent::Msg(msg) => {
                // Keep the replaced status alive and let the watcher drop it, because freeing a
                // large fleet on this thread would delay a frame.
                let previous = matches!(msg, Msg::Status(_)).then(|| Arc::clone(self.app.status()));
                self.pacer.request(RedrawCause::Background);
                self.dispatch(msg)?;
                if let Some(previous) = previous {
                    drop(self.watcher.send(WatcherRequest::Free(previous)));
                }
            }

            UiEvent::Resized => {
                self.screen.resize()?;
                self.pacer.request(RedrawCause::Input);
            }
            UiEvent::FrameWritten(elapsed) => {
                self.pacer.record_write(elapsed, Instant::now());
                if self.lag.arrived() {
                    self.dispatch(Msg::DisplayCurrent(true))?;
                }
            }
            UiEvent::Continued => self.reclaim_terminal()?,
            UiEvent::ToolExited(result) => {
                self.reclaim_terminal()?;
                self.input.resume();
                if let Some(msg) = result {
                    self.dispatch(msg)?;
                }
            }
            UiEvent::Hangup => signals::exit(signals::HANGUP_EXIT_CODE, &self.worker.pending),
        }
        Ok(())
    }

    /// Passes a message to the app, and performs the effects that it returns.
    fn dispatch(&mut self, msg: Msg) -> Result<()> {
        let effects = self.app.update(msg);
        if self.app.needs_prompt_redraw() {
            self.pacer.request(RedrawCause::Input);
        }
        effects
            .into_iter()
            .try_for_each(|effect| self.perform(effect))
    }

    /// Performs an effect. Slow work goes to another thread, which sends the result as a message.
    fn perform(&mut self, effect: Effect) -> Result<()> {
        let store = Arc::clone(&self.store);
        let status = Arc::clone(self.app.status());
        let now = (self.options.now)();

        let inventory = PathBuf::from(&status.snapshot.inventory.path);
        // The path comes from the store, so it must not be able to select a script to run.
        // Only the inventory that the operator selected gets an environment that runs Ansible.
        let env = if self.options.inventory.as_ref() == Some(&inventory) {
            Environment::current
        } else {
            Environment::default
        };

        match effect {
            // Terminal control, on this thread.
            Effect::Quit => self.quit = true,
            Effect::Repaint => self.screen.clear()?,
            Effect::Suspend => self.suspend()?,
            Effect::Copy(text) => self.copy(&text)?,
            Effect::Mouse(on) => self.set_mouse(on)?,

            // Reads that have their own threads.
            Effect::Subscribe(subscription) => {
                drop(self.watcher.send(WatcherRequest::Subscribe(subscription)));
            }
            Effect::ReadLog {
                ticket,
                server,
                query,
                delay,
            } => {
                drop(self.logs.send(log_worker::LogRead {
                    ticket,
                    server,
                    query,
                    delay,
                    status,
                }));
            }

            // Programs that take over the terminal.
            Effect::Shell(server) => self.open_shell(server)?,
            Effect::LaunchTool(pool) => self.launch_tool(pool)?,
            Effect::IssueKubeconfig(pool, request, file) => self.change_access(move |command| {
                access::issue(command, &pool, request.as_ref(), &file).map(Msg::Issued)
            })?,
            Effect::RevokeAccess(pool, subject) => self.change_access(move |command| {
                access::revoke(command, &pool, &subject).map(|done| Msg::Finished(Ok(done)))
            })?,
            Effect::SupportBundle { masks_names } => {
                let command = self.options.bundle_command.clone();
                self.run_in_foreground(move || {
                    let result = external_tool::support_bundle(&command, masks_names);
                    Some(Msg::Finished(result))
                })?;
            }

            // Previews, on the worker thread.
            Effect::Plan(ticket, request) => {
                let options = &self.options;
                let operator = (!options.settings.read_only).then(|| options.operator.clone());
                self.worker.run(
                    move |result| Msg::Planned(ticket, result),
                    move || planning::plan(&*store, &status, &request, operator.as_ref(), now),
                );
            }
            Effect::WhatIf(ticket, failure) => {
                let options = &self.options;
                let operator = (!options.settings.read_only).then(|| options.operator.clone());
                self.worker.run(
                    move |result| Msg::Predicted(ticket, result),
                    move || planning::what_if(&*store, &status, &failure, operator.as_ref(), now),
                );
            }
            Effect::PreviewEnable(ticket, names) => self.worker.run(
                move |result| Msg::EnablePreviewed(ticket, result),
                move || enable::generate(&inventory, &env(), &names).map(Box::new),
            ),

            // Writes, on the worker thread. The process waits for them before it exits.
            Effect::Submit(command) => self.submit(command, now),
            Effect::Withdraw(key) => self.worker.write(Msg::Withdrawn, move || {
                pooldeck_client::withdraw(&*store, &key)
            }),
            Effect::SaveLogs(key) => self.worker.write(Msg::Finished, move || {
                let (file, manifest) = pooldeck_client::save_logs(&*store, &key, None)?;
                Ok(crate::logs::describe(&file, &manifest))
            }),
            Effect::CreateBackupKey(file) => self.worker.write(Msg::BackupKeyCreated, move || {
                let file = access::expand_home(&file);
                pooldeck_client::create_backup_key(&file)
                    .map(|recipient| (std::path::absolute(&file).unwrap_or(file), recipient))
            }),
            Effect::AddServers(hosts) => self.worker.write(Msg::ServersAdded, move || {
                add_servers::write(&inventory, &env(), &hosts).map(Box::new)
            }),
            Effect::Enable(names, previewed) => self.worker.write(Msg::Finished, move || {
                enable_servers::write(&inventory, &env(), &names, &previewed)?;
                Ok(format!("Wrote {}.", previewed.file.display()))
            }),
        }
        Ok(())
    }

    /// Suspends the process, as Ctrl-Z does in a shell, and returns once it is continued.
    fn suspend(&mut self) -> Result<()> {
        terminal::restore();
        rustix::process::kill_current_process_group(rustix::process::Signal::TSTP)?;

        // The signal may be delivered to another thread. Write nothing until it takes effect.
        thread::sleep(SUSPEND_DELAY);
        self.reclaim_terminal()
    }

    fn set_mouse(&mut self, on: bool) -> Result<()> {
        self.mouse = on;
        self.screen.write(if on {
            terminal::MOUSE
        } else {
            terminal::NO_MOUSE
        })
    }

    /// Sends a command from the worker thread, and polls the store faster for its result.
    fn submit(&self, command: Submission, now: Timestamp) {
        let store = Arc::clone(&self.store);
        let operator = self.options.operator.clone();

        // A direct command is complete once it is committed. Others are queued for the captain.
        let report = if command.kind.is_direct() {
            Msg::Finished
        } else {
            Msg::Submitted
        };
        self.worker.write(report, move || {
            pooldeck_client::send(&*store, &operator, command, now).map(Sent::into_text)
        });

        drop(self.watcher.send(WatcherRequest::PollFast));
    }

    /// Copies with OSC 52, which works over SSH, and also to a file unless the dashboard is
    /// read-only.
    fn copy(&mut self, text: &str) -> Result<()> {
        let mut places = Vec::new();
        let encoded = BASE64_STANDARD.encode(text);
        if encoded.len() <= MAX_OSC52_BYTES {
            self.screen
                .write(format!("\x1b]52;c;{encoded}\x07").as_bytes())?;
            places.push("the terminal's clipboard".to_owned());
        }

        if !self.options.settings.read_only
            && let Ok(path) = clipboard::save(text)
        {
            places.push(path.display().to_string());
        }

        self.dispatch(Msg::Notice(if places.is_empty() {
            Err(Diagnostic::new(
                ErrorKind::Io,
                "the text is too long for the terminal's clipboard",
            ))
        } else {
            Ok(format!("Sent to {}", places.join(" and ")))
        }))
    }

    /// Runs ssh in the foreground. Only a failure is reported.
    fn open_shell(&mut self, server: ServerName) -> Result<()> {
        let command = self.options.server_command.clone();
        self.run_in_foreground(move || {
            let error = external_tool::shell(&command, &server).err()?;
            Some(Msg::Notice(Err(error)))
        })
    }

    /// Runs k9s or a kubectl shell in the foreground. Only a failure is reported.
    fn launch_tool(&mut self, pool: PoolName) -> Result<()> {
        let fetch = self.options.pool_command.clone();
        if fetch.is_empty() {
            return self.report_unavailable("simulated pools have no Kubernetes API");
        }

        self.run_in_foreground(move || {
            let message = external_tool::run_tool(&pool, &fetch).err()?;
            Some(Msg::Notice(Err(Diagnostic::new(ErrorKind::Io, message))))
        })
    }

    /// Runs `job` with the `pooldeck pool` command line, releasing the terminal so that ssh can prompt.
    fn change_access(
        &mut self,
        job: impl FnOnce(&[OsString]) -> Result<Msg, Diagnostic> + Send + 'static,
    ) -> Result<()> {
        let command = self.options.pool_command.clone();
        if command.is_empty() {
            return self.report_unavailable("simulated pools have no Kubernetes API");
        }

        self.run_in_foreground(move || {
            Some(job(&command).unwrap_or_else(|error| Msg::Finished(Err(error))))
        })
    }

    /// Releases the terminal and starts `job` on a new thread. [`UiEvent::ToolExited`] reclaims it.
    fn run_in_foreground(
        &mut self,
        job: impl FnOnce() -> Option<Msg> + Send + 'static,
    ) -> Result<()> {
        if !self.input.pause() {
            return self.report_unavailable("failed to release the terminal; try again");
        }

        terminal::restore();
        Ok(external_tool::start(job, self.sender.clone())?)
    }

    fn report_unavailable(&mut self, reason: &str) -> Result<()> {
        self.dispatch(Msg::Finished(Err(Diagnostic::new(
            ErrorKind::Unavailable,
            reason,
        ))))
    }

    /// Takes the terminal and redraws everything, assuming nothing about its state.
    fn reclaim_terminal(&mut self) -> Result<()> {
        terminal::acquire()?;
        if self.mouse {
            self.screen.write(terminal::MOUSE)?;
        }
        self.screen.reset()?;
        self.pacer.request(RedrawCause::Input);
        self.draw()
    }

    /// Draws a frame if one is due and the terminal is free.
    fn draw(&mut self) -> Result<()> {
        if external_tool::is_running() || self.pacer.wait(Instant::now()) != Some(Duration::ZERO) {
            return Ok(());
        }
        if self.screen.is_busy() {
            return self.check_lag();
        }

        let started = Instant::now();
        let bytes = self.screen.draw_now(|frame| self.app.view(frame))?;
        self.pacer.record_frame(started, bytes);
        self.lag.sent();

        // An unchanged frame writes nothing, so no completion event will follow.
        if !self.screen.is_busy() && self.lag.arrived() {
            self.dispatch(Msg::DisplayCurrent(true))?;
        }
        Ok(())
    }

    /// Reports a stalled display, so that a key cannot confirm something not yet visible.
    fn check_lag(&mut self) -> Result<()> {
        if !self.screen.is_busy() {
            return Ok(());
        }

        let writing_for = self.pacer.since_last_frame(Instant::now());
        if self.lag.skipped(writing_for) {
            self.dispatch(Msg::DisplayCurrent(false))?;
        }
        Ok(())
    }
}
