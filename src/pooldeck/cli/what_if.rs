//! `pooldeck what-if`: predicts the effect of failed servers or zones on each pool.

use clap::{ArgGroup, Args};
use pooldeck_client::{MAX_FACTS_AGE, stale_for_failure};
use pooldeck_status::{
    Health,
    format::count,
    what_if::{Failure, SCOPE_WARNING, WhatIf, ZoneCapacity},
};

use super::{
    CliContext, CliExit, CliResult,
    early_preview::EarlyPreview,
    operation, preview, session,
    style::{OutputStyle, StyledLine, Tone},
    what_if_drain::{self, DrainArgs},
};
use crate::json::WhatIfJson;

#[derive(Debug, Args)]
#[command(group = ArgGroup::new("event").args(["zones", "servers", "remove", "reboot"]).required(true).multiple(true))]
pub struct WhatIfArgs {
    #[command(flatten)]
    failure: Failure,
    #[command(flatten)]
    drain: DrainArgs,
}

pub fn what_if(ctx: &mut CliContext<'_>, args: &WhatIfArgs) -> CliResult {
    match args.drain.target() {
        Some((node, purpose)) => what_if_drain::preview(ctx, &args.drain, node, purpose),
        None => predict_failure(ctx, &args.failure),
    }
}

fn predict_failure(ctx: &mut CliContext<'_>, failure: &Failure) -> CliResult {
    let mut status = session::status(ctx)?;
    let opened = session::open(ctx)?;

    let failed = failure.resolve(&status)?;
    let stale = stale_for_failure(&status.snapshot, &failed, MAX_FACTS_AGE, ctx.now());
    if status.is_captain_running(ctx.now()) {
        let early = EarlyPreview::new(ctx, &status.snapshot, &stale, |style| {
            let result = WhatIf::new(&status, failure, ctx.now()).ok()?;
            Some(lines(ctx, failure, &result, style))
        });
        if EarlyPreview::show_during(early, ctx, |ctx| operation::refresh(ctx, &opened, stale))? {
            status = opened.status()?;
        }
    }
    let result = WhatIf::new(&status, failure, ctx.now())?;

    if opened
        .rights(&status.snapshot)
        .is_some_and(|token| !token.pools.is_empty())
    {
        ctx.warn(SCOPE_WARNING)?;
    }

    if ctx.flags.json {
        let zones = ZoneCapacity::of(&status, status.servers.iter());
        return ctx.print_json(&WhatIfJson::new(result, zones));
    }

    let style = OutputStyle::detect(&std::io::stdout());
    ctx.print_styled(&lines(ctx, failure, &result, style))?;
    Ok(CliExit::Success)
}

fn lines(
    ctx: &CliContext<'_>,
    failure: &Failure,
    result: &WhatIf,
    style: OutputStyle,
) -> Vec<StyledLine> {
    let servers = count(result.failed.len(), "server");
    let mut lines = vec![vec![
        (Tone::Bold, format!("If {}", failure.describe())),
        (Tone::Dim, format!("  {servers}; nothing was changed")),
    ]];
    lines.extend(finding_lines(result.findings(), style));

    for pool in &result.pools {
        lines.extend([Vec::new(), vec![(Tone::Bold, pool.title())]]);
        lines.extend(finding_lines(pool.findings(), style));
        lines.extend(preview::workloads(
            &pool.workloads(),
            ctx.flags.verbose,
            style,
        ));
    }
    lines
}

fn finding_lines(findings: Vec<(Health, String)>, style: OutputStyle) -> Vec<StyledLine> {
    findings
        .into_iter()
        .flat_map(|(health, text)| preview::item(style, Tone::Health(health), health.mark(), &text))
        .collect()
}
