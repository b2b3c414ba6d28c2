//! JSON output of `pooldeck token`.

use jiff::Timestamp;
use pooldeck_model::{
    Fleet,
    auth::{
        quota::{Quota, QuotaUsage},
        token::{Token, TokenRole},
    },
};
use schemars::JsonSchema;
use serde::Serialize;

use super::CapacityJson;

/// Output of `token list`.
#[derive(Serialize, JsonSchema)]
pub struct TokenListJson {
    pub tokens: Vec<TokenJson>,
    /// The quota of each scope, including those whose tokens have been revoked.
    pub quotas: Vec<QuotaJson>,
}

/// The limit on the total hardware of the pools in a scope.
#[derive(Serialize, JsonSchema)]
pub struct QuotaJson {
    /// Pool names, or prefixes followed by `*`.
    pools: Vec<String>,
    /// `null` means unlimited.
    cores: Option<u32>,
    /// `null` means unlimited.
    memory_bytes: Option<u64>,
    gpus: u32,
    /// Total hardware of those pools, including control planes.
    used: CapacityJson,
    /// Whether its tokens have been revoked. It then lasts until its servers are released.
    revoked: bool,
}

impl QuotaJson {
    pub fn new(quota: &Quota, fleet: &Fleet) -> Self {
        let (cores, memory) = quota.limit.constraints();
        Self {
            pools: quota.scope.patterns().map(ToString::to_string).collect(),
            cores,
            memory_bytes: memory.map(|memory| memory.0),
            gpus: quota.limit.gpus,
            used: QuotaUsage::new(quota, fleet).used().into(),
            revoked: quota.revoked,
        }
    }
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
        let limit = fleet.quota_of_token(token).map(|quota| quota.limit);
        let (cores, memory) = limit.unwrap_or_default().constraints();
        Self {
            name: token.name.to_string(),
            role: token.role,
            pools: token.pools.iter().map(ToString::to_string).collect(),
            quota_cores: cores,
            quota_memory_bytes: memory.map(|memory| memory.0),
            // A quota that names no GPUs allows none, so 0 is a limit here.
            quota_gpus: limit.map(|limit| limit.gpus),
            networks: token.networks.iter().map(ToString::to_string).collect(),
            used: fleet.usage_of_token(token).into(),
            expires: token.expires,
        }
    }
}
