//! Determines how many evictions a Job survives.
//!
//! An evicted pod fails with the condition `DisruptionTarget`. That counts towards `backoffLimit`,
//! whatever the restart policy, unless a rule of `podFailurePolicy` matches first.
//!
//! Source: kubernetes/pkg/controller/job at v1.37.

use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt;
use pooldeck_model::cluster::replacement::ReplacementProblem;
use serde_json::Value;

use super::api::{self, items};
use crate::k8s::backends::printable;

/// The exit codes of a container that ends on SIGKILL and on SIGTERM.
const EXIT_CODES: [i64; 2] = [137, 143];

/// The `backoffLimit` of a Job that limits only the failures of each index.
const UNLIMITED: u32 = i32::MAX.unsigned_abs();

/// Returns what limits the replacement of the Job's `pod`, or `None` if nothing does.
pub(super) fn problem(job: &Value, pod: &Pod) -> Option<ReplacementProblem> {
    // A Job without `completions` is a work queue, which the first successful pod ends.
    if job["spec"]["completions"].is_null() && count(&job["status"]["succeeded"]) > 0 {
        let reason = "its Job starts no more pods, because one has succeeded".to_owned();
        return Some(ReplacementProblem::NotRecreated(reason));
    }

    let [killed, terminated] = EXIT_CODES.map(|code| retries_after_exit(job, pod, code));
    let retries = killed.min(terminated);
    if retries == UNLIMITED {
        return None;
    }
    if retries == 0 && killed != terminated {
        return Some(api::uncertain(
            "the Job may fail, depending on the pod's exit code",
        ));
    }

    Some(ReplacementProblem::LimitedRetries {
        job: printable(job["metadata"]["name"].as_str().unwrap_or_default()),
        retries,
    })
}

/// Returns how many evicted pods the Job replaces if they exit with `code`.
fn retries_after_exit(job: &Value, pod: &Pod, code: i64) -> u32 {
    let spec = &job["spec"];
    let rules = items(&spec["podFailurePolicy"]["rules"]);
    let rule = rules.iter().find(|rule| matches_eviction(rule, code));
    match rule.and_then(|rule| rule["action"].as_str()) {
        Some("Ignore") => return UNLIMITED,
        // A failed index is not repeated, and makes the Job fail once the others have ended.
        Some("FailJob" | "FailIndex") => return 0,
        _ => (),
    }

    let index_limit = &spec["backoffLimitPerIndex"];
    if !index_limit.is_null() && index_failures(pod) >= count(index_limit) {
        return 0;
    }

    let limit = count(&spec["backoffLimit"]);
    if limit == UNLIMITED {
        return UNLIMITED;
    }
    let status = &job["status"];
    let uncounted = items(&status["uncountedTerminatedPods"]["failed"]).len();
    limit
        .saturating_sub(count(&status["failed"]))
        .saturating_sub(u32::try_from(uncounted).unwrap_or(u32::MAX))
}

/// Returns whether a rule of `podFailurePolicy` matches an evicted pod that exits with `code`.
fn matches_eviction(rule: &Value, code: i64) -> bool {
    let codes = &rule["onExitCodes"];
    if codes.is_object() {
        let is_listed = items(&codes["values"]).contains(&code.into());
        return is_listed == (codes["operator"] == "In");
    }

    items(&rule["onPodConditions"])
        .iter()
        .any(|condition| condition["type"] == "DisruptionTarget" && condition["status"] == "True")
}

/// Returns how often the pod's index has failed before.
pub(super) fn index_failures(pod: &Pod) -> u32 {
    let annotation = pod
        .annotations()
        .get("batch.kubernetes.io/job-index-failure-count");
    annotation.and_then(|text| text.parse().ok()).unwrap_or(0)
}

/// Reads a count, which the API omits if it is zero.
fn count(value: &Value) -> u32 {
    u32::try_from(value.as_u64().unwrap_or(0)).unwrap_or(u32::MAX)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn first_matching_rule_decides_before_the_backoff_limit() {
        let on_eviction = |action| json!({"action": action, "onPodConditions": [{"type": "DisruptionTarget", "status": "True"}]});
        let fail_on = |operator, code| json!({"action": "FailJob", "onExitCodes": {"operator": operator, "values": [code]}});

        for (rules, expected) in [
            (vec![], [4, 4]),
            (vec![on_eviction("Ignore")], [UNLIMITED; 2]),
            (vec![on_eviction("FailJob")], [0, 0]),
            (vec![fail_on("In", 42)], [4, 4]),
            (vec![fail_on("In", 137)], [0, 4]),
            (vec![fail_on("NotIn", 42), on_eviction("Ignore")], [0, 0]),
            (vec![on_eviction("Count"), fail_on("NotIn", 42)], [4, 4]),
        ] {
            let job = json!({
                "spec": {"backoffLimit": 6, "podFailurePolicy": {"rules": rules}},
                "status": {"failed": 1, "uncountedTerminatedPods": {"failed": ["uid"]}},
            });
            let retries = EXIT_CODES.map(|code| retries_after_exit(&job, &Pod::default(), code));
            assert_eq!(retries, expected, "{job}");
        }
    }
}
