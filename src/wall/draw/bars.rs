//! Header (title, server counts, captain, clock) and footer (page number, feed error).

use jiff::SignedDuration;
use ratatui::{
    buffer::Buffer,
    layout::Rect,
    text::{Line, Span},
};

use super::draw_line;
use crate::{
    status::{Health, format},
    wall::{
        model::{Freshness, WallModel},
        schedule,
    },
};

/// Ages below this are shown as a constant, to avoid a ticking digit.
const FRESH: SignedDuration = SignedDuration::from_secs(20);
const MAX_HOST_WIDTH: usize = 16;

/// Pagination state for the footer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Page {
    /// Zero-based.
    pub index: usize,
    pub count: usize,
    /// Rotation is limited to pages that show an outage.
    pub pinned: bool,
    /// The body already shows the feed error.
    pub shows_error: bool,
}

impl Page {
    pub const SINGLE: Self = Self {
        index: 0,
        count: 1,
        pinned: false,
        shows_error: false,
    };
}

pub fn header(model: &WallModel, freshness: Freshness, buffer: &mut Buffer, area: Rect) {
    let appearance = model.appearance;
    let title = model.view.as_ref().and_then(|view| view.title.clone());
    let mut left = vec![Span::styled(
        title.unwrap_or_else(|| "pooldeck".to_owned()),
        appearance.theme.strong,
    )];
    let clock = format::clock(model.now, &model.zone);
    let mut right = captain(model, freshness);
    right.push(Span::raw("  "));
    right.push(Span::styled(clock, appearance.theme.strong));
    let right = Line::from(right);
    let right_width = u16::try_from(right.width()).unwrap_or(area.width);
    let space = area.width.saturating_sub(right_width);
    let used: usize = left.iter().map(Span::width).sum();
    let title = usize::from(space).saturating_sub(used + 6);
    let counts = counts(model).into_iter().find(|it| it.len() <= title);
    left.extend(counts.map(|it| Span::styled(format!("   {it}"), appearance.theme.dim)));
    draw_line(
        buffer,
        Rect {
            width: space.saturating_sub(1),
            ..area
        },
        0,
        &Line::from(left),
    );
    let corner = Rect {
        x: area.x + space,
        width: right_width.min(area.width),
        ..area
    };
    draw_line(buffer, corner, 0, &right);
}

/// Returns the server count summary in several lengths, longest first.
fn counts(model: &WallModel) -> Vec<String> {
    let Some(it) = model.view.as_ref().map(|view| view.servers) else {
        return Vec::new();
    };
    let unknown = match it.unknown {
        0 => String::new(),
        n => format!(", {n} unknown"),
    };
    let all = format::count(it.all, "server");
    vec![
        format!(
            "{} of {all} enabled, {} spare{unknown}",
            it.enabled, it.spare
        ),
        format!("{all}, {} spare{unknown}", it.spare),
        format!("{} spare{unknown}", it.spare),
    ]
}

/// Returns the captain indicator and the age of the oldest data.
fn captain(model: &WallModel, freshness: Freshness) -> Vec<Span<'static>> {
    let appearance = model.appearance;
    let outage = match freshness {
        Freshness::NoView(_) => "NO VIEW",
        Freshness::StaleView(_) => "STALE VIEW",
        Freshness::NoCaptain(_) => "NO CAPTAIN",
        Freshness::StalePools(_) => "STALE POOLS",
        Freshness::Current => "",
    };
    let captain = model.view.as_ref().and_then(|view| view.captain.as_ref());
    let mut spans = match captain {
        Some(captain) if outage.is_empty() => vec![
            Span::styled("captain ", appearance.theme.dim),
            Span::raw(format::cut(&captain.host, MAX_HOST_WIDTH)),
            Span::raw(" "),
            Span::styled(Health::Ok.symbol(), appearance.theme.health(Health::Ok)),
        ],
        _ => vec![Span::styled(outage, appearance.theme.down)],
    };
    if let Some(oldest) = model.oldest() {
        let (age, style) = if oldest < FRESH {
            (format!("< {}s", FRESH.as_secs()), appearance.theme.dim)
        } else {
            (format::age(oldest), appearance.theme.degraded)
        };
        spans.push(Span::styled("  oldest ", appearance.theme.dim));
        spans.push(Span::styled(age, style));
    }
    spans
}

pub fn footer(model: &WallModel, page: &Page, buffer: &mut Buffer, area: Rect) {
    let appearance = model.appearance;
    let mut label = format!("page {} of {}", page.index + 1, page.count);
    if page.pinned {
        label += ", pinned by an outage";
    } else if page.count > 1 {
        // A fixed time, unlike a countdown, needs no redraw.
        let next = schedule::next_page(model.now, model.page_seconds);
        label = format!("{label} until {}", format::clock(next, &model.zone));
    }
    let mut spans = vec![Span::styled(label, appearance.theme.dim)];
    if let Some(error) = model.error.as_ref().filter(|_| !page.shows_error) {
        let used: usize = spans.iter().map(Span::width).sum();
        let error = &error.summary();
        let available = usize::from(area.width).saturating_sub(used + 3);
        spans.push(Span::styled(
            format!("   {}", format::cut(error, available)),
            appearance.theme.degraded,
        ));
    }
    draw_line(buffer, area, 0, &Line::from(spans));
}
