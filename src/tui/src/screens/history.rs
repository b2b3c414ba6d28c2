//! The history tab: the timeline of runs, commands, decisions, outages, reboots and alerts.

use pooldeck_model::{PoolName, ServerName};
use pooldeck_status::{
    Health, format, timeline,
    timeline::{EntryType, TimelineEntry, TimelineKey},
};
use ratatui::{
    buffer::Buffer,
    layout::{Position, Rect},
};

use super::{KeyHint, Screen, run::RunPage, text_page::TextPage};
use crate::{
    context::Context,
    keymap::Command,
    widgets::{
        cells,
        input::Filter,
        panel,
        table::{Column, KeyedTable},
    },
};

#[derive(Default)]
pub struct HistoryList {
    table: KeyedTable<TimelineKey>,
    /// The entries of each row of the table, as positions in the timeline at the last refresh.
    rows: Vec<Vec<usize>>,
    filter: Filter,
}

/// Returns the entries of the row with this key, which is that of its oldest entry.
fn row<'a>(ctx: &'a Context, rows: &[Vec<usize>], key: &TimelineKey) -> Vec<&'a TimelineEntry> {
    let entry = |index: &usize| ctx.status.timeline.get(*index);
    for row in rows {
        if let Some(oldest) = row.last().and_then(entry)
            && oldest.key == *key
        {
            return row.iter().filter_map(entry).collect();
        }
    }
    Vec::new()
}

/// Returns the index of `entry` by a binary search of `timeline`, which is sorted newest first.
fn position(timeline: &[TimelineEntry], entry: &TimelineEntry) -> usize {
    timeline.partition_point(|other| (other.at, &other.key) > (entry.at, &entry.key))
}

impl Screen for HistoryList {
    fn hints(&self, _: &Context) -> Vec<KeyHint> {
        vec![(Command::Open, "details"), (Command::Filter, "filter")]
    }

    fn filter(&mut self) -> Option<&mut Filter> {
        Some(&mut self.filter)
    }

    fn refresh(&mut self, ctx: &mut Context) {
        let all = &ctx.status.timeline;
        let rows = timeline::rows(all.iter().filter(|entry| {
            self.filter.matches(&[
                entry.source(),
                entry.kind.into(),
                &entry.description,
                entry.pool.as_ref().map_or("", PoolName::as_str),
                entry.server.as_ref().map_or("", ServerName::as_str),
            ])
        }));
        self.table
            .set_rows(rows.iter().filter_map(|row| Some(row.last()?.key.clone())));

        self.rows = rows
            .iter()
            .map(|row| row.iter().map(|entry| position(all, entry)).collect())
            .collect();
    }

    fn on_command(&mut self, ctx: &mut Context, command: Command) -> bool {
        match (command, self.table.selected()) {
            (Command::Open, Some(TimelineKey::Run(id, _))) => ctx.push(RunPage::new(*id)),
            (Command::Open, Some(key)) => {
                let entries = row(ctx, &self.rows, key).into_iter().cloned().collect();
                ctx.push(details(entries));
            }
            _ => return self.table.on_command(command),
        }
        true
    }

    fn on_click(&mut self, _: &mut Context, position: Position) -> Option<Command> {
        self.table.click(position)?.then_some(Command::Open)
    }

    fn view(&mut self, ctx: &Context, area: Rect, buf: &mut Buffer) {
        let theme = ctx.theme();

        // A source wraps between its words, so that the event has more room.
        let sources = ctx.status.timeline.iter().map(TimelineEntry::source);
        let words = sources.clone().flat_map(str::split_whitespace);
        let word_width = cells(words.map(str::len).max().unwrap_or(0));
        let source_width = cells(sources.map(str::len).max().unwrap_or(0));
        let columns = [
            Column::text("TIME", 12),
            Column::number("LASTED", 7),
            Column::text("POOL", 8).grow(16).from(110),
            Column::number("RUN", 4).from(100),
            Column::text("SOURCE", word_width.clamp(6, 20))
                .stretch(source_width)
                .wrap(),
            Column::text("EVENT", 46).stretch(500).wrap(),
        ];

        self.table.render(
            theme,
            panel(theme, "History"),
            &columns,
            area,
            buf,
            |key, _| {
                let entry = timeline::summarize(&row(ctx, &self.rows, key))?;
                let health = entry.health.unwrap_or(Health::Disabled);
                let lasted = match entry.ended_at {
                    Some(_) => entry.lasted().into(),
                    None => theme.bold(entry.lasted()),
                };
                let pool = entry.pool.as_ref().map(ToString::to_string);
                let run = entry.run.map(|id| id.to_string());

                Some(vec![
                    ctx.time(entry.at).into(),
                    lasted.into(),
                    pool.unwrap_or_default().into(),
                    run.unwrap_or_default().into(),
                    theme.muted(entry.source()).into(),
                    vec![theme.badge(health, ""), describe(&entry).into()].into(),
                ])
            },
        );
    }
}

/// Capitalizes the description, unless it starts with the name of a server or pool.
fn describe(entry: &TimelineEntry) -> String {
    match entry.kind {
        EntryType::Outage | EntryType::Reboot | EntryType::Alert => entry.description.clone(),
        _ => format::sentence(&entry.description),
    }
}

/// Returns a page with the full text and the start and end of each entry.
fn details(entries: Vec<TimelineEntry>) -> TextPage {
    TextPage::new("Entry", move |ctx, text, filter| {
        let entries = entries
            .iter()
            .filter(|entry| filter.matches(&[&entry.description]));
        let sections = entries.map(|entry| {
            text.plain(&describe(entry));
            text.section(heading(ctx, entry))
        });
        sections.collect()
    })
}

/// Formats when an entry happened, and who or what caused it.
fn heading(ctx: &Context, entry: &TimelineEntry) -> String {
    let start = ctx.time(entry.at);
    let source = entry.source();
    if entry.by.is_some() {
        return format!("{start} by {source}");
    }

    match entry.ended_at {
        None => format!("{} since {start}", format::sentence(source)),
        Some(end) if end == entry.at => format!("{} at {start}", format::sentence(source)),
        Some(end) => format!(
            "{} from {start} to {} ({})",
            format::sentence(source),
            ctx.time(end),
            entry.lasted()
        ),
    }
}
