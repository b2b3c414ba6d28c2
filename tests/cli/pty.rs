//! Test support: runs the dashboard in a pseudo-terminal.

use std::{
    io::{Read, Write},
    sync::{Arc, Mutex, mpsc::channel},
    thread,
    time::{Duration, Instant},
};

use portable_pty::{Child, CommandBuilder, ExitStatus, MasterPty, PtySize, native_pty_system};
use rustix::process::{Pid, Signal, kill_process};

/// Only keeps a failing test from hanging.
const TIMEOUT: Duration = Duration::from_mins(2);

pub fn signal(pid: u32, signal: Signal) {
    let pid = Pid::from_raw(pid.try_into().unwrap()).unwrap();
    kill_process(pid, signal).unwrap();
}

/// A process in a pseudo-terminal, with its recorded output.
pub struct Pty {
    pub master: Option<Box<dyn MasterPty + Send>>,
    child: Box<dyn Child + Send + Sync>,
    keys: Option<Box<dyn Write + Send>>,
    written: Arc<Mutex<Vec<u8>>>,
    /// An 80x24 terminal emulator, and how many bytes of `written` it has processed.
    emulator: Mutex<(vt100::Parser, usize)>,
}

const fn size(cols: u16, rows: u16) -> PtySize {
    PtySize {
        rows,
        cols,
        pixel_width: 0,
        pixel_height: 0,
    }
}

fn emulator(cols: u16, rows: u16) -> vt100::Parser {
    vt100::Parser::new(rows.try_into().unwrap(), cols.try_into().unwrap(), 0)
}

/// Re-executes the test binary as a dashboard on the fixture fleet.
pub fn dashboard(mode: &str) -> CommandBuilder {
    let mut command = CommandBuilder::new(std::env::current_exe().unwrap());
    command.args(["dashboard::terminal::child", "--exact", "--nocapture"]);
    command.env("POOLDECK_TEST_CHILD", mode);
    command.env("LANG", "C.UTF-8");
    command.env("TERM", "xterm-256color");
    // Ignore the developer's theme and key map.
    command.env("XDG_CONFIG_HOME", "/nonexistent");
    for name in ["NO_COLOR", "LC_ALL", "LC_CTYPE", "POOLDECK_THEME"] {
        command.env_remove(name);
    }
    command
}

impl Pty {
    /// Starts a process in an 80x24 terminal and records its output.
    pub fn start(command: CommandBuilder) -> Self {
        let mut pty = Self::stalled(command);
        pty.read();
        pty
    }

    /// Starts a process without reading its output, like a stalled terminal.
    pub fn stalled(command: CommandBuilder) -> Self {
        let pair = native_pty_system().openpty(size(80, 24)).unwrap();
        let child = pair.slave.spawn_command(command).unwrap();
        Self {
            keys: Some(pair.master.take_writer().unwrap()),
            master: Some(pair.master),
            child,
            written: Arc::default(),
            emulator: Mutex::new((emulator(80, 24), 0)),
        }
    }

    /// Starts reading through a simulated link with limited bandwidth and added latency.
    pub fn read_slowly(&mut self, bytes_per_second: usize, latency: Duration) {
        const READ_INTERVAL: Duration = Duration::from_millis(50);
        let mut reader = self.master.as_ref().unwrap().try_clone_reader().unwrap();
        let written = Arc::clone(&self.written);
        let (sender, receiver) = channel::<(Instant, Vec<u8>)>();
        thread::spawn(move || {
            for (due, bytes) in receiver {
                thread::sleep(due.saturating_duration_since(Instant::now()));
                written.lock().unwrap().extend(bytes);
            }
        });
        thread::spawn(move || {
            let mut bytes = vec![0; bytes_per_second / 20];
            while let Ok(n @ 1..) = reader.read(&mut bytes) {
                let packet = (Instant::now() + latency, bytes[..n].to_vec());
                drop(sender.send(packet));
                thread::sleep(READ_INTERVAL);
            }
        });
    }

    /// Starts reading the output.
    pub fn read(&mut self) {
        let mut reader = self.master.as_ref().unwrap().try_clone_reader().unwrap();
        let written = Arc::clone(&self.written);
        thread::spawn(move || {
            let mut bytes = vec![0; 65536];
            while let Ok(n @ 1..) = reader.read(&mut bytes) {
                written.lock().unwrap().extend_from_slice(&bytes[..n]);
            }
        });
    }

    pub fn bytes(&self) -> Vec<u8> {
        self.written.lock().unwrap().clone()
    }

    /// Replays the output in a terminal emulator of this size.
    pub fn screen_at(&self, cols: u16, rows: u16) -> vt100::Screen {
        let mut parser = emulator(cols, rows);
        parser.process(&self.bytes());
        parser.screen().clone()
    }

    /// The emulated screen at 80x24.
    pub fn screen(&self) -> vt100::Screen {
        let (parser, processed) = &mut *self.emulator.lock().unwrap();
        let bytes = self.bytes();
        parser.process(&bytes[*processed..]);
        *processed = bytes.len();
        parser.screen().clone()
    }

