
use std::time::{Duration, Instant};

use color_eyre::eyre::Result;

use super::{App, visit};
use crate::deck::{Msg, update, view};

impl App {
    /// Draws a frame if one is due and the terminal is free.
    pub(super) fn draw(&mut self) -> Result<()> {
        if visit::is_running() {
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
    pub(super) fn check_lag(&mut self) {
        if self.lag.skipped(self.pacer.since_last_frame(Instant::now())) {
            drop(update(&mut self.model, Msg::Shown(false)));
        }
    }

    pub(super) fn draw_now(&mut self) -> Result<()> {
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
