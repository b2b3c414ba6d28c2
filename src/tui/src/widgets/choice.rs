//! A one-line field whose value is picked from a list.

use crossterm::event::{Event, KeyCode, KeyModifiers};
use ratatui::text::{Line, Span};

use crate::Theme;

/// Radio buttons or check boxes. Left and Right move, Space selects, and typing jumps to the first
/// option that starts with the typed text.
#[derive(Debug)]
pub struct Choice {
    options: Vec<String>,
    cursor: usize,
    /// The checked options, in the order of selection. `None` if the cursor is the selection.
    checked: Option<Vec<String>>,
    typed: String,
}

impl Choice {
    /// Selects exactly one option, initially the first. An empty option stands for "no value".
    pub fn one(options: impl IntoIterator<Item = impl ToString>) -> Self {
        Self {
            options: options.into_iter().map(|it| it.to_string()).collect(),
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
        let is_matched = self.options.iter().any(|it| it.starts_with(&self.typed));
        (!is_matched && !self.typed.is_empty()).then_some(&self.typed)
    }

    /// Selects the options in `value`, and adds those that the list lacks.
    pub fn set(&mut self, value: &str) {
        let values = match self.checked {
            Some(_) => value.split_whitespace().collect(),
            None => vec![value],
        };
        for value in values {
            let known = self.options.iter().position(|it| it == value);
            self.cursor = known.unwrap_or(self.options.len());
            self.options
                .extend(known.is_none().then(|| value.to_owned()));
            if let Some(checked) = &mut self.checked {
                checked.push(value.to_owned());
            }
        }
    }

    /// Moves the cursor by one option, wrapping around at the ends.
    pub fn step(&mut self, forward: bool) {
        let count = self.options.len().max(1);
        self.cursor = (self.cursor + if forward { 1 } else { count - 1 }) % count;
        self.typed.clear();
    }

    /// Applies a key press. Returns false if the key has no meaning in this field.
    pub fn edit(&mut self, event: &Event) -> bool {
        let key = event.as_key_event();
        let Some(key) = key.filter(|it| !it.modifiers.contains(KeyModifiers::CONTROL)) else {
            return false;
        };
        let is_unmatched = self.unmatched().is_some();
        match (key.code, &mut self.checked) {
            (KeyCode::Char(' '), _) if is_unmatched => (),
            (KeyCode::Left, _) => self.step(false),
            (KeyCode::Right, _) | (KeyCode::Char(' '), None) => self.step(true),
            (KeyCode::Char(' '), Some(checked)) => {
                match checked
                    .iter()
                    .position(|it| Some(it) == self.options.get(self.cursor))
                {
                    Some(index) => drop(checked.remove(index)),
                    None => checked.extend(self.options.get(self.cursor).cloned()),
                }
                self.typed.clear();
            }
            (KeyCode::Backspace, _) => self.typed.clear(),
            (KeyCode::Char(character), _) => {
                let typed = format!("{}{character}", self.typed);
                let find = |text: &str| self.options.iter().position(|it| it.starts_with(text));
                // A second letter that continues no option starts a new search.
                let restart =
                    find(&character.to_string()).filter(|_| self.typed.chars().count() == 1);
                (self.cursor, self.typed) = match (find(&typed), restart) {
                    (None, Some(index)) => (index, character.to_string()),
                    (found, _) => (found.unwrap_or(self.cursor), typed),
                };
            }
            _ => return false,
        }
        true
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
        let text = |index: usize| {
            let option = &self.options[index];
            let mark = match &self.checked {
                Some(checked) if checked.contains(option) => "[x]",
                Some(_) => "[ ]",
                None if index == self.cursor => "(●)",
                None => "( )",
            };
            format!(
                "{mark} {}",
                if option.is_empty() {
                    placeholder
                } else {
                    option
                }
            )
        };
        let mut space = width.saturating_sub(2);
        let mut fits = |index: usize| {
            let needed = text(index).chars().count() + 2;
            space.checked_sub(needed).map(|rest| space = rest).is_some()
        };
        let mut shown = self.cursor..(self.cursor + 1).min(self.options.len());
        shown.clone().for_each(|index| _ = fits(index));
        loop {
            let after = shown.end < self.options.len() && fits(shown.end);
            let before = shown.start > 0 && fits(shown.start - 1);
            shown = shown.start - usize::from(before)..shown.end + usize::from(after);
            if !before && !after {
                break;
            }
        }
        let mut line = Line::default();
        line.extend((shown.start > 0).then(|| Span::styled("‹ ", theme.accent)));
        for index in shown.clone() {
            line.push_span(if index == self.cursor {
                Span::styled(text(index), theme.cursor)
            } else {
                text(index).into()
            });
            line.push_span(if index + 1 < shown.end { "  " } else { " " });
        }
        line.extend((shown.end < self.options.len()).then(|| Span::styled("›", theme.accent)));
        line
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
        choice.step(true);
        assert_eq!((choice.unmatched(), choice.value().as_str()), (None, "s11"));
    }
}
