//! Models of the scripts that run kubectl on a control plane: await-ready, cordon, uncordon,
//! remove-node and verify-pool.

use std::time::Duration;

use pooldeck_model::{ScriptVerb, script::exit};

use super::{ScriptCall, ScriptExit, Shell};
use crate::{
    cluster::{SimCluster, SimNode},
    fault::CniFault,
    host::SimHost,
    simulator::SimState,
};

// The limits of `await_progress` in startup-lib.sh.
const FIRST_INSPECTION: Duration = Duration::from_secs(15);
const ATTEMPT: Duration = Duration::from_mins(1);
const STALLED_AFTER: Duration = Duration::from_mins(2);
const REJECTED_AFTER: Duration = Duration::from_secs(30);

const STARTING: &str = "pod kube-flannel/kube-flannel-ds is starting";

/// Returns the cluster served by this host, or an unknown result if its API is down.
pub fn cluster<'a>(
    world: &'a mut SimState,
    call: &ScriptCall,
) -> Result<&'a mut SimCluster, ScriptExit> {
    let id = world.api_on(&call.server);
    let cluster = id.and_then(|id| world.clusters.get_mut(&id));
    cluster.ok_or_else(|| {
        ScriptExit::unknown(
            "The connection to the server was refused - did you specify the right host or port?",
        )
    })
}

/// Returns whether the control planes of a pool being destroyed were already wiped manually.
pub fn pool_is_destroyed(world: &SimState, call: &ScriptCall) -> bool {
    let ends = call.is_set("POOLDECK_ENDS");
    let machine = world.machines.get(&call.server);
    let wiped = machine.is_some_and(|host| host.disk.kubernetes.is_none() && !host.disk.etcd);
    ends && wiped && world.cluster_of(call.env("POOLDECK_POOL")).is_none()
}

pub fn node<'a>(cluster: &'a mut SimCluster, call: &ScriptCall) -> Option<&'a mut SimNode> {
    cluster.nodes.get_mut(call.env("POOLDECK_NODE"))
}

/// Turns an API error into a temporary failure.
#[expect(clippy::needless_pass_by_value, reason = "passed to `map_err`")]
pub fn retryable(error: ScriptExit) -> ScriptExit {
    ScriptExit::retry(&error.text)
}

/// Returns whether the pool has no pod network yet, so that its nodes cannot be Ready.
fn awaits_cni(call: &ScriptCall) -> bool {
    call.env("POOLDECK_AWAITS_CNI") == "1"
}

/// Checks that the Node is the planned server, has been labelled and is Ready. If the step lists etcd
/// members, etcd must have that many, all of them voters.
pub fn is_ready(world: &mut SimState, call: &ScriptCall) -> Result<(), ScriptExit> {
    let name = call.env("POOLDECK_NODE").to_owned();
    let cluster = cluster(world, call)?;

    let members = call.env("POOLDECK_ETCD").split_whitespace().count();
    let voters = cluster.etcd.values().filter(|votes| **votes).count();
    let etcd_complete = members == 0 || (voters == members && cluster.etcd.len() == members);

    let Some(node) = node(cluster, call) else {
        return Err(ScriptExit::unsatisfied(&format!(
            "node `{name}` has not registered"
        )));
    };

    // The undo deletes the Node, so it is incomplete while this server's Node exists in any state.
    if call.verifies_undo() {
        let own = node.machine == call.env("POOLDECK_MACHINE_ID");
        return ScriptExit::require(own, &format!("node `{name}` has a different machine ID"));
    }

    let found = [&node.machine, &node.address, &node.version].map(String::as_str);
    let keys = [
        "POOLDECK_MACHINE_ID",
        "POOLDECK_NODE_IP",
        "POOLDECK_VERSION",
    ];
    let expected = keys.map(|key| call.env(key));
    let text = format!(
        "node `{name}` is `{}` (ready: {}), expected `{}`",
        found.join(" "),
        node.ready,
        expected.join(" ")
    );
    ScriptExit::require(
        found == expected
            && node.annotations.contains_key("pooldeck/joined")
            && has_labels(node, call)
            && (node.ready || awaits_cni(call)),
        &text,
    )?;
    ScriptExit::require(
        etcd_complete,
        &format!("etcd has {voters} voters, expected {members}"),
    )
}

