//! The parts of the smoke test that only `pool test` runs: admission, logs, service account tokens,
//! volumes, a new Service and upstream DNS.

use super::{SmokeTest, test_id};
use crate::{
    StepError,
    api::{ApiError, ApiResult, PodTest, Refusal, RefusedBy, TestResult, Write},
    error::refusal_hint,
    node::startup,
    objects::PodRef,
};

// The exit codes of `assets/steps/programs/smoke-test-pod.sh`.
const VOLUME_FAILED: i32 = 21;
const NO_SERVICE: i32 = 22;
const NO_SERVICE_NAME: i32 = 23;
const NO_EXTERNAL_NAME: i32 = 24;

impl SmokeTest<'_> {
    pub(super) async fn test_thoroughly(&self, pod: &PodRef) -> Result<(), StepError> {
        self.context
            .log("testing admission, logs and the service account");
        self.test_admission().await?;

        for (test, message, hint) in [
            (
                PodTest::Log,
                "cannot read the test pod's log",
                "check /var/log/pods and `journalctl -u kubelet` on the server",
            ),
            (
                PodTest::Token,
                "the API server does not accept the test pod's service account token",
                "check the clocks of the control planes, and that they have the same /etc/kubernetes/pki/sa.pub",
            ),
        ] {
            let mut wait = self.wait();
            loop {
                let result = self.context.test(pod, &test).await?;
                if result.code == 0 {
                    break;
                }
                if wait.has_stalled(startup::no_progress()).await? {
                    return Err(self.failure(message, hint, &result.output).await?);
                }
            }
        }

        self.context
            .log("testing volumes, a new Service and upstream DNS");
        self.test_new_service(pod).await
    }

    /// Submits the pod outside `kube-system`, which most webhooks exempt.
    async fn test_admission(&self) -> Result<(), StepError> {
        let mut wait = self.wait();
        loop {
            let refusal = match self
                .context
                .try_write(&Write::TryTestPod(self.manifest.clone()))
                .await
            {
                // A policy or quota that refuses this particular pod works as intended.
                Ok(_)
                | Err(
                    ApiError::Conflict
                    | ApiError::Refused(Refusal {
                        by: RefusedBy::Policy | RefusedBy::Webhook(_),
                        ..
                    }),
                ) => return Ok(()),
                Err(ApiError::Refused(refusal)) => refusal,
                Err(error) => {
                    return Err(StepError::write_failed("submit a pod in a dry run", error));
                }
            };

            if wait.has_stalled(startup::no_progress()).await? {
                let message = "pods cannot be created in the namespace `default`";
                return Err(self
                    .failure(message, refusal_hint(&refusal), &refusal.message)
                    .await?);
            }
        }
    }

    /// The old rules of a kube-proxy that no longer syncs still serve the old Services, so the test needs
    /// a new one. Its backends are the CoreDNS pods, which the test pod has already reached.
    async fn test_new_service(&self, pod: &PodRef) -> Result<(), StepError> {
        let name = format!("pooldeck-smoke-{}", test_id(self.context.variables));
        let external_names = self.external_names().await?;
        if external_names.is_empty() {
            self.context
                .log("skipping upstream DNS: no external name to test it with");
        }

        let mut wait = self.wait();
        loop {
            // The Service of an earlier attempt is deleted with that attempt's pod, which can be at any time.
            let test = PodTest::NewService {
                address: self.service_address(&name, pod).await?,
                name: name.clone(),
                external_names: external_names.clone(),
            };
            let result = self.context.test(pod, &test).await?;
            if result.code == 0 {
                return Ok(());
            }
            if wait.has_stalled(startup::no_progress()).await? {
                return Err(self.explain_new_service(&result).await?);
            }
        }
    }

    /// Returns the address of the test's Service, which it creates if necessary.
    async fn service_address(&self, name: &str, owner: &PodRef) -> Result<String, StepError> {
        let mut wait = self.wait();
        loop {
            let write = Write::CreateTestService {
                name: name.to_owned(),
                owner: owner.clone(),
            };
            let refusal = match self.context.try_write(&write).await {
                Ok(_) | Err(ApiError::Conflict) => {
                    let address = self.api.service_address(name).await?;
                    return address.ok_or_else(|| {
                        StepError::Waiting("waiting for the test Service".to_owned())
                    });
                }
                Err(ApiError::Refused(refusal)) => refusal,
                Err(error) => {
                    return Err(StepError::write_failed("create the test Service", error));
                }
            };

            if wait.has_stalled(startup::no_progress()).await? {
                let hint = refusal_hint(&refusal);
                return Err(self
                    .failure("the test Service was rejected", hint, &refusal.message)
                    .await?);
            }
        }
    }

    /// Returns the full names of the test image's registry and of the node, if DNS knows them. A pool
    /// without such names, or whose CoreDNS does not forward, has no upstream DNS to test.
    async fn external_names(&self) -> ApiResult<Vec<String>> {
        let configuration = self.api.config_map("coredns").await?.unwrap_or_default();
        let mut lines = configuration.get("Corefile").lines();
        if !lines.any(|line| line.trim_start().starts_with("forward . ")) {
            return Ok(Vec::new());
        }

        let registry = self
            .manifest
            .image
            .split([':', '/'])
            .next()
            .unwrap_or_default();
        self.api.resolve(&[registry, self.node]).await
    }

    async fn explain_new_service(&self, result: &TestResult) -> Result<StepError, StepError> {
        let (message, hint) = match result.code {
            VOLUME_FAILED => (
                "the test pod's volumes do not work",
                "check /var/lib/kubelet and `journalctl -u kubelet`",
            ),
            NO_SERVICE => (
                "the test pod cannot reach a new Service",
                "check the logs of that node's kube-proxy and of kube-controller-manager",
            ),
            NO_SERVICE_NAME => (
                "the test pod cannot resolve a new Service",
                "check that CoreDNS can watch the API server",
            ),
            NO_EXTERNAL_NAME => (
                "the test pod cannot resolve external names",
                "check `forward` in the ConfigMap kube-system/coredns, and that pods can reach those resolvers",
            ),
            _ => return self.exec_failure(&result.output).await,
        };
        self.failure(message, hint, &result.output).await
    }
}
