//! Non-blocking terminal output: a writer thread sends one frame at a time.

use std::{io::Write, sync::mpsc::Sender};

use color_eyre::eyre::Result;
use ratatui::{Frame, Terminal, layout::Size};

use super::{
    UiEvent,
    backend::{FrameBuffer, BufferedBackend},
    terminal,
    tty::FrameWriter,
};
use crate::deck::ui::SMALLEST;

/// Caps the buffers at about 30 MB, since a terminal may report 65535x65535. An 8K screen has
/// 960x270 cells of 8x16 pixels.
const MAX_SIZE: Size = Size {
    width: 1000,
    height: 300,
};

/// Renders frames and passes them to the writer thread.
pub struct TerminalScreen {
    terminal: Terminal<BufferedBackend>,
    frames: FrameBuffer,
    writer: FrameWriter,
    size: Size,
    dirty: bool,
}

impl TerminalScreen {
    /// Opens the terminal. Sends [`UiEvent::FrameWritten`] after each frame.
    pub fn open<M: Send + 'static>(events: Sender<UiEvent<M>>) -> Result<Self> {
        let size = size()?;
        let frames = FrameBuffer::default();
        Ok(Self {
            terminal: Terminal::new(BufferedBackend::new(frames.clone(), size))?,
            frames,
            writer: FrameWriter::start(terminal::open()?, events)?,
            size,
            dirty: true,
        })
    }

    /// Returns the height, or 0 if the terminal is too small for the dashboard.
        pub const fn rows(&self) -> u16 {
        if self.size.width < SMALLEST.0 || self.size.height < SMALLEST.1 {
            return 0;
        }
        self.size.height
    }

    pub const fn mark_dirty(&mut self) {
        self.dirty = true;
    }

    /// Adopts the terminal's current size.
    pub fn resize(&mut self) -> Result<()> {
        let size = size()?;
        // The terminal may have shrunk and grown back, losing content. ratatui repaints only if the
        // size differs.
        if size == self.size {
            return self.clear();
        }
        self.size = size;
        self.terminal.backend_mut().resize(self.size);
        self.dirty = true;
        Ok(())
    }

    /// Makes the next frame a full repaint.
    pub fn clear(&mut self) -> Result<()> {
        self.terminal.clear()?;
        self.dirty = true;
        Ok(())
    }

    /// Queues raw bytes for the next frame.
    pub fn write(&mut self, bytes: &[u8]) -> Result<()> {
        self.frames.write_all(bytes)?;
        self.dirty = true;
        Ok(())
    }

    /// Re-enters the alternate screen and forces a full repaint.
    pub fn reset(&mut self) -> Result<()> {
        self.terminal.backend_mut().reset_cursor_state();
        self.clear()?;
        let cleared = self.frames.take().unwrap_or_default();
        self.frames
            .write_all(&[terminal::ENTER, &cleared].concat())?;
        Ok(())
    }

    /// Draws if the screen is dirty and no write is in progress.
    pub fn draw(&mut self, view: impl FnOnce(&mut Frame)) -> Result<()> {
        if !self.dirty {
            return Ok(());
        }
        if self.writer.is_busy() {
            return Ok(());
        }
        self.draw_now(view)
    }

    /// Returns whether a frame is being written.
        pub fn is_busy(&self) -> bool {
        self.writer.is_busy()
    }

    /// Draws unconditionally. The screen must not be busy.
    pub fn draw_now(&mut self, view: impl FnOnce(&mut Frame)) -> Result<()> {
        self.terminal.draw(view)?;
        self.dirty = false;
        if let Some(frame) = self.frames.take() {
            self.writer.send(frame);
        }
        Ok(())
    }
}

fn size() -> Result<Size> {
    let (width, height) = crossterm::terminal::size()?;
    Ok(Size {
        width: width.min(MAX_SIZE.width),
        height: height.min(MAX_SIZE.height),
    })
}