fn wanted_labels_and_taints(call: &ScriptCall) -> String {
    [call.env("POOLDECK_LABELS"), call.env("POOLDECK_TAINTS")]
        .join(" ")
        .trim()
        .to_owned()
}

fn has_labels(node: &SimNode, call: &ScriptCall) -> bool {
    let schedulable = if node.runs_workloads { "1" } else { "0" };
    let wanted = call.env("POOLDECK_SCHEDULABLE");
    node.managed == wanted_labels_and_taints(call) && (wanted.is_empty() || wanted == schedulable)
}

/// Returns the `KEY=VALUE` labels in a list of labels and taints. Only taints contain a colon.
fn parse_labels(managed: &str) -> impl Iterator<Item = (&str, &str)> {
    managed
        .split(' ')
        .filter(|word| !word.contains(':'))
        .filter_map(|label| label.split_once('='))
}

/// Replaces the node's taints, and the labels that pooldeck has set. Other labels stay.
fn set_labels(node: &mut SimNode, call: &ScriptCall) {
    for (key, _) in parse_labels(&node.managed) {
        node.labels.remove(key);
    }

    node.managed = wanted_labels_and_taints(call);
    for (key, value) in parse_labels(&node.managed) {
        node.labels.insert(key.to_owned(), value.to_owned());
    }
    node.taints = node
        .managed
        .split(' ')
        .filter_map(|word| word.parse().ok())
        .collect();

    node.runs_workloads = match call.env("POOLDECK_SCHEDULABLE") {
        "" => node.runs_workloads,
        value => value == "1",
    };
}

pub fn is_labelled(world: &mut SimState, call: &ScriptCall) -> Result<(), ScriptExit> {
    let node = node(cluster(world, call)?, call);
    ScriptExit::require(
        node.is_some_and(|node| has_labels(node, call)),
        "the labels or taints differ",
    )
}

pub async fn label(shell: &Shell) -> Result<(), ScriptExit> {
    shell.sleep(100).await;
    shell.world(|world| {
        let cluster = cluster(world, &shell.call).map_err(retryable)?;
        require_same_node(cluster, &shell.call)?;
        if let Some(node) = node(cluster, &shell.call) {
            set_labels(node, &shell.call);
        }
        Ok(())
    })
}

pub fn has_gpus(world: &mut SimState, call: &ScriptCall) -> Result<(), ScriptExit> {
    let cluster = cluster(world, call)?;
    let node = cluster.nodes.get(call.env("POOLDECK_NODE"));
    let advertised = node.map_or(0, |node| cluster.advertised_gpus(node));
    ScriptExit::require(
        call.env("POOLDECK_GPUS")
            .parse()
            .is_ok_and(|wanted: u32| wanted <= advertised),
        "the node does not advertise its GPUs",
    )
}

pub async fn await_gpus(shell: &Shell) -> Result<(), ScriptExit> {
    shell.sim.clock.sleep(STALLED_AFTER).await;
    let result = shell.world(|world| has_gpus(world, &shell.call));
    result.map_err(|error| ScriptExit::time_out(&error.text, "", "check the GPU driver"))
}

/// Annotates and labels the Node if it has registered. Returns `false` if the caller must poll again.
fn poll_new_node(world: &mut SimState, call: &ScriptCall) -> Result<bool, ScriptExit> {
    let now = world.now();
    let Some(node) = node(cluster(world, call).map_err(retryable)?, call) else {
        return Ok(false);
    };
    if node.machine != call.env("POOLDECK_MACHINE_ID") {
        let message = format!(
            "node `{}` has a different machine ID ({})",
            call.env("POOLDECK_NODE"),
            node.machine
        );
        return Err(ScriptExit::fail(
            &message,
            "check for two servers with the same name",
        ));
    }

    node.annotations
        .insert("pooldeck/joined", "true".to_owned());
    set_labels(node, call);
    Ok((node.ready || awaits_cni(call)) && now >= node.last_heartbeat)
}

