//! The dashboard's event loop and I/O.
//!
//! Store reads, planning, input and terminal writes each have a thread, so a stalled terminal and a
//! slow store cannot block each other.

mod ansi;
mod autostart;
pub mod backend;
mod clipboard;
mod enable_servers;
mod external_tool;
pub mod input;
mod pacing;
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
        mpsc::{Receiver, RecvTimeoutError, Sender, channel},
    },
    thread,
    time::{Duration, Instant},
};

use base64::{Engine, prelude::BASE64_STANDARD};
use color_eyre::eyre::{Result, eyre};
use jiff::Timestamp;

use self::{
    autostart::CaptainStarter,
    input::InputThread,
    pacing::{DisplayLag, FramePacer, RedrawCause},
    screen::TerminalScreen,
    store_watcher::WatcherRequest,
    worker::{Worker, WorkerJob},
};
pub use self::{
    backend::{BufferedBackend, FrameBuffer},
    worker::PendingWrites,
};
use super::{Appearance, Effect, Model, Msg, update, view};
use crate::{
    model::{
        PoolName,
        error::{Diagnostic, ErrorKind},
    },
    plan::command::{PROGRAM, with_program},
    status::{FleetStatus, time_zone},
    store::{Store, snapshot::Snapshot},
    tui::config::UserConfig,
};

/// Time for SIGTSTP to stop every thread.
const SUSPEND_DELAY: Duration = Duration::from_millis(100);

/// How long exit waits for confirmed commands to be stored. Slightly above the SQLite busy timeout.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(6);

/// Prevents a busy loop just before a deadline.
const MIN_WAIT: Duration = Duration::from_millis(1);

/// Runs the dashboard until the user quits.
///
/// # Errors
/// If there is no terminal or the store cannot be read.
pub fn dashboard(store: Arc<dyn Store>, options: DashboardOptions) -> Result<()> {
    if !terminal::is_interactive() {
        return Err(eyre!(
            Diagnostic::new(ErrorKind::Io, "the dashboard needs a terminal")
                .with_hint("use `pooldeck pool list` or `pooldeck server list` instead")
        ));
    }
    // `NO_COLOR` is handled by the theme. crossterm 0.29 would emit a bare reset, which also clears
    // the reversed cursor row (see "bare CSI m" in its changelog).
    crossterm::style::force_color_output(true);
    terminal::install_panic_hook();
    let status = FleetStatus::new(Snapshot::read_parallel(&*store)?, (options.now)());
    let app = thread::Builder::new()
        .name("tui-ui".to_owned())
        .spawn(move || {
            let mut app = App::open(store, options, status)?;
            let result = app.run();
            // Wait while the event receiver is alive: the worker exits once it is dropped.
            app.pending.wait(FLUSH_TIMEOUT);
            result
        })?;
    let result = app.join();
    external_tool::remove_kubeconfig();
    terminal::restore();
    result.unwrap_or_else(|_| {
        Err(eyre!(
            Diagnostic::new(
                ErrorKind::Internal,
                "internal error: the dashboard panicked"
            )
            .with_hint("runs are not affected; start the dashboard again")
        ))
    })
}

/// State of the UI thread.
struct App {
    model: Model,
    screen: TerminalScreen,
    events: Receiver<UiEvent>,
    watcher: Sender<WatcherRequest>,
    worker: Worker,
    pending: PendingWrites,
    input: InputThread,
    sender: Sender<UiEvent>,
    kubeconfig: Vec<OsString>,
    now: fn() -> Timestamp,
    pacer: FramePacer,
    lag: DisplayLag,
    starter: Option<CaptainStarter>,
    /// Frames skipped because the previous one was still being written.
    dropped: u64,
}