    /// Returns whether `text` was on the screen at any time.
    pub fn has_shown(&self, text: &str) -> bool {
        let mut parser = emulator(80, 24);
        self.bytes()
            .split_inclusive(|byte| *byte == 0x1b)
            .any(|chunk| {
                parser.process(chunk);
                parser.screen().contents().contains(text)
            })
    }

    /// Counts the bytes that arrive during the next `window`.
    pub fn bytes_during(&self, window: Duration) -> usize {
        let before = self.bytes().len();
        thread::sleep(window);
        self.bytes().len() - before
    }

    /// Waits until there has been no output for several clock ticks.
    pub fn until_idle(&self) {
        self.wait_for("the output to stop", || {
            self.bytes_during(Duration::from_millis(2500)) == 0
        });
    }

    /// Asserts that a full repaint leaves the idle screen unchanged.
    pub fn assert_repaint_unchanged(&mut self) {
        self.until_idle();
        // Written and erased trailing blanks look the same.
        let content = |pty: &Self| {
            let text = pty.screen().contents();
            let lines: Vec<&str> = text.lines().map(str::trim_end).collect();
            lines.join("\n")
        };
        let (before, written) = (content(self), self.bytes().len());
        self.press("\x0c");
        self.wait_for("an identical repaint", || {
            self.bytes().len() > written + 200 && content(self) == before
        });
    }

    pub fn press(&mut self, keys: &str) {
        let pipe = self.keys.as_mut().unwrap();
        pipe.write_all(keys.as_bytes()).unwrap();
        pipe.flush().unwrap();
    }

    /// Waits for `text` to appear.
    pub fn until(&self, text: &str) {
        let mut searched = None;
        self.wait_for(text, || {
            let length = self.written.lock().unwrap().len();
            let has_new_output = searched.replace(length) != Some(length);
            has_new_output && self.screen().contents().contains(text)
        });
    }

    /// Presses `Y` until `text` appears. Dialogs ignore it briefly after they change.
    pub fn confirm_until(&mut self, text: &str) {
        self.press_until("Y", text);
    }

    /// Presses `keys` once a second until `text` appears.
    pub fn press_until(&mut self, keys: &str, text: &str) {
        let deadline = Instant::now() + TIMEOUT;
        while !self.has_shown(text) {
            assert!(Instant::now() < deadline, "timed out waiting for `{text}`");
            self.press(keys);
            thread::sleep(Duration::from_secs(1));
        }
    }

    /// Polls `condition`, and panics with the screen's content on timeout.
    pub fn wait_for(&self, what: &str, mut condition: impl FnMut() -> bool) {
        let deadline = Instant::now() + TIMEOUT;
        while !condition() {
            assert!(
                Instant::now() < deadline,
                "timed out waiting for `{what}`:\n{}",
                self.screen().contents()
            );
            thread::sleep(Duration::from_millis(5));
        }
    }

    pub fn pid(&self) -> u32 {
        self.child.process_id().unwrap()
    }

    pub fn signal(&self, number: Signal) {
        signal(self.pid(), number);
    }

    /// Returns the numbers of threads and open file descriptors.
    pub fn resource_counts(&self) -> [usize; 2] {
        let pid = self.pid();
        ["task", "fd"].map(|it| {
            let all = std::fs::read_dir(format!("/proc/{pid}/{it}")).unwrap();
            all.count()
        })
    }

    /// Returns the process's anonymous resident memory (`RssAnon` in proc(5)), in MiB.
    ///
    /// Total RSS also counts the mapped executable, which varies with the state of the page cache.
    pub fn anonymous_memory_mib(&self) -> u64 {
        let pid = self.pid();
        let status = std::fs::read_to_string(format!("/proc/{pid}/status")).unwrap();
        let line = status.lines().find(|line| line.starts_with("RssAnon:"));
        let kib = line.and_then(|line| line.split_whitespace().nth(1));
        kib.unwrap().parse::<u64>().unwrap() >> 10
    }

    /// Closes the master side of the terminal.
    pub fn hang_up(&mut self) {
        self.keys = None;
        self.master = None;
    }

    pub fn resize(&self, cols: u16, rows: u16) {
        self.master
            .as_ref()
            .unwrap()
            .resize(size(cols, rows))
            .unwrap();
    }

    /// Waits for the process to exit.
    pub fn ended(&mut self) -> ExitStatus {
        let begin = Instant::now();
        loop {
            if let Some(status) = self.child.try_wait().unwrap() {
                return status;
            }
            assert!(begin.elapsed() < TIMEOUT, "timed out waiting for exit");
            thread::sleep(Duration::from_millis(2));
        }
    }

    /// Returns whether the terminal is in canonical mode.
    pub fn is_cooked(&self) -> bool {
        let termios = self.master.as_ref().unwrap().get_termios().unwrap();
        format!("{:?}", termios.local_flags).contains("ICANON")
    }

    /// Asserts that the terminal modes were restored.
    pub fn assert_restored(&self) {
        // The final output may still be in transit.
        self.wait_for("canonical mode", || self.is_cooked());
        self.wait_for("the main screen", || !self.screen().alternate_screen());
        self.wait_for("the cursor", || !self.screen().hide_cursor());
        self.wait_for("bracketed paste off", || !self.screen().bracketed_paste());
    }
}

impl Drop for Pty {
    fn drop(&mut self) {
        drop(self.child.kill());
    }
}
