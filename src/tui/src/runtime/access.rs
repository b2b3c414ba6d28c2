//! Issues and revokes access by running `pooldeck pool`. A token goes straight to its file.

use std::{
    ffi::OsString,
    fs::{self, OpenOptions},
    os::unix::fs::OpenOptionsExt,
    path::Path,
    process::{Command, Stdio},
};

use pooldeck_model::{Diagnostic, ErrorKind, PoolName, auth::access::AccessRequest, shell};

/// Writes a kubeconfig, or the operator's own if there is no `request`, to a new file with mode
/// 0600. Returns a message for the operator.
///
/// `command` holds the program and arguments of `pooldeck pool`, to which this appends `kubeconfig`.
/// A leading `~/` in `path` expands to the home directory.
pub fn issue(
    command: &[OsString],
    pool: &PoolName,
    request: Option<&AccessRequest>,
    path: &Path,
) -> Result<String, Diagnostic> {
    let path = &expand_home(path);
    let file = OpenOptions::new()
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(path)
        .map_err(|error| {
            Diagnostic::new(
                ErrorKind::Io,
                format!("failed to create {}", path.display()),
            )
            .with_cause(error)
            .with_hint("go back and choose another file")
        })?;

    // Remove the file on failure, because it would block a retry with the same path.
    let flags = request.map(AccessRequest::arguments).unwrap_or_default();
    let notes = run(command, "kubeconfig", pool, &flags, file.into())
        .inspect_err(|_| drop(fs::remove_file(path)))?;
    Ok(format!("Wrote {}.\n{notes}", path.display()))
}

/// Replaces a leading `~/` with the home directory.
pub fn expand_home(path: &Path) -> std::path::PathBuf {
    if let Ok(relative) = path.strip_prefix("~")
        && let Some(home) = std::env::home_dir()
    {
        return home.join(relative);
    }
    path.to_owned()
}

/// Revokes the grants of a user, or one grant, and returns a message for the operator.
pub fn revoke(command: &[OsString], pool: &PoolName, subject: &str) -> Result<String, Diagnostic> {
    run(
        command,
        "revoke-grant",
        pool,
        &["--".to_owned(), subject.to_owned()],
        Stdio::null(),
    )?;
    Ok(format!("Revoked the access of {subject} to {pool}."))
}

/// Runs a subcommand of `command` on `pool`, and returns what it printed to stderr.
fn run(
    command: &[OsString],
    subcommand: &str,
    pool: &PoolName,
    flags: &[String],
    stdout: Stdio,
) -> Result<String, Diagnostic> {
    let failed = || {
        Diagnostic::new(
            ErrorKind::Io,
            format!("{} failed", shell!("pool {}", subcommand)),
        )
    };
    let (program, args) = command.split_first().ok_or_else(failed)?;

    let output = Command::new(program)
        .args(args)
        .args([subcommand, pool.as_str()])
        .args(flags)
        .stdout(stdout)
        .output()
        .map_err(|error| {
            failed()
                .with_cause(error)
                .with_hint("restart the dashboard")
        })?;

    let notes = String::from_utf8_lossy(&output.stderr).trim().to_owned();
    if output.status.success() {
        Ok(notes)
    } else {
        Err(failed().with_cause(notes))
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use pooldeck_model::auth::access::AccessRole;

    use super::*;

    #[test]
    fn file_is_private_never_overwritten_and_removed_on_failure() {
        let dir = tempfile::tempdir().unwrap();
        let request = AccessRequest::new("ann", AccessRole::View, None, AccessRequest::DEFAULT_TTL);
        let (pool, request) = ("web".parse().unwrap(), request.unwrap());
        let issue = |script: &str, file: &str| {
            let command = ["sh", "-c", script].map(OsString::from);
            issue(&command, &pool, Some(&request), &dir.path().join(file))
        };
        let message = issue("echo secret $0 $1 $2; echo issued >&2", "a").unwrap();
        assert!(message.ends_with("issued") && !message.contains("secret"));
        assert!(issue("echo other", "a").is_err());
        let file = dir.path().join("a");
        assert_eq!(
            fs::read_to_string(&file).unwrap(),
            "secret kubeconfig web --user=ann\n"
        );
        assert_eq!(file.metadata().unwrap().permissions().mode() & 0o777, 0o600);
        assert!(issue("exit 1", "b").is_err() && !dir.path().join("b").exists());
    }
}
