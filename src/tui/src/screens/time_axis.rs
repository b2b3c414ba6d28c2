//! The time axis of the usage charts, with marks for timeline entries and the cursor.
//!
//! A range has [`SLOTS`] slots, the last of which contains the current time. The cursor selects one.

use jiff::{SignedDuration, Timestamp};
use pooldeck_model::{
    cluster::pool_usage::{point_index, step},
    usage::{HistoryRange, UsageScope},
};
use pooldeck_status::{
    Health,
    timeline::{TimelineEntry, TimelineFilter, TimelineKey},
};
use ratatui::{buffer::Buffer, layout::Rect, style::Style, text::Line, widgets::Widget};

use crate::{
    context::Context,
    widgets::{caption, cells, text::truncate},
};

const SLOTS: u16 = 60;

/// The fewest columns from one time label to the next.
const MIN_LABEL_SPACING: i64 = 8;

/// Moves the cursor by `slots`. Returns `None`, which hides it, if it moves past the current time.
pub fn move_cursor(ctx: &Context, slots: i64) -> Option<Timestamp> {
    let present = point_index(ctx.range, ctx.now);
    let from = ctx.cursor.map_or(present, |at| point_index(ctx.range, at));
    let slot = (from + slots).max(present + 1 - i64::from(SLOTS));
    if slot >= present {
        return None;
    }

    Timestamp::from_second(slot * step(ctx.range).as_secs()).ok()
}

/// The current range and the timeline entries of one fleet, pool or server that start within it.
pub struct TimeAxis<'a> {
    ctx: &'a Context,
    /// Each entry with its slot, newest first.
    marks: Vec<(u16, &'a TimelineEntry)>,
}

impl<'a> TimeAxis<'a> {
    pub fn new(ctx: &'a Context, scope: &UsageScope) -> Self {
        let mut filter = TimelineFilter {
            since: Some(ctx.now - step(ctx.range) * i32::from(SLOTS)),
            ..TimelineFilter::default()
        };
        match scope {
            UsageScope::Fleet => (),
            UsageScope::Pool(name) | UsageScope::Requests(name) => filter.pool = Some(name.clone()),
            UsageScope::Server(name) => filter.server = Some(name.clone()),
        }

        // A run is marked only at its start, which is its entry 0.
        let marks = filter
            .select(&ctx.status)
            .filter(|entry| !matches!(entry.key, TimelineKey::Run(_, 1..)))
            .filter_map(|entry| Some((slot(ctx, entry.at)?, entry)));
        Self {
            ctx,
            marks: marks.collect(),
        }
    }

    fn cursor(&self) -> Option<u16> {
        slot(self.ctx, self.ctx.cursor?)
    }

    /// Formats the time of the cursor, or returns `None` if it is hidden.
    pub fn cursor_time(&self) -> Option<String> {
        self.cursor()
            .and(self.ctx.cursor)
            .map(|at| self.ctx.time(at))
    }

    /// Returns the mean of the known points under the cursor. `series` must cover the whole range,
    /// with `point_step` between its points and the current time in the last one.
    pub fn read<T: Copy + Into<u64>>(
        &self,
        series: &[Option<T>],
        point_step: SignedDuration,
    ) -> Option<u64> {
        let cursor = self.cursor()?;
        let points = series.iter().rev().zip(0..);
        let known: Vec<u64> = points
            .filter(|(_, age)| slot(self.ctx, self.ctx.now - point_step * *age) == Some(cursor))
            .filter_map(|(value, _)| value.map(Into::into))
            .collect();

        let sum = known
            .iter()
            .fold(0_u64, |sum, value| sum.saturating_add(*value));
        sum.checked_div(known.len() as u64)
    }

    /// Draws the cursor through `plot`, and the marks in its top row.
    pub fn render_overlay(&self, plot: Rect, buf: &mut Buffer) {
        if plot.is_empty() {
            return;
        }

        let theme = self.ctx.theme();
        if let Some(slot) = self.cursor() {
            for y in plot.top()..plot.bottom() {
                buf[(column(plot, slot), y)]
                    .set_symbol("│")
                    .set_style(Style::reset().patch(theme.strong));
            }
        }

        let mut marks: Vec<_> = self
            .marks
            .iter()
            .map(|(slot, entry)| (mark(entry), *slot))
            .collect();
        // The worst mark of a column is drawn last.
        marks.sort_unstable();
        for (health, slot) in marks {
            let cell = &mut buf[(column(plot, slot), plot.y)];
            cell.reset();
            cell.set_symbol(health.symbol())
                .set_style(theme.health(health));
        }
    }

