//! Action menu popup.

use ratatui::{
    Frame,
    layout::{Constraint, Rect},
    text::{Line, Span},
    widgets::{Block, Clear, Widget},
};

use super::table::row;
use crate::{
    model::ServerName,
    status::format,
    tui::{
        keymap::UiCommand,
        list::window,
        menu::{Menu, MenuItem},
        model::Model,
    },
};

const OPENS: &str = "… opens a dialog; nothing changes before it is confirmed";

pub fn draw(model: &Model, menu: &Menu, frame: &mut Frame, area: Rect) {
    let look = model.appearance;
    let longest = menu
        .items
        .iter()
        .map(|item| item.label.chars().count())
        .max();
    let inner = longest.unwrap_or(0).max(OPENS.chars().count());
    let title = title(model, menu);
    let inner = inner.max(title.width());
    let width = u16::try_from(inner + 4)
        .unwrap_or(area.width)
        .min(area.width);
    let named: Vec<&str> = menu.named.iter().map(ServerName::as_str).collect();
    let named = format::names(
        &named,
        usize::from(width.saturating_sub(4)),
        usize::from(area.height / 4),
    );
    // Repeat a truncated label in full below the list, because its end may warn of data loss.
    let wrapped = |item: &MenuItem| format::wrap(&item.label, usize::from(width.saturating_sub(4)));
    let whole = menu.items.iter().map(|item| wrapped(item).len());
    let whole = whole.max().filter(|rows| *rows > 1).unwrap_or(0);
    let height = u16::try_from(named.len() + menu.items.len() + whole + 4)
        .unwrap_or(area.height)
        .min(area.height);
    let at = area.centered(Constraint::Length(width), Constraint::Length(height));
    Clear.render(at, frame.buffer_mut());
    // Two border rows, a blank row and the hint.
    let taken = 4 + u16::try_from(named.len() + whole).unwrap_or(0);
    let (rows, all) = (
        usize::from(at.height.saturating_sub(taken)),
        menu.items.len(),
    );
    let first = window(menu.cursor.unwrap_or(0), rows, all);
    let mut block = Block::bordered().border_style(look.focus()).title(title);
    if rows < all {
        let last = (first + rows).min(all);
        let shown = format!(" {}-{last} of {all} ", first + 1);
        block = block.title_bottom(Line::styled(shown, look.dim()).right_aligned());
    }
    let inside = block.inner(at);
    block.render(at, frame.buffer_mut());
    let inside = Rect {
        x: inside.x + 1,
        width: inside.width.saturating_sub(2),
        ..inside
    };
    for (y, names) in (0..).zip(&named) {
        row(
            frame.buffer_mut(),
            inside,
            y,
            &Line::raw(names.clone()),
            None,
        );
    }
    let shown = menu.items.iter().enumerate().skip(first).take(rows);
    let below = u16::try_from(named.len()).unwrap_or(0);
    for (y, (n, item)) in (below..inside.height).zip(shown) {
        let line = Line::raw(item.label.clone());
        let here = menu.cursor == Some(n);
        row(
            frame.buffer_mut(),
            inside,
            y,
            &line,
            here.then(|| look.cursor()),
        );
    }
    let whole = u16::try_from(whole).unwrap_or(0);
    let chosen = menu.chosen().map(wrapped).filter(|it| it.len() > 1);
    let last = inside.height.saturating_sub(1);
    for (y, part) in (last.saturating_sub(whole)..last).zip(chosen.into_iter().flatten()) {
        row(
            frame.buffer_mut(),
            inside,
            y,
            &Line::styled(part, look.bold()),
            None,
        );
    }
    let say = if menu.armed {
        Line::from(vec![
            Span::styled(model.keys.word(UiCommand::Agree), look.bold()),
            Span::styled(" applies it   ", look.warn()),
            Span::styled("Esc cancels", look.dim()),
        ])
    } else if model.read_only {
        Line::styled("read only: actions are disabled", look.dim())
    } else {
        Line::styled(OPENS, look.dim())
    };
    row(frame.buffer_mut(), inside, last, &say, None);
}

/// Renders the target, pool and environment: ` s05 ─ web PROD `.
fn title(model: &Model, menu: &Menu) -> Line<'static> {
    let about = Span::styled(format!(" {} ", menu.title), model.appearance.bold());
    let pool = menu.pool.as_ref();
    let unsaid = pool.filter(|pool| menu.title.split(' ').all(|word| word != pool.as_str()));
    let whose = unsaid.map(|pool| Span::raw(format!("─ {pool} ")));
    let spans = [about].into_iter().chain(whose);
    spans.chain(super::env(model, pool)).collect()
}
