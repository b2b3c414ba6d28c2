//! What surrounds every screen: the tab bar, warning banner, notice and key hints.

use std::ops::Range;

use pooldeck_state::status::{Health, format};
use ratatui::{
    Frame,
    buffer::Buffer,
    layout::{Rect, Size},
    style::{Color, Modifier},
    text::{Line, Span},
    widgets::{Paragraph, Wrap},
};

use crate::{
    actions::Target,
    context::{Context, Pending},
    keymap::Command,
    screens::{KeyHint, Screen, ScreenKind},
    widgets::text::{Paragraphs, truncate},
};

/// The smallest usable terminal.
pub const MIN_SIZE: Size = Size::new(60, 16);

pub const TABS: [(Command, &str); 5] = [
    (Command::Overview, "Overview"),
    (Command::Servers, "Servers"),
    (Command::Runs, "Runs"),
    (Command::Alerts, "Alerts"),
    (Command::History, "History"),
];

const MAX_NOTICE_LINES: usize = 7;

/// Explains that the terminal is smaller than [`MIN_SIZE`].
pub fn too_small(area: Rect, frame: &mut Frame) {
    let text = format!(
        "Terminal too small: {}.\npooldeck needs {MIN_SIZE}.",
        area.as_size()
    );
    frame.render_widget(Paragraph::new(text).wrap(Wrap { trim: true }), area);
}

/// Greys out content that is stale or behind a popup.
pub fn fade(ctx: &Context, area: Rect, buf: &mut Buffer) {
    let dim = ctx.theme().dim;
    buf.set_style(
        area,
        dim.fg(dim.fg.unwrap_or(Color::Reset))
            .remove_modifier(Modifier::BOLD),
    );
}

/// The top of the screen.
pub struct Header {
    /// The tab bar or the breadcrumb, and a banner if the data is stale.
    pub lines: Vec<Line<'static>>,
    /// The columns of each tab. Empty for a breadcrumb.
    pub tabs: Vec<Range<usize>>,
}

/// Returns the header with the tab bar, or with the breadcrumb `path` below a tab.
pub fn header(ctx: &Context, tab: usize, path: &[String], width: u16) -> Header {
    let theme = ctx.theme();
    let right = indicators(ctx, width);
    let space = usize::from(width).saturating_sub(right.width());
    let fleet = &ctx.status.snapshot.fleet;
    let name = fleet.name.as_deref().unwrap_or("fleet");
    let name = theme.bold(format!(
        " {} {} ",
        format::short(name, 16),
        fleet.id.short()
    ));
    let short = theme.bold(format!(" {} ", fleet.id.short()));
    let rest = space.saturating_sub(short.width());
    let (mut line, tabs) = if path.is_empty() {
        tab_bar(ctx, tab, rest)
    } else {
        (breadcrumb(ctx, tab, path, rest), Vec::new())
    };
    let fits = line.width() + name.width() <= space;
    line.spans.insert(0, if fits { name } else { short });
    let left = line.spans[0].width();
    let mut line = truncate(line, space);
    line.push_span(" ".repeat(space - line.width()));
    line.extend(right);
    let banner = banner(ctx).map(|(health, text)| {
        truncate(format!(" {text}").into(), width.into()).style(theme.health(health).reversed())
    });
    Header {
        lines: [line].into_iter().chain(banner).collect(),
        tabs: tabs
            .into_iter()
            .map(|columns| columns.start + left..columns.end + left)
            .collect(),
    }
}

/// Returns the tab bar and the columns of each tab. Omits the labels of inactive tabs if they do not fit.
fn tab_bar(ctx: &Context, active: usize, space: usize) -> (Line<'static>, Vec<Range<usize>>) {
    let theme = ctx.theme();
    let bar = |labels: bool| {
        let (mut line, mut tabs) = (Line::default(), Vec::new());
        for (index, (command, label)) in TABS.into_iter().enumerate() {
            let (key, start) = (ctx.key(command), line.width());
            if index == active {
                line.push_span(Span::styled(format!(" {key} {label} "), theme.cursor));
            } else {
                line.push_span(theme.muted(format!(" {key} ")));
                line.extend(labels.then(|| Span::raw(format!("{label} "))));
            }
            if command == Command::Alerts {
                line.extend(alert_counts(ctx));
            }
            tabs.push(start..line.width());
        }
        (line, tabs)
    };
    Some(bar(true))
        .filter(|(line, _)| line.width() <= space)
        .unwrap_or_else(|| bar(false))
}

/// Counts the unacknowledged alerts: the critical ones, and then the others.
fn alert_counts(ctx: &Context) -> impl Iterator<Item = Span<'static>> {
    let open = ctx
        .status
        .alerts
        .iter()
        .filter(|it| it.acknowledged.is_none());
    let critical = open.clone().filter(|it| it.health == Health::Down).count();
    let counts = [
        (Health::Down, critical),
        (Health::Degraded, open.count() - critical),
    ];
    let shown = counts.into_iter().filter(|(_, count)| *count > 0);
    shown.map(|(health, count)| {
        Span::styled(
            format!("{}{count} ", health.symbol()),
            ctx.theme().health(health),
        )
    })
}

fn breadcrumb(ctx: &Context, tab: usize, path: &[String], space: usize) -> Line<'static> {
    let theme = ctx.theme();
    let mut line = Line::from(theme.muted(format!(" {}", TABS[tab].1)));
    for (index, title) in path.iter().enumerate() {
        let style = if index + 1 == path.len() {
            theme.strong
        } else {
            theme.dim
        };
        line.extend([theme.muted(" › "), Span::styled(title.clone(), style)]);
    }
    while line.width() > space && line.spans.len() > 2 {
        line.spans.remove(0);
    }
    line
}

