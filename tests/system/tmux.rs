//! The demo dashboard in tmux at 80x24, started from a shell.

use std::{
    path::PathBuf,
    process::Command,
    thread,
    time::{Duration, Instant},
};

/// A private tmux server with one shell window.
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
        tmux.run(&[&status[..], &window[..]].concat());
        tmux
    }

    fn socket(&self) -> PathBuf {
        self.folder.path().join("socket")
    }

    fn run(&self, args: &[&str]) -> String {
        let mut command = Command::new("tmux");
        command.args(["-u", "-f", "/dev/null", "-S"]);
        let output = command.arg(self.socket()).args(args).output();
        let output = output.expect("tmux must be installed");
        assert!(output.status.success(), "tmux {args:?}: {output:?}");
        String::from_utf8(output.stdout).unwrap()
    }

    /// The window's rows.
    fn rows(&self) -> Vec<String> {
        let pane = self.run(&["capture-pane", "-p"]);
        pane.lines().map(ToOwned::to_owned).collect()
    }

    /// Waits until the rows satisfy `condition`.
    fn until(&self, what: &str, condition: impl Fn(&[String]) -> bool) {
        let end = Instant::now() + Duration::from_mins(2);
        loop {
            let rows = self.rows();
            if condition(&rows) {
                return;
            }
            let shown = rows.join("\n");
            assert!(
                Instant::now() < end,
                "timed out waiting for {what}:\n{shown}"
            );
            thread::sleep(Duration::from_millis(5));
        }
    }

    fn until_text(&self, text: &str) {
        self.until(text, |rows| rows.iter().any(|row| row.contains(text)));
    }

    /// Waits for the header and footer of a screen.
    fn until_screen(&self, name: &str) {
        let head = format!("pooldeck › {name}");
        self.until(&head, |rows| {
            rows[0].starts_with(&head) && !rows[23].is_empty()
        });
    }

    /// Sends keys by their tmux names. `:text` is typed into the palette.
    fn press(&self, keys: &[&str]) {
        for key in keys {
            match key.strip_prefix(':') {
                Some(typed) if !typed.is_empty() => {
                    self.run(&["send-keys", ":"]);
                    self.run(&["send-keys", "-l", typed]);
                    self.run(&["send-keys", "Enter"]);
                }
                _ => drop(self.run(&["send-keys", key])),
            }
        }
    }

    /// Repeats `key` until the screen appears. Dialogs ignore input briefly after they change.
    fn press_until(&self, key: &str, head: &str) {
        let head = format!("pooldeck › {head}");
        for _ in 0..600 {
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

/// Each screen, with its key sequence and its palette commands from the home screen.
const SCREENS: &[(&str, &[&str], &[&str])] = &[
    ("Servers  ", &["2"], &[":servers"]),
    ("Runs  ", &["3"], &[":runs"]),
    ("Alerts  ", &["4"], &[":alerts"]),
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

    // Start a run to populate the run screens.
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
        tmux.run(&["resize-window", "-x", &x, "-y", &y]);
        tmux.until("the resized frame", |all| {
            // The header ends with the clock; the last row has the key hints.
            let ends = all[0].chars().count() == columns && all[0].ends_with(char::is_numeric);
            ends && all.len() == rows && !all[rows - 1].is_empty()
        });
    }

    tmux.press(&["q"]);
    tmux.until("the restored shell", |rows| {
        let last = rows.iter().rfind(|row| !row.is_empty());
        rows.iter().any(|row| row == "before") && last.is_some_and(|row| row == "ready:")
    });
    tmux.press(&["echo $((6 * 7))", "Enter"]);
    tmux.until("an answer", |rows| rows.iter().any(|row| row == "42"));
    let left = tmux.run(&[
        "display",
        "-p",
        "#{alternate_on} #{cursor_flag} #{mouse_any_flag}",
    ]);
    assert_eq!(left.trim(), "0 1 0", "alternate screen, cursor, mouse");
}
