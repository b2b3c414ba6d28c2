//! A ratatui backend that buffers each frame, so that it reaches the terminal in one write.

use std::{cell::RefCell, io, io::Write, rc::Rc};

use ratatui::{
    backend::{Backend, ClearType, CrosstermBackend, WindowSize},
    buffer::Cell,
    layout::{Position, Size},
};

/// Synchronized output (DEC mode 2026). Terminals without support ignore it.
const SYNC_BEGIN: &[u8] = b"\x1b[?2026h";
const SYNC_END: &[u8] = b"\x1b[?2026l";

/// Smaller frames do not tear, and the markers would double their size.
const MIN_SYNC_BYTES: usize = 64;

/// Shared output buffer. `flush` does nothing, because ratatui flushes twice per frame.
#[derive(Debug, Clone, Default)]
pub struct FrameBuffer(Rc<RefCell<Vec<u8>>>);

impl FrameBuffer {
    /// Takes the buffered frame; `None` if nothing changed.
    pub fn take(&self) -> Option<Vec<u8>> {
        let drawn = std::mem::take(&mut *self.0.borrow_mut());
        match drawn.len() {
            0 => None,
            1..MIN_SYNC_BYTES => Some(drawn),
            _ => Some([SYNC_BEGIN, &drawn, SYNC_END].concat()),
        }
    }
}

impl Write for FrameBuffer {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.borrow_mut().extend_from_slice(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// A backend for slow links that never queries the terminal.
///
/// crossterm's encoder writes 25 bytes for an unchanged frame, and four times as much as this one
/// for a changed digit.
#[derive(Debug)]
pub struct BufferedBackend {
    inner: CrosstermBackend<FrameBuffer>,
    frames: FrameBuffer,
    size: Size,
    cursor_hidden: bool,
}

impl BufferedBackend {
    pub fn new(frames: FrameBuffer, size: Size) -> Self {
        Self {
            inner: CrosstermBackend::new(frames.clone()),
            frames,
            size,
            cursor_hidden: false,
        }
    }

    pub const fn resize(&mut self, size: Size) {
        self.size = size;
    }

    /// Call after another program used the terminal and may have shown the cursor.
    pub const fn reset_cursor_state(&mut self) {
        self.cursor_hidden = false;
    }
}

impl Backend for BufferedBackend {
    type Error = io::Error;

    fn draw<'a, I>(&mut self, content: I) -> io::Result<()>
    where
        I: Iterator<Item = (u16, u16, &'a Cell)>,
    {
        let bytes = super::ansi::encode(content, self.size.width);
        self.frames.write_all(bytes.as_bytes())
    }

    fn hide_cursor(&mut self) -> io::Result<()> {
        if !self.cursor_hidden {
            self.cursor_hidden = true;
            self.inner.hide_cursor()?;
        }
        Ok(())
    }

    fn show_cursor(&mut self) -> io::Result<()> {
        self.cursor_hidden = false;
        self.inner.show_cursor()
    }

    fn get_cursor_position(&mut self) -> io::Result<Position> {
        // The query takes 2 s on a terminal that does not reply, and nothing uses the result.
        Ok(Position::ORIGIN)
    }

    fn set_cursor_position<P: Into<Position>>(&mut self, position: P) -> io::Result<()> {
        self.inner.set_cursor_position(position)
    }

    fn clear(&mut self) -> io::Result<()> {
        self.inner.clear()
    }

    fn clear_region(&mut self, region: ClearType) -> io::Result<()> {
        self.inner.clear_region(region)
    }

    fn size(&self) -> io::Result<Size> {
        Ok(self.size)
    }

    fn window_size(&mut self) -> io::Result<WindowSize> {
        Ok(WindowSize {
            columns_rows: self.size,
            pixels: Size::default(),
        })
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use ratatui::{Terminal, layout::Rect, style::Stylize, text::Line};

    use super::*;

    fn terminal() -> (Terminal<BufferedBackend>, FrameBuffer) {
        crossterm::style::force_color_output(true);
        let frames = FrameBuffer::default();
        let size = Size {
            width: 80,
            height: 24,
        };
        let terminal = Terminal::new(BufferedBackend::new(frames.clone(), size)).unwrap();
        (terminal, frames)
    }

    fn draw(terminal: &mut Terminal<BufferedBackend>, text: &str) {
        let line = Line::from(text.to_owned()).reversed();
        terminal
            .draw(|frame| frame.render_widget(line, Rect::new(0, 0, 80, 1)))
            .unwrap();
    }

    #[test]
    fn frame_is_synchronized_and_unchanged_frame_is_empty() {
        let (mut terminal, frames) = terminal();
        draw(&mut terminal, &"beta ".repeat(16));
        let first = frames.take().unwrap();
        assert!(first.starts_with(SYNC_BEGIN) && first.ends_with(SYNC_END));
        draw(&mut terminal, &"beta ".repeat(16));
        assert_eq!(frames.take(), None);
    }

    #[test]
    fn clock_tick_takes_at_most_20_bytes() {
        let (mut terminal, frames) = terminal();
        draw(&mut terminal, "12:41:07");
        drop(frames.take());
        draw(&mut terminal, "12:41:08");
        let bytes = frames.take().unwrap().len();
        assert!(bytes <= 20, "{bytes} bytes");
    }
}
