//! The action that collects a pool's logs.

use std::path::Path;

use super::{actions::Action, screens::dialog::Dialog, widgets::field::Field};
use crate::{
    model::{
        PoolName,
        automation::parse_duration,
        logs::{LogManifest, LogRequest, MissingLog},
    },
    status::format,
    store::command::CommandKind,
};

pub fn action(pool: &PoolName) -> Action {
    let name = pool.clone();
    let text = "Writes the kubelet, containerd and control-plane logs and the events to an archive in the current directory. Changes nothing on the servers.";
    let dialog = Dialog::new(format!("Collect logs of {pool}"), text, move |_, values| {
        let request = LogRequest::new(name.clone(), parse_duration(values[0])?);
        request.validate()?;
        Ok(CommandKind::CollectLogs(request).into())
    });
    let since = Field::text("Since", "such as 30m").with_value("1h");
    Action::dialog(dialog.field(since.required(true).checked(parse_duration)))
}

/// Returns the notice for a saved archive.
pub fn describe(file: &Path, manifest: &LogManifest) -> String {
    let written = format!("Wrote {}: {}", file.display(), manifest.summary());
    let missing: Vec<_> = manifest.missing.iter().map(MissingLog::subject).collect();
    if missing.is_empty() {
        return format!("{written}.");
    }
    let missing = format::listed(&missing, missing.len(), 60);
    format!("{written} ({missing}). See manifest.json in the archive.")
}
