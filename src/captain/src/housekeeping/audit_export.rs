//! Copies each audit entry to a file or the journal before it can be pruned, as one line of JSON.
//!
//! The position is part of the heartbeat, so a crash can repeat entries but not lose any.

use std::{
    fs::OpenOptions,
    io::{self, Write},
    os::unix::fs::OpenOptionsExt,
    path::Path,
};

use pooldeck_model::RunId;
use pooldeck_state::store::{
    Revision,
    audit::{AUDIT_PREFIX, AuditEntry},
    command::CommandResult,
    heartbeat::AuditExportStatus,
    snapshot::Snapshot,
};
use serde_json::json;

use crate::options::{AuditSink, CaptainOptions};

/// How far the export has come.
pub struct AuditExport {
    /// `None` unless the export is configured.
    pub status: Option<AuditExportStatus>,
}

impl AuditExport {
    /// Continues where the previous captain stopped.
    pub fn resume(snapshot: &Snapshot) -> Self {
        let status = snapshot
            .captain
            .as_ref()
            .and_then(|captain| captain.audit_export.clone());
        Self { status }
    }

    /// Writes the entries that were committed since the last successful call.
    pub fn tick(&mut self, snapshot: &Snapshot, options: &CaptainOptions) {
        let Some(sink) = &options.audit_log else {
            self.status = None;
            return;
        };
        let status = self.status.get_or_insert_default();
        if status.revision == snapshot.revision {
            return;
        }

        let lines = lines_after(snapshot, status.revision);
        status.error = match sink {
            _ if lines.is_empty() => None,
            AuditSink::Journal => {
                // This bypasses `tracing`, so that no filter can drop an entry or change its format.
                for line in &lines {
                    drop(writeln!(std::io::stderr(), "audit: {line}"));
                }
                None
            }
            AuditSink::File(path) => append(path, &lines)
                .err()
                .map(|error| format!("{}: {error}", path.display())),
        };

        // After a failure the position stays, so the next call repeats these entries.
        if status.error.is_none() {
            status.revision = snapshot.revision;
        }
    }
}

/// Returns the audit entries and the commands for runs that were committed after `revision`, oldest first.
fn lines_after(snapshot: &Snapshot, revision: Revision) -> Vec<String> {
    let mut lines = Vec::new();
    for (name, entry) in &snapshot.audit_log {
        let key = format!("{AUDIT_PREFIX}{name}");
        if let Some(&committed) = snapshot.revisions.get(&key)
            && committed > revision
        {
            lines.push((committed, json_line(&key, entry, None)));
        }
    }

    // A command for a run has no audit entry in the store, because the run's journal records it.
    for (key, command) in &snapshot.commands {
        if let Some(&committed) = snapshot.revisions.get(key)
            && committed > revision
            && let Some(CommandResult::Run(run)) = &command.result
            && let Some(action) = command.kind.describe()
        {
            let entry = AuditEntry::new(&command.by, command.at, action, None)
                .about_command(&command.kind, snapshot);
            lines.push((committed, json_line(key, &entry, Some(*run))));
        }
    }

    lines.sort_by_key(|(committed, _)| *committed);
    lines.into_iter().map(|(_, line)| line).collect()
}

fn json_line(id: &str, entry: &AuditEntry, run: Option<RunId>) -> String {
    let AuditEntry {
        by,
        at,
        action,
        rejection,
        pool,
        server,
        ..
    } = entry;

    let line = json!({
        "id": id,
        "at": at,
        "by": by.to_string(),
        "action": action,
        "rejection": rejection,
        "pool": pool,
        "server": server,
        "run": run,
    });
    line.to_string()
}

/// Appends lines to a file and syncs it. It opens the file each time, so logrotate needs no signal.
fn append(path: &Path, lines: &[String]) -> io::Result<()> {
    let mut file = OpenOptions::new()
        .append(true)
        .create(true)
        .mode(0o600)
        .open(path)?;
    file.write_all((lines.join("\n") + "\n").as_bytes())?;
    file.sync_data()
}
