//! Test support: a demo fleet in a separate process.

use std::{
    io::{BufRead, BufReader},
    path::Path,
    process::{Child, ChildStderr, Command, Stdio},
    thread,
    time::{Duration, Instant},
};

use portable_pty::CommandBuilder;

/// A demo captain process, killed on drop.
pub struct Demo {
    home: tempfile::TempDir,
    captain: Child,
    /// Kept open so the captain does not write to a closed pipe.
    _stderr: BufReader<ChildStderr>,
}

impl Demo {
    /// Starts 24 servers in three pools and waits until the pools are listed.
    pub fn start() -> Self {
        let home = tempfile::tempdir().unwrap();
        let mut command = pooldeck(home.path());
        command.args(["demo", "--headless", "--servers", "24"]);
        let mut captain = command.stderr(Stdio::piped()).spawn().unwrap();
        // Wait for the lease, or the first command would autostart a second captain.
        let mut first_line = String::new();
        let mut stderr = BufReader::new(captain.stderr.take().unwrap());
        stderr.read_line(&mut first_line).unwrap();
        assert!(first_line.contains("fleet is running"), "{first_line}");
        let demo = Self {
            home,
            captain,
            _stderr: stderr,
        };
        demo.wait("web", "pool list");
        demo
    }

    /// Runs a CLI command and returns its stdout and stderr.
    pub fn run(&self, line: &str) -> String {
        let mut command = pooldeck(self.home.path());
        let output = command.args(line.split(' ')).output().unwrap();
        String::from_utf8(output.stdout).unwrap() + &String::from_utf8(output.stderr).unwrap()
    }

    /// Repeats a command until its output contains `text`.
    pub fn wait(&self, text: &str, line: &str) -> String {
        let end = Instant::now() + Duration::from_secs(90);
        loop {
            let output = self.run(line);
            if output.contains(text) {
                return output;
            }
            assert!(
                Instant::now() < end,
                "timed out waiting for `{text}`: {output}"
            );
            thread::sleep(Duration::from_millis(200));
        }
    }

    /// Builds a command that opens the dashboard on this fleet.
    pub fn dashboard(&self) -> CommandBuilder {
        let folder = self.home.path();
        let mut command = CommandBuilder::new(env!("CARGO_BIN_EXE_pooldeck"));
        command.args(["--store", &store(folder)]);
        command.env("LANG", "C.UTF-8");
        command.env("HOME", folder);
        command.env("XDG_CONFIG_HOME", folder);

        command
    }
}

impl Drop for Demo {
    fn drop(&mut self) {
        drop(self.captain.kill());
        drop(self.captain.wait());
    }
}

fn pooldeck(folder: &Path) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_pooldeck"));
    command.env("HOME", folder).env("XDG_CONFIG_HOME", folder);
    command.args(["--store", &store(folder)]);
    command
}

fn store(folder: &Path) -> String {
    format!("sqlite:{}", folder.join("demo.db").display())
}
