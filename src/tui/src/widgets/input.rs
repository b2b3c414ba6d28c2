//! Single-line text fields, built on `tui-input`.

use std::str::FromStr;

use crossterm::event::{Event, KeyCode};
use pooldeck_model::fleet::note::is_unprintable;
use ratatui::{
    style::Style,
    text::{Line, Span},
};
use tui_input::{Input, InputRequest, backend::crossterm::to_input_request};

use crate::Theme;

const MAX_CHARS: usize = 512;

/// A text field with readline-style editing.
#[derive(Debug, Default)]
pub struct TextInput(Input);

impl TextInput {
    pub fn new(value: impl Into<String>) -> Self {
        Self(Input::new(value.into()))
    }

    pub fn value(&self) -> &str {
        self.0.value()
    }

    /// Applies a key press or pasted text. Returns false if the event is not an edit.
    pub fn edit(&mut self, event: &Event) -> bool {
        self.edit_with(event, |_| true)
    }

    /// Like [`Self::edit`], but leaves characters that are not `accepted` to the caller.
    pub fn edit_with(&mut self, event: &Event, accepted: impl Fn(char) -> bool) -> bool {
        let text = match (event, to_input_request(event)) {
            (Event::Paste(text), _) => text.trim().to_owned(),
            (_, Some(InputRequest::InsertChar(character))) => character.to_string(),
            (_, Some(request)) => {
                self.0.handle(request);
                return true;
            }
            (_, None) => return false,
        };

        if !text
            .chars()
            .all(|character| accepted(character) && !is_unprintable(character))
        {
            return false;
        }

        let room = MAX_CHARS.saturating_sub(self.value().chars().count());
        for character in text.chars().take(room) {
            self.0.handle(InputRequest::InsertChar(character));
        }
        true
    }

    /// Returns `[text  ]` with `width` cells between the brackets, scrolled to the cursor.
    pub fn line(
        &self,
        theme: &Theme,
        width: usize,
        focused: bool,
        placeholder: &str,
    ) -> Line<'static> {
        let (text, style) = match self.value() {
            "" => (placeholder, theme.dim),
            text => (text, theme.strong),
        };
        let bracket = if focused { theme.accent } else { theme.dim };

        let characters = text.chars().chain(std::iter::repeat(' ')).enumerate();
        let visible = characters
            .skip((self.0.cursor() + 1).saturating_sub(width))
            .take(width);

        let mut line = Line::from(Span::styled("[", bracket));
        for (index, character) in visible {
            let is_cursor = focused && index == self.0.cursor();
            let style = if is_cursor {
                Style::new().reversed()
            } else {
                style
            };
            line.push_span(Span::styled(character.to_string(), style));
        }
        line.push_span(Span::styled("]", bracket));
        line
    }
}

/// Returns the character that an event types, if any.
pub fn typed_char(event: &Event) -> Option<char> {
    match event.as_key_event()?.code {
        KeyCode::Char(character) => Some(character),
        _ => None,
    }
}

/// A case-insensitive filter. Every word of the query must occur in a row.
#[derive(Debug, Default)]
pub struct Filter {
    pub input: TextInput,
    pub editing: bool,
}

impl Filter {
    pub fn is_active(&self) -> bool {
        self.editing || !self.input.value().is_empty()
    }

    pub fn matches(&self, fields: &[&str]) -> bool {
        let mut words = self.input.value().split_whitespace();
        words.all(|word| contains(fields, word))
    }

    /// Like [`Self::matches`], but a word with an operator, such as `zone=r1` or `!gpu`, is a
    /// selector, which `selects` tests. So is a whole query with a set, such as `zone in (r1,r2)`.
    pub fn matches_selectors<S: FromStr>(
        &self,
        fields: &[&str],
        selects: impl Fn(S) -> bool,
    ) -> bool {
        self.terms().all(|term| match parse_selector(term) {
            Some(Ok(selector)) => selects(selector),
            _ => term.is_empty() || contains(fields, term),
        })
    }

    /// Returns the error of the first term that has an operator, but is not a valid selector.
    pub fn selector_error<S: FromStr>(&self) -> Option<S::Err> {
        self.terms()
            .find_map(|term| parse_selector::<S>(term)?.err())
    }

    fn terms(&self) -> impl Iterator<Item = &str> {
        let query = self.input.value();
        query.split(|character| character == ' ' && !query.contains('('))
    }
}

/// Parses `term`, or returns `None` if it has no operator.
fn parse_selector<S: FromStr>(term: &str) -> Option<Result<S, S::Err>> {
    term.contains(['=', '!', '<', '>', '('])
        .then(|| term.parse())
}

/// Returns whether any of `fields` contains `word`, which must not be empty.
fn contains(fields: &[&str], word: &str) -> bool {
    let mut windows = fields
        .iter()
        .flat_map(|field| field.as_bytes().windows(word.len()));
    windows.any(|window| window.eq_ignore_ascii_case(word.as_bytes()))
}
