//! What a drain waits for once its node is empty: detached volumes and, before a removal, open gates.

use std::time::Duration;

use pooldeck_model::cluster::blocked_pod::{BlockCause, BlockedPod};

use super::Drain;
use crate::{StepError, api::ApiResult, context::Context, gate::pool_gates::PoolGates};

/// The volumes of a DaemonSet never detach, so the wait needs a limit.
const DETACH_LIMIT: Duration = Duration::from_mins(1);
const DETACH_POLL: Duration = Duration::from_millis(500);

/// How long the objects of a gate may take to reflect a drain.
const STATUS_DELAY: Duration = Duration::from_secs(10);

/// The same after a pod with local data was evicted, which may have been a storage daemon. Rook updates
/// the health of Ceph only once a minute.
const STORAGE_STATUS_DELAY: Duration = Duration::from_secs(75);

/// How long a gate must be closed for the attempt to end with a report.
const REPORT_AFTER: Duration = Duration::from_secs(20);
const GATE_POLL: Duration = Duration::from_secs(3);

/// The subject under which the record has the wait for a closed gate.
const GATES: &str = "gates";

impl Drain<'_> {
    pub(super) async fn finish(&mut self) -> Result<(), StepError> {
        let node = self.settings.node;
        self.context.reporter.report_blocked(Vec::new());

        let was_gate_closed = self
            .stored
            .record
            .waits
            .keys()
            .any(|(subject, _)| subject == GATES);
        if !was_gate_closed {
            await_detach(self.context, DETACH_LIMIT).await?;
        }
        if self.settings.removes_node {
            self.require_open_gates(was_gate_closed).await?;
        }

        self.stored.record.is_done = true;
        self.save().await?;
        self.context.log(format!("node {node} is drained"));
        Ok(())
    }

    /// Ends the attempt unless the pool's own gates are open, and stay so until their objects can
    /// reflect the drain.
    async fn require_open_gates(&mut self, was_gate_closed: bool) -> Result<(), StepError> {
        let context = self.context;
        let gates = PoolGates::new(context);
        if gates.is_empty() || self.settings.is_forced(&self.closed_gate(String::new())) {
            gates.delete_jobs().await;
            return Ok(());
        }

        let status_delay = if was_gate_closed {
            // A gate that has closed since the drain is up to date.
            Duration::ZERO
        } else if self.stored.record.has_evicted_data {
            STORAGE_STATUS_DELAY
        } else {
            STATUS_DELAY
        };

        context.log("checking the pool's gates");
        let started = context.api.elapsed();
        loop {
            let mut waited = context.api.elapsed().saturating_sub(started);
            let mut closed = gates.closed_by_objects().await?;
            if closed.is_empty() && waited >= status_delay {
                closed = gates.closed_by_jobs().await?;
                if closed.is_empty() {
                    gates.delete_jobs().await;
                    return Ok(());
                }
                waited = waited.saturating_sub(status_delay);
            }

            if let Some(reason) = closed.into_iter().next()
                && waited >= REPORT_AFTER
            {
                return Err(self.report_closed_gate(&gates, reason).await?);
            }
            context.api.sleep(GATE_POLL).await;
        }
    }

    /// Returns the error that ends the attempt. It stops the drain if the gate has been closed for too long.
    async fn report_closed_gate(
        &mut self,
        gates: &PoolGates<'_>,
        reason: String,
    ) -> Result<StepError, StepError> {
        self.report(0, vec![self.closed_gate(reason.clone())]);

        let earlier = std::mem::take(&mut self.stored.record.waits);
        let closed_for = self.note_wait(GATES, "closed", &earlier).unsigned_abs();
        if closed_for < self.context.variables.seconds("GATE_TIMEOUT") && !self.is_overdue() {
            self.save().await?;
            return Ok(StepError::Waiting(format!("waiting for {reason}")));
        }

        gates.delete_jobs().await;
        self.stored.record.waits.clear();
        self.save().await?;
        let error = StepError::failed(
            "a gate of the pool is closed after the drain",
            "repair what the gate waits for",
        );
        Ok(error.with_cause([reason]))
    }

    fn closed_gate(&self, message: String) -> BlockedPod {
        let node = self.settings.node;
        BlockedPod {
            pod: node.to_owned(),
            owner: format!("Node {node}"),
            cause: BlockCause::ClosedGate { message },
        }
    }
}

/// Waits for the CSI volumes of the step's node to detach, and succeeds even if some stay attached.
///
/// If the kubelet stops before they are detached, the attach/detach controller keeps them from other
/// nodes for six minutes.
pub async fn await_detach(context: &Context<'_>, limit: Duration) -> ApiResult<()> {
    let (api, node) = (context.api, context.variables.node());
    let started = api.elapsed();
    loop {
        let attached = api.attached_volumes(node).await?;
        if attached.is_empty() {
            return Ok(());
        }
        if api.elapsed().saturating_sub(started) >= limit {
            context.log(format!(
                "volumes are still attached to node {node}: {}",
                attached.join(" ")
            ));
            return Ok(());
        }
        api.sleep(DETACH_POLL).await;
    }
}
