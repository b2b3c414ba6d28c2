//! The containers, tasks and images that `ctr -n k8s.io` manages.

use std::collections::{BTreeMap, BTreeSet};

use crate::harness::{Call, Reply, Root};

/// The contents of containerd's `k8s.io` namespace.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Runtime {
    /// The labels of each container, by ID.
    pub containers: BTreeMap<String, BTreeMap<String, String>>,
    /// The process ID of each running container.
    pub tasks: BTreeMap<String, usize>,
    pub images: BTreeSet<String>,
}

impl Runtime {
    /// Starts a container in `kube-system`. `name` is also its ID and the name of its process.
    pub fn start(&mut self, name: &str, root: &Root) {
        let labels = [
            ("io.kubernetes.container.name", name),
            ("io.kubernetes.pod.namespace", "kube-system"),
        ];
        let labels = labels.map(|(key, value)| (key.to_owned(), value.to_owned()));
        self.containers.insert(name.to_owned(), labels.into());
        let pid = self.tasks.values().max().map_or(2000, |last| last + 1);
        root.write(&format!("/proc/{pid}/comm"), &format!("{name:.15}\n"));
        self.tasks.insert(name.to_owned(), pid);
    }

    /// Ends the process of a container, and returns whether it was running.
    pub fn stop(&mut self, id: &str, root: &Root) -> bool {
        let pid = self.tasks.remove(id);
        pid.inspect(|pid| root.remove(&format!("/proc/{pid}")))
            .is_some()
    }

    pub(super) fn reply(&mut self, call: &Call, root: &Root) -> Option<Reply> {
        Some(match call.operands(&["-n", "-s", "--hosts-dir"])[..] {
            ["containers", "ls", ref filters @ ..] => {
                let containers = self.containers.iter();
                let selected = containers
                    .filter(|(_, labels)| filters.iter().all(|filter| matches(filter, labels)));
                Reply::lines(selected.map(|(id, _)| id))
            }
            ["containers", "delete", id] => {
                Reply::status(!self.tasks.contains_key(id) && self.containers.remove(id).is_some())
            }
            ["tasks", "ls"] if call.has("-q") => Reply::lines(self.tasks.keys()),
            ["tasks", "ls"] => {
                let rows = (self.tasks.iter()).map(|(id, pid)| format!("{id} {pid} RUNNING"));
                Reply::lines(["TASK PID STATUS".to_owned()].into_iter().chain(rows))
            }
            ["tasks", "kill" | "delete", id] => Reply::status(self.stop(id, root)),
            ["images", "ls"] => Reply::lines(&self.images),
            ["images", "pull", image] => {
                self.images.insert(image.to_owned());
                Reply::ok()
            }
            ["images", "rm", ref images @ ..] => {
                (self.images).retain(|image| !images.contains(&image.as_str()));
                Reply::ok()
            }
            _ => return None,
        })
    }
}

/// Evaluates a filter such as `labels."a.b"==c,labels.d=="e"`.
fn matches(filter: &str, labels: &BTreeMap<String, String>) -> bool {
    filter.replace('"', "").split(',').all(|condition| {
        let label = |key: &str| labels.get(key.trim_start_matches("labels."));
        if let Some((key, pattern)) = condition.split_once("~=") {
            return label(key).is_some_and(|own| regex::Regex::new(pattern).unwrap().is_match(own));
        }
        let (key, value) = condition.split_once("==").unwrap();
        label(key).is_some_and(|own| own == value)
    })
}
