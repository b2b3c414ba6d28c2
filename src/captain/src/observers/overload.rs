//! Tells an overloaded server from one that has failed.
//!
//! A probe starts dozens of processes, but a sample normally starts none. A server whose probe is
//! slow while it still answers samples is overloaded. That is not a connection error, so runs can
//! still use the server.

use std::{pin::pin, time::Duration};

use jiff::Timestamp;
use pooldeck_external::ssh::{
    ProbeOutput, Transport, TransportError,
    probe::{self, Sample},
};
use pooldeck_model::{ConnectErrorKind, Diagnostic, ErrorKind, Server, ServerStatus};
use tokio::{
    sync::mpsc,
    time::{Instant, sleep, timeout},
};

use crate::{channel::CaptainInput, options::Clock};

/// How long a probe may take before its server counts as overloaded. It normally takes 100 ms.
pub(super) const SLOW_PROBE: Duration = Duration::from_secs(10);

/// How long a probe may take before its server counts as unable to run commands, as after a disk
/// failure. The server itself ends a probe after two minutes, unless that hangs too.
const HUNG_PROBE: Duration = Duration::from_secs(150);

/// Timeout for a sample of an overloaded server. SSH takes as long to give up on a connection.
pub(super) const OVERLOADED_SAMPLE_TIMEOUT: Duration = Duration::from_secs(45);

/// Timeout for a sample of any other server, including the login.
pub(super) const SAMPLE_TIMEOUT: Duration = Duration::from_secs(15);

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
///
/// # Errors
/// If the probe fails or hangs, or the server stops answering samples.
pub(super) async fn await_probe(
    transport: &dyn Transport,
    server: &Server,
    sender: &mpsc::Sender<CaptainInput>,
    clock: &Clock,
) -> Result<ProbeOutput, TransportError> {
    let started = Instant::now();
    let mut probe = pin!(transport.probe(server));
    let mut sample_timeout = SAMPLE_TIMEOUT;

    while started.elapsed() < HUNG_PROBE {
        // The probe is also slow if the server has just lost power. Only a new sample rules that out.
        let next_sample = async {
            sleep(SLOW_PROBE).await;
            let at = clock();
            let sample = take_sample(transport, server, false, sample_timeout).await;
            (at, sample)
        };
        let (at, sample) = tokio::select! {
            biased;
            output = &mut probe => return output,
            sampled = next_sample => sampled,
        };

        let input = CaptainInput::Overloaded {
            server: server.name.clone(),
            sample: sample?,
            at,
        };
        drop(sender.send(input).await);
        sample_timeout = OVERLOADED_SAMPLE_TIMEOUT;
    }

    let message = format!("the probe did not finish within {}s", HUNG_PROBE.as_secs());
    let error = Diagnostic::new(ErrorKind::Timeout, message)
        .with_hint("check the server's load, and `dmesg` for a failed disk or a hung NFS mount");
    Err(TransportError::new(
        ConnectErrorKind::InvalidResponse,
        error,
    ))
}

/// Updates the status of a server that answered `sample` at `at`, while its probe was still running.
pub fn merge_sample(status: &mut ServerStatus, sample: &Sample, at: Timestamp) {
    // The sample shows that SSH works. After a reboot the facts are outdated, so the error then
    // stays until the probe replaces them.
    let has_rebooted = status
        .facts
        .as_ref()
        .is_some_and(|facts| facts.boot != sample.boot);
    if !has_rebooted {
        status.error.take_if(|error| error.kind.is_offline());
    }

    status.overloaded_since.get_or_insert(at);
    status.last_attempt = Some(at);
    super::prober::merge_usage(status, sample.usage, at);
}
