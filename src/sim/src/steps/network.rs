//! Models of the scripts that install and test the pod network: network and smoke-test.

use std::time::Duration;

use super::{
    ScriptCall, ScriptExit, Shell,
    node::{cluster, node, require_same_node, retryable},
};
use crate::{cluster::SimCni, simulator::SimState};

const SMOKE_TEST_SECONDS: u32 = 90;

fn desired(call: &ScriptCall) -> SimCni {
    SimCni::Flannel(call.env("POOLDECK_FLANNEL_IMAGES").to_owned())
}

pub fn is_installed(world: &mut SimState, call: &ScriptCall) -> Result<(), ScriptExit> {
    let installed = cluster(world, call)?.cni == Some(desired(call));
    ScriptExit::require(
        installed,
        "Flannel is not installed with the configured images and routing",
    )
}

pub async fn install(shell: &Shell) -> Result<(), ScriptExit> {
    shell.sleep(350).await;
    shell.world(|world| {
        cluster(world, &shell.call).map_err(retryable)?.cni = Some(desired(&shell.call));
        Ok(())
    })
}

/// Returns the value of the annotation that records this test.
fn test_id(call: &ScriptCall) -> String {
    match (call.env("POOLDECK_RUN"), call.env("POOLDECK_TEST")) {
        (run, "") => run.to_owned(),
        (run, test) => format!("{run}-{test}"),
    }
}

pub fn is_tested(world: &mut SimState, call: &ScriptCall) -> Result<(), ScriptExit> {
    if call.is_set("POOLDECK_FORCED") {
        return Ok(());
    }
    let node = node(cluster(world, call)?, call);
    let tested_by = node.and_then(|node| node.annotations.get("pooldeck/smoke-tested"));
    ScriptExit::require(
        tested_by == Some(&test_id(call)),
        "the node has not passed the smoke test",
    )
}

/// Waits until a test pod on the node can reach other nodes, then removes the startup taint and
/// annotates the Node. Only a node that is down gets another attempt.
pub async fn smoke_test(shell: &Shell) -> Result<(), ScriptExit> {
    let call = &shell.call;
    let name = shell.env("POOLDECK_NODE");
    if call.is_set("POOLDECK_GPUS")
        && shell.world(|world| super::node::has_gpus(world, call).is_err())
    {
        super::node::await_gpus(shell).await?;
    }

    shell.print(&format!("starting a test pod on {name}"));
    let mut is_up = false;
    for _ in 0..SMOKE_TEST_SECONDS {
        shell.sim.clock.sleep(Duration::from_secs(1)).await;
        let passed = shell.world(|world| {
            let host = world.machines.get(name);
            is_up = host.is_some_and(|host| host.is_up(world.now()) && host.boot.kubelet);
            let works = is_up
                && host.is_some_and(|host| {
                    !host.faults.drops_pod_traffic && !host.faults.leftover_cni
                });
            let misses_new_services = host.is_some_and(|host| host.faults.stale_proxy_rules);

            let cluster = cluster(world, call).map_err(retryable)?;
            require_same_node(cluster, call)?;
            let Some(node) = node(cluster, call) else {
                return Ok(false);
            };
            if !works || !node.ready || node.network_problem.is_some() {
                return Ok(false);
            }

            if misses_new_services && call.is_set("POOLDECK_THOROUGH") {
                return Err(ScriptExit::fail(
                    "the test pod cannot reach a new Service",
                    "check the logs of that node's kube-proxy and of kube-controller-manager",
                ));
            }

            node.startup_taint = false;
            node.annotations
                .insert("pooldeck/smoke-tested", test_id(call));
            Ok(true)
        })?;
        if passed {
            shell.print(&format!("node {name} passed the smoke test"));
            return Ok(());
        }
    }

    Err(if is_up {
        ScriptExit::fail(
            "the test pod cannot reach a pod on another node",
            "allow the CNI's traffic between the nodes (Flannel: UDP port 8472)",
        )
    } else {
        ScriptExit::retry(&format!("node `{name}` stopped responding"))
    })
}
