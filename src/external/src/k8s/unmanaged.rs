//! Observes a cluster that is not a pool, once, through a kubeconfig or from a recording.

use std::{collections::BTreeSet, error::Error, iter, path::Path, sync::Arc, time::Duration};

use jiff::Timestamp;
use kube::{
    Client, Config,
    client::AuthError,
    config::{KubeConfigOptions, Kubeconfig, KubeconfigError},
};
use pooldeck_model::{
    ClusterStatus, Diagnostic, ErrorKind, ServerName,
    cluster::replacement::{CheckDemand, CheckPurpose, ReplacementProblem},
    pool::patching::PatchingSettings,
};
use tokio::{
    sync::{mpsc, watch::channel},
    time::timeout,
};

use super::{
    lists::Lists,
    recording::Recording,
    replacements::CheckRequest,
    retries,
    watch::{self, Purpose},
};

/// Limit for the first response. It leaves time to log in through an exec plugin.
const CONNECT_TIMEOUT: Duration = Duration::from_mins(2);

/// Limit for the TCP connection, so that a wrong address fails soon.
const TCP_TIMEOUT: Duration = Duration::from_secs(10);

/// Limit for all checks. The workloads that remain are shown as not checked.
const CHECKS_TIMEOUT: Duration = Duration::from_mins(1);

/// A cluster's status, with checks of the workloads on one node.
#[derive(Debug, Clone, Default)]
pub struct Observation {
    /// Its checks do not report what is in `not_checked`, so the caller must.
    pub status: ClusterStatus,
    /// The requests of the checks that were not permitted, such as `dry runs of evictions`.
    pub not_checked: BTreeSet<String>,
    /// The resources that could not be listed, such as `persistentvolumes`.
    pub unlisted: BTreeSet<String>,
    /// The resources of which a recording has no object.
    pub absent: BTreeSet<String>,
}

impl Observation {
    /// Observes the cluster of the current context in `kubeconfig`.
    ///
    /// The file is the user's own, so its exec plugins run, unlike those of a pool's kubeconfig.
    pub async fn of_cluster(
        kubeconfig: &Path,
        settings: &PatchingSettings,
        node: &str,
    ) -> Result<Self, Diagnostic> {
        let client = load_client(kubeconfig).await.map_err(|error| {
            let message = format!("failed to load the kubeconfig {}", kubeconfig.display());
            let hint = "if kubectl works with it, pass the output of `kubectl get` to `--objects`";
            Diagnostic::invalid_input(message, hint).with_cause(causes(&*error))
        })?;

        let failure = |cause: String| {
            Diagnostic::new(ErrorKind::Unavailable, "failed to read the cluster")
                .with_cause(cause)
                .with_hint("check that `kubectl get nodes,pods -A` works with this kubeconfig")
        };
        match timeout(CONNECT_TIMEOUT, client.apiserver_version()).await {
            // Any answer of the API server shows that it is reachable.
            Ok(Ok(_) | Err(kube::Error::Api(_))) => (),
            Ok(Err(error)) => return Err(failure(causes(&error))),
            Err(_) => return Err(failure("the API server did not respond".to_owned())),
        }
        Self::observe(client, settings, node).await.map_err(failure)
    }

    /// Observes the objects of a file.
    ///
    /// # Errors
    /// Returns the cause if a node or a pod is malformed, or a limit is exceeded.
    pub async fn of_recording(
        recording: Recording,
        settings: &PatchingSettings,
        node: &str,
    ) -> Result<Self, String> {
        let recording = Arc::new(recording);
        let mut observation =
            Self::observe(Arc::clone(&recording).client(), settings, node).await?;
        observation.absent = recording.absent();
        Ok(observation)
    }

    /// Watches the cluster until every kind is listed and the workloads on `node` are checked.
    async fn observe(
        client: Client,
        settings: &PatchingSettings,
        node: &str,
    ) -> Result<Self, String> {
        let demand = CheckDemand::new(CheckPurpose::Preview, Timestamp::now());
        let server = ServerName::of_node(node);
        let (checks, mut requests) = mpsc::channel(1);
        let (sender, mut latest) = channel(Self::default());

        let mut on_update = |status: ClusterStatus, lists: &Lists| {
            // Repeated for each snapshot, because a new pod may have arrived.
            let unchecked = status.unchecked_workloads(&server, demand);
            drop(checks.try_send(CheckRequest {
                workloads: unchecked.into_iter().cloned().collect(),
                demand,
            }));
            sender.send_replace(Self {
                status,
                unlisted: lists.incomplete().map(str::to_owned).collect(),
                ..Self::default()
            });
        };
        let purpose = Purpose::Preview(settings);
        let watch = watch::follow(client, purpose, || true, &mut requests, &mut on_update);

        let is_complete = |seen: &Self| seen.status.unchecked_workloads(&server, demand).is_empty();
        let complete = async {
            // The sender outlives this future, and the checks that time out stay unchecked.
            drop(latest.changed().await);
            drop(timeout(CHECKS_TIMEOUT, latest.wait_for(is_complete)).await);
        };

        tokio::select! {
            error = Box::pin(watch) => return Err(error.to_string()),
            () = complete => (),
        }
        let mut observation = latest.borrow().clone();
        observation.collect_not_checked();
        Ok(observation)
    }

