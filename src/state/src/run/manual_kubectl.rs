//! The kubectl commands that replace a [`ClusterStep`] in the [manual procedure](super::manual).
//!
//! They make the step's changes to Nodes, so that pooldeck can resume or cancel the run afterwards.
//! They do not make its decisions, and their notes say which checks are left to the operator.
//! `assets/steps/standalone/manual-kubectl.sh` runs them.

use std::collections::BTreeMap;

use pooldeck_model::{ScriptVerb, hint::shell_word, pool::labels::MANAGED_ANNOTATION};
use pooldeck_planner::steps::ClusterStep;
use schemars::JsonSchema;
use serde::Serialize;
use serde_json::json;

/// Labels the nodes that a shutdown has cordoned.
const SHUTDOWN_LABEL: &str = "pooldeck/shutdown";
const EXCLUDE_DISRUPTION: &str = "node.kubernetes.io/exclude-disruption";
const CONTROL_PLANE: &str = "node-role.kubernetes.io/control-plane";
const EXCLUDE_FROM_BALANCERS: &str = "node.kubernetes.io/exclude-from-external-load-balancers";

/// Plain kubectl commands that apply or undo a step.
#[derive(Debug, Clone, Default, Serialize, JsonSchema)]
pub struct KubectlCommands {
    /// What must be true of the step's Node. `manual.sh` checks it before it runs the commands.
    pub only_if: Option<NodeCondition>,
    /// Command lines for a POSIX shell, in execution order.
    pub commands: Vec<String>,
    /// What the commands do not check, and the losses that the preview listed.
    pub notes: Vec<String>,
}

/// A state of the step's Node. Each also requires that the Node exists and has the planned machine ID.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, JsonSchema, strum::IntoStaticStr)]
#[serde(rename_all = "kebab-case")]
#[strum(serialize_all = "kebab-case")]
pub enum NodeCondition {
    SameMachine,
    Schedulable,
    Cordoned,
    /// The annotation `pooldeck/cordoned` names the run whose cordon the step removes.
    OwnCordon,
    NotReady,
}

impl KubectlCommands {
    /// Returns the commands for `step`, given its `POOLDECK_*` variables.
    pub(super) fn new(step: ClusterStep, verb: ScriptVerb, env: &BTreeMap<String, String>) -> Self {
        let mut builder = Builder {
            env,
            result: Self::default(),
        };

        if verb == ScriptVerb::Undo {
            match step {
                ClusterStep::Cordon => builder.uncordon(),
                ClusterStep::CordonPool => builder.uncordon_pool(),
                ClusterStep::AwaitReady => builder.delete_joined_node(),
                _ => (),
            }
            return builder.result;
        }

        match step {
            ClusterStep::AwaitGpus => builder.await_gpus(),
            ClusterStep::AwaitPods => builder.await_pods(),
            ClusterStep::AwaitReady => builder.await_ready(),
            ClusterStep::Cordon => builder.cordon(),
            ClusterStep::CordonPool => builder.cordon_pool(),
            ClusterStep::Drain => builder.drain(),
            ClusterStep::Gate => builder.gate(),
            ClusterStep::LabelNode => builder.label_node(),
            ClusterStep::RemoveNode => builder.remove_node(),
            ClusterStep::SmokeTest => builder.smoke_test(),
            ClusterStep::Uncordon => builder.uncordon(),
            ClusterStep::UncordonPool => builder.uncordon_pool(),
            ClusterStep::VerifyPool => builder.verify_pool(),
        }
        builder.result
    }

    /// Returns the lines that follow the step in the checklist, without indentation.
    pub(super) fn describe(&self) -> Vec<String> {
        let condition = self.only_if.map(|condition| match condition {
            NodeCondition::SameMachine => "Only if the Node is still this machine:",
            NodeCondition::Schedulable => "Only if the Node is this machine, and not cordoned yet:",
            NodeCondition::OwnCordon => "Only if the Node still has this step's cordon:",
            NodeCondition::Cordoned => "Only if the Node is this machine, and cordoned:",
            NodeCondition::NotReady => "Only if the Node is this machine, and not Ready:",
        });

        let mut lines = self.notes.clone();
        lines.extend(condition.map(str::to_owned));
        lines.extend(self.commands.iter().map(|command| format!("$ {command}")));
        lines
    }
}

struct Builder<'a> {
    env: &'a BTreeMap<String, String>,
    result: KubectlCommands,
}

