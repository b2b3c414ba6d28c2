//! `pooldeck pool backup`: downloads an etcd snapshot, certificates and configuration over SSH.
//!
//! The file has mode 0600, appears only when complete and never replaces another file.

use std::{
    fs::File,
    io,
    io::{BufRead, BufReader, Read, Write},
    path::{Path, PathBuf},
    process,
    process::Stdio,
    thread,
};

use futures::FutureExt;
use jiff::Timestamp;
use sha2::{Digest, Sha256};
use tokio::signal::unix::{Signal, SignalKind, signal};

use super::{
    CliContext, CliError, CliExit, CliResult, json::BackupFileJson, kubeconfig::from_control_plane,
    pool, session, staged_file::StagedFile,
};
use crate::{
    model::{Diagnostic, ErrorKind, PoolName, Script, ScriptVerb, SshAccess, script_output},
    ssh::{fence_env, operator_command, scripts},
};

/// Limit on login banner output before the backup data starts.
const MAX_BANNER_BYTES: u64 = 1 << 20;

/// Writes a backup to `to`. If that is a directory, the file is named after the pool and the time.
pub fn backup(ctx: &mut CliContext<'_>, name: &PoolName, to: &Path) -> CliResult {
    let opened = session::open_for_ssh(ctx)?;
    let fleet = opened.snapshot()?.fleet;
    let pool = pool::find(&fleet, name)?;
    let file = destination(to, name, ctx.now())?;
    let epoch = opened
        .store
        .lease()?
        .map_or_else(Default::default, |it| it.epoch);
    ctx.note(format!("waiting for an etcd snapshot of pool \"{name}\""))?;
    let mut interrupt = InterruptGuard::new()?;
    let result = from_control_plane(&fleet, pool, "a backup", |access, member| {
        if interrupt.is_interrupted() {
            return Err(Diagnostic::new(ErrorKind::Cancelled, "interrupted"));
        }
        let mut script = Script::new("backup", ScriptVerb::Fetch)
            .with("POOLDECK_POOL", name)
            .with("POOLDECK_HOST_MACHINE", &member.machine);
        script.env.extend(fence_env(&fleet.id, epoch));
        fetch(access, &script, &file)
    });
    if result.is_err() && interrupt.is_interrupted() {
        ctx.note("interrupted; no backup was written")?;
        return Ok(CliExit::Cancelled);
    }
    let (server, (size, stderr)) = result?;
    session::audit_secret_access(ctx, &opened, &format!("back up {name}"))?;
    for line in stderr.trim().lines().filter_map(script_output::display) {
        ctx.note(line)?;
    }
    let file = file.display().to_string();
    if ctx.flags.json {
        return ctx.print_json(&BackupFileJson {
            pool: name.to_string(),
            file,
            bytes: size,
            from: server.to_string(),
        });
    }
    ctx.print(format!(
        "backed up pool \"{name}\" from {server} to {file} ({size} bytes)"
    ))?;
    ctx.warn("the file grants full access to the cluster; store it securely")?;
    ctx.hint("to restore, follow the README in the archive")?;
    Ok(CliExit::Success)
}

fn destination(to: &Path, pool: &PoolName, now: Timestamp) -> Result<PathBuf, CliError> {
    let file = if to.is_dir() {
        to.join(format!("{pool}-{}.tar.gz", now.strftime("%Y%m%d-%H%M%S")))
    } else {
        to.to_owned()
    };
    // A trailing slash means a directory, even one that does not exist.
    let is_dir = to.as_os_str().as_encoded_bytes().ends_with(b"/");
    let dir = if is_dir { Some(to) } else { file.parent() };
    let dir = dir.filter(|it| *it != Path::new(""));
    if let Some(dir) = dir.filter(|it| !it.is_dir()) {
        return Err(CliError::usage(
            format!("directory {} does not exist", dir.display()),
            format!("create it with `mkdir -m 700 {}`", dir.display()),
        ));
    }
    if file.exists() {
        return Err(CliError::usage(
            format!("{} already exists", file.display()),
            "pass a new file name or a directory",
        ));
    }
    Ok(file)
}

/// Catches SIGINT and SIGHUP so that a partial file is removed before the process exits.
///
/// The same signals reach `ssh`, whose exit ends the download.
struct InterruptGuard {
    runtime: tokio::runtime::Runtime,
    signals: [Signal; 2],
    interrupted: bool,
}

impl InterruptGuard {
    fn new() -> io::Result<Self> {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_io()
            .build()?;
        let signals = {
            let _guard = runtime.enter();
            [
                signal(SignalKind::interrupt())?,
                signal(SignalKind::hangup())?,
            ]
        };
        Ok(Self {
            runtime,
            signals,
            interrupted: false,
        })
    }

    fn is_interrupted(&mut self) -> bool {
        let signals = &mut self.signals;
        self.interrupted |= self.runtime.block_on(async {
            // Tokio only polls for signals after the task yields.
            tokio::task::yield_now().await;
            let mut signals = signals.iter_mut();
            signals.any(|it| it.recv().now_or_never().is_some())
        });
        self.interrupted
    }
}

