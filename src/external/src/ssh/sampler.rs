//! The session in which `assets/transport/sample.sh` waits between samples.

use std::sync::Arc;

use openssh::{Child, ChildStdin, ChildStdout, Session};
use tokio::io::{AsyncWriteExt, BufReader};

use super::remote_command::bounded_line;

/// A running sampler. Dropping it closes stdin, which makes the script exit.
///
/// It holds no reference to its `SshConnection`, so the pool still treats that as idle.
#[derive(Debug)]
pub(super) struct Sampler {
    pub(super) marker: String,
    pub(super) stdin: ChildStdin,
    pub(super) output: BufReader<ChildStdout>,
    pub(super) _child: Child<Arc<Session>>,
}

impl Sampler {
    /// Requests one sample and returns at most 16 KiB of it, or `None` if the session has ended.
    ///
    /// Drop the sampler if this is cancelled, or the next call would return the late response.
    pub(super) async fn sample(&mut self, refresh: bool) -> Option<String> {
        let request = if refresh { "refresh\n" } else { "\n" };
        self.stdin.write_all(request.as_bytes()).await.ok()?;

        let mut line = Vec::new();
        while bounded_line(&mut self.output, &mut line).await {
            // A background process of the login shell may write to the same stream.
            if let Some((_, sample)) = String::from_utf8_lossy(&line).split_once(&self.marker) {
                return Some(sample.trim().to_owned());
            }
            line.clear();
        }
        None
    }
}
