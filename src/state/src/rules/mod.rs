//! Rules that depend on the whole [`Snapshot`](crate::store::snapshot::Snapshot): when work must
//! wait, whether auto-heal acts, and which power and VM changes are allowed. Previews, automation and
//! the captain share them.

pub mod heal;
pub mod hold;
mod power;
pub mod resume;
mod vms;
