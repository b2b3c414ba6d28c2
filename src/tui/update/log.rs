//! Input handling for the step log.

use crate::{
    model::RunId,
    plan::StepId,
    store::record::OutputLine,
    tui::model::{Model, Screen},
};

pub fn open(model: &mut Model) {
    if let Screen::Run(id, steps) = model.screen()
        && let Some(step) = steps.selected()
    {
        let log = Screen::Log(*id, *step, None);
        model.stack.push(log);
    }
}

/// Moves the cursor. Reaching the last line resumes following.
pub fn step(at: &mut Option<usize>, lines: Option<&(RunId, StepId, Vec<OutputLine>)>, by: isize) {
    let count = lines.map_or(0, |(_, _, lines)| lines.len());
    let last = count.saturating_sub(1);
    let to = at.map_or(last, |at| at.min(last)).saturating_add_signed(by);
    *at = (to < last || by < 0 && count > 0).then_some(to.min(last));
}

/// Moves to the next or previous matching line, wrapping around.
pub fn seek(model: &mut Model, forward: bool) {
    let wanted = model.filter().to_lowercase();
    if wanted.is_empty() {
        return;
    }
    let lines = model.printed.as_ref().map_or(&[][..], |(_, _, it)| it);
    let Some(Screen::Log(_, _, at)) = model.stack.last_mut() else {
        return;
    };
    let all = lines.len();
    let from = at.unwrap_or(all.saturating_sub(1));
    let ahead = (1..=all).map(|by| (from + if forward { by } else { all - by }) % all);
    let mut found = ahead.filter(|n| lines[*n].text.to_lowercase().contains(&wanted));
    match found.next() {
        Some(line) => *at = Some(line),
        None => model.notice = Some(format!("no line matches `{wanted}`")),
    }
}

/// Replaces the output, keeping the cursor on its line when older lines are dropped.
pub fn arrived(model: &mut Model, run: RunId, step: StepId, lines: Vec<OutputLine>) {
    let before = model.printed.take();
    if let (Some(Screen::Log(id, of, Some(at))), Some((_, _, before))) =
        (model.stack.last_mut(), &before)
        && (*id, *of) == (run, step)
    {
        let gone = before.iter().position(|line| lines.first() == Some(line));
        *at = at
            .saturating_sub(gone.unwrap_or(0))
            .min(lines.len().saturating_sub(1));
    }
    model.printed = Some((run, step, lines));
}
