//! Limits on the files that the captain reads as secrets, and on the keys that it encrypts backups to.
//!
//! The store and `notifications.yaml` name both, and a group of operators can write to them. The limits
//! come from the captain's environment, which only root sets for the service.

use std::{
    env,
    ffi::{OsStr, OsString},
    path::{Path, PathBuf},
};

use pooldeck_model::{Diagnostic, ErrorKind, Recipient, auth::credentials::PasswordSource};

/// Files and directories, separated by `:`.
const SECRET_PATHS: &str = "POOLDECK_SECRET_PATHS";

/// Like [`SECRET_PATHS`], for notifications, and with the names of environment variables.
const NOTIFICATION_SECRETS: &str = "POOLDECK_NOTIFICATION_SECRETS";

/// age public keys, separated by commas or spaces.
const BACKUP_RECIPIENTS: &str = "POOLDECK_BACKUP_RECIPIENTS";

/// Returns the path from which to read the secret file `path`.
///
/// # Errors
/// If `POOLDECK_SECRET_PATHS` is set, and the file is not in one of them once links are resolved.
pub fn secret_file(path: &Path) -> Result<PathBuf, Diagnostic> {
    resolve(SECRET_PATHS, env::var_os(SECRET_PATHS), path)
}

/// Returns the source from which to read a notification's secret. It is sent to a URL that the same
/// file chooses, so it must not be one of the captain's other secrets.
///
/// # Errors
/// If `POOLDECK_NOTIFICATION_SECRETS` is set and does not cover it.
pub fn notification_secret(source: PasswordSource) -> Result<PasswordSource, Diagnostic> {
    check_notification_secret(env::var_os(NOTIFICATION_SECRETS), source)
}

fn check_notification_secret(
    allowed: Option<OsString>,
    source: PasswordSource,
) -> Result<PasswordSource, Diagnostic> {
    match source {
        PasswordSource::File(path) => {
            resolve(NOTIFICATION_SECRETS, allowed, &path).map(PasswordSource::File)
        }
        PasswordSource::Env(name) if allowed.is_some_and(|list| excludes(&list, &name)) => {
            let message = format!("notifications may not read the variable {name}");
            Err(
                Diagnostic::new(ErrorKind::PermissionDenied, message).with_hint(format!(
                    "add it to {NOTIFICATION_SECRETS} in /etc/default/pooldeck"
                )),
            )
        }
        variable @ PasswordSource::Env(_) => Ok(variable),
    }
}

/// Returns whether `list` forbids the variable `name`. An empty list allows everything.
fn excludes(list: &OsStr, name: &str) -> bool {
    !list.is_empty() && env::split_paths(list).all(|entry| entry.as_os_str() != name)
}

/// Checks that `path` is below one of the `allowed` paths, if any are set, and returns the path to
/// read. `setting` names the variable in the hint.
fn resolve(setting: &str, allowed: Option<OsString>, path: &Path) -> Result<PathBuf, Diagnostic> {
    let Some(allowed) = allowed.filter(|paths| !paths.is_empty()) else {
        return Ok(path.to_owned());
    };

    // Compare canonical paths, so that neither `..` nor a symlink leads out of an allowed
    // directory.
    let mut roots = env::split_paths(&allowed)
        .filter(|root| root.is_absolute())
        .filter_map(|root| root.canonicalize().ok());
    if let Ok(file) = path.canonicalize()
        && roots.any(|root| file.starts_with(root))
    {
        return Ok(file);
    }

    let message = format!("{} is not a file in {}", path.display(), allowed.display());
    let hint = format!("put it there, or extend {setting} in /etc/default/pooldeck");
    Err(Diagnostic::new(ErrorKind::PermissionDenied, message).with_hint(hint))
}

/// Fails if `POOLDECK_BACKUP_RECIPIENTS` is set and omits one of `recipients`.
pub fn require_recipients(recipients: &[Recipient]) -> Result<(), Diagnostic> {
    check_recipients(&env::var(BACKUP_RECIPIENTS).unwrap_or_default(), recipients)
}

fn check_recipients(allowed: &str, recipients: &[Recipient]) -> Result<(), Diagnostic> {
    if allowed.is_empty() {
        return Ok(());
    }

    for key in recipients.iter().map(Recipient::to_string) {
        let is_listed = allowed
            .split([',', ' '])
            .any(|listed| listed.eq_ignore_ascii_case(&key));
        if !is_listed {
            let message = format!("the captain may not encrypt backups to {key}");
            let hint = format!("add the key to {BACKUP_RECIPIENTS} in /etc/default/pooldeck");
            return Err(Diagnostic::new(ErrorKind::PermissionDenied, message).with_hint(hint));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::{fs, os::unix::fs::symlink};

    use super::*;

    #[test]
    fn secret_outside_the_allowed_paths_is_refused() {
        let home = tempfile::tempdir().unwrap();
        let path = |name: &str| home.path().join(name);
        fs::create_dir(path("etc")).unwrap();
        for file in ["etc/password", "etc-key"] {
            fs::write(path(file), "secret").unwrap();
        }
        symlink(path("etc-key"), path("etc/link")).unwrap();
        let is_allowed = |file| resolve("", Some(path("etc").into()), &path(file)).is_ok();
        assert!(is_allowed("etc/password"));
        assert!(
            !["etc-key", "etc/link", "etc/../etc-key"]
                .into_iter()
                .any(is_allowed)
        );
        assert!(resolve("", None, &path("etc-key")).is_ok());
    }

    #[test]
    fn notifications_read_only_their_own_secrets() {
        let allowed = || Some("/nonexistent:SMTP_PASSWORD".into());
        let is_allowed = |source| check_notification_secret(allowed(), source).is_ok();
        assert!(is_allowed(PasswordSource::Env("SMTP_PASSWORD".into())));
        assert!(!is_allowed(PasswordSource::Env("SUDO_PASSWORD".into())));
        assert!(!is_allowed(PasswordSource::File("/etc/passwd".into())));
    }

    #[test]
    fn unlisted_recipient_is_refused() {
        const KEY: &str = "age1ql3z7hjy54pw3hyww5ayyfg7zqgvc7w3j2elw8zmrj2kg5sfn9aqmcac8p";
        let check = |allowed: &str| check_recipients(allowed, &[KEY.parse().unwrap()]).is_ok();
        assert!(check("") && check(&format!("age1other, {KEY}")) && !check("age1other"));
    }
}
