//! Drills.

use pooldeck::{ops::Drill, run::Outcome, steps::NodeEffect};

use crate::support::site::{TestSite, describe_run};

#[tokio::test(start_paused = true)]
async fn drill_reports_a_network_fault_and_leaves_nothing() {
    let site = TestSite::new(24, 7);
    let captain = site.captain();
    let id = site.start(Drill::new("web".parse().unwrap()).into()).await;
    let steps = site.run(id).plan().steps.clone();
    let (generator, target) = (&steps[0].target, &steps[1].target);
    site.wait_until("reboot started", |snapshot| {
        snapshot.runs[&id]
            .has_started(target, NodeEffect::Reboots)
            .then_some(())
    })
    .await;
    let drop_traffic = |drops| {
        site.sim.with(|world| {
            for (_, host) in world
                .machines
                .iter_mut()
                .filter(|(name, _)| *name != target)
            {
                host.faults.drops_pod_traffic = drops;
            }
        });
    };
    drop_traffic(true);
    tokio::time::sleep(std::time::Duration::from_secs(3)).await;
    drop_traffic(false);

    let outcome = site.wait_for_outcome(id).await;
    let run = site.run(id);
    assert_eq!(outcome, Outcome::Succeeded, "{}", describe_run(&run));
    assert_ne!(generator, target);
    let report = pooldeck::status::drill::report(&run).unwrap();
    assert_eq!(report.failed_requests, 60, "{report:?}");
    assert_eq!(report.service_recovery_seconds, Some(3));
    assert!(report.node_recovery_seconds > Some(0), "{report:?}");
    let is_clean = site.sim.cluster("web", |cluster| {
        cluster.drills.is_empty() && cluster.nodes.values().all(|node| node.cordoned.is_none())
    });
    assert_eq!(is_clean, Some(true));
    site.assert_consistent();
    captain.abort();
}
