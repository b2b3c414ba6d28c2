//! Fuzzes the parsers for names, quantities and expiry times.

use jiff::tz::TimeZone;
use pooldeck_model::{Bytes, PoolName, ServerName, SizeChange, fleet::note::parse_expiry};
use pooldeck_state::store::metadata::AlertId;

use super::{now, text};

/// Feeds the first line to every parser. Accepted names must be valid in Kubernetes.
pub fn names(data: &[u8]) {
    let text = text(data);
    let text = text.lines().next().unwrap_or_default();
    if let Ok(pool) = text.parse::<PoolName>() {
        assert!(is_rfc_1123(pool.as_str()) && pool.as_str() == text);
    }
    if let Ok(server) = text.parse::<ServerName>() {
        let name = server.as_str();
        assert!(name.len() <= 253 && name.split('.').all(is_rfc_1123) && name == text);
    }
    if let Ok(alert) = text.parse::<AlertId>() {
        assert_eq!(alert.as_str(), text);
    }
    if let Ok(bytes) = text.parse::<Bytes>() {
        assert_eq!(bytes.exact().parse(), Ok(bytes), "{text}");
    }
    if let Ok(change) = text.parse::<SizeChange<u32>>() {
        assert!(u32::try_from(change.total(0)).is_ok(), "{text}");
    }
    if let Ok(change) = text.parse::<SizeChange<Bytes>>() {
        assert!(change.total(0) <= change.total(u64::MAX), "{text}");
    }
    if let Ok(at) = parse_expiry(text, now(), &TimeZone::UTC) {
        assert!(now() < at);
        assert_eq!(
            parse_expiry(&at.to_string(), now(), &TimeZone::UTC),
            Ok(at),
            "{text}"
        );
    }
}

/// An independent implementation to compare against.
fn is_rfc_1123(label: &str) -> bool {
    let bytes = label.as_bytes();
    let end = |c: Option<&u8>| c.is_some_and(|c| matches!(c, b'a'..=b'z' | b'0'..=b'9'));
    let all = bytes
        .iter()
        .all(|c| matches!(c, b'a'..=b'z' | b'0'..=b'9' | b'-'));
    bytes.len() <= 63 && all && end(bytes.first()) && end(bytes.last())
}
