//! The wall's event loop. Feed errors never end it; only a key, a signal or a terminal hangup does.

use std::{
    path::PathBuf,
    sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel},
    thread,
    time::{Duration, Instant},
};

use color_eyre::eyre::{Result, eyre};
use jiff::Timestamp;
use pooldeck_model::{Diagnostic, ErrorKind};

use super::{
    draw, feed,
    model::{WallEffect, WallModel, WallMsg, update},
    notify::Watchdog,
    remote::{self, Via},
};
use crate::runtime::{
    PendingWrites, UiEvent, input::InputThread, screen::TerminalScreen, signals, terminal,
};

/// Where the wall reads its view.
#[derive(Debug, Clone)]
pub enum ViewSource {
    /// The most recently modified of these local files.
    File(Vec<PathBuf>),
    /// Another host, over SSH.
    Via(Via),
    /// The HTTP API at one of these comma-separated URLs.
    Api(String),
}

impl ViewSource {
    /// Calls `on_message` for each update until it returns false. A source that is read over SSH
    /// has its own process, and yields nothing here.
    pub fn follow(self, on_message: impl FnMut(feed::FeedMessage) -> bool) {
        match self {
            Self::File(paths) => feed::follow(paths, Timestamp::now, on_message),
            Self::Api(urls) => super::api_feed::follow(&urls, on_message),
            Self::Via(_) => (),
        }
    }
}

/// Runs the wall until the user quits.
///
/// # Errors
/// If stdin or stdout is not a terminal.
pub fn wall(source: ViewSource, model: WallModel) -> Result<()> {
    if !terminal::is_interactive() {
        return Err(eyre!(
            Diagnostic::new(ErrorKind::Io, "the wall needs a terminal")
                .with_hint("`pooldeck wall --feed` prints the view as JSON")
        ));
    }

    // `NO_COLOR` is handled by the theme, as in the dashboard.
    crossterm::style::force_color_output(true);
    terminal::install_panic_hook();

    let app = thread::Builder::new()
        .name("wall-ui".to_owned())
        .spawn(move || WallApp::open(source, model)?.run())?;
    let result = app.join();

    terminal::restore();
    result.unwrap_or_else(|_| Err(eyre!("internal error: the wall panicked")))
}

struct WallApp {
    model: WallModel,
    screen: TerminalScreen,
    events: Receiver<UiEvent<WallMsg>>,
    watchdog: Watchdog,
}

impl WallApp {
    /// Draws the first frame before starting the input and feed threads.
    fn open(source: ViewSource, model: WallModel) -> Result<Self> {
        let (sender, events) = channel();
        let mut app = Self {
            model,
            screen: TerminalScreen::open(sender.clone())?,
            events,
            watchdog: Watchdog::from_env(),
        };

        // Install the handlers before entering raw mode, so that a signal restores the terminal.
        signals::start(sender.clone(), PendingWrites::default())?;
        terminal::acquire()?;
        app.screen.reset()?;
        app.draw()?;
        terminal::restore_on_kill();

        InputThread::start(sender.clone())?;
        start_feed(source, sender)?;
        Ok(app)
    }

    /// Handles events and draws frames until the user quits.
    fn run(mut self) -> Result<()> {
        loop {
            match self.events.recv_timeout(Self::until_next_second()) {
                Ok(event) => {
                    // Update the time first, because a feed message derives the clock offset from it.
                    self.tick()?;
                    if self.handle(event)? {
                        return Ok(());
                    }

                    // Empty the queue, so that a burst of events costs one frame.
                    while let Ok(event) = self.events.try_recv() {
                        if self.handle(event)? {
                            return Ok(());
                        }
                    }
                }
                Err(RecvTimeoutError::Timeout) => self.tick()?,
                Err(RecvTimeoutError::Disconnected) => return Ok(()),
            }

            self.draw()?;
        }
    }

    fn until_next_second() -> Duration {
        let elapsed = Timestamp::now().subsec_nanosecond().unsigned_abs();
        Duration::from_nanos(1_000_000_000_u64.saturating_sub(elapsed.into()))
    }

    /// Updates the model's time, and requests a frame when the second changes.
    fn tick(&mut self) -> Result<()> {
        let second = self.model.now.as_second();
        let now = Timestamp::now();

        if update(&mut self.model, WallMsg::Time(now)) == Some(WallEffect::Repaint) {
            self.screen.clear()?;
        }
        if now.as_second() != second {
            self.screen.mark_dirty();
        }
        Ok(())
    }

    /// Handles one event and returns whether to quit.
    fn handle(&mut self, event: UiEvent<WallMsg>) -> Result<bool> {
        match event {
            UiEvent::Msg(WallMsg::Ignored) | UiEvent::ToolExited(_) => (),
            UiEvent::Msg(msg) => {
                self.screen.mark_dirty();
                return Ok(update(&mut self.model, msg) == Some(WallEffect::Quit));
            }
            UiEvent::Resized => self.screen.resize()?,
            UiEvent::FrameWritten(_) => self.watchdog.frame_written(Instant::now()),
            UiEvent::Continued => {
                terminal::acquire()?;
                self.screen.reset()?;
            }
            UiEvent::Hangup => signals::exit(signals::HANGUP_EXIT_CODE, &PendingWrites::default()),
        }
        Ok(false)
    }

    fn draw(&mut self) -> Result<()> {
        self.screen.draw(|frame| draw::view(&self.model, frame))
    }
}

/// Exits the process if the feed thread panics, so that the service manager restarts it.
pub(super) struct ExitOnDrop(pub(super) Sender<UiEvent<WallMsg>>);

impl Drop for ExitOnDrop {
    fn drop(&mut self) {
        drop(self.0.send(UiEvent::Hangup));
    }
}

/// Starts the thread that sends the messages of `source` to the UI thread.
fn start_feed(source: ViewSource, events: Sender<UiEvent<WallMsg>>) -> Result<()> {
    match source {
        ViewSource::Via(via) => remote::start(via, events)?,
        ViewSource::File(_) | ViewSource::Api(_) => {
            thread::Builder::new()
                .name("wall-view".to_owned())
                .spawn(move || {
                    let _guard = ExitOnDrop(events.clone());
                    source.follow(|feed| {
                        events
                            .send(UiEvent::Msg(WallMsg::Feed(Box::new(feed))))
                            .is_ok()
                    });
                })?;
        }
    }
    Ok(())
}