/// Waits for a new Node to become Ready, and times out after [`STALLED_AFTER`] without progress.
///
/// A CNI pod that is still starting counts as progress, so the step then asks for another attempt.
pub async fn await_ready(shell: &Shell) -> Result<(), ScriptExit> {
    const POLL: Duration = Duration::from_millis(200);

    let name = shell.env("POOLDECK_NODE");
    let not_ready = format!("node `{name}` is not Ready");
    shell.print(&format!("waiting for node {name}"));

    let mut elapsed = Duration::ZERO;
    let mut idle = Duration::ZERO;
    while idle < STALLED_AFTER {
        if shell.world(|world| poll_new_node(world, &shell.call))? {
            return Ok(());
        }
        shell.sim.clock.sleep(POLL).await;
        elapsed += POLL;
        idle += POLL;

        match shell.world(|world| running_host(world, name)?.faults.cni_at(world.now())) {
            Some(CniFault::SlowUntil(_)) if elapsed >= ATTEMPT => {
                return Err(ScriptExit::in_progress(STARTING));
            }
            Some(CniFault::SlowUntil(_)) => {
                if elapsed == FIRST_INSPECTION {
                    shell.print(STARTING);
                }
                idle = Duration::ZERO;
            }
            Some(CniFault::Rejected) if idle >= REJECTED_AFTER => {
                return Err(ScriptExit::time_out(
                    &not_ready,
                    "DaemonSet kube-flannel/kube-flannel-ds: Error creating: failed calling webhook \"pods.policy.example.org\"",
                    "repair or remove that admission webhook, or exempt these objects from it",
                ));
            }
            _ => (),
        }
    }

    if shell.world(|world| running_host(world, name).is_none()) {
        return Err(ScriptExit::retry(&format!(
            "node `{name}` stopped responding"
        )));
    }
    Err(ScriptExit::time_out(
        &not_ready,
        "cni plugin not initialized",
        "check the CNI's DaemonSet",
    ))
}

/// Returns the host if its kubelet is running and connected to a cluster.
fn running_host<'a>(world: &'a SimState, name: &str) -> Option<&'a SimHost> {
    let host = world.machines.get(name)?;
    let mut clusters = world.clusters.keys();
    clusters
        .any(|id| host.is_alive_in(*id, world.now()))
        .then_some(host)
}

/// Describes a foreign cordon on a node that the step must cordon itself.
fn cordon_conflict(node: &SimNode, call: &ScriptCall) -> Option<String> {
    let owner = node.cordoned.as_deref()?;
    if call.env("POOLDECK_EXCLUSIVE") != "1" || owner == call.env("POOLDECK_RUN") {
        return None;
    }

    let name = call.env("POOLDECK_NODE");
    Some(format!(
        "node `{name}` is cordoned by an operator or another run"
    ))
}

pub fn is_cordoned(world: &mut SimState, call: &ScriptCall) -> Result<(), ScriptExit> {
    let name = call.env("POOLDECK_NODE");
    let run = call.env("POOLDECK_RUN");
    let node = node(cluster(world, call)?, call);

    if call.verifies_undo() {
        let ours = node.is_some_and(|node| node.cordoned.as_deref() == Some(run));
        return ScriptExit::require(ours, &format!("node `{name}` is not cordoned by this run"));
    }

    if let Some(conflict) = node.as_deref().and_then(|node| cordon_conflict(node, call)) {
        return Err(ScriptExit::unsatisfied(&conflict));
    }
    let schedulable = node.is_some_and(|node| node.cordoned.is_none());
    ScriptExit::require(!schedulable, &format!("node `{name}` is schedulable"))
}

/// Rejects a Node with an unexpected machine ID.
pub fn require_same_node(cluster: &mut SimCluster, call: &ScriptCall) -> Result<(), ScriptExit> {
    let expected = call.env("POOLDECK_MACHINE_ID");
    match node(cluster, call) {
        Some(node) if node.machine != expected => Err(ScriptExit::fail(
            &format!(
                "node `{}` has a different machine ID ({})",
                call.env("POOLDECK_NODE"),
                node.machine
            ),
            "the node was replaced; create a new plan",
        )),
        _ => Ok(()),
    }
}

