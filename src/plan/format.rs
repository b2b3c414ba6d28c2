//! Formats capacities and lists for plan summaries and errors.

use std::fmt::Display;

pub(crate) use crate::model::plural::count;
use crate::model::{Bytes, Capacity};

/// `1 CPU`, `8 CPUs`.
pub(crate) fn cpus(n: u32) -> String {
    count(n as usize, "CPU")
}

/// `8 CPUs and 31 GiB`.
pub(crate) fn size(capacity: Capacity) -> String {
    format!("{} and {}", cpus(capacity.cores), capacity.memory)
}

/// As [`size`], without a part that is zero; `nothing` when both are.
pub(crate) fn amount(capacity: Capacity) -> String {
    match (capacity.cores, capacity.memory) {
        (0, Bytes(0)) => "nothing".to_owned(),
        (0, memory) => memory.to_string(),
        (cores, Bytes(0)) => cpus(cores),
        _ => size(capacity),
    }
}

/// Lists at most `limit` items: `s01, s02 and 3 more`.
pub(crate) fn list<T: Display>(all: impl IntoIterator<Item = T>, limit: usize) -> String {
    let all: Vec<String> = all.into_iter().map(|it| it.to_string()).collect();
    if all.len() <= limit {
        all.join(", ")
    } else {
        format!("{} and {} more", all[..limit].join(", "), all.len() - limit)
    }
}
