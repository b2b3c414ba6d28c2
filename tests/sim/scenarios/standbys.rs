//! A captain with a replicated store reports the store's members, and yields to a better standby.

use std::time::Duration;

use pooldeck_model::ConnectErrorKind;
use pooldeck_state::store::{
    Store,
    failover::{CaptainHost, CaptainProcess, EndpointStatus, StandbyCheck},
};
use pooldeck_status::{AlertKind, FleetStatus};

use crate::support::{automation::sleep_minutes, site::TestSite, store::Peers};

/// Reports a standby whose check has just missed `unreachable`.
fn report_standby(site: &TestSite, unreachable: Vec<String>) {
    let standby = CaptainProcess {
        host: CaptainHost {
            name: "jump2".to_owned(),
            machine: None,
        },
        pid: 1,
        epoch: None,
        check: Some(StandbyCheck {
            at: site.sim.clock.now(),
            problems: Vec::new(),
            unreachable,
        }),
        key_fingerprint: None,
    };
    let peers = site.store.peers.get_or_init(Peers::default);
    *peers.standbys.lock().unwrap() = vec![standby];
}

#[tokio::test(start_paused = true)]
async fn failed_member_of_the_store_raises_an_alert() {
    let site = TestSite::uniform(&[("web", 1)], 0);
    report_standby(&site, Vec::new());
    let members = &site.store.peers.get().unwrap().members;
    members.lock().unwrap().push(EndpointStatus {
        endpoint: "https://10.0.0.9:2379".to_owned(),
        error: Some("connection refused".to_owned()),
        leader: None,
        size_bytes: None,
    });
    let _captain = site.captain();
    sleep_minutes(1).await;
    let status = FleetStatus::new(site.snapshot(), site.sim.clock.now());
    let mut alerts = status.alerts.iter();
    let alert = alerts.find(|alert| alert.kind == AlertKind::Failover);
    assert!(alert.unwrap().message.contains("10.0.0.9"), "{alert:?}");
}

#[tokio::test(start_paused = true)]
async fn captain_without_servers_yields_only_to_a_standby_that_reaches_them() {
    let site = TestSite::uniform(&[("web", 3)], 2);
    report_standby(&site, Vec::new());
    let _captain = site.captain();
    let take_over = || site.store.campaign("jump2").unwrap();
    sleep_minutes(1).await;
    let servers: Vec<_> = site.snapshot().fleet.servers.into_keys().collect();
    for name in &servers {
        site.sim
            .set_connect_error(name, Some(ConnectErrorKind::Unreachable));
    }
    site.idle_for(Duration::from_mins(4)).await;
    assert_eq!(take_over(), None, "the check predates the outage");
    let epoch = site.snapshot().lease.unwrap().epoch;
    report_standby(&site, servers.iter().map(ToString::to_string).collect());
    sleep_minutes(1).await;
    let current = site.snapshot().lease.unwrap().epoch;
    assert_eq!(current, epoch, "the standby is cut off too");
    report_standby(&site, Vec::new());
    site.wait_until("the standby has the lease", |_| take_over())
        .await;
}
