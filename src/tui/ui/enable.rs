//! Screen for enabling inventory servers.

use ratatui::{
    Frame,
    layout::Rect,
    style::Style,
    text::{Line, Span},
};

use super::table::{Cells, Column, TableView, position, row};
use crate::{
    status::{OnboardingRow, Readiness, format},
    tui::{enable::FragmentPreview, list::window, model::Model},
};

fn columns(longest: u16) -> [Column; 6] {
    [
        Column::name("    SERVER", longest + 4, 0),
        Column::number("CPUs", 4, 2),
        Column::number("GiB", 4, 2),
        Column::text("SSH", 14, 0),
        Column::text("SUDO", 7, 1),
        Column::text("FINDINGS", 16, 0).growing(150),
    ]
}

pub fn draw(model: &Model, frame: &mut Frame, area: Rect) {
    let (look, offer) = (model.appearance, &model.offer);
    let names = &offer.names;
    let servers = format::count(offer.rows.len(), "server");
    let question = Line::styled(
        format!("Which of your {servers} may pooldeck use?"),
        look.bold(),
    );
    row(frame.buffer_mut(), area, 0, &question, None);
    let columns = columns(model.status.name_width);
    let table = TableView::fit(&columns, area.width, 1);
    row(frame.buffer_mut(), area, 1, &table.heading(look), None);
    let sums = sums(model, usize::from(area.width));
    let below = u16::try_from(sums.len()).unwrap_or(0);
    let height = usize::from(area.height.saturating_sub(2 + below));
    let first = window(offer.list.row(names), height, names.len());
    let shown = names.iter().skip(first).take(height);
    for (y, it) in (2..).zip(shown.filter_map(|name| offer.row(name))) {
        let here = offer.list.selected() == Some(&it.name);
        let line = table.line(cells(model, it));
        row(
            frame.buffer_mut(),
            area,
            y,
            &line,
            here.then(|| look.cursor()),
        );
    }
    let top = area.height.saturating_sub(below);
    for (y, line) in (top..).zip(&sums) {
        row(frame.buffer_mut(), area, y, line, None);
    }
    let shown = position(first, height, names.len());
    super::note(model, &shown, area.height.saturating_sub(1), frame, area);
}

fn cells(model: &Model, it: &OnboardingRow) -> Cells {
    let look = model.appearance;
    let ticked = model.offer.ticked.contains(&it.name);
    let mark = match it.readiness {
        Readiness::Ready if ticked => "[x]".to_owned(),
        Readiness::Ready => "[ ]".to_owned(),
        Readiness::Enabled => " ✓ ".to_owned(),
        _ => format!(" {} ", it.health.symbol()),
    };
    let style = match it.readiness {
        Readiness::Ready if ticked => look.bold(),
        Readiness::Ready => Style::new(),
        Readiness::UntrustedHostKey | Readiness::NeedsSudo | Readiness::NotProbed => {
            look.health(it.health)
        }
        _ => look.dim(),
    };
    let size = it.capacity;
    let unknown = || "-".to_owned();
    vec![
        (format!("{mark} {}", it.name), style),
        (size.map_or_else(unknown, |it| it.cores.to_string()), style),
        (
            size.map_or_else(unknown, |it| format::amount(it.memory.0, 1 << 30)),
            style,
        ),
        (it.ssh.to_owned(), style),
        (it.sudo.to_owned(), style),
        (it.findings.clone(), style),
    ]
}

/// Summarizes the selection, readiness counts and setup tasks.
fn sums(model: &Model, width: usize) -> Vec<Line<'static>> {
    let (look, offer) = (model.appearance, &model.offer);
    let hw = offer.ticked_hardware();
    let part = |may, words: &str| match offer.count(may) {
        0 => None,
        n => Some(format!("{n} {words}")),
    };
    let apart = [
        part(Readiness::Ready, "free"),
        part(Readiness::Enabled, "already enabled"),
        part(Readiness::InUse, "in use"),
        part(Readiness::Foreign, "foreign"),
        part(Readiness::Ineligible, "ineligible"),
    ];
    let apart: Vec<String> = apart.into_iter().flatten().collect();
    let todo = [
        part(Readiness::UntrustedHostKey, "host key"),
        part(Readiness::NeedsSudo, "sudo"),
        part(Readiness::NotProbed, "not probed"),
    ];
    let todo: Vec<String> = todo.into_iter().flatten().collect();
    let all = offer
        .rows
        .iter()
        .filter(|row| row.readiness.needs_setup())
        .count();
    let ticked = format!(
        "{} ticked: {}, {} GiB",
        offer.ticked.len(),
        hw.cpus(),
        format::amount(hw.memory.0, 1 << 30)
    );
    let apart = apart.join("   ");
    let space = ticked.chars().count() + 3 + apart.chars().count() <= width;
    let ticked = Span::styled(ticked, look.bold());
    let mut lines = if space {
        vec![Line::from(vec![ticked, Span::raw(format!("   {apart}"))])]
    } else {
        vec![Line::from(ticked), Line::raw(apart)]
    };
    lines.push(if todo.is_empty() {
        Line::default()
    } else {
        Line::from(vec![
            Span::styled(format!("{all} to do: "), look.warn()),
            Span::raw(todo.join(", ")),
        ])
    });
    lines
}

/// Draws the inventory fragment and returns the maximum scroll offset.
pub fn lines(model: &Model, draft: &FragmentPreview, frame: &mut Frame, area: Rect) -> usize {
    let look = model.appearance;
    let width = usize::from(area.width);
    let mut body = Vec::new();
    let mut say = |text: &str, style: Style| {
        let lines = text.lines().flat_map(|line| format::wrap(line, width));
        body.extend(lines.map(|line| Line::styled(line, style)));
    };
    match &draft.lines {
        None => say("Reading the inventory …", look.dim()),
        Some(Err(reason)) => say(reason, look.warn()),
        Some(Ok(lines)) => {
            let file = lines.file.display();
            let what = match (draft.written, &lines.previous) {
                (true, _) => format!("Written to {file}:"),
                (false, Some(_)) => format!("{file} will be replaced with:"),
                (false, None) => format!("{file} will be created with:"),
            };
            say(&what, look.bold());
            if let Some(edited) = &lines.edited_file {
                say(
                    &format!(
                        "{} was edited manually and is not changed.",
                        edited.display()
                    ),
                    look.warn(),
                );
            }
            if let Some(single) = &lines.single_file {
                let single = format!(
                    "The inventory is the single file {}, so the new file is not read. Set `pooldeck_use: true` on each server there, or pass the directory to `--inventory`.",
                    single.display()
                );
                say(&single, look.warn());
            }
            // Wrapping would change the meaning of the YAML.
            body.push(Line::default());
            body.extend(lines.text.lines().map(|line| Line::raw(line.to_owned())));
        }
    }
    super::lines(model, &body, draft.scroll, frame, area)
}
