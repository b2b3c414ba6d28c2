//! The captain records outages, reboots and alerts for the timeline.

use std::time::Duration;

use jiff::SignedDuration;
use pooldeck_model::{ConnectErrorKind, Role, ScriptVerb, ServerName};
use pooldeck_sim::{ApiFault, ScriptFault};
use pooldeck_state::{
    run::Outcome,
    store::{
        command::CommandKind,
        incident::{INCIDENT_PREFIX, IncidentKind},
        metadata::{AlertId, Severity},
    },
};
use pooldeck_status::{
    FleetStatus, timeline,
    timeline::{EntryType, TimelineEntry, TimelineFilter},
};
use tokio::time::sleep;

use super::rollout::upgrade;
use crate::support::site::{TestSite, joining_server, reboot, resize};

fn status(site: &TestSite) -> FleetStatus {
    FleetStatus::new(site.snapshot(), site.sim.clock.now())
}

fn entries(site: &TestSite, kind: EntryType) -> Vec<TimelineEntry> {
    let mut timeline = status(site).timeline;
    timeline.retain(|it| it.kind == kind);
    timeline
}

fn outages_of(site: &TestSite, server: &ServerName) -> Vec<TimelineEntry> {
    let mut outages = entries(site, EntryType::Outage);
    outages.retain(|it| it.server.as_ref() == Some(server));
    outages
}

fn worker(site: &TestSite, pool: &str) -> ServerName {
    let pool = site.pool(pool).unwrap();
    let (name, _) = pool.with_role(Role::Worker).next().unwrap();
    name.clone()
}

/// Counts the commits that have written an incident.
fn commits(site: &TestSite) -> usize {
    let log = site.store.log.lock().unwrap();
    let has_incident = |it: &String| it.starts_with(INCIDENT_PREFIX);
    log.iter().filter(|it| it.keys().any(has_incident)).count()
}

async fn minutes(count: u64) {
    sleep(Duration::from_mins(count)).await;
}

#[tokio::test(start_paused = true)]
async fn power_failure_is_one_outage_and_one_reboot() {
    let site = TestSite::with_pools(&["web", "batch"], 0);
    let _captain = site.captain();
    let worker = worker(&site, "web");
    minutes(1).await;
    let off = site.sim.clock.now();
    site.sim.power_off(&worker);
    minutes(3).await;
    assert_eq!(outages_of(&site, &worker)[0].ended_at, None);
    let on = site.sim.clock.now();
    site.sim.power_on(&worker);
    minutes(2).await;

    let [outage] = &outages_of(&site, &worker)[..] else {
        panic!("{:#?}", status(&site).timeline);
    };
    assert_eq!(
        outage.description,
        format!("{worker}: NotReady and SSH unreachable")
    );
    assert_eq!(
        (outage.severity, outage.count),
        (Some(Severity::Critical), 1)
    );
    for (recorded, actual) in [(outage.at, off), (outage.ended_at.unwrap(), on)] {
        assert!(
            (0..40).contains(&recorded.duration_since(actual).as_secs()),
            "{outage:?}"
        );
    }
    let reboots = entries(&site, EntryType::Reboot);
    let reboots: Vec<_> = reboots.into_iter().map(|it| (it.server, it.run)).collect();
    assert_eq!(reboots, [(Some(worker.clone()), None)]);

    let status = status(&site);
    let matches = |since, pool: &str| {
        let (since, pool, server) = (Some(since), pool.parse().ok(), Some(worker.clone()));
        let filter = TimelineFilter {
            since,
            pool,
            server,
        };
        filter.select(&status).any(|it| it == outage)
    };
    assert!(matches(on, "web"), "it began earlier, but had not ended");
    assert!(!matches(on, "batch") && !matches(site.sim.clock.now(), "web"));
}

