//! Reads the expiry of the certificates that the captain itself uses.

use std::{fs, path::PathBuf};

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
            self.all = read(store, options);
            self.read_at = Some(now);
        }
    }
}

/// Reads the certificates of the HTTP API and of the connection to the store.
pub fn read(store: &dyn Store, options: &CaptainOptions) -> Vec<LocalCertificate> {
    let mut certificates = Vec::new();
    if let Some(path) = &options.api_certificate {
        certificates.push(read_file(CertificatePurpose::Api, path.clone()));
    }

    if let Some(tls) = store.replicated().and_then(Replicated::tls_files) {
        if let Some((path, _key)) = tls.identity {
            certificates.push(read_file(CertificatePurpose::StoreClient, path));
        }
        certificates.push(read_file(CertificatePurpose::StoreCa, tls.ca));
    }
    certificates
}

/// Reads one certificate. Its expiry is `None` if the file is unreadable or invalid.
fn read_file(purpose: CertificatePurpose, path: PathBuf) -> LocalCertificate {
    let expires = fs::read(&path)
        .ok()
        .and_then(|pem| certificate::expiry(&pem));
    LocalCertificate {
        purpose,
        path,
        expires,
    }
}
