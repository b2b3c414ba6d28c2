//! Decides what a token may read.
//!
//! A token with a pool scope sees its pools, their servers and runs, and the servers that are in no
//! pool. Each [`RecordKind`] declares its audience.

use std::{collections::BTreeSet, sync::Arc};

use pooldeck_model::{
    Actor, RunId, ServerName, ServerStatus,
    addon::AddonCatalog,
    auth::{
        tenancy::Scope,
        token::{Token, TokenRole},
    },
};
use pooldeck_state::{
    run::{Run, RunRecord},
    store::{
        StoreError,
        audit::AUDIT_PREFIX,
        heartbeat::CaptainStatus,
        incident::INCIDENT_PREFIX,
        json,
        kind::{Audience, RecordKind},
        metadata::AlertId,
        record::{ServerRecord, key},
        replica::Entry,
        snapshot::{Snapshot, decode},
    },
};
use pooldeck_status::{
    Alert, AlertTarget,
    timeline::{TimelineEntry, TimelineKey},
};

/// The read permissions of one token. `pool`, `server`, `run`, `alert`, `timeline` and `key` each
/// return whether the token may see that object.
pub struct Visibility<'a> {
    token: &'a Token,
    snapshot: &'a Snapshot,
    /// Members of other pools, and servers that a hidden run is changing.
    hidden: BTreeSet<&'a str>,
}

impl<'a> Visibility<'a> {
    pub fn new(token: &'a Token, snapshot: &'a Snapshot) -> Self {
        let mut visibility = Self {
            token,
            snapshot,
            hidden: BTreeSet::new(),
        };
        if visibility.is_global() {
            return visibility;
        }

        for pool in snapshot.fleet.pools.values() {
            if !visibility.pool(pool.name.as_str()) {
                let members = pool.members.keys().map(ServerName::as_str);
                visibility.hidden.extend(members);
            }
        }
        for (server, run) in &snapshot.fleet.busy {
            if !visibility.run_id(*run) {
                visibility.hidden.insert(server.as_str());
            }
        }
        visibility
    }

    /// Returns whether the token has no pool scope.
    pub fn is_global(&self) -> bool {
        self.token.pools.is_empty()
    }

    pub fn pool(&self, name: &str) -> bool {
        self.token.covers(name)
    }

    pub fn server(&self, name: &str) -> bool {
        !self.hidden.contains(name)
    }

    pub fn run(&self, run: &Run) -> bool {
        let pool = run.plan().request.pool();
        self.is_global() || pool.is_some_and(|pool| self.pool(pool.as_str()))
    }

    pub fn run_id(&self, id: RunId) -> bool {
        self.snapshot.runs.get(&id).is_some_and(|run| self.run(run))
    }

    pub fn alert(&self, alert: &Alert) -> bool {
        match &alert.target {
            AlertTarget::Fleet => self.is_global(),
            AlertTarget::Pool(name) => self.pool(name.as_str()),
            AlertTarget::Server(name) => self.server(name.as_str()),
            AlertTarget::Run(id) => self.run_id(*id),
        }
    }

    /// Returns whether the alert concerns only pools in scope, so that the token may silence it.
    ///
    /// An ID does not say whether its subject is a pool, a server, a run or the fleet, and a tenant
    /// chooses its pool names. Every possible reading must therefore be in scope.
    pub fn owns_alert(&self, id: &AlertId) -> bool {
        if self.is_global() {
            return true;
        }
        let subject = id.subject();
        if subject == "fleet" {
            return false;
        }

        let fleet = &self.snapshot.fleet;
        let mut in_scope = Vec::new();
        if let Some(number) = subject.strip_prefix("run-")
            && let Ok(number) = number.parse()
        {
            in_scope.push(self.run_id(RunId(number)));
        }
        if fleet.pools.contains_key(subject) {
            in_scope.push(self.pool(subject));
        }
        if let Some((server, _)) = fleet.servers.get_key_value(subject) {
            // A scoped token sees the servers that are in no pool, but does not own their alerts.
            let pool = fleet.pool_of(server);
            in_scope.push(pool.is_some_and(|pool| self.pool(pool.name.as_str())));
        }

        !in_scope.is_empty() && !in_scope.contains(&false)
    }

