//! The channel from background tasks to the captain's event loop.

use jiff::Timestamp;
use pooldeck_external::ssh::{TransportError, probe::Sample};
use pooldeck_model::{
    ClusterStatus, Diagnostic, ErrorKind, PoolName, RunId, ServerName,
    cluster::control_plane::Inspection, hint, host::evidence::Evidence, script::script_output,
    suggest,
};
use pooldeck_planner::plan::StepId;
use pooldeck_state::run::{EventKind, ReadyStep};
use tokio::sync::{mpsc, oneshot};

use crate::{leadership::fence::FenceOutcome, observers::prober::ProbeResult};

/// A message for the event loop.
#[derive(Debug)]
pub enum CaptainInput {
    /// Events to append to a run's journal.
    Record {
        run: RunId,
        events: Vec<EventKind>,
        /// Signalled once the events are durable; dropped if they are rejected.
        ack: oneshot::Sender<()>,
    },
    /// A step is about to write to a cluster.
    ConfirmLease {
        /// Signalled if this captain is still the active one.
        ack: oneshot::Sender<()>,
    },
    /// A step task has exited.
    TaskExited {
        run: RunId,
        ready: ReadyStep,
    },
    /// One line of a step's output.
    Line {
        run: RunId,
        step: StepId,
        text: String,
    },
    /// A sample finished, with the probe that followed it.
    Probed {
        server: ServerName,
        result: Result<Box<ProbeResult>, TransportError>,
    },
    /// A server answered a sample while its probe was still running.
    Overloaded {
        server: ServerName,
        sample: Sample,
        /// When the sample was requested.
        at: Timestamp,
    },
    /// A new snapshot of a cluster.
    Cluster {
        pool: PoolName,
        status: Box<ClusterStatus>,
    },
    /// An inspection of a pool's control plane finished.
    Inspected {
        pool: PoolName,
        inspection: Inspection,
    },
    /// A diagnosis of a node finished. It has no evidence if the script failed.
    Diagnosed {
        server: ServerName,
        evidence: Option<std::sync::Arc<Evidence>>,
    },
    /// The watch failed on all of a pool's control planes.
    ClusterLost {
        pool: PoolName,
        reason: String,
    },
    /// An attempt to fence a server finished.
    FenceAttempted {
        server: ServerName,
        outcome: FenceOutcome,
    },
    InventoryChanged,
    /// A server rejected a script because it has seen a higher epoch.
    HigherEpoch {
        server: ServerName,
        reason: String,
    },
}

/// The task must stop: the captain exited, the event was rejected, or the server needs operator
/// action.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Aborted;

/// A step task's handle for reporting to the event loop.
#[derive(Debug, Clone)]
pub struct StepReporter {
    sender: mpsc::Sender<CaptainInput>,
    run: RunId,
    step: StepId,
}

impl StepReporter {
    pub const fn new(sender: mpsc::Sender<CaptainInput>, run: RunId, step: StepId) -> Self {
        Self { sender, run, step }
    }

    /// Appends events to the journal and waits until they are durable.
    ///
    /// # Errors
    /// [`Aborted`] if they were not stored.
    pub async fn record(&self, mut events: Vec<EventKind>) -> Result<(), Aborted> {
        events.iter_mut().for_each(EventKind::truncate_reason);

        let (ack, acked) = oneshot::channel();
        let input = CaptainInput::Record {
            run: self.run,
            events,
            ack,
        };
        self.sender.send(input).await.map_err(|_| Aborted)?;
        acked.await.map_err(|_| Aborted)
    }

    /// Waits until the store has confirmed that this captain is still the active one. It may have been
    /// suspended since its last commit.
    ///
    /// # Errors
    /// [`Aborted`] if it is not, or if that is unknown.
    pub async fn confirm_lease(&self) -> Result<(), Aborted> {
        let (ack, acked) = oneshot::channel();
        let input = CaptainInput::ConfirmLease { ack };
        self.sender.send(input).await.map_err(|_| Aborted)?;
        acked.await.map_err(|_| Aborted)
    }

    /// Logs a line of a script's output, which may be a record.
    pub fn line(&self, line: &str) {
        if let Some(text) = script_output::display(line) {
            self.text(text);
        }
    }

    /// Logs a line as it is. The line is dropped if the channel is half full, so that a flood
    /// cannot displace the snapshots of other pools.
    pub fn text(&self, text: String) {
        if self.sender.capacity() < self.sender.max_capacity() / 2 {
            return;
        }

        drop(self.sender.try_send(CaptainInput::Line {
            run: self.run,
            step: self.step,
            text,
        }));
    }

    /// Puts the server on hold after its task panicked, until the operator resumes the run.
    pub async fn report_panic(&self, server: ServerName) {
        let run = self.run;
        let reason = Diagnostic::new(ErrorKind::Internal, "internal error: the step panicked")
            .with_hint(hint!(
                "see the captain's log, then retry with {}",
                suggest!("run resume", "{run}")
            ));

        // If this is rejected, the step is scheduled again.
        self.record(vec![EventKind::AwaitingOperator { server, reason }])
            .await
            .ok();
    }

    /// Reports that `server` rejected a script because it has seen a higher epoch.
    pub async fn report_higher_epoch(&self, server: &ServerName, reason: String) {
        let server = server.clone();
        drop(
            self.sender
                .send(CaptainInput::HigherEpoch { server, reason })
                .await,
        );
    }
}
