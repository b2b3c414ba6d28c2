//! Bearer tokens of the HTTP API: roles, pool scopes and networks.

use std::{fmt, str::FromStr};

use ipnet::Ipv4Net;
use jiff::Timestamp;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::tenancy::Scope;
use crate::{
    Capacity, Diagnostic, Endpoint, ErrorKind, Fleet, Pool, PoolName,
    addon::AddressRange,
    name::{TokenName, is_label},
    text::checksum,
};

/// Prefix of every token secret, which lets secret scanners recognize it.
const SECRET_PREFIX: &str = "pooldeck_";

/// The largest pod or service CIDR outside a scoped token's networks, which is also the default size.
const UNASSIGNED_PREFIX: u8 = 16;
/// The most virtual and load-balancer addresses in the pools of a scoped token that has no networks.
const MAX_UNASSIGNED_ADDRESSES: u64 = 32;

/// What a token may do. Each role includes the previous one.
#[derive(
    Debug,
    Clone,
    Copy,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    Serialize,
    Deserialize,
    JsonSchema,
    clap::ValueEnum,
    strum::Display,
)]
#[serde(rename_all = "lowercase")]
#[strum(serialize_all = "lowercase")]
pub enum TokenRole {
    /// Read and preview
    Viewer,
    /// Create, change and destroy pools, and issue their kubeconfigs
    Operator,
    /// Everything, including servers, power, sources and custom add-ons
    Admin,
}

/// A pool name, or a prefix followed by `*`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct PoolPattern(String);

impl PoolPattern {
    /// Returns the pattern `*`, which matches every pool.
    pub(super) fn any() -> Self {
        Self("*".to_owned())
    }

    pub fn matches(&self, pool: &str) -> bool {
        match self.0.strip_suffix('*') {
            Some(prefix) => pool.starts_with(prefix),
            None => pool == self.0,
        }
    }
}

impl FromStr for PoolPattern {
    type Err = Diagnostic;

    fn from_str(text: &str) -> Result<Self, Diagnostic> {
        // A prefix such as `shop-` is not a valid name itself, so check a name that it matches.
        let example = match text.strip_suffix('*') {
            Some(prefix) => format!("{prefix}a"),
            None => text.to_owned(),
        };
        if is_label(&example) {
            return Ok(Self(text.to_owned()));
        }

        Err(Diagnostic::invalid_input(
            format!("invalid pool pattern `{}`", text.escape_debug()),
            "use a pool name, or a prefix and a star, such as 'shop-*'",
        ))
    }
}

impl TryFrom<String> for PoolPattern {
    type Error = Diagnostic;

    fn try_from(text: String) -> Result<Self, Diagnostic> {
        text.parse()
    }
}

impl From<PoolPattern> for String {
    fn from(pattern: PoolPattern) -> Self {
        pattern.0
    }
}

impl fmt::Display for PoolPattern {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&self.0)
    }
}

/// The stored part of a token. It does not contain the secret.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Token {
    pub name: TokenName,
    pub role: TokenRole,
    /// The pools that the token can see and change. Empty means the whole fleet.
    pub pools: Vec<PoolPattern>,
    /// The limit that the token's creation gave its scope, or zero for none. A later token can change
    /// that, so the limit in force is [`Fleet::quota_of_token`].
    pub quota: Capacity,
    /// The CIDRs from which a scoped token's pools may take addresses. See `check_addresses`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub networks: Vec<Ipv4Net>,
    /// The Unix epoch for a token that predates store format 13.
    #[serde(default)]
    pub created: Timestamp,
    pub expires: Timestamp,
    /// Hex SHA-256 of the secret. The secret has 256 random bits, so a slow hash would add nothing.
    pub sha256: String,
}

impl Token {
    /// Builds the secret `pooldeck_NAME_HEX` from random bytes.
    pub fn secret(name: &TokenName, random: [u8; 32]) -> String {
        format!("{SECRET_PREFIX}{name}_{}", checksum::sha256(random))
    }

    /// Returns the value of [`Self::sha256`] for a secret.
    pub fn digest(secret: &str) -> String {
        checksum::sha256(secret)
    }

    /// Returns the name within a secret, without verifying the secret.
    pub fn name_in(secret: &str) -> Option<TokenName> {
        let (name, _) = secret.strip_prefix(SECRET_PREFIX)?.split_once('_')?;
        name.parse().ok()
    }

    pub fn actor(&self) -> crate::Actor {
        crate::Actor::Token(self.name.clone())
    }

    /// Rejects a scope or quota that the role would ignore.
    pub fn validate(&self) -> Result<(), Diagnostic> {
        let has_quota = self.quota != Capacity::default();
        let (message, hint) = match self.role {
            TokenRole::Admin if !self.pools.is_empty() || has_quota => (
                "an admin token cannot have a pool scope or a quota",
                "use `--role operator`",
            ),
            TokenRole::Viewer if has_quota => (
                "a viewer token cannot have a quota",
                "use `--role operator`",
            ),
            TokenRole::Operator if has_quota && self.pools.is_empty() => (
                "a quota needs a pool scope",
                "name the pools that count against it with `--pool`",
            ),
            _ if !self.networks.is_empty() && Scope::of(self).is_none() => (
                "only an operator token with a pool scope can have networks",
                "pass `--role operator` and `--pool`",
            ),
            _ => return Ok(()),
        };
        Err(Diagnostic::invalid_input(message, hint))
    }

