//! The create and resize dialog.

use ratatui::{
    Frame,
    layout::Rect,
    style::Style,
    text::{Line, Span},
};

use super::{
    Appearance, form_notes, form_rows,
    table::{TableView, position, row},
};
use crate::{
    model::{Capacity, ServerName},
    status::format,
    tui::{
        form::{Form, FormFocus},
        list::window,
        model::Model,
    },
};

pub fn draw(model: &Model, form: &Form, frame: &mut Frame, area: Rect) {
    let look = model.appearance;
    let mut y = 0;
    let mut put = |frame: &mut Frame, line: &Line<'_>, cursor: Option<Style>| {
        row(frame.buffer_mut(), area, y, line, cursor);
        y += 1;
    };
    put(frame, &title(model, form), None);
    if form.pool.is_none() {
        put(frame, &name_field(form, look), None);
    }
    for line in totals(model, form, area.width) {
        put(frame, &line, None);
    }
    put(frame, &Line::default(), None);
    let columns = form_rows::columns(model.status.name_width);
    let table = TableView::fit(&columns, area.width, 1);
    put(frame, &table.heading(look), None);
    let below = form_notes::notes(model, form, usize::from(area.width));
    // Title, five rows of totals and gaps, the heading.
    let used = 7 + usize::from(form.pool.is_none()) + below.len();
    let height = usize::from(area.height).saturating_sub(used);
    let at = form
        .rows
        .iter()
        .position(|name| form.cursor == FormFocus::Server(name.clone()));
    let first = window(at.unwrap_or(0), height, form.rows.len());
    for name in form.rows.iter().skip(first).take(height) {
        let here = form.cursor == FormFocus::Server(name.clone());
        let line = table.line(form_rows::cells(model, form, name));
        put(frame, &line, here.then(|| look.cursor()));
    }
    // On the empty line above the heading.
    let shown = position(first, height, form.rows.len());
    let above = 5 + u16::from(form.pool.is_none());
    super::note(model, &shown, above, frame, area);
    let top = area
        .height
        .saturating_sub(u16::try_from(below.len()).unwrap_or(0));
    for (y, line) in (top..).zip(&below) {
        row(frame.buffer_mut(), area, y, line, None);
    }
}

fn title(model: &Model, form: &Form) -> Line<'static> {
    let look = model.appearance;
    let mut spans = match &form.pool {
        None => vec![Span::styled("New pool", look.bold())],
        Some(name) => {
            let mut spans = vec![Span::styled(format!("Resize {name}"), look.bold())];
            if let Some(pool) = model.status.snapshot.fleet.pools.get(name) {
                if let Some(env) = &pool.env {
                    spans.push(Span::styled(format!("  {env}"), look.warn()));
                }
                if pool.protected {
                    spans.push(Span::styled("  protected", look.dim()));
                }
            }
            spans
        }
    };
    spans.push(Span::styled(
        format!("   {}", format::spares(&model.status)),
        look.dim(),
    ));
    Line::from(spans)
}

/// Renders an input field, with `follows` as the placeholder.
fn field(text: &str, follows: &str, focus: bool, look: Appearance) -> [Span<'static>; 3] {
    let edge = if focus { look.focus() } else { Style::new() };
    let (text, style) = if text.is_empty() {
        (follows, look.dim())
    } else {
        (text, edge)
    };
    let end = if focus { "▏]" } else { " ]" };
    [
        Span::styled("[ ", edge),
        Span::styled(format!("{text:>6}"), style),
        Span::styled(end, edge),
    ]
}

fn name_field(form: &Form, look: Appearance) -> Line<'static> {
    let focus = form.cursor == FormFocus::Name;
    let cursor = if focus { "▏" } else { "" };
    let planes = form.cursor == FormFocus::ControlPlanes;
    let style = |focus| if focus { look.focus() } else { Style::new() };
    let mut spans = vec![
        Span::raw("  name          "),
        Span::styled(
            format!("[ {:<20} ]", format!("{}{cursor}", form.name)),
            style(focus),
        ),
        Span::styled("   control planes ", style(planes)),
    ];
    let count = form.control_planes.to_string();
    let edge = if planes { "▏]" } else { " ]" };
    spans.push(Span::styled(format!("[ {count}{edge}"), style(planes)));
    Line::from(spans)
}

