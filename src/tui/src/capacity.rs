//! The capacity page: the coming week by pool, and past usage by team.

use std::{
    cell::RefCell,
    ops::Range,
    sync::{Arc, Weak},
};

use jiff::{SignedDuration, Timestamp};
use pooldeck_model::{Capacity, PoolName, cluster::pool_usage::Metric};
use pooldeck_planner::plan::sizing::forecast::WEEK;
use pooldeck_status::{
    FleetStatus, Health,
    capacity::{CapacityWeek, Entry, EntryKind, Period, overlap},
    format,
    usage_totals::UsageTotals,
};
use ratatui::{
    style::Style,
    text::{Line, Span},
};

use crate::{
    actions::Action, context::Context, effect::Subscription, screens::text_page::TextPage,
    widgets::text::Paragraphs,
};

const NAME_WIDTH: usize = 10;
/// The width of the range of cores after each row.
const RANGE_WIDTH: usize = 10;
const BARS: [&str; 8] = ["▁", "▂", "▃", "▄", "▅", "▆", "▇", "█"];

/// A forecast is repeated after this long even without a new status, because its week moves.
const FORECAST_LIFETIME: SignedDuration = SignedDuration::from_mins(1);

/// The latest forecast. That of a large fleet is too slow to repeat for each key.
struct CachedWeek {
    status: Weak<FleetStatus>,
    at: Timestamp,
    week: CapacityWeek,
}

/// Returns the forecast for the current status, and keeps it in `cache`.
fn current_week(ctx: &Context, cache: &mut Option<CachedWeek>) -> CapacityWeek {
    let status = Arc::downgrade(&ctx.status);
    cache.take_if(|cached| {
        !cached.status.ptr_eq(&status)
            || ctx.now.duration_since(cached.at).abs() > FORECAST_LIFETIME
    });

    let cached = cache.get_or_insert_with(|| CachedWeek {
        status,
        at: ctx.now,
        week: CapacityWeek::new(&ctx.status.snapshot, ctx.now),
    });
    cached.week.clone()
}

/// Returns the action that opens the page.
pub fn action() -> Action {
    let cache = RefCell::new(None);
    let page = TextPage::new("Capacity", move |ctx, text, filter| {
        let mut week = current_week(ctx, &mut cache.borrow_mut());
        week.retain_pools(|pool| filter.matches(&[pool.as_str()]));

        chart(ctx, &week, text);
        let chart = text.section("Cores in the coming week");

        usage(ctx, text);
        let usage = text.section(match ctx.usage_days {
            1 => "Usage by team in the last 24 hours".to_owned(),
            days => format!("Usage by team in the last {days} days"),
        });

        entries(ctx, &week, text);
        let entries = text.section("Schedules and maintenance");
        vec![chart, entries, usage]
    });

    Action::new(
        "Show capacity and schedules",
        page.subscribing(|ctx| Subscription {
            usage_totals: Some(SignedDuration::from_hours(24 * i64::from(ctx.usage_days))),
            ..Subscription::default()
        }),
    )
}

/// Switches the usage totals between 30 days, a week and a day.
pub fn change_period(ctx: &mut Context) {
    ctx.usage_days = match ctx.usage_days {
        30 => 7,
        7 => 1,
        _ => 30,
    };
    // The totals of the previous period must not appear under the new heading.
    ctx.usage_totals = None;
}

/// Adds one row of bars for each pool and one for the spares. Each row has its own scale.
fn chart(ctx: &Context, week: &CapacityWeek, text: &mut Paragraphs) {
    let theme = ctx.theme();

    // Use the finest resolution at which the whole week fits.
    let room = usize::from(text.width).saturating_sub(NAME_WIDTH + RANGE_WIDTH);
    let hours = [1, 2, 3, 4, 6]
        .into_iter()
        .find(|hours| 7 * 24 / hours <= room)
        .unwrap_or(12);
    let step = SignedDuration::from_hours(hours.try_into().unwrap_or(12));
    let starts = std::iter::successors(Some(ctx.now), |start| Some(*start + step))
        .take_while(|start| *start < ctx.now + WEEK);
    let columns: Vec<Range<Timestamp>> = starts.map(|start| start..start + step).collect();

    text.line(theme.muted(day_labels(ctx, &columns)));
    if let Some(first) = week.periods.first() {
        for name in first.pools.keys() {
            text.line(chart_row(ctx, week, &columns, Some(name)));
        }
    }
    text.line(chart_row(ctx, week, &columns, None));

    text.styled(
        &format!("{hours}h per column; m maintenance; ! overbooked; autoscaling is not predicted"),
        theme.dim,
    );
}

/// Returns the abbreviated local weekday of `at`.
fn weekday(ctx: &Context, at: Timestamp) -> String {
    ctx.settings.zone.to_datetime(at).strftime("%a").to_string()
}

