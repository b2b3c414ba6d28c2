//! Tells an overloaded server from one that has failed.
//!
//! A probe starts dozens of processes, but a sample starts at most a few. A server whose probe
//! is slow while it still answers samples is overloaded. That is not a connection error, so runs can
//! still use the server.

use std::time::Duration;

use pooldeck_external::ssh::{
    ProbeOutput, Transport, TransportError,
    probe::{self, Sample},
};
use pooldeck_model::{ConnectErrorKind, Diagnostic, ErrorKind, Server, ServerStatus};
use tokio::{
    sync::mpsc,
    time::{sleep, timeout},
};

use crate::{channel::CaptainInput, options::Clock};

/// How long a probe may take before its server counts as overloaded. It normally takes 100 ms.
pub(super) const SLOW_PROBE: Duration = Duration::from_secs(10);

/// How long a probe may take before its server counts as unable to run commands, as after a disk
/// failure. The server itself ends a probe after two minutes, unless that hangs too.
const HUNG_PROBE: Duration = Duration::from_secs(150);

/// Timeout for a sample of a server that may be slow. It equals SSH's keepalive timeout, which is
/// three times `ServerAliveInterval=15`.
const LONG_SAMPLE_TIMEOUT: Duration = Duration::from_secs(45);

/// Timeout for a sample of any other server, including the login.
const SAMPLE_TIMEOUT: Duration = Duration::from_secs(15);

/// Returns how long the server has to answer its next sample.
pub(super) fn sample_timeout(status: Option<&ServerStatus>) -> Duration {
    let Some(status) = status else {
        return SAMPLE_TIMEOUT;
    };

    // The first timeout is short, so that a failure is reported soon. If the retries had the same
    // timeout, a server that is only slow would stay unreachable.
    let error = status.error.as_ref();
    let is_unreachable = error.is_some_and(|error| error.kind == ConnectErrorKind::Unreachable);
    if is_unreachable || status.overloaded_since.is_some() {
        LONG_SAMPLE_TIMEOUT
    } else {
        SAMPLE_TIMEOUT
    }
}

/// Takes a sample. A server that does not respond within `limit` is unreachable.
pub(super) async fn take_sample(
    transport: &dyn Transport,
    server: &Server,
    refresh: bool,
    limit: Duration,
) -> Result<Sample, TransportError> {
    if let Ok(response) = timeout(limit, transport.sample(server, refresh)).await {
        return Ok(probe::parse_sample(&response?));
    }

    let message = format!("no response over SSH within {}s", limit.as_secs());
    let error = Diagnostic::new(ErrorKind::Timeout, message)
        .with_hint("check whether the server is running, and its network connection");
    Err(TransportError::new(ConnectErrorKind::Unreachable, error))
}

/// Probes the server. While the probe is slow, reports samples as [`CaptainInput::Overloaded`].
/// The first of those samples must be answered within `sample_timeout`.
///
/// # Errors
/// If the probe fails or hangs, or the server stops answering samples.
pub(super) async fn await_probe(
    transport: &dyn Transport,
    server: &Server,
    sample_timeout: Duration,
    sender: &mpsc::Sender<CaptainInput>,
    clock: &Clock,
) -> Result<ProbeOutput, TransportError> {
    tokio::select! {
        biased;
        output = transport.probe(server) => output,
        () = sleep(HUNG_PROBE) => Err(hung_probe_error()),
        error = report_samples(transport, server, sample_timeout, sender, clock) => Err(error),
    }
}

/// Reports a sample after each [`SLOW_PROBE`], and returns the error of the first that fails.
///
/// A probe is also slow if the server has just lost power. Only a new sample rules that out.
async fn report_samples(
    transport: &dyn Transport,
    server: &Server,
    mut limit: Duration,
    sender: &mpsc::Sender<CaptainInput>,
    clock: &Clock,
) -> TransportError {
    loop {
        sleep(SLOW_PROBE).await;
        let at = clock();
        let sample = match take_sample(transport, server, false, limit).await {
            Ok(sample) => sample,
            Err(error) => return error,
        };

        let server = server.name.clone();
        drop(
            sender
                .send(CaptainInput::Overloaded { server, sample, at })
                .await,
        );
        limit = LONG_SAMPLE_TIMEOUT;
    }
}

fn hung_probe_error() -> TransportError {
    let message = format!("the probe did not finish within {}s", HUNG_PROBE.as_secs());
    let error = Diagnostic::new(ErrorKind::Timeout, message)
        .with_hint("check the server's load, and `dmesg` for a failed disk or a hung NFS mount");
    TransportError::new(ConnectErrorKind::InvalidResponse, error)
}