    /// Draws round local times into `row`, which is as wide as the plot. Each follows its tick.
    pub fn render_labels(&self, row: Rect, buf: &mut Buffer) {
        if row.is_empty() {
            return;
        }

        // Use the shortest interval, in minutes, that leaves room for the labels.
        let ctx = self.ctx;
        let (intervals, form): (&[i64], _) = match ctx.range {
            HistoryRange::Hour => (&[10, 15, 20, 30], "%H:%M"),
            HistoryRange::Day => (&[3 * 60, 6 * 60, 8 * 60, 12 * 60], "%H:%M"),
            HistoryRange::Month => (&[5 * 1440, 7 * 1440, 10 * 1440, 15 * 1440], "%-d %b"),
        };
        let span = step(ctx.range).as_mins() * i64::from(SLOTS);
        let has_room =
            |minutes: &&i64| **minutes * i64::from(row.width) >= span * MIN_LABEL_SPACING;
        let Some(minutes) = intervals.iter().find(has_room) else {
            return;
        };
        let interval = minutes * 60;

        // The ticks go back from the latest multiple of the interval in local time.
        let now = ctx.now.as_second();
        let zone = &ctx.settings.zone;
        let local = now + i64::from(zone.to_offset(ctx.now).seconds());
        let latest = now - local.rem_euclid(interval);
        let ticks = (0..).map_while(|index| {
            let at = Timestamp::from_second(latest - index * interval).ok()?;
            Some((at, column(row, slot(ctx, at)?)))
        });

        for (at, x) in ticks {
            let label = format!("╵{}", zone.to_datetime(at).strftime(form));
            // The first columns may hold the end of a key hint.
            if row.x + 1 < x && x + cells(label.chars().count()) <= row.right() {
                buf.set_string(x, row.y, label, Style::reset().patch(ctx.theme().dim));
            }
        }
    }

    /// Describes the worst entry under the cursor in `row`, if there is one.
    pub fn render_entry(&self, row: Rect, buf: &mut Buffer) {
        if row.is_empty() {
            return;
        }

        let cursor = self.cursor();
        let theme = self.ctx.theme();
        let entries = self.marks.iter().filter(|(slot, _)| Some(*slot) == cursor);
        let Some((_, entry)) = entries.clone().max_by_key(|(_, entry)| mark(entry)) else {
            return;
        };

        let mut line = Line::from(theme.badge(mark(entry), &self.ctx.time(entry.at)));
        let more = entries.count() - 1;
        if more > 0 {
            line.push_span(theme.muted(format!(" (+{more} more)")));
        }
        line.push_span(format!(" {}", entry.description));
        line.extend(entry.by.iter().map(|by| theme.muted(format!(", by {by}"))));
        let lasted = entry.lasted();
        if !lasted.is_empty() {
            line.push_span(theme.muted(format!(", {lasted}")));
        }

        let width = usize::from(row.width);
        buf.set_string(
            row.x,
            row.y,
            "─".repeat(width),
            Style::reset().patch(theme.dim),
        );
        caption(truncate(line, width.saturating_sub(2))).render(row, buf);
    }
}

/// Returns the slot that contains `at`, if it is within the range.
fn slot(ctx: &Context, at: Timestamp) -> Option<u16> {
    let age = point_index(ctx.range, ctx.now) - point_index(ctx.range, at);
    (SLOTS - 1).checked_sub(age.try_into().ok()?)
}

/// Returns the column in the middle of a slot.
fn column(plot: Rect, slot: u16) -> u16 {
    let offset = (u32::from(slot) * 2 + 1) * u32::from(plot.width) / u32::from(SLOTS * 2);
    plot.x + u16::try_from(offset).unwrap_or(0)
}

/// Returns the health whose symbol marks an entry. All actions share one symbol.
fn mark(entry: &TimelineEntry) -> Health {
    if entry.by.is_some() {
        return Health::Changing;
    }
    entry.health.unwrap_or(Health::Changing)
}
