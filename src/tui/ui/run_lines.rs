//! One-line run summaries with aligned columns.

use ratatui::{
    style::Style,
    text::{Line, Span},
};

use super::home_lists::run_badge;
use crate::{
    run::Run,
    status::{format, run_activity},
    tui::model::Model,
};

/// Columns for what and for who, the widest first. How far a run is counts more than who asked for it, and that more than the end of a
/// long title: the run's own screen says both.
const WIDTHS: [(usize, usize); 5] = [(26, 12), (24, 10), (20, 10), (26, 0), (16, 0)];

/// The columns of one list.
#[derive(Debug, Clone, Copy)]
pub struct RunLines {
    what: usize,
    who: usize,
    numbered: bool,
}

impl RunLines {
    /// Columns in which these runs fit into a width; with their numbers where they are no other way known.
    pub fn of<'a>(
        model: &Model,
        runs: impl IntoIterator<Item = &'a Run>,
        numbered: bool,
        width: u16,
    ) -> Self {
        let (mut how, [(mut what, mut who), .., narrowest]) = (0, WIDTHS);
        for run in runs {
            how = how.max(self::how(model, run).chars().count());
            what = what.max(run.plan().summary.title.chars().count());
            who = who.max(run.record.by.chars().count());
        }
        let columns = |(what, who)| Self {
            what,
            who,
            numbered,
        };
        // Where there is room for all of it, nothing is cut.
        let widths = [(what, who), (WIDTHS[0].0, who)].into_iter().chain(WIDTHS);
        let fits = |it: &Self| it.used() + how <= usize::from(width);
        let mut lines = widths.map(columns);
        lines.find(fits).unwrap_or(columns(narrowest))
    }

    /// Everything before `how`.
    const fn used(&self) -> usize {
        let number = if self.numbered { 6 } else { 0 };
        let who = if self.who > 0 { self.who + 2 } else { 0 };
        1 + number + 1 + self.what + who + 2
    }

    /// The words above the columns.
    pub fn heading(&self) -> String {
        let number = if self.numbered { "  RUN " } else { "" };
        let who = match self.who {
            0 => String::new(),
            who => format!("  {:<who$}", "WHO"),
        };
        format!(" {number} {:<1$}{who}  STATUS", "WHAT", self.what)
    }

    /// A run.
    pub fn line(&self, model: &Model, run: &Run) -> Line<'static> {
        let look = model.appearance;
        let (state, symbol) = run_badge(run);
        let (what, who) = (self.what, self.who);
        let number = if self.numbered {
            format!(" {:>4} ", format::cut(&run.id().to_string(), 4))
        } else {
            String::new()
        };
        let who = match who {
            0 => String::new(),
            who => format!("  {:<who$}", format::cut(&run.record.by, who)),
        };
        let title = format::cut(&run.plan().summary.title, what);
        Line::from(vec![
            Span::styled(symbol, look.health(state)),
            Span::styled(number, look.dim()),
            Span::styled(format!(" {title:<what$}"), Style::new()),
            Span::styled(who, look.dim()),
            Span::raw(format!("  {}", how(model, run))),
        ])
    }
}

/// How far it is, or how it ended, and the time.
fn how(model: &Model, run: &Run) -> String {
    let took = |until| format::elapsed(run.record.accepted.duration_until(until));
    if let Some(ending) = run.outcome_label() {
        let at = format::moment(run.last_event_at, model.now, &model.zone);
        return format!("{ending}, {}, {at}", took(run.last_event_at));
    }
    let doing = run_activity(&model.status.snapshot, run);
    if run.blocked_drains().next().is_some() {
        // Who is waited for counts more than how far it is.
        return doing;
    }
    let (done, all) = run.step_counts();
    let left = model.status.time_remaining(run, model.now);
    let time = left.map_or_else(|| took(model.now), |it| format!("{} left", it.describe()));
    format!("{doing}  {done} of {all}  {time}")
}
