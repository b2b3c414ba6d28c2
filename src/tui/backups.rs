//! Menu actions that back up a pool, schedule its backups and restore it.

use super::{
    actions::Action,
    screens::{
        dialog::{Dialog, Outcome},
        review::Review,
    },
};
use crate::{
    model::{
        BackupSettings, BackupTarget, Diagnostic, Pool, Recipient, Role, automation::parse_duration,
    },
    ops::{Backup, Restore},
    store::{
        command::{BackupQuery, CommandKind},
        metadata::MetadataUpdate,
    },
};

const DESTINATION: &str = "/directory or s3://bucket/prefix";

pub fn actions(pool: &Pool) -> [Action; 4] {
    [
        back_up(pool),
        schedule(pool),
        restore(pool, true),
        restore(pool, false),
    ]
}

fn back_up(pool: &Pool) -> Action {
    let label = format!("Back up {}", pool.name);
    let request = Backup {
        pool: pool.name.clone(),
        to: None,
        recipients: Vec::new(),
    };
    if pool.backups.is_some() {
        return Action::new(label, Review::new(request));
    }
    let text = "The backup is encrypted to an age public key. Leave both fields empty to keep it unencrypted on a control plane.";
    let dialog = Dialog::new(label, text, move |_, values| {
        let to = (!values[0].is_empty()).then(|| values[0].parse());
        let request = Backup {
            to: to.transpose()?,
            recipients: recipients(values[1])?,
            ..request.clone()
        };
        Ok(Outcome::Review(Box::new(request.into())))
    });
    Action::dialog(
        dialog
            .field("Destination", DESTINATION)
            .field("Recipients", "age1..."),
    )
}

fn schedule(pool: &Pool) -> Action {
    let (name, current) = (pool.name.clone(), pool.backups.as_ref());
    let text = "The captain stores encrypted backups and deletes the oldest ones. An empty destination turns this off.";
    let title = format!("Schedule backups of {name}");
    let dialog = Dialog::new(title, text, move |_, values| {
        let settings = (!values[0].is_empty()).then(|| settings(values));
        let update = MetadataUpdate::Backups {
            pool: name.clone(),
            settings: settings.transpose()?,
        };
        Ok(CommandKind::UpdateMetadata(update).into())
    });
    let keys = current.iter().flat_map(|it| &it.target.recipients);
    let every = current.map_or(BackupSettings::DEFAULT_INTERVAL, |it| it.every);
    let keep = current.map_or(BackupSettings::DEFAULT_KEEP, |it| it.keep);
    Action::dialog(
        dialog
            .field("Destination", DESTINATION)
            .value(current.map_or_else(String::new, |it| it.target.destination.to_string()))
            .field("Recipients", "age1...")
            .value(keys.map(ToString::to_string).collect::<Vec<_>>().join(" "))
            .field("Every", "such as 6h")
            .value(format!("{every:#}"))
            .field("Keep", "number of backups")
            .value(keep.to_string()),
    )
}

fn restore(pool: &Pool, verify_only: bool) -> Action {
    let name = pool.name.clone();
    let title = if verify_only {
        format!("Test a backup of {name}")
    } else {
        format!("Restore {name}")
    };
    let text = "The captain reads and verifies the backup, and you then review the plan. A directory or prefix means its newest backup.";
    let dialog = Dialog::new(title, text, move |_, values| {
        let request = Restore {
            pool: name.clone(),
            from: values[0].parse()?,
            identity: std::path::absolute(values[1]).ok(),
            verify_only,
            control_planes: None,
            control_plane_servers: Vec::new(),
            archive: None,
        };
        Ok(CommandKind::ReadBackups(BackupQuery::Inspect(Box::new(request))).into())
    });
    let configured = pool
        .backups
        .as_ref()
        .map(|it| it.target.destination.to_string());
    let mut control_planes = pool.with_role(Role::ControlPlane);
    let local = control_planes
        .next()
        .map(|(name, _)| format!("server:{name}"));
    Action::dialog(
        dialog
            .field("Backup", DESTINATION)
            .value(configured.or(local).unwrap_or_default())
            .field("Key file", "age private key, if it is encrypted"),
    )
}

fn settings(values: &[&str]) -> Result<BackupSettings, Diagnostic> {
    let settings = BackupSettings {
        target: BackupTarget {
            destination: values[0].parse()?,
            recipients: recipients(values[1])?,
        },
        every: parse_duration(values[2])?,
        keep: values[3]
            .parse()
            .map_err(|_| Diagnostic::invalid_input("expected a whole number", "type 1 or more"))?,
    };
    settings.validate().map(|()| settings)
}

fn recipients(text: &str) -> Result<Vec<Recipient>, Diagnostic> {
    text.split_whitespace().map(str::parse).collect()
}