    /// Moves what was not permitted from the checks to `not_checked`. It is the same for most workloads,
    /// and would make every one of them uncertain.
    fn collect_not_checked(&mut self) {
        for check in Arc::make_mut(&mut self.status.replacements) {
            check.findings.retain(|finding| {
                let ReplacementProblem::NotPermitted(requests) = &finding.problem else {
                    return true;
                };
                self.not_checked.insert(requests.clone());
                false
            });
        }
    }
}

async fn load_client(path: &Path) -> Result<Client, Box<dyn Error>> {
    let kubeconfig = Kubeconfig::read_from(path)?;
    let mut config =
        Config::from_custom_kubeconfig(kubeconfig, &KubeConfigOptions::default()).await?;
    config.connect_timeout = Some(TCP_TIMEOUT);
    Ok(retries::client(config)?)
}

/// Formats an error with those of its sources that it does not quote already.
fn causes(error: &(dyn Error + 'static)) -> String {
    let chain = || iter::successors(Some(error), |&error| error.source());
    if let Some(text) = chain().find_map(without_credentials) {
        return text;
    }

    let mut text = error.to_string();
    for source in chain().skip(1) {
        let cause = source.to_string();
        if !text.contains(&cause) {
            text = format!("{text}: {cause}");
        }
    }
    text
}

/// Describes an error whose own message quotes the kubeconfig, or the output of its exec plugin.
fn without_credentials(error: &(dyn Error + 'static)) -> Option<String> {
    if let Some(KubeconfigError::Parse(error)) = error.downcast_ref() {
        let line = error.location().map(|at| format!(" at line {}", at.line()));
        return Some(format!("invalid kubeconfig{}", line.unwrap_or_default()));
    }

    match error.downcast_ref()? {
        AuthError::AuthExecRun { out, .. } => {
            let stderr = String::from_utf8_lossy(&out.stderr);
            let text = format!("its exec plugin failed ({}) {stderr}", out.status);
            Some(text.trim_end().to_owned())
        }
        AuthError::AuthExecParse(_) => Some("its exec plugin printed no ExecCredential".to_owned()),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use axum::{
        body::Body,
        http::{Request, Response},
    };
    use serde_json::json;

    use super::*;

    #[tokio::test]
    async fn errors_of_a_kubeconfig_quote_no_credentials() {
        let exec = |script: &str| {
            let plugin = json!({"apiVersion": "client.authentication.k8s.io/v1", "command": "sh", "args": ["-c", script]});
            json!({"exec": plugin}).to_string()
        };
        for (user, expected) in [
            ("{token: hunter2".to_owned(), "invalid kubeconfig at line"),
            (exec("echo hunter2; exit 1"), "its exec plugin failed"),
            (exec("echo '{status: hunter2}'"), "no ExecCredential"),
        ] {
            let file = tempfile::NamedTempFile::new().unwrap();
            let text = format!(
                "current-context: a
contexts: [{{name: a, context: {{cluster: a, user: a}}}}]
clusters: [{{name: a, cluster: {{server: 'https://127.0.0.1:1', insecure-skip-tls-verify: true}}}}]
users:
- name: a
  user: {user}
"
            );
            std::fs::write(&file, text).unwrap();

            let settings = PatchingSettings::default();
            let result = Observation::of_cluster(file.path(), &settings, "s01").await;
            let error = format!("{:?}", result.err().unwrap());
            assert!(error.contains(expected), "{error}");
            assert!(!error.contains("hunter2"), "{error}");
        }
    }

    /// Observes a node with one pod, through an account that may only read, and not `forbidden`.
    async fn observe_without(forbidden: &'static str) -> Result<Observation, String> {
        let owner = json!({"apiVersion": "apps/v1", "kind": "ReplicaSet", "name": "shop", "uid": "1", "controller": true});
        let spec = json!({"nodeName": "w1", "containers": [{"name": "main"}]});
        let objects = json!([
            {"kind": "Node", "metadata": {"name": "w1"}},
            {"kind": "Pod", "metadata": {"namespace": "a", "name": "shop-1", "ownerReferences": [owner]}, "spec": spec},
            {"kind": "ReplicaSet", "metadata": {"namespace": "a", "name": "shop", "uid": "1"}, "spec": {"template": {"spec": spec}}},
        ]);
        let reader = Arc::new(Recording::parse(&objects.to_string()).unwrap()).client();

        let service = tower::service_fn(move |request: Request<kube::client::Body>| {
            let reader = reader.clone();
            async move {
                if request.uri().path().ends_with(forbidden) {
                    let status = json!({"status": "Failure", "code": 403, "message": "no role"});
                    let response = Response::builder().status(403);
                    return Ok(response.body(Body::from(status.to_string())).unwrap());
                }
                Ok::<_, kube::Error>(reader.send(request).await?.map(Body::new))
            }
        });
        let client = Client::new(service, "default");
        Observation::observe(client, &PatchingSettings::default(), "w1").await
    }

    #[tokio::test(start_paused = true)]
    async fn read_only_account_gets_notes_instead_of_findings() {
        let observation = observe_without("/persistentvolumes").await.unwrap();

        assert_eq!(Vec::from_iter(observation.unlisted), ["persistentvolumes"]);
        assert!(observation.not_checked.contains("dry runs of new pods"));
        let [check] = &observation.status.replacements[..] else {
            panic!("{:?}", observation.status.replacements);
        };
        assert_eq!(check.findings, []);
    }

    #[tokio::test(start_paused = true)]
    async fn forbidden_pods_end_the_observation_with_their_cause() {
        let error = observe_without("/pods").await.unwrap_err();
        assert_eq!(error, "cannot list pods: no role");
    }
}
