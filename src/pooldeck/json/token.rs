//! JSON output of `pooldeck token`.

use jiff::Timestamp;
use pooldeck_model::{
    Fleet,
    auth::token::{Token, TokenRole},
};
use schemars::JsonSchema;
use serde::Serialize;

use super::CapacityJson;

/// Output of `token list`.
#[derive(Serialize, JsonSchema)]
pub struct TokenListJson {
    pub tokens: Vec<TokenJson>,
}

/// Output of `token create`. It contains a secret.
#[derive(Serialize, JsonSchema)]
pub struct NewTokenJson {
    #[serde(flatten)]
    pub token: TokenJson,
    /// The bearer token; `null` with `--plan-only`.
    pub secret: Option<String>,
}

/// An API token, without its secret.
#[derive(Serialize, JsonSchema)]
pub struct TokenJson {
    name: String,
    role: TokenRole,
    /// Pool names, or prefixes followed by `*`. Empty means the whole fleet.
    pools: Vec<String>,
    /// `null` means unlimited.
    quota_cores: Option<u32>,
    /// `null` means unlimited.
    quota_memory_bytes: Option<u64>,
    /// `null` means unlimited.
    quota_gpus: Option<u32>,
    /// The IPv4 ranges that are assigned to its pools, as CIDRs.
    networks: Vec<String>,
    /// Total hardware of the pools in scope, including control planes.
    used: CapacityJson,
    expires: Timestamp,
}

impl TokenJson {
    pub fn new(token: &Token, fleet: &Fleet) -> Self {
        let (cores, memory) = token.quota.constraints();
        Self {
            name: token.name.to_string(),
            role: token.role,
            pools: token.pools.iter().map(ToString::to_string).collect(),
            quota_cores: cores,
            quota_memory_bytes: memory.map(|memory| memory.0),
            // A quota that names no GPUs allows none, so 0 is a limit here.
            quota_gpus: token.has_quota().then_some(token.quota.gpus),
            networks: token.networks.iter().map(ToString::to_string).collect(),
            used: token.usage(fleet).into(),
            expires: token.expires,
        }
    }
}
