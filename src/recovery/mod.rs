//! Backs up the store to pool members and rebuilds it after a loss.
//!
//! [`backup`] uploads the store while the controller runs. `pooldeck recover` then uses
//! [`collect`] to gather [`Evidence`], [`rebuild()`] to derive the state, and [`write()`] to save it.
//!
//! # Trust
//!
//! Root on any server can forge a backup, and a signing key would be lost along with the store.
//! Only the fields of [`FetchedBackup`] are therefore read from one. Repositories and SSH settings
//! come from the inventory, runs are never restored, and a backup cannot cause a cleanup.

pub mod backup;
pub mod collect;
mod evidence;
mod persist;
mod rebuild;

pub use self::{
    evidence::{ClusterDescription, Evidence, FetchedBackup, HostHistory, PoolSettings},
    persist::{require_empty, write},
    rebuild::{Conflict, EvidenceSource, RecoveredPool, Recovery, rebuild},
};

#[cfg(test)]
mod tests;
