//! Exports, backs up and prunes the store's records.

pub(crate) mod audit_export;
pub(crate) mod expiry;
pub(crate) mod retention;
pub(crate) mod state_backup;
