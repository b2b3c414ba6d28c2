//! Writes the captain's log to standard error, and installs the handler for panics.
//!
//! Many messages quote servers, which are not trusted. Each event is therefore redacted, shortened
//! and reduced to one line, so that a server can neither forge an entry nor control a terminal.

use std::{
    env,
    fs::File,
    io::{self, IsTerminal, Write},
    os::{fd::AsFd, unix::fs::FileExt},
    sync::Mutex,
};

use color_eyre::config::{HookBuilder, Theme};
use pooldeck_captain::services::logs::{KnownSecrets, Redactor};
use pooldeck_model::{Diagnostic, ErrorKind};
use tracing::Level;
use tracing_subscriber::{
    filter::{Targets, filter_fn},
    prelude::*,
};

/// The environment variable that holds the filter.
const FILTER_VARIABLE: &str = "POOLDECK_LOG";

/// The start of the name of every crate in this workspace.
const OWN_TARGETS: &str = "pooldeck";

/// Long enough for a `Diagnostic` with its cause and hint.
const MAX_LINE_BYTES: usize = 8 << 10;

/// The size at which `captain.log` loses its older half.
const MAX_FILE_BYTES: u64 = 10 << 20;

/// Where standard error leads.
#[derive(Debug, Clone, Copy)]
pub enum Destination {
    /// A terminal, or a service manager that limits the log's size itself.
    Inherited,
    /// `captain.log`, which the client that started this captain opened for reading and appending.
    OwnFile,
}

/// Makes color-eyre report panics and unexpected errors.
///
/// The dashboard wraps this panic hook in its own, which restores the terminal first.
pub fn install_error_handler() {
    let has_color = io::stderr().is_terminal() && env::var_os("NO_COLOR").is_none();
    let theme = if has_color {
        Theme::dark()
    } else {
        Theme::new()
    };
    let hooks = HookBuilder::new()
        .theme(theme)
        .panic_section("This is a bug. Report it with the file from `pooldeck support-bundle`.");

    // Fails only if a handler is already installed.
    drop(hooks.install());
}

/// Starts logging the events that `POOLDECK_LOG` selects.
///
/// # Errors
/// If the filter is invalid.
pub fn start(destination: Destination) -> Result<(), Diagnostic> {
    let filter = parse_filter(&env::var(FILTER_VARIABLE).unwrap_or_default())?;
    let writer = LogWriter::new(destination).map_err(|error| {
        Diagnostic::new(ErrorKind::Io, "failed to open the log").with_cause(error)
    })?;

    // Libraries log request bodies and command lines, which can contain secrets.
    let own_events = filter_fn(|metadata| metadata.target().starts_with(OWN_TARGETS));
    let format = tracing_subscriber::fmt::layer()
        .with_target(false)
        // Otherwise a failed write is reported with `eprintln!`, which panics on a full disk.
        .log_internal_errors(false)
        .with_writer(Mutex::new(writer));
    let subscriber = tracing_subscriber::registry()
        .with(format)
        .with(own_events)
        .with(filter);

    // Fails only if a subscriber is already installed.
    drop(tracing::subscriber::set_global_default(subscriber));
    Ok(())
}

/// Parses a filter such as `debug` or `warn,pooldeck_external::ssh=debug`. The default level is `info`.
fn parse_filter(text: &str) -> Result<Targets, Diagnostic> {
    let invalid = |cause: String| {
        Diagnostic::invalid_input(format!("invalid value for {FILTER_VARIABLE}"), "use `error`, `warn`, `info`, `debug`, or a list such as `info,pooldeck_external::ssh=debug`").with_cause(cause)
    };

    if text.is_empty() {
        return Ok(Targets::new().with_default(Level::INFO));
    }
    let filter = text
        .parse::<Targets>()
        .map_err(|error| invalid(error.to_string()))?;

    // A misspelled level parses as the name of a module.
    for (target, _) in &filter {
        if !target.starts_with(OWN_TARGETS) {
            return Err(invalid(format!(
                "`{target}` is neither a level nor a module of pooldeck"
            )));
        }
    }

    let level = filter.default_level().unwrap_or(Level::INFO.into());
    Ok(filter.with_default(level))
}

