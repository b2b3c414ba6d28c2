//! Models of the scripts that run kubectl on a control plane: await-ready, cordon, uncordon,
//! remove-node and verify-pool.

use std::time::Duration;

use pooldeck_model::ScriptVerb;

use super::{ScriptCall, ScriptExit, Shell};
use crate::{
    cluster::{SimCluster, SimNode},
    fault::CniFault,
    host::SimHost,
    simulator::SimState,
};

// The limits of `await_progress` in startup-lib.sh.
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
    let ends = !call.env("POOLDECK_ENDS").is_empty();
    let machine = world.machines.get(&call.server);
    let wiped = machine.is_some_and(|it| it.disk.kubernetes.is_none() && !it.disk.etcd);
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

fn awaits_cni(call: &ScriptCall) -> bool {
    call.env("POOLDECK_AWAITS_CNI") == "1"
}

pub fn is_ready(world: &mut SimState, call: &ScriptCall) -> Result<(), ScriptExit> {
    let name = call.env("POOLDECK_NODE").to_owned();
    let cluster = cluster(world, call)?;
    let members = call.env("POOLDECK_ETCD").split_whitespace().count();
    let voters = cluster.etcd.values().filter(|votes| **votes).count();
    let etcd_complete = members == 0 || [voters, cluster.etcd.len()] == [members; 2];
    let Some(node) = node(cluster, call) else {
        return Err(ScriptExit::unsatisfied(&format!(
            "node `{name}` has not registered"
        )));
    };
    if call.env("POOLDECK_UNDONE") == "1" {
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

fn wanted_marks(call: &ScriptCall) -> String {
    [call.env("POOLDECK_LABELS"), call.env("POOLDECK_TAINTS")]
        .join(" ")
        .trim()
        .to_owned()
}

fn has_labels(node: &SimNode, call: &ScriptCall) -> bool {
    node.managed == wanted_marks(call)
        && ["", if node.runs_workloads { "1" } else { "0" }]
            .contains(&call.env("POOLDECK_SCHEDULABLE"))
}

fn set_labels(node: &mut SimNode, call: &ScriptCall) {
    let pairs = |text: &str| -> Vec<(String, String)> {
        let labels = text
            .split(' ')
            .filter(|it| !it.contains(':'))
            .filter_map(|it| it.split_once('='));
        labels
            .map(|(key, value)| (key.to_owned(), value.to_owned()))
            .collect()
    };
    for (key, _) in pairs(&std::mem::replace(&mut node.managed, wanted_marks(call))) {
        node.labels.remove(&key);
    }
    node.labels.extend(pairs(&node.managed));
    node.taints = node
        .managed
        .split(' ')
        .filter_map(|it| it.parse().ok())
        .collect();
    node.runs_workloads = match call.env("POOLDECK_SCHEDULABLE") {
        "" => node.runs_workloads,
        value => value == "1",
    };
}

pub fn is_labelled(world: &mut SimState, call: &ScriptCall) -> Result<(), ScriptExit> {
    let node = node(cluster(world, call)?, call);
    ScriptExit::require(
        node.is_some_and(|it| has_labels(it, call)),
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
    let advertised = node.map_or(0, |it| cluster.advertised_gpus(it));
    ScriptExit::require(
        call.env("POOLDECK_GPUS")
            .parse()
            .is_ok_and(|it: u32| it <= advertised),
        "the node does not advertise its GPUs",
    )
}

pub async fn await_gpus(shell: &Shell) -> Result<(), ScriptExit> {
    shell.sim.clock.sleep(STALLED_AFTER).await;
    let result = shell.world(|world| has_gpus(world, &shell.call));
    result.map_err(|it| ScriptExit::time_out(&it.text, "", "check the GPU driver"))
}

pub async fn await_ready(shell: &Shell) -> Result<(), ScriptExit> {
    let (call, name) = (&shell.call, shell.env("POOLDECK_NODE").to_owned());
    shell.print(&format!("waiting for node {name}"));
    let (poll, mut elapsed, mut idle) =
        (Duration::from_millis(200), Duration::ZERO, Duration::ZERO);
    let not_ready = format!("node `{name}` is not Ready");
    while idle < STALLED_AFTER {
        let ready = shell.world(|world| {
            let now = world.now();
            let Some(node) = node(cluster(world, call).map_err(retryable)?, call) else {
                return Ok(false);
            };
            if node.machine != call.env("POOLDECK_MACHINE_ID") {
                let hint = "check for two servers with the same name";
                return Err(ScriptExit::fail(
                    &format!(
                        "node `{name}` has a different machine ID ({})",
                        node.machine
                    ),
                    hint,
                ));
            }
            node.annotations
                .insert("pooldeck/joined", "true".to_owned());
            set_labels(node, call);
            Ok((node.ready || awaits_cni(call)) && now >= node.last_heartbeat)
        })?;
        if ready {
            return Ok(());
        }
        shell.sim.clock.sleep(poll).await;
        (elapsed, idle) = (elapsed + poll, idle + poll);
        match shell.world(|world| running_host(world, &name)?.faults.cni_at(world.now())) {
            Some(CniFault::SlowUntil(_)) if elapsed >= ATTEMPT => {
                return Err(ScriptExit::in_progress(STARTING));
            }
            Some(CniFault::SlowUntil(_)) => {
                if idle == elapsed {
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
    Err(
        if shell.world(|world| running_host(world, &name).is_some()) {
            ScriptExit::time_out(
                &not_ready,
                "cni plugin not initialized",
                "check the CNI's DaemonSet",
            )
        } else {
            ScriptExit::retry(&format!("node `{name}` stopped responding"))
        },
    )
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
    let (name, owner) = (call.env("POOLDECK_NODE"), node.cordoned.as_deref()?);
    (call.env("POOLDECK_EXCLUSIVE") == "1" && owner != call.env("POOLDECK_RUN"))
        .then(|| format!("node `{name}` is cordoned by an operator or another run"))
}

pub fn is_cordoned(world: &mut SimState, call: &ScriptCall) -> Result<(), ScriptExit> {
    let (name, run) = (call.env("POOLDECK_NODE"), call.env("POOLDECK_RUN"));
    let node = node(cluster(world, call)?, call);
    if call.env("POOLDECK_UNDONE") == "1" {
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
        let found = node(cluster(world, &shell.call).map_err(retryable)?, &shell.call);
        let ours = found.filter(|node| node.cordoned.as_deref() == Some(run));
        Ok(ours
            .map(|node| (node.cordoned, node.drain) = (None, None))
            .is_some())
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
            Some(by) if by == run => (node.cordoned, node.drain) = (None, None),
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

pub async fn remove(shell: &Shell) -> Result<(), ScriptExit> {
    shell.sleep(200).await;
    shell.world(|world| {
        if shell.call.verb == ScriptVerb::Undo && pool_is_destroyed(world, &shell.call) {
            return Ok(());
        }
        let now = world.now();
        let cluster = cluster(world, &shell.call).map_err(retryable)?;
        require_same_node(cluster, &shell.call)?;
        let ready = node(cluster, &shell.call).is_some_and(|node| node.ready);
        if !shell.env("POOLDECK_MAY_BE_RUNNING").is_empty() {
            return Err(ScriptExit::fail(
                "the BMC no longer confirms that the server is powered off",
                "power it off, then replace it again",
            ));
        }
        if ready && !shell.env("POOLDECK_LOST").is_empty() {
            let message = format!("node `{}` is Ready again", shell.env("POOLDECK_NODE"));
            return Err(ScriptExit::fail(
                &message,
                "repeat the request; the node can now be drained",
            ));
        }
        cluster.remove(shell.env("POOLDECK_NODE"), now);
        Ok(())
    })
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

fn has_expected_nodes(world: &mut SimState, call: &ScriptCall) -> Result<(), ScriptExit> {
    let cluster = cluster(world, call)?;
    let list = |key| -> Vec<&str> { call.env(key).split_whitespace().collect() };
    let (expected, ignored) = (list("POOLDECK_NODES"), list("POOLDECK_NODES_LOST"));
    let added = list("POOLDECK_ADDED");
    let mut problems = Vec::new();
    let counts = |name: &&String| !ignored.contains(&name.as_str());
    for (name, node) in cluster.nodes.iter().filter(|(name, _)| counts(name)) {
        let version = call.env("POOLDECK_VERSION");
        match () {
            () if !expected.contains(&name.as_str()) => {
                problems.push(format!("node `{name}` is not a member of this pool"));
            }
            () if !added.contains(&name.as_str()) => (),
            () if !node.ready && !awaits_cni(call) => {
                problems.push(format!("node `{name}` is not Ready"));
            }
            () if node.version != version => problems.push(format!(
                "node `{name}` runs {}, expected {version}",
                node.version
            )),
            () => (),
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

pub async fn verify(shell: &Shell) -> Result<(), ScriptExit> {
    shell.print("waiting for the nodes and CoreDNS");
    for _ in 0..240 {
        match shell.world(|world| is_pool_healthy(world, &shell.call)) {
            // The check that follows decides the result.
            Ok(()) => return Err(ScriptExit::in_progress("verifying the result")),
            Err(error) if error.code == 1 => {
                shell.sim.clock.sleep(Duration::from_millis(500)).await;
            }
            Err(error) => return Err(retryable(error)),
        }
    }
    shell.world(|world| has_expected_nodes(world, &shell.call).map_err(retryable))?;
    Err(ScriptExit::time_out(
        "CoreDNS is not available",
        "no node has room for it",
        "see `kubectl -n kube-system describe pods -l k8s-app=kube-dns`",
    ))
}
