//! Renders the progress of a run: live lines on a terminal, and the table of `run show`.

use std::{cmp::Reverse, io};

use indicatif::{ProgressBar, ProgressStyle};
use pooldeck_planner::plan::Phase;
use pooldeck_state::run::{Run, RunActivity, StepTimings};
use pooldeck_status::{
    events,
    format::{count, elapsed},
    progress::{PhaseCell, PhaseState, RunProgress, ServerProgress},
};

use super::{
    CliContext, CliResult,
    style::{OutputStyle, StyledLine, Tone},
};

/// The most live lines for servers, however tall the terminal is.
const MAX_SERVER_LINES: usize = 16;

/// Room for one server, and for the line that counts the others.
const MIN_SERVER_LINES: usize = 2;

/// The rows of the terminal that are not used for servers.
const RESERVED_ROWS: usize = 3;

/// One line per server and an overall bar, redrawn in place on stderr.
pub struct LiveProgress {
    bar: ProgressBar,
    /// From earlier runs.
    timings: StepTimings,
}

impl LiveProgress {
    /// Returns whether stdout and stderr are terminals that can redraw lines.
    pub fn is_supported() -> bool {
        OutputStyle::detect(&io::stdout()).size.is_some()
            && OutputStyle::detect(&io::stderr()).size.is_some()
    }

    pub fn new(timings: StepTimings) -> io::Result<Self> {
        let style = OutputStyle::detect(&io::stderr());
        let colour = if style.colour { ".green/dim" } else { "" };
        let template = format!("{{msg}}\n{{bar:24{colour}}} {{pos:>3}}%  {{prefix}}");
        let bar_style = ProgressStyle::with_template(&template)
            .map_err(io::Error::other)?
            .progress_chars(if style.ascii { "#." } else { "■·" });
        let bar = ProgressBar::new(100).with_style(bar_style);
        Ok(Self { bar, timings })
    }

    /// Redraws if anything has changed.
    pub fn draw(&self, ctx: &CliContext<'_>, run: &Run) {
        // Detected each time, because the terminal can be resized.
        let style = OutputStyle::detect(&io::stderr());
        let now = ctx.now();
        let progress = RunProgress::new(run, now);

        let limit = style
            .size
            .map_or(0, |(_, rows)| rows.saturating_sub(RESERVED_ROWS))
            .clamp(MIN_SERVER_LINES, MAX_SERVER_LINES);
        let servers = ctx.paint(style, &server_lines(&progress, limit));

        let prediction = match self.timings.clone().with_run(run).remaining(run, now) {
            Some(left) => format!(", about {} left", left.describe()),
            None if run.activity() == RunActivity::Running => String::new(),
            None => format!(", {}", events::state(run)),
        };
        let time = format!("{} elapsed{prediction}", elapsed(progress.elapsed));

        if servers != self.bar.message() || time != self.bar.prefix() {
            self.bar.set_message(servers);
            self.bar.set_prefix(time);
            self.bar.set_position(progress.percent.into());
            self.bar.force_draw();
        }
    }

    /// Hides the live lines while `print` writes above them.
    pub fn suspend<T>(&self, print: impl FnOnce() -> T) -> T {
        self.bar.suspend(print)
    }

    /// Replaces the live lines with the final state of each server.
    pub fn finish(self, ctx: &mut CliContext<'_>, run: &Run) -> CliResult<()> {
        self.bar.finish_and_clear();
        ctx.note_styled(&server_lines(
            &RunProgress::new(run, ctx.now()),
            MAX_SERVER_LINES,
        ))
    }

    /// Leaves the lines as they are. The echo of Ctrl-C moves the cursor, so they cannot be cleared.
    pub fn abandon(self) {
        self.bar.abandon();
    }
}

/// A server with the phase that its line describes.
struct CurrentPhase<'a> {
    server: &'a ServerProgress,
    phase: Phase,
    cell: PhaseCell,
}