    pub fn timeline(&self, entry: &TimelineEntry) -> bool {
        match &entry.key {
            TimelineKey::Run(id, _) => self.run_id(*id),
            TimelineKey::Incident(name) => self.key(&format!("{INCIDENT_PREFIX}{name}")),
            TimelineKey::Audit(name) => self.key(&format!("{AUDIT_PREFIX}{name}")),
        }
    }

    /// Returns whether the token may read a durable record or a cache entry.
    pub fn key(&self, key: &str) -> bool {
        let Some((kind, rest)) = RecordKind::of(key) else {
            return false;
        };
        let first = rest.split('/').next().unwrap_or_default();

        match kind.policy().audience {
            // These three come first, because they also restrict tokens without a scope.
            Audience::Nobody => false,
            Audience::Owner => {
                self.token.role == TokenRole::Admin || rest == self.token.name.as_str()
            }
            Audience::Submitter => {
                // The key is that of a command, or has that of a command after its own prefix.
                let commands = &self.snapshot.commands;
                let command = commands.get(key).or_else(|| commands.get(rest));
                command.is_some_and(|command| self.is_own_token(&command.by))
            }

            _ if self.is_global() => true,

            Audience::Everyone => true,
            Audience::Unscoped => false,
            Audience::Pool => self.pool(first),
            Audience::Server => self.server(first),
            Audience::Run => first.parse().is_ok_and(|id| self.run_id(RunId(id))),
            Audience::Alert => rest.parse().is_ok_and(|id| self.owns_alert(&id)),
            Audience::Subject => first == "fleet" || self.key(rest),
            Audience::Actor => self.audit_entry(rest),
            Audience::Incident => self.incident(rest),
            Audience::Scope => self.quota(rest),
        }
    }

    /// Returns whether the quota with this scope ID is the token's own, or limits one of its pools.
    fn quota(&self, id: &str) -> bool {
        let fleet = &self.snapshot.fleet;
        let Some(quota) = fleet.quotas.get(id) else {
            return false;
        };
        if Scope::readable_by(self.token).as_ref() == Some(&quota.scope) {
            return true;
        }

        let mut pools = fleet.pools.keys();
        pools.any(|pool| quota.scope.covers(pool) && self.pool(pool.as_str()))
    }

    fn is_own_token(&self, actor: &Actor) -> bool {
        actor.token() == Some(&self.token.name)
    }

    /// Returns whether the entry records the token's own action, or an automatic one in its pools.
    fn audit_entry(&self, name: &str) -> bool {
        let Some(entry) = self.snapshot.audit_log.get(name) else {
            return false;
        };
        if self.is_own_token(&entry.by) {
            return true;
        }

        let pool = entry.pool.as_ref();
        entry.by.is_automatic() && pool.is_some_and(|pool| self.pool(pool.as_str()))
    }

    /// Returns whether a scoped token may see the incident. Its pool decides, if it names one.
    fn incident(&self, name: &str) -> bool {
        let Some(incident) = self.snapshot.incidents.get(name) else {
            return false;
        };
        if let Some(pool) = &incident.pool {
            return self.pool(pool.as_str());
        }

        incident.is_monitoring_gap()
            || incident
                .server()
                .is_some_and(|server| self.server(server.as_str()))
    }

    /// Returns whether `key` names a server with a discovered cluster that the token may not read.
    fn hides_discovery(&self, key: &str) -> bool {
        let name = key.strip_prefix(key::SERVERS);
        let status = name.and_then(|name| self.snapshot.observed.servers.get(name));
        self.token.role != TokenRole::Admin
            && status.is_some_and(|status| status.discovery.is_some())
    }

