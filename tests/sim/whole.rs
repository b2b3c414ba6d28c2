//! Creating, resizing and destroying pools, including cancellation and rollback.

use pooldeck::{
    fleet::{Claim, Role},
    run::Outcome,
};

use crate::site::{TestSite, create, destroy, resize, describe_run};

#[tokio::test(start_paused = true)]
async fn create_grow_shrink_destroy_leaves_servers_spare() {
    let site = TestSite::new(24, 7);
    let captain = site.captain();
    for request in [
        create("fast", 16, 32),
        resize("fast", "+16"),
        resize("fast", "-16"),
        destroy("fast"),
    ] {
        let run = site.start(request).await;
        let outcome = site.wait_for_outcome(run).await;
        assert_eq!(outcome, Outcome::Succeeded, "{}", describe_run(&site.run(run)));
        site.assert_consistent();
    }
    assert_eq!(site.pool("fast"), None);
    captain.abort();
}

#[tokio::test(start_paused = true)]
async fn server_claimed_by_another_fleet_is_skipped() {
    let site = TestSite::new(24, 7);
    let captain = site.captain();
    let run = site.start(create("fast", 40, 64)).await;
    let plan = site.run(run).plan().clone();
    let mut workers = plan
        .summary
        .incoming
        .iter()
        .filter(|new| new.role == Role::Worker);
    let taken = workers.next_back().unwrap().server.clone();
    let foreign_claim = Claim {
        fleet: "feedfeed".to_owned(),
        holder: "ops2 on jump2".to_owned(),
        at: "2026-11-21T12:40:00Z".to_owned(),
        ..Claim::default()
    };
    site.rack
        .machine(&taken, |machine| machine.disk.claim = Some(foreign_claim.clone()));
    let outcome = site.wait_for_outcome(run).await;
    assert_eq!(outcome, Outcome::SucceededWithout(vec![taken.clone()]));
    assert!(site.run(run).skipped[&taken].contains("claimed by fleet feed"));
    assert_eq!(site.rack.claim(&taken), Some(foreign_claim));
    assert!(!site.snapshot().fleet.pending_cleanups.contains_key(&taken));
    assert!(!captain.is_finished());
    captain.abort();
}