impl<'a> Builder<'a> {
    /// Returns the variable `POOLDECK_NAME`, which is empty if it is not set.
    fn var(&self, name: &str) -> &'a str {
        let value = self.env.get(&format!("POOLDECK_{name}"));
        value.map_or("", String::as_str)
    }

    fn is_set(&self, name: &str) -> bool {
        !matches!(self.var(name), "" | "0")
    }

    /// Adds a command. The words of `template` are literal, except that `NODE` is the step's Node and
    /// `{}` is the next value. The values that are left follow them.
    fn kubectl(&mut self, template: &str, values: &[&str]) {
        let mut values = values.iter().copied();
        let mut words = vec!["kubectl"];
        for word in template.split(' ') {
            words.push(match word {
                "NODE" => self.var("NODE"),
                "{}" => values.next().unwrap_or_default(),
                _ => word,
            });
        }
        words.extend(values);

        let words: Vec<_> = words.into_iter().map(shell_word).collect();
        self.result.commands.push(words.join(" "));
    }

    fn note(&mut self, text: impl Into<String>) {
        self.result.notes.push(text.into());
    }

    fn pods_on_node(&self) -> String {
        format!("--field-selector=spec.nodeName={}", self.var("NODE"))
    }

    fn cordon(&mut self) {
        self.result.only_if = Some(NodeCondition::Schedulable);
        let patch = json!({
            "metadata": {"annotations": {"pooldeck/cordoned": self.var("RUN")}},
            "spec": {"unschedulable": true},
        });
        self.kubectl("patch node NODE -p", &[&patch.to_string()]);
    }

    fn uncordon(&mut self) {
        self.result.only_if = Some(NodeCondition::OwnCordon);
        self.kubectl("uncordon NODE", &[]);
        self.kubectl(
            "annotate node NODE pooldeck/cordoned- pooldeck/cordoned-by- pooldeck/drain-started-",
            &[],
        );
    }

    fn drain(&mut self) {
        // kubectl would cordon the node itself, and pooldeck would take that cordon for an operator's.
        self.result.only_if = Some(NodeCondition::Cordoned);
        self.kubectl("drain NODE --ignore-daemonsets --timeout=15m", &[]);

        self.note("Not checked: replacement pods, the pool's gates and consent per workload. All pods leave at once.");
        self.note("A pod with the annotation pooldeck/released already has a replacement, and needs --force.");
        self.note("kubectl refuses every emptyDir, even scratch space, and pods without a controller; append --delete-emptydir-data or --force to accept that.");
        self.note(
            "It evicts pods with hostPath data or a local PersistentVolume without a warning.",
        );
        for key in self.var("MAY_LOSE").split_whitespace() {
            self.note(match key.strip_suffix("/volume") {
                Some(workload) => {
                    format!("Previewed loss: the local PersistentVolume of {workload}")
                }
                None if key == "*" => "Previewed loss: all pods and their local data".to_owned(),
                None => format!("Previewed loss: the pod or local data of {key}"),
            });
        }
        if self.is_set("REMOVES") {
            self.note_gates();
        }
    }

    fn gate(&mut self) {
        self.kubectl("get deployments,statefulsets,daemonsets -A", &[]);
        self.note(
            "Not checked: that the workloads have recovered. Read the list before you continue.",
        );
        self.note_gates();
    }

    fn note_gates(&mut self) {
        for gate in self.var("GATES").lines() {
            self.note(format!("Not checked: the gate {gate}"));
        }
    }

    fn await_pods(&mut self) {
        for selector in self.var("WAIT_FOR").lines() {
            self.kubectl("get pods -A {} -l", &[&self.pods_on_node(), selector]);
        }
        self.note("Not checked: that these pods have finished. The drain evicts them.");
    }

    fn remove_node(&mut self) {
        if !self.is_set("LOST") {
            self.result.only_if = Some(NodeCondition::SameMachine);
            self.kubectl("delete node NODE --timeout=20s", &[]);
            return;
        }

        self.result.only_if = Some(NodeCondition::NotReady);
        self.kubectl("delete node NODE --timeout=20s", &[]);
        self.kubectl(
            "delete pods -A {} --force --grace-period=0 --wait=false",
            &[&self.pods_on_node()],
        );
        self.note("Not checked: that the server is powered off. Its volumes may take six minutes to detach.");
    }

    fn delete_joined_node(&mut self) {
        self.result.only_if = Some(NodeCondition::SameMachine);
        self.kubectl("delete node NODE --timeout=20s", &[]);
    }

    fn await_ready(&mut self) {
        self.kubectl("wait node NODE --for=create --timeout=2m", &[]);
        let machine = format!(
            "--for=jsonpath={{.status.nodeInfo.machineID}}={}",
            self.var("MACHINE_ID")
        );
        self.kubectl("wait node NODE {} --timeout=1m", &[&machine]);

        self.set_labels_and_taints();
        self.kubectl("annotate node NODE --overwrite pooldeck/joined=true", &[]);

        let token = format!("pooldeck/joins={}", self.var("NODE"));
        self.kubectl("-n kube-system delete secrets -l", &[&token]);
        if self.is_set("ETCD") {
            self.kubectl(
                "-n kube-system delete secret kubeadm-certs --ignore-not-found",
                &[],
            );
            self.note("Not checked: that every etcd member is a voter.");
        }

        if !self.is_set("AWAITS_CNI") {
            self.await_node();
        }
        self.note("Not checked: the node's address and version.");
    }

    fn await_node(&mut self) {
        self.kubectl("wait node NODE --for=condition=Ready --timeout=2m", &[]);
    }

    fn label_node(&mut self) {
        self.result.only_if = Some(NodeCondition::SameMachine);

        // A label or taint whose value changes is in both lists.
        let configured = self.configured_keys();
        for key in self.var("REMOVED").split_whitespace().map(without_value) {
            if !configured.contains(&key) {
                let verb = if key.contains(':') { "taint" } else { "label" };
                self.kubectl("{} node NODE", &[verb, &format!("{key}-")]);
            }
        }
        self.set_labels_and_taints();
    }

    /// Returns the labels and taints of the inventory, as `KEY` and `KEY:EFFECT`.
    fn configured_keys(&self) -> Vec<String> {
        let words = |name| self.var(name).split_whitespace();
        words("LABELS")
            .chain(words("TAINTS"))
            .map(without_value)
            .collect()
    }

    fn set_labels_and_taints(&mut self) {
        for mark in self.var("INHERITED").split_whitespace() {
            let verb = if mark.contains(':') { "taint" } else { "label" };
            self.kubectl("{} node NODE --overwrite {}", &[verb, mark]);
        }
        for (verb, variable) in [("label", "LABELS"), ("taint", "TAINTS")] {
            let words: Vec<_> = self.var(variable).split_whitespace().collect();
            if !words.is_empty() {
                self.kubectl(&format!("{verb} node NODE --overwrite"), &words);
            }
        }

        // kubeadm sets these two to keep pods and load balancers off a control plane.
        let suffixes = match self.var("SCHEDULABLE") {
            "0" => Some(("=", "")),
            "1" => Some(("-", "-")),
            _ => None,
        };
        if let Some((label_suffix, taint_suffix)) = suffixes {
            let label = format!("{EXCLUDE_FROM_BALANCERS}{label_suffix}");
            let taint = format!("{CONTROL_PLANE}:NoSchedule{taint_suffix}");
            self.kubectl("label node NODE --overwrite", &[&label]);
            self.kubectl("taint node NODE --overwrite", &[&taint]);
        }

        let keys = self.configured_keys().join(" ");
        if !keys.is_empty() {
            self.kubectl(
                "annotate node NODE --overwrite",
                &[&format!("{MANAGED_ANNOTATION}={keys}")],
            );
        }
    }

    /// Does not mark the Node as tested, so a resumed run still tests it.
    fn smoke_test(&mut self) {
        self.result.only_if = Some(NodeCondition::SameMachine);
        self.await_node();
        if self.var("ROLE") == "worker" {
            self.kubectl("taint node NODE pooldeck/startup-", &[]);
        }
        self.note(
            "Not checked: that a pod starts on the node, and reaches other pods, Services and DNS.",
        );
        if self.is_set("GPUS") {
            self.await_gpus();
        }
    }

    fn await_gpus(&mut self) {
        self.kubectl("get node NODE -o jsonpath={.status.allocatable}", &[]);
        let gpus = self.var("GPUS");
        self.note(format!(
            "Not checked: that the node advertises {gpus} GPUs."
        ));
    }

    fn verify_pool(&mut self) {
        self.kubectl("get nodes", &[]);
        if !self.is_set("AWAITS_CNI") {
            self.kubectl(
                "-n kube-system wait deployment coredns --for=condition=Available --timeout=2m",
                &[],
            );
        }
        self.note(
            "Not checked: that the list has exactly the pool's nodes, Ready and at its version.",
        );
    }

    fn cordon_pool(&mut self) {
        let control_planes = format!("{CONTROL_PLANE},!{EXCLUDE_DISRUPTION}");
        let excluded = format!("{EXCLUDE_DISRUPTION}=pooldeck");
        self.kubectl("label nodes -l", &[&control_planes, &excluded]);
        self.kubectl(
            "label nodes --field-selector=spec.unschedulable=false --overwrite",
            &[&format!("{SHUTDOWN_LABEL}=cordoned")],
        );
        self.kubectl("cordon -l", &[SHUTDOWN_LABEL]);
        self.note(
            "Not recorded: the running pods. The next start expects every workload to be complete.",
        );
    }

    fn uncordon_pool(&mut self) {
        self.kubectl("uncordon -l", &[SHUTDOWN_LABEL]);
        self.kubectl(
            "label nodes -l",
            &[SHUTDOWN_LABEL, &format!("{SHUTDOWN_LABEL}-")],
        );
        let excluded = format!("{EXCLUDE_DISRUPTION}=pooldeck");
        self.kubectl(
            "label nodes -l",
            &[&excluded, &format!("{EXCLUDE_DISRUPTION}-")],
        );
        self.kubectl(
            "-n kube-system delete configmap pooldeck-shutdown --ignore-not-found",
            &[],
        );
    }
}

/// Returns `KEY` for the label `KEY=VALUE`, and `KEY:EFFECT` for the taint `KEY=VALUE:EFFECT`.
fn without_value(text: &str) -> String {
    let (key, value) = text.split_once('=').unwrap_or((text, ""));
    let effect = value.find(':').map_or("", |start| &value[start..]);
    format!("{key}{effect}")
}
