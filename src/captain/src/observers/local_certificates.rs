//! Reads the expiry of the certificates that the captain itself uses.

use std::fs;

use jiff::{SignedDuration, Timestamp};
use pooldeck_external::certificate;
use pooldeck_state::store::{
    Store,
    failover::Replicated,
    heartbeat::{CertificatePurpose, LocalCertificate},
};

use crate::options::CaptainOptions;

const READ_INTERVAL: SignedDuration = SignedDuration::from_mins(1);

/// The latest reading, and its time.
#[derive(Default)]
pub struct LocalCertificates {
    pub all: Vec<LocalCertificate>,
    read_at: Option<Timestamp>,
}

impl LocalCertificates {
    /// Reads the files again if that is due.
    pub fn refresh(&mut self, store: &dyn Store, options: &CaptainOptions, now: Timestamp) {
        if self
            .read_at
            .is_none_or(|at| now.duration_since(at).abs() >= READ_INTERVAL)
        {
            (self.all, self.read_at) = (read(store, options), Some(now));
        }
    }
}

/// Reads the certificates of the HTTP API and of the connection to the store.
pub fn read(store: &dyn Store, options: &CaptainOptions) -> Vec<LocalCertificate> {
    let tls = store.replicated().and_then(Replicated::tls_files);
    let (ca, identity) = tls.map(|tls| (tls.ca, tls.identity)).unzip();
    let files = [
        (CertificatePurpose::Api, options.api_certificate.clone()),
        (
            CertificatePurpose::StoreClient,
            identity.flatten().map(|(certificate, _)| certificate),
        ),
        (CertificatePurpose::StoreCa, ca),
    ];
    let read = |(purpose, path): (_, Option<_>)| {
        let path = path?;
        let expires = fs::read(&path)
            .ok()
            .and_then(|pem| certificate::expiry(&pem));
        Some(LocalCertificate {
            purpose,
            path,
            expires,
        })
    };
    files.into_iter().filter_map(read).collect()
}
