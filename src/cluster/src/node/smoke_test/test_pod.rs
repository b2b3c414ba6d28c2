//! Starts and deletes the smoke test's pod.

use std::slice;

use super::SmokeTest;
use crate::{
    StepError,
    api::{ApiError, ApiResult, PodQuery, TestPod, Write},
    error::refusal_hint,
    node::startup::{self, Daemons, Progress, SYSTEM_NAMESPACE},
    objects::{ContainerProblem, NodeCondition, Pod, PodRef},
    variables::Variables,
};

/// The label with the ID of the run that has created the pod.
const RUN_LABEL: &str = "pooldeck/run";

pub fn manifest(variables: Variables<'_>) -> TestPod {
    let labels = [
        ("app.kubernetes.io/name", "pooldeck-smoke"),
        (RUN_LABEL, variables.run()),
    ];
    TestPod {
        name: format!("pooldeck-smoke-{}", variables.node()),
        node: variables.node().to_owned(),
        image: variables.text("SMOKE_IMAGE").to_owned(),
        labels: labels
            .map(|(key, value)| (key.to_owned(), value.to_owned()))
            .into(),
        is_thorough: variables.flag("THOROUGH"),
    }
}

impl SmokeTest<'_> {
    /// Returns the pod once it is Ready.
    pub(super) async fn start_pod(&self) -> Result<PodRef, StepError> {
        self.create_pod().await?;

        let mut wait = self.wait();
        loop {
            let Some(pod) = self.find_pod().await?.filter(|pod| self.is_own(pod)) else {
                return Err(StepError::transient(
                    "the test pod was deleted",
                    "check that the Node exists, and `kubectl -n kube-system get events`",
                ));
            };
            if pod.is_ready() {
                return Ok(pod.reference());
            }
            if wait.has_stalled(self.pod_progress(&pod)).await? {
                return Err(self.explain_unstarted(pod).await?);
            }
        }
    }

    async fn create_pod(&self) -> Result<(), StepError> {
        let mut wait = self.wait();
        loop {
            let refusal = match self
                .context
                .try_write(&Write::CreateTestPod(self.manifest.clone()))
                .await
            {
                Ok(_) => return Ok(()),
                // In a new cluster, the namespace may still lack its service account.
                Err(ApiError::Refused(refusal)) => Some(refusal),
                Err(ApiError::Conflict) if self.has_own_pod().await? => return Ok(()),
                Err(ApiError::Conflict) => self.delete_pod().await.map(|()| None)?,
                Err(error) => return Err(StepError::write_failed("create the test pod", error)),
            };

            if wait.has_stalled(startup::no_progress()).await? {
                let message = "the test pod was rejected";
                return Err(match refusal {
                    Some(refusal) => StepError::timed_out(message, refusal_hint(&refusal))
                        .with_cause([refusal.message]),
                    None => StepError::timed_out(
                        message,
                        "check the finalizers of the earlier test's pod",
                    )
                    .with_cause([format!(
                        "pod {SYSTEM_NAMESPACE}/{} still exists",
                        self.manifest.name
                    )]),
                });
            }
        }
    }

    /// Returns whether the pod of this run's previous attempt can be used. Any other is a leftover.
    async fn has_own_pod(&self) -> ApiResult<bool> {
        let pod = self.find_pod().await?;
        Ok(pod.is_some_and(|pod| pod.is_active() && self.is_own(&pod)))
    }

    /// Returns whether this run has created the pod. Another node can give a mirror pod the same name
    /// and labels, and would then answer for this one.
    fn is_own(&self, pod: &Pod) -> bool {
        pod.workload.is_bare_pod() && pod.label(RUN_LABEL) == Some(self.context.variables.run())
    }

    async fn find_pod(&self) -> ApiResult<Option<Pod>> {
        let query = PodQuery {
            name: Some(&self.manifest.name),
            ..PodQuery::in_namespace(SYSTEM_NAMESPACE)
        };
        Ok(self.api.pods(query).await?.pop())
    }

    pub(super) async fn delete_pod(&self) -> Result<(), StepError> {
        let Some(pod) = self.find_pod().await? else {
            return Ok(());
        };
        self.context
            .delete("remove the test pod", &Write::DeletePod(pod.reference()))
            .await
    }

    async fn pod_progress(&self, pod: &Pod) -> Result<Progress, StepError> {
        // A pod that no scheduler or kubelet handles has no events, like one that is about to start.
        let node = self.api.node(self.node).await?;
        if pod.node.is_none() || node.is_none_or(|node| node.condition == NodeCondition::Unknown) {
            return Ok(Progress::Stalled);
        }
        startup::progress_of(self.api, slice::from_ref(pod)).await
    }

    async fn explain_unstarted(&self, pod: Pod) -> Result<StepError, StepError> {
        let mut cause = startup::pod_warnings(self.api, slice::from_ref(&pod)).await?;
        if pod.node.is_none() {
            let hint = "check the log of kube-scheduler on the control planes";
            return Ok(
                StepError::timed_out("the test pod was not scheduled", hint).with_cause(cause)
            );
        }

        let daemons = Daemons {
            context: self.context,
            namespace: None,
        };
        let daemons = daemons.pods().await?;
        cause.extend(
            self.api
                .node(self.node)
                .await?
                .into_iter()
                .flat_map(|node| node.pressures),
        );
        cause.extend(startup::pod_warnings(self.api, &daemons).await?);

        let hint = match pod.problem {
            Some(ContainerProblem::Image) => {
                "check the `smoke_image` setting, and that the node can reach its registry"
                    .to_owned()
            }
            Some(ContainerProblem::Crash { .. }) => {
                "use a BusyBox image as `smoke_image`".to_owned()
            }
            _ => startup::pod_hint(self.api, &daemons)
                .await?
                .unwrap_or_else(|| {
                    "check the CNI plugins and `journalctl -u containerd -u kubelet` on the server"
                        .to_owned()
                }),
        };
        Ok(StepError::timed_out("the test pod did not start", hint).with_cause(cause))
    }
}
