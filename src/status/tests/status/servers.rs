//! Server and pool status under maintenance and connection failures.

use pooldeck_fixtures::{
    fleet,
    fleet::{ago, name},
};
use pooldeck_model::{
    ConnectError, ConnectErrorKind, Facts, ServerName, ServerState,
    cluster::node_problem::NodeProblem,
};
use pooldeck_state::store::{heartbeat::SuspectedPartition, snapshot::Snapshot};
use pooldeck_status::{FleetStatus, Health, runbook};

fn worker() -> ServerName {
    name("s04")
}

#[test]
fn probed_servers_stay_disabled() {
    let status = fleet::new_fleet();
    assert!(
        status
            .servers
            .iter()
            .all(|it| it.state == ServerState::Disabled)
    );
    assert_eq!(status.spare.count, 0);
}

#[test]
fn spare_in_maintenance_is_unavailable() {
    let (before, after) = (fleet::world(), fleet::in_maintenance("s23", 60));
    assert_eq!(after.spare.count, before.spare.count - 1);
    assert_eq!(after.alerts, before.alerts);
}

#[test]
fn partition_hides_only_failures_that_began_with_it() {
    let status = fleet::changed(|it| {
        let error = ConnectError::new(ConnectErrorKind::Unreachable, "timed out", ago(120));
        it.observed.servers.get_mut("s23").unwrap().error = Some(error);
        it.captain.as_mut().unwrap().partition = Some(SuspectedPartition {
            since: ago(180),
            reason: "the gateway is unreachable".to_owned(),
        });
    });
    let has_alert = |server| status.alerts.iter().any(|it| it.subject == server);
    assert!(has_alert("s17") && !has_alert("s23"));
    assert_eq!(status.server(&name("s23")).unwrap().health, Health::Unknown);
}

#[test]
fn drained_worker_keeps_pool_healthy() {
    let world = fleet::in_maintenance("s04", 60);
    let row = world.server(&worker()).unwrap();
    assert_eq!(
        (row.health, row.condition.label()),
        (Health::Maintenance, "maintenance")
    );
    assert_eq!(
        world.pool(&"web".parse().unwrap()).unwrap().state.label(),
        "ready"
    );
    let before = fleet::world();
    assert_eq!(world.alerts, before.alerts);
    let max = |world: &FleetStatus| {
        let row = world.pool(&"web".parse().unwrap()).unwrap();
        row.cpus.allocatable.unwrap().value
    };
    assert!(max(&world) < max(&before), "max includes a cordoned node");
}

#[test]
fn expired_maintenance_raises_an_alert() {
    let world = fleet::in_maintenance("s04", -1);
    let id = format!("{}/maintenance-expired", worker()).parse().unwrap();
    let alert = world.alert(&id).unwrap();
    let command = format!("`pooldeck server return {}`", worker());
    assert!(alert.hint.contains(&command), "{}", alert.hint);
    assert_eq!(alert.since, Some(ago(60)));
}

#[test]
fn returned_server_ignores_stale_cordon() {
    let state = |left: Option<i64>| {
        let mut snapshot = fleet::in_maintenance("s04", 60).snapshot;
        snapshot.fleet.maintenance_windows.clear();
        let left = left.map(|seconds| (worker(), fleet::ago(seconds)));
        snapshot.fleet.released_at.extend(left);
        let world = FleetStatus::new(snapshot, fleet::now());
        world.server(&worker()).unwrap().condition.to_string()
    };
    assert_eq!(state(None), "cordoned");
    assert_eq!(state(Some(300)), "cordoned");
    assert_eq!(state(Some(0)), "changing");
}

#[test]
fn unreachable_api_makes_node_state_unknown() {
    let state = |change: fn(&mut Snapshot)| {
        let mut snapshot = fleet::world().snapshot;
        change(&mut snapshot);
        let world = FleetStatus::new(snapshot, fleet::now());
        let row = world.servers.iter().find(|it| it.name.as_str() == "s04");
        row.unwrap().condition.to_string()
    };
    assert_eq!(state(|_| ()), "ready");
    let silent = |it: &mut Snapshot| {
        it.observed.pools.get_mut("web").unwrap().error = Some("no way".to_owned());
    };
    assert_eq!(state(silent), "no API");
    // The last reported cordon is equally unreliable.
    let cordoned = |it: &mut Snapshot| {
        of_s04(it).cordoned = true;
        it.observed.pools.get_mut("web").unwrap().error = Some("no way".to_owned());
    };
    assert_eq!(state(cordoned), "no API");
}

#[test]
fn node_problem_is_an_alert_while_the_node_is_ready() {
    let message = |problems: &[NodeProblem], ready: bool| {
        let mut snapshot = fleet::world().snapshot;
        let node = of_s04(&mut snapshot);
        node.problems.extend(problems);
        node.ready = ready;

        let status = FleetStatus::new(snapshot, fleet::now());
        let alert = status.alert(&"s04/node-problem".parse().unwrap());
        alert.map(|alert| alert.message.clone())
    };

    let problems = [NodeProblem::XfsShutdown, NodeProblem::KernelDeadlock];
    assert_eq!(
        message(&problems, true).as_deref(),
        Some("node-problem-detector reports KernelDeadlock, XfsShutdown")
    );
    assert_eq!(message(&problems, false), None);
    assert_eq!(message(&[], true), None);
}

fn of_s04(snapshot: &mut Snapshot) -> &mut pooldeck_model::NodeStatus {
    let pool = snapshot.observed.pools.get_mut("web").unwrap();
    pool.nodes.get_mut("s04").unwrap()
}

#[test]
fn next_step_depends_on_what_occupies_the_server() {
    let next_step = |change: fn(&mut Facts)| {
        let status = fleet::changed(|snapshot| {
            let server = snapshot.observed.servers.get_mut("s23").unwrap();
            change(server.facts.as_mut().unwrap());
        });
        runbook::for_server(&status, &name("s23"))[0].to_string()
    };

    let step = next_step(|facts| facts.listeners = vec!["tcp 389 slapd".to_owned()]);
    assert!(step.contains("or list the services"), "{step}");

    let step = next_step(|facts| facts.containers = 1);
    assert!(step.starts_with("stop and remove"), "{step}");

    let step = next_step(|facts| facts.cluster = Some("https://10.0.0.1:6443".to_owned()));
    assert!(step.contains("pool adopt"), "{step}");
}
