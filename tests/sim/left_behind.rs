
use pooldeck::{
    fleet::{Role, ScriptVerb},
    plan::Action,
    run::{Outcome, StepState},
    sim::ScriptFault,
    store::record::CommandKind,
};

use crate::site::{TestSite, joining_server, resize, describe_run};

#[tokio::test(start_paused = true)]
async fn rollback_verifies_node_deletion() {
    let site = TestSite::new(18, 3);
    let captain = site.captain();
    let run = site.start(resize("web", "+8")).await;
    let server = joining_server(&site.run(run), Role::Worker);
    let control_planes: Vec<_> = site.run(run).plan().control_planes.clone().into_iter().collect();
    for control_plane in &control_planes {
        // The node never gets a pod CIDR, so it stays `NotReady`.
        site.rack
            .inject_fault(control_plane, "await-ready", ScriptVerb::Apply, ScriptFault::Fails(75), 100);
        site.rack
            .inject_fault(control_plane, "await-ready", ScriptVerb::Undo, ScriptFault::FalseSuccess, 1);
    }
    site.wait_for_step(run, Action::Join, &server, &StepState::Verified)
        .await;
    site.submit(CommandKind::Rollback(run)).await;
    let outcome = site.wait_for_outcome(run).await;
    assert_eq!(outcome, Outcome::RolledBack, "{}", describe_run(&site.run(run)));
    let node =
        |cluster: &mut pooldeck::sim::cluster::SimCluster| cluster.nodes.contains_key(server.as_str());
    assert_eq!(site.rack.cluster("web", node), Some(false));
    site.assert_consistent();
    captain.abort();
}
