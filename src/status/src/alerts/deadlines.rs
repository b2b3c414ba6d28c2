//! Alerts for the deadlines whose notice period has begun.

use jiff::Timestamp;
use pooldeck_state::store::snapshot::Snapshot;

use super::{Alert, AlertKind, AlertTarget};
use crate::{Health, deadlines, deadlines::DeadlineKind};

/// Returns one alert for each target and kind, about its earliest deadline.
pub(super) fn detect(snapshot: &Snapshot, now: Timestamp) -> Vec<Alert> {
    let mut alerts: Vec<Alert> = Vec::new();
    for deadline in deadlines::all(snapshot, now) {
        let health = deadline.health(now);
        if matches!(health, Health::Ok | Health::Unknown) {
            continue;
        }

        let kind = match deadline.kind {
            DeadlineKind::Certificate => AlertKind::Certificate,
            DeadlineKind::Ca => AlertKind::CaExpiry,
            // An expired one is a fault of its node.
            DeadlineKind::KubeletCertificate if deadline.at <= Some(now) => continue,
            DeadlineKind::KubeletCertificate => AlertKind::KubeletCertificate,
            DeadlineKind::Kubeconfig => AlertKind::KubeconfigExpiry,
            DeadlineKind::CaptainCertificate => AlertKind::CaptainCertificate,
            DeadlineKind::Token => AlertKind::TokenExpiry,
            DeadlineKind::EndOfLife => AlertKind::EndOfLife,
            // The package check reports it, and also a key that was replaced.
            DeadlineKind::SigningKey => continue,
        };

        let target = deadline.pool.map_or(AlertTarget::Fleet, AlertTarget::Pool);
        let alert = Alert {
            is_advice: kind == AlertKind::EndOfLife,
            ..Alert::new(target, kind, deadline.message, deadline.hint).with_health(health)
        };
        if alerts.iter().all(|earlier| earlier.id != alert.id) {
            alerts.push(alert);
        }
    }
    alerts
}