/// Cordons the node. An existing cordon keeps its owner, so that an undo does not remove it.
pub async fn cordon(shell: &Shell) -> Result<(), ScriptExit> {
    shell.sleep(150).await;
    shell.world(|world| {
        let cluster = cluster(world, &shell.call).map_err(retryable)?;
        require_same_node(cluster, &shell.call)?;

        if let Some(node) = node(cluster, &shell.call) {
            if let Some(conflict) = cordon_conflict(node, &shell.call) {
                return Err(ScriptExit::fail(
                    &conflict,
                    "uncordon it and resume the run",
                ));
            }
            node.cordoned
                .get_or_insert_with(|| shell.env("POOLDECK_RUN").to_owned());
        }
        Ok(())
    })
}

pub async fn undo_cordon(shell: &Shell) -> Result<(), ScriptExit> {
    shell.sleep(150).await;
    if shell.world(|world| pool_is_destroyed(world, &shell.call)) {
        shell.print("the cluster no longer exists");
        return Ok(());
    }

    let run = shell.env("POOLDECK_RUN");
    let ours = shell.world(|world| {
        let cluster = cluster(world, &shell.call).map_err(retryable)?;
        if shell.call.is_set("POOLDECK_ROLLING_BACK") {
            cluster.drains.retain(|_, drain| drain.run != run);
        }

        if let Some(node) = node(cluster, &shell.call)
            && node.cordoned.as_deref() == Some(run)
        {
            node.cordoned = None;
            node.drain = None;
            return Ok(true);
        }
        Ok(false)
    })?;
    if !ours {
        shell.print("not cordoned by this run; unchanged");
    }
    Ok(())
}

/// Returns the run whose cordon an uncordon step may remove.
fn cordoning_run(call: &ScriptCall) -> &str {
    match call.env("POOLDECK_CORDONED") {
        "" => call.env("POOLDECK_RUN"),
        run => run,
    }
}

pub fn is_uncordoned(world: &mut SimState, call: &ScriptCall) -> Result<(), ScriptExit> {
    let schedulable = node(cluster(world, call)?, call).is_some_and(|node| node.cordoned.is_none());
    ScriptExit::require(schedulable, "the node is cordoned or missing")
}

pub async fn uncordon(shell: &Shell) -> Result<(), ScriptExit> {
    shell.sleep(150).await;
    let run = cordoning_run(&shell.call);

    shell.world(|world| {
        let cluster = cluster(world, &shell.call).map_err(retryable)?;
        require_same_node(cluster, &shell.call)?;
        let Some(node) = node(cluster, &shell.call) else {
            return Err(ScriptExit::fail(
                "node not found",
                "check `journalctl -u kubelet` on that server",
            ));
        };

        match node.cordoned.as_deref() {
            Some(by) if by == run => {
                node.cordoned = None;
                node.drain = None;
            }
            Some(_) => {
                let message = "the node is cordoned by an operator or another run";
                return Err(ScriptExit::fail(
                    message,
                    "run `kubectl uncordon` and retry",
                ));
            }
            None => (),
        }
        Ok(())
    })
}

pub fn is_removed(world: &mut SimState, call: &ScriptCall) -> Result<(), ScriptExit> {
    let exists = node(cluster(world, call)?, call).is_some();
    ScriptExit::require(
        !exists,
        &format!("node/{} still exists", call.env("POOLDECK_NODE")),
    )
}

