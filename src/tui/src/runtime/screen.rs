//! Non-blocking terminal output: a writer thread sends one frame at a time.

use std::{
    io::Write,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
        mpsc::{Sender, SyncSender, sync_channel},
    },
    thread,
    time::Instant,
};

use color_eyre::eyre::Result;
use ratatui::{Frame, Terminal, layout::Size};

use super::{
    UiEvent,
    backend::{BufferedBackend, FrameBuffer},
    terminal,
};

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

        // Enter the alternate screen before clearing, or the shell's screen would be erased.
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
        self.draw_now(view).map(drop)
    }

    /// Returns whether a frame is being written.
    pub fn is_busy(&self) -> bool {
        self.writer.is_busy()
    }

    /// Draws unconditionally and returns the bytes sent. The screen must not be busy.
    pub fn draw_now(&mut self, view: impl FnOnce(&mut Frame)) -> Result<usize> {
        self.terminal.draw(view)?;
        self.dirty = false;

        let Some(frame) = self.frames.take() else {
            return Ok(0);
        };
        let bytes = frame.len();
        self.writer.send(frame);
        Ok(bytes)
    }
}

/// Returns the terminal's size, limited to [`MAX_SIZE`].
fn size() -> Result<Size> {
    let (width, height) = crossterm::terminal::size()?;
    Ok(Size {
        width: width.min(MAX_SIZE.width),
        height: height.min(MAX_SIZE.height),
    })
}

/// Handle to the writer thread, the only thread that a stalled terminal blocks.
#[derive(Debug)]
pub struct FrameWriter {
    frames: SyncSender<Vec<u8>>,
    busy: Arc<AtomicBool>,
}

impl FrameWriter {
    /// Starts the thread. It reports each completed write, and exits with a hangup if one fails.
    pub fn start<M: Send + 'static>(
        mut out: impl Write + Send + 'static,
        events: Sender<UiEvent<M>>,
    ) -> std::io::Result<Self> {
        let (frames, queue) = sync_channel::<Vec<u8>>(1);
        let busy = Arc::new(AtomicBool::new(false));
        let writer_busy = Arc::clone(&busy);

        thread::Builder::new()
            .name("tui-tty".to_owned())
            .spawn(move || {
                for frame in queue {
                    let start = Instant::now();
                    let written = out.write_all(&frame);

                    // Clear the flag first, so that the UI thread can draw when the event wakes it.
                    writer_busy.store(false, Ordering::SeqCst);
                    let sent = events.send(if written.is_ok() {
                        UiEvent::FrameWritten(start.elapsed())
                    } else {
                        UiEvent::Hangup
                    });
                    if sent.is_err() || written.is_err() {
                        return;
                    }
                }
            })?;

        Ok(Self { frames, busy })
    }

    pub fn is_busy(&self) -> bool {
        self.busy.load(Ordering::SeqCst)
    }

    /// Queues a frame. The writer must not be busy.
    pub fn send(&self, frame: Vec<u8>) {
        self.busy.store(true, Ordering::SeqCst);
        // The thread exits only after a hangup, which ends the process anyway.
        drop(self.frames.try_send(frame));
    }
}

#[cfg(test)]
mod tests {
    use std::sync::{Mutex, mpsc::channel};

    use super::*;

    #[derive(Clone, Default)]
    struct WriteSizes(Arc<Mutex<Vec<usize>>>);

    impl Write for WriteSizes {
        fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
            self.0.lock().unwrap().push(bytes.len());
            Ok(bytes.len())
        }

        fn flush(&mut self) -> std::io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn each_frame_is_one_write_and_one_event() {
        let (events, received) = channel::<UiEvent>();
        let out = WriteSizes::default();
        let writer = FrameWriter::start(out.clone(), events).unwrap();
        for _ in 0..3 {
            assert!(!writer.is_busy());
            writer.send(vec![b'x'; 4000]);
            assert!(matches!(received.recv().unwrap(), UiEvent::FrameWritten(_)));
        }
        assert_eq!(*out.0.lock().unwrap(), [4000, 4000, 4000]);
    }
}
