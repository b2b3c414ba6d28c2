//! The input thread. It is never joined, because a read can block forever after a hangup.

use std::{
    sync::{
        Arc, Condvar, Mutex, PoisonError,
        mpsc::{SendError, Sender},
    },
    thread,
    time::Duration,
};

use crossterm::{
    event,
    event::{KeyEventKind, MouseEventKind},
};

use super::UiEvent;
use crate::Msg;

/// Short after a key, since that key may launch an external tool and pause the thread.
const ACTIVE_POLL: Duration = Duration::from_millis(200);
/// Polling every 200 ms accounted for about 7% of the idle dashboard's CPU time.
const IDLE_POLL: Duration = Duration::from_millis(800);
const PAUSE_TIMEOUT: Duration = Duration::from_secs(1);
const WHEEL_ROWS: isize = 3;

/// Pauses and resumes the input thread, which would otherwise steal keys from an external tool.
#[derive(Debug, Clone, Default)]
pub struct InputThread(Arc<(Mutex<InputState>, Condvar)>);

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
enum InputState {
    #[default]
    Reading,
    PauseRequested,
    Paused,
}

impl InputThread {
    pub fn start<M: From<Msg> + Send + 'static>(
        events: Sender<UiEvent<M>>,
    ) -> std::io::Result<Self> {
        let input = Self::default();
        let reader = input.clone();
        thread::Builder::new()
            .name("tui-input".to_owned())
            .spawn(move || reader.read_events(&events))?;
        Ok(input)
    }

    /// Forwards terminal input until the UI thread is gone. A terminal error counts as a hangup.
    ///
    /// It polls with a timeout, so that it notices a request to pause.
    fn read_events<M: From<Msg>>(&self, events: &Sender<UiEvent<M>>) {
        let mut timeout = ACTIVE_POLL;
        loop {
            self.wait_while_paused();

            let input = match event::poll(timeout) {
                Ok(false) => {
                    timeout = IDLE_POLL;
                    continue;
                }
                Ok(true) => event::read(),
                Err(error) => Err(error),
            };
            timeout = ACTIVE_POLL;

            let sent = match input {
                Ok(event) => forward(events, event),
                Err(_) => events.send(UiEvent::Hangup),
            };
            if sent.is_err() {
                return;
            }
        }
    }

    /// Stops reading input. Returns false if already paused or if the thread does not respond in
    /// time.
    pub fn pause(&self) -> bool {
        let (state, changed) = &*self.0;
        let mut state = state.lock().unwrap_or_else(PoisonError::into_inner);
        if *state != InputState::Reading {
            return false;
        }

        *state = InputState::PauseRequested;
        let (mut state, wait) = changed
            .wait_timeout_while(state, PAUSE_TIMEOUT, |state| *state != InputState::Paused)
            .unwrap_or_else(PoisonError::into_inner);

        // Withdraw the request, or the thread would pause later and never be resumed.
        if wait.timed_out() {
            *state = InputState::Reading;
        }
        !wait.timed_out()
    }

    pub fn resume(&self) {
        let (state, changed) = &*self.0;
        *state.lock().unwrap_or_else(PoisonError::into_inner) = InputState::Reading;
        changed.notify_all();
    }

    /// Acknowledges a request to pause, and then blocks until [`Self::resume`] is called.
    fn wait_while_paused(&self) {
        let (state, changed) = &*self.0;
        let mut state = state.lock().unwrap_or_else(PoisonError::into_inner);
        if *state == InputState::PauseRequested {
            *state = InputState::Paused;
            changed.notify_all();
        }
        drop(changed.wait_while(state, |state| *state == InputState::Paused));
    }
}

/// Sends key presses, pastes, left clicks and wheel movements to the UI thread. Ignores other events.
fn forward<M: From<Msg>>(
    events: &Sender<UiEvent<M>>,
    event: event::Event,
) -> Result<(), SendError<UiEvent<M>>> {
    let msg = match event {
        event::Event::Key(key) if key.kind == KeyEventKind::Press => Msg::Key(key),
        event::Event::Paste(text) => Msg::Paste(text),
        event::Event::Mouse(mouse) => match mouse.kind {
            MouseEventKind::Down(event::MouseButton::Left) => {
                Msg::Click((mouse.column, mouse.row).into())
            }
            MouseEventKind::ScrollUp => Msg::Wheel(-WHEEL_ROWS),
            MouseEventKind::ScrollDown => Msg::Wheel(WHEEL_ROWS),
            _ => return Ok(()),
        },
        _ => return Ok(()),
    };
    events.send(UiEvent::Msg(msg.into()))
}
