//! Reads the feed from another host by running `pooldeck wall --feed` over SSH.
//!
//! Every failure starts a new `ssh` process, which also picks up DNS and key changes.

use std::{
    hash::{BuildHasher, Hasher, RandomState},
    io::{BufRead, BufReader, Read},
    process::{Child, Stdio},
    str::FromStr,
    sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel, sync_channel},
    thread,
    time::Duration,
};

use pooldeck_model::{Diagnostic, ErrorKind, text::json_bytes};

use super::{
    feed::FeedMessage, model::WallMsg, redact::Redactor, runtime::ExitOnDrop, view::MAX_VIEW_BYTES,
};
use crate::runtime::UiEvent;

/// Four missed heartbeats mean a dead connection, even if TCP has not noticed.
const READ_TIMEOUT: Duration = Duration::from_secs(20);
const MAX_BACKOFF_SECONDS: u64 = 60;
const MAX_ERROR_CHARS: usize = 200;
/// Rate limit for a peer that floods the feed.
const MIN_READ_INTERVAL: Duration = Duration::from_millis(50);
const MAX_STDERR_LINE_BYTES: u64 = 4096;

/// The SSH destination from `--via ssh:HOST`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Via(pub String);

impl FromStr for Via {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let host = text.strip_prefix("ssh:").ok_or("expected `ssh:HOST`")?;
        let is_invalid = |c: char| c.is_whitespace() || c.is_control();
        // ssh would parse a leading `-` as an option, and options can run commands.
        if host.is_empty() || host.starts_with('-') || host.contains(is_invalid) {
            return Err(format!("invalid host name `{host}`"));
        }
        Ok(Self(host.to_owned()))
    }
}

/// Returns an exponential backoff of 1 to 60 s. Jitter keeps several walls from reconnecting at
/// once.
pub fn backoff(failures: u32, random: u64) -> Duration {
    let max_millis = 1000 * (1_u64 << failures.min(6)).min(MAX_BACKOFF_SECONDS);
    let half = max_millis / 2;
    Duration::from_millis((half + random % (max_millis - half + 1)).max(1000))
}

/// Starts the thread that reads the feed and reconnects indefinitely.
pub fn start(via: Via, events: Sender<UiEvent<WallMsg>>) -> std::io::Result<()> {
    thread::Builder::new()
        .name("wall-link".to_owned())
        .spawn(move || {
            let _guard = ExitOnDrop(events.clone());
            follow(&via, &events);
        })?;
    Ok(())
}

/// Forwards the feed to the UI thread, reconnecting with backoff until that thread is gone.
fn follow(via: &Via, events: &Sender<UiEvent<WallMsg>>) {
    let mut failures = 0;
    loop {
        let mut received = false;
        let error = read_session(via, |feed| {
            received = true;
            let msg = WallMsg::Feed(Box::new(feed));
            events.send(UiEvent::Msg(msg)).is_ok()
        });

        let disconnected = UiEvent::Msg(WallMsg::Disconnected(error));
        if events.send(disconnected).is_err() {
            return;
        }

        failures = if received { 0 } else { failures + 1 };
        let random = RandomState::new().build_hasher().finish();
        thread::sleep(backoff(failures, random));
    }
}

/// Reads from one `ssh` process until it exits or times out, and returns the reason.
fn read_session(via: &Via, mut on_message: impl FnMut(FeedMessage) -> bool) -> Diagnostic {
    // User names and addresses must not appear on the wall.
    let name = via.0.rsplit('@').next().unwrap_or_default();
    let host = Redactor::default().redact(name);

    let mut child = match spawn(&via.0) {
        Ok(child) => child,
        Err(error) => {
            return Diagnostic::new(ErrorKind::Io, "failed to start ssh").with_cause(error);
        }
    };
    let lines = stdout_lines(&mut child);
    let stderr = last_stderr_line(&mut child);

    let reason = loop {
        match lines.recv_timeout(READ_TIMEOUT) {
            Ok(line) => match json_bytes::parse::<FeedMessage>(&line) {
                Ok(feed) => {
                    if !on_message(feed) {
                        break String::new();
                    }
                    thread::sleep(MIN_READ_INTERVAL);
                }
                Err(error) => break format!("invalid feed from `{host}`: {error}"),
            },
            Err(RecvTimeoutError::Timeout) => break format!("connection to `{host}` timed out"),
            Err(RecvTimeoutError::Disconnected) => break format!("connection to `{host}` closed"),
        }
    };

    // The process may have exited already.
    drop(child.kill());
    drop(child.wait());

    let error = Diagnostic::new(ErrorKind::Unavailable, reason);
    match stderr.recv_timeout(Duration::from_secs(1)) {
        // ssh errors contain addresses.
        Ok(line) if !line.is_empty() => error.with_cause(Redactor::default().redact(&line)),
        _ => error,
    }
}

/// Starts the feed on `host` through an ssh that never prompts and forwards nothing.
fn spawn(host: &str) -> std::io::Result<Child> {
    pooldeck_client::ssh_command()
        .args(["-o", "BatchMode=yes", "-o", "ConnectTimeout=15"])
        .args(["-o", "ServerAliveInterval=5", "-o", "ServerAliveCountMax=3"])
        .args([host, "pooldeck", "wall", "--feed"])
        // Only the render loop may notify the systemd watchdog.
        .env_remove("NOTIFY_SOCKET")
        .env_remove("WATCHDOG_USEC")
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
}

/// Streams stdout lines, stopping at one that exceeds the view size limit.
fn stdout_lines(child: &mut Child) -> Receiver<Vec<u8>> {
    // The bounded channel applies backpressure.
    let (sender, lines) = sync_channel(1);
    if let Some(out) = child.stdout.take() {
        let limit = u64::try_from(MAX_VIEW_BYTES).unwrap_or(u64::MAX);
        let mut out = BufReader::new(out);

        thread::spawn(move || {
            loop {
                let mut line = Vec::new();
                let read = (&mut out).take(limit).read_until(b'\n', &mut line);
                let complete = read.is_ok() && line.ends_with(b"\n");
                if !complete || sender.send(line).is_err() {
                    return;
                }
            }
        });
    }
    lines
}

/// Delivers the last non-empty stderr line when the process exits.
fn last_stderr_line(child: &mut Child) -> Receiver<String> {
    let (sender, stderr) = channel();
    if let Some(errors) = child.stderr.take() {
        thread::spawn(move || {
            let mut last = String::new();
            let mut errors = BufReader::new(errors);
            loop {
                let mut line = Vec::new();
                // Overlong lines are split to bound memory use.
                let read = (&mut errors)
                    .take(MAX_STDERR_LINE_BYTES)
                    .read_until(b'\n', &mut line);
                if !read.is_ok_and(|read| read > 0) {
                    break;
                }

                let line = String::from_utf8_lossy(&line);
                if !line.trim().is_empty() {
                    last = line.trim().chars().take(MAX_ERROR_CHARS).collect();
                }
            }
            drop(sender.send(last));
        });
    }
    stderr
}
