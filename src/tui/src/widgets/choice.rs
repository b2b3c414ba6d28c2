//! A one-line field whose value is picked from a list.

use std::ops::Range;

use crossterm::event::{Event, KeyCode, KeyModifiers};
use ratatui::text::{Line, Span};

use super::Direction;
use crate::Theme;

/// Radio buttons or check boxes. Left and Right move, Space selects, and typing jumps to the first
/// option that starts with the typed text.
#[derive(Debug)]
pub struct Choice {
    options: Vec<String>,
    cursor: usize,
    /// The checked options, in the order of selection. `None` if the cursor is the selection.
    checked: Option<Vec<String>>,
    /// The prefix that the operator has typed to find an option.
    typed: String,
}

impl Choice {
    /// Selects exactly one option, initially the first. An empty option stands for "no value".
    pub fn one(options: impl IntoIterator<Item = impl ToString>) -> Self {
        Self {
            options: options
                .into_iter()
                .map(|option| option.to_string())
                .collect(),
            cursor: 0,
            checked: None,
            typed: String::new(),
        }
    }

    /// Selects any number of options, initially none.
    pub fn many(options: Vec<String>) -> Self {
        Self {
            checked: Some(Vec::new()),
            ..Self::one(options)
        }
    }

    pub const fn is_multiple(&self) -> bool {
        self.checked.is_some()
    }

    /// Returns the selected options, separated by spaces.
    pub fn value(&self) -> String {
        match &self.checked {
            Some(checked) => checked.join(" "),
            None => self.options.get(self.cursor).cloned().unwrap_or_default(),
        }
    }

    /// Returns the typed text if no option starts with it. The field is then invalid.
    pub fn unmatched(&self) -> Option<&str> {
        let is_matched = self
            .options
            .iter()
            .any(|option| option.starts_with(&self.typed));
        (!is_matched && !self.typed.is_empty()).then_some(&self.typed)
    }

    /// Selects the options in `value`, and adds those that the list lacks.
    pub fn set(&mut self, value: &str) {
        let values = match self.checked {
            Some(_) => value.split_whitespace().collect(),
            None => vec![value],
        };

        for value in values {
            let known = self.options.iter().position(|option| option == value);
            self.cursor = known.unwrap_or(self.options.len());
            if known.is_none() {
                self.options.push(value.to_owned());
            }

            if let Some(checked) = &mut self.checked {
                checked.push(value.to_owned());
            }
        }
    }

    /// Moves the cursor by one option, wrapping around at the ends.
    pub fn step(&mut self, direction: Direction) {
        let count = self.options.len().max(1);
        self.cursor = direction.step(self.cursor, count);
        self.typed.clear();
    }

    /// Applies a key press. Returns false if the key has no meaning in this field.
    pub fn edit(&mut self, event: &Event) -> bool {
        let Some(key) = event.as_key_event() else {
            return false;
        };
        if key.modifiers.contains(KeyModifiers::CONTROL) {
            return false;
        }

        match key.code {
            // The cursor is on an option that only resembles the typed text.
            KeyCode::Char(' ') if self.unmatched().is_some() => (),
            KeyCode::Char(' ') if self.is_multiple() => self.toggle(),
            KeyCode::Right | KeyCode::Char(' ') => self.step(Direction::Forward),
            KeyCode::Left => self.step(Direction::Backward),
            KeyCode::Backspace => self.typed.clear(),
            KeyCode::Char(character) => self.search(character),
            _ => return false,
        }
        true
    }

    /// Checks or unchecks the option under the cursor.
    fn toggle(&mut self) {
        if let Some(checked) = &mut self.checked
            && let Some(option) = self.options.get(self.cursor)
        {
            match checked.iter().position(|other| other == option) {
                Some(index) => drop(checked.remove(index)),
                None => checked.push(option.clone()),
            }
        }
        self.typed.clear();
    }

