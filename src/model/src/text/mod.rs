//! Small helpers that format and parse text.

pub mod amount;
pub mod checksum;
pub mod json_bytes;
pub mod metrics;
pub mod plural;
