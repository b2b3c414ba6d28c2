//! The capacity page: the coming week by pool, and past usage by team.

use std::ops::Range;

use jiff::{SignedDuration, Timestamp};
use pooldeck_model::{Capacity, PoolName, cluster::pool_usage::Metric};
use pooldeck_planner::plan::sizing::forecast::WEEK;
use pooldeck_state::status::{
    Health,
    capacity::{CapacityWeek, EntryKind, Period, overlap},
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

pub fn action() -> Action {
    let page = TextPage::new("Capacity", |ctx, text, filter| {
        let mut week = CapacityWeek::new(&ctx.status.snapshot, ctx.now);
        week.retain_pools(|pool| filter.matches(&[pool.as_str()]));
        chart(ctx, &week, text);
        let mut sections = vec![text.section("Cores in the coming week")];
        usage(ctx, text);
        let usage = text.section(match ctx.usage_days {
            1 => "Usage by team in the last 24 hours".to_owned(),
            days => format!("Usage by team in the last {days} days"),
        });
        entries(ctx, &week, text);
        sections.extend([text.section("Schedules, loans and maintenance"), usage]);
        sections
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
    let room = usize::from(text.width).saturating_sub(NAME_WIDTH + RANGE_WIDTH);
    let hours = [1, 2, 3, 4, 6]
        .into_iter()
        .find(|hours| 7 * 24 / hours <= room)
        .unwrap_or(12);
    let step = SignedDuration::from_hours(hours.try_into().unwrap_or(12));
    let starts = std::iter::successors(Some(ctx.now), |start| Some(*start + step))
        .take_while(|start| *start < ctx.now + WEEK);
    let cells: Vec<Range<Timestamp>> = starts.map(|start| start..start + step).collect();
    let mut days = " ".repeat(NAME_WIDTH);
    let day = |at| ctx.settings.zone.to_datetime(at).strftime("%a").to_string();
    for (index, cell) in cells
        .iter()
        .enumerate()
        .filter(|(_, cell)| day(cell.start) != day(cell.end))
    {
        days = format!(
            "{days:width$}{}",
            day(cell.end),
            width = NAME_WIDTH + index + 1
        );
    }
    text.line(theme.muted(days));
    let mut row = |name: &str, pool: Option<&PoolName>, size: &dyn Fn(&Period) -> Capacity| {
        let all = week.periods.iter().map(|period| size(period).cores);
        let (least, most) = (all.clone().min().unwrap_or(0), all.max().unwrap_or(0));
        let mut line = Line::from(format!(
            "{:NAME_WIDTH$}",
            format::short(name, NAME_WIDTH - 1)
        ));
        line.extend(cells.iter().map(|cell| {
            let has = |kind| {
                week.entries.iter().any(|entry| {
                    entry.kind == kind && Some(&entry.pool) == pool && overlap(&entry.time, cell)
                })
            };
            let sizes = week.during(cell).map(|period| size(period).cores);
            let cores = if pool.is_some() {
                sizes.max()
            } else {
                sizes.min()
            }
            .unwrap_or(0);
            let bar = if cores == 0 {
                "·"
            } else {
                BARS[(cores as usize * 7).div_ceil(most as usize) - 1]
            };
            if has(EntryKind::Shortage) {
                Span::styled("!", theme.down)
            } else if has(EntryKind::Maintenance) {
                Span::styled("m", theme.health(Health::Maintenance))
            } else {
                Span::styled(
                    bar,
                    if has(EntryKind::Schedule) || has(EntryKind::Loan) {
                        theme.accent
                    } else {
                        theme.dim
                    },
                )
            }
        }));
        line.push_span(if least == most {
            format!(" {most}")
        } else {
            format!(" {least}-{most}")
        });
        text.line(line);
    };
    for name in week
        .periods
        .iter()
        .take(1)
        .flat_map(|period| period.pools.keys())
    {
        row(name.as_str(), Some(name), &|period| {
            period.pools[name].capacity
        });
    }
    row("(free)", None, &|period| period.free);
    text.styled(
        &format!("{hours}h per column; m maintenance; ! overbooked; autoscaling is not predicted"),
        theme.dim,
    );
}

/// Lists the entries. One that recurs unchanged is listed once, with the days on which it starts again.
fn entries(ctx: &Context, week: &CapacityWeek, text: &mut Paragraphs) {
    let (theme, zone) = (ctx.theme(), &ctx.settings.zone);
    for (index, entry) in week.entries.iter().enumerate() {
        let is_same = |other: &&pooldeck_state::status::capacity::Entry| {
            (&other.pool, &other.text) == (&entry.pool, &entry.text)
        };
        if week.entries[..index].iter().any(|other| is_same(&other)) {
            continue;
        }
        let later = week.entries[index + 1..].iter().filter(is_same);
        let days: Vec<_> = later
            .map(|other| {
                zone.to_datetime(other.time.start)
                    .strftime("%a")
                    .to_string()
            })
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

fn usage(ctx: &Context, text: &mut Paragraphs) {
    let theme = ctx.theme();
    let Some(totals) = &ctx.usage_totals else {
        return text.styled("Reading…", theme.dim);
    };
    let line = |name: &str, [cores, used, memory, gpus]: [&str; 4], pools: &str| {
        format!(
            "{:16}{cores:>11}{used:>8}{memory:>11}{gpus:>8}  {pools}",
            format::short(name, 15)
        )
    };
    text.line(theme.muted(line(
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
        let cells = line(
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
