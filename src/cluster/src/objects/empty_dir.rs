//! Decides whether an `emptyDir` holds data or is scratch space.
//!
//! The API does not show what a volume contains, so this judges by how the pod's author has named and
//! mounted it. A pool that cannot accept a wrong guess sets `protect_empty_dirs`.

use std::path::Path;

use k8s_openapi::{
    api::core::v1::{Container, PodSpec, VolumeMount},
    apimachinery::pkg::apis::meta::v1::ObjectMeta,
};

/// Directories for temporary files and sockets, whatever their subdirectories are called.
const TEMPORARY_DIRECTORIES: [&str; 4] = ["/run", "/tmp", "/var/run", "/var/tmp"];

/// The same for caches, logs and configuration.
const SCRATCH_DIRECTORIES: [&str; 8] = [
    "/dev",
    "/etc",
    "/usr/local/etc",
    "/var/cache",
    // Istio adds a volume named `istio-data` to every pod of its mesh.
    "/var/lib/istio",
    "/var/lib/nginx",
    "/var/log",
    "/var/spool/nginx",
];

/// Directories in which services usually keep their state.
const STATE_DIRECTORIES: [&str; 4] = ["/export", "/prometheus", "/srv", "/var"];

const SCRATCH_WORDS: &str = "bin cache caches cert certs conf config configs configuration keys log logs \
    plugin plugins run scratch secret secrets shm sock socket sockets ssl temp tls tmp tmpfs";

const DATA_WORDS: &str = "backup backups data database datadir db jovyan mysql notebook notebooks \
    persistence persistent pgdata postgresql registry storage tsdb uploads wal";

/// What a path or a name says about a volume's content.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Sign {
    Scratch,
    Data,
}

/// Returns the mount path at which the `emptyDir` named `volume` seems to hold data, or `None` if it is
/// scratch space.
pub(super) fn data_path<'a>(pod: &ObjectMeta, spec: &'a PodSpec, volume: &str) -> Option<&'a str> {
    if is_virtual_machine(pod) {
        return None;
    }

    let init_containers = spec.init_containers.iter().flatten();
    let (sidecars, init_containers): (Vec<_>, Vec<_>) = init_containers
        .partition(|container| container.restart_policy.as_deref() == Some("Always"));
    let is_filled_at_start = init_containers.iter().any(|container| {
        writable_mounts(container, volume).next().is_some() && !sets_permissions(container)
    });

    let is_stateless = is_owned_by(pod, &["Deployment", "ReplicaSet", "ReplicationController"]);
    let name_sign = name_sign(volume);

    // What no running container can write, the next pod gets again.
    for container in spec.containers.iter().chain(sidecars) {
        for mount in writable_mounts(container, volume) {
            let path = mount.mount_path.as_str();

            // The examples of etcd and Kafka keep a StatefulSet's data in such directories.
            let is_named_as_data = !is_stateless && name_sign == Some(Sign::Data);
            if is_named_as_data && is_below(path, &TEMPORARY_DIRECTORIES) {
                return Some(path);
            }
            if is_scratch_directory(path) {
                continue;
            }

            if is_stateless && is_unused_data_directory(container, path) {
                continue;
            }

            let holds_data = match (path_sign(path), name_sign) {
                (Some(Sign::Data), _) => true,
                // Charts also call a volume `data` if an init container generates its content.
                (_, Some(Sign::Data)) => !(is_stateless && is_filled_at_start),
                (Some(Sign::Scratch), _) | (_, Some(Sign::Scratch)) => false,
                // A Deployment loses the volume in every rollout, so it needs a sign of data.
                (None, None) if is_stateless => {
                    is_below(path, &STATE_DIRECTORIES) && !is_filled_at_start
                }
                (None, None) => !is_writable_home(container, path),
            };
            if holds_data {
                return Some(path);
            }
        }
    }
    None
}

/// Returns whether a path alone shows that nobody expects its files to be kept.
pub(super) fn looks_like_scratch(path: &str) -> bool {
    is_scratch_directory(path) || path_sign(path) == Some(Sign::Scratch)
}

