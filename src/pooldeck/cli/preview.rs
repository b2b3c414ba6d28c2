//! Renders the review of a plan.

use pooldeck_model::Capacity;
use pooldeck_planner::{
    ops::{Plan, Request},
    plan::command::with_program,
};
use pooldeck_status::{
    Health,
    format::count,
    review::{Change, Finding, MemberGroup, PlanReview},
    workloads::WorkloadTable,
};

use super::{
    CliContext,
    style::{OutputStyle, StyledLine, Tone},
    table::or_dash,
};

/// Without `--verbose`, workloads that have no problem are listed only up to this row.
const MAX_WORKLOAD_ROWS: usize = 8;

/// The columns for the symbol in front of an item.
const SYMBOL_WIDTH: usize = 2;

/// The columns for a figure's new value, if a remark follows it.
const VALUE_WIDTH: usize = 11;

/// Renders the preview, risks first. `--verbose` adds the details.
pub fn lines(
    ctx: &CliContext<'_>,
    plan: &Plan,
    review: &PlanReview,
    style: OutputStyle,
) -> Vec<StyledLine> {
    let mut lines = plan_lines(ctx, plan, review, style);
    if !plan.is_empty() && (ctx.flags.plan_only || ctx.flags.verbose) {
        let command = with_program(&ctx.global.program(), &plan.command_line());
        lines.push(vec![
            (Tone::Bold, "To apply: ".to_owned()),
            (Tone::Plain, command),
        ]);
    }
    lines
}

/// Like [`lines`], without the command that applies the plan.
pub fn plan_lines(
    ctx: &CliContext<'_>,
    plan: &Plan,
    review: &PlanReview,
    style: OutputStyle,
) -> Vec<StyledLine> {
    let mut lines = vec![vec![
        (Tone::Bold, plan.summary.title.clone()),
        (
            Tone::Dim,
            format!("  fleet {}, plan {}", plan.summary.fleet, plan.id.short()),
        ),
    ]];
    lines.extend(body(ctx, plan, review, style));

    for (next, review) in review.following(plan) {
        lines.push(vec![(Tone::Bold, next.summary.title.clone())]);
        lines.extend(body(ctx, next, review, style));
    }
    lines
}

/// Renders everything below a plan's title: risks, changes, affected workloads, checks and steps.
fn body(
    ctx: &CliContext<'_>,
    plan: &Plan,
    review: &PlanReview,
    style: OutputStyle,
) -> Vec<StyledLine> {
    let summary = &plan.summary;
    let mut lines = Vec::new();
    let note = |text: &str| item(style, Tone::Dim, "", text);

    // These are shown even for an empty plan, because they may explain why it is empty.
    lines.extend(risks(&review.risks, style));
    if let Some(reason) = &summary.cannot_shrink {
        lines.push(vec![(Tone::Plain, reason.to_string())]);
    }
    if let Some(near_match) = &summary.near_match
        && !plan.falls_short()
    {
        lines.extend(note(&format!("With `--accept-less`, {}", near_match.text)));
    }
    if plan.is_empty() {
        if matches!(plan.request, Request::Resize(_)) {
            lines.extend(summary.effects.iter().flat_map(|effect| note(effect)));
        }
        return lines;
    }

    for (symbol, changes) in [("+", &summary.incoming), ("-", &summary.outgoing)] {
        for group in MemberGroup::all(changes, size) {
            lines.extend(item(style, Tone::Plain, symbol, &group.to_string()));
        }
    }
    for effect in &review.effects {
        lines.extend(item(style, Tone::Plain, "", effect));
    }
    lines.extend(figures(review));

    lines.extend(workloads(&review.workloads, ctx.flags.verbose, style));
    if let Some(server) = &summary.pods.safer_removal {
        lines.extend(note(&format!(
            "Removing {server} instead would harm no pod"
        )));
    }
    if let Some(size) = &summary.pods.certain_size {
        lines.extend(note(&format!("{}: `{}`", size.describe(), size.request)));
    }

    // The checks are laid out in two columns.
    for pair in review.checks.chunks(2) {
        let texts: Vec<_> = pair
            .iter()
            .map(|check| format!("✓ {:34}", check.text))
            .collect();
        lines.push(vec![(
            Tone::Health(Health::Ok),
            texts.join(" ").trim_end().to_owned(),
        )]);
    }

    let phases: Vec<_> = review.phases.iter().map(|phase| phase.label()).collect();
    let time = review.estimate.map_or_else(String::new, |estimate| {
        format!(" ({})", estimate.describe())
    });
    lines.extend(item(
        style,
        Tone::Plain,
        "",
        &format!("Steps{time}: {}", phases.join(" → ")),
    ));

    for text in &review.rollback {
        lines.extend(note(text));
    }
    if ctx.flags.verbose {
        for text in &review.details {
            lines.extend(note(text));
        }
    }

    lines
}

