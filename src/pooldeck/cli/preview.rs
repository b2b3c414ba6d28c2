//! Renders the review of a plan.

use pooldeck_planner::{
    ops::Plan,
    plan::{MemberChange, command::with_program},
};
use pooldeck_state::status::{
    Health,
    format::count,
    review::{Change, PlanReview},
    workloads::WorkloadTable,
};

use super::{
    CliContext,
    style::{OutputStyle, StyledLine, Tone},
};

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

fn body(
    ctx: &CliContext<'_>,
    plan: &Plan,
    review: &PlanReview,
    style: OutputStyle,
) -> Vec<StyledLine> {
    let (summary, mut lines) = (&plan.summary, Vec::new());
    let note = |text: &str| item(style, Tone::Dim, "", text);
    for risk in &review.risks {
        let symbol = match risk.health {
            Health::Down => "✕",
            other => other.symbol(),
        };
        lines.extend(item(style, Tone::Health(risk.health), symbol, &risk.text));
    }
    if let Some(reason) = &summary.cannot_shrink {
        lines.push(vec![(Tone::Plain, reason.to_string())]);
    }
    if let Some(near_match) = &summary.near_match
        && summary.after.covers(summary.desired)
    {
        lines.extend(note(&format!("With `--accept-less`, {}", near_match.text)));
    }
    if plan.is_empty() {
        return lines;
    }
    for (symbol, changes) in [("+", &summary.incoming), ("-", &summary.outgoing)] {
        for text in members(changes) {
            lines.extend(item(style, Tone::Plain, symbol, &text));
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
    for pair in review.checks.chunks(2) {
        let texts: Vec<_> = pair.iter().map(|it| format!("✓ {:34}", it.text)).collect();
        lines.push(vec![(
            Tone::Health(Health::Ok),
            texts.join(" ").trim_end().to_owned(),
        )]);
    }
    let phases: Vec<_> = review.phases.iter().map(|phase| phase.label()).collect();
    let time = review
        .estimate
        .map_or_else(String::new, |it| format!(" ({})", it.describe()));
    lines.extend(item(
        style,
        Tone::Plain,
        "",
        &format!("Steps{time}: {}", phases.join(" → ")),
    ));
    let details = review.details.iter().filter(|_| ctx.flags.verbose);
    lines.extend(
        review
            .rollback
            .iter()
            .chain(details)
            .flat_map(|text| note(text)),
    );

    lines
}

/// Renders every workload with a problem and, unless `verbose`, only the first few others.
pub fn workloads(table: &WorkloadTable, verbose: bool, style: OutputStyle) -> Vec<StyledLine> {
    const ROWS: usize = 8;
    let mut lines = Vec::from_iter(table.heading().map(|it| vec![(Tone::Dim, it)]));
    for (index, row) in table.rows.iter().enumerate() {
        if !verbose && index >= ROWS && row.health == Health::Ok {
            let rest = count(table.rows.len() - index, "more workload");
            lines.push(vec![(Tone::Dim, format!("✓ {rest} (list them with -v)"))]);
            break;
        }
        let mut prefix = table.prefix(row);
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
pub fn item(style: OutputStyle, tone: Tone, mut symbol: &str, text: &str) -> Vec<StyledLine> {
    let line = |text| vec![(tone, format!("{:2}{text}", std::mem::take(&mut symbol)))];
    style.wrap(text, 2).into_iter().map(line).collect()
}

/// Describes servers, grouping those with the same role, size and previous pool.
fn members(changes: &[MemberChange]) -> Vec<String> {
    let mut groups: Vec<(String, Vec<&str>)> = Vec::new();
    for it in changes {
        let cores = count(it.capacity.cores as usize, "core");
        let kind = format!(
            "{}, {cores}, {}{}{}",
            it.role,
            it.capacity.memory,
            it.capacity.gpu_suffix(),
            it.origin_suffix()
        );
        match groups.iter_mut().find(|(other, _)| *other == kind) {
            Some((_, names)) => names.push(it.server.as_str()),
            None => groups.push((kind, vec![it.server.as_str()])),
        }
    }
    groups
        .iter()
        .map(|(kind, names)| format!("{}  {kind}", names.join(" ")))
        .collect()
}

fn figures(review: &PlanReview) -> Vec<StyledLine> {
    let percent = |value: Option<u64>| value.map_or_else(|| "-".to_owned(), |it| format!("{it}%"));
    let requested = review
        .requested
        .into_iter()
        .flatten()
        .zip(["CPU requested", "Memory requested"]);
    let requested = requested.map(|((before, after), label)| Change {
        label,
        before: percent(before),
        after: percent(after),
        delta: String::new(),
    });
    let line = |Change {
                    label,
                    before,
                    after,
                    delta,
                }| {
        let remark = if review.temporary {
            "at worst, during the run".to_owned()
        } else {
            delta
        };
        let width = if remark.is_empty() { 0 } else { 11 };
        vec![
            (Tone::Plain, format!("  {label:16}{before:>6} → ")),
            (Tone::Bold, format!("{after:width$}")),
            (Tone::Dim, remark),
        ]
    };
    review
        .changes
        .iter()
        .cloned()
        .chain(requested)
        .map(line)
        .collect()
}
