//! The files for a custom theme and key map are read at startup.

use std::fs;

use crate::pty::{self, Pty};

#[test]
fn invalid_file_is_reported_and_valid_file_is_applied() {
    let home = tempfile::tempdir().unwrap();
    let dir = home.path().join("pooldeck");
    fs::create_dir(&dir).unwrap();
    fs::write(dir.join("theme.yaml"), "ok: gren\n").unwrap();
    fs::write(dir.join("keys.yaml"), "servers: z\n").unwrap();
    let mut command = pty::dashboard("default");
    command.env("XDG_CONFIG_HOME", home.path());
    let mut pty = Pty::start(command);
    pty.until("theme.yaml: ok: unknown style `gren`");
    pty.until("`green`");
    pty.press("z");
    pty.until("ZONE");
}