/// Returns the chart's heading, with each weekday above the first column that starts on it.
fn day_labels(ctx: &Context, columns: &[Range<Timestamp>]) -> String {
    let mut labels = " ".repeat(NAME_WIDTH);
    for (index, column) in columns.iter().enumerate() {
        let day = weekday(ctx, column.end);
        if day != weekday(ctx, column.start) {
            let width = NAME_WIDTH + index + 1;
            labels = format!("{labels:width$}{day}");
        }
    }
    labels
}

/// Returns the name, the bars and the range of cores of `pool`, or of the spares if that is `None`.
fn chart_row(
    ctx: &Context,
    week: &CapacityWeek,
    columns: &[Range<Timestamp>],
    pool: Option<&PoolName>,
) -> Line<'static> {
    let theme = ctx.theme();
    let cores_in = |period| capacity_of(period, pool).cores;
    let least = week.periods.iter().map(cores_in).min().unwrap_or(0);
    let most = week.periods.iter().map(cores_in).max().unwrap_or(0);

    let name = format::short(pool.map_or("(free)", PoolName::as_str), NAME_WIDTH - 1);
    let mut line = Line::from(format!("{name:NAME_WIDTH$}"));

    for column in columns {
        // A column shows the peak of demand: a pool's largest size, or the fewest free cores.
        let sizes = week.during(column).map(cores_in);
        let cores = if pool.is_some() {
            sizes.max()
        } else {
            sizes.min()
        };
        let bar = match cores {
            None | Some(0) => "·",
            Some(cores) => BARS[(cores as usize * 7).div_ceil(most as usize) - 1],
        };

        let kinds: Vec<_> = week
            .entries
            .iter()
            .filter(|entry| Some(&entry.pool) == pool && overlap(&entry.time, column))
            .map(|entry| entry.kind)
            .collect();
        line.push_span(if kinds.contains(&EntryKind::Shortage) {
            Span::styled("!", theme.down)
        } else if kinds.contains(&EntryKind::Maintenance) {
            Span::styled("m", theme.health(Health::Maintenance))
        } else if kinds.contains(&EntryKind::Schedule) {
            Span::styled(bar, theme.accent)
        } else {
            Span::styled(bar, theme.dim)
        });
    }

    line.push_span(if least == most {
        format!(" {most}")
    } else {
        format!(" {least}-{most}")
    });
    line
}

/// Returns the capacity of `pool`, or of the spares if that is `None`.
fn capacity_of(period: &Period, pool: Option<&PoolName>) -> Capacity {
    match pool {
        Some(name) => period.pools[name].capacity,
        None => period.free,
    }
}

/// Lists the entries. One that recurs unchanged is listed once, with the days on which it starts again.
fn entries(ctx: &Context, week: &CapacityWeek, text: &mut Paragraphs) {
    let theme = ctx.theme();
    let zone = &ctx.settings.zone;

    for (index, entry) in week.entries.iter().enumerate() {
        let is_same = |other: &Entry| other.pool == entry.pool && other.text == entry.text;
        if week.entries[..index].iter().any(is_same) {
            continue;
        }

        let days: Vec<_> = week.entries[index + 1..]
            .iter()
            .filter(|other| is_same(other))
            .map(|other| weekday(ctx, other.time.start))
            .collect();
        let again = if days.is_empty() {
            String::new()
        } else {
            format!("; again {}", days.join(" "))
        };

        let style = if entry.kind == EntryKind::Shortage {
            theme.down
        } else {
            Style::new()
        };
        text.hanging(
            theme.muted(format!("{:20}", entry.describe_time(zone))),
            &format!("{} {}{again}", entry.pool, entry.text),
            style,
        );
    }

    if week.entries.is_empty() {
        text.styled(
            "None. To add one, choose \"Schedule the size\" in a pool's menu.",
            theme.dim,
        );
    }
}

/// Aligns the cells of one row of the usage table.
fn usage_line(team: &str, [cores, used, memory, gpus]: [&str; 4], pools: &str) -> String {
    let team = format::short(team, 15);
    format!("{team:16}{cores:>11}{used:>8}{memory:>11}{gpus:>8}  {pools}")
}

/// Adds the table of past usage by team, and a note if the data has gaps.
fn usage(ctx: &Context, text: &mut Paragraphs) {
    let theme = ctx.theme();
    let Some(totals) = &ctx.usage_totals else {
        return text.styled("Reading…", theme.dim);
    };

    text.line(theme.muted(usage_line(
        "TEAM",
        ["CORE-H REQ", "USED", "GiB-H REQ", "GPU-H"],
        "POOLS",
    )));
    for row in &totals.rows {
        let amounts = [
            Metric::CpuRequested,
            Metric::CpuUsed,
            Metric::MemoryRequested,
            Metric::GpuRequested,
        ]
        .map(|metric| row.text(metric));
        let cells = usage_line(
            &row.name,
            amounts.each_ref().map(String::as_str),
            &row.pool_names(),
        );
        text.line(format::cut(&cells, usize::from(text.width)));
    }

    if let Some(gaps) = UsageTotals::gaps(totals) {
        text.finding(Health::Unknown, &format::sentence(&gaps));
    }
}
