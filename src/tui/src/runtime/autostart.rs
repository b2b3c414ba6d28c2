//! Starts a captain for the dashboard and restarts it if it dies.

use std::{
    sync::mpsc::Sender,
    thread,
    time::{Duration, Instant},
};

use super::{AutostartFn, UiEvent};
use crate::Msg;

/// Long enough for the operator to read a startup error and act on it.
const RETRY_INTERVAL: Duration = Duration::from_mins(1);

/// Rate-limits attempts to start a captain.
pub struct CaptainStarter {
    autostart: AutostartFn,
    events: Sender<UiEvent>,
    last_attempt: Instant,
}

impl CaptainStarter {
    /// Makes the first attempt immediately.
    pub fn new(autostart: AutostartFn, events: Sender<UiEvent>) -> Self {
        let starter = Self {
            autostart,
            events,
            last_attempt: Instant::now(),
        };
        starter.spawn();
        starter
    }

    /// Makes another attempt if one is due, and returns whether it did.
    pub fn retry(&mut self) -> bool {
        let due = self.last_attempt.elapsed() > RETRY_INTERVAL;
        if due {
            self.last_attempt = Instant::now();
            self.spawn();
        }
        due
    }

    /// Makes an attempt on a new thread. Reports only failures; success shows up as a heartbeat in the store.
    fn spawn(&self) {
        let autostart = AutostartFn::clone(&self.autostart);
        let events = self.events.clone();

        let builder = thread::Builder::new().name("tui-autostart".to_owned());
        drop(builder.spawn(move || {
            if let Err(reason) = autostart() {
                drop(events.send(UiEvent::Msg(Msg::CaptainStartFailed(reason))));
            }
        }));
    }
}
