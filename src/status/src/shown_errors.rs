//! Keeps one text from quoting the same error several times.

use pooldeck_model::Diagnostic;

/// The errors that a text has quoted so far.
///
/// A run records the error of a step again, with a prefix, as the reason for skipping the server,
/// for pausing and for failing.
#[derive(Debug, Default)]
pub struct ShownErrors(Vec<Diagnostic>);

impl ShownErrors {
    /// Records an error that the text has quoted in full.
    pub fn record(&mut self, error: &Diagnostic) {
        self.0.push(error.clone());
    }

    /// Formats `error`. If it repeats an earlier one, only its prefix and a new hint are kept.
    pub fn describe(&mut self, error: &Diagnostic) -> String {
        for earlier in self.0.iter().filter(|earlier| earlier.cause == error.cause) {
            let Some(message) = refer_to(earlier, &error.message) else {
                continue;
            };
            return match &error.hint {
                Some(hint) if earlier.hint != error.hint => format!("{message}\nhint: {hint}"),
                _ => message,
            };
        }

        self.record(error);
        error.to_string()
    }

    /// Like [`Self::describe`], for a message without a cause or hint.
    pub fn shorten(&self, message: &str) -> String {
        let shortened = self.0.iter().find_map(|earlier| refer_to(earlier, message));
        shortened.unwrap_or_else(|| message.to_owned())
    }
}

/// Replaces what follows the prefix of `message` with a reference, if `earlier` says the same.
fn refer_to(earlier: &Diagnostic, message: &str) -> Option<String> {
    if let Some(prefix) = message.strip_suffix(&format!(": {}", earlier.message)) {
        return Some(format!("{prefix}: see above"));
    }

    // The earlier error may have a prefix of its own.
    let (prefix, rest) = message.split_once(": ")?;
    let is_repeated = earlier.message.ends_with(&format!(": {rest}"));
    is_repeated.then(|| format!("{prefix}: see above"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_repeated_text_is_omitted() {
        let error = || Diagnostic::invalid_input("disk full", "free some space");
        let mut shown = ShownErrors::default();
        shown.record(&error().context("join failed on s01"));

        assert_eq!(shown.describe(&error().context("join")), "join: see above");
        assert_eq!(
            shown.describe(&error().context("join").with_hint("resume")),
            "join: see above\nhint: resume"
        );
        let other = error().context("join").with_cause("no inodes");
        assert_eq!(shown.describe(&other), other.to_string());
    }
}
