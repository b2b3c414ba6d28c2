//! Parses JSON from bytes.

use serde::de::{DeserializeOwned, Error};

/// Parses UTF-8 bytes as JSON.
///
/// `serde_json::from_slice` would compile a second parser for each type that the store already
/// parses from text.
pub fn parse<T: DeserializeOwned>(bytes: &[u8]) -> serde_json::Result<T> {
    serde_json::from_str(str::from_utf8(bytes).map_err(serde_json::Error::custom)?)
}
