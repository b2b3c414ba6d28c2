//! The dashboard's event loop and I/O.
//!
//! Store reads, planning, input and terminal writes each have a thread, so a stalled terminal and a
//! slow store cannot block each other.

pub mod backend;
mod beside;
mod caller;
mod copied;
mod event;
mod guard;
mod held;
pub mod input;
mod options;
mod own;
mod pace;
mod pen;
mod perform;
mod picture;
pub mod screen;
pub mod signals;
pub mod terminal;
pub mod tty;
mod visit;
mod watch;
mod work;
pub mod zone;

use std::{
    ffi::OsString,
    sync::{
        Arc,
        mpsc::{Receiver, RecvTimeoutError, Sender, channel},
    },
    thread,
    time::{Duration, Instant},
};

use color_eyre::eyre::{Result, eyre};
use jiff::Timestamp;

pub use self::{
    backend::{FrameBuffer, BufferedBackend},
    event::UiEvent,
    options::{DashboardOptions, AutostartFn},
    work::PendingWrites,
};
use self::{
    caller::CaptainStarter,
    held::DisplayLag,
    input::InputThread,
    pace::{FramePacer, RedrawCause},
    screen::TerminalScreen,
    watch::WatcherRequest,
    work::Worker,
};
use super::{Model, Msg, FleetStatus, update};
use crate::store::{Store, snapshot::Snapshot};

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
            "the deck needs a terminal\nhint: `pooldeck server list` and `pooldeck pool list` print the same without one"
        ));
    }
    // `NO_COLOR` is handled by the theme. crossterm 0.29 would emit a bare reset, which also clears
    // the reversed cursor row (see "bare CSI m" in its changelog).
    crossterm::style::force_color_output(true);
    terminal::install_panic_hook();
    let status = FleetStatus::new(Snapshot::read_parallel(&*store)?, (options.now)());
    let app = thread::Builder::new()
        .name("deck-ui".to_owned())
        .spawn(move || {
            let mut app = App::open(store, options, status)?;
            let result = app.run();
            // Wait while the event receiver is alive: the worker exits once it is dropped.
            app.pending.wait(FLUSH_TIMEOUT);
            result
        })?;
    let result = app.join();
    visit::remove_kubeconfig();
    terminal::restore();
    result.unwrap_or_else(|_| {
        Err(eyre!(
            "the deck ended by a fault of its own\nhint: what runs goes on; open it again"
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
    fn open(store: Arc<dyn Store>, mut options: DashboardOptions, status: FleetStatus) -> Result<Self> {
        let (sender, events) = channel();
        let screen = TerminalScreen::open(sender.clone())?;
        let (model, own) = options.initial_model(status, screen.rows());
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
        app.watcher = watch::start(store, options.now, options.read_only, own, sender.clone())?;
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
                .filter(|_| !self.screen.is_busy() && !visit::is_running());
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
                if visit::is_running() => {}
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
}
