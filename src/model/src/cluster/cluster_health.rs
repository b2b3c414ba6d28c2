//! Cluster health signals: node pressure conditions, warning events, failed backends and certificate
//! expiry.

use jiff::{SignedDuration, Timestamp};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// An abnormal node condition that is currently true.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Pressure {
    pub kind: PressureKind,
    pub since: Option<Timestamp>,
}

/// Node condition types other than `Ready`.
#[derive(
    Debug,
    Clone,
    Copy,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    Serialize,
    Deserialize,
    JsonSchema,
    strum::EnumIter,
)]
#[serde(rename_all = "kebab-case")]
pub enum PressureKind {
    /// `MemoryPressure`.
    Memory,
    /// `DiskPressure`.
    Disk,
    /// `PIDPressure`.
    Pid,
    /// `NetworkUnavailable`.
    Network,
}

impl PressureKind {
    /// Maps a Kubernetes condition type. Returns `None` for any other condition.
    pub fn from_condition(text: &str) -> Option<Self> {
        Some(match text {
            "MemoryPressure" => Self::Memory,
            "DiskPressure" => Self::Disk,
            "PIDPressure" => Self::Pid,
            "NetworkUnavailable" => Self::Network,
            _ => return None,
        })
    }

    /// Short label for tables.
    pub const fn label(self) -> &'static str {
        match self {
            Self::Memory => "low memory",
            Self::Disk => "low disk",
            Self::Pid => "low on PIDs",
            Self::Network => "no network",
        }
    }
}

/// Kubernetes `Warning` events, aggregated by reason and object.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct WarningEvent {
    /// `BackOff`.
    pub reason: String,
    /// `pod shop/api-1`.
    pub object: String,
    /// Message of the newest event, truncated.
    pub message: String,
    pub count: u64,
    /// Time of the newest event.
    pub last: Timestamp,
}

/// An admission webhook that fails closed and does not answer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BrokenWebhook {
    /// The object that defines it, as kubectl names it: `validatingwebhookconfiguration site-policy`.
    pub configuration: String,
    pub name: String,
    /// What was observed, such as `its Service policy/engine has no ready endpoint`. For display only.
    pub problem: String,
    /// Its rules match the creation of pods. Its selectors may still exempt some.
    pub rejects_pods: bool,
}

/// An aggregated API whose `APIService` has the condition `Available=False`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct UnavailableApi {
    /// The name of the `APIService`, such as `v1beta1.metrics.k8s.io`.
    pub name: String,
    /// What was observed, such as `its Service monitoring/adapter does not exist`. For display only.
    pub problem: String,
    /// When the condition last changed.
    pub since: Option<Timestamp>,
    /// Its Service does not exist or selects no pod, so it is not merely starting.
    pub lacks_backend: bool,
}

/// A control-plane component of which only the elected replica works. `Display` gives the name of its
/// container and of its Lease.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, strum::Display,
)]
#[serde(rename_all = "kebab-case")]
pub enum ElectedComponent {
    #[strum(to_string = "kube-controller-manager")]
    ControllerManager,
    #[strum(to_string = "kube-scheduler")]
    Scheduler,
}

impl ElectedComponent {
    pub const ALL: [Self; 2] = [Self::ControllerManager, Self::Scheduler];
}

/// The credentials with which a pool member's kubelet logs in to the API server.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum KubeletCertificate {
    NoKubeconfig,
    /// The kubeconfig names a certificate file that is missing or has no certificate.
    Missing,
    Expires(Timestamp),
}

impl KubeletCertificate {
    /// Parses the probe's value: `no-kubeconfig`, `missing`, or as for [`Certificate::parse`].
    pub fn parse(text: &str) -> Option<Self> {
        match text {
            "no-kubeconfig" => Some(Self::NoKubeconfig),
            "missing" => Some(Self::Missing),
            _ => Certificate::parse(text).map(|certificate| Self::Expires(certificate.expires)),
        }
    }
}

/// How long before its expiry a certificate is reported and renewed.
pub const RENEW_BEFORE: SignedDuration = SignedDuration::from_hours(24 * 30);

/// A control-plane certificate.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Certificate {
    /// Path relative to `/etc/kubernetes/pki`, such as `apiserver.crt`, or the name of a kubeconfig.
    pub file: String,
    pub expires: Timestamp,
}

impl Certificate {
    /// Returns whether this is one of kubeadm's three CAs.
    pub fn is_ca(&self) -> bool {
        matches!(
            self.file.as_str(),
            "ca.crt" | "front-proxy-ca.crt" | "etcd/ca.crt"
        )
    }

    /// Returns whether `pool renew-certs` replaces this certificate.
    pub fn is_renewable(&self, external_etcd: bool) -> bool {
        match self.file.as_str() {
            "apiserver.crt"
            | "apiserver-kubelet-client.crt"
            | "front-proxy-client.crt"
            | "admin.conf"
            | "controller-manager.conf"
            | "scheduler.conf" => true,
            "apiserver-etcd-client.crt"
            | "etcd/server.crt"
            | "etcd/peer.crt"
            | "etcd/healthcheck-client.crt" => !external_etcd,
            _ => false,
        }
    }

    /// Parses the probe's value: `20271122022017 apiserver.crt` (expiry in UTC).
    pub fn parse(line: &str) -> Option<Self> {
        let (expires, file) = line.split_once(' ')?;
        // `strptime` would also accept a signed year.
        if expires.len() != 14 || !expires.bytes().all(|c| c.is_ascii_digit()) {
            return None;
        }

        let time = jiff::civil::DateTime::strptime("%Y%m%d%H%M%S", expires).ok()?;
        let expires = time.to_zoned(jiff::tz::TimeZone::UTC).ok()?.timestamp();
        Some(Self {
            file: file.to_owned(),
            expires,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_certificate_and_rejects_malformed_lines() {
        let certificate = Certificate::parse("20271122022017 etcd/server.crt").unwrap();
        assert_eq!(certificate.file, "etcd/server.crt");
        assert_eq!(certificate.expires.to_string(), "2027-11-22T02:20:17Z");
        for line in [
            "",
            "apiserver.crt",
            "2027 x.crt",
            "20271322022017 x.crt",
            "-0070101000000 x.crt",
        ] {
            assert_eq!(Certificate::parse(line), None, "{line}");
        }
    }
}