fn is_scratch_directory(path: &str) -> bool {
    is_below(path, &TEMPORARY_DIRECTORIES) || is_below(path, &SCRATCH_DIRECTORIES)
}

/// Returns whether the pod runs a virtual machine of `KubeVirt`. Its emptyDirs hold sockets and
/// generated files, and a migration copies what the guest has written.
pub fn is_virtual_machine(pod: &ObjectMeta) -> bool {
    is_owned_by(pod, &["VirtualMachineInstance"])
}

/// Returns whether any owner has one of the `kinds`. It need not be the controller, because a drain
/// can release a pod from its ReplicaSet.
fn is_owned_by(pod: &ObjectMeta, kinds: &[&str]) -> bool {
    let mut owners = pod.owner_references.iter().flatten();
    owners.any(|owner| kinds.contains(&owner.kind.as_str()))
}

pub(super) fn writable_mounts<'a>(
    container: &'a Container,
    volume: &str,
) -> impl Iterator<Item = &'a VolumeMount> {
    let mounts = container.volume_mounts.iter().flatten();
    mounts.filter(move |mount| mount.name == volume && mount.read_only != Some(true))
}

/// Returns whether an init container runs `chown` or `chmod`, as charts do to prepare a data directory.
fn sets_permissions(container: &Container) -> bool {
    let mut words =
        arguments(container).flat_map(|text| text.split(|c: char| !c.is_ascii_alphabetic()));
    words.any(|word| word == "chown" || word == "chmod")
}

/// Returns whether the volume only gives a hardened container a home directory for its dotfiles.
fn is_writable_home(container: &Container, path: &str) -> bool {
    has_read_only_root(container) && Path::new(path).parent() == Some(Path::new("/home"))
}

/// Returns whether a hardened container has a writable `/data` that none of its settings mention.
///
/// Charts such as Traefik's always mount one, for features that are off by default.
fn is_unused_data_directory(container: &Container, path: &str) -> bool {
    let variables = container.env.iter().flatten();
    let values = variables.filter_map(|variable| variable.value.as_ref());
    let mut settings = arguments(container).chain(values);
    path == "/data" && has_read_only_root(container) && !settings.any(|text| text.contains(path))
}

fn has_read_only_root(container: &Container) -> bool {
    let security = container.security_context.as_ref();
    security.is_some_and(|security| security.read_only_root_filesystem == Some(true))
}

fn arguments(container: &Container) -> impl Iterator<Item = &String> {
    container.command.iter().chain(&container.args).flatten()
}

pub(super) fn is_below(path: &str, directories: &[&str]) -> bool {
    let path = Path::new(path);
    directories
        .iter()
        .any(|directory| path.starts_with(directory))
}

/// Returns the last sign in a path, which is the most specific: `/data/cache` is a cache.
fn path_sign(path: &str) -> Option<Sign> {
    signs(path).last()
}

/// Returns the sign in a volume's name. Both `cache-storage` and `data-cache` are caches.
fn name_sign(name: &str) -> Option<Sign> {
    if signs(name).any(|sign| sign == Sign::Scratch) {
        return Some(Sign::Scratch);
    }
    signs(name).next()
}

