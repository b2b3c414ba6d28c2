//! What surrounds every screen: the tab bar, warning banner, notice and key hints.

use std::ops::Range;

use pooldeck_status::{CaptainLiveness, Health, format};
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

/// Narrower terminals omit the captain's host from the header.
const MIN_WIDTH_FOR_HOST: u16 = 120;
/// Narrower terminals omit the clock from the header.
const MIN_WIDTH_FOR_CLOCK: u16 = 72;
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
    /// The tab bar or the breadcrumb, and banners for stale data and an emergency stop.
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
    let name_and_id = theme.bold(format!(
        " {} {} ",
        format::short(name, 16),
        fleet.id.short()
    ));
    let id_only = theme.bold(format!(" {} ", fleet.id.short()));

    // The navigation is laid out first. The fleet's name is shown only if there is room left.
    let rest = space.saturating_sub(id_only.width());
    let (mut line, tabs) = if path.is_empty() {
        tab_bar(ctx, tab, rest)
    } else {
        (breadcrumb(ctx, tab, path, rest), Vec::new())
    };
    let name_fits = line.width() + name_and_id.width() <= space;
    line.spans
        .insert(0, if name_fits { name_and_id } else { id_only });
    let left = line.spans[0].width();

    let mut line = truncate(line, space);
    line.push_span(" ".repeat(space - line.width()));
    line.extend(right);

    let banners = [stale_banner(ctx), stop_banner(ctx)].into_iter().flatten();
    let banners = banners.map(|(health, text)| {
        truncate(format!(" {text}").into(), width.into()).style(theme.health(health).reversed())
    });
    Header {
        lines: [line].into_iter().chain(banners).collect(),
        tabs: tabs
            .into_iter()
            .map(|columns| columns.start + left..columns.end + left)
            .collect(),
    }
}

/// Returns the tab bar and the columns of each tab. Omits the labels of inactive tabs if they do not fit.
fn tab_bar(ctx: &Context, active: usize, space: usize) -> (Line<'static>, Vec<Range<usize>>) {
    let (line, tabs) = layout_tabs(ctx, active, TabLabels::All);
    if line.width() <= space {
        return (line, tabs);
    }
    layout_tabs(ctx, active, TabLabels::ActiveOnly)
}

/// Which tabs have a label after their key.
#[derive(Clone, Copy, PartialEq, Eq)]
enum TabLabels {
    All,
    ActiveOnly,
}

fn layout_tabs(
    ctx: &Context,
    active: usize,
    labels: TabLabels,
) -> (Line<'static>, Vec<Range<usize>>) {
    let theme = ctx.theme();
    let mut line = Line::default();
    let mut tabs = Vec::new();

    for (index, (command, label)) in TABS.into_iter().enumerate() {
        let key = ctx.key(command);
        let start = line.width();

        if index == active {
            line.push_span(Span::styled(format!(" {key} {label} "), theme.cursor));
        } else {
            line.push_span(theme.muted(format!(" {key} ")));
            if labels == TabLabels::All {
                line.push_span(format!("{label} "));
            }
        }
        if command == Command::Alerts {
            line.extend(alert_counts(ctx));
        }

        tabs.push(start..line.width());
    }
    (line, tabs)
}

/// Counts the unacknowledged alerts: the critical ones, and then the others.
fn alert_counts(ctx: &Context) -> impl Iterator<Item = Span<'static>> {
    let open = ctx
        .status
        .alerts
        .iter()
        .filter(|alert| alert.acknowledged.is_none());
    let critical = open
        .clone()
        .filter(|alert| alert.health == Health::Down)
        .count();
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

