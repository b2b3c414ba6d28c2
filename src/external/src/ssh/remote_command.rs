//! Runs one command on a connection and reads its output with bounded memory.
//!
//! The login shell can print anything before and after the command, so a random marker frames the
//! command's output:
//!
//! ```text
//! (login banner)
//! MARKER
//! (output)
//! MARKER EXIT_CODE
//! ```

use std::{
    hash::{BuildHasher, Hasher, RandomState},
    io,
    sync::Arc,
    time::Duration,
};

use openssh::{Child, ChildStderr, ChildStdin, ChildStdout, Session, Stdio};
use pooldeck_model::{ConnectErrorKind, Diagnostic, ErrorKind, Server};
use secrecy::SecretString;
use tokio::{
    io::{AsyncBufRead, AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader},
    net::TcpStream,
    runtime::Handle,
    task::JoinHandle,
    time::timeout,
};

use super::{
    OutputTail, ScriptOutput, Stream, TransportError,
    connection::SshConnection,
    connection_pool::SessionPermit,
    error,
    sampler::Sampler,
    shell::{self, Privilege},
    sudo,
};

const MAX_LINE_BYTES: usize = 16 * 1024;
/// A header has a kubeconfig, whose CA can be a bundle.
const MAX_HEADER_BYTES: usize = 256 * 1024;
const CHUNK_BYTES: usize = 8 * 1024;
const MAX_STDERR_BYTES: usize = 4 * 1024;

/// How long to wait for a session to close before releasing its permit anyway.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);

/// How long a download may send nothing once it has announced its size.
const STALL_TIMEOUT: Duration = Duration::from_mins(1);

/// Timeout for starting a root shell, including the wait for other sudo calls.
const ELEVATE_TIMEOUT: Duration = Duration::from_secs(90);

/// A running command. Dropping it closes stdin, which tells `follow.sh` to exit.
pub(super) struct RemoteCommand<'a> {
    server: &'a Server,
    connection: Arc<SshConnection>,
    marker: String,
    output: BufReader<ChildStdout>,
    stderr: JoinHandle<String>,
    open: SessionGuard,
}

/// The stdin and stdout of a command that relays a connection. Dropping it ends the command.
pub(super) struct Pipe {
    output: BufReader<ChildStdout>,
    open: SessionGuard,
}

impl Pipe {
    /// Copies between `stream` and the command until either side closes.
    pub(super) async fn connect(mut self, mut stream: TcpStream) {
        let Some(open) = &mut self.open.0 else { return };
        let (mut reader, mut writer) = stream.split();
        tokio::select! {
            _ = tokio::io::copy(&mut reader, &mut open.stdin) => (),
            _ = tokio::io::copy_buf(&mut self.output, &mut writer) => (),
        }
    }
}

/// The result of a command that has run to its end.
pub(super) struct CommandOutput {
    pub code: i32,
    pub stdout: Vec<u8>,
    pub stderr: String,
    /// Fingerprint of the connection's host key.
    pub host_key: Option<String>,
}

/// Closes the session when it is dropped.
struct SessionGuard(Option<OpenSession>);

/// The handles that keep the SSH session open.
struct OpenSession {
    permit: SessionPermit,
    stdin: ChildStdin,
    child: Child<Arc<Session>>,
}

/// Why the command was not started.
pub(super) enum SessionError {
    Disconnected(Arc<SshConnection>),
    /// sshd's `MaxSessions` limit was reached.
    SessionLimit,
    /// sudo did not start a root shell with the password. Unlike the others, this is not retried.
    Sudo(TransportError),
}

/// Returns a random delimiter that does not occur in script output.
pub(super) fn new_marker() -> String {
    format!(
        "pooldeck-{:016x}",
        RandomState::new().build_hasher().finish()
    )
}

impl<'a> RemoteCommand<'a> {
    /// Opens a session and writes `message` to its stdin. For [`Privilege::Root`], it uses sudo if
    /// the server's settings ask for it.
    pub(super) async fn start(
        server: &'a Server,
        permit: SessionPermit,
        privilege: Privilege,
        marker: String,
        message: &str,
    ) -> Result<Self, SessionError> {
        let session = Arc::clone(&permit.connection.session);
        // The permit has the latest connection settings, whereas `server` may be an older copy.
        let current = Arc::clone(&permit.server);
        let mut command = session.arc_raw_command(shell::command(&current.access, privilege));
        command
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped());

