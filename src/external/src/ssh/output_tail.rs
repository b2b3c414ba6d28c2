//! The bounded output of a script.

use std::collections::VecDeque;

use pooldeck_model::{Diagnostic, ErrorKind, error::truncate};

/// An attempt that prints more than this is stopped. Package managers print well under 1 MiB.
const MAX_TOTAL_BYTES: usize = 8 << 20;

/// Limits on the lines that are kept. They must fit a drain's report of every blocked pod (110 per
/// node by default), which the operator reviews before forcing eviction.
const MAX_LINES: usize = 2000;
const MAX_BYTES: usize = 256 * 1024;
const MAX_LINE_BYTES: usize = 4 * 1024;

/// The last lines that a script has printed.
#[derive(Debug, Default)]
pub struct OutputTail {
    lines: VecDeque<String>,
    bytes: usize,
    /// Includes newlines and everything that was dropped.
    total_bytes: usize,
}

impl OutputTail {
    /// Appends a line, and drops the oldest lines that no longer fit.
    pub fn push(&mut self, mut line: String) {
        self.total_bytes += line.len() + 1;
        truncate(&mut line, MAX_LINE_BYTES);
        self.bytes += line.len();
        self.lines.push_back(line);

        while self.lines.len() > MAX_LINES || self.bytes > MAX_BYTES {
            self.bytes -= self.lines.pop_front().map_or(0, |oldest| oldest.len());
        }
    }

    pub fn lines(&self) -> impl Iterator<Item = &str> {
        self.lines.iter().map(String::as_str)
    }

    pub fn text(&self) -> String {
        self.lines().collect::<Vec<_>>().join("\n")
    }

    /// Returns an error once the script has printed too much.
    pub fn overflow(&self) -> Option<Diagnostic> {
        if self.total_bytes <= MAX_TOTAL_BYTES {
            return None;
        }

        let limit = MAX_TOTAL_BYTES >> 20;
        let message = format!("the step's output exceeds the limit of {limit} MiB");
        Some(
            Diagnostic::new(ErrorKind::StepFailed, message)
                .with_hint("see what it printed with `pooldeck run logs`"),
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keeps_the_last_lines_and_counts_all() {
        let mut output = OutputTail::default();
        for _ in 0..500 {
            output.push("x".repeat(16_000));
        }
        output.push("last".to_owned());
        let text = output.text();
        assert!(text.len() <= MAX_BYTES && text.ends_with("x…\nlast"));
        assert_eq!(output.overflow(), None);
        (0..400_000).for_each(|_| output.push(String::new()));
        assert_eq!(output.lines().count(), MAX_LINES);
        assert!(output.overflow().is_some());
    }
}
