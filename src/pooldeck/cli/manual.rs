//! `pooldeck run manual`: lists or exports the remaining steps of a run. Needs no captain.

use pooldeck_model::RunId;
use pooldeck_state::run::{PRUNED, manual::ManualProcedure};

use super::{CliContext, CliExit, CliResult, session};

pub fn manual(ctx: &mut CliContext<'_>, id: RunId, script: bool) -> CliResult {
    let opened = session::open(ctx)?;
    let (run, _) = pooldeck_client::read_run(opened.store.as_ref(), id)?;
    let snapshot = opened.snapshot()?;
    let procedure = ManualProcedure::new(&run, &snapshot.fleet);

    if script {
        // `print` would rewrite commands and control characters inside the scripts.
        ctx.write_stdout(procedure.script().as_bytes())?;
        return Ok(CliExit::Success);
    }
    if ctx.flags.json {
        return ctx.print_json(&procedure);
    }
    if run.is_pruned() {
        return ctx.print_all([format!("Run {id}: {}", procedure.title), PRUNED.to_owned()]);
    }
    ctx.print_all(procedure.checklist())
}
