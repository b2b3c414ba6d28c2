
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

use super::UiEvent;

/// Handle to the writer thread, the only thread that a stalled terminal blocks.
#[derive(Debug)]
pub struct FrameWriter {
    frames: SyncSender<Vec<u8>>,
    busy: Arc<AtomicBool>,
}

impl FrameWriter {
    pub fn start<M: Send + 'static>(
        mut out: impl Write + Send + 'static,
        events: Sender<UiEvent<M>>,
    ) -> std::io::Result<Self> {
        let (frames, queue) = sync_channel::<Vec<u8>>(1);
        let busy = Arc::new(AtomicBool::new(false));
        let idle = Arc::clone(&busy);
        thread::Builder::new()
            .name("deck-tty".to_owned())
            .spawn(move || {
                for frame in queue {
                    let start = Instant::now();
                    let written = out.write_all(&frame);
                    idle.store(false, Ordering::SeqCst);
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
