//! Checksums in the form that `sha256sum` prints.

use std::fmt::Write;

use sha2::{Digest, Sha256};

/// Returns the SHA-256 of `data` as 64 lowercase hex digits.
pub fn sha256(data: impl AsRef<[u8]>) -> String {
    let mut hex = String::new();
    for byte in Sha256::digest(data) {
        // Writing to a string cannot fail.
        write!(hex, "{byte:02x}").ok();
    }
    hex
}
