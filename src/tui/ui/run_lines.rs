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

/// Candidate `(title, user)` widths, widest first. Both shrink in favour of the status, since the
/// run screen shows them in full.
const WIDTHS: [(usize, usize); 5] = [(26, 12), (24, 10), (20, 10), (26, 0), (16, 0)];

/// Column layout for a list of runs.
#[derive(Debug, Clone, Copy)]
pub struct RunLines {
    what: usize,
    who: usize,
    numbered: bool,
}

impl RunLines {
    /// Fits the columns to `width`. `numbered` adds the run ID.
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
        // Try untruncated widths first.
        let widths = [(what, who), (WIDTHS[0].0, who)].into_iter().chain(WIDTHS);
        let fits = |it: &Self| it.used() + how <= usize::from(width);
        let mut lines = widths.map(columns);
        lines.find(fits).unwrap_or(columns(narrowest))
    }

    /// Returns the width before the status column.
    const fn used(&self) -> usize {
        let number = if self.numbered { 6 } else { 0 };
        let who = if self.who > 0 { self.who + 2 } else { 0 };
        1 + number + 1 + self.what + who + 2
    }

    pub fn heading(&self) -> String {
        let number = if self.numbered { "  RUN " } else { "" };
        let who = match self.who {
            0 => String::new(),
            who => format!("  {:<who$}", "WHO"),
        };
        format!(" {number} {:<1$}{who}  STATUS", "WHAT", self.what)
    }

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

/// Formats progress or outcome, with timing.
fn how(model: &Model, run: &Run) -> String {
    let took = |until| format::elapsed(run.record.accepted.duration_until(until));
    if let Some(ending) = run.outcome_label() {
        let at = format::moment(run.last_event_at, model.now, &model.zone);
        return format!("{ending}, {}, {at}", took(run.last_event_at));
    }
    let doing = run_activity(&model.status.snapshot, run);
    if run.blocked_drains().next().is_some() {
        // A blocked drain matters more than the step count.
        return doing;
    }
    let (done, all) = run.step_counts();
    let left = model.status.time_remaining(run, model.now);
    let time = left.map_or_else(|| took(model.now), |it| format!("{} left", it.describe()));
    format!("{doing}  {done} of {all}  {time}")
}