fn signs(text: &str) -> impl Iterator<Item = Sign> {
    let words = text.split(|c: char| !c.is_ascii_alphabetic());
    words.filter(|word| !word.is_empty()).filter_map(|word| {
        let is_in = |list: &str| {
            list.split(' ')
                .any(|known| known.eq_ignore_ascii_case(word))
        };
        if is_in(SCRATCH_WORDS) {
            Some(Sign::Scratch)
        } else {
            is_in(DATA_WORDS).then_some(Sign::Data)
        }
    })
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn holds_data(kind: &str, name: &str, spec: &Value) -> bool {
        let owner = json!({"apiVersion": "apps/v1", "kind": kind, "name": "app", "uid": "u"});
        let pod = serde_json::from_value(json!({"ownerReferences": [owner]})).unwrap();
        data_path(&pod, &serde_json::from_value(spec.clone()).unwrap(), name).is_some()
    }

    fn mounting(name: &str, path: &str) -> Value {
        json!([{"name": "c", "volumeMounts": [{"name": name, "mountPath": path}]}])
    }

    #[test]
    fn name_path_and_owner_decide() {
        // The results are for a Deployment, and for the other kinds.
        for (name, path, expected) in [
            ("v", "/tmp", [false, false]),
            ("data", "/tmp/prometheus", [false, true]),
            ("datadir", "/var/run/etcd", [false, true]),
            ("data", "/usr/local/etc/haproxy", [false, false]),
            ("istio-data", "/var/lib/istio/data", [false, false]),
            ("v", "/app/plugins", [false, false]),
            ("v", "/data/cache", [false, false]),
            ("socket-dir", "/csi", [false, false]),
            ("scratch-data", "/controller", [false, false]),
            ("v", "/work", [false, true]),
            ("v", "/home/alice", [false, true]),
            ("v", "/tmpl", [false, true]),
            ("v", "/registry", [true, true]),
            ("v", "/prometheus", [true, true]),
            ("v", "/home/jovyan", [true, true]),
            ("v", "/var/lib/rabbitmq", [true, true]),
            ("jenkins-home", "/var/jenkins_home", [true, true]),
            ("mssql", "/var/opt/mssql", [true, true]),
            ("cache", "/data", [true, true]),
            ("data", "/kafka-logs", [true, true]),
            ("main-db", "/alertmanager", [true, true]),
        ] {
            let spec = json!({"containers": mounting(name, path)});
            let found = ["ReplicaSet", "StatefulSet"].map(|kind| holds_data(kind, name, &spec));
            assert_eq!(found, expected, "{name} on {path}");
            assert_eq!(holds_data("Deployment", name, &spec), expected[0]);
            assert_eq!(holds_data("Job", name, &spec), expected[1]);
            assert!(!holds_data("VirtualMachineInstance", name, &spec));
        }
    }

    #[test]
    fn init_container_outweighs_only_weak_signs_in_a_deployment() {
        for (kind, path, expected) in [
            ("ReplicaSet", "/var/lib/daemon", false),
            ("ReplicaSet", "/var/lib/daemon/data", true),
            ("StatefulSet", "/var/lib/daemon", true),
        ] {
            let containers = mounting("data", path);
            let spec = json!({"initContainers": containers, "containers": containers});
            assert_eq!(holds_data(kind, "data", &spec), expected, "{kind} {path}");
        }
    }

    #[test]
    fn init_container_that_sets_permissions_does_not_fill_the_volume() {
        let containers = mounting("storage", "/prometheus");
        let mut spec = json!({"initContainers": containers, "containers": containers});
        spec["initContainers"][0]["command"] = json!(["sh", "-c", "/bin/chown -R 65534 ."]);
        assert!(holds_data("ReplicaSet", "storage", &spec));
    }

    #[test]
    fn data_directory_of_a_hardened_deployment_counts_only_if_a_setting_names_it() {
        let mut spec = json!({"containers": mounting("data", "/data")});
        spec["containers"][0]["securityContext"] = json!({"readOnlyRootFilesystem": true});
        assert!(!holds_data("ReplicaSet", "data", &spec));
        assert!(holds_data("StatefulSet", "data", &spec));

        spec["containers"][0]["args"] = json!(["--acme.storage=/data/acme.json"]);
        assert!(holds_data("ReplicaSet", "data", &spec));
    }

    #[test]
    fn only_running_containers_write_data() {
        let mut spec = json!({"initContainers": mounting("data", "/data"), "containers": []});
        assert!(!holds_data("StatefulSet", "data", &spec));

        spec["initContainers"][0]["restartPolicy"] = "Always".into();
        assert!(holds_data("StatefulSet", "data", &spec));
    }

    #[test]
    fn home_of_a_container_with_a_read_only_root_is_scratch() {
        for (path, expected) in [("/home/app", false), ("/home/jovyan", true), ("/v", true)] {
            let mut spec = json!({"containers": mounting("v", path)});
            spec["containers"][0]["securityContext"] = json!({"readOnlyRootFilesystem": true});
            assert_eq!(holds_data("StatefulSet", "v", &spec), expected, "{path}");
        }
    }
}
