//! Test support: a demo fleet in a separate process.

use std::{
    fs,
    io::{BufRead, BufReader},
    os::unix::fs::PermissionsExt,
    path::Path,
    process::{Child, ChildStderr, Command, Stdio},
    thread,
    time::{Duration, Instant},
};

use portable_pty::CommandBuilder;

/// The fleet. It ends with this value.
pub struct Demo {
    home: tempfile::TempDir,
    captain: Child,
    /// Kept to the end: whoever closes it breaks what is said next.
    _notes: BufReader<ChildStderr>,
}

impl Demo {
    /// 24 servers and three pools, all of them seen.
    pub fn start() -> Self {
        let home = tempfile::tempdir().unwrap();
        let mut command = pooldeck(home.path());
        command.args(["demo", "--headless", "--servers", "24"]);
        let mut captain = command.stderr(Stdio::piped()).spawn().unwrap();
        // Who asked before it holds the lease would start another one.
        let mut lives = String::new();
        let mut notes = BufReader::new(captain.stderr.take().unwrap());
        notes.read_line(&mut lives).unwrap();
        assert!(lives.contains("lives in"), "{lives}");
        let demo = Self {
            home,
            captain,
            _notes: notes,
        };
        demo.wait("web", "pool list");
        demo
    }

    /// What a verb prints.
    pub fn says(&self, verb: &str) -> String {
        let mut command = pooldeck(self.home.path());
        let said = command.args(verb.split(' ')).output().unwrap();
        String::from_utf8(said.stdout).unwrap() + &String::from_utf8(said.stderr).unwrap()
    }

    /// Asks a verb until it prints a text.
    pub fn wait(&self, text: &str, verb: &str) -> String {
        let end = Instant::now() + Duration::from_secs(90);
        loop {
            let said = self.says(verb);
            if said.contains(text) {
                return said;
            }
            assert!(Instant::now() < end, "`{text}` did not come: {said}");
            thread::sleep(Duration::from_millis(200));
        }
    }

    /// The deck, as somebody opens it who has k9s.
    pub fn deck(&self) -> CommandBuilder {
        let folder = self.home.path();
        let mut command = CommandBuilder::new(env!("CARGO_BIN_EXE_pooldeck"));
        command.args(["--store", &store(folder)]);
        command.env("LANG", "C.UTF-8");
        command.env("HOME", folder);
        command.env("XDG_CONFIG_HOME", folder);
        command.env("PATH", with_k9s(folder));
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

/// A PATH on which there is a k9s.
fn with_k9s(folder: &Path) -> String {
    let k9s = folder.join("k9s");
    fs::write(&k9s, "#!/bin/sh\n").unwrap();
    fs::set_permissions(&k9s, fs::Permissions::from_mode(0o755)).unwrap();
    format!("{}:{}", folder.display(), std::env::var("PATH").unwrap())
}