/// Deletes the Node. This is also the undo of await-ready.
pub async fn remove(shell: &Shell) -> Result<(), ScriptExit> {
    shell.sleep(200).await;
    shell.world(|world| {
        if shell.call.verb == ScriptVerb::Undo && pool_is_destroyed(world, &shell.call) {
            return Ok(());
        }

        let now = world.now();
        let cluster = cluster(world, &shell.call).map_err(retryable)?;
        require_same_node(cluster, &shell.call)?;

        // A dead node is removed without a drain, so the step fails if it may be running after all.
        let ready = node(cluster, &shell.call).is_some_and(|node| node.ready);
        if shell.call.is_set("POOLDECK_MAY_BE_RUNNING") {
            return Err(ScriptExit::fail(
                "the BMC no longer confirms that the server is powered off",
                "power it off, then replace it again",
            ));
        }
        if ready && shell.call.is_set("POOLDECK_LOST") {
            let message = format!("node `{}` is Ready again", shell.env("POOLDECK_NODE"));
            return Err(ScriptExit::fail(
                &message,
                "repeat the request; the node can now be drained",
            ));
        }

        cluster.remove(shell.env("POOLDECK_NODE"), now);
        Ok(())
    })?;

    if shell.call.is_set("POOLDECK_LOST") && shell.call.is_set("POOLDECK_POWERED_OFF") {
        let name = shell.env("POOLDECK_NODE");
        shell.print(&format!("marked node {name} as out of service"));
    }
    Ok(())
}

pub fn is_pool_healthy(world: &mut SimState, call: &ScriptCall) -> Result<(), ScriptExit> {
    has_expected_nodes(world, call)?;
    let now = world.now();
    let dns = cluster(world, call)?
        .pods
        .iter()
        .any(|pod| pod.workload == "kube-system/coredns" && pod.ready_at <= now);
    ScriptExit::require(dns || awaits_cni(call), "CoreDNS is not available")
}

/// Checks that the cluster's Nodes are the pool's members. Only those that the run added must be
/// Ready and have the pool's version.
fn has_expected_nodes(world: &mut SimState, call: &ScriptCall) -> Result<(), ScriptExit> {
    let cluster = cluster(world, call)?;
    let list = |key| -> Vec<&str> { call.env(key).split_whitespace().collect() };
    let expected = list("POOLDECK_NODES");
    let lost = list("POOLDECK_NODES_LOST");
    let added = list("POOLDECK_ADDED");
    let version = call.env("POOLDECK_VERSION");

    let mut problems = Vec::new();
    for (name, node) in &cluster.nodes {
        // A force-removed server may register again before it is cleaned.
        if lost.contains(&name.as_str()) {
            continue;
        }

        let is_added = added.contains(&name.as_str());
        if !expected.contains(&name.as_str()) {
            problems.push(format!("node `{name}` is not a member of this pool"));
        } else if is_added && !node.ready && !awaits_cni(call) {
            problems.push(format!("node `{name}` is not Ready"));
        } else if is_added && node.version != version {
            problems.push(format!(
                "node `{name}` runs {}, expected {version}",
                node.version
            ));
        }
    }

    let missing = expected
        .iter()
        .filter(|name| !cluster.nodes.contains_key(**name));
    problems.extend(missing.map(|name| format!("node `{name}` is missing")));
    ScriptExit::require(problems.is_empty(), &problems.join("\n"))
}

/// Returns the output of a successful pool verification.
pub fn verify_output(call: &ScriptCall) -> String {
    format!(
        "verified the nodes of the pool: {}",
        call.env("POOLDECK_NODES")
    )
}

/// Waits up to two minutes for the pool's nodes and CoreDNS.
pub async fn verify(shell: &Shell) -> Result<(), ScriptExit> {
    shell.print("waiting for the nodes and CoreDNS");
    for _ in 0..240 {
        match shell.world(|world| is_pool_healthy(world, &shell.call)) {
            // The check that follows decides the result.
            Ok(()) => return Err(ScriptExit::in_progress("verifying the result")),
            Err(error) if error.code == exit::UNSATISFIED => {
                shell.sim.clock.sleep(Duration::from_millis(500)).await;
            }
            Err(error) => return Err(retryable(error)),
        }
    }

    // If the nodes are as expected, only CoreDNS can have held up the wait.
    shell.world(|world| has_expected_nodes(world, &shell.call).map_err(retryable))?;
    Err(ScriptExit::time_out(
        "CoreDNS is not available",
        "no node has room for it",
        "see `kubectl -n kube-system describe pods -l k8s-app=kube-dns`",
    ))
}
