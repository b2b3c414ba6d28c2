//! When the captain takes a cheap sample, and when it collects all facts.

use std::{
    collections::BTreeSet,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use jiff::Timestamp;
use pooldeck_captain::{CaptainOptions, captain};
use pooldeck_client::{MAX_FACTS_AGE, stale_before_preview, stale_for_preview};
use pooldeck_model::{ConnectErrorKind, MachineId, Role, ServerName, ServerStatus};
use pooldeck_sim::{Clock, LinkFault, fleet, host::SimHost};
use pooldeck_state::{run::Outcome, store::command::CommandKind};
use pooldeck_status::FleetStatus;

use crate::support::site::{TestSite, resize};

/// Starts a captain and returns a spare and a worker once both may be probed again.
async fn start() -> (TestSite, ServerName, ServerName) {
    start_on(TestSite::with_pools(&["batch"], 3)).await
}

/// Like [`start`], for any fleet with the pool `batch`.
async fn start_on(site: TestSite) -> (TestSite, ServerName, ServerName) {
    let site = site.at_production_rates();
    site.captain();
    tokio::time::sleep(Duration::from_mins(1)).await;
    let status = FleetStatus::new(site.snapshot(), site.sim.clock.now());
    let spare = status.spares().next().unwrap().name.clone();
    let pool = site.pool("batch").unwrap();
    let worker = pool.with_role(Role::Worker).next().unwrap().0.clone();
    (site, spare, worker)
}

fn status(site: &TestSite, server: &ServerName) -> ServerStatus {
    site.store.current().observed.servers[server].clone()
}

/// Returns the seconds from `since` to the server's next probe.
async fn probe_delay(site: &TestSite, server: &ServerName, since: Timestamp) -> i64 {
    let probed = site.wait_until("probed", |it| {
        it.observed.servers[server]
            .facts_at
            .filter(|at| since <= *at)
    });
    probed.await.duration_since(since).as_secs()
}

/// Watches the server for some simulated minutes and returns the number of new probes.
async fn count_probes(
    site: &TestSite,
    server: &ServerName,
    minutes: u64,
    mut each_second: impl FnMut(&ServerStatus),
) -> usize {
    let mut probes = BTreeSet::from([status(site, server).facts_at]);
    for _ in 0..minutes * 60 {
        tokio::time::sleep(Duration::from_secs(1)).await;
        let status = status(site, server);
        each_second(&status);
        probes.insert(status.facts_at);
    }
    probes.len() - 1
}

#[tokio::test(start_paused = true)]
async fn concurrent_logins_are_limited_by_the_captains_cores() {
    for (cores, limit) in [(1, 32), (16, 64)] {
        let clock = Clock::starting("2026-01-05T09:00:00Z".parse().unwrap(), 1);
        let site = TestSite::populated(fleet::generate(80, 7, clock).unwrap(), |_, _| ());
        let (sim, servers) = (Arc::new(site.sim.clone()), &site.fleet.inventory);
        let options = CaptainOptions {
            cores,
            ..site.options()
        };
        let captain = tokio::spawn(captain(site.store.clone(), sim.clone(), sim, options));

        let is_connected =
            |name: &&ServerName| site.sim.machine(name, |host| host.sessions() > 0).unwrap();
        let mut peak = 0;
        for _ in 0..2000 {
            tokio::time::sleep(Duration::from_millis(1)).await;
            peak = peak.max(servers.keys().filter(is_connected).count());
        }
        assert_eq!(peak, limit, "{cores} cores");
        site.wait_until("all servers are probed", |snapshot| {
            (snapshot.observed.servers.len() == servers.len()).then_some(())
        })
        .await;
        captain.abort();
    }
}

#[tokio::test(start_paused = true)]
async fn idle_servers_are_sampled_often_and_probed_rarely() {
    let (site, spare, worker) = start_on(TestSite::with_pools(&["batch"], 11)).await;
    for server in [&spare, &worker] {
        let probes = count_probes(&site, server, 10, |status| {
            // The store is up to a second behind the captain.
            let age = site
                .sim
                .clock
                .now()
                .duration_since(status.last_seen.unwrap());
            assert!(
                age.as_secs() <= 3 && status.usage.unwrap().cpu.is_some(),
                "{status:?}"
            );
        });
        assert!((2..=3).contains(&probes.await), "{server}");
    }
    let servers = site.snapshot().observed.servers;
    let times = servers
        .values()
        .filter_map(|it| Some(it.facts_at?.as_second()));
    assert!(
        times.collect::<BTreeSet<_>>().len() > 10,
        "probes are not spread out"
    );
}

#[tokio::test(start_paused = true)]
async fn host_changes_trigger_a_probe() {
    let (site, spare, _) = start().await;
    let changes: [fn(&mut SimHost); 4] = [
        |it| it.hardware.address = "198.18.9.9".parse().unwrap(),
        |it| it.boot.kubelet = true,
        |it| it.foreign.listeners.push("tcp 389 slapd".to_owned()),
        |it| it.foreign.listeners.clear(),
    ];
    for change in changes {
        site.sim.machine(&spare, change);
        assert!(probe_delay(&site, &spare, site.sim.clock.now()).await <= 17);
    }
    site.sim.machine(&spare, |it| it.boot.id.0.push('2'));
    assert!(probe_delay(&site, &spare, site.sim.clock.now()).await <= 2);
}

#[tokio::test(start_paused = true)]
async fn constant_changes_are_rate_limited() {
    let (site, spare, _) = start().await;
    let probes = count_probes(&site, &spare, 2, |_| {
        let listener = format!("tcp {} ftpd", site.sim.clock.now().as_second());
        site.sim
            .machine(&spare, |it| it.foreign.listeners = vec![listener]);
    });
    assert!((6..=9).contains(&probes.await));
}

#[tokio::test(start_paused = true)]
async fn deleted_node_triggers_a_probe() {
    let (site, _, worker) = start().await;
    site.sim
        .cluster("batch", |it| it.nodes.remove(worker.as_str()));
    assert!(probe_delay(&site, &worker, site.sim.clock.now()).await <= 30);
}

#[tokio::test(start_paused = true)]
async fn run_targets_are_probed_after_the_run() {
    let (site, ..) = start().await;
    let id = site.start(resize("batch", "+4")).await;
    assert_eq!(site.wait_for_outcome(id).await, Outcome::Succeeded);
    let run = site.run(id);
    for server in run.plan().targets() {
        assert!(probe_delay(&site, server, run.last_event_at).await <= 3);
    }
}

#[tokio::test(start_paused = true)]
async fn samples_do_not_hide_probe_errors() {
    let (site, spare, worker) = start().await;
    site.sim
        .set_connect_error(&worker, Some(ConnectErrorKind::SudoRefused));
    site.sim
        .machine(&spare, |it| it.hardware.machine = MachineId("f".repeat(32)));
    site.submit(CommandKind::Check(vec![spare.clone(), worker.clone()]))
        .await;
    for (server, kind) in [
        (&worker, ConnectErrorKind::SudoRefused),
        (&spare, ConnectErrorKind::MachineIdMismatch),
    ] {
        let probes = count_probes(&site, server, 1, |status| {
            assert_eq!(status.error.as_ref().map(|it| it.kind), Some(kind));
        });
        assert!(probes.await <= 4);
    }
    site.sim.set_connect_error(&worker, None);
    assert!(probe_delay(&site, &worker, site.sim.clock.now()).await <= 17);
}

#[tokio::test(start_paused = true)]
async fn sample_in_flight_does_not_satisfy_a_check() {
    let (site, spare, _) = start().await;
    // At this latency, a sample is nearly always in flight.
    site.sim
        .set_link_fault(&spare, Some(LinkFault::Slow(6_000)));
    tokio::time::sleep(Duration::from_secs(10)).await;
    site.sim.machine(&spare, |it| it.foreign.containers = 2);
    site.submit(CommandKind::Check(vec![spare.clone()])).await;
    assert_eq!(status(&site, &spare).facts.unwrap().containers, 2);
}

#[tokio::test(start_paused = true)]
async fn preview_refreshes_joining_affected_and_rejected_servers() {
    let (site, in_use, worker) = start().await;
    site.sim.machine(&in_use, |it| it.foreign.containers = 2);
    site.submit(CommandKind::Check(vec![in_use.clone()])).await;
    tokio::time::sleep(Duration::from_secs(10)).await;
    let request = resize("batch", "+4");
    let plan = site.plan(&request).await.unwrap();
    let (snapshot, now) = (site.snapshot(), site.sim.clock.now());
    let stale =
        stale_for_preview(&snapshot, Some(&request), Some(&plan), MAX_FACTS_AGE, now).servers;
    assert!(
        stale.contains(&in_use) && plan.targets().iter().all(|it| stale.contains(*it)),
        "{stale:?}"
    );
    let without_plan =
        stale_for_preview(&snapshot, Some(&request), None, MAX_FACTS_AGE, now).servers;
    assert!(without_plan.contains(&in_use) && without_plan.contains(&worker));
}

#[tokio::test(start_paused = true)]
async fn shrink_probes_its_targets_before_drains_are_simulated() {
    let (site, _, _) = start().await;
    let request = resize("batch", "-16");
    let plan = site.plan(&request).await.unwrap();
    tokio::time::sleep(Duration::from_secs(10)).await;
    let stale = stale_before_preview(&site.snapshot(), &request, site.sim.clock.now()).servers;
    let targets = plan.targets();
    assert!(
        targets.iter().all(|target| stale.contains(*target)),
        "{targets:?} {stale:?}"
    );
}

#[tokio::test(start_paused = true)]
async fn command_ends_with_its_last_probe_instead_of_the_next_tick() {
    let mut site = TestSite::small().at_production_rates();
    site.rates.tick = Duration::from_secs(10);
    site.captain();
    tokio::time::sleep(Duration::from_mins(1)).await;
    let fleet = FleetStatus::new(site.snapshot(), site.sim.clock.now());
    let spare = fleet.spares().next().unwrap().name.clone();
    let submitted_at = site.sim.clock.now();
    site.submit(CommandKind::Check(vec![spare.clone()])).await;
    let probed_at = status(&site, &spare).facts_at.unwrap();
    assert!(submitted_at <= probed_at);
    assert!(site.sim.clock.now().duration_since(probed_at).as_secs() < 5);
}

#[tokio::test(start_paused = true)]
async fn confirmation_reuses_only_a_probe_that_its_preview_has_just_requested() {
    for (pause, is_reused) in [(0, true), (6, false)] {
        let (site, _, _) = start().await;
        let request = resize("batch", "+4");
        let plan = site.plan(&request).await.unwrap();
        let joining = plan.policy.joining.first().unwrap();
        let now = site.sim.clock.now();
        let stale = stale_for_preview(
            &site.snapshot(),
            Some(&request),
            Some(&plan),
            MAX_FACTS_AGE,
            now,
        );
        site.submit(CommandKind::Refresh(stale)).await;
        let previewed = status(&site, joining).facts_at;

        tokio::time::sleep(Duration::from_secs(pause)).await;
        site.start(request).await;
        tokio::time::sleep(Duration::from_secs(2)).await;
        assert_eq!(
            status(&site, joining).facts_at == previewed,
            is_reused,
            "after {pause} s"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn server_is_probed_again_after_a_panic() {
    let (site, _, worker) = start().await;
    for panics in [true, false] {
        site.store.samples_panic.store(panics, Ordering::SeqCst);
        site.wait_until("the result is reported", |snapshot| {
            let error = &snapshot.observed.servers[&worker].error;
            (error.is_some() == panics).then_some(())
        })
        .await;
    }
}

#[tokio::test(start_paused = true)]
async fn pool_is_inspected_again_after_a_panic() {
    let (site, ..) = start().await;
    for panics in [true, false] {
        site.store.inspections_panic.store(panics, Ordering::SeqCst);
        site.wait_until("the result is reported", |snapshot| {
            let inspection = snapshot.observed.pools["batch"].inspection.as_ref()?;
            (inspection.result.is_err() == panics).then_some(())
        })
        .await;
    }
}
