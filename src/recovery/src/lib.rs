//! Backs up each pool's state to its members, and rebuilds the store after a loss.
//!
//! The captain uploads the state with [`backup`]. `pooldeck recover` then uses
//! [`collect`] to gather [`Evidence`], [`rebuild()`] to derive the state, and [`write()`] to save it.
//!
//! # Trust
//!
//! Root on a member can read and forge its backup. The plain part of a [`BackupFile`] therefore
//! describes one pool and is accepted only for that pool. Repositories and SSH settings come from
//! the inventory, runs are never restored, and a backup cannot cause a cleanup. The
//! [`Configuration`] is encrypted and authenticated with a [`RecoveryKey`] that no member has.

mod authenticate;
pub mod backup;
pub mod collect;
mod configuration;
mod evidence;
mod key;
mod persist;
mod rebuild;
mod saved_pool;

pub use self::{
    configuration::{Configuration, SavedConfiguration},
    evidence::{ClusterDescription, ClusterSettings, Evidence, FetchedBackup, HostHistory},
    key::RecoveryKey,
    persist::{require_empty, write},
    rebuild::{Conflict, EvidenceSource, RecoveredPool, Recovery, rebuild},
    saved_pool::BackupFile,
};

#[cfg(test)]
mod tests;
