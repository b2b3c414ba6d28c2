
use std::time::Duration;

use pooldeck::{plan::IfBlocked, store::Store};
use tokio::time::sleep;

use crate::{blocked::start_blocked_drain, site::TestSite};

/// Returns whether the next controller pauses a run that was blocked for `blocked_for` before a
/// clean shutdown lasting `downtime`.
async fn is_paused_after_restart(blocked_for: Duration, downtime: Duration) -> bool {
    let site = TestSite::new(18, 3);
    let captain = site.captain();
    let (run, _) = start_blocked_drain(&site, IfBlocked::Wait).await;
    sleep(blocked_for).await;
    captain.abort();
    drop(captain.await);
    let epoch = site.store.lease().unwrap().unwrap().epoch;
    site.store.resign(epoch).unwrap();
    sleep(downtime).await;
    let next = site.captain();
    sleep(Duration::from_secs(30)).await;
    let run = site.run(run);
    assert!(run.is_open());
    next.abort();
    run.paused.is_some()
}

#[tokio::test(start_paused = true)]
async fn restart_pauses_runs_only_after_long_downtime() {
    // The drain awaits an operator after 15 minutes, so the run has been idle for 11.
    assert!(!is_paused_after_restart(Duration::from_mins(26), Duration::from_secs(5)).await);
    assert!(is_paused_after_restart(Duration::from_mins(1), Duration::from_mins(11)).await);
}
