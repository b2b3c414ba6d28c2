//! A labelled field of a form, with its help text and validation.

use crossterm::event::Event;
use pooldeck_model::{Diagnostic, ErrorKind};
use ratatui::{
    style::Style,
    text::{Line, Span},
};

use super::{choice::Choice, input::TextInput};
use crate::Theme;

type Check = dyn Fn(&str) -> Result<(), Diagnostic>;

enum Input {
    Text(TextInput),
    Choice(Choice),
}

/// A text field or a [`Choice`].
pub struct Field {
    pub label: String,
    /// Shown while the field has the focus.
    pub help: String,
    placeholder: String,
    input: Input,
    required: bool,
    check: Option<Box<Check>>,
}

impl Field {
    /// Returns an empty text field.
    pub fn text(label: &str, placeholder: &str) -> Self {
        Self {
            label: label.to_owned(),
            help: String::new(),
            placeholder: placeholder.to_owned(),
            input: Input::Text(TextInput::default()),
            required: false,
            check: None,
        }
    }

    /// Returns a field that picks its value. `placeholder` is shown while that is empty.
    pub fn choice(label: &str, placeholder: &str, choice: Choice) -> Self {
        Self {
            input: Input::Choice(choice),
            ..Self::text(label, placeholder)
        }
    }

    #[must_use]
    pub fn with_value(mut self, value: &str) -> Self {
        self.set(value);
        self
    }

    pub fn set(&mut self, value: &str) {
        match &mut self.input {
            Input::Text(input) => *input = TextInput::new(value),
            Input::Choice(_) if value.is_empty() => (),
            Input::Choice(choice) => choice.set(value),
        }
    }

    #[must_use]
    pub fn with_help(self, help: impl Into<String>) -> Self {
        Self {
            help: help.into(),
            ..self
        }
    }

    /// Sets whether an empty value is an error.
    #[must_use]
    pub fn required(self, required: bool) -> Self {
        Self { required, ..self }
    }

    /// Validates each value that is not empty with `check`, and ignores what that returns on success.
    #[must_use]
    pub fn checked<T>(self, check: impl Fn(&str) -> Result<T, Diagnostic> + 'static) -> Self {
        Self {
            check: Some(Box::new(move |text| check(text).map(drop))),
            ..self
        }
    }

    /// Returns the trimmed text, or the picked options separated by spaces.
    pub fn value(&self) -> String {
        match &self.input {
            Input::Text(input) => input.value().trim().to_owned(),
            Input::Choice(choice) => choice.value(),
        }
    }

    /// Returns the field's list of options, unless it is a text field.
    pub const fn as_choice(&self) -> Option<&Choice> {
        match &self.input {
            Input::Text(_) => None,
            Input::Choice(choice) => Some(choice),
        }
    }

    /// Returns whether the field is required and empty.
    pub fn is_missing(&self) -> bool {
        self.required && self.value().is_empty()
    }

    /// Returns why the value is missing or invalid.
    pub fn error(&self) -> Option<Diagnostic> {
        if let Input::Choice(choice) = &self.input
            && let Some(typed) = choice.unmatched()
        {
            let message = format!("`{typed}` is not an option");
            return Some(Diagnostic::invalid_input(
                message,
                "choose one with Left and Right",
            ));
        }

        match self.value().as_str() {
            "" if self.required => Some(Diagnostic::new(
                ErrorKind::InvalidInput,
                "a value is required",
            )),
            "" => None,
            value => self.check.as_ref()?(value).err(),
        }
    }

    /// Applies a key press or pasted text. Returns whether it was consumed.
    pub fn edit(&mut self, event: &Event) -> bool {
        match &mut self.input {
            Input::Text(input) => input.edit(event),
            Input::Choice(choice) => choice.edit(event),
        }
    }

    /// Returns the label, padded to `label_width` cells, and the input, `width` cells in total.
    pub fn line(
        &self,
        theme: &Theme,
        label_width: usize,
        width: usize,
        focused: bool,
    ) -> Line<'static> {
        let style = if focused { theme.accent } else { Style::new() };
        let mut line = Line::from(Span::styled(format!("{:label_width$}", self.label), style));

        let space = width.saturating_sub(label_width);
        let placeholder = &self.placeholder;
        line.extend(match &self.input {
            Input::Text(input) => input.line(theme, space.saturating_sub(2), focused, placeholder),
            Input::Choice(choice) if focused => choice.options_line(theme, space, placeholder),
            Input::Choice(choice) => choice.line(theme, false, placeholder),
        });
        line
    }
}

/// Replaces the CLI flags in messages with the labels of a form's fields.
#[derive(Debug, Clone, Default)]
pub struct FieldNames(Vec<(String, String)>);

impl FieldNames {
    /// Takes pairs of a flag, field ID or command, such as `--backup-to`, and its label.
    pub fn new(pairs: impl IntoIterator<Item = (impl Into<String>, impl Into<String>)>) -> Self {
        Self(
            pairs
                .into_iter()
                .map(|(name, label)| (name.into(), label.into()))
                .collect(),
        )
    }

    /// Rewrites ``pass `--control-planes 1` `` as `set Control planes to 1`. Other quoted text is
    /// unchanged.
    pub fn text(&self, text: &str) -> String {
        let mut result = String::new();
        let mut rest = text;
        while let Some((before, tail)) = rest.split_once('`')
            && let Some((quoted, after)) = tail.split_once('`')
        {
            rest = after;

            let (name, value) = match quoted.split_once(' ') {
                Some(parts) if self.0.iter().all(|(name, _)| name != quoted) => parts,
                _ => (quoted, ""),
            };
            let Some((_, label)) = self.0.iter().find(|(flag, _)| flag == name) else {
                result.extend([before, "`", quoted, "`"]);
                continue;
            };

            let before_verb = ["pass ", "use "]
                .iter()
                .find_map(|verb| before.strip_suffix(verb));
            match (before_verb, value) {
                (Some(start), "") => result.extend([start, "set ", label]),
                (Some(start), _) => result.extend([start, "set ", label, " to ", value]),
                (None, "") => result.extend([before, label]),
                (None, _) => result.extend([before, label, " ", value]),
            }
        }

        result + rest
    }

    /// Applies [`Self::text`] to the message and the hint.
    pub fn error(&self, error: &Diagnostic) -> Diagnostic {
        Diagnostic {
            message: self.text(&error.message),
            hint: error
                .hint
                .as_ref()
                .map(|hint| hint.map_text(|text| self.text(text))),
            ..error.clone()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_forms_own_flags_become_labels() {
        let names = FieldNames::new([("--vip", "VIP"), ("--count", "Count")]);
        for (text, expected) in [
            ("pass `--vip` or `--count`", "set VIP or Count"),
            ("or use `--count 1`", "or set Count to 1"),
            (
                "run `x --vip`, pass `--to` `",
                "run `x --vip`, pass `--to` `",
            ),
        ] {
            assert_eq!(names.text(text), expected);
        }
    }
}
