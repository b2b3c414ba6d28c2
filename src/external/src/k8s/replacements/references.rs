//! Checks that a pod's kubelet would find the objects that the pod refers to.
//!
//! Admission does not check them, and a running pod does not notice their deletion.

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::api::core::v1::{Container, KeyToPath, PodSpec, Volume};
use pooldeck_cluster::objects::local_data;
use pooldeck_model::cluster::replacement::ReplacementProblem;
use serde_json::Value;

use super::{
    Checked,
    api::{self, Namespace, if_permitted, items},
};
use crate::k8s::backends::printable;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, strum::Display)]
enum Kind {
    ConfigMap,
    Secret,
    PersistentVolumeClaim,
}

/// The objects that a pod requires, each with the keys that it must have.
#[derive(Default)]
struct Required<'a>(BTreeMap<(Kind, &'a str), BTreeSet<&'a str>>);

/// Fails if the pod cannot start. Otherwise adds the first reason why it may not to `problems`.
pub(super) async fn check(
    namespace: &Namespace,
    spec: &PodSpec,
    problems: &mut Vec<ReplacementProblem>,
) -> Checked<()> {
    let mut doubts = Vec::new();
    for ((kind, name), keys) in Required::of(spec).0 {
        let result = look_up(namespace, kind, name, &keys).await;
        doubts.extend(if_permitted(result, problems)?.flatten());
    }

    // The kubelet pulls without a missing pull secret, which works only for a public image.
    for secret in spec.image_pull_secrets.iter().flatten() {
        let name = &secret.name;
        if name.is_empty() {
            continue;
        }
        match look_up(namespace, Kind::Secret, name, &BTreeSet::new()).await {
            Err(ReplacementProblem::CannotStart(_)) => {
                doubts.push(format!("the image pull secret {name} does not exist"));
            }
            result => doubts.extend(if_permitted(result, problems)?.flatten()),
        }
    }

    doubts.extend(node_dependency(spec));
    problems.extend(doubts.first().map(|doubt| api::uncertain(doubt)));
    Ok(())
}

/// Fails if an object is missing or unusable. Otherwise returns why it may be unusable.
///
/// Pods that need the same keys share the answer. The object itself is not kept, because it can be large.
async fn look_up(
    namespace: &Namespace,
    kind: Kind,
    name: &str,
    keys: &BTreeSet<&str>,
) -> Checked<Option<String>> {
    let ask = async {
        let object = match kind {
            Kind::ConfigMap => namespace.get("v1", "configmaps", name).await?,
            Kind::Secret => namespace.get_secret_metadata(name).await?,
            Kind::PersistentVolumeClaim => {
                namespace.get("v1", "persistentvolumeclaims", name).await?
            }
        };
        let Some(object) = object else {
            return Err(cannot_start(kind, name, "does not exist"));
        };
        check_object(kind, name, keys, &object)
    };
    namespace.references.get((kind, name, keys), ask).await
}

/// Fails if an existing object is unusable. Otherwise returns why it may be.
fn check_object(
    kind: Kind,
    name: &str,
    keys: &BTreeSet<&str>,
    object: &Value,
) -> Checked<Option<String>> {
    // A finalizer keeps a deleted claim only for as long as a pod uses it.
    if kind == Kind::PersistentVolumeClaim && !object["metadata"]["deletionTimestamp"].is_null() {
        return Err(cannot_start(
            kind,
            name,
            "is deleted as soon as its pod stops",
        ));
    }

    for key in keys {
        if kind == Kind::Secret {
            // Only a recording has the data.
            if !has_managed_key(object, key) && object["data"][key].is_null() {
                return Ok(Some(format!("Secret {name} may have no key {key}")));
            }
        } else if object["data"][key].is_null() && object["binaryData"][key].is_null() {
            return Err(cannot_start(kind, name, &format!("has no key {key}")));
        }
    }
    Ok(None)
}

/// Returns whether a Secret's `managedFields` name `key`. They can be cleared, so a key that they do
/// not name may still exist.
fn has_managed_key(secret: &Value, key: &str) -> bool {
    let field = format!("f:{key}");
    items(&secret["metadata"]["managedFields"])
        .iter()
        .any(|entry| {
            let fields = &entry["fieldsV1"];
            fields["f:data"][&field].is_object() || fields["f:stringData"][&field].is_object()
        })
}

/// Describes something that the pod expects to find on its node, which the API cannot show.
fn node_dependency(spec: &PodSpec) -> Option<String> {
    if containers(spec).any(|container| container.image_pull_policy.as_deref() == Some("Never")) {
        return Some("its image is never pulled, so the new node must have it".to_owned());
    }

    if let Some(profile) = local_profile(spec) {
        return Some(format!(
            "the new node must have the security profile {profile}"
        ));
    }

    // A writable path is reported as data that stays behind.
    used_volumes(spec)
        .filter(|volume| !local_data::is_writable_host_path(spec, volume))
        .filter_map(|volume| volume.host_path.as_ref())
        .find(|source| !local_data::is_system_path(&source.path))
        .map(|source| format!("the new node must have {}", source.path))
}

