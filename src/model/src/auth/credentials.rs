//! References to passwords for registries, proxies and BMCs. The passwords themselves are never stored.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};

/// The script variable that holds the proxy's [`Credentials`] as JSON.
pub const PROXY_CREDENTIALS: &str = "POOLDECK_PROXY_CREDENTIALS";
/// The script variable that holds a JSON object of [`Credentials`] by registry host.
pub const REGISTRY_CREDENTIALS: &str = "POOLDECK_REGISTRY_CREDENTIALS";

/// A user name and the location of its password.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Credentials {
    pub username: String,
    #[serde(flatten)]
    pub password: PasswordSource,
}

/// Where the captain reads a password each time a step needs it.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum PasswordSource {
    /// An absolute path on the captain's host.
    #[serde(rename = "password_file")]
    File(PathBuf),
    /// The name of a variable in the captain's environment.
    #[serde(rename = "password_env")]
    Env(String),
}
