//! Rejects the fields of a request that only the captain may set.
//!
//! The CLI's parser and `/v1` cannot set them. The internal endpoints and the store take whole requests.

use jiff::Timestamp;
use pooldeck_model::{
    ArchiveSummary, Diagnostic, ErrorKind, host::vm::VmCommand, pool::target::ResizeCause,
};
use pooldeck_planner::ops::Request;
use pooldeck_state::store::{
    command::{CommandKind, CommandResult},
    metadata::{AlertId, MetadataUpdate, Severity},
    snapshot::Snapshot,
};
use pooldeck_status::{Alert, FleetStatus};

/// Fails if a client's command sets a field that is reserved for the captain.
pub(super) fn check_command(
    snapshot: &Snapshot,
    kind: &CommandKind,
    now: Timestamp,
) -> Result<(), Diagnostic> {
    match kind {
        CommandKind::Confirm(plan) => check_request(snapshot, &plan.request),
        // It would count the VM as one that automation has created.
        CommandKind::Vm(VmCommand::Create(request)) if request.pool.is_some() => {
            Err(reserved("pool"))
        }
        CommandKind::UpdateMetadata(MetadataUpdate::Acknowledge {
            alert,
            severity: Severity::Critical,
            ..
        }) => require_critical(snapshot, alert, now),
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

/// Fails unless the alert is critical now. Otherwise, a client could silence it before it becomes critical.
fn require_critical(snapshot: &Snapshot, id: &AlertId, now: Timestamp) -> Result<(), Diagnostic> {
    let status = FleetStatus::new(snapshot.clone(), now);
    if status.alert(id).map(Alert::severity) == Some(Severity::Critical) {
        return Ok(());
    }

    let message = format!("`{id}` is not critical now");
    Err(Diagnostic::new(ErrorKind::Conflict, message).with_hint("acknowledge it again"))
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