/// Returns a seccomp or `AppArmor` profile that must be installed on the node.
fn local_profile(spec: &PodSpec) -> Option<&String> {
    let of_pod = spec
        .security_context
        .iter()
        .map(|context| (&context.seccomp_profile, &context.app_armor_profile));
    let of_containers = containers(spec)
        .filter_map(|container| container.security_context.as_ref())
        .map(|context| (&context.seccomp_profile, &context.app_armor_profile));

    of_pod
        .chain(of_containers)
        .find_map(|(seccomp, app_armor)| {
            let seccomp = seccomp
                .as_ref()
                .and_then(|profile| profile.localhost_profile.as_ref());
            seccomp.or_else(|| app_armor.as_ref()?.localhost_profile.as_ref())
        })
}

fn cannot_start(kind: Kind, name: &str, problem: &str) -> ReplacementProblem {
    ReplacementProblem::CannotStart(printable(&format!("{kind} {name} {problem}")))
}

fn containers(spec: &PodSpec) -> impl Iterator<Item = &Container> {
    spec.init_containers
        .iter()
        .flatten()
        .chain(&spec.containers)
}

/// Returns the volumes that must be available. The kubelet skips those that no container mounts, but
/// the scheduler looks at every claim.
fn used_volumes(spec: &PodSpec) -> impl Iterator<Item = &Volume> {
    spec.volumes.iter().flatten().filter(|volume| {
        let mut mounts =
            containers(spec).flat_map(|container| container.volume_mounts.iter().flatten());
        volume.persistent_volume_claim.is_some() || mounts.any(|mount| mount.name == volume.name)
    })
}

fn keys(items: Option<&Vec<KeyToPath>>) -> impl Iterator<Item = &str> {
    items.into_iter().flatten().map(|item| item.key.as_str())
}

impl<'a> Required<'a> {
    fn of(spec: &'a PodSpec) -> Self {
        let mut required = Self::default();
        for container in containers(spec) {
            required.add_environment(container);
        }
        for volume in used_volumes(spec) {
            required.add_volume(volume);
        }
        required
    }

    fn add(
        &mut self,
        kind: Kind,
        name: &'a str,
        optional: Option<bool>,
        keys: impl IntoIterator<Item = &'a str>,
    ) {
        if optional != Some(true) {
            self.0.entry((kind, name)).or_default().extend(keys);
        }
    }

    fn add_environment(&mut self, container: &'a Container) {
        for source in container.env_from.iter().flatten() {
            if let Some(map) = &source.config_map_ref {
                self.add(Kind::ConfigMap, &map.name, map.optional, []);
            }
            if let Some(secret) = &source.secret_ref {
                self.add(Kind::Secret, &secret.name, secret.optional, []);
            }
        }

        let variables = container.env.iter().flatten();
        for source in variables.filter_map(|variable| variable.value_from.as_ref()) {
            if let Some(map) = &source.config_map_key_ref {
                self.add(Kind::ConfigMap, &map.name, map.optional, [map.key.as_str()]);
            }
            if let Some(secret) = &source.secret_key_ref {
                self.add(
                    Kind::Secret,
                    &secret.name,
                    secret.optional,
                    [secret.key.as_str()],
                );
            }
        }
    }

    fn add_volume(&mut self, volume: &'a Volume) {
        if let Some(map) = &volume.config_map {
            self.add(
                Kind::ConfigMap,
                &map.name,
                map.optional,
                keys(map.items.as_ref()),
            );
        }
        if let Some(secret) = &volume.secret
            && let Some(name) = &secret.secret_name
        {
            self.add(
                Kind::Secret,
                name,
                secret.optional,
                keys(secret.items.as_ref()),
            );
        }
        if let Some(claim) = &volume.persistent_volume_claim {
            self.add(Kind::PersistentVolumeClaim, &claim.claim_name, None, []);
        }
        if let Some(csi) = &volume.csi
            && let Some(secret) = &csi.node_publish_secret_ref
        {
            self.add(Kind::Secret, &secret.name, None, []);
        }

        let projections = volume
            .projected
            .iter()
            .flat_map(|projected| &projected.sources);
        for source in projections.flatten() {
            if let Some(map) = &source.config_map {
                self.add(
                    Kind::ConfigMap,
                    &map.name,
                    map.optional,
                    keys(map.items.as_ref()),
                );
            }
            if let Some(secret) = &source.secret {
                self.add(
                    Kind::Secret,
                    &secret.name,
                    secret.optional,
                    keys(secret.items.as_ref()),
                );
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_a_localhost_profile_depends_on_the_node() {
        for (profile, is_local) in [
            (json!({"type": "RuntimeDefault"}), false),
            (
                json!({"type": "Localhost", "localhostProfile": "audit.json"}),
                true,
            ),
        ] {
            let spec = json!({"containers": [{"name": "app", "securityContext": {"seccompProfile": profile}}]});
            assert_eq!(
                node_dependency(&api::decode(&spec).unwrap()).is_some(),
                is_local
            );
        }
    }
}
