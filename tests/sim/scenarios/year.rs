//! A simulated year of operation: the store stays bounded, and each expiry is announced first.
//!
//! The captain runs only for the minutes in which something happens. `POOLDECK_YEAR=daily` makes that
//! every day instead of every 13th.

use std::{collections::BTreeMap, env, time::Duration};

use jiff::{SignedDuration, Timestamp};
use pooldeck_captain::Retention;
use pooldeck_model::{
    Capacity, FleetSettingsUpdate,
    auth::token::{Token, TokenRole},
};
use pooldeck_state::store::{Store, command::CommandKind, pool_usage, record::key};
use pooldeck_status::FleetStatus;
use tokio::time::sleep;

use super::certificates::{expire, renew};
use crate::support::{
    automation::sleep_minutes,
    site::{TestSite, resize},
};

const DAY: SignedDuration = SignedDuration::from_hours(24);
/// Low enough to be reached in the first half of the year.
const RETENTION: Retention = Retention {
    details: 50_000,
    runs: 10,
    journal: 2 << 20,
};

/// Returns the bytes of all records and cache entries, by the first segment of their keys.
fn stored_bytes(store: &dyn Store) -> BTreeMap<String, usize> {
    let records = store.list("").unwrap().into_iter();
    let records = records.map(|(key, it)| (key, it.value));
    let mut sizes = BTreeMap::new();
    for (key, value) in records.chain(store.read_cache("").unwrap()) {
        let kind = key.split('/').next().unwrap().to_owned();
        *sizes.entry(kind).or_default() += key.len() + value.len();
    }
    sizes
}

/// Adds a run, an outage, a reboot and an audit entry to the store.
async fn operate(site: &TestSite, round: u32) {
    // The probes from before the skipped days are too old for a plan.
    sleep_minutes(1).await;
    let change = if round.is_multiple_of(2) {
        "+16"
    } else {
        "-16"
    };
    site.expect_success(site.start(resize("web", change)).await)
        .await;
    let worker = &site.workers("web")[0];
    site.sim.power_off(worker);
    sleep_minutes(1).await;
    site.sim.power_on(worker);
    let update = FleetSettingsUpdate {
        reserve_spares: Some(round % 2),
        ..FleetSettingsUpdate::default()
    };
    site.submit(CommandKind::SetFleet(update)).await;
    sleep_minutes(2).await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow; .ci/run runs it"]
async fn store_is_bounded_and_expiries_are_announced() {
    let is_daily = env::var("POOLDECK_YEAR").is_ok_and(|it| it == "daily");
    let stride = if is_daily { 1 } else { 13 };
    let mut site = TestSite::uniform(&[("web", 1)], 1);
    site.retention = RETENTION;
    // The year contains the end of life of the pool's Kubernetes version.
    let end_of_life: Timestamp = "2027-10-28T00:00:00Z".parse().unwrap();
    let start = end_of_life - DAY * 340;
    let skip_to = async |at: Timestamp| {
        sleep(Duration::try_from(at.duration_since(site.sim.clock.now())).unwrap()).await;
    };
    skip_to(start).await;
    expire(&site, DAY * 300);
    let token = Token {
        name: "ci".parse().unwrap(),
        role: TokenRole::Viewer,
        pools: Vec::new(),
        quota: Capacity::default(),
        networks: Vec::new(),
        created: start,
        expires: start + DAY * 90,
        sha256: String::new(),
    };
    site.write(key::token(&token.name), &token);

    let (mut first_seen, mut sizes) = (BTreeMap::new(), Vec::new());
    for (round, day) in (0..).zip((0..365).step_by(stride)) {
        let captain = site.captain();
        operate(&site, round).await;
        let status = FleetStatus::new(site.snapshot(), site.sim.clock.now());
        for alert in &status.alerts {
            first_seen.entry(alert.id.to_string()).or_insert(day);
        }
        if site.has_alert("web/certificate") {
            site.expect_success(site.start(renew("web")).await).await;
        }
        let mut size = stored_bytes(&*site.store);
        // These are rings, which so few samples do not fill. Their keys are checked below.
        size.remove("pool-usage");
        sizes.push(size);
        captain.abort();
        skip_to(start + DAY * (day + i32::try_from(stride).unwrap())).await;
    }

    for (alert, days) in [
        ("fleet/token-expiry", 76..90),
        ("web/certificate", 270..300),
        ("web/end-of-life", 310..340),
    ] {
        let day = first_seen.get(alert);
        assert!(
            day.is_some_and(|it| days.contains(it)),
            "{alert}: {first_seen:?}"
        );
    }
    // Nothing but runs is kept for more than 90 days.
    let peaks: Vec<_> = (sizes.chunks(sizes.len().div_ceil(3)))
        .map(|it| {
            it.iter()
                .map(|it| it.values().sum::<usize>())
                .max()
                .unwrap()
        })
        .collect();
    assert!(peaks[2] <= peaks[1] * 21 / 20, "{sizes:?}");
    let ring: Vec<_> = pool_usage::keys(&"web".parse().unwrap()).collect();
    let stored = site.store.read_cache("pool-usage/").unwrap();
    assert!(!stored.is_empty() && stored.keys().all(|it| ring.contains(it)));
    site.assert_consistent();
}