impl App {
    /// Draws the first frame before starting the input and store threads.
    fn open(
        store: Arc<dyn Store>,
        mut options: DashboardOptions,
        status: FleetStatus,
    ) -> Result<Self> {
        let (sender, events) = channel();
        let screen = TerminalScreen::open(sender.clone())?;
        let model = options.initial_model(status, screen.rows());
        let pending = PendingWrites::default();
        let worker = Worker::start(
            Arc::clone(&store),
            options.operator.clone(),
            options.now,
            pending.clone(),
            sender.clone(),
        )?;
        let mut app = Self {
            model,
            screen,
            events,
            watcher: channel().0,
            worker,
            pending,
            input: InputThread::default(),
            sender: sender.clone(),
            kubeconfig: options.kubeconfig.clone(),
            now: options.now,
            pacer: FramePacer::new(options.slow_link),
            lag: DisplayLag::default(),
            starter: None,
            dropped: 0,
        };
        signals::start(sender.clone(), app.pending.clone())?;
        terminal::acquire()?;
        app.repaint()?;
        terminal::restore_on_kill();
        app.input = InputThread::start(sender.clone())?;
        app.watcher = store_watcher::start(store, options.now, options.read_only, sender.clone())?;
        app.starter = options
            .autostart
            .take()
            .map(|autostart| CaptainStarter::new(autostart, sender));
        Ok(app)
    }

    fn run(&mut self) -> Result<()> {
        loop {
            let second = self.model.now.as_second();
            let pause = self
                .pacer
                .wait(Instant::now())
                .filter(|_| !self.screen.is_busy() && !external_tool::is_running());
            let pause = pause.map_or(Duration::MAX, |pause| pause.max(MIN_WAIT));
            match self
                .events
                .recv_timeout(self.until_next_second().min(pause))
            {
                Ok(event) => {
                    self.tick(second);
                    if self.handle(event)? {
                        return Ok(());
                    }
                    while let Ok(event) = self.events.try_recv() {
                        if self.handle(event)? {
                            return Ok(());
                        }
                    }
                }
                Err(RecvTimeoutError::Timeout) => self.tick(second),
                Err(RecvTimeoutError::Disconnected) => return Ok(()),
            }
            self.draw()?;
        }
    }

    fn until_next_second(&self) -> Duration {
        let elapsed = (self.now)().subsec_nanosecond().unsigned_abs();
        Duration::from_nanos(1_000_000_000_u64.saturating_sub(elapsed.into()))
    }

    fn tick(&mut self, second: i64) {
        let now = (self.now)();
        drop(update(&mut self.model, Msg::Time(now)));
        if now.as_second() != second {
            let slow = self.pacer.is_slow(Instant::now());
            if !slow || slow != self.model.slow {
                self.pacer.request(RedrawCause::Background);
            }
            self.report_link(slow);
            self.restart_captain(now);
        }
    }

    fn restart_captain(&mut self, now: Timestamp) {
        let no_captain = self.model.status.no_captain_since(now).is_some();
        if let Some(starter) = self.starter.as_mut().filter(|_| no_captain)
            && starter.retry()
        {
            self.model.autostarted = Some(now);
        }
    }

    fn report_link(&mut self, slow: bool) {
        let dropped = self.dropped;
        drop(update(&mut self.model, Msg::Link { slow, dropped }));
    }

    /// Handles one event and returns whether to quit.
    fn handle(&mut self, event: UiEvent) -> Result<bool> {
        match event {
            // While an external tool has the terminal, queued input is obsolete and SIGCONT must
            // not reclaim the terminal.
            UiEvent::Msg(Msg::Key(_) | Msg::Paste(_) | Msg::Wheel(_)) | UiEvent::Continued
                if external_tool::is_running() => {}
            UiEvent::Msg(msg) => {
                if matches!(msg, Msg::Key(_)) && self.screen.is_busy() {
                    self.check_lag();
                }
                self.pacer.request(RedrawCause::of(&msg));
                for effect in update(&mut self.model, msg) {
                    if self.perform(&effect)? {
                        return Ok(true);
                    }
                }
            }
            UiEvent::Resized => {
                self.screen.resize()?;
                self.pacer.request(RedrawCause::Input);
                drop(update(&mut self.model, Msg::Rows(self.screen.rows())));
            }
            UiEvent::FrameWritten(elapsed) => {
                let now = Instant::now();
                self.pacer.record_write(elapsed, now);
                if self.lag.arrived() {
                    drop(update(&mut self.model, Msg::Shown(true)));
                }
                let slow = self.pacer.is_slow(now);
                if slow != self.model.slow {
                    self.pacer.request(RedrawCause::Background);
                }
                self.report_link(slow);
            }
            UiEvent::Continued => self.reclaim_terminal()?,
            UiEvent::ToolExited(result) => {
                self.reclaim_terminal()?;
                self.input.resume();
                drop(update(&mut self.model, Msg::ToolExited(result)));
            }
            UiEvent::Hangup => {
                signals::exit(129, &self.pending);
            }
        }
        Ok(false)
    }

