//! Formats capacities and lists for plan summaries and errors.

use std::fmt::Display;

use pooldeck_model::Capacity;
pub use pooldeck_model::text::plural::count;

/// Formats a core count: `1 core`, `8 cores`.
pub(crate) fn cpus(n: u32) -> String {
    count(n as usize, "core")
}

/// Formats a capacity: `8 cores and 31 GiB`, or `8 cores, 31 GiB and 2 GPUs`.
pub fn size(capacity: Capacity) -> String {
    let cpus = cpus(capacity.cores);
    let memory = capacity.memory;
    match capacity.format_gpus() {
        Some(gpus) => format!("{cpus}, {memory} and {gpus}"),
        None => format!("{cpus} and {memory}"),
    }
}

/// As [`size`], without a part that is zero; `nothing` when all are.
pub fn amount(capacity: Capacity) -> String {
    capacity
        .format_nonzero()
        .unwrap_or_else(|| "nothing".to_owned())
}

/// Lists at most `limit` items: `s01, s02 and 3 more`.
pub fn list<T: Display>(all: impl IntoIterator<Item = T>, limit: usize) -> String {
    let all: Vec<String> = all.into_iter().map(|item| item.to_string()).collect();
    if all.len() <= limit {
        all.join(", ")
    } else {
        format!("{} and {} more", all[..limit].join(", "), all.len() - limit)
    }
}
