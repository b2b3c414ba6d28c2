//! Each kind of deadline is listed, and raises its alert when its notice period begins.

use jiff::{SignedDuration, Timestamp};
use pooldeck_fixtures::fleet;
use pooldeck_model::{
    Facts, Role,
    cluster::cluster_health::{Certificate, KubeletCertificate},
};
use pooldeck_state::store::{
    heartbeat::{CertificatePurpose, LocalCertificate},
    snapshot::Snapshot,
};
use pooldeck_status::deadlines;

const DAY: SignedDuration = SignedDuration::from_hours(24);

fn control_plane(snapshot: &mut Snapshot) -> &mut Facts {
    let pool = &snapshot.fleet.pools["lab"];
    let (name, _) = pool.with_role(Role::ControlPlane).next().unwrap();
    let status = snapshot.observed.servers.get_mut(name).unwrap();
    status.facts.as_mut().unwrap()
}

fn add_certificate(snapshot: &mut Snapshot, file: &str, expires: Timestamp) {
    let file = file.to_owned();
    control_plane(snapshot)
        .certificates
        .push(Certificate { file, expires });
}

fn add_local(snapshot: &mut Snapshot, purpose: CertificatePurpose, expires: Timestamp) {
    let (path, expires) = ("/etc/tls.crt".into(), Some(expires));
    let captain = snapshot.captain.as_mut().unwrap();
    captain.certificates.push(LocalCertificate {
        purpose,
        path,
        expires,
    });
}

#[track_caller]
fn assert_notice(alert: &str, days: i32, expire: impl Fn(&mut Snapshot, Timestamp)) {
    for (remaining, is_due) in [(days + 1, false), (days - 1, true)] {
        let at = fleet::now() + DAY * remaining;
        let status = fleet::changed(|snapshot| expire(snapshot, at));
        let listed = deadlines::all(&status.snapshot, fleet::now());
        assert!(listed.iter().any(|deadline| deadline.at == Some(at)));
        let has_alert = status
            .alerts
            .iter()
            .any(|raised| raised.id.as_str() == alert);
        assert_eq!(has_alert, is_due, "{remaining} days");
    }
}

#[test]
fn cluster_certificates_are_announced() {
    assert_notice("lab/certificate", 30, |snapshot, at| {
        add_certificate(snapshot, "scheduler.conf", at);
    });
    assert_notice("lab/ca-expiry", 365, |snapshot, at| {
        add_certificate(snapshot, "etcd/ca.crt", at);
    });
    assert_notice("lab/kubeconfig-expiry", 30, |snapshot, at| {
        snapshot.kubeconfigs.insert("lab".parse().unwrap(), at);
    });
}

#[test]
fn kubelet_certificate_is_announced_only_when_its_rotation_is_overdue() {
    for (lifetime, notice) in [(365, 29), (50, 4)] {
        assert_notice("lab/kubelet-certificate", notice, |snapshot, at| {
            let facts = control_plane(snapshot);
            facts.kubelet_certificate = Some(KubeletCertificate::Expires(at));
            facts.kubelet_certificate_issued = Some(at - DAY * lifetime);
        });
    }
}

#[test]
fn certificates_of_the_captain_are_announced() {
    use CertificatePurpose::{Api, StoreCa, StoreClient};
    for (purpose, days) in [(Api, 30), (StoreClient, 30), (StoreCa, 365)] {
        assert_notice("fleet/captain-certificate", days, |snapshot, at| {
            add_local(snapshot, purpose, at);
        });
    }
}
