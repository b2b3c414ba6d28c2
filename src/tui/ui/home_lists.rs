//! Alert and run lists on the home screen.

use ratatui::{
    Frame,
    layout::Rect,
    text::{Line, Span},
};

use super::{backups, run_lines::RunLines, table::row};
use crate::{
    run::Run,
    status::{self, Alert, Health, format},
    tui::{
        keymap::UiCommand,
        list::window,
        model::{HomeSection, Model},
    },
};

/// Rows allocated to each section of the home screen.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RowBudget {
    pub pools: usize,
    pub legend: bool,
    /// Whether blank lines separate the sections.
    pub blanks: bool,
    pub alerts: usize,
    /// Open runs plus the most recently finished one.
    pub runs: usize,
    /// Safe to omit, because overdue backups also appear as alerts.
    pub backups: bool,
}

impl RowBudget {
    /// Returns whether a blank line precedes the backups.
    const fn is_apart(&self) -> bool {
        self.blanks && self.runs == 0
    }
}

/// Allocates `height` rows. Drops, in order: blank lines, the finished run, backups, the legend,
/// all but two alerts, all but two runs, then pools.
pub fn share(model: &Model, height: u16) -> RowBudget {
    let open = model.open_runs().len();
    let mut space = RowBudget {
        pools: model.status.pools.len(),
        legend: true,
        blanks: true,
        alerts: model.status.alerts.len().min(9),
        runs: open + usize::from(ended(model).is_some()),
        backups: !model.status.pools.is_empty(),
    };
    let away = usize::from(!model.status.in_maintenance.is_empty());
    // Fixed rows: two headings, spare and not usable. Each list adds its own heading.
    let need = |space: &RowBudget| {
        let part = |rows: usize| {
            if rows > 0 {
                rows + 1 + usize::from(space.blanks)
            } else {
                0
            }
        };
        let backups = usize::from(space.backups) * (1 + usize::from(space.is_apart()));
        4 + away
            + space.pools
            + usize::from(space.legend)
            + part(space.alerts)
            + part(space.runs)
            + backups
    };
    let height = usize::from(height);
    if need(&space) > height {
        space.blanks = false;
    }
    if need(&space) > height {
        space.runs = open;
    }
    if need(&space) > height {
        space.backups = false;
    }
    if need(&space) > height {
        space.legend = false;
    }
    while need(&space) > height && space.alerts > 2 {
        space.alerts -= 1;
    }
    while need(&space) > height && space.runs > 2 {
        space.runs -= 1;
    }
    while need(&space) > height && space.pools > 1 {
        space.pools -= 1;
    }
    // Only needed for onboarding at the minimum terminal size.
    if need(&space) > height {
        space.alerts = space.alerts.min(1);
    }
    if need(&space) > height {
        space.runs = space.runs.min(1);
    }
    space
}

/// Returns the latest run that finished within the past hour.
fn ended(model: &Model) -> Option<&Run> {
    let runs = model.status.snapshot.runs.values();
    let last = runs
        .filter(|run| !run.is_open())
        .max_by_key(|run| run.last_event_at)?;
    let age = model.now.duration_since(last.last_event_at);
    (age < jiff::SignedDuration::from_hours(1)).then_some(last)
}

pub fn draw(model: &Model, space: &RowBudget, frame: &mut Frame, area: Rect) {
    let look = model.appearance;
    let mut y = 0;
    let mut put = |frame: &mut Frame, line: &Line<'_>, here: bool| {
        row(
            frame.buffer_mut(),
            area,
            y,
            line,
            here.then(|| look.cursor()),
        );
        y += 1;
    };
    let title = |word: &str, note: String, focus: bool| {
        let style = if focus { look.focus() } else { look.bold() };
        Line::from(vec![
            Span::styled(word.to_owned(), style),
            Span::styled(note, look.dim()),
        ])
    };
    if space.alerts > 0 {
        if space.blanks {
            put(frame, &Line::default(), false);
        }
        let focus = model.home.section == HomeSection::Alerts;
        let all = model.status.alerts.len();
        let keys = model.alert_keys();
        let at = model.home.alerts.row(&keys);
        let first = window(at, space.alerts, all);
        let (wrong, known) = model.status.alert_counts();
        let apart = match known {
            0 => String::new(),
            n => format!("   {n} acknowledged"),
        };
        let hidden = all - space.alerts.min(all);
        let more = if hidden > 0 {
            format!(
                "   {hidden} more, {} and down",
                model.keys.word(UiCommand::Next)
            )
        } else {
            String::new()
        };
        put(
            frame,
            &title(&format!("ALERTS {wrong}"), format!("{apart}{more}"), focus),
            false,
        );
        let shown = model.status.alerts.iter().zip(&keys).skip(first);
        for (it, key) in shown.take(space.alerts) {
            let here = focus && model.home.alerts.selected() == Some(key);
            put(frame, &alert(model, it), here);
        }
    }
    if space.runs > 0 {
        if space.blanks {
            put(frame, &Line::default(), false);
        }
        let focus = model.home.section == HomeSection::Runs;
        let ids = model.open_runs();
        let running = match ids.len() {
            0 => "LAST RUN".to_owned(),
            n => format!("RUNNING {n}"),
        };
        put(frame, &title(&running, String::new(), focus), false);
        let rows = space.runs.min(ids.len());
        let first = window(model.home.runs.row(&ids), rows, ids.len());
        let shown = ids[first..first + rows].iter();
        let shown: Vec<&Run> = shown.filter_map(|id| model.status.run(*id)).collect();
        let last = ended(model).filter(|_| space.runs > ids.len());
        let all = shown.iter().copied().chain(last);
        let columns = RunLines::of(model, all, false, area.width);
        for run in shown {
            let here = focus && model.home.runs.selected() == Some(&run.id());
            put(frame, &columns.line(model, run), here);
        }
        if let Some(run) = last {
            put(frame, &columns.line(model, run), false);
        }
    }
    if space.backups {
        if space.is_apart() {
            put(frame, &Line::default(), false);
        }
        put(frame, &backups::line(model, area.width), false);
    }
}

pub fn alert(model: &Model, alert: &Alert) -> Line<'static> {
    let look = model.appearance;
    if let Some(known) = &alert.acknowledged {
        let until = format::moment(known.until, model.now, &model.zone);
        let (symbol, id) = (alert.health.symbol(), &alert.id);
        let message = format!(
            "{symbol} {id}  acknowledged by {} until {until}: {}",
            known.user(),
            known.reason
        );
        return Line::styled(message, look.dim());
    }
    let (what, since, advice) = alert_parts(model, alert);
    Line::from(vec![
        Span::styled(alert.health.symbol(), look.health(alert.health)),
        Span::raw(format!(" {:<8} {what}", alert.subject)),
        Span::styled(since, look.dim()),
        Span::raw(advice),
    ])
}

/// Returns an alert's message, start time and hint, in display order.
pub fn alert_parts<'a>(model: &Model, alert: &'a Alert) -> (&'a str, String, String) {
    let since = alert
        .since
        .map(|at| format::moment(at, model.now, &model.zone));
    let since = since.map_or_else(String::new, |at| format!(" since {at}"));
    (&alert.message, since, alert.hint_suffix())
}

pub fn run_badge(run: &Run) -> (Health, &'static str) {
    let health = status::run_health(run);
    let symbol = match health {
        Health::Ok => "✓",
        Health::Maintenance if !run.is_open() => "·",
        _ => health.symbol(),
    };
    (health, symbol)
}
