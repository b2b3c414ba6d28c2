//! Runs ssh with limits on its time and output. A pool's users are root on its control planes, and
//! must not be able to exhaust the captain's memory or threads.

use std::{
    io,
    process::{Command, Output, Stdio},
    time::Duration,
};

use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWriteExt},
    runtime::Builder,
};

use crate::model::{Diagnostic, ErrorKind};

/// Time limit for one ssh command. It leaves time to type a key's passphrase.
pub const SSH_TIMEOUT: Duration = Duration::from_secs(90);

/// Size limit for stdout and for stderr. A kubeconfig has about 6 kB, and a grant one line.
const MAX_OUTPUT_BYTES: u64 = 1 << 20;

/// Like [`Command::output`], with `input` on stdin. Must not be called from async code.
///
/// # Errors
/// If the command cannot start, or is killed for exceeding `timeout` or the output limit.
pub fn capture(command: Command, input: &str, timeout: Duration) -> Result<Output, Diagnostic> {
    let run = async {
        let mut child = tokio::process::Command::from(command)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .kill_on_drop(true)
            .spawn()?;
        let stdin = child.stdin.take();
        let write = async {
            if let Some(mut stdin) = stdin {
                // If ssh exits early, its own error is the useful one.
                drop(stdin.write_all(input.as_bytes()).await);
            }
            Ok(())
        };
        let (stdout, stderr) = (read(child.stdout.take()), read(child.stderr.take()));
        let ((), stdout, stderr, status) = tokio::try_join!(write, stdout, stderr, child.wait())?;
        io::Result::Ok(Output {
            status,
            stdout,
            stderr,
        })
    };
    let runtime = Builder::new_current_thread().enable_all().build();
    let limited = async { tokio::time::timeout(timeout, run).await? };
    runtime
        .and_then(|it| it.block_on(limited))
        .map_err(|error| {
            Diagnostic::new(ErrorKind::Io, "failed to run ssh")
                .with_cause(error)
                .with_hint("check that OpenSSH is installed, and that the control plane responds")
        })
}

/// Reads `stream` to its end. Fails if it reaches [`MAX_OUTPUT_BYTES`].
async fn read(stream: Option<impl AsyncRead + Unpin>) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    if let Some(stream) = stream {
        let mut limited = stream.take(MAX_OUTPUT_BYTES);
        limited.read_to_end(&mut bytes).await?;
        if limited.limit() == 0 {
            return Err(io::Error::other("the server's response exceeds 1 MiB"));
        }
    }
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn endless_and_silent_commands_are_stopped() {
        let run = |script: &str, timeout| {
            let mut command = Command::new("sh");
            command.args(["-c", script]);
            capture(command, "input", timeout)
        };
        assert_eq!(run("cat", SSH_TIMEOUT).unwrap().stdout, b"input");
        for flood in ["exec cat /dev/zero", "exec cat /dev/zero >&2"] {
            let error = run(flood, SSH_TIMEOUT).unwrap_err();
            assert!(error.summary().contains("exceeds 1 MiB"), "{error}");
        }
        assert!(run("exec sleep 3600", Duration::from_millis(1)).is_err());
    }
}
