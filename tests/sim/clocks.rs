
use std::{
    sync::{
        Arc,
        atomic::{AtomicI64, Ordering},
    },
    time::Duration,
};

use jiff::SignedDuration;
use pooldeck::{
    captain::captain,
    fleet::{MachineId, ServerState, ConnectErrorKind, server_state},
    run::Outcome,
    sim::machine::SimDisk,
    store::record::{CommandResult, CommandKind},
};
use tokio::time::timeout;

use crate::{
    crash::remove_worker,
    debts::force_remove_worker,
    site::{TestSite, resize},
};

#[tokio::test(start_paused = true)]
async fn probes_continue_after_clock_is_set_back() {
    let site = TestSite::new(18, 3);
    let ahead = Arc::new(AtomicI64::new(50));
    let mut options = site.options();
    let (real_clock, offset) = (Arc::clone(&options.clock), Arc::clone(&ahead));
    options.clock =
        Arc::new(move || real_clock() + SignedDuration::from_secs(offset.load(Ordering::SeqCst)));
    let rack = Arc::new(site.rack.clone());
    let controller = tokio::spawn(captain(
        site.store.clone(),
        Arc::clone(&rack),
        rack,
        options,
    ));
    // The release is recorded with a timestamp 50 seconds in the future.
    let run = site.start(remove_worker(&site, "web")).await;
    assert_eq!(site.wait_for_outcome(run).await, Outcome::Succeeded);
    let removed = site.run(run).plan().summary.outgoing[0].server.clone();
    ahead.store(0, Ordering::SeqCst);
    let spare = site.wait_until("it is spare", |snapshot| {
        let observed = snapshot.observed.servers.get(&removed);
        let now = site.rack.clock.now();
        let state = server_state(&snapshot.fleet, observed, &removed, now);
        (state == ServerState::Spare).then_some(())
    });
    timeout(Duration::from_secs(20), spare).await.unwrap();
    site.rack.power_off(&removed);
    let observed = site.wait_until("seen to be off", |snapshot| {
        let observed = snapshot.observed.servers.get(&removed)?;
        observed.error.as_ref().map(drop)
    });
    timeout(Duration::from_secs(20), observed).await.unwrap();
    controller.abort();
}

#[tokio::test(start_paused = true)]
async fn forget_with_pending_cleanup_requires_replaced_machine_and_retires_cidr() {
    let site = TestSite::new(18, 3);
    let captain = site.captain();
    let before = site.pool("web").unwrap();
    let dead = force_remove_worker(&site, "web").await;
    let forget = || site.submit(CommandKind::Forget(dead.clone()));
    let refused = forget().await;
    assert!(matches!(&refused, CommandResult::Rejected(reason) if reason.contains("owes its cleaning")));
    // A different machine takes over the name and address.
    site.rack.machine(&dead, |it| {
        it.disk = SimDisk {
            free: it.disk.free,
            ..SimDisk::default()
        };
        it.hardware.machine = MachineId("feedfacefeedfacefeedfacefeedface".to_owned());
    });
    site.rack.power_on(&dead);
    let mismatch = site.wait_until("another machine", |snapshot| {
        let observed = snapshot.observed.servers.get(&dead)?;
        let kind = observed.error.as_ref()?.kind;
        (kind == ConnectErrorKind::MachineIdMismatch).then_some(())
    });
    mismatch.await;
    assert!(matches!(forget().await, CommandResult::Done(_)));
    let slot = before.members[&dead].cidr_index;
    assert_eq!(site.pool("web").unwrap().retired_cidr_indexes, [slot].into());
    let run = site.start(resize("web", "+4")).await;
    assert_eq!(site.wait_for_outcome(run).await, Outcome::Succeeded);
    let members = site.pool("web").unwrap().members;
    assert!(members.values().all(|member| member.cidr_index != slot));
    captain.abort();
}