    /// Performs an effect and returns whether to quit.
    fn perform(&mut self, effect: &Effect) -> Result<bool> {
        match effect {
            Effect::Quit => return Ok(true),
            Effect::Repaint => {
                self.screen.clear()?;
                self.pacer.request(RedrawCause::Input);
            }
            Effect::Suspend => {
                terminal::restore();
                rustix::process::kill_current_process_group(rustix::process::Signal::TSTP)?;
                // The signal may be delivered to another thread. Write nothing until it takes
                // effect.
                thread::sleep(SUSPEND_DELAY);
                self.reclaim_terminal()?;
            }
            Effect::Copy(text) => self.copy(text)?,
            Effect::Mouse(on) => {
                let bytes = if *on {
                    terminal::MOUSE
                } else {
                    terminal::NO_MOUSE
                };
                self.screen.write(bytes)?;
                self.pacer.request(RedrawCause::Input);
            }
            Effect::LaunchTool(pool) => self.launch_tool(pool)?,
            Effect::Plan { ticket, request } => {
                let status = Arc::clone(&self.model.status);
                self.worker
                    .enqueue(WorkerJob::Plan(*ticket, request.clone(), status));
            }
            Effect::Submit(command) => {
                self.worker
                    .enqueue(WorkerJob::Submit(command.clone(), self.model.now));
                drop(self.watcher.send(WatcherRequest::PollFast));
            }
            Effect::Withdraw(key) => self.worker.enqueue(WorkerJob::Withdraw(key.clone())),
            Effect::Compose(names) => {
                self.worker
                    .enqueue(WorkerJob::Compose(self.inventory_path(), names.clone()));
            }
            Effect::Write(fragment) => {
                self.worker
                    .enqueue(WorkerJob::Write(self.inventory_path(), fragment.clone()));
            }
            Effect::Follow(step) => drop(self.watcher.send(WatcherRequest::Follow(*step))),
        }
        Ok(false)
    }

    fn inventory_path(&self) -> PathBuf {
        PathBuf::from(&self.model.status.snapshot.inventory.path)
    }

    /// Copies with OSC 52, which works over SSH, and also to a file unless the dashboard is
    /// read-only.
    fn copy(&mut self, text: &str) -> Result<()> {
        let text = with_program(&self.model.program, text);
        let sequence = osc52(&text);
        if sequence.is_none() {
            self.show_error("too long for a terminal's clipboard");
        }
        if !self.model.read_only {
            let saved = clipboard::save(&text).map_err(|error| error.to_string());
            drop(update(&mut self.model, Msg::Copied(saved)));
        }
        sequence.map_or(Ok(()), |it| self.screen.write(it.as_bytes()))
    }

    fn launch_tool(&mut self, pool: &PoolName) -> Result<()> {
        if self.kubeconfig.is_empty() {
            self.show_error("k9s is not available for simulated pools");
        } else if self.input.pause() {
            terminal::restore();
            external_tool::start(pool.clone(), self.kubeconfig.clone(), self.sender.clone())?;
        } else {
            self.show_error("failed to release the terminal; try again");
        }
        Ok(())
    }

    fn show_error(&mut self, reason: &str) {
        drop(update(
            &mut self.model,
            Msg::ToolExited(Err(reason.to_owned())),
        ));
        self.pacer.request(RedrawCause::Input);
    }

    /// Reclaims the terminal after a suspend or an external tool.
    fn reclaim_terminal(&mut self) -> Result<()> {
        terminal::acquire()?;
        if self.model.mouse {
            self.screen.write(terminal::MOUSE)?;
        }
        self.repaint()
    }

    /// Redraws everything, assuming nothing about the terminal's state.
    fn repaint(&mut self) -> Result<()> {
        self.screen.reset()?;
        self.pacer.request(RedrawCause::Input);
        if self.screen.is_busy() {
            return Ok(());
        }
        self.draw_now()
    }

