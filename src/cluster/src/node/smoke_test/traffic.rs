//! Tests pod, Service and DNS traffic from the smoke test's pod.

use pooldeck_model::shell;

use super::SmokeTest;
use crate::{
    StepError,
    api::{ApiResult, PodTest, TestResult},
    node::startup::{self, Daemons, Progress, SYSTEM_NAMESPACE},
    objects::PodRef,
};

// The exit codes of `assets/steps/programs/smoke-test-traffic.sh`.
const NO_PEER: i32 = 11;
const NO_SERVICE: i32 = 12;
const NO_DNS: i32 = 13;
const LARGE_PACKETS_LOST: i32 = 14;

const DEFAULT_FLANNEL_PORT: &str = "8472";

impl SmokeTest<'_> {
    pub(super) async fn test_traffic(&self, pod: &PodRef) -> Result<(), StepError> {
        self.context.log("waiting for CoreDNS on another node");
        let mut peers = self.await_peers().await?;

        self.context.log("testing pod, Service and DNS traffic");
        let proxy = Daemons {
            context: self.context,
            namespace: Some(SYSTEM_NAMESPACE),
        };
        let mut wait = self.wait();
        loop {
            let result = self
                .context
                .test(
                    pod,
                    &PodTest::Traffic {
                        peers: peers.clone(),
                    },
                )
                .await?;
            if result.code == 0 {
                return Ok(());
            }

            // Only Services need kube-proxy, which can start later than the test pod.
            let progress = async {
                if result.code == NO_SERVICE {
                    proxy.progress().await
                } else {
                    Ok(Progress::Stalled)
                }
            };
            if wait.has_stalled(progress).await? {
                return Err(self.explain_traffic(&result, &proxy).await?);
            }

            // CoreDNS may have moved.
            let current = self.peers().await?;
            if !current.is_empty() {
                peers = current;
            }
        }
    }

    async fn await_peers(&self) -> Result<Vec<String>, StepError> {
        let mut wait = self.wait();
        loop {
            let peers = self.peers().await?;
            if !peers.is_empty() {
                return Ok(peers);
            }
            if wait
                .has_stalled(startup::progress_in(self.api, startup::dns_pods()))
                .await?
            {
                return Err(startup::dns_timed_out(
                    self.api,
                    "no CoreDNS pod is Ready on another node",
                )
                .await?);
            }
        }
    }

    /// Returns the addresses of the Ready CoreDNS pods to test against. One that answers is enough,
    /// because another may be on a broken node.
    async fn peers(&self) -> ApiResult<Vec<String>> {
        let pods = self.api.pods(startup::dns_pods()).await?;
        let (local, mut others): (Vec<_>, Vec<_>) =
            pods.into_iter().partition(|pod| pod.is_on(self.node));

        // When a node stops responding, its pods lose only the Ready condition. They stay for five more minutes.
        others.retain(|pod| {
            pod.node.is_some() && (pod.readiness.is_ready() || !pod.containers_ready)
        });
        let uses_local = others.is_empty() && self.context.variables.flag("LOCAL_PEER");
        let peers = if uses_local { local } else { others };

        let ready = peers.into_iter().filter(|pod| pod.readiness.is_ready());
        Ok(ready.filter_map(|pod| pod.address).collect())
    }

    async fn explain_traffic(
        &self,
        result: &TestResult,
        proxy: &Daemons<'_>,
    ) -> Result<StepError, StepError> {
        let (message, hint) = match result.code {
            NO_PEER => (
                "the test pod cannot reach a pod on another node",
                self.overlay_hint(),
            ),
            NO_SERVICE => {
                let message = "the test pod cannot reach a Service";
                if let Some(error) = startup::rejected(message, proxy.rejections().await?) {
                    return Ok(error);
                }

                let hint = startup::pod_hint(self.api, &proxy.pods().await?).await?.unwrap_or_else(|| {
                    "check kube-proxy on that node, and that its firewall forwards traffic from the pod CIDR".to_owned()
                });
                (message, hint)
            }
            NO_DNS => (
                "the test pod cannot resolve cluster DNS",
                "check the CoreDNS logs and the kubelet's clusterDNS setting".to_owned(),
            ),
            LARGE_PACKETS_LOST => (
                "full-size packets between pods are lost",
                "give the nodes, and the network between them, the same MTU".to_owned(),
            ),
            _ => return self.exec_failure(&result.output).await,
        };
        self.failure(message, &hint, &result.output).await
    }

    fn overlay_hint(&self) -> String {
        let variables = self.context.variables;
        let port = variables
            .find("FLANNEL_PORT")
            .unwrap_or(DEFAULT_FLANNEL_PORT);
        let command = shell!("pooldeck pool set-sources {}", variables.text("POOL"));
        format!(
            "allow the CNI's traffic between the nodes (Flannel: UDP port {port}) and forwarding from the pod CIDR; \
             for a new subnet, check `node_networks` and run {command}; on VMware, each node may need \
             `ethtool -K flannel.1 tx-checksum-ip-generic off`, and NSX needs another `flannel_port`"
        )
    }
}
