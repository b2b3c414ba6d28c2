//! Decides what a token may read.
//!
//! A token with a pool scope sees its pools, their servers and runs, and the servers that are in no
//! pool. Each [`RecordKind`] declares its audience.

use std::{collections::BTreeSet, sync::Arc};

use pooldeck_model::{
    Actor, RunId, ServerName, ServerStatus,
    auth::token::{Token, TokenRole},
};

use crate::{
    run::{Run, RunRecord},
    status::{
        Alert, AlertTarget,
        timeline::{TimelineEntry, TimelineKey},
    },
    store::{
        StoreError,
        audit::AUDIT_PREFIX,
        heartbeat::CaptainStatus,
        incident::INCIDENT_PREFIX,
        json,
        kind::{Audience, RecordKind},
        metadata::AlertId,
        record::key,
        replica::Entry,
        snapshot::{Snapshot, decode},
    },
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
        let mut this = Self {
            token,
            snapshot,
            hidden: BTreeSet::new(),
        };
        if !this.is_global() {
            let fleet = &snapshot.fleet;
            let others = fleet
                .pools
                .values()
                .filter(|it| !this.pool(it.name.as_str()));
            let busy = fleet.busy.iter().filter(|(_, run)| !this.run_id(**run));
            let servers = others.flat_map(|it| it.members.keys());
            let servers = servers.chain(busy.map(|(name, _)| name));
            this.hidden = servers.map(ServerName::as_str).collect();
        }
        this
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
        self.is_global() || pool.is_some_and(|it| self.pool(it.as_str()))
    }

    pub fn run_id(&self, id: RunId) -> bool {
        self.snapshot.runs.get(&id).is_some_and(|it| self.run(it))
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
        let (fleet, subject) = (&self.snapshot.fleet, id.subject());
        let run = subject.strip_prefix("run-").and_then(|it| it.parse().ok());
        let readings = [
            (subject == "fleet").then_some(false),
            run.map(|it| self.run_id(RunId(it))),
            fleet
                .pools
                .contains_key(subject)
                .then(|| self.pool(subject)),
            fleet.servers.get_key_value(subject).map(|(name, _)| {
                let pool = fleet.pool_of(name);
                pool.is_some_and(|it| self.pool(it.name.as_str()))
            }),
        ];
        self.is_global() || readings.into_iter().flatten().min() == Some(true)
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
        let is_own = |by: Option<&Actor>| by.and_then(Actor::token) == Some(&self.token.name);
        let Snapshot {
            commands,
            audit_log,
            incidents,
            ..
        } = self.snapshot;
        match kind.policy().0 {
            Audience::Nobody => false,
            Audience::Owner => {
                self.token.role == TokenRole::Admin || rest == self.token.name.as_str()
            }
            Audience::Submitter => is_own(
                commands
                    .get(key)
                    .or_else(|| commands.get(rest))
                    .map(|it| &it.by),
            ),
            _ if self.is_global() => true,
            Audience::Everyone => true,
            Audience::Unscoped => false,
            Audience::Pool => self.pool(first),
            Audience::Server => self.server(first),
            Audience::Run => first.parse().is_ok_and(|id| self.run_id(RunId(id))),
            Audience::Alert => rest.parse().is_ok_and(|id| self.owns_alert(&id)),
            Audience::Subject => first == "fleet" || self.key(rest),
            Audience::Actor => audit_log.get(rest).is_some_and(|it| {
                let pool = it.pool.as_ref().filter(|_| it.by.is_automatic());
                is_own(Some(&it.by)) || pool.is_some_and(|it| self.pool(it.as_str()))
            }),
            Audience::Incident => incidents.get(rest).is_some_and(|it| match &it.pool {
                Some(pool) => self.pool(pool.as_str()),
                None => {
                    it.is_monitoring_gap() || it.server().is_some_and(|it| self.server(it.as_str()))
                }
            }),
        }
    }

    fn hides_discovery(&self, key: &str) -> bool {
        let name = key.strip_prefix(key::SERVERS);
        let status = name.and_then(|it| self.snapshot.observed.servers.get(it));
        self.token.role != TokenRole::Admin && status.is_some_and(|it| it.discovery.is_some())
    }

    /// Returns whether `key` is a run that is followed by one in a pool outside the scope.
    fn hides_next_run(&self, key: &str) -> bool {
        let id = key.strip_prefix(key::RUNS).and_then(|it| it.parse().ok());
        let run = id.and_then(|id| self.snapshot.runs.get(&RunId(id)));
        run.is_some_and(|run| run.plan().pools().any(|it| !self.pool(it.name.as_str())))
    }

    /// Returns a copy of a visible entry without the parts that the token may not see, or `None` if
    /// the entry needs no redaction.
    pub fn redact(&self, entry: &Entry) -> Result<Option<Entry>, StoreError> {
        let value = match entry.key.as_str() {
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
            _ if self.is_global() => return Ok(None),
            name if self.hides_next_run(name) => {
                let mut record: RunRecord = decode(name, &entry.value)?;
                Arc::make_mut(&mut record.plan).next = None;
                json(&record)?
            }
            key::INVENTORY => {
                let mut inventory = self.snapshot.inventory.clone();
                inventory.servers.retain(|it, _| self.server(it.as_str()));
                inventory.kept_disabled.clear();
                json(&inventory)?
            }
            name @ "captain" => {
                let mut captain: CaptainStatus = decode(name, &entry.value)?;
                captain.decisions.retain(|it| self.pool(it.pool.as_str()));
                (captain.proxmox, captain.captains) = (None, None);
                captain.backups.retain(|it, _| self.pool(it.as_str()));
                captain.store_files.clear();
                captain.store_members.clear();
                captain.certificates.clear();
                captain.audit_export = None;
                json(&captain)?
            }
            "addons" => {
                let mut catalog = (*self.snapshot.fleet.addons).clone();
                let pools = self.snapshot.fleet.pools.values();
                let pools: Vec<_> = pools.filter(|it| self.pool(it.name.as_str())).collect();
                catalog.custom.retain(|name, _| {
                    catalog.defaults.contains(name)
                        || pools.iter().any(|it| it.addons.contains_key(name))
                });
                json(&catalog)?
            }
            _ => return Ok(None),
        };
        let mut redacted = Entry {
            key: entry.key.clone(),
            revision: entry.revision,
            value: value.into(),
        };
        // Clients decode a record only when its revision changes, and what is hidden can change by
        // itself.
        redacted.revision = entry.revision.map(|_| redacted.digest());
        Ok(Some(redacted))
    }
}