    /// Draws a frame if one is due and the terminal is free.
    fn draw(&mut self) -> Result<()> {
        if external_tool::is_running() {
            return Ok(());
        }
        match self.pacer.wait(Instant::now()) {
            Some(Duration::ZERO) if self.screen.is_busy() => {
                self.dropped += 1;
                self.check_lag();
            }
            Some(Duration::ZERO) => self.draw_now()?,
            Some(_) | None => (),
        }
        Ok(())
    }

    /// Tells the model when the display lags, so that a key cannot confirm something not yet
    /// visible.
    fn check_lag(&mut self) {
        if self
            .lag
            .skipped(self.pacer.since_last_frame(Instant::now()))
        {
            drop(update(&mut self.model, Msg::Shown(false)));
        }
    }

    fn draw_now(&mut self) -> Result<()> {
        let mut end = None;
        self.screen
            .draw_now(|frame| end = view(&self.model, frame))?;
        self.model.scrolls = end;
        self.pacer.record_frame(Instant::now());
        self.lag.sent();
        // An unchanged frame writes nothing, so no completion event will follow.
        if !self.screen.is_busy() && self.lag.arrived() {
            drop(update(&mut self.model, Msg::Shown(true)));
        }
        Ok(())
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
    /// The external tool exited or failed to start.
    ToolExited(Result<(), String>),
    /// The terminal was closed.
    Hangup,
}

/// Starts a captain and waits until it is running.
pub type AutostartFn = Arc<dyn Fn() -> Result<(), String> + Send + Sync>;

/// Settings for [`dashboard`].
pub struct DashboardOptions {
    /// Disables all commands and file writes.
    pub read_only: bool,
    /// Recorded in the audit history, for example `ops1@jump1`.
    pub operator: String,
    pub appearance: Appearance,
    /// Theme name or file. Overrides the environment and the user's `theme.yaml`.
    pub theme: Option<String>,
    /// Forces the reduced frame rate.
    pub slow_link: bool,
    pub now: fn() -> Timestamp,
    /// Notice shown on the first frame.
    pub greeting: Option<String>,
    /// Command that prints the kubeconfig of the pool appended to it. Empty for simulated pools.
    pub kubeconfig: Vec<OsString>,
    /// Program name and fleet-selecting flags, used as the prefix of copied commands.
    pub program: String,
    /// Called after the first frame; `None` if no captain should be started.
    pub autostart: Option<AutostartFn>,
}

impl DashboardOptions {
    /// Returns the defaults for the current environment.
    pub fn new(operator: String) -> Self {
        Self {
            read_only: false,
            operator,
            appearance: Appearance::of(|name| std::env::var(name).ok()),
            theme: None,
            slow_link: false,
            now: Timestamp::now,
            greeting: None,
            kubeconfig: Vec::new(),
            program: PROGRAM.to_owned(),
            autostart: None,
        }
    }

    /// Builds the initial model for a terminal of `rows` rows.
    fn initial_model(&self, status: FleetStatus, rows: u16) -> Model {
        let (now, zone) = ((self.now)(), time_zone::local());
        let mut model = Model::new(Arc::new(status), now, zone, self.read_only, self.appearance);
        model.rows = rows;
        model.program.clone_from(&self.program);
        model.slow = self.slow_link;
        model.autostarted = self.autostart.is_some().then_some(now);
        let environment = |name: &str| std::env::var(name).ok();
        let config = UserConfig::load(self.appearance.theme, self.theme.as_deref(), environment);
        model.notice.clone_from(&self.greeting);
        drop(update(&mut model, Msg::Config(Box::new(config))));
        model
    }
}

/// xterm and tmux drop longer OSC 52 payloads. k9s uses the same limit.
const MAX_OSC52_BYTES: usize = 74_994;

/// Returns the sequence that sets the clipboard; `None` if `text` is too long.
fn osc52(text: &str) -> Option<String> {
    let text = BASE64_STANDARD.encode(text);
    (text.len() <= MAX_OSC52_BYTES).then(|| format!("\x1b]52;c;{text}\x07"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn osc52_rejects_oversized_text() {
        assert_eq!(osc52("web").as_deref(), Some("\x1b]52;c;d2Vi\x07"));
        // Base64 encodes three bytes as four characters.
        assert!(osc52(&"x".repeat(MAX_OSC52_BYTES / 4 * 3)).is_some());
        assert_eq!(osc52(&"x".repeat(MAX_OSC52_BYTES / 4 * 3 + 1)), None);
    }
}
