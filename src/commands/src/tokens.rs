//! Creates and revokes API tokens, and keeps the quotas of their scopes.

use pooldeck_model::{
    Diagnostic, ErrorKind, ServerName,
    auth::{quota::Quota, tenancy::Scope, token::Token},
    hint,
    name::TokenName,
    suggest,
};
use pooldeck_planner::plan::format;
use pooldeck_state::store::{record::key, snapshot::Snapshot};

use super::records::{Message, Writer};

impl Writer<'_> {
    /// Stores the token. A scoped operator token also sets the quota of its scope, or ends it.
    pub fn create_token(&mut self, token: &Token) -> Message {
        token.validate()?;
        let name = &token.name;
        if self.snapshot.tokens.contains_key(name) {
            let message = format!("token \"{name}\" already exists");
            let hint = hint!(
                "choose another name, or run {} first",
                suggest!("token revoke", "{name}")
            );
            return Err(Diagnostic::new(ErrorKind::Conflict, message).with_hint(hint));
        }
        self.put(key::token(name), token)?;

        let quota = Quota::set_by(token);
        if let Some(quota) = &quota {
            self.put(key::quota(&quota.scope), quota)?;
        } else if let Some(scope) = Scope::of(token) {
            self.delete(key::quota(&scope));
        }

        let previous = self.snapshot.fleet.quota_of_token(token);
        let change = if previous.is_some_and(|previous| previous.limit != token.quota) {
            format!(" (was {})", Quota::format_limit(previous))
        } else {
            String::new()
        };
        Ok(format!(
            "created {} token {name}: pools {}; quota {}{change}; expires {}",
            token.role,
            token.scope(),
            Quota::format_limit(quota.as_ref()),
            token.expires.strftime("%F %R UTC")
        ))
    }

    /// Deletes the token and revokes its grants.
    pub fn revoke_token(&mut self, name: &TokenName) -> Message {
        let Snapshot { tokens, fleet, .. } = self.snapshot;
        let token = tokens
            .get(name)
            .ok_or_else(|| Diagnostic::not_found("token", name))?;
        self.delete(key::token(name));
        let revoked = self.revoke_grants(|_, grant| grant.by.token() == Some(name))?;

        let mut parts = vec![format!("revoked token {name}")];
        if revoked > 0 {
            let grants = format::count(revoked, "grant");
            parts.push(format!(
                "the captain deletes its {grants} from the clusters"
            ));
        }

        if let Some(quota) = fleet.quota_of_token(token) {
            let stays = quota_survives_revocation(self.snapshot, quota, name);
            let quota = Quota {
                revoked: !has_other_token(self.snapshot, quota, name),
                ..quota.clone()
            };
            parts.push(self.keep_or_end_quota(&quota, stays)?);
        }
        Ok(parts.join("; "))
    }

    /// Ends each quota that only the restriction of the `released` servers has kept. Returns what
    /// becomes of the quotas that have outlived their tokens.
    pub(super) fn end_released_quotas(
        &mut self,
        released: &[&ServerName],
    ) -> Result<Vec<String>, Diagnostic> {
        let fleet = &self.snapshot.fleet;
        let mut results = Vec::new();
        for quota in fleet.quotas.values() {
            let (freed, remaining): (Vec<_>, Vec<_>) = fleet
                .restricted_servers(&quota.scope)
                .partition(|(name, _)| released.contains(name));
            if freed.is_empty() {
                continue;
            }

            let result = self.keep_or_end_quota(quota, !quota.revoked || !remaining.is_empty())?;
            if quota.revoked {
                results.push(result);
            }
        }
        Ok(results)
    }

    /// Deletes the quota unless it `stays`, and describes the result.
    fn keep_or_end_quota(&mut self, quota: &Quota, stays: bool) -> Message {
        let key = key::quota(&quota.scope);
        if !stays {
            self.delete(key);
            return Ok(format!("the quota of {} has ended", quota.describe()));
        }

        // Rewriting it makes concurrent revocations and releases conflict. Otherwise each could keep
        // the quota for what the other removes.
        self.put(key, quota)?;
        Ok(format!("the quota of {} stays", quota.describe()))
    }
}

/// Returns whether another token has the quota's scope, or a server is restricted to it.
///
/// The holder of a revoked token may still control the clusters, and so cause them to grow or heal.
pub(super) fn quota_survives_revocation(
    snapshot: &Snapshot,
    quota: &Quota,
    revoked: &TokenName,
) -> bool {
    let mut restricted = snapshot.fleet.restricted_servers(&quota.scope);
    has_other_token(snapshot, quota, revoked) || restricted.next().is_some()
}

fn has_other_token(snapshot: &Snapshot, quota: &Quota, revoked: &TokenName) -> bool {
    snapshot
        .tokens
        .values()
        .any(|token| token.name != *revoked && Scope::of(token).as_ref() == Some(&quota.scope))
}
