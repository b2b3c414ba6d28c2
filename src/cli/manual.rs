//! `pooldeck run manual`: prints the remaining steps of a run as shell commands. Needs no captain.

use super::{CliContext, CliExit, CliResult, follow, open};
use crate::{
    model::RunId,
    run::{PRUNED, manual::ManualProcedure},
    store::snapshot::Snapshot,
};

pub fn manual(ctx: &mut CliContext<'_>, id: RunId) -> CliResult {
    let opened = open::store(ctx)?;
    let (run, _) = follow::read(opened.store.as_ref(), id)?;
    let snapshot = Snapshot::read(opened.store.as_ref())?;
    let procedure = ManualProcedure::new(&run, &snapshot.fleet);
    if ctx.json() {
        ctx.print_json(&serde_json::json!(procedure))?;
        return Ok(CliExit::Success);
    }
    if run.is_pruned() {
        return ctx.print_all([format!("Run {id}: {}", procedure.title), PRUNED.to_owned()]);
    }
    ctx.print_all(procedure.checklist())
}