/// Renders at most `limit` lines. If not all servers fit, failed and active ones come first.
fn server_lines(progress: &RunProgress, limit: usize) -> Vec<StyledLine> {
    let mut rows: Vec<_> = progress
        .servers
        .iter()
        .filter_map(|server| current_phase(progress, server))
        .collect();

    let mut hidden = Vec::new();
    if rows.len() > limit {
        rows.sort_by_key(|row| Reverse(row.cell.state.priority()));
        // The last line counts the hidden servers.
        hidden = rows.split_off(limit - 1);
    }

    let width = name_width(progress);
    let mut lines = Vec::new();
    for CurrentPhase {
        server,
        phase,
        cell,
    } in rows
    {
        let mut line = vec![(Tone::Plain, format!("{:width$}  ", server.name.as_str()))];
        line.extend(server.cells.iter().map(|cell| match cell {
            Some(cell) => (tone(*cell), format!("{} ", cell.state.symbol())),
            None => (Tone::Plain, "  ".to_owned()),
        }));

        let status = match cell.state {
            PhaseState::Done | PhaseState::Forced | PhaseState::Undone | PhaseState::Skipped => {
                format!(" {}", cell.state.label())
            }
            _ => format!(" {} {}", phase.label(), describe(cell)),
        };
        line.push((tone(cell), status));
        lines.push(line);
    }

    if !hidden.is_empty() {
        let states: Vec<_> = hidden.iter().map(|row| row.cell.state).collect();
        let groups: Vec<_> = states
            .chunk_by(PartialEq::eq)
            .map(|same| format!("{} {}", same.len(), same[0].label()))
            .collect();
        let text = format!(
            "{}: {}",
            count(hidden.len(), "more server"),
            groups.join(", ")
        );
        lines.push(vec![(Tone::Dim, text)]);
    }
    lines
}

/// Returns the first of the phases whose state has the highest priority.
fn current_phase<'a>(
    progress: &RunProgress,
    server: &'a ServerProgress,
) -> Option<CurrentPhase<'a>> {
    // `max_by_key` would return the last of several equal phases.
    let (phase, cell) = progress
        .phases
        .iter()
        .zip(&server.cells)
        .filter_map(|(phase, cell)| Some((*phase, (*cell)?)))
        .min_by_key(|(_, cell)| Reverse(cell.state.priority()))?;
    Some(CurrentPhase {
        server,
        phase,
        cell,
    })
}

/// Renders a row per server and a column per phase.
pub fn table(progress: &RunProgress) -> Vec<StyledLine> {
    let mut heading = vec![(Tone::Plain, "SERVER".to_owned())];
    for phase in &progress.phases {
        heading.push((Tone::Plain, phase.label().to_uppercase()));
    }

    let mut rows = vec![heading];
    for server in &progress.servers {
        let mut row = vec![(Tone::Plain, server.name.to_string())];
        row.extend(server.cells.iter().copied().map(table_cell));
        rows.push(row);
    }

    // Pad every column but the last. With the names, there is one more column than there are
    // phases.
    for column in 0..progress.phases.len() {
        let width = rows
            .iter()
            .map(|row| row[column].1.chars().count())
            .max()
            .unwrap_or(0);
        for row in &mut rows {
            row[column].1 = format!("{:width$}  ", row[column].1);
        }
    }
    rows
}

fn table_cell(cell: Option<PhaseCell>) -> (Tone, String) {
    match cell {
        None => (Tone::Plain, String::new()),
        Some(cell) if matches!(cell.state, PhaseState::Pending | PhaseState::Skipped) => {
            (tone(cell), cell.state.symbol().to_owned())
        }
        Some(cell) => (
            tone(cell),
            format!("{} {}", cell.state.symbol(), describe(cell)),
        ),
    }
}

fn name_width(progress: &RunProgress) -> usize {
    progress
        .servers
        .iter()
        .map(|server| server.name.as_str().len())
        .max()
        .unwrap_or(0)
}

fn tone(cell: PhaseCell) -> Tone {
    Tone::Health(cell.state.health())
}

/// Returns the duration of a phase that goes as planned, and otherwise its state.
fn describe(cell: PhaseCell) -> String {
    match (cell.state, cell.elapsed) {
        (PhaseState::Running | PhaseState::Done, Some(time)) => elapsed(time),
        (state, _) => state.label().to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn large_run_shows_failed_and_active_servers_and_counts_the_rest() {
        let server = |n: u8| {
            let state = match n {
                ..90 => PhaseState::Done,
                99 => PhaseState::Failed,
                _ => PhaseState::Running,
            };
            ServerProgress {
                name: format!("s{n}").parse().unwrap(),
                cells: vec![Some(PhaseCell {
                    state,
                    elapsed: None,
                })],
                step: None,
                error: None,
            }
        };
        let progress = RunProgress {
            phases: vec![Phase::Join],
            percent: 90,
            elapsed: jiff::SignedDuration::ZERO,
            servers: (0..100).map(server).collect(),
        };
        let text = |line: StyledLine| line.into_iter().map(|(_, text)| text).collect();
        let lines: Vec<String> = server_lines(&progress, 3).into_iter().map(text).collect();
        assert_eq!(
            lines,
            [
                "s99  ✕  join failed",
                "s90  ◐  join running",
                "98 more servers: 8 running, 90 done"
            ]
        );
    }
}
