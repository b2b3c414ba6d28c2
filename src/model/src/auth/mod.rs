//! Identities and their permissions: actors, API tokens, cluster access and credentials.

pub mod access;
pub(crate) mod actor;
pub mod credentials;
pub mod tenancy;
pub mod token;
