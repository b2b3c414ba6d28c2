//! The actions that collect a pool's logs and a support bundle.

use std::path::Path;

use super::{
    Effect,
    actions::Action,
    screens::dialog::{Dialog, Outcome},
    widgets::{choice::Choice, field::Field},
};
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

pub fn support_bundle() -> Action {
    const MASK: &str = "mask";
    let text = "Writes versions, settings, alerts, runs and logs to an archive in the current directory, for a bug report. Secrets are always masked.";
    let dialog = Dialog::new("Make a support bundle".to_owned(), text, |_, values| {
        let masks_names = values[0] == MASK;
        Ok(Outcome::Apply(Effect::SupportBundle { masks_names }))
    });
    let names = Field::choice("Names, addresses", "", Choice::one([MASK, "keep"]));
    Action::dialog(dialog.field(names.with_value(MASK)))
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
