//! `ca_file` with the certificates in `tls/`. `bmc.key` is the key of all of them except `ca.crt`,
//! which has issued the two `issued*.crt`. The others are self-signed.

use std::{
    fs,
    path::{Path, PathBuf},
    sync::Arc,
};

use pooldeck_model::host::{
    hardware_id::HardwareId,
    power::{Bmc, PowerAction},
};
use rustls::{
    ServerConfig, SupportedProtocolVersion,
    crypto::ring,
    pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject},
    sign::{CertifiedKey, SingleCertAndKey},
    version::{TLS12, TLS13},
};

use super::{RedfishService, UUID_A, listing, power, system};

fn file(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("tests/clients/redfish/tls")
        .join(name)
}

/// Returns a configuration that presents `certificate` and signs with `key`, even if they do not match.
fn tls(certificate: &str, key: &str, version: &'static SupportedProtocolVersion) -> ServerConfig {
    let chain = vec![CertificateDer::from_pem_file(file(certificate)).unwrap()];
    let key = PrivateKeyDer::from_pem_file(file(key)).unwrap();
    let identity = CertifiedKey::new(chain, ring::sign::any_supported_type(&key).unwrap());

    ServerConfig::builder_with_provider(Arc::new(ring::default_provider()))
        .with_protocol_versions(&[version])
        .unwrap()
        .with_no_client_auth()
        .with_cert_resolver(Arc::new(SingleCertAndKey::from(identity)))
}

#[tokio::test]
async fn own_certificate_is_trusted_whatever_its_names_and_others_are_verified() {
    // What the BMC presents, its key, `ca_file`, and whether that is accepted.
    let cases = [
        // This one has `CA:TRUE` and no subjectAltName.
        ("factory.crt", "bmc.key", "factory.crt", true),
        ("other-name.crt", "bmc.key", "other-name.crt", true),
        ("version-1.crt", "bmc.key", "version-1.crt", true),
        ("issued.crt", "bmc.key", "ca.crt", true),
        ("factory.crt", "other.key", "factory.crt", false),
        ("expired.crt", "bmc.key", "expired.crt", false),
        ("factory.crt", "bmc.key", "ca.crt", false),
        ("other-name.crt", "bmc.key", "factory.crt", false),
        ("issued.crt", "other.key", "ca.crt", false),
        ("issued-other-name.crt", "bmc.key", "ca.crt", false),
    ];
    for (certificate, key, ca_file, is_accepted) in cases {
        for version in [&TLS12, &TLS13] {
            let resources = listing(&[("1", system("1", UUID_A, ""))]);
            let service = RedfishService::start(resources, Some(tls(certificate, key, version)));
            let bmc = Bmc {
                ca_file: Some(file(ca_file)),
                ..service.bmc("")
            };

            let case = format!("{certificate}, {key}, {ca_file}, {version:?}");
            match power(&bmc, &HardwareId::default(), PowerAction::Status).await {
                Ok(_) => assert!(is_accepted, "{case}"),
                Err(error) => assert!(
                    !is_accepted && error.summary().contains("invalid peer certificate"),
                    "{case}: {error:?}"
                ),
            }
        }
    }
}

#[tokio::test]
async fn certificates_that_share_a_file_are_not_pinned() {
    let read = |name| fs::read_to_string(file(name)).unwrap();
    let shared = tempfile::NamedTempFile::new().unwrap();
    fs::write(&shared, read("factory.crt") + &read("other-name.crt")).unwrap();

    let resources = listing(&[("1", system("1", UUID_A, ""))]);
    let service = RedfishService::start(resources, Some(tls("other-name.crt", "bmc.key", &TLS13)));
    let bmc = Bmc {
        ca_file: Some(shared.path().to_owned()),
        ..service.bmc("")
    };

    let result = power(&bmc, &HardwareId::default(), PowerAction::Status).await;
    let error = result.unwrap_err().summary();
    assert!(error.contains("invalid peer certificate"), "{error}");
}