/// Returns the mode badges, the captain's status and the clock.
fn indicators(ctx: &Context, width: u16) -> Line<'static> {
    let theme = ctx.theme();
    let badges = [
        (ctx.settings.read_only, "READ-ONLY ", theme.degraded),
        (ctx.settings.demo, "DEMO ", theme.memory),
        (ctx.slow_link, "SLOW ", theme.dim),
    ];
    let badges = badges.into_iter().filter(|(shown, ..)| *shown);
    let mut line: Line = badges
        .map(|(_, text, style)| Span::styled(text, style))
        .collect();
    if let Some(captain) = ctx
        .status
        .snapshot
        .captain
        .as_ref()
        .filter(|_| width >= 120 && !ctx.is_stale())
    {
        line.push_span(theme.muted(format!(" captain on {} ", format::short(&captain.host, 20))));
    }
    if width >= 72 {
        let health = if ctx.is_stale() {
            Health::Down
        } else {
            Health::Ok
        };
        line.extend([
            theme.badge(health, ""),
            format!("{} ", ctx.time(ctx.now)).into(),
        ]);
    }
    line
}

fn banner(ctx: &Context) -> Option<(Health, String)> {
    if let Some(error) = &ctx.read_error {
        return Some((
            Health::Down,
            format!("STALE: cannot read the store: {}", error.summary()),
        ));
    }
    if let Some(error) = &ctx.write_error {
        return Some((
            Health::Down,
            format!("Cannot write to the store: {}", error.summary()),
        ));
    }
    Some(match ctx.status.no_captain_since(ctx.now)? {
        _ if ctx.is_captain_starting() => (Health::Changing, "Starting the captain…".to_owned()),
        since => {
            let since = since.map_or_else(String::new, |at| format!(" since {}", ctx.time(at)));
            (
                Health::Down,
                format!("STALE: no captain{since}. Start one with `pooldeck captain`."),
            )
        }
    })
}

/// Returns the screen's key hints without those that this dashboard refuses, after the one for a remedy.
pub fn available_hints(ctx: &Context, screen: &dyn Screen) -> Vec<KeyHint> {
    let mut hints = screen.hints(ctx);
    let has_remedy = !ctx.notice_remedies.is_empty() || !screen.remedies(ctx).is_empty();
    if has_remedy && hints.iter().all(|(command, _)| *command != Command::Fix) {
        hints.insert(0, (Command::Fix, "fix"));
    }
    let settings = &ctx.settings;
    hints.retain(|(command, _)| match command {
        Command::Shell => !settings.read_only && !settings.remote,
        Command::Fix => !settings.read_only,
        Command::Log => !settings.read_only || matches!(screen.target(ctx), Target::Run(..)),
        _ => true,
    });
    hints
}

/// Returns the notice, the filter and the key hints. Nothing ever replaces the hints.
pub fn footer(
    ctx: &Context,
    screen: &mut dyn Screen,
    is_tab: bool,
    width: u16,
) -> Vec<Line<'static>> {
    let theme = ctx.theme();
    let mut text = Paragraphs::new(theme, width.saturating_sub(2));
    match (&ctx.notice, &ctx.pending) {
        // No tick: a completed command, such as a probe, can report bad news.
        (Some((Health::Ok, notice)), _) => text.styled(notice, theme.changing),
        (Some((health, notice)), _) => text.finding(*health, notice),
        (None, Some(Pending::Command { .. })) => {
            text.finding(Health::Changing, "Waiting for the captain…");
        }
        (None, Some(Pending::Task)) => text.finding(Health::Changing, "Working…"),
        (None, None) => (),
    }
    let mut lines = text.limit(MAX_NOTICE_LINES);
    let is_popup = screen.kind() == ScreenKind::Popup;
    let mut hints = available_hints(ctx, screen);
    let mut pinned = match screen.kind() {
        _ if is_tab => vec![(Command::Help, "help"), (Command::Close, "quit")],
        ScreenKind::Page => vec![(Command::Help, "help"), (Command::Back, "back")],
        ScreenKind::Form | ScreenKind::Popup => vec![(Command::Back, "back")],
    };
    if let Some(filter) = screen.filter().filter(|it| it.is_active() && !is_popup) {
        let mut line = Line::from(Span::styled("Filter ", theme.degraded));
        line.extend(filter.input.line(theme, 30, filter.editing, ""));
        lines.push(line);
        pinned = vec![(Command::Back, "clear filter")];
        if filter.editing {
            hints = vec![(Command::Open, "keep filter")];
        }
    }
    if let Some(pending) = &ctx.pending {
        hints.clear();
        hints.extend(
            matches!(pending, Pending::Command { .. }).then_some((Command::Back, "withdraw")),
        );
        pinned = vec![(Command::Quit, "quit")];
    }
    loop {
        let line = key_hints(ctx, &[&hints[..], &pinned].concat());
        if line.width() < width.into() || hints.pop().is_none() {
            lines.push(line);
            break;
        }
    }
    for line in &mut lines {
        line.spans.insert(0, " ".into());
    }
    lines
}

/// Formats hints as `R resize  +/- one server`. A hint without a label shares the next one's.
pub fn key_hints(ctx: &Context, hints: &[KeyHint]) -> Line<'static> {
    let mut line = Line::default();
    for (command, label) in hints {
        line.push_span(Span::styled(ctx.key(*command), ctx.theme().accent));
        if label.is_empty() {
            line.push_span(ctx.theme().muted("/"));
        } else {
            line.extend([format!(" {label}").into(), "  ".into()]);
        }
    }
    line.spans.pop();
    line
}
