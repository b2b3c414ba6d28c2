//! Background work that brings servers and clusters to their desired state.

pub(crate) mod automatic_actions;
pub(crate) mod backup_schedule;
pub(crate) mod power;
pub(crate) mod reconcile;
pub(crate) mod revocations;
pub(crate) mod serving_certificates;
pub(crate) mod spare_standby;
pub(crate) mod vms;
