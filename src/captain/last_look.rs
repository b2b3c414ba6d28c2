
use super::{
    door::Aborted,
    step::{CheckOutcome, StepTask},
};
use crate::{
    plan::accepted_workloads,
    run::EventKind,
    ssh::{Transport, probe},
};

impl<T: Transport> StepTask<T> {
    /// Runs the first check. Before a cleanup step it also probes for foreign workloads that the
    /// operator has not confirmed, because the plan may be hours old.
    pub(super) async fn initial_check(&self) -> Result<Result<CheckOutcome, EventKind>, Aborted> {
        let checked = self.run_check().await?;
        let Some(confirmed) = accepted_workloads(&self.step) else {
            return Ok(checked);
        };
        if !matches!(checked, Ok(CheckOutcome::Unsatisfied(_))) {
            return Ok(checked);
        }
        let text = match self.transport.probe(self.host()).await {
            Ok(probed) => probed.text,
            Err(error) => return Ok(Err(self.retry_or_fail(error.text))),
        };
        let facts = match probe::parse(&text, (self.clock)()) {
            Ok((facts, _)) => facts,
            Err(error) => return Ok(Err(self.retry_or_fail(error.to_string()))),
        };
        let workloads = facts.foreign_workloads().into_iter();
        let unconfirmed: Vec<String> = workloads.filter(|it| !confirmed.contains(it.as_str())).collect();
        if unconfirmed.is_empty() {
            return Ok(checked);
        }
        let (step, server) = (self.step.id, &self.target.name);
        let reason = format!(
            "it is in use by now: {}\nhint: `pooldeck server clean {server}` shows what would go, and asks",
            unconfirmed.join(", ")
        );
        Ok(Err(EventKind::Failed { step, reason }))
    }
}