    /// Returns whether `key` names a server on which a pool has left data.
    fn has_leftovers(&self, key: &str) -> bool {
        let name = key.strip_prefix(key::SERVERS);
        let record = name.and_then(|name| self.snapshot.fleet.data.get(name));
        record.is_some_and(|record| !record.leftovers.is_empty())
    }

    /// Returns whether `key` is a run that is followed by one in a pool outside the scope.
    fn hides_next_run(&self, key: &str) -> bool {
        let id = key.strip_prefix(key::RUNS).and_then(|id| id.parse().ok());
        let run = id.and_then(|id| self.snapshot.runs.get(&RunId(id)));
        run.is_some_and(|run| {
            run.plan()
                .pools()
                .any(|pool| !self.pool(pool.name.as_str()))
        })
    }

    /// Returns a copy of a visible entry without the parts that the token may not see, or `None` if
    /// the entry needs no redaction.
    pub fn redact(&self, entry: &Entry) -> Result<Option<Entry>, StoreError> {
        let value = match entry.key.as_str() {
            // No token sees a token's hash, not even its own.
            name if name.starts_with(key::TOKENS) => json(&Token {
                sha256: String::new(),
                ..decode(name, &entry.value)?
            })?,
            // Only an admin may adopt a cluster, and so read the settings of a foreign one.
            name if entry.revision.is_none() && self.hides_discovery(name) => {
                json(&ServerStatus {
                    discovery: None,
                    ..decode(name, &entry.value)?
                })?
            }
            // The arms above apply to every scope. Those below hide what concerns other pools.
            _ if self.is_global() => return Ok(None),
            name if self.hides_next_run(name) => {
                let mut record: RunRecord = decode(name, &entry.value)?;
                Arc::make_mut(&mut record.plan).next = None;
                json(&record)?
            }
            name if entry.revision.is_some() && self.has_leftovers(name) => {
                let mut record: ServerRecord = decode(name, &entry.value)?;
                for leftover in &mut record.data.leftovers {
                    leftover.redact(|pool| self.pool(pool.as_str()));
                }
                json(&record)?
            }
            key::INVENTORY => {
                let mut inventory = self.snapshot.inventory.clone();
                inventory
                    .servers
                    .retain(|name, _| self.server(name.as_str()));
                inventory.kept_disabled.clear();
                json(&inventory)?
            }
            name @ "captain" => json(&self.scoped_captain(decode(name, &entry.value)?))?,
            "addons" => json(&self.scoped_addons())?,
            _ => return Ok(None),
        };

        let mut redacted = Entry {
            key: entry.key.clone(),
            revision: entry.revision,
            value: value.into(),
        };
        // Clients decode a record only when its revision changes, but what is hidden can change
        // while the record does not. A digest of the redacted entry therefore serves as its revision.
        if entry.revision.is_some() {
            redacted.revision = Some(redacted.digest());
        }
        Ok(Some(redacted))
    }

    /// Removes other pools and the fleet's own infrastructure from the captain's status.
    fn scoped_captain(&self, mut captain: CaptainStatus) -> CaptainStatus {
        captain
            .decisions
            .retain(|decision| self.pool(decision.pool.as_str()));
        captain.backups.retain(|pool, _| self.pool(pool.as_str()));
        captain
            .rejected_restore_tests
            .retain(|pool, _| self.pool(pool.as_str()));

        captain.proxmox = None;
        captain.captains = None;
        captain.store_files.clear();
        captain.store_members.clear();
        captain.certificates.clear();
        captain.audit_export = None;
        captain
    }

    /// Returns the catalog with only those custom add-ons that are defaults or in the token's pools.
    fn scoped_addons(&self) -> AddonCatalog {
        let fleet = &self.snapshot.fleet;
        let pools: Vec<_> = fleet
            .pools
            .values()
            .filter(|pool| self.pool(pool.name.as_str()))
            .collect();

        let mut catalog = (*fleet.addons).clone();
        catalog.custom.retain(|name, _| {
            catalog.defaults.contains(name)
                || pools.iter().any(|pool| pool.addons.contains_key(name))
        });
        catalog
    }
}
