//! The objects of the smoke test, and the commands that it runs in its pod.

use std::time::Duration;

use axum::http::Method;
use k8s_openapi::{api::core::v1::Pod, apimachinery::pkg::apis::meta::v1::Status};
use kube::{Api, api::AttachParams};
use pooldeck_cluster::{
    api::{ApiError, ApiResult, PodTest, TestPod, TestResult},
    objects::PodRef,
};
use pooldeck_planner::steps;
use serde_json::{Value, json};
use tokio::{
    io::{AsyncRead, AsyncReadExt},
    time::timeout,
};

use super::{
    requests::{Requests, classify, decode},
    writes::pod_path,
};

const EXEC_TIMEOUT: Duration = Duration::from_secs(20);

/// Size limit for a command's output, which the node controls.
const MAX_OUTPUT_BYTES: u64 = 8 << 10;

const TOKEN_FILE: &str = "/var/run/secrets/kubernetes.io/serviceaccount/token";

/// Returns the test's pod, which meets the `restricted` Pod Security Standard.
pub(super) fn pod(pod: &TestPod) -> Value {
    let mut container = json!({
        "name": "smoke",
        "image": pod.image,
        "imagePullPolicy": "IfNotPresent",
        "command": ["sleep", "3600"],
        "securityContext": {"allowPrivilegeEscalation": false, "capabilities": {"drop": ["ALL"]}},
    });
    let mut spec = json!({
        "automountServiceAccountToken": pod.is_thorough,
        "tolerations": [{"operator": "Exists"}],
        "terminationGracePeriodSeconds": 0,
        "securityContext": {"runAsNonRoot": true, "runAsUser": 65534, "seccompProfile": {"type": "RuntimeDefault"}},
    });

    if pod.is_thorough {
        // As for the pod of a DaemonSet, an affinity makes the scheduler choose this node.
        let term = json!({"matchFields": [{"key": "metadata.name", "operator": "In", "values": [pod.node]}]});
        spec["affinity"]["nodeAffinity"]["requiredDuringSchedulingIgnoredDuringExecution"] =
            json!({"nodeSelectorTerms": [term]});
        spec["volumes"] = json!([{"name": "scratch", "emptyDir": {}}]);
        container["volumeMounts"] = json!([{"name": "scratch", "mountPath": "/mnt"}]);
        container["command"] = json!(["sh", "-c", "echo started; exec sleep 3600"]);
    } else {
        spec["nodeName"] = json!(pod.node);
    }

    spec["containers"] = json!([container]);
    json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": pod.name, "labels": pod.labels}, "spec": spec})
}

/// Returns a Service for CoreDNS, which the garbage collector deletes with `owner`.
pub(super) fn service(name: &str, owner: &PodRef) -> Value {
    let owner = json!({"apiVersion": "v1", "kind": "Pod", "name": owner.name, "uid": owner.uid});
    json!({
        "apiVersion": "v1",
        "kind": "Service",
        "metadata": {"name": name, "ownerReferences": [owner]},
        "spec": {"selector": {"k8s-app": "kube-dns"}, "ports": [{"port": 53}]},
    })
}

/// Runs a test. It fails, instead of returning an error, if only the node is at fault.
pub(super) async fn run(
    requests: &Requests,
    pod: &PodRef,
    test: &PodTest,
) -> ApiResult<TestResult> {
    let outcome = match test {
        PodTest::Traffic { peers } => {
            exec(requests, pod, script("smoke-test-traffic.sh", peers)).await
        }
        PodTest::NewService {
            name,
            address,
            external_names,
        } => {
            let arguments = [name, address].into_iter().chain(external_names);
            exec(requests, pod, script("smoke-test-pod.sh", arguments)).await
        }
        PodTest::Log => read_log(requests, pod).await,
        PodTest::Token => review_token(requests, pod).await,
    };

    match outcome {
        Ok(result) => Ok(result),
        // A kubelet that cannot be reached looks like an API server that does not answer.
        Err(error) => requests
            .read_text("/version")
            .await
            .map(|_| failed(&error.to_string())),
    }
}

