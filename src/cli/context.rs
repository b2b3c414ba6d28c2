//! The environment of a command: flags, standard streams and exit status.

use std::{
    io,
    io::{BufRead, IsTerminal, Write},
};

use jiff::Timestamp;
use serde_json::json;

use super::args::{CommonArgs, OutputFormat};
use crate::{inventory, model::note::parse_expiry, status::time_zone, store::StoreError};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CliExit {
    Success,
    Failure,
    Usage,
    NeedsOperator,
    Cancelled,
    Check(u8),
}

impl CliExit {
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

#[derive(Debug, thiserror::Error)]
pub enum CliError {
    #[error("{0}")]
    Failed(String),
    #[error("{0}")]
    Usage(String),
    #[error("{}", .0.iter().map(ToString::to_string).collect::<Vec<_>>().join("\n"))]
    Inventory(Vec<inventory::InventoryError>),
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error("cannot print: {0}")]
    Io(#[from] io::Error),
}

impl CliError {
    pub fn exit(&self) -> CliExit {
        match self {
            Self::Usage(_) | Self::Inventory(_) => CliExit::Usage,
            Self::Io(error) if error.kind() == io::ErrorKind::BrokenPipe => CliExit::Success,
            Self::Failed(_) | Self::Store(_) | Self::Io(_) => CliExit::Failure,
        }
    }
}

pub type CliResult = Result<CliExit, CliError>;

pub struct CliContext<'a> {
    pub common: CommonArgs,
    pub stdout: &'a mut dyn Write,
    pub stderr: &'a mut dyn Write,
    pub stdin: &'a mut dyn BufRead,
    pub interactive: bool,
}

impl CliContext<'_> {
    pub fn now(&self) -> Timestamp {
        Timestamp::now()
    }

    pub fn until(&self, text: &str) -> Result<Timestamp, CliError> {
        let read = parse_expiry(text, self.now(), &time_zone::local());
        read.map_err(|error| CliError::Usage(error.to_string()))
    }

    pub fn json(&self) -> bool {
        self.common.output == OutputFormat::Json
    }

    pub const fn waits(&self) -> bool {
        self.common.wait || self.interactive && !self.common.no_wait
    }

    pub fn may_act(&self) -> Result<(), CliError> {
        self.require_writable()?;
        if self.common.plan_only {
            return Err(CliError::Usage(
                "this has no preview that `--plan-only` could show: nothing was changed\nhint: leave `--plan-only` out"
                    .to_owned(),
            ));
        }
        Ok(())
    }

    pub fn require_writable(&self) -> Result<(), CliError> {
        if self.common.read_only {
            return Err(CliError::Failed(
                "this changes something, and `--read-only` is set\nhint: leave `--read-only` out"
                    .to_owned(),
            ));
        }
        Ok(())
    }

    pub fn print(&mut self, line: impl AsRef<str>) -> Result<(), CliError> {
        let line = self.common.qualify_commands(line.as_ref());
        writeln!(self.stdout, "{}", sanitize(&line))?;
        Ok(())
    }

    pub fn print_all(&mut self, lines: impl IntoIterator<Item = impl AsRef<str>>) -> CliResult {
        for line in lines {
            self.print(line)?;
        }
        Ok(CliExit::Success)
    }

    pub fn done(&mut self, text: impl AsRef<str>) -> CliResult {
        if self.json() {
            self.print_json(&json!({ "done": text.as_ref() }))?;
            return Ok(CliExit::Success);
        }
        self.print_all([text])
    }

    pub fn note(&mut self, line: impl AsRef<str>) -> Result<(), CliError> {
        let line = self.common.qualify_commands(line.as_ref());
        match writeln!(self.stderr, "{}", sanitize(&line)) {
            Err(error) if error.kind() != io::ErrorKind::BrokenPipe => Err(error.into()),
            _ => Ok(()),
        }
    }

    pub fn print_json(&mut self, value: &serde_json::Value) -> Result<(), CliError> {
        let mut text = String::new();
        for c in format!("{value:#}").chars() {
            match c {
                '\n' => text.push(c),
                c if is_terminal_control(c) => {
                    text.extend(format!("\\u{:04x}", u32::from(c)).chars())
                }
                c => text.push(c),
            }
        }
        writeln!(self.stdout, "{text}")?;
        Ok(())
    }

    pub fn prompt(&mut self, question: &str) -> Result<String, CliError> {
        write!(self.stderr, "{} ", sanitize(question))?;
        self.stderr.flush()?;
        let mut line = String::new();
        self.stdin.read_line(&mut line)?;
        Ok(line.trim().to_owned())
    }
}

pub fn sanitize(line: &str) -> String {
    line.replace(
        |c| is_terminal_control(c) && c != '\n' && c != '\t',
        "\u{fffd}",
    )
}

fn is_terminal_control(c: char) -> bool {
    let turns =
        matches!(c, '\u{200e}' | '\u{200f}' | '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}');
    c.is_control() || turns
}

pub fn is_terminal() -> bool {
    io::stdin().is_terminal() && io::stderr().is_terminal()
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