/// Renders each risk beside its symbol.
pub fn risks(risks: &[Finding], style: OutputStyle) -> Vec<StyledLine> {
    let mut lines = Vec::new();
    for risk in risks {
        let symbol = match risk.health {
            Health::Down => "✕",
            other => other.symbol(),
        };
        lines.extend(item(style, Tone::Health(risk.health), symbol, &risk.text));
    }
    lines
}

/// Renders every workload with a problem and, unless `verbose`, only the first few others.
pub fn workloads(table: &WorkloadTable, verbose: bool, style: OutputStyle) -> Vec<StyledLine> {
    let columns = style.size.map_or(usize::MAX, |(columns, _)| columns);
    let mut lines = Vec::from_iter(
        table
            .heading(columns)
            .map(|heading| vec![(Tone::Dim, heading)]),
    );
    for (index, row) in table.rows.iter().enumerate() {
        let is_last = index + 1 == table.rows.len();
        if !verbose && index >= MAX_WORKLOAD_ROWS && !is_last && row.mark == Health::Ok.mark() {
            let rest = count(table.rows.len() - index, "more workload");
            lines.push(vec![(Tone::Dim, format!("✓ {rest} (list them with -v)"))]);
            break;
        }

        // Only the first line has the prefix. The others are indented by its width.
        let mut prefix = table.prefix(row, columns);
        let width = prefix.chars().count();
        for text in style.wrap(&row.result, width) {
            let prefix = format!("{:width$}", std::mem::take(&mut prefix));
            lines.push(vec![
                (Tone::Health(row.health), prefix),
                (Tone::Plain, text),
            ]);
        }
    }
    lines
}

/// Wraps `text` beside a symbol.
pub fn item(style: OutputStyle, tone: Tone, symbol: &str, text: &str) -> Vec<StyledLine> {
    let mut lines = Vec::new();
    for line in style.wrap(text, SYMBOL_WIDTH) {
        let prefix = if lines.is_empty() { symbol } else { "" };
        lines.push(vec![(tone, format!("{prefix:SYMBOL_WIDTH$}{line}"))]);
    }
    lines
}

/// Formats a server's size: `16 cores, 62.7 GiB`.
fn size(capacity: Capacity) -> String {
    format!(
        "{}, {}{}",
        capacity.cpus(),
        capacity.memory,
        capacity.gpu_suffix()
    )
}

/// Renders the pool's figures before and after the plan, including the share that pods request.
fn figures(review: &PlanReview) -> Vec<StyledLine> {
    let mut changes = review.changes.clone();
    if let Some(requested) = review.requested {
        let percent = |value: Option<u64>| or_dash(value.map(|value| format!("{value}%")));
        for (label, share) in requested.labeled() {
            changes.push(Change {
                label,
                before: percent(share.before),
                after: percent(share.after),
                delta: String::new(),
            });
        }
    }

    changes
        .into_iter()
        .map(|change| figure_line(review, change))
        .collect()
}

fn figure_line(review: &PlanReview, change: Change) -> StyledLine {
    let Change {
        label,
        before,
        after,
        delta,
    } = change;
    let remark = if review.temporary {
        "at worst, during the run".to_owned()
    } else {
        delta
    };

    let width = if remark.is_empty() { 0 } else { VALUE_WIDTH };
    vec![
        (Tone::Plain, format!("  {label:16}{before:>6} → ")),
        (Tone::Bold, format!("{after:width$}")),
        (Tone::Dim, remark),
    ]
}

#[cfg(test)]
mod tests {
    use pooldeck_planner::plan::pods::WorkloadImpact;

    use super::*;

    #[test]
    fn likely_workloads_are_not_summarized_under_a_check_mark() {
        let likely = WorkloadImpact {
            pods: 1,
            uncertain: 1,
            likely: 1,
            unaffected: 1,
            ..WorkloadImpact::default()
        };
        let table = WorkloadTable::after_failure(&vec![likely; MAX_WORKLOAD_ROWS + 1], true);

        let lines = workloads(&table, false, OutputStyle::detect(&std::io::stdout()));
        let marked = lines.iter().filter(|line| line[0].1.starts_with('~'));
        assert_eq!(marked.count(), MAX_WORKLOAD_ROWS + 1);
    }
}
