//! Expiry of control-plane certificates.

use jiff::Timestamp;
use pooldeck_model::{
    Pool, Role, ServerName,
    cluster::cluster_health::{Certificate, RENEW_BEFORE},
};
use pooldeck_state::store::snapshot::Snapshot;

use super::{
    Health,
    deadlines::{CRITICAL_BEFORE, describe_expiry},
};

/// The certificate that expires first on one control-plane node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CertificateExpiry {
    pub server: ServerName,
    /// `None` if the probe has not reported any certificate.
    pub earliest: Option<Certificate>,
}

impl CertificateExpiry {
    pub fn health(&self, now: Timestamp) -> Health {
        let remaining = self
            .earliest
            .as_ref()
            .map(|certificate| certificate.expires.duration_since(now));
        match remaining {
            None => Health::Unknown,
            Some(remaining) if remaining <= CRITICAL_BEFORE => Health::Down,
            Some(remaining) if remaining <= RENEW_BEFORE => Health::Degraded,
            Some(_) => Health::Ok,
        }
    }

    /// Formats the time to or since expiry; `-` if unknown.
    pub fn describe(&self, now: Timestamp) -> String {
        match &self.earliest {
            Some(earliest) => describe_expiry(earliest.expires, now),
            None => "-".to_owned(),
        }
    }
}

/// Returns one entry per control-plane node, earliest expiry first and unknown last.
pub fn certificate_expiries(snapshot: &Snapshot, pool: &Pool) -> Vec<CertificateExpiry> {
    let mut expiries = Vec::new();
    for (name, _) in pool.with_role(Role::ControlPlane) {
        let earliest = snapshot
            .observed
            .facts(name)
            .and_then(|facts| facts.certificates.iter().min_by_key(|file| file.expires));
        expiries.push(CertificateExpiry {
            server: name.clone(),
            earliest: earliest.cloned(),
        });
    }

    expiries.sort_by_key(|expiry| {
        let expires = expiry.earliest.as_ref().map(|earliest| earliest.expires);
        (expires.is_none(), expires, expiry.server.clone())
    });
    expiries
}

#[cfg(test)]
mod tests {
    use jiff::SignedDuration;

    use super::*;

    #[test]
    fn expiry_warns_at_30_days_and_is_critical_at_7() {
        let now: Timestamp = "2026-11-21T12:00:00Z".parse().unwrap();
        let day = SignedDuration::from_hours(24);
        for (days, health, text) in [
            (300, Health::Ok, "expires in 300 days"),
            (31, Health::Ok, "expires in 31 days"),
            (30, Health::Degraded, "expires in 30 days"),
            (8, Health::Degraded, "expires in 8 days"),
            (7, Health::Down, "expires in 7 days"),
            (1, Health::Down, "expires in 1 day"),
            (-2, Health::Down, "expired 2 days ago"),
        ] {
            let expiry = CertificateExpiry {
                server: "s01".parse().unwrap(),
                earliest: Some(Certificate {
                    file: "apiserver.crt".to_owned(),
                    expires: now + day * days,
                }),
            };
            assert_eq!((expiry.health(now), &*expiry.describe(now)), (health, text));
        }
        let unknown = CertificateExpiry {
            server: "s01".parse().unwrap(),
            earliest: None,
        };
        assert_eq!(
            (unknown.health(now), &*unknown.describe(now)),
            (Health::Unknown, "-")
        );
    }
}
