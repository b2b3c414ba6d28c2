//! The lines about hardware and scheduling that the CLI and the dashboard share.

use pooldeck_model::{Facts, Pool, Server};

use super::{PoolRow, details::Field};

/// Describes a server's devices, labels and taints. Omits what it does not have.
pub fn server_fields(server: Option<&Server>, facts: &Facts) -> Vec<Field> {
    let devices = &facts.devices;
    let labels: Vec<_> = server
        .into_iter()
        .flat_map(|server| server.node_labels(Some(facts)))
        .map(|(key, value)| format!("{key}={value}"))
        .collect();
    let taints: Vec<_> = server
        .into_iter()
        .flat_map(|server| &server.taints)
        .map(ToString::to_string)
        .collect();

    let mut fields = vec![
        ("CPU model", devices.cpu_model.clone().unwrap_or_default()),
        ("GPUs", devices.describe_gpus()),
        ("Disks", devices.describe_disks()),
        (
            "Disk health",
            devices.describe_unmonitored_disks().unwrap_or_default(),
        ),
        ("Link", devices.describe_link().unwrap_or_default()),
        ("Labels", labels.join(", ")),
        ("Taints", taints.join(", ")),
    ];
    fields.retain(|(_, text)| !text.is_empty());
    fields
}

/// Formats a pool's requested, allocatable and total GPUs. `None` if it has none.
pub fn describe_gpus(row: &PoolRow) -> Option<String> {
    let gpus = row.gpus?;
    let [requested, allocatable, capacity] = [gpus.requested, gpus.allocatable, gpus.capacity]
        .map(|total| total.map_or_else(|| "-".to_owned(), |total| total.value.to_string()));
    Some(format!(
        "requested {requested}, allocatable {allocatable}, capacity {capacity}"
    ))
}

/// Returns labelled lines with a pool's selectors and workload placement, omitting defaults.
pub fn scheduling_fields(pool: &Pool) -> Vec<Field> {
    let scheduling = &pool.scheduling;
    let mut fields = vec![
        ("Selector", scheduling.selector.to_string()),
        ("CP selector", scheduling.control_plane_selector.to_string()),
    ];
    fields.retain(|(_, text)| !text.is_empty());

    if scheduling.schedule_on_control_planes {
        fields.push(("Workloads", "also run on the control planes".to_owned()));
    }
    fields
}
