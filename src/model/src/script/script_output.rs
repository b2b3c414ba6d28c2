//! Machine-readable records in the output of step scripts.
//!
//! A record is a line of the form `::TAG:: TEXT`, printed by `report` in `assets/steps/lib/lib.sh`.
//! Every other line is free-form log output. The exit code says whether a failure is temporary.

use crate::{Diagnostic, ErrorKind, PreflightFinding, ServerName};

/// How many log lines are quoted as the cause of a failure.
const CAUSE_LINES: usize = 3;

/// The kind of a record.
#[derive(Debug, Clone, Copy, PartialEq, Eq, strum::Display, strum::EnumString)]
#[strum(serialize_all = "lowercase")]
pub enum RecordTag {
    /// Why the script failed.
    Error,
    /// Replaces the first `Error` record if a wait stopped making progress.
    Timeout,
    /// What the operator can do about the preceding error.
    Hint,
    /// As the last line: the attempt ends without an error, but the step needs more time.
    Progress,
    /// A [`PreflightFinding`].
    Finding,
    /// The result of a step, as JSON.
    Result,
}

impl RecordTag {
    /// Formats each line of `text` as a record.
    pub fn record(self, text: &str) -> String {
        let lines = text.lines().map(|line| format!("::{self}:: {line}"));
        lines.collect::<Vec<_>>().join("\n")
    }
}

/// Splits a record into its tag and text. Returns `None` for a log line.
pub fn parse(line: &str) -> Option<(RecordTag, &str)> {
    let (tag, text) = line.strip_prefix("::")?.split_once(":: ")?;
    Some((tag.parse().ok()?, text))
}

/// Returns the text of every record in `output` that has this tag.
pub fn records(output: &str, tag: RecordTag) -> impl Iterator<Item = &str> {
    output
        .lines()
        .filter_map(parse)
        .filter(move |(found, _)| *found == tag)
        .map(|(_, text)| text)
}

/// Formats an output line for a step's log. Returns `None` for a record that is not displayed.
pub fn display(line: &str) -> Option<String> {
    match parse(line) {
        None => Some(line.to_owned()),
        Some((RecordTag::Progress, text)) => Some(text.to_owned()),
        Some((RecordTag::Finding, text)) => {
            PreflightFinding::parse(text).map(|finding| finding.to_string())
        }
        Some((RecordTag::Result, _)) => None,
        Some((tag, text)) => Some(format!("{tag}: {text}")),
    }
}

/// Explains the failure of a script from its output.
///
/// The message is the last error, and the cause is the rest of that error or else the last log
/// lines. A script that died without an error record (`set -e`) is described by its last line.
/// The result is [truncated](Diagnostic::truncate).
pub fn diagnose(output: &str) -> Diagnostic {
    let mut log = Vec::new();
    let mut error = Vec::new();
    let mut hint = None;
    let mut kind = ErrorKind::StepFailed;
    let mut in_error = false;

    for line in output.lines().filter(|line| !line.trim().is_empty()) {
        let record = parse(line);
        match record {
            // Consecutive records are the lines of one error.
            Some((RecordTag::Error, text)) if in_error => error.push(text.to_owned()),
            // A later error replaces the earlier one, together with its hint.
            Some((tag @ (RecordTag::Error | RecordTag::Timeout), text)) => {
                error = vec![text.to_owned()];
                hint = None;
                kind = match tag {
                    RecordTag::Timeout => ErrorKind::Timeout,
                    _ => ErrorKind::StepFailed,
                };
            }
            Some((RecordTag::Hint, text)) => hint = Some(text.to_owned()),
            Some((RecordTag::Finding | RecordTag::Result, _)) => (),
            _ => log.extend(display(line)),
        }
        in_error = matches!(record, Some((RecordTag::Error | RecordTag::Timeout, _)));
    }
    log.dedup();

    // A script that ends with a progress record and reported no error only needs more time.
    let last_record = output.lines().last().and_then(parse);
    if error.is_empty() && matches!(last_record, Some((RecordTag::Progress, _))) {
        kind = ErrorKind::InProgress;
    }

    // A log line that becomes the message is removed, so that the cause does not repeat it.
    let message = error.first().cloned().or_else(|| log.pop());
    let cause = match &error[..] {
        [_, details @ ..] if !details.is_empty() => details,
        _ => &log[log.len().saturating_sub(CAUSE_LINES)..],
    };

    let mut diagnostic = Diagnostic {
        kind,
        message: message.unwrap_or_else(|| "the script produced no output".to_owned()),
        cause: (!cause.is_empty()).then(|| cause.join("\n")),
        hint: hint.map(Into::into),
    };
    diagnostic.truncate();
    diagnostic
}

