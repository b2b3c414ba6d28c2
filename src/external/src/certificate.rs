//! Reads when X.509 certificates expire.

use jiff::Timestamp;
use x509_parser::pem::Pem;

/// Returns when a PEM file expires, or `None` if it has no certificate.
///
/// A chain needs all its certificates, so the earliest expiry counts. A bundle of CAs needs only one
/// of them, so the latest counts.
pub fn expiry(pem: &[u8]) -> Option<Timestamp> {
    let blocks = Pem::iter_from_buffer(pem).map_while(Result::ok);
    let certificates: Vec<_> = blocks
        .filter_map(|block| {
            let certificate = block.parse_x509().ok()?;
            let expires =
                Timestamp::from_second(certificate.validity().not_after.timestamp()).ok()?;
            Some((certificate.is_ca(), expires))
        })
        .collect();

    let times = certificates.iter().map(|(_, expires)| *expires);
    if certificates.iter().all(|(is_ca, _)| *is_ca) {
        times.max()
    } else {
        times.min()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LEAF: &str = include_str!("testdata/leaf.crt");
    const OLD_CA: &str = include_str!("testdata/old-ca.crt");
    const NEW_CA: &str = include_str!("testdata/new-ca.crt");

    #[test]
    fn chain_expires_first_and_ca_bundle_last() {
        let date = |files: &[&str]| {
            Some(
                expiry(files.concat().as_bytes())?
                    .strftime("%F")
                    .to_string(),
            )
        };
        assert_eq!(date(&[LEAF, NEW_CA]).unwrap(), "2027-04-09");
        assert_eq!(date(&[LEAF, OLD_CA]).unwrap(), "2027-02-18");
        assert_eq!(date(&[OLD_CA, NEW_CA]).unwrap(), "2035-03-18");
        assert_eq!(date(&["not a certificate"]), None);
    }
}
