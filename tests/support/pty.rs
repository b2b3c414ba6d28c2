//! Test support: runs the dashboard in a pseudo-terminal.

use std::{
    io::{Read, Write},
    sync::{Arc, Mutex, mpsc::channel},
    thread,
    time::{Duration, Instant},
};

use portable_pty::{Child, CommandBuilder, ExitStatus, MasterPty, PtySize, native_pty_system};

/// A process in a pseudo-terminal, with its recorded output.
pub struct Pty {
    pub master: Option<Box<dyn MasterPty + Send>>,
    child: Box<dyn Child + Send + Sync>,
    keys: Option<Box<dyn Write + Send>>,
    written: Arc<Mutex<Vec<u8>>>,
    pub started: Instant,
}

const fn size(cols: u16, rows: u16) -> PtySize {
    PtySize {
        rows,
        cols,
        pixel_width: 0,
        pixel_height: 0,
    }
}

/// Re-executes the test binary as a dashboard on the fixture fleet.
pub fn dashboard(mode: &str) -> CommandBuilder {
    let mut command = CommandBuilder::new(std::env::current_exe().unwrap());
    command.args(["tui::terminal::child", "--exact", "--nocapture"]);
    command.env("DECK_CHILD", mode);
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
        let started = Instant::now();
        let child = pair.slave.spawn_command(command).unwrap();
        Self {
            keys: Some(pair.master.take_writer().unwrap()),
            master: Some(pair.master),
            child,
            written: Arc::default(),
            started,
        }
    }

    /// Starts reading through a simulated link with limited bandwidth and added latency.
    pub fn read_slowly(&mut self, bytes_per_second: usize, latency: Duration) {
        const TURN: Duration = Duration::from_millis(50);
        let mut reader = self.master.as_ref().unwrap().try_clone_reader().unwrap();
        let written = Arc::clone(&self.written);
        let (way, end) = channel::<(Instant, Vec<u8>)>();
        thread::spawn(move || {
            for (due, bytes) in end {
                thread::sleep(due.saturating_duration_since(Instant::now()));
                written.lock().unwrap().extend(bytes);
            }
        });
        thread::spawn(move || {
            let mut bytes = vec![0; bytes_per_second / 20];
            while let Ok(n @ 1..) = reader.read(&mut bytes) {
                let on_its_way = (Instant::now() + latency, bytes[..n].to_vec());
                drop(way.send(on_its_way));
                thread::sleep(TURN);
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
        let mut parser = vt100::Parser::new(rows.try_into().unwrap(), cols.try_into().unwrap(), 0);
        parser.process(&self.bytes());
        parser.screen().clone()
    }

    /// The emulated screen at 80x24.
    pub fn screen(&self) -> vt100::Screen {
        self.screen_at(80, 24)
    }

    /// Asserts that a full repaint, given at least `within` to arrive, leaves the screen unchanged.
    pub fn assert_repaint_unchanged(&mut self, within: Duration) {
        // Written and erased trailing blanks look the same.
        let content = |pty: &Self| {
            let text = pty.screen().contents();
            let lines: Vec<&str> = text.lines().map(str::trim_end).collect();
            lines.join("\n")
        };
        let (before, written) = (content(self), self.bytes().len());
        self.press("\x0c");
        thread::sleep(within);
        self.wait_for("an identical repaint", || {
            self.bytes().len() > written + 200 && content(self) == before
        });
    }

    pub fn press(&mut self, keys: &str) {
        let pipe = self.keys.as_mut().unwrap();
        pipe.write_all(keys.as_bytes()).unwrap();
        pipe.flush().unwrap();
    }

    /// Waits for `text` to appear and returns the time since the process started.
    pub fn until(&self, text: &str) -> Duration {
        self.wait_for(text, || self.screen().contents().contains(text));
        self.started.elapsed()
    }

    /// Polls `condition`, and panics with the screen's content after 30 seconds.
    pub fn wait_for(&self, what: &str, condition: impl Fn() -> bool) {
        let deadline = Instant::now() + Duration::from_secs(30);
        while !condition() {
            assert!(
                Instant::now() < deadline,
                "timed out waiting for `{what}`:\n{}",
                self.screen().contents()
            );
            thread::sleep(Duration::from_millis(5));
        }
    }

    /// Sends a signal to the program.
    pub fn signal(&self, name: &str) {
        let pid = self.child.process_id().unwrap().to_string();
        let sent = std::process::Command::new("kill")
            .args(["-s", name, &pid])
            .status();
        assert!(sent.unwrap().success());
    }

    /// Returns the numbers of threads and open file descriptors.
    pub fn resource_counts(&self) -> [usize; 2] {
        let pid = self.child.process_id().unwrap();
        ["task", "fd"].map(|it| {
            let all = std::fs::read_dir(format!("/proc/{pid}/{it}")).unwrap();
            all.count()
        })
    }

    pub fn memory_mib(&self) -> u64 {
        let pid = self.child.process_id().unwrap();
        let status = std::fs::read_to_string(format!("/proc/{pid}/status")).unwrap();
        let line = status.lines().find(|line| line.starts_with("VmRSS:"));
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

    /// Waits for the process to exit and returns its status and the time waited.
    pub fn ended(&mut self) -> (ExitStatus, Duration) {
        let begin = Instant::now();
        loop {
            if let Some(status) = self.child.try_wait().unwrap() {
                return (status, begin.elapsed());
            }
            assert!(begin.elapsed() < Duration::from_secs(30), "no exit");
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
        let begin = Instant::now();
        // The final output may still be in transit.
        let is_restored = || self.is_cooked() && !self.screen().alternate_screen();
        while !is_restored() && begin.elapsed() < Duration::from_secs(5) {
            thread::sleep(Duration::from_millis(2));
        }
        thread::sleep(Duration::from_millis(20));
        let screen = self.screen();
        assert!(self.is_cooked(), "the terminal is still raw");
        assert!(!screen.alternate_screen(), "still on the alternate screen");
        assert!(!screen.hide_cursor(), "the cursor is still hidden");
        assert!(!screen.bracketed_paste(), "pastes are still bracketed");
    }
}

impl Drop for Pty {
    fn drop(&mut self) {
        drop(self.child.kill());
    }
}
