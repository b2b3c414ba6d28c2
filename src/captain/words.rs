
use jiff::Timestamp;

use crate::store::{
    note::MetadataUpdate,
    record::{CommandResult, Command, CommandKind},
    said::AuditEntry,
};

/// Returns the audit entry for a command. Probes and commands journaled by a run have none.
pub fn audit_entry(command: &Command, result: &CommandResult) -> Option<AuditEntry> {
    let rejection = match result {
        CommandResult::Run(_) => return None,
        CommandResult::Done(_) => None,
        CommandResult::Rejected(reason) => Some(reason.as_str()),
    };
    Some(AuditEntry::new(&command.by, command.at, describe_command(&command.kind)?, rejection))
}

fn describe_command(kind: &CommandKind) -> Option<String> {
    let until = |at: &Timestamp| at.strftime("%-d %b %H:%M UTC").to_string();
    Some(match kind {
        CommandKind::Check(_) => return None,
        CommandKind::Confirm { plan, .. } => plan.summary.title.clone(),
        CommandKind::Pause(run) => format!("pause run {run}"),
        CommandKind::Resume(run) => format!("resume run {run}"),
        CommandKind::Cancel(run) => format!("cancel run {run}"),
        CommandKind::Rollback(run) => format!("roll run {run} back"),
        CommandKind::Decide(decision) => format!("answer run {} about {}", decision.run, decision.server),
        CommandKind::Trust(server) => format!("trust the host key of {server}"),
        CommandKind::Forget(server) => format!("forget the machine behind {server}"),
        CommandKind::Protect { pool, on: true, .. } => format!("protect {pool}"),
        CommandKind::Protect { pool, .. } => format!("take the protection of {pool} away"),
        CommandKind::UpdateMetadata(MetadataUpdate::Acknowledge {
            problem,
            until: at,
            reason,
            ..
        }) => format!("acknowledge {problem} until {}: {reason}", until(at)),
        CommandKind::UpdateMetadata(MetadataUpdate::Unacknowledge(problem)) => {
            format!("take the acknowledgement of {problem} back")
        }
        CommandKind::UpdateMetadata(MetadataUpdate::Maintain {
            server,
            until: at,
            reason,
        }) => format!("put {server} into maintenance until {}: {reason}", until(at)),
        CommandKind::UpdateMetadata(MetadataUpdate::EndMaintenance(server)) => format!("end the maintenance of {server}"),
    })
}