        let Ok(mut child) = command.spawn().await else {
            return Err(session_error(&permit).await);
        };
        let (Some(stdin), Some(output), Some(stderr)) = (
            child.stdin().take(),
            child.stdout().take(),
            child.stderr().take(),
        ) else {
            return Err(SessionError::Disconnected(Arc::clone(&permit.connection)));
        };

        let connection = Arc::clone(&permit.connection);
        let stderr = tokio::spawn(read_stderr_tail(stderr));
        let mut output = BufReader::new(output);
        let mut open = SessionGuard(Some(OpenSession {
            permit,
            stdin,
            child,
        }));

        // The root shell must be running before `message` is sent, or sudo would read that as the
        // password. Without a password, the command line has already called sudo.
        if privilege == Privilege::Root && current.access.sudo_password {
            (open, output) = elevate(current, open, output)
                .await
                .map_err(SessionError::Sudo)?;
        }

        if let Some(OpenSession { stdin, .. }) = &mut open.0 {
            // The write fails if the shell exits early, as when sudo is denied. Its stderr gives a
            // better error.
            drop(stdin.write_all(message.as_bytes()).await);
        }

        Ok(Self {
            server,
            connection,
            marker,
            output,
            stderr,
            open,
        })
    }

    /// Skips whatever the login shell prints before the marker.
    ///
    /// # Errors
    /// If the output ends first.
    pub(super) async fn skip_banner(&mut self) -> Result<(), TransportError> {
        while let Some(line) = self.line().await {
            if line == self.marker {
                return Ok(());
            }
        }
        Err(self.diagnose().await)
    }

    /// Returns the next line of stdout, truncated to 16 KiB, or `None` at EOF.
    pub(super) async fn line(&mut self) -> Option<String> {
        let mut line = Vec::new();
        bounded_line(&mut self.output, &mut line)
            .await
            .then(|| String::from_utf8_lossy(&line).into_owned())
    }

    /// Waits for the command to exit, and keeps the last `max_bytes` of its stdout.
    ///
    /// # Errors
    /// If the end marker is missing, because the connection was lost or sudo was denied.
    pub(super) async fn wait(mut self, max_bytes: usize) -> Result<CommandOutput, TransportError> {
        self.skip_banner().await?;
        self.finish(Vec::new(), max_bytes).await
    }

    /// Copies the data of `stream`, then returns the exit code and stderr.
    ///
    /// # Errors
    /// As [`Self::wait`], or if the local end fails.
    pub(super) async fn transfer(
        mut self,
        stream: Stream<'_>,
    ) -> Result<ScriptOutput, TransportError> {
        self.skip_banner().await?;

        let mut output = Vec::new();
        let copied = match stream {
            Stream::Upload(source) => self.send(source).await,
            Stream::Download { sink, max_bytes } => {
                let header = self.line().await.unwrap_or_default();
                let size = header.parse().ok();
                if size.is_none() {
                    // A script that fails prints no size. Restore the newline that was just read,
                    // because the final marker is only recognized after one.
                    output.push(b'\n');
                }
                self.receive(size.unwrap_or(0), max_bytes, sink).await
            }
        };
        copied.map_err(copy_error)?;

        let result = self.finish(output, MAX_STDERR_BYTES).await?;
        Ok(ScriptOutput {
            code: result.code,
            output: result.stderr,
        })
    }

    /// Copies `source` to the command's stdin.
    ///
    /// Returns only errors of `source`. The exit code tells why the remote end stopped reading.
    async fn send(&mut self, source: &mut (dyn io::Read + Send)) -> io::Result<()> {
        let Some(open) = &mut self.open.0 else {
            return Ok(());
        };

        let mut chunk = vec![0; CHUNK_BYTES];
        loop {
            let count = source.read(&mut chunk)?;
            let is_sent = tokio::select! {
                written = open.stdin.write_all(&chunk[..count]) => written.is_ok(),
                // The script has exited, and nothing else would read the rest.
                _ = self.output.fill_buf() => false,
            };
            if count == 0 || !is_sent {
                return Ok(());
            }
        }
    }

    /// Copies `size` bytes of stdout to `sink`.
    ///
    /// Fails if `size` is too large, the data stalls or `sink` fails. If the data ends early, the
    /// exit code is missing too, which [`Self::finish`] reports.
    async fn receive(
        &mut self,
        size: u64,
        max_bytes: u64,
        sink: &mut (dyn io::Write + Send),
    ) -> io::Result<()> {
        if size > max_bytes {
            let message = format!("its size of {size} bytes exceeds the limit of {max_bytes}");
            return Err(io::Error::new(io::ErrorKind::FileTooLarge, message));
        }

        let mut data = (&mut self.output).take(size);
        let mut chunk = vec![0; CHUNK_BYTES];
        loop {
            match timeout(STALL_TIMEOUT, data.read(&mut chunk)).await {
                Ok(Ok(0) | Err(_)) => return Ok(()),
                Ok(Ok(count)) => sink.write_all(&chunk[..count])?,
                Err(_) => {
                    let message = format!("no data for {}s", STALL_TIMEOUT.as_secs());
                    return Err(io::Error::new(io::ErrorKind::TimedOut, message));
                }
            }
        }
    }

    /// Reads the rest of stdout after `output`, up to the exit code.
    async fn finish(
        mut self,
        mut output: Vec<u8>,
        max_bytes: usize,
    ) -> Result<CommandOutput, TransportError> {
        let mut chunk = vec![0; CHUNK_BYTES];
        loop {
            match self.output.read(&mut chunk).await {
                Ok(n) if n > 0 => output.extend_from_slice(&chunk[..n]),
                _ => break,
            }

            // Do not wait for EOF: a background process may keep stdout open.
            if parse_exit_code(&output, &self.marker).is_some() {
                break;
            }

            // Trim only at twice the limit, so that the buffer is not moved for every chunk. The
            // extra bytes leave room for an incomplete final marker.
            if output.len() > 2 * max_bytes + MAX_STDERR_BYTES {
                output.drain(..output.len() - max_bytes - MAX_STDERR_BYTES);
            }
        }

        let Some((code, length)) = parse_exit_code(&output, &self.marker) else {
            return Err(self.diagnose().await);
        };
        output.truncate(length);
        output.drain(..output.len().saturating_sub(max_bytes));

        Ok(CommandOutput {
            code,
            stdout: output,
            stderr: self.stderr().await,
            host_key: self.connection.host_key.clone(),
        })
    }

    /// Reads up to the first line that starts with `prefix`, and returns the rest of that line. The
    /// inner error is the result of a script that has exited instead.
    ///
    /// # Errors
    /// If the output ends without an exit code.
    pub(super) async fn header(
        &mut self,
        prefix: &str,
    ) -> Result<Result<SecretString, ScriptOutput>, TransportError> {
        let mut output = OutputTail::default();
        let mut line = Vec::new();
        while line_up_to(MAX_HEADER_BYTES, &mut self.output, &mut line).await {
            let text = String::from_utf8_lossy(&std::mem::take(&mut line)).into_owned();
            if let Some(header) = text.strip_prefix(prefix) {
                return Ok(Ok(header.into()));
            }

            let code = text
                .strip_prefix(&self.marker)
                .and_then(|code| code.trim().parse().ok());
            if let Some(code) = code {
                let output = output.text().trim_end().to_owned();
                return Ok(Err(ScriptOutput { code, output }));
            }
            output.push(text);
        }
        Err(self.diagnose().await)
    }

    /// Returns the command's stdin and stdout.
    pub(super) fn into_pipe(self) -> Pipe {
        Pipe {
            output: self.output,
            open: self.open,
        }
    }

    /// Turns a running `sample.sh` command into a long-lived [`Sampler`] of CPU and memory usage.
    ///
    /// The sampler does not count toward the limit of concurrent commands. Returns `None` if the
    /// SSH session is already closed.
    pub(super) fn into_sampler(mut self) -> Option<(Arc<SshConnection>, Sampler)> {
        let OpenSession { stdin, child, .. } = self.open.0.take()?;
        let sampler = Sampler {
            marker: self.marker,
            stdin,
            output: self.output,
            _child: child,
        };
        Some((self.connection, sampler))
    }

    /// Determines why the output is incomplete.
    pub(super) async fn diagnose(&mut self) -> TransportError {
        if !self.connection.is_responsive().await {
            let last = self.connection.last_error();
            return error::transport_error(self.server, ConnectErrorKind::Disconnected, &last);
        }
        error::classify_command(self.server, &self.stderr().await)
    }

    /// Returns stderr, or an empty string if it stays open.
    async fn stderr(&mut self) -> String {
        match timeout(Duration::from_secs(1), &mut self.stderr).await {
            Ok(Ok(stderr)) => stderr,
            _ => String::new(),
        }
    }
}