/// Like [`diagnose`], but names `server` as the source of the hint. Root on a server can print any
/// record, so its advice must not read as pooldeck's own.
pub fn diagnose_on(server: &ServerName, output: &str) -> Diagnostic {
    let mut diagnostic = diagnose(output);
    diagnostic.hint = diagnostic.hint.map(|hint| hint!("from {server}: {}", hint));
    diagnostic
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hint_of_a_node_names_that_node() {
        let error = diagnose_on(
            &"s03".parse().unwrap(),
            "::error:: no\n::hint:: run `pooldeck pool destroy db`",
        );
        assert_eq!(
            error.hint.unwrap(),
            "from s03: run `pooldeck pool destroy db`"
        );
    }

    fn failure(message: &str) -> Diagnostic {
        Diagnostic::new(ErrorKind::StepFailed, message)
    }

    #[test]
    fn final_progress_record_is_not_a_failure() {
        let expected = Diagnostic::new(ErrorKind::InProgress, "not yet").with_cause("a");
        assert_eq!(diagnose("a\n::progress:: not yet"), expected);
        assert_eq!(
            diagnose("::progress:: not yet\nKilled").kind,
            ErrorKind::StepFailed
        );
    }

    #[test]
    fn timeout_record_sets_the_kind() {
        let expected = Diagnostic::new(ErrorKind::Timeout, "not Ready").with_cause("why");
        assert_eq!(
            diagnose("log\n::timeout:: not Ready\n::error:: why"),
            expected
        );
    }

    #[test]
    fn error_is_the_message_and_the_log_tail_is_the_cause() {
        let output = "a\nb\n\nc\nd\n::error:: timed out\n::hint:: retry";
        let expected = failure("timed out")
            .with_cause("b\nc\nd")
            .with_hint("retry");
        assert_eq!(diagnose(output), expected);
    }

    #[test]
    fn last_error_wins_and_keeps_all_its_lines() {
        let error = RecordTag::Error.record("1\n2\n3\n4\n5");
        let output = format!("::error:: ignored\n::hint:: outdated\nlog\n{error}");
        assert_eq!(diagnose(&output), failure("1").with_cause("2\n3\n4\n5"));
    }

    #[test]
    fn long_error_is_truncated_between_characters() {
        let line = "é".repeat(8000);
        let output = RecordTag::Error.record(&[&*line; 100].join("\n")) + "\n::hint:: " + &line;
        let error = diagnose(&output);
        let parts = [
            error.message,
            error.cause.unwrap(),
            error.hint.unwrap().to_string(),
        ];
        assert!(parts.iter().all(|part| part.ends_with("é…")));
        assert_eq!(parts.map(|part| part.len()), [1023, 4095, 1023]);
    }

    #[test]
    fn output_of_other_programs_is_not_a_record() {
        let output = "hint: from git\n::1 localhost\n::other:: text";
        let expected = failure("::other:: text").with_cause("hint: from git\n::1 localhost");
        assert_eq!(diagnose(output), expected);
    }

    #[test]
    fn logs_do_not_show_record_syntax() {
        let lines = [
            "log",
            "::progress:: not yet",
            "::result:: {}",
            "::hint:: wait",
        ];
        let shown: Vec<_> = lines.into_iter().filter_map(display).collect();
        assert_eq!(shown, ["log", "not yet", "hint: wait"]);
    }
}
