//! Rejects the fields of a request that only the captain may set.
//!
//! The CLI's parser and `/v1` cannot set them. The internal endpoints and the store take whole requests.

use pooldeck_model::{
    ArchiveSummary, Diagnostic, ErrorKind, host::vm::VmCommand, pool::target::ResizeCause,
};
use pooldeck_planner::ops::Request;

use crate::store::{
    command::{CommandKind, CommandResult},
    snapshot::Snapshot,
};

/// Fails if a client's command sets a field that is reserved for the captain.
pub(super) fn check_command(snapshot: &Snapshot, kind: &CommandKind) -> Result<(), Diagnostic> {
    match kind {
        CommandKind::Confirm(plan) => check_request(snapshot, &plan.request),
        // It would count the VM as one that automation has created.
        CommandKind::Vm(VmCommand::Create(request)) if request.pool.is_some() => {
            Err(reserved("pool"))
        }
        _ => Ok(()),
    }
}

/// Fails if a client's request sets a field that is reserved for the captain.
pub fn check_request(snapshot: &Snapshot, request: &Request) -> Result<(), Diagnostic> {
    match request {
        // Another cause would change the pool's members without its desired size.
        Request::Resize(resize) if resize.cause != ResizeCause::Operator => Err(reserved("cause")),
        Request::Restore(restore) => match &restore.archive {
            Some(archive) if !was_inspected(snapshot, archive) => {
                let message = "the captain has not verified this backup within the last hour";
                Err(Diagnostic::new(ErrorKind::FailedPrecondition, message)
                    .with_hint("preview the restore again"))
            }
            _ => Ok(()),
        },
        _ => Ok(()),
    }
}

/// Returns whether the captain has answered an inspection with this summary. The client only passes it back.
fn was_inspected(snapshot: &Snapshot, archive: &ArchiveSummary) -> bool {
    snapshot.commands.values().any(|command| {
        matches!(&command.result, Some(CommandResult::Inspected(request))
            if request.archive.as_deref() == Some(archive))
    })
}

fn reserved(field: &str) -> Diagnostic {
    Diagnostic::invalid_input(format!("only the captain may set `{field}`"), "omit it")
}
