//! The dialog that creates a key for a pool's first backup schedule.

use pooldeck_commands::Values;
use pooldeck_model::Pool;

use crate::{
    Effect,
    screens::dialog::{Dialog, Outcome},
    widgets::field::Field,
};

/// The ID of the field of `pool set` that takes public keys.
pub const FIELD: &str = "backup_recipient";

pub fn field_label() -> &'static str {
    crate::forms::wording::label("pool set", FIELD)
}

/// Returns the dialog if `values` start a backup schedule for `pool` without a key.
pub fn dialog_if_missing(pool: &Pool, values: &Values) -> Option<Dialog> {
    if pool.settings.backups.is_some()
        || !values.contains_key("backup_to")
        || values.contains_key(FIELD)
    {
        return None;
    }

    let default = format!("{}-backup.key", pool.name);
    let field = Field::text("File", &default);
    let text = "Backups are encrypted. This writes a new private key to a file, and enters its public key in the form. No backup can be restored without that file, so keep a copy on another host, but not with the backups.";

    let dialog = Dialog::new("Create a backup key".to_owned(), text, move |_, values| {
        let file = if values[0].is_empty() {
            &default
        } else {
            values[0]
        };
        Ok(Outcome::Apply(Effect::CreateBackupKey(file.into())))
    });
    Some(dialog.field(field))
}
