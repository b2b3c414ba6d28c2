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

    /// Sends keys by their tmux names.
    fn press(&self, keys: &[&str]) {
        for key in keys {
            self.run(&["send-keys", key]);
        }
    }

    /// Repeats `key` until `text` appears. Dialogs ignore input briefly after they change.
    fn press_until(&self, key: &str, text: &str) {
        for _ in 0..600 {
            self.press(&[key]);
            let end = Instant::now() + Duration::from_millis(200);
            while Instant::now() < end {
                if self.rows().iter().any(|row| row.contains(text)) {
                    return;
                }
            }
        }
        panic!("{key} does not lead to {text}:\n{}", self.rows().join("\n"));
    }
}

impl Drop for Tmux {
    fn drop(&mut self) {
        let mut command = Command::new("tmux");
        command.arg("-S").arg(self.socket()).arg("kill-server");
        drop(command.output());
    }
}

const HOME: &str = "NODES";

/// Text that identifies a screen, and the keys that open it from the overview.
const SCREENS: &[(&str, &[&str])] = &[
    ("servers by", &["2"]),
    ("OPERATION", &["3"]),
    ("SEVERITY", &["4"]),
    ("EVENT", &["5"]),
    ("› batch", &["Enter"]),
    ("› r1-07", &[":r1-07", "Enter"]),
    ("› Run ", &["3", "Enter"]),
    ("› Log", &["3", "Enter", "l"]),
    ("› Help", &["?"]),
    ("› Resize", &["R"]),
    ("› Review", &["R", "+", "Enter"]),
    ("› New pool", &["N"]),
    ("Actions:", &["A"]),
];

#[test]
fn every_screen_is_reachable_and_the_shell_is_restored() {
    let tmux = Tmux::start();
    tmux.until_text("ready:");
    tmux.press(&["echo before", "Enter"]);
    let demo = format!("{} demo", env!("CARGO_BIN_EXE_pooldeck"));
    tmux.press(&[&demo, "Enter"]);
    tmux.until_text(HOME);

    tmux.press(&["jj", "R", "+", "Enter"]);
    tmux.press_until("Y", "› Run ");

    for (text, keys) in SCREENS {
        tmux.press_until("Escape", HOME);
        tmux.press(&["g"]);
        tmux.press(keys);
        tmux.until_text(text);
    }

    tmux.press_until("Escape", "q quit");
    for (columns, rows) in [(132, 43), (60, 16), (80, 24)] {
        let [x, y] = [columns, rows].map(|n: usize| n.to_string());
        tmux.run(&["resize-window", "-x", &x, "-y", &y]);
        tmux.until("the resized frame", |all| {
            let ends = all[1].chars().count() == columns && all[1].ends_with('╮');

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
