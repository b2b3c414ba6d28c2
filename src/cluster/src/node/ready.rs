//! Labels a new node, waits until it is Ready, and verifies its machine ID, address and version.
//!
//! | Variable | Meaning |
//! |---|---|
//! | `ETCD` | For an additional control plane: the etcd members, each of which must list all as voters |
//! | `AWAITS_CNI` | No node can be Ready yet, so one that lacks only its network is accepted. |
//! | `REJOIN` | The Node may be that of the server's previous installation. |

use std::time::Duration;

use super::{
    labels, remove,
    startup::{self, Daemons, Progress, SYSTEM_NAMESPACE, Wait},
};
use crate::{
    Check, StepError,
    api::{ApiResult, ClusterRead, EtcdMember, PodQuery, Write},
    context::Context,
    objects::{Node, NodeCondition},
    variables::Variables,
};

/// The annotation that tells recovery that kubeadm has finished.
const JOINED_ANNOTATION: &str = "pooldeck/joined";

/// How long each wait of this step lasts without progress.
const STALL_LIMIT: Duration = Duration::from_mins(2);

/// How long a new kubelet may take to replace the status of a Node that it has found.
const REJOIN_LIMIT: Duration = Duration::from_mins(1);

pub async fn check(api: &dyn ClusterRead, variables: Variables<'_>) -> Result<Check, StepError> {
    let name = variables.node();
    let Some(node) = api.node(name).await? else {
        return Ok(Check::Unsatisfied(format!(
            "node `{name}` has not registered"
        )));
    };

    // The undo is complete when this machine has no Node, whatever its readiness.
    if variables.verifies_undo() {
        let is_other = node.machine != variables.text("MACHINE_ID");
        return Ok(Check::unless(
            is_other.then(|| format!("node `{name}` has a different machine ID")),
        ));
    }

    if let Some(problem) = problem(&node, variables) {
        return Ok(Check::Unsatisfied(problem));
    }
    Ok(Check::unless(missing_voters(api, variables).await?))
}

/// Returns the first way in which the node differs from the plan.
fn problem(node: &Node, variables: Variables<'_>) -> Option<String> {
    let name = &node.name;
    for (field, actual, variable) in [
        ("machine ID", &node.machine, "MACHINE_ID"),
        ("address", &node.address, "NODE_IP"),
        ("version", &node.kubelet_version, "VERSION"),
    ] {
        let expected = variables.text(variable);
        if actual != expected {
            return Some(format!(
                "node `{name}` has the {field} `{actual}`, expected `{expected}`"
            ));
        }
    }

    if node.annotation(JOINED_ANNOTATION) != Some("true") {
        return Some(format!("node `{name}` is not marked as joined"));
    }
    if !is_ready(node, variables) {
        return Some(format!("node `{name}` is not Ready"));
    }
    labels::describe_difference(node, &labels::initial(node, variables))
}

fn is_ready(node: &Node, variables: Variables<'_>) -> bool {
    node.is_ready()
        || (node.condition == NodeCondition::LacksNetwork && variables.flag("AWAITS_CNI"))
}

/// Describes an etcd member that does not list exactly the planned members as voters.
async fn missing_voters(
    api: &dyn ClusterRead,
    variables: Variables<'_>,
) -> ApiResult<Option<String>> {
    let describe = |members: &[EtcdMember]| {
        let names = members.iter().map(|member| {
            let role = if member.is_learner {
                "learner"
            } else {
                "voter"
            };
            format!("{} {role}", member.address)
        });
        names.collect::<Vec<_>>().join(", ")
    };

    let addresses = variables.words("ETCD").into_iter();
    let expected: Vec<_> = addresses
        .map(|address| EtcdMember {
            address: address.to_owned(),
            is_learner: false,
        })
        .collect();

    for EtcdMember { address, .. } in &expected {
        let mut members = api.etcd_members(address).await?;
        members.sort();
        if members != expected {
            let (members, expected) = (describe(&members), describe(&expected));
            return Ok(Some(format!(
                "etcd on {address} lists `{members}`, expected `{expected}`"
            )));
        }
    }
    Ok(None)
}

pub async fn apply(context: &Context<'_>) -> Result<(), StepError> {
    let variables = context.variables;
    let node = await_registration(context).await?;

    // A registered node no longer needs its token. The check looks at the annotation, so this comes first.
    let joins_etcd = !variables.text("ETCD").is_empty();
    if joins_etcd || variables.text("ROLE") != "control-plane" {
        let write = Write::DeleteJoinSecrets {
            node: node.name.clone(),
            certificates: joins_etcd,
        };
        context.write("delete the bootstrap token", &write).await?;
    }

    let mark_as_joined = |node: &Node| {
        let mut change = labels::initial(node, variables);
        if node.annotation(JOINED_ANNOTATION) != Some("true") {
            change
                .annotations
                .insert(JOINED_ANNOTATION.to_owned(), Some("true".to_owned()));
        }
        Ok(change)
    };
    context
        .update_node("label the node", node, mark_as_joined)
        .await?;

    await_readiness(context).await?;
    await_voters(context).await
}