    /// Extends the typed text, and moves the cursor to the first option that starts with it.
    fn search(&mut self, character: char) {
        self.typed.push(character);

        if let Some(index) = self.find_prefix(&self.typed) {
            self.cursor = index;
        } else if self.typed.chars().count() == 2
            && let Some(index) = self.find_prefix(&character.to_string())
        {
            // A second letter that continues no option starts a new search.
            self.cursor = index;
            self.typed = character.to_string();
        }
    }

    fn find_prefix(&self, prefix: &str) -> Option<usize> {
        self.options
            .iter()
            .position(|option| option.starts_with(prefix))
    }

    /// Returns the options around the cursor that fit in `width` cells. `placeholder` names the
    /// empty option.
    pub fn options_line(&self, theme: &Theme, width: usize, placeholder: &str) -> Line<'static> {
        if let Some(typed) = self.unmatched() {
            return Span::styled(
                format!("{typed}: no such option; press Backspace"),
                theme.accent,
            )
            .into();
        }

        let shown = self.visible_options(width, placeholder);
        let mut line = Line::default();
        if shown.start > 0 {
            line.push_span(Span::styled("‹ ", theme.accent));
        }

        for index in shown.clone() {
            let text = self.option_text(index, placeholder);
            line.push_span(if index == self.cursor {
                Span::styled(text, theme.cursor)
            } else {
                text.into()
            });
            line.push_span(if index + 1 < shown.end { "  " } else { " " });
        }

        if shown.end < self.options.len() {
            line.push_span(Span::styled("›", theme.accent));
        }
        line
    }

    /// Returns an option after its check box or radio button.
    fn option_text(&self, index: usize, placeholder: &str) -> String {
        let option = &self.options[index];
        let mark = match &self.checked {
            Some(checked) if checked.contains(option) => "[x]",
            Some(_) => "[ ]",
            None if index == self.cursor => "(●)",
            None => "( )",
        };
        let label = if option.is_empty() {
            placeholder
        } else {
            option
        };
        format!("{mark} {label}")
    }

    /// Returns the option under the cursor and as many neighbours as fit in `width` cells.
    fn visible_options(&self, width: usize, placeholder: &str) -> Range<usize> {
        let needed = |index| self.option_text(index, placeholder).chars().count() + 2;
        let mut space = width.saturating_sub(2);

        // The option under the cursor is shown even if it does not fit.
        let mut shown = self.cursor..(self.cursor + 1).min(self.options.len());
        if !shown.is_empty() && needed(self.cursor) <= space {
            space -= needed(self.cursor);
        }

        // Growing on both sides in turn keeps the cursor near the middle.
        loop {
            let count = shown.len();
            if shown.end < self.options.len() && needed(shown.end) <= space {
                space -= needed(shown.end);
                shown.end += 1;
            }
            if shown.start > 0 && needed(shown.start - 1) <= space {
                shown.start -= 1;
                space -= needed(shown.start);
            }
            if shown.len() == count {
                return shown;
            }
        }
    }

    /// Returns `‹ value ›`.
    pub fn line(&self, theme: &Theme, focused: bool, placeholder: &str) -> Line<'static> {
        let (text, style) = match self.value() {
            _ if self.unmatched().is_some() => (format!("{}?", self.typed), theme.accent),
            value if value.is_empty() => (placeholder.to_owned(), theme.dim),
            value => (value, theme.strong),
        };
        let (arrow, style) = if focused {
            (theme.accent, theme.cursor)
        } else {
            (theme.dim, style)
        };

        Line::from(vec![
            Span::styled("‹ ", arrow),
            Span::styled(text, style),
            Span::styled(" ›", arrow),
        ])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unlisted_text_does_not_pass_for_a_similar_option() {
        let mut choice = Choice::one(["s10", "s11"]);
        for character in "s12 ".chars() {
            choice.edit(&Event::Key(KeyCode::Char(character).into()));
        }
        assert_eq!(choice.unmatched(), Some("s12"));
        choice.step(Direction::Forward);
        assert_eq!((choice.unmatched(), choice.value().as_str()), (None, "s11"));
    }
}
