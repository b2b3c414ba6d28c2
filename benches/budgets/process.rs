//! The real binary in an 80x24 pseudo-terminal.

use std::{
    env, fs,
    io::{Read, Write},
    path::Path,
    sync::mpsc::{Receiver, channel},
    thread,
    time::{Duration, Instant},
};

use portable_pty::{Child, CommandBuilder, PtyPair, PtySize, native_pty_system};

const TIMEOUT: Duration = Duration::from_secs(30);

pub struct Dashboard {
    child: Box<dyn Child + Send + Sync>,
    keys: Box<dyn Write + Send>,
    /// Complete frames, with the arrival time of their last byte.
    frames: Receiver<(Instant, Vec<u8>)>,
    emulator: vt100::Parser,
    pub started: Instant,
    /// Closing it would terminate the process.
    _pair: PtyPair,
}

fn binary() -> std::path::PathBuf {
    let binary =
        env::var_os("POOLDECK_BINARY").unwrap_or_else(|| env!("CARGO_BIN_EXE_pooldeck").into());
    fs::canonicalize(binary).expect("the binary must exist")
}

/// Evicts the executable from the page cache, so that RSS is comparable between runs.
///
/// RSS includes the executable's mapped pages, and is several MB higher if the file was just written.
pub fn evict_binary() {
    let file = fs::File::open(binary()).unwrap();
    file.sync_all().unwrap();
    rustix::fs::fadvise(&file, 0, None, rustix::fs::Advice::DontNeed).unwrap();
}

impl Dashboard {
    pub fn start(dir: &Path, flags: &[&str]) -> Self {
        let pair = native_pty_system()
            .openpty(PtySize {
                rows: 24,
                cols: 80,
                ..PtySize::default()
            })
            .unwrap();
        let mut command = CommandBuilder::new(binary());
        command.args(flags);
        command.args(["--store", &format!("sqlite:{}/pooldeck.db", dir.display())]);
        command.env("LC_ALL", "C.UTF-8");
        command.env("TERM", "xterm-256color");
        command.env("HOME", dir);
        command.env("XDG_CONFIG_HOME", dir);
        command.env_remove("NO_COLOR");
        let mut reader = pair.master.try_clone_reader().unwrap();
        let (sender, frames) = channel();
        thread::spawn(move || {
            let (mut chunk, mut frame) = (vec![0; 65_536], Vec::new());
            while let Ok(n @ 1..) = reader.read(&mut chunk) {
                let arrived = Instant::now();
                frame.extend(&chunk[..n]);
                // Synchronized output brackets every frame that could span several reads.
                let text = String::from_utf8_lossy(&frame);
                if text.rfind("\x1b[?2026h") <= text.rfind("\x1b[?2026l") {
                    drop(sender.send((arrived, std::mem::take(&mut frame))));
                }
            }
        });
        Self {
            keys: pair.master.take_writer().unwrap(),
            frames,
            emulator: vt100::Parser::new(24.try_into().unwrap(), 80.try_into().unwrap(), 0),
            started: Instant::now(),
            child: pair.slave.spawn_command(command).unwrap(),
            _pair: pair,
        }
    }

    pub fn shows(&self, text: &str) -> bool {
        self.emulator.screen().contents().contains(text)
    }

    /// Returns the arrival time of the next frame that shows `text`.
    pub fn until(&mut self, text: &str) -> Instant {
        let deadline = Instant::now() + TIMEOUT;
        while let Ok((arrived, frame)) = self
            .frames
            .recv_timeout(deadline.saturating_duration_since(Instant::now()))
        {
            self.emulator.process(&frame);
            if self.shows(text) {
                return arrived;
            }
        }
        panic!("no `{text}` in:\n{}", self.emulator.screen().contents());
    }

    /// Processes the output that has arrived, and returns its size in bytes.
    pub fn drain(&mut self) -> u32 {
        let bytes: Vec<u8> = self
            .frames
            .try_iter()
            .flat_map(|(_, frame)| frame)
            .collect();
        self.emulator.process(&bytes);
        bytes.len().try_into().unwrap()
    }

    /// Returns the time from pressing `keys` until `text` appears.
    pub fn press(&mut self, keys: &str, text: &str) -> Duration {
        self.drain();
        assert!(!self.shows(text), "`{text}` is shown before {keys:?}");
        let pressed = Instant::now();
        self.keys.write_all(keys.as_bytes()).unwrap();
        self.until(text) - pressed
    }

    fn read_proc(&self, file: &str) -> String {
        let pid = self.child.process_id().unwrap();
        fs::read_to_string(format!("/proc/{pid}/{file}")).unwrap()
    }

    /// Returns the CPU time used, in seconds. `/proc` counts in ticks of 10 ms.
    pub fn cpu_seconds(&self) -> f64 {
        let stat = self.read_proc("stat");
        let fields: Vec<&str> = stat.rsplit_once(") ").unwrap().1.split(' ').collect();
        let ticks: u32 = [11, 12]
            .map(|at: usize| fields[at].parse::<u32>().unwrap())
            .iter()
            .sum();
        f64::from(ticks) / 100.0
    }

    /// Returns a field of `/proc/PID/status`, such as `VmHWM:`, in MB.
    pub fn memory(&self, field: &str) -> f64 {
        let status = self.read_proc("status");
        let line = status.lines().find(|line| line.starts_with(field)).unwrap();
        let kb: u32 = line.split_whitespace().nth(1).unwrap().parse().unwrap();
        f64::from(kb) * 1024.0 / 1_000_000.0
    }
}

impl Drop for Dashboard {
    fn drop(&mut self) {
        drop(self.child.kill());
        drop(self.child.wait());
    }
}
