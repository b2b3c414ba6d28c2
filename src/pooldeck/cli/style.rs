//! Colour, symbols and wrapping, adapted to the terminal and the locale.

use std::{
    env,
    io::{self, IsTerminal},
    os::fd::AsFd,
};

use crossterm::style::Stylize;
use pooldeck_status::Health;

/// The columns and rows of a terminal that does not report its size.
const DEFAULT_SIZE: (usize, usize) = (80, 24);

/// How a piece of text is emphasized. The meaning never depends on it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Tone {
    Plain,
    Bold,
    Dim,
    Health(Health),
}

/// A line of output. Its text may be untrusted: it is sanitized before colour is added.
pub type StyledLine = Vec<(Tone, String)>;

/// What an output stream can display.
#[derive(Debug, Clone, Copy)]
pub struct OutputStyle {
    pub colour: bool,
    pub ascii: bool,
    /// Columns and rows. `None` if the stream is not a terminal.
    pub size: Option<(usize, usize)>,
}

impl OutputStyle {
    /// Honours `NO_COLOR` (<https://no-color.org>) and `TERM=dumb`, and selects ASCII unless the
    /// locale is UTF-8.
    pub fn detect(stream: &(impl IsTerminal + AsFd)) -> Self {
        let var = |name: &str| env::var(name).ok().filter(|value| !value.is_empty());
        let locale = ["LC_ALL", "LC_CTYPE", "LANG"].into_iter().find_map(var);
        let is_terminal = stream.is_terminal() && var("TERM").is_some_and(|term| term != "dumb");

        let size = match rustix::termios::tcgetwinsize(stream) {
            // Serial consoles report a size of zero.
            Ok(window) if window.ws_col > 0 => (window.ws_col.into(), window.ws_row.into()),
            _ => DEFAULT_SIZE,
        };

        Self {
            colour: is_terminal && var("NO_COLOR").is_none(),
            ascii: !locale
                .is_some_and(|locale| locale.to_lowercase().replace('-', "").contains("utf8")),
            size: is_terminal.then_some(size),
        }
    }

    /// Wraps `text` to leave `indent` columns free. Redirected output and text that quotes a
    /// command stay on one line, so that they can be searched and copied.
    pub fn wrap(self, text: &str, indent: usize) -> Vec<String> {
        let width = match self.size {
            Some((width, _)) if !text.contains("`pooldeck ") => width,
            _ => return vec![text.to_owned()],
        };

        let options = textwrap::Options::new(width.saturating_sub(indent))
            .break_words(false)
            .word_splitter(textwrap::WordSplitter::NoHyphenation);
        textwrap::wrap(text, options)
            .into_iter()
            .map(Into::into)
            .collect()
    }

    /// Applies `tone` to text that is already sanitized.
    pub fn paint(self, tone: Tone, text: &str) -> String {
        let text: String = text
            .chars()
            .map(|c| if self.ascii { to_ascii(c) } else { c })
            .collect();
        if !self.colour {
            return text;
        }

        match tone {
            Tone::Plain => text,
            Tone::Bold => text.bold().to_string(),
            Tone::Dim | Tone::Health(Health::Disabled) => text.dim().to_string(),
            Tone::Health(Health::Ok) => text.dark_green().to_string(),
            Tone::Health(Health::Changing) => text.dark_cyan().to_string(),
            Tone::Health(Health::Down) => text.dark_red().to_string(),
            Tone::Health(_) => text.dark_yellow().to_string(),
        }
    }
}

/// Returns whether stdout and stderr lead to the same terminal, pipe or file, as after `2>&1`.
pub fn streams_are_merged() -> bool {
    match (
        rustix::fs::fstat(io::stdout()),
        rustix::fs::fstat(io::stderr()),
    ) {
        (Ok(stdout), Ok(stderr)) => {
            (stdout.st_dev, stdout.st_ino) == (stderr.st_dev, stderr.st_ino)
        }
        _ => false,
    }
}

/// Replaces a symbol with one character, so that columns stay aligned.
const fn to_ascii(symbol: char) -> char {
    match symbol {
        '·' | '…' => '.',
        '◐' => '~',
        '▲' => '!',
        '✓' => '*',
        '✕' => 'x',
        '↶' => '<',
        '→' => '>',
        other => other,
    }
}
