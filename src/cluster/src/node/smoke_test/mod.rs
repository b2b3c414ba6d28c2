//! Proves that a node can run a networked pod, and then removes its startup taint.
//!
//! The pod on another node is a CoreDNS replica, so the test starts nothing on other nodes. Failed
//! traffic is a permanent failure. A pod that does not start is a timeout, because waiting may help.
//!
//! | Variable | Meaning |
//! |---|---|
//! | `TEST` | Tells apart several tests of one node in a run |
//! | `SYSTEM_PODS` | The test first waits for the node's CNI, kube-proxy and control-plane pods. |
//! | `REBOOTED` | The node has rebooted since its cordon, so those pods must have started again. |
//! | `GPUS` | The node must also advertise that many GPUs. |
//! | `LOCAL_PEER` | CoreDNS on the node itself serves if no other node has a replica. |
//! | `THOROUGH` | It also tests what else an ordinary pod needs. |
//! | `FORCED` | An operator has skipped the test. |

mod test_pod;
mod thorough;
mod traffic;

use std::time::Duration;

use jiff::Timestamp;
use pooldeck_model::STARTUP_TAINT;

use super::{
    gpus,
    startup::{self, SYSTEM_NAMESPACE, Wait},
};
use crate::{
    Check, StepError,
    api::{ApiResult, ClusterRead, NodeChange, PodQuery, TestPod},
    context::Context,
    objects::{Node, Pod},
    variables::Variables,
};

/// The annotation with the ID of the last test that the node has passed. It is written last, so an
/// interrupted test is repeated, and its pod is removed.
const PASSED_ANNOTATION: &str = "pooldeck/smoke-tested";

/// How long each wait of the test lasts without progress.
const STALL_LIMIT: Duration = Duration::from_secs(90);

/// How long a kubelet may take to report its pods after it has reported a new boot. A wrong clock makes
/// the test wait this long.
const STALE_STATUS_LIMIT: Duration = Duration::from_secs(10);
const STALE_STATUS_POLL: Duration = Duration::from_millis(250);

/// The test pod tolerates these taints, but they keep ordinary pods off the node. The node controller
/// removes them at its next check, which it makes every five seconds (`--node-monitor-period`).
const READINESS_TAINTS: [&str; 2] = [
    "node.kubernetes.io/not-ready",
    "node.kubernetes.io/unreachable",
];

pub async fn check(api: &dyn ClusterRead, variables: Variables<'_>) -> Result<Check, StepError> {
    if variables.flag("FORCED") {
        return Ok(Check::satisfied_because(
            "the operator has skipped the test",
        ));
    }

    let name = variables.node();
    let node = api.node(name).await?;
    let has_passed =
        node.is_some_and(|node| node.annotation(PASSED_ANNOTATION) == Some(&test_id(variables)));
    Ok(Check::unless((!has_passed).then(|| {
        format!("node `{name}` has not passed the smoke test")
    })))
}

fn test_id(variables: Variables<'_>) -> String {
    match variables.text("TEST") {
        "" => variables.run().to_owned(),
        test => format!("{}-{test}", variables.run()),
    }
}

pub async fn apply(context: &Context<'_>) -> Result<(), StepError> {
    let variables = context.variables;
    let name = variables.node();
    let test = SmokeTest::new(context);

    let cordoned_at = context
        .own_node()
        .await?
        .and_then(|node| node.cordoned_at());
    if let Some(cordoned_at) = cordoned_at
        && variables.flag("REBOOTED")
    {
        test.await_status_of_new_boot(cordoned_at).await?;
    }
    if variables.flag("SYSTEM_PODS") {
        test.await_system_pods().await?;
    }
    if variables.flag("GPUS") {
        gpus::apply(context).await?;
    }

    // Only a test that has failed removes its pod. The next attempt of any other continues with it.
    let outcome = test.run().await;
    if let Err(StepError::Failed(_)) = outcome {
        // The failure says more than an error of the cleanup would.
        test.delete_pod().await.ok();
        startup::responsive_node(context).await?;
    }
    let node = outcome?;

    test.delete_pod().await?;
    let mark_as_passed = |node: &Node| {
        Ok(NodeChange {
            annotations: [(PASSED_ANNOTATION.to_owned(), Some(test_id(variables)))].into(),
            taints: node
                .taint(STARTUP_TAINT)
                .map(|_| node.taints_without(STARTUP_TAINT)),
            ..NodeChange::default()
        })
    };
    context
        .update_node("remove the startup taint", node, mark_as_passed)
        .await?;
    context.log(format!("node {name} passed the smoke test"));
    Ok(())
}