#[tokio::test(start_paused = true)]
async fn disabling_a_dead_server_is_not_shown_as_its_recovery() {
    let mut site = TestSite::uniform(&[], 2);
    let captain = site.captain();
    let server = site.fleet.inventory.keys().next().unwrap().clone();
    minutes(1).await;
    site.sim.power_off(&server);
    site.idle_for(Duration::from_mins(3)).await;
    captain.abort();
    site.fleet.inventory.get_mut(&server).unwrap().enabled = false;
    let _captain = site.restarting_captain();
    site.idle_for(Duration::from_mins(3)).await;

    let outage = &outages_of(&site, &server)[0];
    assert!(outage.ended_at.is_some(), "{outage:?}");
    let expected = format!("{server} (monitoring ended): SSH unreachable");
    assert_eq!(outage.description, expected);
}

#[tokio::test(start_paused = true)]
async fn restart_neither_repeats_nor_ends_an_incident() {
    let site = TestSite::with_pools(&["web", "batch", "lab"], 2);
    let captain = site.captain();
    let (down, denied) = (worker(&site, "web"), worker(&site, "batch"));
    minutes(1).await;
    site.sim.power_off(&down);
    (site.sim).set_connect_error(&denied, Some(ConnectErrorKind::HostKeyChanged));
    site.sim.set_api_fault("lab", Some(ApiFault::Unavailable));
    site.idle_for(Duration::from_mins(10)).await;
    let before = site.snapshot().incidents;
    let ongoing = |site: &TestSite| {
        let incidents = site.snapshot().incidents.into_values();
        let unrelated = IncidentKind::Alert(AlertId::new("lab", "backup"));
        let ongoing = incidents.filter(|it| it.ended_at.is_none() && it.kind != unrelated);
        let targets: Vec<_> = ongoing.map(|it| it.target.to_string()).collect();
        [down.as_str(), denied.as_str(), "lab"].map(|name| targets.iter().any(|it| it == name))
    };
    assert_eq!(ongoing(&site), [true; 3]);
    captain.abort();
    minutes(20).await;
    // As after a failover, the new captain has no observations.
    let store: &dyn pooldeck_state::store::Store = &*site.store;
    let cache = store.read_cache("").unwrap().into_keys();
    store
        .write_cache(&cache.map(|it| (it, None)).collect())
        .unwrap();
    let _captain = site.captain();
    site.idle_for(Duration::from_mins(5)).await;
    assert_eq!(site.snapshot().incidents, before);

    site.sim.power_on(&down);
    site.sim.set_connect_error(&denied, None);
    site.sim.set_api_fault("lab", None);
    site.idle_for(Duration::from_mins(10)).await;
    assert_eq!(
        ongoing(&site),
        [false; 3],
        "{:#?}",
        site.snapshot().incidents
    );
}

#[tokio::test(start_paused = true)]
async fn flapping_server_has_one_entry() {
    let site = TestSite::small();
    let _captain = site.captain();
    let worker = worker(&site, "web");
    minutes(1).await;
    let flap = async |times, up| {
        for _ in 0..times {
            (site.sim).set_connect_error(&worker, Some(ConnectErrorKind::Unreachable));
            sleep(Duration::from_secs(30)).await;
            site.sim.set_connect_error(&worker, None);
            sleep(Duration::from_secs(up)).await;
        }
    };
    let before = commits(&site);
    flap(10, 10).await;
    site.idle_for(Duration::from_mins(2)).await;
    assert_eq!(commits(&site) - before, 2, "only the start and the end");
    flap(3, 120).await;
    let counts = || {
        outages_of(&site, &worker)
            .iter()
            .map(|it| it.count)
            .collect::<Vec<_>>()
    };
    assert_eq!(counts(), [4]);
    site.idle_for(Duration::from_mins(10)).await;
    flap(1, 120).await;
    assert_eq!(counts(), [1, 4]);
}

#[tokio::test(start_paused = true)]
#[ignore = "slow; .ci/run runs it"]
async fn failure_of_300_servers_takes_few_commits_and_rows() {
    let site = TestSite::new(320, 3);
    let _captain = site.captain();
    sleep(Duration::from_secs(30)).await;
    let servers = site.fleet.inventory.values().filter(|it| it.enabled);
    let before = commits(&site);
    let start = site.sim.clock.now();
    for server in servers.take(300) {
        site.sim.power_off(&server.name);
    }
    minutes(2).await;
    let outages = entries(&site, EntryType::Outage);
    let recent = || {
        outages
            .iter()
            .filter(|it| start - SignedDuration::from_secs(1) < it.at)
    };
    assert!(
        (250..=310).contains(&recent().count()),
        "{}",
        recent().count()
    );
    assert!(commits(&site) - before <= 12, "{}", commits(&site) - before);
    assert!(timeline::rows(recent()).len() <= 20);
}

