//! What an API token may see and change.
//!
//! The API enforces these rules. A remote client also checks them, to fail before its first change.

mod changes;
mod visibility;

pub use self::{changes::Authorizer, visibility::Visibility};
