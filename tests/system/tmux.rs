//! The deck as most people have it: in tmux, at 80x24, started from a shell. The demo is what they see.

use std::{
    path::PathBuf,
    process::Command,
    thread,
    time::{Duration, Instant},
};

/// A tmux of its own with one window, in which a shell waits.
struct Tmux {
    folder: tempfile::TempDir,
}

impl Tmux {
    fn start() -> Self {
        let tmux = Self {
            folder: tempfile::tempdir().unwrap(),
        };
        let home = tmux.folder.path().display();
        let shell = format!("env HOME={home} XDG_CONFIG_HOME={home} LANG=C.UTF-8 PS1='ready: ' sh");
        let status = ["start-server", ";", "set", "-g", "status", "off", ";"];
        let window = ["new-session", "-d", "-x", "80", "-y", "24", &shell];
        tmux.tell(&[&status[..], &window[..]].concat());
        tmux
    }

    fn socket(&self) -> PathBuf {
        self.folder.path().join("socket")
    }

    fn tell(&self, words: &[&str]) -> String {
        let mut command = Command::new("tmux");
        command.args(["-u", "-f", "/dev/null", "-S"]);
        let said = command.arg(self.socket()).args(words).output();
        let said = said.expect("`tmux` is there: .ci/run installs it");
        assert!(said.status.success(), "tmux {words:?}: {said:?}");
        String::from_utf8(said.stdout).unwrap()
    }

    /// The window's rows.
    fn rows(&self) -> Vec<String> {
        let pane = self.tell(&["capture-pane", "-p"]);
        pane.lines().map(ToOwned::to_owned).collect()
    }

    /// Waits until the rows are as they should be.
    fn until(&self, what: &str, so: impl Fn(&[String]) -> bool) {
        let end = Instant::now() + Duration::from_secs(10);
        loop {
            let rows = self.rows();
            if so(&rows) {
                return;
            }
            let shown = rows.join("\n");
            assert!(Instant::now() < end, "{what} did not come:\n{shown}");
            thread::sleep(Duration::from_millis(5));
        }
    }

    fn until_text(&self, text: &str) {
        self.until(text, |rows| rows.iter().any(|row| row.contains(text)));
    }

    /// Waits for a screen: its name above, and something below it.
    fn until_screen(&self, name: &str) {
        let head = format!("pooldeck › {name}");
        self.until(&head, |rows| {
            rows[0].starts_with(&head) && !rows[23].is_empty()
        });
    }

    /// Keys by tmux's names; what begins with a colon is typed into the palette.
    fn press(&self, keys: &[&str]) {
        for key in keys {
            match key.strip_prefix(':') {
                Some(typed) if !typed.is_empty() => {
                    self.tell(&["send-keys", ":"]);
                    self.tell(&["send-keys", "-l", typed]);
                    self.tell(&["send-keys", "Enter"]);
                }
                _ => drop(self.tell(&["send-keys", key])),
            }
        }
    }

    /// Presses it until the screen is there: some keys are not heard for a moment.
    fn press_until(&self, key: &str, head: &str) {
        let head = format!("pooldeck › {head}");
        for _ in 0..50 {
            self.press(&[key]);
            let end = Instant::now() + Duration::from_millis(200);
            while Instant::now() < end {
                if self.rows()[0].starts_with(&head) {
                    return;
                }
            }
        }
        panic!("{key} does not lead to {head}:\n{}", self.rows().join("\n"));
    }
}

impl Drop for Tmux {
    fn drop(&mut self) {
        let mut command = Command::new("tmux");
        command.arg("-S").arg(self.socket()).arg("kill-server");
        drop(command.output());
    }
}

const HOME: &str = "Pools  ";

/// Each screen with the keys that lead there from home, and the same through the palette.
const SCREENS: &[(&str, &[&str], &[&str])] = &[
    ("Servers  ", &["2"], &[":servers"]),
    ("Runs  ", &["3"], &[":runs"]),
    ("Problems  ", &["4"], &[":problems"]),
    ("History  ", &["5"], &[":history"]),
    ("Pools › batch", &["Enter"], &[":pool batch"]),
    ("Servers › r1-07", &["2", "g", "Enter"], &[":server r1-07"]),
    ("Runs › 1 ", &["3", "Enter"], &[":run 1"]),
    ("Runs › 1 › log", &["3", "Enter", "l"], &[":run 1", ":log"]),
    ("Keys  ", &["?"], &[":help"]),
    ("Enable  ", &["O"], &[":enable"]),
    ("Enable › lines", &["O", "*", "w"], &[":enable", ":lines"]),
    ("Resize  ", &["R"], &[":resize"]),
    (
        "Preview  ",
        &["R", "8", "0", "Enter"],
        &[":resize", "8", "0", "Enter"],
    ),
    ("Actions  ", &["A"], &[":actions"]),
    ("New pool  ", &["A", "j", "Enter"], &[":new pool", "Enter"]),
    ("Find  ", &[":"], &[":find"]),
];

#[test]
fn every_screen_is_reachable_and_the_shell_is_restored() {
    let tmux = Tmux::start();
    tmux.until_text("ready:");
    tmux.press(&["echo before", "Enter"]);
    let demo = format!("{} demo", env!("CARGO_BIN_EXE_pooldeck"));
    tmux.press(&[&demo, "Enter"]);
    tmux.until_text("spare         7 servers");

    // Something to look at: a pool grows because somebody has read what that means and said yes.
    tmux.press(&["j", "R", "4", "8"]);
    tmux.until_text("closest fit");
    tmux.press(&["Enter"]);
    tmux.until_text("Y confirms: grow lab");
    tmux.press_until("Y", "Runs › 1");

    for (name, keys, typed) in SCREENS {
        for way in [keys, typed] {
            tmux.press_until("Escape", HOME);
            tmux.press(&["g"]);
            tmux.press(way);
            tmux.until_screen(name);
        }
    }

    tmux.press_until("Escape", HOME);
    for (columns, rows) in [(132, 43), (60, 16), (80, 24)] {
        let [x, y] = [columns, rows].map(|n: usize| n.to_string());
        tmux.tell(&["resize-window", "-x", &x, "-y", &y]);
        tmux.until("the picture in its new size", |all| {
            // The clock ends the first row, the keys stand in the last.
            let ends = all[0].chars().count() == columns && all[0].ends_with(char::is_numeric);
            ends && all.len() == rows && !all[rows - 1].is_empty()
        });
    }

    tmux.press(&["q"]);
    tmux.until("the shell as it was", |rows| {
        let last = rows.iter().rfind(|row| !row.is_empty());
        rows.iter().any(|row| row == "before") && last.is_some_and(|row| row == "ready:")
    });
    tmux.press(&["echo $((6 * 7))", "Enter"]);
    tmux.until("an answer", |rows| rows.iter().any(|row| row == "42"));
    let left = tmux.tell(&[
        "display",
        "-p",
        "#{alternate_on} #{cursor_flag} #{mouse_any_flag}",
    ]);
    assert_eq!(left.trim(), "0 1 0", "alternate screen, cursor, mouse");
}