#[tokio::test(start_paused = true)]
async fn planned_downtime_is_no_outage() {
    let site = TestSite::with_pools(&["lab"], 0).at_production_rates();
    let _captain = site.captain();
    minutes(1).await;
    let before = entries(&site, EntryType::Outage);
    let critical = || {
        let alerts = status(&site).alerts.into_iter();
        alerts
            .filter(|it| it.severity() == Severity::Critical)
            .map(|it| it.id)
            .collect::<Vec<_>>()
    };
    let expected = critical();
    let mut runs = Vec::new();
    for request in [upgrade("lab", false), reboot("lab", 1, false)] {
        let run = site.start(request).await;
        while site.run(run).is_open() {
            assert_eq!(critical(), expected);
            sleep(Duration::from_millis(500)).await;
        }
        assert_eq!(site.run(run).outcome, Some(Outcome::Succeeded));
        runs.push(run);
    }
    minutes(1).await;
    assert_eq!(entries(&site, EntryType::Outage), before);
    let reboots = entries(&site, EntryType::Reboot)
        .iter()
        .map(|it| it.run)
        .collect::<Vec<_>>();
    assert_eq!(
        reboots,
        vec![Some(runs[1]); site.pool("lab").unwrap().members.len()]
    );
}

#[tokio::test(start_paused = true)]
async fn cancel_has_a_request_and_one_result() {
    let site = TestSite::with_pools(&["batch"], 1);
    let _captain = site.captain();
    let run = site.start(resize("batch", "+4")).await;
    site.submit(site.with_pool_name(CommandKind::Cancel(run)))
        .await;
    assert_eq!(site.wait_for_outcome(run).await, Outcome::Cancelled);
    let entries = entries(&site, EntryType::Run);
    let events = entries
        .iter()
        .filter_map(|it| it.description.split(':').next());
    assert_eq!(
        events.collect::<Vec<_>>(),
        ["cancelled", "cancel requested", "confirmed"]
    );
}

#[tokio::test(start_paused = true)]
async fn period_without_a_captain_is_listed_for_every_pool() {
    let site = TestSite::with_pools(&["web"], 0).at_production_rates();
    let captain = site.captain();
    minutes(1).await;
    captain.abort();
    let stopped = site.sim.clock.now();
    site.idle_for(Duration::from_mins(20)).await;
    let captain = site.captain();
    site.idle_for(Duration::from_mins(15)).await;
    // A restart is too short to be recorded.
    captain.abort();
    let _captain = site.restarting_captain();
    site.idle_for(Duration::from_mins(2)).await;

    let filter = TimelineFilter {
        pool: "web".parse().ok(),
        ..TimelineFilter::default()
    };
    let status = status(&site);
    let gaps: Vec<_> = filter
        .select(&status)
        .filter(|it| it.pool.is_none())
        .collect();
    let [gap] = gaps[..] else {
        panic!("{gaps:#?}");
    };
    assert!(
        stopped.duration_since(gap.at).abs().as_secs() <= 2,
        "{gap:?}"
    );
    assert_eq!(gap.ended_at.unwrap().duration_since(gap.at).as_mins(), 20);
}

#[tokio::test(start_paused = true)]
async fn grow_that_added_nothing_is_shown_as_failed() {
    let site = TestSite::small();
    let _captain = site.captain();
    let run = site.start(resize("web", "+1")).await;
    let server = joining_server(&site.run(run), Role::Worker);
    site.sim.inject_fault(
        &server,
        "join",
        ScriptVerb::Apply,
        ScriptFault::Fails(1),
        99,
    );
    assert_eq!(
        site.wait_for_outcome(run).await,
        Outcome::SucceededWithout(vec![server])
    );

    let runs = entries(&site, EntryType::Run);
    assert!(
        runs.iter()
            .any(|entry| entry.description.starts_with("failed: ")),
        "{runs:?}"
    );
}
