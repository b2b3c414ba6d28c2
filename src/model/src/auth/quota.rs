//! Limits on the total hardware of the pools in a scope.
//!
//! A quota belongs to its scope, and binds every actor. [`QuotaUsage::allows`] is the only rule: the
//! planner rejects a plan by it, and automation and the forecast select spares by it.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{tenancy::Scope, token::Token};
use crate::{Bytes, Capacity, Diagnostic, ErrorKind, Fleet, PoolName, ServerName, hint::Words};

/// How many restricted spares an error names.
const LISTED_SPARES: usize = 8;

/// A server that would join a pool, with the capacity that it reports.
pub type Joining<'a> = (&'a ServerName, Capacity);

/// The limit of one scope. `token create` sets it, and it lasts while a token has the scope or a
/// server is restricted to it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Quota {
    pub scope: Scope,
    /// Includes control planes. Zero cores or memory are unlimited, but zero GPUs allows none.
    pub limit: Capacity,
    /// Every token with this scope has been revoked. It is stored, because most API clients cannot
    /// read the tokens of others.
    #[serde(default)]
    pub revoked: bool,
}

impl Quota {
    /// Returns the quota that creating `token` sets, or `None` if it sets none.
    pub fn set_by(token: &Token) -> Option<Self> {
        let scope = Scope::of(token)?;
        (token.quota != Capacity::default()).then_some(Self {
            scope,
            limit: token.quota,
            revoked: false,
        })
    }

    /// Formats the limit, as in `64 cores and 256 GiB`, or returns `unlimited` without a quota.
    pub fn format_limit(quota: Option<&Self>) -> String {
        quota
            .and_then(|quota| quota.limit.format_nonzero())
            .unwrap_or_else(|| "unlimited".to_owned())
    }

    /// Formats the limit and the scope: `64 cores for shop-*`.
    pub fn describe(&self) -> String {
        format!("{} for {}", Self::format_limit(Some(self)), self.scope)
    }

    fn ceiling(&self) -> Capacity {
        self.limit.or_unlimited().with_gpus(self.limit.gpus)
    }

    /// Tells an admin how to raise the quota to `needed`, and how to end it.
    pub fn change_hint(&self, needed: Capacity) -> String {
        let raised = self.limit.max(needed);
        let mut options = Vec::new();
        for pattern in self.scope.patterns() {
            options.extend(["--pool".to_owned(), pattern.to_string()]);
        }
        if self.limit.cores > 0 {
            options.extend(["--quota-cores".to_owned(), raised.cores.to_string()]);
        }
        if self.limit.memory > Bytes(0) {
            let gib = raised.memory.0.div_ceil(Bytes::gib(1).0);
            options.extend(["--quota-memory".to_owned(), format!("{gib}GiB")]);
        }
        if raised.gpus > 0 {
            options.extend(["--quota-gpus".to_owned(), raised.gpus.to_string()]);
        }

        let command = shell!(
            "pooldeck token create NAME --role operator {}",
            Words::new(options)
        );
        let mut hint =
            format!("an admin can set the quota with {command}, or end it with `--no-quota`");
        if self.revoked {
            hint.push_str(
                "; its tokens are revoked, so it also ends with the last `server release`",
            );
        }
        hint
    }
}

/// The servers that count against a quota.
///
/// A server counts with the larger of what it reports and what its tenancy recorded, since root can
/// falsify the report.
pub struct QuotaUsage<'a> {
    pub quota: &'a Quota,
    fleet: &'a Fleet,
    /// See [`Fleet::servers_in_use`].
    in_use: BTreeMap<&'a ServerName, Capacity>,
    /// The other servers that are restricted to the scope.
    restricted_spares: BTreeMap<&'a ServerName, Capacity>,
}

impl<'a> QuotaUsage<'a> {
    pub fn new(quota: &'a Quota, fleet: &'a Fleet) -> Self {
        let in_use = fleet.servers_in_use(&quota.scope);
        let restricted_spares = fleet
            .restricted_servers(&quota.scope)
            .filter(|(name, _)| !in_use.contains_key(name) && fleet.servers.contains_key(*name))
            .collect();
        Self {
            quota,
            fleet,
            in_use,
            restricted_spares,
        }
    }

    /// Returns the total hardware of the pools, without the spares that are restricted to them.
    pub fn used(&self) -> Capacity {
        self.in_use.values().copied().sum()
    }

