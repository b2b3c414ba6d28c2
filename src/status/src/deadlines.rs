//! Everything in the fleet that expires, each with the notice period of its alert.
//!
//! The dates come from the store, or from the servers and files that the captain reads again after a
//! failover. No notice therefore depends on a clock that could be lost.

use jiff::{SignedDuration, Timestamp, tz::TimeZone};
use pooldeck_model::{
    Hint, Pool, PoolName, Role, ServerName,
    cluster::cluster_health::{KubeletCertificate, RENEW_BEFORE},
    hint,
    pool::release,
    shell, suggest,
};
use pooldeck_state::store::{heartbeat::CertificatePurpose, snapshot::Snapshot};
use schemars::JsonSchema;
use serde::Serialize;

use super::{Health, format};

const fn days(count: i64) -> SignedDuration {
    SignedDuration::from_hours(24 * count)
}

/// How long before its expiry a certificate's alert is critical.
pub(super) const CRITICAL_BEFORE: SignedDuration = days(7);

/// A CA is rotated by hand, which affects every node and client.
const CA_NOTICE: SignedDuration = days(365);

const END_OF_LIFE_NOTICE: SignedDuration = days(30);

/// A token with a lifetime of less than twice this is temporary, and raises no alert.
const TOKEN_NOTICE: SignedDuration = days(14);

/// How long an expired token or kubeconfig keeps its alert.
const UNUSED_AFTER: SignedDuration = days(14);

/// The kubelet rotates its certificate when 10 to 30 percent of its lifetime remain.
const ROTATION_OVERDUE_PERCENT: i32 = 8;

/// What expires.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, JsonSchema, strum::Display)]
#[serde(rename_all = "kebab-case")]
#[strum(serialize_all = "kebab-case")]
pub enum DeadlineKind {
    /// A control plane's first certificate to expire, including those in its kubeconfigs.
    Certificate,
    Ca,
    KubeletCertificate,
    /// The admin kubeconfig that was last downloaded.
    Kubeconfig,
    /// A certificate of the HTTP API, or of the connection to the store's etcd.
    CaptainCertificate,
    Token,
    SigningKey,
    EndOfLife,
}

/// Something that stops working, or stops being supported, at a known time.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Deadline {
    pub kind: DeadlineKind,
    /// `None` if it concerns the fleet.
    pub pool: Option<PoolName>,
    /// What expires, such as `CA etcd/ca.crt`.
    pub subject: String,
    /// `None` if the time is unknown.
    pub at: Option<Timestamp>,
    /// How long before `at` the alert fires. `None` if there is no alert.
    pub notice: Option<SignedDuration>,
    /// The subject with the remaining time.
    pub message: String,
    /// The operator's next action.
    pub hint: Hint,
}

impl Deadline {
    /// Returns `Degraded` during the notice period, and `Down` from a week before an expiry that
    /// stops a cluster or the captain.
    pub fn health(&self, now: Timestamp) -> Health {
        let Some(remaining) = self.at.map(|at| at.duration_since(now)) else {
            return Health::Unknown;
        };

        let stops_service = matches!(
            self.kind,
            DeadlineKind::Certificate | DeadlineKind::Ca | DeadlineKind::CaptainCertificate
        );
        match self.notice {
            Some(_) if stops_service && remaining <= CRITICAL_BEFORE => Health::Down,
            Some(notice) if remaining <= notice => Health::Degraded,
            _ => Health::Ok,
        }
    }

    /// Returns the cells of a table: the date, the remaining time, the notice period, the pool and the subject.
    pub fn cells(&self, now: Timestamp) -> [String; 5] {
        let or_dash = |text: Option<String>| text.unwrap_or_else(|| "-".to_owned());
        let remaining = match self.at {
            None => "-".to_owned(),
            Some(at) if at <= now => "expired".to_owned(),
            Some(at) => format::age(at.duration_since(now)),
        };

        [
            self.at
                .map_or_else(|| "unknown".to_owned(), |at| at.strftime("%F").to_string()),
            remaining,
            or_dash(self.notice.map(format::age)),
            or_dash(self.pool.as_ref().map(ToString::to_string)),
            self.subject.clone(),
        ]
    }
}

/// Formats the time to or since an expiry: `expires in 20 days`.
pub(super) fn describe_expiry(at: Timestamp, now: Timestamp) -> String {
    let remaining = at.duration_since(now);
    let span = match remaining.abs().as_hours() {
        hours @ ..24 => format!("{hours} h"),
        24..48 => "1 day".to_owned(),
        hours => format!("{} days", hours / 24),
    };

    if remaining.is_negative() {
        format!("expired {span} ago")
    } else {
        format!("expires in {span}")
    }
}

