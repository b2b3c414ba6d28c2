//! Rules that depend on the whole [`Snapshot`](crate::store::snapshot::Snapshot): when work must
//! wait, and which power and VM changes are allowed. Previews, automation and the captain share them.

pub mod hold;
mod power;
mod vms;
