//! Shows a preview at once, while the captain checks its workloads.

use std::io;

use pooldeck_state::store::{command::StaleFacts, snapshot::Snapshot};

use super::{
    CliContext, CliResult,
    style::{OutputStyle, StyledLine, Tone},
};

/// So few workloads are checked within about half a second, and one preview is clearer than two.
const MAX_QUICK_CHECKS: usize = 10;

/// Terminal sequences that cut off long lines, and wrap them again.
const DISABLE_WRAP: &str = "\x1b[?7l";
const ENABLE_WRAP: &str = "\x1b[?7h";

/// A preview that lacks some checks. It goes to stderr, so that stdout has only the complete one.
pub struct EarlyPreview {
    lines: Vec<StyledLine>,
    pending_checks: usize,
    style: OutputStyle,
}

impl EarlyPreview {
    /// Renders a preview if refreshing `stale` will take a while, and someone reads text.
    pub fn new(
        ctx: &CliContext<'_>,
        snapshot: &Snapshot,
        stale: &StaleFacts,
        render: impl FnOnce(OutputStyle) -> Option<Vec<StyledLine>>,
    ) -> Option<Self> {
        let pending_checks = pooldeck_client::count_pending_checks(snapshot, stale, ctx.now());
        if pending_checks <= MAX_QUICK_CHECKS || ctx.flags.json || ctx.global.read_only {
            return None;
        }

        let style = OutputStyle::detect(&io::stderr());
        Some(Self {
            lines: render(style)?,
            pending_checks,
            style,
        })
    }

    /// Shows `preview`, if there is one, while `complete` runs. A terminal then erases it.
    pub fn show_during<T>(
        preview: Option<Self>,
        ctx: &mut CliContext<'_>,
        complete: impl FnOnce(&mut CliContext<'_>) -> CliResult<T>,
    ) -> CliResult<T> {
        let Some(Self {
            mut lines,
            pending_checks,
            style,
        }) = preview
        else {
            return complete(ctx);
        };

        // A line that has scrolled off the screen cannot be erased.
        if let Some((_, rows)) = style.size {
            lines.truncate(rows.saturating_sub(2));
        }
        let notice = format!("checking {pending_checks} workloads; the complete preview follows");
        lines.push(vec![(Tone::Dim, notice)]);

        let text = ctx.paint(style, &lines);
        if style.size.is_none() {
            ctx.write_stderr(format!("{text}\n\n").as_bytes())?;
            return complete(ctx);
        }
        ctx.write_stderr(format!("{DISABLE_WRAP}{text}{ENABLE_WRAP}\n").as_bytes())?;

        // Other messages wait, or they would be erased in place of the preview.
        let mut messages = Vec::new();
        let result = complete(&mut ctx.buffered(&mut messages));
        let rows = text.lines().count();
        ctx.write_stderr(format!("\r\x1b[{rows}A\x1b[J").as_bytes())?;
        ctx.write_stderr(&messages)?;
        result
    }
}