/// Returns every deadline, earliest first and unknown ones last.
pub fn all(snapshot: &Snapshot, now: Timestamp) -> Vec<Deadline> {
    let mut collector = Collector {
        snapshot,
        now,
        pool: None,
        found: Vec::new(),
    };
    collector.add_captain_certificates();
    collector.add_tokens();

    for pool in snapshot.fleet.pools.values() {
        collector.pool = Some(&pool.name);
        collector.add_certificates(pool);
        collector.add_kubelet_certificate(pool);
        collector.add_kubeconfig(pool);
        collector.add_signing_keys(pool);
        collector.add_end_of_life(pool);
    }

    collector
        .found
        .sort_by_key(|deadline| (deadline.at.is_none(), deadline.at));
    collector.found
}

/// Collects the deadlines of the fleet, and then those of each pool.
struct Collector<'a> {
    snapshot: &'a Snapshot,
    now: Timestamp,
    /// The pool that new deadlines belong to, or `None` for the fleet.
    pool: Option<&'a PoolName>,
    found: Vec<Deadline>,
}

impl Collector<'_> {
    fn add(
        &mut self,
        kind: DeadlineKind,
        subject: String,
        at: Option<Timestamp>,
        notice: Option<SignedDuration>,
        hint: Hint,
    ) {
        let state = at.map_or_else(
            || "has an unknown expiry".to_owned(),
            |at| describe_expiry(at, self.now),
        );
        self.found.push(Deadline {
            kind,
            pool: self.pool.cloned(),
            message: format!("{subject} {state}"),
            subject,
            at,
            notice,
            hint,
        });
    }

    fn add_captain_certificates(&mut self) {
        let Some(captain) = &self.snapshot.captain else {
            return;
        };

        for certificate in &captain.certificates {
            let (name, notice, hint) = match certificate.purpose {
                CertificatePurpose::Api => (
                    "API certificate",
                    RENEW_BEFORE,
                    "replace that file and its key; the captain reloads them",
                ),
                CertificatePurpose::StoreClient => (
                    "store client certificate",
                    RENEW_BEFORE,
                    "replace that file and its key, then restart the captain",
                ),
                CertificatePurpose::StoreCa => {
                    ("store CA", CA_NOTICE, "rotate the CA of the store's etcd")
                }
            };

            let subject = format!("{name} {}", certificate.path.display());
            self.add(
                DeadlineKind::CaptainCertificate,
                subject,
                certificate.expires,
                Some(notice),
                hint.into(),
            );
        }
    }

    fn add_tokens(&mut self) {
        for token in self.snapshot.tokens.values() {
            let is_temporary = token.expires.duration_since(token.created) < TOKEN_NOTICE * 2;
            let is_unused = self.now.duration_since(token.expires) > UNUSED_AFTER;
            let notice = if is_temporary || is_unused {
                None
            } else {
                Some(TOKEN_NOTICE)
            };

            let hint =
                "replace it with `pooldeck token create`, then revoke the old one".to_owned();
            let subject = format!("API token {}", token.name);
            self.add(
                DeadlineKind::Token,
                subject,
                Some(token.expires),
                notice,
                hint.into(),
            );
        }
    }

    /// Adds the first certificate to expire on each control plane, and the pool's first CA to expire.
    fn add_certificates(&mut self, pool: &Pool) {
        let observed = &self.snapshot.observed;
        let control_planes = || pool.with_role(Role::ControlPlane).map(|(name, _)| name);

        for name in control_planes() {
            let certificates = observed.certificates(name).iter();
            let first = certificates
                .filter(|file| !file.is_ca())
                .min_by_key(|file| file.expires);
            let hint = match first.filter(|file| !file.is_renewable(pool.external_etcd)) {
                Some(other) => format!(
                    "replace /etc/kubernetes/pki/{} manually; pooldeck does not renew it",
                    other.file
                )
                .into(),
                None => hint!("run {}", suggest!("pool renew-certs", "{}", pool.name)),
            };
            self.add(
                DeadlineKind::Certificate,
                format!("certificate on {name}"),
                first.map(|file| file.expires),
                Some(RENEW_BEFORE),
                hint,
            );
        }

        let certificates = control_planes().flat_map(|name| observed.certificates(name));
        if let Some(ca) = certificates
            .filter(|file| file.is_ca())
            .min_by_key(|file| file.expires)
        {
            let hint = "pooldeck does not rotate CAs; follow \"Manual Rotation of CA Certificates\" in the Kubernetes documentation, or move to a new pool";
            self.add(
                DeadlineKind::Ca,
                format!("CA {}", ca.file),
                Some(ca.expires),
                Some(CA_NOTICE),
                hint.into(),
            );
        }
    }

    /// Adds only the kubelet whose alert would fire first, because a pool can have hundreds.
    fn add_kubelet_certificate(&mut self, pool: &Pool) {
        // Expired certificates sort last. They are reported as faults of their nodes, and must not
        // hide the next one to expire.
        let first = pool
            .members
            .keys()
            .filter_map(|name| KubeletExpiry::of(self.snapshot, name))
            .min_by_key(|expiry| {
                let until_alert = expiry.at.duration_since(self.now) - expiry.notice;
                (expiry.at <= self.now, until_alert)
            });
        let Some(KubeletExpiry { name, at, notice }) = first else {
            return;
        };

        let hint = format!(
            "the kubelet rotates it by itself; if it does not, check `journalctl -u kubelet` on {name} and `kubectl get csr`"
        );
        self.add(
            DeadlineKind::KubeletCertificate,
            format!("kubelet certificate on {name}"),
            Some(at),
            Some(notice),
            hint.into(),
        );
    }

    fn add_kubeconfig(&mut self, pool: &Pool) {
        let Some(&at) = self.snapshot.kubeconfigs.get(&pool.name) else {
            return;
        };

        let notice = (self.now.duration_since(at) <= UNUSED_AFTER).then_some(RENEW_BEFORE);
        let hint = format!(
            "once the pool's certificates are renewed, replace every copy with {}",
            shell!("pooldeck pool kubeconfig {} --admin", pool.name)
        );
        self.add(
            DeadlineKind::Kubeconfig,
            "downloaded admin kubeconfig".to_owned(),
            Some(at),
            notice,
            hint.into(),
        );
    }

    fn add_signing_keys(&mut self, pool: &Pool) {
        let statuses = pool
            .members
            .keys()
            .filter_map(|name| self.snapshot.observed.servers.get(name));
        let reports = statuses.filter_map(|status| status.packages.as_deref());
        let latest = reports
            .filter(|report| !report.key_expiries.is_empty())
            .max_by_key(|report| report.at);

        let Some(latest) = latest else {
            return;
        };
        for (repository, at) in &latest.key_expiries {
            let hint = hint!(
                "set `{repository}_key` to an extended copy, then run {}",
                suggest!("pool set-sources", "{}", pool.name)
            );
            self.add(
                DeadlineKind::SigningKey,
                format!("signing key of `{repository}`"),
                Some(*at),
                Some(RENEW_BEFORE),
                hint,
            );
        }
    }

    /// Adds the end of life of the oldest kubelet's version. The pool's recorded version would not
    /// reflect a manual upgrade.
    fn add_end_of_life(&mut self, pool: &Pool) {
        let cluster = self.snapshot.observed.pools.get(&pool.name);
        let Some(version) = super::pools::kubelet_versions(pool, cluster)
            .into_iter()
            .next()
        else {
            return;
        };

        let releases = &pool.repos.releases;
        let at = releases.of(&version).and_then(|release| {
            let last_second = release.end_of_life.at(23, 59, 59, 0);
            Some(last_second.to_zoned(TimeZone::UTC).ok()?.timestamp())
        });

        let message = releases.end_of_life(&version, self.now, i32::MAX);
        let subject = format!("support of Kubernetes {}", release::minor(&version));
        self.found.push(Deadline {
            kind: DeadlineKind::EndOfLife,
            pool: self.pool.cloned(),
            // A release that has left the table is past its end of life.
            at: at.or(message.as_ref().map(|_| self.now)),
            message: message.unwrap_or_else(|| format!("the end of {subject} is unknown")),
            subject,
            notice: Some(END_OF_LIFE_NOTICE),
            hint: hint!(
                "it gets no security fixes after that date; run {}",
                suggest!("pool upgrade", "{} --version VERSION", pool.name)
            ),
        });
    }
}

/// The expiry of one member's kubelet certificate.
struct KubeletExpiry<'a> {
    name: &'a ServerName,
    at: Timestamp,
    /// How long before `at` the kubelet's own rotation is overdue.
    notice: SignedDuration,
}

impl<'a> KubeletExpiry<'a> {
    fn of(snapshot: &Snapshot, name: &'a ServerName) -> Option<Self> {
        let facts = snapshot.observed.facts(name)?;
        let KubeletCertificate::Expires(at) = facts.kubelet_certificate? else {
            return None;
        };

        let notice = match facts.kubelet_certificate_issued {
            Some(issued) => at.duration_since(issued) / 100 * ROTATION_OVERDUE_PERCENT,
            None => RENEW_BEFORE,
        };
        Some(Self {
            name,
            at,
            notice: notice.clamp(SignedDuration::ZERO, RENEW_BEFORE),
        })
    }
}