fn failed(output: &str) -> TestResult {
    TestResult {
        code: 1,
        output: output.to_owned(),
    }
}

const fn passed() -> TestResult {
    TestResult {
        code: 0,
        output: String::new(),
    }
}

/// Returns the command that runs a file of `assets/steps/programs`.
fn script<'a>(name: &str, arguments: impl IntoIterator<Item = &'a String>) -> Vec<&'a str> {
    // A missing file must not pass as an empty script.
    let mut command = vec!["sh", "-c", steps::source(name).unwrap_or("exit 127"), "-"];
    command.extend(arguments.into_iter().map(String::as_str));
    command
}

async fn exec(requests: &Requests, pod: &PodRef, command: Vec<&str>) -> ApiResult<TestResult> {
    let pods = Api::<Pod>::namespaced(requests.unbounded.clone(), &pod.namespace);
    let finished = timeout(EXEC_TIMEOUT, async {
        // An admission webhook may have added a sidecar.
        let options = AttachParams::default().container("smoke");
        let mut process = pods
            .exec(&pod.name, command, &options)
            .await
            .map_err(classify)?;

        let status = process.take_status();
        let (stdout, stderr) =
            tokio::join!(read_output(process.stdout()), read_output(process.stderr()));
        let status = match status {
            Some(status) => status.await,
            None => None,
        };
        Ok(match status.as_ref().map(exit_code) {
            Some(Ok(code)) => TestResult {
                code,
                output: stdout + &stderr,
            },
            Some(Err(message)) => failed(message),
            None => failed("the command ended without an exit status"),
        })
    });

    let timed_out = |_| {
        ApiError::Unavailable(format!(
            "the command did not end within {}s",
            EXEC_TIMEOUT.as_secs()
        ))
    };
    finished.await.map_err(timed_out)?
}

async fn read_output(stream: Option<impl AsyncRead + Unpin>) -> String {
    let mut bytes = Vec::new();
    if let Some(stream) = stream {
        // What has arrived before an error is still the best explanation.
        drop(stream.take(MAX_OUTPUT_BYTES).read_to_end(&mut bytes).await);
    }
    String::from_utf8_lossy(&bytes).into_owned()
}

/// Returns the exit code of a command, or the error of one that did not run.
fn exit_code(status: &Status) -> Result<i32, &str> {
    if status.status.as_deref() == Some("Success") {
        return Ok(0);
    }

    let mut causes = status
        .details
        .iter()
        .flat_map(|details| &details.causes)
        .flatten();
    let cause = causes.find(|cause| cause.reason.as_deref() == Some("ExitCode"));
    let code = cause.and_then(|cause| cause.message.as_deref()?.parse().ok());
    code.ok_or(status.message.as_deref().unwrap_or("the command failed"))
}

async fn read_log(requests: &Requests, pod: &PodRef) -> ApiResult<TestResult> {
    let log = requests
        .read_text(&format!(
            "{}/log?container=smoke&limitBytes=1024",
            pod_path(pod)
        ))
        .await?;
    Ok(if log.is_empty() {
        failed("no log was returned")
    } else {
        passed()
    })
}

/// `BusyBox` has no dependable TLS client, so the captain presents the token. It is never logged.
async fn review_token(requests: &Requests, pod: &PodRef) -> ApiResult<TestResult> {
    let token = exec(requests, pod, vec!["cat", TOKEN_FILE]).await?;
    if token.code != 0 || token.output.is_empty() {
        return Ok(failed("the pod has no valid token"));
    }

    let review = json!({"apiVersion": "authentication.k8s.io/v1", "kind": "TokenReview", "spec": {"token": token.output}});
    let path = "/apis/authentication.k8s.io/v1/tokenreviews";
    let response: Value = decode(&requests.write(Method::POST, path, &review).await?)?;

    let status = &response["status"];
    if status["authenticated"] == true {
        return Ok(passed());
    }
    Ok(failed(
        status["error"].as_str().unwrap_or("the token was rejected"),
    ))
}
