//! `pooldeck what-if`: predicts the effect of failed servers or zones on each pool.

use pooldeck_state::status::{
    Health,
    format::count,
    what_if::{Failure, SCOPE_WARNING, WhatIf, ZoneCapacity},
};

use super::{
    CliContext, CliExit, CliResult, preview, session,
    style::{OutputStyle, Tone},
};
use crate::json::WhatIfJson;

pub fn what_if(ctx: &mut CliContext<'_>, failure: &Failure) -> CliResult {
    let status = session::status(ctx)?;
    let result = WhatIf::new(&status, failure, ctx.now())?;
    let opened = session::open(ctx)?;
    if opened
        .rights(&status.snapshot)
        .is_some_and(|it| !it.pools.is_empty())
    {
        ctx.warn(SCOPE_WARNING)?;
    }
    if ctx.flags.json {
        let zones = ZoneCapacity::of(&status, status.servers.iter());
        return ctx.print_json(&WhatIfJson::new(result, zones));
    }
    let style = OutputStyle::detect(&std::io::stdout());
    let finding = |(health, text): (Health, String)| {
        preview::item(style, Tone::Health(health), health.mark(), &text)
    };
    let servers = count(result.failed.len(), "server");
    let mut lines = vec![vec![
        (Tone::Bold, format!("If {}", failure.describe())),
        (Tone::Dim, format!("  {servers}; nothing was changed")),
    ]];
    lines.extend(result.findings().into_iter().flat_map(finding));
    for pool in &result.pools {
        lines.extend([Vec::new(), vec![(Tone::Bold, pool.title())]]);
        lines.extend(pool.findings().into_iter().flat_map(finding));
        lines.extend(preview::workloads(
            &pool.workloads(),
            ctx.flags.verbose,
            style,
        ));
    }
    ctx.print_styled(&lines)?;
    Ok(CliExit::Success)
}