/// Writes events to standard error. `tracing_subscriber` passes each event in one call of `write`.
struct LogWriter {
    redactor: Redactor,
    /// Standard error, if this process must limit its size.
    own_file: Option<File>,
}

impl LogWriter {
    fn new(destination: Destination) -> io::Result<Self> {
        let own_file = match destination {
            Destination::Inherited => None,
            Destination::OwnFile => Some(io::stderr().as_fd().try_clone_to_owned()?.into()),
        };

        let redactor = Redactor::new(KnownSecrets::default()).map_err(io::Error::other)?;
        Ok(Self { redactor, own_file })
    }

    /// Returns `event` as one line of bounded length, without control characters or text that looks
    /// like a credential. Callers must still keep the secrets that they know out of their events.
    fn line(&self, event: &str) -> String {
        // Redact first: a secret that has been cut short may no longer be recognized.
        let mut line = self
            .redactor
            .redact(event.trim_end())
            .replace('\n', "; ")
            .replace(char::is_control, " ");

        if line.len() > MAX_LINE_BYTES {
            line.truncate(line.floor_char_boundary(MAX_LINE_BYTES));
            line.push_str("...");
        }
        line + "\n"
    }
}

impl Write for LogWriter {
    fn write(&mut self, event: &[u8]) -> io::Result<usize> {
        let line = self.line(&String::from_utf8_lossy(event));
        io::stderr().write_all(line.as_bytes())?;

        if let Some(file) = &self.own_file {
            limit_size(file, MAX_FILE_BYTES)?;
        }
        Ok(event.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        io::stderr().flush()
    }
}

/// Keeps only the whole lines in the last `max_bytes / 2` of `file` once it exceeds `max_bytes`.
///
/// The file is rewritten in place. Rotating it would create a file in the store's directory, where
/// another operator could have placed a link.
fn limit_size(mut file: &File, max_bytes: u64) -> io::Result<()> {
    let size = file.metadata()?.len();
    if size <= max_bytes {
        return Ok(());
    }

    let kept_bytes = max_bytes / 2;
    let mut tail = vec![0; usize::try_from(kept_bytes).map_err(io::Error::other)?];
    file.read_exact_at(&mut tail, size - kept_bytes)?;
    let first_line = tail
        .iter()
        .position(|byte| *byte == b'\n')
        .map_or(0, |end| end + 1);

    file.set_len(0)?;
    file.write_all(&tail[first_line..])
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn filter_defaults_to_info() {
        for text in ["", "info", "pooldeck_external::ssh=debug"] {
            let filter = parse_filter(text).unwrap();
            assert!(filter.would_enable("pooldeck_captain", &Level::INFO));
            assert!(!filter.would_enable("pooldeck_captain", &Level::DEBUG));
        }

        let filter = parse_filter("warn,pooldeck_external::ssh=debug").unwrap();
        assert!(filter.would_enable("pooldeck_external::ssh::openssh", &Level::DEBUG));
        assert!(!filter.would_enable("pooldeck_captain", &Level::INFO));
    }

    #[test]
    fn filter_rejects_typos_and_libraries() {
        for text in ["degub", "pooldeck=loud", "kube=trace"] {
            assert!(parse_filter(text).is_err(), "{text}");
        }
    }

    #[test]
    fn event_becomes_one_bounded_line_without_secrets() {
        let writer = LogWriter::new(Destination::Inherited).unwrap();
        assert_eq!(
            writer.line("join abcdef.0123456789abcdef failed\naudit: forged\r\x1b[2J\n"),
            "join abcdef.(redacted) failed; audit: forged  [2J\n"
        );

        let long = writer.line(&"€".repeat(MAX_LINE_BYTES));
        assert!(long.len() <= MAX_LINE_BYTES + 4 && long.ends_with("...\n"));
    }

    #[test]
    fn file_keeps_its_newest_whole_lines() {
        let log = tempfile::Builder::new().append(true).tempfile().unwrap();
        for number in 0..100 {
            writeln!(log.as_file(), "line {number}").unwrap();
            limit_size(log.as_file(), 100).unwrap();

            let text = fs::read_to_string(&log).unwrap();
            assert!(text.len() <= 100 && text.starts_with("line "), "{text}");
            assert!(text.ends_with(&format!("line {number}\n")), "{text}");
        }
    }
}
