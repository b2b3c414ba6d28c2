//! Wrapped text, and a scrolling stack of text panels.

use pooldeck_model::Diagnostic;
use pooldeck_status::Health;
use ratatui::{
    buffer::Buffer,
    layout::Rect,
    style::Style,
    text::{Line, Span},
    widgets::{Borders, Widget},
};
use unicode_width::UnicodeWidthChar;

use super::{
    caption, cells, panel, render_lines, render_panel, table::moved, take_bottom, take_top,
};
use crate::{Theme, keymap::Command};

/// Shortens a line to `width` cells, ending it with `…`.
pub fn truncate(mut line: Line<'static>, width: usize) -> Line<'static> {
    if line.width() <= width {
        return line;
    }

    let mut space = width;
    for span in &mut line.spans {
        let mut text = String::new();
        for character in span.content.chars() {
            if space == 0 {
                break;
            }

            // The last cell is reserved for the ellipsis.
            let needed = character.width().unwrap_or(1);
            if needed < space {
                text.push(character);
                space -= needed;
            } else {
                text.push('…');
                space = 0;
            }
        }
        span.content = text.into();
    }
    line
}

/// Builds lines that are wrapped to a width.
pub struct Paragraphs<'a> {
    theme: &'a Theme,
    pub width: u16,
    pub lines: Vec<Line<'static>>,
}

impl<'a> Paragraphs<'a> {
    pub const fn new(theme: &'a Theme, width: u16) -> Self {
        Self {
            theme,
            width,
            lines: Vec::new(),
        }
    }

    /// Adds a line without wrapping it.
    pub fn line(&mut self, line: impl Into<Line<'static>>) {
        self.lines.push(line.into());
    }

    /// Adds a blank line, except at the start.
    pub fn gap(&mut self) {
        if !self.lines.is_empty() {
            self.line("");
        }
    }

    pub fn plain(&mut self, text: &str) {
        self.styled(text, Style::new());
    }

    pub fn styled(&mut self, text: &str, style: Style) {
        self.hanging(Span::default(), text, style);
    }

    /// Adds text after `prefix`, and indents its further lines by as much.
    pub fn hanging(&mut self, mut prefix: Span<'static>, text: &str, style: Style) {
        let indent = prefix.width();
        // Names and flags contain hyphens, and must stay in one piece.
        let options = textwrap::Options::new(usize::from(self.width).saturating_sub(indent).max(1))
            .word_splitter(textwrap::WordSplitter::NoHyphenation);

        for part in textwrap::wrap(&text.replace('\t', "  "), options) {
            let prefix = std::mem::replace(&mut prefix, " ".repeat(indent).into());
            self.line(vec![prefix, Span::styled(part.into_owned(), style)]);
        }
    }

    /// Adds text after a coloured symbol.
    pub fn finding(&mut self, health: Health, text: &str) {
        let symbol = health.mark();
        self.hanging(
            Span::styled(format!("{symbol} "), self.theme.health(health)),
            text,
            Style::new(),
        );
    }

    /// Adds a labelled value, unless it is empty.
    pub fn field(&mut self, label: &str, value: &str) {
        if !value.is_empty() {
            self.hanging(
                self.theme.muted(format!("{label:<12} ")),
                value,
                Style::new(),
            );
        }
    }

    /// Adds an error with its cause and hint.
    pub fn error(&mut self, health: Health, error: &Diagnostic) {
        self.hanging(
            self.theme.badge(health, ""),
            &error.message,
            self.theme.health(health),
        );

        for (label, text) in [
            ("  cause: ", error.cause.as_deref()),
            ("  hint: ", error.hint.as_deref()),
        ] {
            if let Some(text) = text {
                self.hanging(self.theme.muted(label), text, Style::new());
            }
        }
    }

    /// Returns at most `rows` lines. The last one counts any that were left out.
    pub fn limit(mut self, rows: usize) -> Vec<Line<'static>> {
        if self.lines.len() > rows && rows > 1 {
            let hidden = self.lines.split_off(rows - 1).len();
            self.line(self.theme.muted(format!("… {hidden} more lines")));
        }
        self.lines.truncate(rows);
        self.lines
    }

    /// Moves the lines so far into a titled section.
    pub fn section(&mut self, title: impl Into<Line<'static>>) -> Section {
        Section {
            title: title.into(),
            lines: std::mem::take(&mut self.lines),
        }
    }
}

/// The title and content of one panel in a [`ScrollView`].
pub struct Section {
    pub title: Line<'static>,
    pub lines: Vec<Line<'static>>,
}

/// Panels of text that scroll together. Empty ones are left out.
#[derive(Debug, Default)]
pub struct ScrollView {
    offset: usize,
    max_offset: usize,
    page: usize,
    /// Stay at the end as lines are added, unless the user has scrolled up.
    tail: bool,
}

impl ScrollView {
    pub fn tailing() -> Self {
        Self {
            tail: true,
            ..Self::default()
        }
    }

    pub const fn can_scroll(&self) -> bool {
        self.max_offset > 0
    }

    /// Returns whether `command` was a movement.
    pub fn on_command(&mut self, command: Command) -> bool {
        let offset = moved(command, self.offset, self.max_offset, self.page);
        self.offset = offset.unwrap_or(self.offset);
        offset.is_some()
    }

    /// Draws the visible part of `sections`, and how many lines are hidden above and below.
    pub fn render(
        &mut self,
        theme: &Theme,
        mut sections: Vec<Section>,
        area: Rect,
        buf: &mut Buffer,
    ) {
        sections.retain(|section| !section.lines.is_empty());
        let total: usize = sections.iter().map(|section| section.lines.len() + 2).sum();

        let follow = self.tail && self.offset >= self.max_offset;
        self.page = area.height.saturating_sub(2).into();
        self.max_offset = total.saturating_sub(area.height.into());
        self.offset = if follow {
            self.max_offset
        } else {
            self.offset.min(self.max_offset)
        };

        let count = sections.len();
        let mut rest = area;
        let mut skip = self.offset;
        for (index, Section { title, lines }) in sections.into_iter().enumerate() {
            // A panel that is partly scrolled out keeps its title and loses its first lines.
            let hidden = skip.min(lines.len() + 2);
            skip -= hidden;
            let height = if index + 1 == count {
                rest.height
            } else {
                cells(lines.len() + 2 - hidden)
            };

            let area = take_top(&mut rest, height);
            let borders = if area.height <= 2 {
                Borders::TOP
            } else {
                Borders::ALL
            };
            let inner = render_panel(panel(theme, title).borders(borders), area, buf);
            render_lines(lines.into_iter().skip(hidden), inner, buf);
        }

        let mut edges = Rect {
            width: area.width.saturating_sub(2),
            ..area
        };
        render_hidden_count(theme, "↑", self.offset, take_top(&mut edges, 1), buf);
        let below = self.max_offset - self.offset;
        render_hidden_count(theme, "↓", below, take_bottom(&mut edges, 1), buf);
    }
}

/// Draws `↓ 3 more` at the right end of `row`, unless no line is hidden.
fn render_hidden_count(theme: &Theme, arrow: &str, hidden: usize, row: Rect, buf: &mut Buffer) {
    if hidden == 0 {
        return;
    }

    let label = caption(Span::styled(format!("{arrow} {hidden} more"), theme.accent));
    let width = cells(label.width()).min(row.width);
    let area = Rect {
        x: row.right() - width,
        width,
        ..row
    };
    label.render(area, buf);
}
