//! TLS verification for a BMC whose `ca_file` holds the BMC's own certificate.
//!
//! Factory certificates are self-signed, and often have `CA:TRUE`, no subjectAltName or X.509
//! version 1. Path validation rejects all of those. The only certificate in a `ca_file` is therefore
//! *pinned*: it must be within its validity period, and the BMC must prove that it has the key. Any
//! other certificate is verified as usual.

use std::{fmt::Display, path::Path, sync::Arc};

use pooldeck_model::Diagnostic;
use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, Error, RootCertStore, SignatureScheme,
    client::{
        WebPkiServerVerifier,
        danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
    },
    crypto::{WebPkiSupportedAlgorithms, ring, verify_tls13_signature_with_raw_key},
    pki_types::{CertificateDer, ServerName, SubjectPublicKeyInfoDer, UnixTime, pem::PemObject},
};
use x509_parser::{certificate::X509Certificate, parse_x509_certificate};

use crate::http;

/// Returns a configuration that trusts the certificates in `ca_file`, and those that they have issued.
pub(super) fn tls_config(ca_file: &Path) -> Result<ClientConfig, Diagnostic> {
    let unusable = |cause: &dyn Display| {
        let message = format!("cannot use the certificates in {}", ca_file.display());
        Diagnostic::invalid_input(message, "set `ca_file` to the BMC's certificate or its CA")
            .with_cause(cause)
    };

    let pem = http::read_ca_file(ca_file)?;
    let certificates: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(&pem).collect();
    let certificates = certificates.map_err(|error| unusable(&error))?;
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(certificates.iter().cloned());

    // A pinned certificate is accepted for any address. If several BMCs were pinned in one file, each
    // could pose as the others and receive their passwords.
    let pinned = match &certificates[..] {
        [only] => Some(only.clone()),
        _ => None,
    };

    let provider = Arc::new(ring::default_provider());
    let standard = WebPkiServerVerifier::builder_with_provider(roots.into(), Arc::clone(&provider))
        .build()
        .map_err(|error| unusable(&error))?;
    let verifier = Verifier {
        pinned,
        standard,
        algorithms: provider.signature_verification_algorithms,
    };

    Ok(ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .map_err(|error| unusable(&error))?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(verifier))
        .with_no_client_auth())
}

#[derive(Debug)]
struct Verifier {
    pinned: Option<CertificateDer<'static>>,
    standard: Arc<WebPkiServerVerifier>,
    algorithms: WebPkiSupportedAlgorithms,
}

impl Verifier {
    /// Returns the parsed certificate if it is pinned.
    fn find_pinned(&self, presented: &[u8]) -> Option<X509Certificate<'_>> {
        let der = self.pinned.as_ref().filter(|der| der[..] == *presented)?;
        let (_, certificate) = parse_x509_certificate(der).ok()?;
        Some(certificate)
    }
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let Some(certificate) = self.find_pinned(end_entity) else {
            let standard = &self.standard;
            return standard.verify_server_cert(end_entity, intermediates, name, ocsp, now);
        };

        let validity = certificate.validity();
        let now = now.as_secs().cast_signed();
        if now < validity.not_before.timestamp() {
            return Err(CertificateError::NotValidYet.into());
        }
        if now > validity.not_after.timestamp() {
            return Err(CertificateError::Expired.into());
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        presented: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let Some(certificate) = self.find_pinned(presented) else {
            let standard = &self.standard;
            return standard.verify_tls12_signature(message, presented, signed);
        };

        // rustls has no raw-key function for TLS 1.2. There a scheme does not name the curve, so it can
        // map to several algorithms.
        let key = &certificate.public_key().subject_public_key.data;
        let mapping = self.algorithms.mapping.iter();
        let is_valid = mapping
            .filter(|(scheme, _)| *scheme == signed.scheme)
            .flat_map(|(_, algorithms)| algorithms.iter())
            .any(|algorithm| {
                let result = algorithm.verify_signature(key, message, signed.signature());
                result.is_ok()
            });
        if !is_valid {
            return Err(CertificateError::BadSignature.into());
        }
        Ok(HandshakeSignatureValid::assertion())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        presented: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let Some(certificate) = self.find_pinned(presented) else {
            let standard = &self.standard;
            return standard.verify_tls13_signature(message, presented, signed);
        };

        let key = SubjectPublicKeyInfoDer::from(certificate.public_key().raw);
        verify_tls13_signature_with_raw_key(message, &key, signed, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.standard.supported_verify_schemes()
    }
}
