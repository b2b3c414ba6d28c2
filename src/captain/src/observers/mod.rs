//! Collects the observed state of servers, clusters, the inventory and the captain's own host.

pub(crate) mod cluster_watch;
pub(crate) mod diagnoses;
pub mod gateway;
pub(crate) mod inspections;
pub(crate) mod inventory_watch;
pub(crate) mod local_certificates;
mod object_inspection;
mod overload;
pub(crate) mod package_checks;
pub(crate) mod partition;
pub(crate) mod prober;
pub(crate) mod source_checks;
pub(crate) mod stored_data;
pub(crate) mod usage_recorder;