    /// Returns whether the pool is in scope. It need not exist.
    pub fn covers(&self, pool: &str) -> bool {
        self.pools.is_empty() || self.pools.iter().any(|pattern| pattern.matches(pool))
    }

    /// Formats the scope: `web, shop-*` or `all`.
    pub fn scope(&self) -> String {
        if self.pools.is_empty() {
            return "all".to_owned();
        }
        let patterns: Vec<&str> = self
            .pools
            .iter()
            .map(|pattern| pattern.0.as_str())
            .collect();
        patterns.join(", ")
    }

    /// Fails with `PermissionDenied` unless the token has at least `role`. `action` is an
    /// imperative phrase such as `control power`.
    pub fn require_role(&self, role: TokenRole, action: &str) -> Result<(), Diagnostic> {
        if self.role >= role {
            return Ok(());
        }

        let message = format!("token \"{}\" may not {action}", self.name);
        Err(Diagnostic::new(ErrorKind::PermissionDenied, message)
            .with_cause(format!("this needs the {role} role, not {}", self.role))
            .with_hint("ask an administrator"))
    }

    /// Fails with `PermissionDenied` unless the pool is in scope.
    pub fn require_pool(&self, pool: &PoolName) -> Result<(), Diagnostic> {
        if self.covers(pool.as_str()) {
            return Ok(());
        }

        let message = format!(
            "pool \"{pool}\" is outside the scope of token \"{}\"",
            self.name
        );
        Err(Diagnostic::new(ErrorKind::PermissionDenied, message)
            .with_hint(format!("use a pool that matches {}", self.scope())))
    }

    /// Fails with `PermissionDenied` if the `planned` pool takes address space that other pools may need.
    ///
    /// A scoped token's pod and service CIDRs must be in its networks, or no larger than the default. Its
    /// virtual IPs and load-balancer addresses must be in its networks or, if it has none, be few.
    pub fn check_addresses(&self, fleet: &Fleet, planned: &Pool) -> Result<(), Diagnostic> {
        if Scope::of(self).is_none() {
            return Ok(());
        }

        // Only what the plan adds is checked, so that a pool can keep the addresses that it has.
        let stored = fleet.pools.get(&planned.name);
        if stored.is_none() {
            for cidr in [planned.pod_cidr, planned.service_cidr] {
                if cidr.prefix_len() < UNASSIGNED_PREFIX && !self.is_assigned(cidr.into()) {
                    return Err(self.unassigned_error(&cidr));
                }
            }
        }

        if self.networks.is_empty()
            && self.count_service_addresses(fleet, planned) <= MAX_UNASSIGNED_ADDRESSES
        {
            return Ok(());
        }

        for range in service_addresses(planned) {
            let is_stored =
                stored.is_some_and(|pool| service_addresses(pool).any(|old| old == range));
            if !is_stored && !self.is_assigned(range) {
                return Err(self.unassigned_error(&range));
            }
        }
        Ok(())
    }

    /// Returns whether one of the token's networks contains all of `range`.
    fn is_assigned(&self, range: AddressRange) -> bool {
        self.networks
            .iter()
            .any(|network| network.contains(&range.first) && network.contains(&range.last))
    }

    /// Counts the virtual IPs and load-balancer addresses of `planned` and the other pools in scope.
    fn count_service_addresses(&self, fleet: &Fleet, planned: &Pool) -> u64 {
        fleet
            .pools
            .values()
            .filter(|pool| pool.name != planned.name && self.covers(pool.name.as_str()))
            .chain([planned])
            .flat_map(service_addresses)
            .map(|range| u64::from(range.last.to_bits().saturating_sub(range.first.to_bits())) + 1)
            .sum()
    }

    /// Explains that the token may not use `addresses`.
    fn unassigned_error(&self, addresses: &dyn fmt::Display) -> Diagnostic {
        let cause = if self.networks.is_empty() {
            format!(
                "without networks, it may use CIDRs up to /{UNASSIGNED_PREFIX} and {MAX_UNASSIGNED_ADDRESSES} load-balancer addresses"
            )
        } else {
            let networks: Vec<_> = self.networks.iter().map(Ipv4Net::to_string).collect();
            format!("its networks are {}", networks.join(", "))
        };

        let message = format!("{addresses} is not assigned to token \"{}\"", self.name);
        Diagnostic::new(ErrorKind::PermissionDenied, message)
            .with_cause(cause)
            .with_hint("choose other addresses, or ask an admin for a token with `--network`")
    }
}

/// Returns the addresses that a pool takes from the nodes' subnet: its virtual IP and those of its Services.
fn service_addresses(pool: &Pool) -> impl Iterator<Item = AddressRange> {
    let vip = match pool.endpoint {
        Endpoint::Vip { address, .. } => Some(Ipv4Net::from(address).into()),
        _ => None,
    };
    let ranges = pool.addons.values().flat_map(|addon| &addon.addresses);
    vip.into_iter().chain(ranges.copied())
}