/// Renders current, desired and resulting capacity.
fn totals(model: &Model, form: &Form, width: u16) -> [Line<'static>; 4] {
    let (look, status) = (model.appearance, &model.status);
    let (now, asked) = (form.now(status), form.asked(status));
    let sum = form.selected_capacity(status);
    let gib = |capacity: Capacity| format::amount(capacity.memory.0, 1 << 30);
    let (any_cores, any_memory) = form.any(status);
    // A resource that was never specified is unconstrained.
    let follows = |any: bool, number: String| match (any, &*number) {
        (true, _) => "any".to_owned(),
        (false, "0") => String::new(),
        _ => number,
    };
    let cores = follows(any_cores, asked.cores.to_string());
    let memory = follows(any_memory, gib(asked));
    let line = |label: &str,
                spot: &FormFocus,
                now: String,
                typed: [&str; 2],
                would: String,
                gap: Span<'static>| {
        let focus = form.cursor == *spot;
        let style = if focus { look.focus() } else { Style::new() };
        let mut spans = vec![
            Span::styled(format!("  {label:<14}"), style),
            Span::raw(format!("{now:>6}   ")),
        ];
        spans.extend(field(typed[0], typed[1], focus, look));
        spans.push(Span::styled(format!("{would:>10}"), look.bold()));
        spans.push(gap);
        Line::from(spans)
    };
    let by_numbers = !form.manual && (!form.cores.is_empty() || !form.memory.is_empty());
    let held = by_numbers && form.is_held(status);
    let gap = |typed: &str, any: bool, [now, asked, would]: [u64; 3], unit: u64, other: &str| {
        if !by_numbers || typed.is_empty() && any {
            return Span::raw("");
        }
        let from = match (typed.is_empty(), &form.pool) {
            (false, _) if held => format!(": {other} need it"),
            (false, _) => String::new(),
            (true, None) => "   any".to_owned(),
            (true, Some(_)) if asked < now => "   shrinks too".to_owned(),
            (true, Some(_)) => "   unchanged".to_owned(),
        };
        // Round as the displayed values are, so that a fraction does not count as excess.
        let whole = |it: u64| (it + unit / 2) / unit * unit;
        let over = whole(would).saturating_sub(whole(asked));
        if would < asked {
            let short = format::amount(asked - would, unit);
            Span::styled(format!("   {short} short{from}"), look.warn())
        } else if asked > 0 && over * 2 >= unit {
            let over = format::amount(over, unit);
            Span::styled(format!("   {over} over{from}"), look.dim())
        } else {
            Span::styled(from, look.dim())
        }
    };
    [
        Line::styled(
            format!(
                "  {:<14}{:>6}     desired      result   (hardware)",
                "", "now"
            ),
            look.dim(),
        ),
        line(
            "CPUs",
            &FormFocus::Cores,
            now.cores.to_string(),
            [&form.cores, &cores],
            sum.cores.to_string(),
            gap(
                &form.cores,
                any_cores,
                [now.cores, asked.cores, sum.cores].map(u64::from),
                1,
                &format!("{memory} GiB"),
            ),
        ),
        line(
            "memory GiB",
            &FormFocus::Memory,
            gib(now),
            [&form.memory, &memory],
            gib(sum),
            gap(
                &form.memory,
                any_memory,
                [now, asked, sum].map(|it| it.memory.0),
                1 << 30,
                &asked.cpus(),
            ),
        ),
        Line::from(vec![
            Span::raw(format!("  {:<14}{:>6}   ", "workers", form.workers.len())),
            Span::raw(format!("{:>21}", form.ticked.len())),
            Span::styled(format!("   {}", moves(model, form, width)), look.bold()),
        ]),
    ]
}

/// Column at which the membership summary starts.
const MOVES: usize = 49;

/// Names the joining and leaving servers, whose rows may be off screen. Includes capacity if it
/// fits.
fn moves(model: &Model, form: &Form, width: u16) -> String {
    let space = usize::from(width).saturating_sub(MOVES);
    let come: Vec<&ServerName> = form.ticked.difference(&form.workers).collect();
    let go: Vec<&ServerName> = form.workers.difference(&form.ticked).collect();
    let part = |names: &[&ServerName], one: &str, many: &str, (most, whole): (usize, bool)| {
        if names.is_empty() {
            return None;
        }
        let few: Vec<&str> = names.iter().take(most).map(|name| name.as_str()).collect();
        let more = if names.len() > most { " …" } else { "" };
        let verb = if names.len() == 1 { one } else { many };
        let size = names
            .iter()
            .filter_map(|name| form.size(&model.status, name));
        let sum: Capacity = size.sum();
        let size = if whole {
            format!(
                ": {}, {} GiB",
                sum.cpus(),
                format::amount(sum.memory.0, 1 << 30)
            )
        } else {
            String::new()
        };
        Some(format!("{}{more} {verb}{size}", few.join(" ")))
    };
    let describe = |how: (usize, bool), between: &str| {
        let parts = [
            part(&come, "joins", "join", how),
            part(&go, "leaves", "leave", how),
        ];
        parts
            .into_iter()
            .flatten()
            .collect::<Vec<_>>()
            .join(between)
    };
    let whole = [usize::MAX, 3].map(|most| describe((most, true), "; "));
    let fits = |line: &String| line.chars().count() <= space;
    let few = || format::cut(&describe((3, false), ", "), space);
    whole.into_iter().find(fits).unwrap_or_else(few)
}
