//! Identities and their permissions: actors, API tokens, quotas, cluster access and credentials.

pub mod access;
pub(crate) mod actor;
pub mod credentials;
pub mod quota;
pub mod tenancy;
pub mod token;
