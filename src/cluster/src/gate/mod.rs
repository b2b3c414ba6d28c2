//! Holds back the next batch of nodes until the workloads have recovered from the last one, and checks
//! them at the end of a run.
//!
//! A gate waits until each workload has as many available pods as when the run's previous gate
//! opened, and until the pool's own gates are open. The final check waits for the most pods that any
//! gate has seen. It also succeeds if they keep failing or the time is up, and its result names them.
//!
//! | Variable | Meaning |
//! |---|---|
//! | `FINAL` | This is the final check. |
//! | `WORKLOAD_GATE` | A gate waits for the workloads. Otherwise it only records them. |
//! | `PREDICTED_LOSSES` | The pods that need not return |
//! | `OVERRIDE` | What the operator has forced in earlier drains |
//! | `SKIPPED` | The nodes that the run leaves out. Their DaemonSet pods need not be available. |
//! | `REPORT_GATES` | The final check does not wait for the pool's own gates. |
//! | `FORCED`, `UNNEEDED` | An operator has opened this gate, or its whole batch was skipped. |
//! | `CHANGED_NODES` | The nodes that the run takes out of service |
//! | `QUIET_MS` | The milliseconds since a step of the run last changed something that pods depend on |
//! | `PASSED_RUNS` | The earlier runs that are still open. The final check deletes the state of all others. |

mod availability;
pub(crate) mod await_pods;
mod hold;
mod observer;
pub mod pool_gates;
pub mod recovery;
mod stability;
pub(crate) mod state;

use std::time::Duration;

use jiff::{SignedDuration, Timestamp};
use pooldeck_model::cluster::unavailable_workload::GateFinding;

use self::{
    availability::Shortfall,
    observer::{Observation, Observer},
    pool_gates::PoolGates,
    stability::{Disturbances, FINAL_WINDOW, GATE_WINDOW},
    state::GateState,
};
use crate::{
    Check, StepError,
    api::ClusterRead,
    cause::CauseKind,
    context::Context,
    drain::record::{self, Record},
    variables::Variables,
};

/// How long an open gate counts, so that a run that is resumed later checks again.
const VALIDITY: SignedDuration = SignedDuration::from_mins(1);

/// The longest time between two observations of a stability window.
const MAX_PAUSE: Duration = Duration::from_secs(5);

/// How many workloads and closed gates a result names.
const MAX_REPORTED_WORKLOADS: usize = 12;
const MAX_REPORTED_GATES: usize = 3;

pub(crate) async fn check(
    api: &dyn ClusterRead,
    variables: Variables<'_>,
) -> Result<Check, StepError> {
    if variables.flag("UNNEEDED") {
        return Ok(Check::SATISFIED);
    }

    let state = GateState::load(api, variables).await?;
    let is_open = state.opened.as_ref().is_some_and(|opened| {
        opened.step == variables.text("STEP") && api.now().duration_since(opened.at) < VALIDITY
    });

    // A result that cannot be read must not pass for an empty one, so the gate is then repeated.
    Ok(match state.findings {
        Some(findings) if is_open => Check::Satisfied {
            note: None,
            findings: Some(findings),
        },
        _ => Check::Unsatisfied("the gate has not opened".to_owned()),
    })
}

pub(crate) async fn apply(context: &Context<'_>) -> Result<(), StepError> {
    let Context { api, variables, .. } = *context;
    let state = GateState::load(api, variables).await?;
    let drains = Record::merge(Record::of_run(api, variables.run()).await?.into_values());
    let is_final = variables.flag("FINAL");
    if is_final && state.opened.is_none() {
        context
            .log("no gate of this run has recorded the available pods, so all pods are expected");
    }

    // The pool's own gates can depend on a server that runs no pod, such as a host of Ceph.
    let pool_gates = PoolGates::new(context);
    let is_first = !is_final && state.opened.is_none();
    let has_disturbed_workloads =
        !state.are_nodes_idle || !drains.evicted.is_empty() || !pool_gates.is_empty();

    let mut gate = Gate {
        context,
        is_final,
        is_first,
        has_disturbed_workloads,
        was_closed: !variables.text("REPORTED").is_empty(),
        pool_gates,
        observer: Observer::new(context, &state, &drains),
        observation: Observation::default(),
        closed_gates: Vec::new(),
    };
    if variables.flag("FORCED") {
        context.log("the operator has ended the wait");
        gate.observe(is_final).await?;
    } else {
        gate.hold().await?;
    }
    gate.pool_gates.delete_jobs().await;

    // The result has room for only some of them.
    for shortfall in gate.observation.ended_by_shutdown() {
        context.log(format!(
            "{}: {}",
            shortfall.workload.key(),
            shortfall.cause.reason
        ));
    }

    let findings = gate.findings(is_final);
    let observation = gate.observation;
    let mut state = state.clone();
    if is_first {
        state.are_nodes_idle = stability::are_nodes_idle(api, variables).await?;
    }
    state.open(context, &observation.counts, findings).await?;
    if !is_final {
        context.log(format!("the gate for {} is open", variables.text("BATCH")));
        return Ok(());
    }

    state::delete_ended(context).await;
    // After a failure the records stay, because a repeated check must find the same Jobs.
    if !observation
        .shortfalls
        .iter()
        .any(|shortfall| shortfall.workload.is_job())
    {
        record::delete_all(context, variables.run()).await;
    }
    Ok(())
}