/// One attempt of the test.
struct SmokeTest<'a> {
    context: &'a Context<'a>,
    api: &'a dyn ClusterRead,
    node: &'a str,
    manifest: TestPod,
}

impl<'a> SmokeTest<'a> {
    fn new(context: &'a Context<'a>) -> Self {
        Self {
            context,
            api: context.api,
            node: context.variables.node(),
            manifest: test_pod::manifest(context.variables),
        }
    }

    fn wait(&self) -> Wait<'a> {
        Wait::new(self.context, STALL_LIMIT)
    }

    /// Returns the Node once it has passed.
    async fn run(&self) -> Result<Node, StepError> {
        self.context
            .log(format!("starting a test pod on {}", self.node));
        let pod = self.start_pod().await?;

        self.test_traffic(&pod).await?;
        if self.manifest.is_thorough {
            self.test_thoroughly(&pod).await?;
        }
        self.await_removal_of_readiness_taints().await
    }

    /// Waits until no system pod is Ready with containers from before the reboot.
    ///
    /// After a quick reboot, the pods keep their old status for a moment. A test pod that starts then
    /// finds no network, and the kubelet tries again only after 10 to 15 seconds.
    async fn await_status_of_new_boot(&self, cordoned_at: Timestamp) -> ApiResult<()> {
        let is_stale = |pod: &Pod| {
            pod.is_ready() && pod.running_since.is_some_and(|since| since < cordoned_at)
        };

        while self.api.elapsed() < STALE_STATUS_LIMIT
            && self.system_pods().await?.iter().any(is_stale)
        {
            self.api.sleep(STALE_STATUS_POLL).await;
        }
        Ok(())
    }

    async fn await_system_pods(&self) -> Result<(), StepError> {
        let mut wait = self.wait();
        loop {
            let pods = self.system_pods().await?;
            let Some(unready) = startup::unready(&pods).next() else {
                return Ok(());
            };
            if !wait
                .has_stalled(startup::progress_of(self.api, &pods))
                .await?
            {
                continue;
            }

            startup::responsive_node(self.context).await?;
            let hint = startup::pod_hint(self.api, &pods)
                .await?
                .unwrap_or_default();
            let error = StepError::timed_out(format!("pod {} is not Ready", unready.path()), hint);
            return Err(error.with_cause(startup::pod_warnings(self.api, &pods).await?));
        }
    }

    /// Returns the node's CNI, kube-proxy and control-plane pods. Other `DaemonSet`s are left to the
    /// workload gate.
    async fn system_pods(&self) -> ApiResult<Vec<Pod>> {
        let mut pods = self.api.pods(PodQuery::on_node(self.node)).await?;
        pods.retain(|pod| {
            let is_control_plane =
                pod.namespace == SYSTEM_NAMESPACE && pod.label("tier") == Some("control-plane");
            is_control_plane || startup::is_network_daemon(pod)
        });
        Ok(pods)
    }

    async fn await_removal_of_readiness_taints(&self) -> Result<Node, StepError> {
        let mut wait = self.wait();
        loop {
            let node = startup::responsive_node(self.context).await?;
            let Some(taint) = READINESS_TAINTS
                .iter()
                .find(|key| node.taint(key).is_some())
            else {
                return Ok(node);
            };

            if wait.has_stalled(startup::no_progress()).await? {
                let error = StepError::timed_out(
                    format!("node `{}` does not accept ordinary pods", self.node),
                    "check that the node stays Ready, and the log of kube-controller-manager on the control planes",
                );
                return Err(error.with_cause([format!("the node still has the taint {taint}")]));
            }
        }
    }

    /// Returns a permanent failure. Its cause is the end of `output`, and the warnings of the node's pods.
    async fn failure(
        &self,
        message: &str,
        hint: &str,
        output: &str,
    ) -> Result<StepError, StepError> {
        let mut cause: Vec<_> = output
            .lines()
            .rev()
            .take(3)
            .map(crate::text::one_line)
            .collect();
        cause.reverse();

        let pods = self.api.pods(PodQuery::on_node(self.node)).await?;
        cause.extend(startup::pod_warnings(self.api, &pods).await?);
        Ok(StepError::failed(message, hint).with_cause(cause))
    }

    /// Returns the failure for a test that could not be run at all.
    async fn exec_failure(&self, output: &str) -> Result<StepError, StepError> {
        let hint = "allow TCP port 10250 from the control planes, and use a BusyBox image as `smoke_image`";
        self.failure("cannot run commands in the test pod", hint, output)
            .await
    }
}