impl Drop for SessionGuard {
    /// Closes stdin. The permit is held until the session ends, because sshd counts it until then.
    fn drop(&mut self) {
        let (Some(open), Ok(runtime)) = (self.0.take(), Handle::try_current()) else {
            return;
        };

        runtime.spawn(async move {
            let OpenSession {
                permit,
                stdin,
                child,
            } = open;
            drop(stdin);
            drop(timeout(CLOSE_TIMEOUT, child.wait()).await);
            drop(permit);
        });
    }
}

/// Runs [`sudo::authenticate`] in a task that outlives a cancelled caller. Closing stdin at sudo's
/// prompt would count as a failed authentication.
async fn elevate(
    server: Arc<Server>,
    mut open: SessionGuard,
    mut output: BufReader<ChildStdout>,
) -> Result<(SessionGuard, BufReader<ChildStdout>), TransportError> {
    let cause = "the root shell did not start in time";
    let stalled = error::transport_error(&server, ConnectErrorKind::Disconnected, cause);

    let task = tokio::spawn(timeout(ELEVATE_TIMEOUT, async move {
        if let Some(OpenSession { stdin, .. }) = &mut open.0 {
            sudo::authenticate(&server, stdin, &mut output).await?;
        }
        Ok((open, output))
    }));
    match task.await {
        Ok(Ok(result)) => result,
        _ => Err(stalled),
    }
}