    /// Returns whether `joining` may join pools of the scope. A change that adds no server is always
    /// allowed, even if the pools are above the quota.
    ///
    /// `replaced` is the failed server that they heal, which does not count. Servers that leave for
    /// any other reason do, because their removal can fail or be cancelled.
    pub fn allows(&self, joining: &[Joining<'_>], replaced: Option<&ServerName>) -> bool {
        self.total_with(joining, replaced)
            .is_none_or(|total| self.quota.ceiling().covers(total))
    }

    /// Like [`Self::allows`], but fails with `PermissionDenied` and says how to proceed.
    pub fn check(
        &self,
        joining: &[Joining<'_>],
        replaced: Option<&ServerName>,
    ) -> Result<(), Diagnostic> {
        if self.allows(joining, replaced) {
            return Ok(());
        }
        let total = self.total_with(joining, replaced).unwrap_or_default();

        let mut cause = format!(
            "those pools would have {}, including control planes",
            total.format_nonzero().unwrap_or_default()
        );
        let mut advice = "request less, or shrink one of those pools";
        let spares: Vec<_> = self
            .restricted_spares
            .keys()
            .filter(|name| joining.iter().all(|(other, _)| other != *name))
            .take(LISTED_SPARES)
            .map(|name| name.as_str())
            .collect();
        if self.takes_shared_spare(joining) && !spares.is_empty() {
            let names = spares.join(", ");
            cause = format!("{cause} and the spares restricted to them ({names})");
            advice = "use the restricted spares first, or have them reinstalled and released";
        }

        let message = format!("the plan exceeds the quota of {}", self.quota.describe());
        let change = self.quota.change_hint(total);
        Err(Diagnostic::new(ErrorKind::PermissionDenied, message)
            .with_cause(cause)
            .with_hint(format!("{advice}; {change}")))
    }

    /// Returns the scope's total capacity if it exceeds the quota, or `None` otherwise.
    ///
    /// The total includes quarantined servers, because they also count when a failed server is replaced.
    pub fn excess_total(&self) -> Option<Capacity> {
        let quarantined: Capacity = self
            .restricted_spares
            .iter()
            .filter(|(name, _)| self.fleet.quarantined.contains_key(**name))
            .map(|(_, capacity)| *capacity)
            .sum();
        let total = self.used() + quarantined;
        (!self.quota.ceiling().covers(total)).then_some(total)
    }

    /// Returns what counts against the quota once `joining` have joined, or `None` if all of them
    /// are in use already.
    fn total_with(
        &self,
        joining: &[Joining<'_>],
        replaced: Option<&ServerName>,
    ) -> Option<Capacity> {
        let added: BTreeMap<_, _> = joining
            .iter()
            .filter(|(name, _)| !self.in_use.contains_key(*name))
            .map(|&(name, reported)| (name, self.fleet.charged_capacity(name, reported)))
            .collect();
        if added.is_empty() {
            return None;
        }

        // Without the restricted spares, a tenant could restrict every spare, one after another.
        let mut existing: Vec<_> = self.in_use.iter().collect();
        if self.takes_shared_spare(joining) {
            existing.extend(&self.restricted_spares);
        }

        let staying: Capacity = existing
            .into_iter()
            .filter(|(name, _)| Some(**name) != replaced && !added.contains_key(**name))
            .map(|(_, capacity)| *capacity)
            .sum();
        Some(staying + added.into_values().sum())
    }

    /// Returns whether one of `joining` is not yet restricted to the scope.
    fn takes_shared_spare(&self, joining: &[Joining<'_>]) -> bool {
        joining.iter().any(|(name, _)| {
            !self.in_use.contains_key(*name) && !self.restricted_spares.contains_key(*name)
        })
    }
}

impl Fleet {
    /// Returns the usage of each quota that covers `pool`, which need not exist.
    pub fn quotas_of(&self, pool: &PoolName) -> Vec<QuotaUsage<'_>> {
        self.quotas
            .values()
            .filter(|quota| quota.scope.covers(pool))
            .map(|quota| QuotaUsage::new(quota, self))
            .collect()
    }

    /// Returns the quota of the token's own scope. Those of overlapping scopes apply to its pools too.
    pub fn quota_of_token(&self, token: &Token) -> Option<&Quota> {
        self.quotas.get(&Scope::of(token)?.id())
    }

    /// Returns the total hardware of the pools that `token` covers, as a quota counts it.
    pub fn usage_of_token(&self, token: &Token) -> Capacity {
        let scope = Scope::readable_by(token).unwrap_or_else(Scope::whole_fleet);
        self.servers_in_use(&scope).into_values().sum()
    }

    /// Returns the members of the pools in `scope`, including those that are joining or leaving, and
    /// the servers that they have not given up yet.
    fn servers_in_use(&self, scope: &Scope) -> BTreeMap<&ServerName, Capacity> {
        // A worker that moves within the scope is in no pool between its two runs. It keeps its
        // share, so that nothing else takes that meanwhile.
        let reserved = self
            .restricted_servers(scope)
            .filter(|(name, _)| self.busy.contains_key(*name));

        // A pending cleanup has no member record, so it counts for what its tenancy recorded.
        let cleanups = self
            .pending_cleanups
            .iter()
            .filter(|(_, cleanup)| scope.covers(&cleanup.pool))
            .map(|(name, _)| (name, Capacity::default()));

        let members = self
            .pools
            .values()
            .filter(|pool| scope.covers(&pool.name))
            .flat_map(|pool| &pool.members)
            .map(|(name, member)| (name, member.capacity));

        // Of several entries for one server, the last wins.
        reserved
            .chain(cleanups)
            .chain(members)
            .map(|(name, reported)| (name, self.charged_capacity(name, reported)))
            .collect()
    }
}
