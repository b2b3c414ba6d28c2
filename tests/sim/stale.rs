
use std::time::Duration;

use pooldeck::{
    fleet::Role,
    plan::{Confirmation, Request},
    sim::ApiFault,
    store::record::{CommandResult, CommandKind},
};
use tokio::time::sleep;

use crate::{crash::remove_worker, site::TestSite};

#[tokio::test(start_paused = true)]
async fn confirm_rejects_preview_that_went_stale_without_a_controller() {
    let site = TestSite::new(18, 3);
    let captain = site.captain();
    sleep(Duration::from_secs(40)).await;
    let request = remove_worker(&site, "web");
    let plan = site.plan(&request).await.unwrap();
    captain.abort();
    let Request::Resize(params) = &request else {
        unreachable!()
    };
    let pool = site.pool("web").unwrap();
    let workers = pool.with_role(Role::Worker).map(|(name, _)| name);
    for other in workers.filter(|name| !params.remove.contains(*name)) {
        // SSH keeps working, so only the API server reveals the failure.
        site.rack
            .machine(other, |machine| machine.boot.kubelet = false);
    }
    sleep(Duration::from_mins(2)).await;
    // Make the API server respond later than the probes.
    site.rack.set_api_fault("web", Some(ApiFault::Slow));
    let typed = match &plan.summary.confirm {
        Confirmation::Yes => None,
        Confirmation::TypeName { name, .. } => Some(name.clone()),
    };
    let next = site.captain();
    let plan = Box::new(plan);
    let answer = site.submit(CommandKind::Confirm { plan, typed }).await;
    let CommandResult::Rejected(reason) = answer else {
        panic!("{answer:?}");
    };
    assert!(reason.contains("changed since the preview"), "{reason}");
    next.abort();
}