/// Converts a failure to copy the data of a transfer.
fn copy_error(cause: io::Error) -> TransportError {
    let hint = match cause.kind() {
        io::ErrorKind::TimedOut => "check the server's load and its network connection",
        _ => "check the free space in /var/tmp on the captain's host",
    };
    let error = Diagnostic::new(ErrorKind::Io, "failed to copy the data")
        .with_cause(cause)
        .with_hint(hint);
    TransportError::new(ConnectErrorKind::InvalidResponse, error)
}

/// Determines why a session could not be opened. If the connection is alive, sshd has refused it.
async fn session_error(permit: &SessionPermit) -> SessionError {
    if permit.connection.is_responsive().await {
        return SessionError::SessionLimit;
    }
    SessionError::Disconnected(Arc::clone(&permit.connection))
}

/// Returns the exit code after the final marker, and the length of the output before it.
fn parse_exit_code(output: &[u8], marker: &str) -> Option<(i32, usize)> {
    let marker = format!("\n{marker} ");

    // The line ends in the last chunk, but the login shell may print more when it exits.
    let from = output.len().saturating_sub(CHUNK_BYTES + 2 * marker.len());
    let offset = output[from..]
        .windows(marker.len())
        .rposition(|window| window == marker.as_bytes())?;
    let at = from + offset;

    let rest = String::from_utf8_lossy(&output[at + marker.len()..]);
    let (code, _) = rest.split_once('\n')?;
    Some((code.parse().ok()?, at))
}

/// Reads one line, truncated to 16 KiB. Returns false at EOF.
pub(super) async fn bounded_line(
    reader: &mut (impl AsyncBufRead + Unpin),
    line: &mut Vec<u8>,
) -> bool {
    line_up_to(MAX_LINE_BYTES, reader, line).await
}

/// Reads one line, truncated to `max_bytes`. Returns false at EOF.
async fn line_up_to(
    max_bytes: usize,
    reader: &mut (impl AsyncBufRead + Unpin),
    line: &mut Vec<u8>,
) -> bool {
    let mut read_any = false;
    loop {
        let chunk = match reader.fill_buf().await {
            Ok(chunk) if !chunk.is_empty() => chunk,
            _ => return read_any,
        };
        read_any = true;

        let end = chunk.iter().position(|c| *c == b'\n');
        let taken = end.unwrap_or(chunk.len());
        let remaining = max_bytes.saturating_sub(line.len());
        line.extend_from_slice(&chunk[..taken.min(remaining)]);

        // Also consume what did not fit, so that it is not read as another line.
        reader.consume(end.map_or(taken, |end| end + 1));
        if end.is_some() {
            return true;
        }
    }
}

/// Reads stderr to its end and returns the last 4 KiB.
async fn read_stderr_tail(mut reader: ChildStderr) -> String {
    let mut stderr = Vec::new();
    let mut chunk = [0; 1024];
    while let Ok(n) = reader.read(&mut chunk).await {
        if n == 0 {
            break;
        }
        stderr.extend_from_slice(&chunk[..n]);
        let surplus = stderr.len().saturating_sub(MAX_STDERR_BYTES);
        stderr.drain(..surplus);
    }
    String::from_utf8_lossy(&stderr).into_owned()
}
