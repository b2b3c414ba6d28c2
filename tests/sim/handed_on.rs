
use std::collections::BTreeSet;

use pooldeck::{
    fleet::{Role, ServerName, ServerState, ScriptVerb, server_state},
    plan::Request,
    sim::ScriptFault,
};

use crate::site::{TestSite, resize, describe_run};

fn resize_by_name(pool: &str, remove: &[&ServerName], add: &[&ServerName]) -> Request {
    let Request::Resize(mut params) = resize(pool, "+0") else {
        unreachable!()
    };
    let named = |names: &[&ServerName]| -> BTreeSet<ServerName> {
        names.iter().map(|name| (*name).clone()).collect()
    };
    (params.cores, params.remove, params.add) = (None, named(remove), named(add));
    Request::Resize(params)
}

#[tokio::test(start_paused = true)]
async fn finished_run_does_not_release_server_taken_by_another_run() {
    let site = TestSite::new(18, 3);
    let captain = site.captain();
    let pool = site.pool("web").unwrap();
    let workers: Vec<&ServerName> = pool
        .with_role(Role::Worker)
        .map(|(name, _)| name)
        .take(2)
        .collect();
    let [early, late] = workers[..] else {
        unreachable!()
    };
    site.rack.inject_fault(late, "reset", ScriptVerb::Apply, ScriptFault::Hangs, 9);
    let shrinks = site.start(resize_by_name("web", &[early, late], &[])).await;
    site.wait_until("the first is spare", |snapshot| {
        let observed = snapshot.observed.servers.get(early);
        let now = site.rack.clock.now();
        let state = server_state(&snapshot.fleet, observed, early, now);
        (state == ServerState::Spare).then_some(())
    })
    .await;
    site.rack
        .inject_fault(early, "prepare", ScriptVerb::Apply, ScriptFault::Hangs, 1);
    let grows = site.start(resize_by_name("batch", &[], &[early])).await;
    assert!(site.run(shrinks).is_open(), "it ended too soon");
    site.wait_for_outcome(shrinks).await;
    let snapshot = site.snapshot();
    let run = &snapshot.runs[&grows];
    assert!(run.is_open(), "{}", describe_run(run));
    assert_eq!(snapshot.fleet.busy.get(early), Some(&grows));
    captain.abort();
}

#[tokio::test(start_paused = true)]
async fn returning_server_is_cleaned_before_its_removal_run_ends() {
    let site = TestSite::new(18, 3);
    let captain = site.captain();
    let pool = site.pool("web").unwrap();
    let (dead, _) = pool.with_role(Role::Worker).next().unwrap();
    site.rack.power_off(dead);
    let spare = site.wait_until("known to be dead, and a spare one", |snapshot| {
        let (fleet, observed) = (&snapshot.fleet, &snapshot.observed);
        let now = site.rack.clock.now();
        let is_spare = |name: &&ServerName| {
            server_state(fleet, observed.servers.get(*name), name, now) == ServerState::Spare
        };
        let spare = fleet.servers.keys().find(is_spare).cloned();
        spare.filter(|_| observed.is_lost(&pool.name, dead))
    });
    let spare = spare.await;
    site.rack
        .inject_fault(&spare, "prepare", ScriptVerb::Apply, ScriptFault::Hangs, 9);
    let run = site.start(resize_by_name("web", &[dead], &[&spare])).await;
    site.wait_until("pending cleanup", |snapshot| {
        snapshot.fleet.pending_cleanups.get(dead).map(drop)
    })
    .await;
    assert!(!site.pool("web").unwrap().members.contains_key(dead));
    site.rack.power_on(dead);
    site.wait_for_cleanup(dead).await;
    assert!(site.run(run).is_open(), "{}", describe_run(&site.run(run)));
    captain.abort();
}