/// Returns the tab's name followed by `path`, shortened from the left to fit in `space` columns.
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
    let mut line = Line::default();

    if ctx.settings.read_only {
        line.push_span(Span::styled("READ-ONLY ", theme.degraded));
    }
    if ctx.settings.demo {
        line.push_span(Span::styled("DEMO ", theme.memory));
    }
    if ctx.slow_link {
        line.push_span(Span::styled("SLOW ", theme.dim));
    }

    if let Some(captain) = &ctx.status.snapshot.captain
        && width >= MIN_WIDTH_FOR_HOST
        && !ctx.is_stale()
    {
        line.push_span(theme.muted(format!(" captain on {} ", format::short(&captain.host, 20))));
    }

    if width >= MIN_WIDTH_FOR_CLOCK {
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

/// Returns the warning below the tab bar, if the store fails or no captain is running.
fn stale_banner(ctx: &Context) -> Option<(Health, String)> {
    // This comes first: the captain's heartbeat is read from the store, so it looks stale too.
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

    let since = match ctx.status.captain_liveness(ctx.now) {
        CaptainLiveness::Running => return None,
        CaptainLiveness::LastSeen(at) => format!(" since {}", ctx.time(at)),
        CaptainLiveness::Absent => String::new(),
    };
    if ctx.is_captain_starting() {
        return Some((Health::Changing, "Starting the captain…".to_owned()));
    }

    Some((
        Health::Down,
        format!("STALE: no captain{since}. Start one with `pooldeck captain`."),
    ))
}

/// Returns the warning below the tab bar during an emergency stop.
fn stop_banner(ctx: &Context) -> Option<(Health, String)> {
    let stop = ctx.status.snapshot.stop.as_ref()?;
    let text = format!(
        "EMERGENCY STOP by {} since {}: {}. {}",
        stop.by,
        ctx.time(stop.at),
        stop.effect(),
        how_to_resume(ctx)
    );
    Some((Health::Down, text))
}

/// Names the keys that clear the emergency stop, unless this dashboard cannot.
pub fn how_to_resume(ctx: &Context) -> String {
    if ctx.settings.read_only {
        return String::new();
    }
    format!("Type {}resume", ctx.key(Command::Find))
}

/// Returns the screen's key hints, preceded by "fix" if there is a remedy. Omits the keys that a
/// read-only or remote dashboard refuses.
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

/// Returns the notice, or else the state of the pending change.
fn notice_lines(ctx: &Context, width: u16) -> Vec<Line<'static>> {
    let theme = ctx.theme();
    let mut text = Paragraphs::new(theme, width.saturating_sub(2));

    match (&ctx.notice, &ctx.pending) {
        // No check mark: a completed command, such as a probe, can report a problem.
        (Some((Health::Ok, notice)), _) => text.styled(notice, theme.changing),
        (Some((health, notice)), _) => text.finding(*health, notice),
        (None, Some(Pending::Command { .. })) => {
            text.finding(Health::Changing, "Waiting for the captain…");
        }
        (None, Some(Pending::Task)) => text.finding(Health::Changing, "Working…"),
        (None, None) => (),
    }
    text.limit(MAX_NOTICE_LINES)
}

/// Returns the notice, the filter and the key hints. Nothing ever replaces the hints.
pub fn footer(
    ctx: &Context,
    screen: &mut dyn Screen,
    is_tab: bool,
    width: u16,
) -> Vec<Line<'static>> {
    let theme = ctx.theme();
    let mut lines = notice_lines(ctx, width);
    let is_popup = screen.kind() == ScreenKind::Popup;

    // The pinned hints say how to leave the screen, and are kept at any width.
    let mut hints = available_hints(ctx, screen);
    let mut pinned = match screen.kind() {
        _ if is_tab => vec![(Command::Help, "help"), (Command::Close, "quit")],
        ScreenKind::Page => vec![(Command::Help, "help"), (Command::Back, "back")],
        ScreenKind::Form | ScreenKind::Popup => vec![(Command::Back, "back")],
    };

    if let Some(filter) = screen.filter()
        && filter.is_active()
        && !is_popup
    {
        let mut line = Line::from(Span::styled("Filter ", theme.degraded));
        line.extend(filter.input.line(theme, 30, filter.editing, ""));
        lines.push(line);

        pinned = vec![(Command::Back, "clear filter")];
        if filter.editing {
            hints = vec![(Command::Open, "keep filter")];
        }
    }

    // The screen's own keys are ignored while a change is pending.
    if let Some(pending) = &ctx.pending {
        hints.clear();
        if matches!(pending, Pending::Command { .. }) {
            hints.push((Command::Back, "withdraw"));
        }
        pinned = vec![(Command::Quit, "quit")];
    }

    // The hints are ordered by importance, so drop them from the end until the line fits.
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

    // Remove the separator after the last hint.
    line.spans.pop();
    line
}
