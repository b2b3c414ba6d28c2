//! Cluster warnings and recent runs on the pool screen.

use jiff::SignedDuration;
use ratatui::text::{Line, Span};

use super::run_lines::RunLines;
use crate::{
    model::{Pool, cluster_health::WarningEvent},
    run::Run,
    status::{Health, format},
    tui::model::Model,
};

/// Maximum age of a displayed warning.
const RECENT: SignedDuration = SignedDuration::from_hours(1);
/// Maximum runs listed.
const RUNS: usize = 3;

/// Renders warnings and runs within `rows` lines, of which runs get at most half.
pub fn news(model: &Model, pool: &Pool, rows: u16, width: u16) -> Vec<Line<'static>> {
    let mut rows = usize::from(rows);
    let runs: Vec<&Run> = model.status.runs_of(&pool.name).collect();
    let mut lines = Vec::new();
    if rows == 0 {
        return lines;
    }
    if rows == 1 {
        let warned = recent(model, pool).map_or("-".to_owned(), |all| all.len().to_string());
        let note = format!("in the last hour   RUNS {}", runs.len());
        return vec![head(model, &format!("WARNINGS {warned}"), &note)];
    }
    lines.push(Line::default());
    rows -= 1;
    let for_runs = (runs.len().min(RUNS) + 1).min(rows / 2);
    lines.extend(warnings(model, pool, rows - for_runs));
    if for_runs > 0 {
        lines.push(head(model, "RUNS", &runs_of(runs.len())));
        let shown = runs.into_iter().take(for_runs - 1);
        let columns = RunLines::of(model, shown.clone(), false, width);
        lines.extend(shown.map(|run| columns.line(model, run)));
    }
    lines
}

fn runs_of(count: usize) -> String {
    if count == 0 {
        "none".to_owned()
    } else {
        format!("{count} of this pool")
    }
}

fn head(model: &Model, word: &str, note: &str) -> Line<'static> {
    Line::from(vec![
        Span::styled(word.to_owned(), model.appearance.bold()),
        Span::styled(format!("   {note}"), model.appearance.dim()),
    ])
}

/// Returns warnings from the past hour, or `None` if events are unavailable.
fn recent<'m>(model: &'m Model, pool: &Pool) -> Option<Vec<&'m WarningEvent>> {
    let cluster = model.status.snapshot.observed.pools.get(&pool.name);
    let cluster = cluster.filter(|it| it.error.is_none())?;
    let all = cluster.warnings.as_ref()?.iter();
    Some(
        all.filter(|it| model.now.duration_since(it.last) < RECENT)
            .collect(),
    )
}

fn warnings(model: &Model, pool: &Pool, rows: usize) -> Vec<Line<'static>> {
    if rows == 0 {
        return Vec::new();
    }
    let Some(all) = recent(model, pool) else {
        return vec![head(model, "WARNINGS -", "events unavailable")];
    };
    let shown = all.len().min(rows - 1);
    let hidden = match all.len() - shown {
        0 => String::new(),
        n => format!("   {n} more: `pooldeck pool show {}`", pool.name),
    };
    let title = format!("WARNINGS {}", all.len());
    let mut lines = vec![head(model, &title, &format!("in the last hour{hidden}"))];
    lines.extend(all.into_iter().take(shown).map(|it| warning(model, it)));
    lines
}

fn warning(model: &Model, it: &WarningEvent) -> Line<'static> {
    let look = model.appearance;
    let times = if it.count > 1 {
        format!(" {}x", it.count)
    } else {
        String::new()
    };
    let at = format::moment(it.last, model.now, &model.zone);
    Line::from(vec![
        Span::styled(Health::Degraded.symbol(), look.health(Health::Degraded)),
        Span::raw(format!(" {at} {}{times}  {}", it.reason, it.object)),
        Span::styled(format!("  {}", it.message), look.dim()),
    ])
}
