
use std::time::Duration;

use jiff::SignedDuration;
use pooldeck::{
    plan::{Request, Return},
    run::Outcome,
};

use crate::{
    maintenance::maintenance_request,
    site::{TestSite, resize, describe_run},
};

#[tokio::test(start_paused = true)]
async fn resize_skips_member_in_maintenance_and_syncs_it_on_return() {
    let site = TestSite::new(18, 3);
    let captain = site.captain();
    let (server, request) = maintenance_request(&site);
    let run = site.start(request).await;
    assert_eq!(site.wait_for_outcome(run).await, Outcome::Succeeded);
    site.rack.power_off(&server);
    tokio::time::sleep(Duration::from_mins(1)).await;

    let grows = site.start(resize("web", "+8")).await;
    let run = site.run(grows);
    assert!(!run.plan().targets().contains(&&server), "{}", describe_run(&run));
    assert_eq!(
        site.wait_for_outcome(grows).await,
        Outcome::Succeeded,
        "{}",
        describe_run(&site.run(grows))
    );
    let elapsed = site.run(grows).last_event_at.duration_since(run.record.accepted);
    assert!(
        elapsed < SignedDuration::from_mins(10),
        "the run waited for the server in maintenance: {elapsed}"
    );
    let stale_routes = |site: &TestSite| site.pool("web").unwrap().members[&server].stale_routes;
    assert_eq!(stale_routes(&site), Some(grows));

    site.rack.power_on(&server);
    site.wait_until("its node is Ready", |snapshot| {
        let node = snapshot.observed.pools["web"].nodes.get(server.as_str())?;
        node.ready.then_some(())
    })
    .await;
    let (pool, back) = ("web".parse().unwrap(), server.clone());
    let back = site
        .start(Request::Return(Return { pool, server: back }))
        .await;
    assert_eq!(site.wait_for_outcome(back).await, Outcome::Succeeded);
    site.wait_until("routes synced", |snapshot| {
        let member = &snapshot.fleet.pools["web"].members[&server];
        member.stale_routes.is_none().then_some(())
    })
    .await;
    site.assert_consistent();
    captain.abort();
}
