//! The annotations with which a pod's owner allows or forbids its eviction.
//!
//! See the Cluster Autoscaler FAQ, and "Disruption" in Karpenter's documentation.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;

/// Returns one of Cluster Autoscaler's annotations.
pub fn autoscaler<'a>(metadata: &'a ObjectMeta, name: &str) -> Option<&'a str> {
    get(
        metadata,
        &format!("cluster-autoscaler.kubernetes.io/{name}"),
    )
}

/// Returns the value of `safe-to-evict`. A pod that also has `do-not-disrupt` is never safe.
pub fn safe_to_evict(pod: &ObjectMeta) -> Option<bool> {
    let is_safe: bool = autoscaler(pod, "safe-to-evict")?.parse().ok()?;
    (!is_safe || !do_not_disrupt(pod)).then_some(is_safe)
}

pub fn do_not_disrupt(pod: &ObjectMeta) -> bool {
    get(pod, "karpenter.sh/do-not-disrupt") == Some("true")
}

/// Returns whether the pod's `safe-to-evict-local-volumes` annotation lists `volume`.
pub fn is_disposable(pod: &ObjectMeta, volume: &str) -> bool {
    let disposable = autoscaler(pod, "safe-to-evict-local-volumes").unwrap_or_default();
    disposable.split(',').any(|listed| listed.trim() == volume)
}

fn get<'a>(metadata: &'a ObjectMeta, key: &str) -> Option<&'a str> {
    metadata.annotations.as_ref()?.get(key).map(String::as_str)
}