/// Downloads the backup and returns its size in bytes and the script's stderr.
///
/// The server records the backup only after we acknowledge that the file is stored.
fn fetch(access: &SshAccess, script: &Script, file: &Path) -> Result<(u64, String), Diagnostic> {
    let marker = format!("pooldeck-backup-{}", process::id());
    let (line, text) = scripts::for_ssh(script, access.needs_sudo(), &marker)
        .ok_or_else(|| Diagnostic::new(ErrorKind::Internal, "the backup script is missing"))?;
    let ssh_error =
        |error: io::Error| Diagnostic::new(ErrorKind::Io, "failed to run ssh").with_cause(error);
    let mut ssh = operator_command(access, &line)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .map_err(ssh_error)?;
    let (Some(mut input), Some(output), Some(mut errors)) =
        (ssh.stdin.take(), ssh.stdout.take(), ssh.stderr.take())
    else {
        return Err(ssh_error(io::ErrorKind::BrokenPipe.into()));
    };
    let stderr = thread::spawn(move || {
        let mut stderr = Vec::new();
        // Partial output is still useful after a read error.
        errors.read_to_end(&mut stderr).ok();
        String::from_utf8_lossy(&stderr).into_owned()
    });
    // The pipe closes if the login fails, and ssh's stderr explains that better.
    input.write_all(text.as_bytes()).ok();
    let received = receive(BufReader::new(output), &marker, file);
    if received.is_ok() {
        input.write_all(b"kept\n").ok();
    }
    drop(input);
    let status = ssh.wait().map_err(ssh_error)?;
    let stderr = stderr.join().unwrap_or_default();
    match received {
        Ok(Some(size)) if status.success() => Ok((size, stderr)),
        // The backup is valid, but the pool's last backup time will not be updated.
        Ok(Some(size)) => {
            let cause = script_output::diagnose(&stderr).summary();
            Ok((
                size,
                format!("warning: failed to record the backup time: {cause}"),
            ))
        }
        Ok(None) => Err(script_output::diagnose(&stderr)),
        Err(error) => {
            let message = format!("failed to write {}", file.display());
            Err(Diagnostic::new(ErrorKind::Io, message).with_cause(error))
        }
    }
}

/// Reads the marker line, a `SIZE SHA256` line and the data into `file`. Returns `None` if nothing
/// was sent.
fn receive(mut from: impl BufRead, marker: &str, file: &Path) -> io::Result<Option<u64>> {
    let mut preamble = from.by_ref().take(MAX_BANNER_BYTES);
    let mut lines = preamble.by_ref().lines();
    if !lines
        .by_ref()
        .any(|line| line.is_ok_and(|line| line == marker))
    {
        return Ok(None);
    }
    let Some(header) = lines.next().transpose()? else {
        return Ok(None);
    };
    let (size, sha256) = header.split_once(' ').unwrap_or_default();
    let size: u64 = size.parse().map_err(io::Error::other)?;
    let dir = match file.parent() {
        Some(dir) if dir != Path::new("") => dir,
        _ => Path::new("."),
    };
    let mut part = StagedFile::new_in(dir)?;
    let mut hash = Sha256::new();
    let mut rest = from.take(size);
    loop {
        let chunk = rest.fill_buf()?;
        if chunk.is_empty() {
            break;
        }
        hash.update(chunk);
        part.write_all(chunk)?;
        let length = chunk.len();
        rest.consume(length);
    }
    let hash = hash.finalize();
    let digits = hash.iter().map(|byte| format!("{byte:02x}"));
    if digits.collect::<String>() != sha256 {
        return Err(io::Error::other(
            "SHA-256 mismatch: the transfer was incomplete or corrupted",
        ));
    }
    part.persist(file)?;
    File::open(dir)?.sync_all()?;
    Ok(Some(size))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    /// Returns the result of receiving `sent`, and the names and modes of the files created.
    fn receive_into_temp_dir(sent: &str) -> (Result<Option<u64>, String>, Vec<String>) {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("web.tar.gz");
        let received = receive(sent.as_bytes(), "m", &file).map_err(|error| error.to_string());
        let names = dir.path().read_dir().unwrap().map(|entry| {
            let entry = entry.unwrap();
            let mode = entry.metadata().unwrap().permissions().mode() & 0o777;
            format!("{} {mode:o}", entry.file_name().display())
        });
        (received, names.collect())
    }

    #[test]
    fn only_complete_backup_is_stored_with_mode_0600() {
        const SHA: &str = "ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad";
        let complete = receive_into_temp_dir(&format!("Welcome\nm\n3 {SHA}\nabc"));
        assert_eq!(complete, (Ok(Some(3)), vec!["web.tar.gz 600".to_owned()]));
        for broken in [
            format!("m\n3 {SHA}\nab"),
            format!("m\n3 {SHA}\nabd"),
            "m\nno\n".to_owned(),
        ] {
            let (received, files) = receive_into_temp_dir(&broken);
            assert!(
                received.is_err() && files.is_empty(),
                "{broken}: {received:?} {files:?}"
            );
        }
        assert_eq!(
            receive_into_temp_dir("Permission denied\n"),
            (Ok(None), Vec::new())
        );
    }

    #[test]
    fn destination_rejects_existing_file() {
        let dir = tempfile::tempdir().unwrap();
        let (web, now) = ("web".parse().unwrap(), Timestamp::UNIX_EPOCH);
        let file = destination(dir.path(), &web, now).unwrap();
        assert_eq!(file, dir.path().join("web-19700101-000000.tar.gz"));
        std::fs::write(&file, "the last one").unwrap();
        assert!(destination(dir.path(), &web, now).is_err());
        assert!(destination(&file, &web, now).is_err());
    }
}
