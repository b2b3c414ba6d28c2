//! The environment of a command: flags, standard streams, errors and exit status.

use std::{
    fmt::Display,
    io::{self, BufRead, Write},
};

use jiff::Timestamp;
use pooldeck_model::{Diagnostic, ErrorKind, Hint};
use pooldeck_planner::plan::command::replace_program;
use pooldeck_state::store::StoreError;
use serde::Serialize;

use super::{
    CommandFlags, GlobalFlags,
    style::{OutputStyle, StyledLine, streams_are_merged},
};
use crate::json::{ErrorsJson, MessageJson};

/// The exit status of a command.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CliExit {
    Success,
    Failure,
    /// Invalid arguments or inventory.
    Usage,
    /// The run cannot continue without operator action.
    NeedsOperator,
    Cancelled,
    /// A status by another program's convention, such as a Nagios check result: 0 OK, 1 warning, 2 critical, 3 unknown.
    Check(u8),
}

impl CliExit {
    /// Returns [`Self::Failure`] if `failed`, and otherwise [`Self::Success`].
    pub(super) const fn failure_if(failed: bool) -> Self {
        if failed { Self::Failure } else { Self::Success }
    }

    pub const fn code(self) -> u8 {
        match self {
            Self::Success => 0,
            Self::Failure => 1,
            Self::Usage => 2,
            Self::NeedsOperator => 3,
            Self::Cancelled => 130,
            Self::Check(code) => code,
        }
    }
}

/// Why a command failed.
#[derive(Debug, thiserror::Error)]
pub enum CliError {
    #[error(transparent)]
    Failed(#[from] Diagnostic),
    /// Invalid or missing arguments.
    #[error(transparent)]
    Usage(Diagnostic),
    /// Every error found in the inventory or a pools file.
    #[error("the file is invalid")]
    Inventory(Vec<Diagnostic>),
    #[error(transparent)]
    Io(#[from] io::Error),
}

impl From<StoreError> for CliError {
    fn from(error: StoreError) -> Self {
        Self::Failed(error.into())
    }
}

impl CliError {
    pub(super) fn failed(
        kind: ErrorKind,
        message: impl Into<String>,
        hint: impl Into<Hint>,
    ) -> Self {
        Self::Failed(Diagnostic::new(kind, message).with_hint(hint))
    }

    pub(super) fn usage(message: impl Into<String>, hint: impl Into<Hint>) -> Self {
        Self::Usage(Diagnostic::new(ErrorKind::InvalidInput, message).with_hint(hint))
    }

    /// Reports an unknown object. `noun` is the command that lists such objects: `pool`, `server` or
    /// `alert`.
    pub(super) fn not_found(noun: &str, name: impl Display) -> Self {
        Diagnostic::not_found(noun, name).into()
    }
}

pub type CliResult<T = CliExit> = Result<T, CliError>;

/// The flags and standard streams of a command.
pub struct CliContext<'a> {
    pub global: GlobalFlags,
    pub flags: CommandFlags,
    /// Receives the result.
    pub stdout: &'a mut dyn Write,
    /// Receives progress, warnings and prompts.
    pub stderr: &'a mut dyn Write,
    pub stdin: &'a mut dyn BufRead,
    /// Stdin and stderr are terminals, so the operator can be prompted.
    pub interactive: bool,
}

impl CliContext<'_> {
    pub fn now(&self) -> Timestamp {
        Timestamp::now()
    }

    /// Returns whether to follow a run after starting or cancelling it.
    pub fn waits(&self) -> bool {
        self.flags.wait.unwrap_or(self.interactive)
    }

    /// Returns whether to print a preview to stderr before a change. With JSON output, only an
    /// operator at a terminal gets one.
    pub(super) fn shows_preview(&self) -> bool {
        !self.flags.json || self.interactive
    }

    /// Fails under `--read-only`.
    pub fn require_writable(&self) -> CliResult<()> {
        if self.global.read_only {
            return Err(CliError::failed(
                ErrorKind::PermissionDenied,
                "this command is not allowed with `--read-only`",
                "remove `--read-only`",
            ));
        }
        Ok(())
    }

    /// Prints a line to stdout.
    pub fn print(&mut self, line: impl Display) -> CliResult<()> {
        let line = self.render(line);
        self.write_stdout(format!("{line}\n").as_bytes())
    }

    /// Prints the result of a successful command as text.
    pub fn print_all(&mut self, lines: impl IntoIterator<Item = impl Display>) -> CliResult {
        for line in lines {
            self.print(line)?;
        }
        Ok(CliExit::Success)
    }

    /// Prints the result of a successful command as JSON.
    pub fn print_json(&mut self, document: &impl Serialize) -> CliResult {
        ignore_closed_pipe(self.write_json(document))?;
        Ok(CliExit::Success)
    }

    /// Like [`Self::print_json`], but fails on a closed pipe, so that an endless stream can stop.
    pub(super) fn write_json(&mut self, document: &impl Serialize) -> io::Result<()> {
        let json = serde_json::to_string_pretty(document)?;

        // JSON does not require escaping above U+001F, but terminals interpret some of those too.
        let mut text = String::new();
        for c in json.chars() {
            if is_terminal_control(c) {
                text.extend(format!("\\u{:04x}", u32::from(c)).chars());
            } else {
                text.push(c);
            }
        }

        writeln!(self.stdout, "{text}")
    }

    /// Prints a one-line result in the selected output format.
    pub fn done(&mut self, message: impl Into<String>) -> CliResult {
        let message = message.into();
        if self.flags.json {
            return self.print_json(&MessageJson { message });
        }
        self.print_all([message])
    }

