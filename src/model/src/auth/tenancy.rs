//! Which scoped API tokens have had root on a server, and which pools may therefore use it.
//!
//! An operator token can become cluster-admin in its pools, which makes it root on their servers.
//! Neither a cleanup nor revoking the token undoes what root has changed.

use std::{collections::BTreeSet, fmt};

use serde::{Deserialize, Serialize};

use super::token::{PoolPattern, Token, TokenRole};
use crate::{Capacity, Fleet, PoolName, ServerName};

/// Kernels reserve different amounts of memory, so a small decrease is not a false report.
const MEMORY_TOLERANCE_PERCENT: u64 = 10;

/// The pools of a scoped token.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Scope(BTreeSet<PoolPattern>);

impl Scope {
    /// Returns `None` for a token that cannot become root, or that covers the whole fleet.
    pub fn of(token: &Token) -> Option<Self> {
        if token.role != TokenRole::Operator {
            return None;
        }
        Self::readable_by(token)
    }

    /// Returns the pools that a token of any role can read, or `None` if it covers the whole fleet.
    pub fn readable_by(token: &Token) -> Option<Self> {
        if token.pools.is_empty() {
            return None;
        }
        Some(Self(token.pools.iter().cloned().collect()))
    }

    pub(super) fn whole_fleet() -> Self {
        Self([PoolPattern::any()].into())
    }

    /// Returns the sorted patterns, separated by commas. It identifies the scope in the store.
    pub fn id(&self) -> String {
        let patterns: Vec<String> = self.patterns().map(ToString::to_string).collect();
        patterns.join(",")
    }

    pub fn patterns(&self) -> impl Iterator<Item = &PoolPattern> {
        self.0.iter()
    }

    pub fn covers(&self, pool: &PoolName) -> bool {
        self.0.iter().any(|pattern| pattern.matches(pool.as_str()))
    }
}

impl fmt::Display for Scope {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let patterns: Vec<String> = self.0.iter().map(ToString::to_string).collect();
        f.pad(&patterns.join(", "))
    }
}

/// Records that scoped tokens have had root on a server. Lasts until `server release`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tenancy {
    /// The server may join only a pool that all of these cover. Never empty.
    pub scopes: BTreeSet<Scope>,
    /// The hardware that the server reported before any of those tokens had root on it.
    pub capacity: Capacity,
}

impl Tenancy {
    /// Describes the restriction on `server` and how to lift it.
    pub fn describe(&self, server: &ServerName) -> String {
        let scopes: Vec<String> = self.scopes.iter().map(ToString::to_string).collect();
        format!(
            "a token for {} had root on it; reinstall it, then run {}",
            scopes.join(" and one for "),
            shell!("pooldeck server release {}", server)
        )
    }

    /// Returns why `server`, which now reports `capacity`, may not join `pool`.
    pub fn objection(
        &self,
        server: &ServerName,
        capacity: Capacity,
        pool: &PoolName,
    ) -> Option<String> {
        if !self.allows(pool) {
            return Some(self.describe(server));
        }

        // Selection relies on the report, so a false one could take a pool past its quota.
        let min_memory = self.capacity.memory.0 / 100 * (100 - MEMORY_TOLERANCE_PERCENT);
        let reports_less = capacity.cores < self.capacity.cores
            || capacity.gpus < self.capacity.gpus
            || capacity.memory.0 < min_memory;
        if reports_less {
            return Some(format!(
                "it reports less hardware than before {}",
                self.describe(server)
            ));
        }

        None
    }

    /// Returns whether every scope that has had root on the server covers `pool`.
    pub fn allows(&self, pool: &PoolName) -> bool {
        self.scopes.iter().all(|scope| scope.covers(pool))
    }
}

impl Fleet {
    /// Returns the scopes that have root on the pool's servers: those of the current tokens, and
    /// those of revoked ones that its members have recorded. The pool need not exist.
    pub fn scopes_of(&self, pool: &PoolName) -> BTreeSet<&Scope> {
        let recorded = self
            .pools
            .get(pool)
            .into_iter()
            .flat_map(|pool| pool.members.keys())
            .filter_map(|name| self.tenancies.get(name))
            .flat_map(|tenancy| &tenancy.scopes);

        recorded
            .chain(&self.scopes)
            .filter(|scope| scope.covers(pool))
            .collect()
    }

    /// Returns each member whose [`Tenancy`] lacks a scope of its pool, with the updated record.
    pub fn unrecorded_tenancies(&self) -> Vec<(ServerName, Tenancy)> {
        let mut updates = Vec::new();
        for pool in self.pools.values() {
            let scopes = self.scopes_of(&pool.name);
            for (name, member) in &pool.members {
                let old = self.tenancies.get(name);
                let is_up_to_date = scopes
                    .iter()
                    .all(|scope| old.is_some_and(|old| old.scopes.contains(*scope)));
                if is_up_to_date {
                    continue;
                }

                // An existing record keeps its capacity, since root can falsify later reports.
                let mut tenancy = old.cloned().unwrap_or(Tenancy {
                    scopes: BTreeSet::new(),
                    capacity: member.capacity,
                });
                tenancy.scopes.extend(scopes.iter().copied().cloned());
                updates.push((name.clone(), tenancy));
            }
        }
        updates
    }

    /// Returns a scope that has had root on every one of `servers`.
    pub fn common_scope(&self, servers: &[&ServerName]) -> Option<&Scope> {
        let first = self.tenancies.get(*servers.first()?)?;
        first
            .scopes
            .iter()
            .find(|scope| servers.iter().all(|name| self.has_had_root(scope, name)))
    }

    /// Returns each server whose [`Tenancy`] records `scope`, with its recorded capacity.
    pub fn restricted_servers<'a>(
        &'a self,
        scope: &Scope,
    ) -> impl Iterator<Item = (&'a ServerName, Capacity)> {
        self.tenancies
            .iter()
            .filter(|(_, tenancy)| tenancy.scopes.contains(scope))
            .map(|(name, tenancy)| (name, tenancy.capacity))
    }

    /// Returns whether the server's [`Tenancy`] records `scope`.
    fn has_had_root(&self, scope: &Scope, server: &ServerName) -> bool {
        self.tenancies
            .get(server)
            .is_some_and(|tenancy| tenancy.scopes.contains(scope))
    }

    /// Names the pool and the scopes whose administrators have had root on `server`. Empty for a server
    /// that only the fleet's own operators control.
    pub fn owners(&self, server: &ServerName) -> BTreeSet<String> {
        let mut owners = BTreeSet::new();
        if let Some(tenancy) = self.tenancies.get(server) {
            owners.extend(tenancy.scopes.iter().map(|scope| format!("scope {scope}")));
        }

        if let Some(pool) = self.pool_of(server) {
            owners.insert(format!("pool {}", pool.name));
        } else if let Some(cleanup) = self.pending_cleanups.get(server) {
            owners.insert(format!("pool {}", cleanup.pool));
        }
        owners
    }

    /// Returns whether `servers` are all in one pool or within one scope.
    pub fn is_confined(&self, servers: &[&ServerName]) -> bool {
        let pool = servers.first().and_then(|name| self.pool_of(name));
        pool.is_some_and(|pool| servers.iter().all(|name| pool.members.contains_key(*name)))
            || self.common_scope(servers).is_some()
    }

    /// Returns what a server that reports `capacity` counts for in a quota.
    pub fn charged_capacity(&self, server: &ServerName, capacity: Capacity) -> Capacity {
        self.tenancies
            .get(server)
            .map_or(capacity, |tenancy| capacity.max(tenancy.capacity))
    }
}