/// Returns the Node once the server's kubelet has registered it.
async fn await_registration(context: &Context<'_>) -> Result<Node, StepError> {
    let Context { api, variables, .. } = *context;
    let name = variables.node();
    context.log(format!("waiting for node {name}"));

    let mut wait = Wait::new(context, STALL_LIMIT);
    loop {
        match api.node(name).await? {
            Some(node) if node.machine == variables.text("MACHINE_ID") => return Ok(node),
            Some(node) if !variables.flag("REJOIN") || api.elapsed() >= REJOIN_LIMIT => {
                return Err(StepError::failed(
                    format!(
                        "node `{name}` has a different machine ID ({})",
                        node.machine
                    ),
                    "check for two servers with the same name or a cloned /etc/machine-id",
                ));
            }
            _ => (),
        }

        if wait.has_stalled(startup::no_progress()).await? {
            return Err(StepError::transient(
                format!(
                    "node `{name}` has not registered within {} s",
                    STALL_LIMIT.as_secs()
                ),
                "check `journalctl -u kubelet` on that server",
            ));
        }
    }
}

async fn await_readiness(context: &Context<'_>) -> Result<(), StepError> {
    let Context { api, variables, .. } = *context;
    let name = variables.node();

    // Another CNI can be in any namespace, and may need kube-proxy.
    let cni = Daemons {
        context,
        namespace: (variables.text("CNI") == "flannel").then_some("kube-flannel"),
    };

    context.log(format!("waiting until node {name} is Ready"));
    let mut wait = Wait::new(context, STALL_LIMIT);
    loop {
        let node = api.node(name).await?;
        if node.as_ref().is_some_and(|node| is_ready(node, variables)) {
            return Ok(());
        }

        // Only a node that lacks nothing else can be helped by the CNI's pod.
        let needs_cni = node.is_some_and(|node| node.condition == NodeCondition::LacksNetwork);
        let progress = async {
            if needs_cni {
                cni.progress().await
            } else {
                Ok(Progress::Stalled)
            }
        };
        if wait.has_stalled(progress).await? {
            return Err(explain_not_ready(context, &cni).await?);
        }
    }
}

/// Returns the error for a node that stays NotReady. Its cause is the host, the CNI's pod or its DaemonSet.
async fn explain_not_ready(
    context: &Context<'_>,
    cni: &Daemons<'_>,
) -> Result<StepError, StepError> {
    let api = context.api;
    let node = startup::responsive_node(context).await?;
    let message = format!("node `{}` is not Ready", node.name);

    if node.is_ready() {
        return Ok(StepError::Waiting(format!(
            "node {} has just become Ready",
            node.name
        )));
    }
    if node.condition != NodeCondition::LacksNetwork {
        let error = StepError::timed_out(
            message,
            "check `journalctl -u containerd -u kubelet` on the server",
        );
        return Ok(error.with_cause([node.message].into_iter().chain(node.pressures)));
    }

    let pods = cni.pods().await?;
    let rejections = cni.rejections().await?;
    if let Some(hint) = startup::pod_hint(api, &pods).await? {
        let warnings = startup::pod_warnings(api, &pods).await?;
        let cause = [warnings, rejections, node.pressures, vec![node.message]].concat();
        return Ok(StepError::timed_out(message, hint).with_cause(cause));
    }
    if let Some(error) = startup::rejected(&message, rejections) {
        return Ok(error);
    }

    let hint = if cni.namespace.is_some() && !pods.is_empty() {
        "Flannel's pod is Ready; check /etc/cni/net.d and `journalctl -u containerd` on the server"
    } else {
        "check that the CNI's DaemonSet has a pod on the node: its selector and tolerations, \
         kube-controller-manager and kube-scheduler"
    };
    Ok(StepError::timed_out(message, hint).with_cause([node.message]))
}

async fn await_voters(context: &Context<'_>) -> Result<(), StepError> {
    let mut wait = Wait::new(context, STALL_LIMIT);
    loop {
        // A member does not answer while it is still a learner.
        let problem = match missing_voters(context.api, context.variables).await {
            Ok(None) => return Ok(()),
            Ok(Some(problem)) => problem,
            Err(error) => error.to_string(),
        };

        if wait.has_stalled(startup::no_progress()).await? {
            let message = format!(
                "not all etcd members became voters within {} s",
                STALL_LIMIT.as_secs()
            );
            let error = StepError::transient(
                message,
                "check the etcd log in /var/log/pods on that server",
            );
            return Err(error.with_cause([problem]));
        }
    }
}

/// Deletes this machine's Node, and its system pods, which include that of an interrupted smoke test.
pub async fn undo(context: &Context<'_>) -> Result<(), StepError> {
    let variables = context.variables;
    let node = context.api.node(variables.node()).await?;
    let Some(node) = node.filter(|node| node.machine == variables.text("MACHINE_ID")) else {
        context.log("this machine has no Node object");
        return Ok(());
    };

    remove::delete_node(context, &node).await?;
    let system_pods = PodQuery {
        namespace: Some(SYSTEM_NAMESPACE),
        ..PodQuery::on_node(&node.name)
    };
    remove::delete_pods(context, system_pods, true).await;
    Ok(())
}