    /// Prints a line to stderr.
    pub fn note(&mut self, line: impl Display) -> CliResult<()> {
        let line = self.render(line);
        self.write_stderr(format!("{line}\n").as_bytes())
    }

    /// Prints each of `lines` to stderr.
    pub(super) fn note_all(
        &mut self,
        lines: impl IntoIterator<Item = impl Display>,
    ) -> CliResult<()> {
        for line in lines {
            self.note(line)?;
        }
        Ok(())
    }

    /// Prints styled lines to stdout.
    pub(super) fn print_styled(&mut self, lines: &[StyledLine]) -> CliResult<()> {
        let text = self.paint(OutputStyle::detect(&io::stdout()), lines);
        self.write_stdout(format!("{text}\n").as_bytes())
    }

    /// Prints styled lines to stderr.
    pub(super) fn note_styled(&mut self, lines: &[StyledLine]) -> CliResult<()> {
        let text = self.paint(OutputStyle::detect(&io::stderr()), lines);
        self.write_stderr(format!("{text}\n").as_bytes())
    }

    /// Sanitizes, styles and joins `lines`.
    pub(super) fn paint(&self, style: OutputStyle, lines: &[StyledLine]) -> String {
        let painted = lines.iter().map(|line| {
            let spans = line
                .iter()
                .map(|(tone, text)| style.paint(*tone, &self.render(text)));
            spans.collect::<String>().trim_end().to_owned()
        });
        painted.collect::<Vec<_>>().join("\n")
    }

    /// Returns this context with stderr redirected to `buffer`.
    pub(super) fn buffered<'b>(&'b mut self, buffer: &'b mut Vec<u8>) -> CliContext<'b> {
        CliContext {
            global: self.global.clone(),
            flags: self.flags.clone(),
            stdout: self.stdout,
            stderr: buffer,
            stdin: self.stdin,
            interactive: false,
        }
    }

    /// Writes output that is already sanitized.
    pub(super) fn write_stderr(&mut self, bytes: &[u8]) -> CliResult<()> {
        ignore_closed_pipe(self.stderr.write_all(bytes))
    }

    /// Writes a result that is already sanitized.
    pub(super) fn write_stdout(&mut self, bytes: &[u8]) -> CliResult<()> {
        ignore_closed_pipe(self.stdout.write_all(bytes))
    }

    pub fn warn(&mut self, warning: impl Display) -> CliResult<()> {
        self.note(format!("warning: {warning}"))
    }

    pub(super) fn warn_all(
        &mut self,
        warnings: impl IntoIterator<Item = impl Display>,
    ) -> CliResult<()> {
        for warning in warnings {
            self.warn(warning)?;
        }
        Ok(())
    }

    pub fn hint(&mut self, hint: impl Display) -> CliResult<()> {
        self.note(format!("hint: {hint}"))
    }

    /// Prints `question` and returns the trimmed answer.
    pub fn prompt(&mut self, question: &str) -> CliResult<String> {
        write!(self.stderr, "{} ", sanitize(question))?;
        self.stderr.flush()?;

        let mut line = String::new();
        self.stdin.read_line(&mut line)?;
        Ok(line.trim().to_owned())
    }

    /// Prints an error to stderr, unless the same reader gets it in the command's JSON document.
    pub(super) fn note_error(&mut self, error: &Diagnostic) -> CliResult<()> {
        if self.flags.json && streams_are_merged() {
            return Ok(());
        }
        self.note(format!("error: {error}"))
    }

    /// Prints the error of a failed command and returns its exit status.
    pub fn report(&mut self, error: CliError) -> CliExit {
        let (exit, errors) = match error {
            CliError::Failed(error) => (CliExit::Failure, vec![error]),
            CliError::Usage(error) => (CliExit::Usage, vec![error]),
            CliError::Inventory(errors) => (CliExit::Usage, errors),
            CliError::Io(error) => {
                let error = Diagnostic::new(ErrorKind::Io, "I/O error").with_cause(error);
                (CliExit::Failure, vec![error])
            }
        };

        // A failure to print an error cannot be reported anywhere.
        for error in &errors {
            drop(self.note_error(error));
        }
        if self.flags.json {
            drop(self.print_json(&ErrorsJson { errors }));
        }
        exit
    }

    /// Adds `--store` and `--inventory` to quoted commands, so that a copied hint acts on this fleet.
    fn render(&self, text: impl Display) -> String {
        sanitize(&replace_program(&self.global.program(), &text.to_string()))
    }
}

/// Ignores the failure of a write whose reader has left, as in `pooldeck server list | head`.
///
/// The command then continues, so that its exit status still says whether it succeeded.
pub fn ignore_closed_pipe(written: io::Result<()>) -> CliResult<()> {
    match written {
        Err(error) if error.kind() != io::ErrorKind::BrokenPipe => Err(error.into()),
        _ => Ok(()),
    }
}

/// Replaces terminal control characters, since output includes untrusted text from servers.
fn sanitize(text: &str) -> String {
    text.replace(is_terminal_control, "\u{fffd}")
}

fn is_terminal_control(c: char) -> bool {
    // Bidirectional marks, embeddings, overrides and isolates (Unicode UAX #9).
    let is_bidi =
        matches!(c, '\u{200e}' | '\u{200f}' | '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}');
    is_bidi || (c.is_control() && c != '\n' && c != '\t')
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sanitize_replaces_escape_sequences_and_bidi_overrides() {
        assert_eq!(
            sanitize("\u{1b}]0;owned\u{7}\u{9b}2J\ta\nb\u{202e}cod"),
            "\u{fffd}]0;owned\u{fffd}\u{fffd}2J\ta\nb\u{fffd}cod"
        );
    }
}