/// One attempt of a gate or of the final check.
#[expect(
    clippy::struct_excessive_bools,
    reason = "independent properties of an attempt"
)]
struct Gate<'a> {
    context: &'a Context<'a>,
    is_final: bool,
    /// The run has disrupted nothing yet.
    is_first: bool,
    /// The run has changed a node that a workload may depend on.
    has_disturbed_workloads: bool,
    /// This attempt or an earlier one had to wait.
    was_closed: bool,
    pool_gates: PoolGates<'a>,
    observer: Observer<'a>,
    /// The latest state of the workloads.
    observation: Observation,
    /// Why the pool's own gates were closed at that time.
    closed_gates: Vec<String>,
}

impl Gate<'_> {
    /// Returns when the gate is open, or when the final check has no time left.
    async fn hold(&mut self) -> Result<(), StepError> {
        loop {
            let reasons = self.lasting_reasons().await?;
            if reasons.is_empty() {
                return Ok(());
            }

            self.was_closed = true;
            let waiting = hold::describe(&reasons);
            if hold::has_time(self.context.variables, self.context.waited()) {
                hold::pause(self.context, waiting).await?;
            } else if self.is_final {
                return Ok(());
            } else {
                return Err(StepError::timed_out(
                    format!("timed out {waiting}"),
                    "repair what the gate waits for, or correct the pool's gates",
                ));
            }
        }
    }

    /// Returns what the gate waits for. It is empty only if there was nothing until the end of the
    /// stability window.
    async fn lasting_reasons(&mut self) -> Result<Vec<String>, StepError> {
        // Listing a large cluster takes seconds, and its first results are as old as its start.
        let api = self.context.api;
        let (elapsed, observed_at) = (api.elapsed(), api.now());
        let mut reasons = self.reasons().await?;

        let mut remaining = self.remaining_window(elapsed, observed_at);
        while reasons.is_empty() && !remaining.is_zero() {
            let pause = remaining.min(MAX_PAUSE);
            api.sleep(pause).await;
            remaining = remaining.saturating_sub(pause);
            reasons = self.reasons().await?;
        }

        // A Job's result would be outdated by the time that the other gates open.
        if !reasons.is_empty() {
            self.pool_gates.delete_jobs().await;
            return Ok(reasons);
        }

        if self.context.variables.flag("REPORT_GATES") {
            return Ok(Vec::new());
        }
        self.closed_gates = self.pool_gates.closed_by_jobs().await?;
        Ok(self.closed_gates.clone())
    }

    /// Returns how much longer the latest observation must stay true for the gate to open. It began at
    /// `observed_at`, which was `elapsed` after the start of the attempt.
    fn remaining_window(&self, elapsed: Duration, observed_at: Timestamp) -> Duration {
        if self.is_first {
            return Duration::ZERO;
        }

        // Whatever held the gate has recovered only since the previous observation.
        let window = if self.is_final {
            FINAL_WINDOW
        } else {
            GATE_WINDOW
        };
        if self.was_closed {
            return window;
        }

        let quiet_before = Duration::from_millis(self.context.variables.number("QUIET_MS"));
        let since_change = quiet_before + elapsed;
        let disturbances = Disturbances {
            since_change: self.has_disturbed_workloads.then_some(since_change),
            last_start: self.observation.last_start,
        };
        disturbances.remaining(window, observed_at)
    }

    /// Returns the workloads and the gates on objects that hold the step now.
    async fn reasons(&mut self) -> Result<Vec<String>, StepError> {
        self.observe(true).await?;
        let variables = self.context.variables;

        let awaits_workloads = if self.is_final {
            !self.keep_failing()
        } else {
            variables.flag("WORKLOAD_GATE")
        };

        let mut reasons = Vec::new();
        for shortfall in self
            .observation
            .shortfalls
            .iter()
            .filter(|_| awaits_workloads)
        {
            let needed = if self.is_final {
                shortfall.needed
            } else {
                shortfall.at_previous_gate
            };
            if shortfall.available < needed && !variables.has_given_up(&shortfall.workload) {
                reasons.push(shortfall.describe(needed));
            }
        }

        if !variables.flag("REPORT_GATES") {
            reasons.extend(self.closed_gates.iter().cloned());
        }
        Ok(reasons)
    }

    async fn observe(&mut self, with_pool_gates: bool) -> Result<(), StepError> {
        self.observation = self.observer.observe().await?;
        self.context.reporter.report_findings(self.findings(false));

        if with_pool_gates {
            self.closed_gates = self.pool_gates.closed_by_objects().await?;
        }
        Ok(())
    }

    /// Returns whether it is pointless for the final check to wait longer for the workloads.
    fn keep_failing(&self) -> bool {
        // The pods that a shutdown has ended must not hide those that are starting.
        let causes: Vec<_> = self
            .observation
            .diagnosed()
            .map(|shortfall| shortfall.cause.kind)
            .collect();
        if causes.is_empty() {
            return true;
        }
        if causes.contains(&CauseKind::Starting) {
            return false;
        }

        // An application often exits until the services that it needs have started, and then waits for
        // the kubelet's restart backoff.
        let may_recover = causes.iter().any(|cause| {
            matches!(
                cause,
                CauseKind::Crashing
                    | CauseKind::Restarted
                    | CauseKind::Dependent
                    | CauseKind::Missing
            )
        });
        self.context.waited() >= Duration::from_mins(if may_recover { 3 } else { 1 })
    }

    fn findings(&self, with_pool_gates: bool) -> Vec<GateFinding> {
        let gates = self
            .closed_gates
            .iter()
            .filter(|_| with_pool_gates)
            .take(MAX_REPORTED_GATES);
        let workloads = self
            .observation
            .shortfalls
            .iter()
            .take(MAX_REPORTED_WORKLOADS);

        let mut findings: Vec<_> = gates
            .map(|gate| GateFinding::ClosedGate { gate: gate.clone() })
            .collect();
        findings.extend(workloads.map(Shortfall::finding));
        findings
    }
}
