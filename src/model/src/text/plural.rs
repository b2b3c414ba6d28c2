//! Formats counts with a singular or plural noun.

/// Returns `1 server` or `2 servers`.
pub fn count(n: usize, noun: &str) -> String {
    count_formatted(&n.to_string(), noun)
}

/// Like [`count`], for a number that is already formatted.
pub fn count_formatted(n: &str, noun: &str) -> String {
    let suffix = if n == "1" { "" } else { "s" };
    format!("{n} {noun}{suffix}")
}
