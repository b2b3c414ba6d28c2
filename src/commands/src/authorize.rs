//! Decides which changes a token may make. Whatever is not listed for operators needs an admin.

use std::collections::BTreeSet;

use jiff::Timestamp;
use pooldeck_model::{
    Diagnostic, ErrorKind, Pool, PoolName, PoolUpdate, RunId, ServerName,
    addon::{AddonName, Assignment},
    auth::{
        access::AccessChange,
        token::{Token, TokenRole},
    },
    cluster::logs::LogRequest,
    pool::pool_update::BackupUpdate,
};
use pooldeck_planner::ops::Request;
use pooldeck_state::{
    run::AnswerRequest,
    store::{
        audit::recent_log_reads,
        command::{BackupQuery, CommandKind},
        metadata::MetadataUpdate,
        snapshot::Snapshot,
    },
};

use super::{Names, visibility::Visibility};

/// Maximum number of stored commands per token; admins are exempt. The captain keeps each command
/// for an hour, so this bounds a token's share of the store.
const MAX_STORED_COMMANDS: usize = 300;

/// Maximum total size of those commands. The one that exceeds it is still accepted.
const MAX_STORED_BYTES: usize = 1 << 20;

/// Maximum number of direct commands per token and hour, which are counted in the audit log.
const MAX_DIRECT_COMMANDS: usize = 200;

/// Maximum number of different logs per token and hour, each of which gets an audit entry.
const MAX_LOGS: usize = 200;

/// Checks the actions of one token.
pub struct Authorizer<'a> {
    pub token: &'a Token,
    pub snapshot: &'a Snapshot,
}

type Verdict = Result<(), Diagnostic>;

impl Authorizer<'_> {
    /// Checks that the token may use each of `names`. The error is the same whether an object is
    /// hidden or does not exist.
    pub fn names(&self, names: &Names) -> Verdict {
        let visible = Visibility::new(self.token, self.snapshot);
        if visible.is_global() {
            return Ok(());
        }

        for pool in &names.pools {
            self.token.require_pool(pool)?;
        }
        for server in &names.servers {
            let exists = self.snapshot.fleet.servers.contains_key(server);
            if !exists || !visible.server(server.as_str()) {
                return Err(Diagnostic::not_found("server", server));
            }
        }
        if let Some(run) = names.runs.iter().find(|run| !visible.run_id(**run)) {
            return Err(Diagnostic::not_found("run", run));
        }
        if let Some(alert) = names.alerts.iter().find(|alert| !visible.owns_alert(alert)) {
            return Err(Diagnostic::not_found("alert", alert));
        }
        Ok(())
    }

    /// Checks that the token may preview `request`. A viewer may preview what an operator may
    /// apply.
    pub fn request(&self, request: &Request) -> Verdict {
        if let Some(pool) = request.pool() {
            self.token.require_pool(pool)?;
        }

        match request {
            Request::Create(create) => {
                if create.sources.is_some() {
                    return self.admin("set package sources");
                }
                // Such access would outlast the token.
                let mut oidc_groups = create.security.oidc_groups.iter().flatten();
                if oidc_groups.any(|group| !group.is_empty()) {
                    return self.admin("give OIDC groups access");
                }
                self.addons(&create.addons.addons, &create.addons.set)
            }
            Request::EnableAddons(enable) => self.addons(&enable.addons, &enable.set),
            // Without names, the upgrade covers every installed add-on.
            Request::UpgradeAddons(upgrade) if upgrade.addons.is_empty() => {
                let installed = match self.pool(&upgrade.pool) {
                    Some(pool) => pool.addons.keys().cloned().collect(),
                    None => Vec::new(),
                };
                self.addons(&installed, &upgrade.set)
            }
            Request::UpgradeAddons(upgrade) => self.addons(&upgrade.addons, &upgrade.set),
            // A move changes each source pool and the destination.
            Request::Move(request) => request
                .servers
                .values()
                .chain([&request.to])
                .try_for_each(|pool| self.token.require_pool(pool)),
            // The captain would write wherever the request says, with its own credentials.
            Request::Backup(backup) if backup.to.is_some() || !backup.recipients.is_empty() => {
                self.admin("choose a backup destination")
            }
            Request::Drill(drill) if drill.power_off.is_some() => {
                self.admin("cut a server's power")
            }
            _ if request.role() == TokenRole::Admin => self.admin("run this operation"),
            _ => Ok(()),
        }
    }

    /// Checks that the token may submit `command`, and has not used up its hourly allowance.
    pub fn submission(&self, command: &CommandKind, now: Timestamp) -> Verdict {
        self.command(command)?;
        if self.token.role == TokenRole::Admin {
            return Ok(());
        }

        let Some(sent) = self.exhausted_allowance(command, now) else {
            return Ok(());
        };
        let message = format!("the token has sent {sent} within an hour");
        Err(Diagnostic::new(ErrorKind::FailedPrecondition, message).with_hint("retry later"))
    }

    /// Describes how much the token has sent, if it has reached a limit that applies to `command`.
    fn exhausted_allowance(&self, command: &CommandKind, now: Timestamp) -> Option<String> {
        let actor = self.token.actor();
        let snapshot = self.snapshot;

        // Direct commands are never queued, so only the audit log has them.
        if command.is_direct() {
            let recent = snapshot
                .audit_log
                .values()
                .filter(|entry| entry.log.is_none())
                .filter(|entry| entry.by == actor && now.duration_since(entry.at).as_hours() < 1);
            if recent.count() >= MAX_DIRECT_COMMANDS {
                return Some(format!("{MAX_DIRECT_COMMANDS} commands"));
            }
            return None;
        }

        let own = snapshot
            .commands
            .iter()
            .filter(|(_, stored)| stored.by == actor);
        if own.clone().count() >= MAX_STORED_COMMANDS {
            return Some(format!("{MAX_STORED_COMMANDS} commands"));
        }

        let bytes: usize = own
            .filter_map(|(key, _)| snapshot.command_bytes.get(key))
            .sum();
        if bytes >= MAX_STORED_BYTES {
            return Some(format!("{} KiB of commands", bytes / 1024));
        }
        None
    }

    /// Checks that the token may make this change. Every change needs at least the operator role.
    pub fn command(&self, command: &CommandKind) -> Verdict {
        self.token
            .require_role(TokenRole::Operator, "make changes")?;

        match command {
            CommandKind::Confirm(plan) => self.request(&plan.request),
            CommandKind::Pause(run)
            | CommandKind::PauseAfterServer(run)
            | CommandKind::Resume(run)
            | CommandKind::Cancel(run)
            | CommandKind::Rollback(run)
            | CommandKind::Decide(AnswerRequest { run, .. }) => self.run(*run),
            CommandKind::Check(servers) | CommandKind::CheckSources(servers) => {
                self.probes(servers)
            }
            CommandKind::Refresh(stale) => {
                self.probes(&Vec::from_iter(&stale.servers | &stale.workloads_on))
            }
            CommandKind::SetPool(update) => self.pool_update(update),
            // Unlike the grants in the next arm, this certificate cannot be revoked.
            CommandKind::Access(_, AccessChange::DownloadAdmin) => {
                self.admin("download the permanent admin certificate")
            }
            CommandKind::CheckPackages(pool)
            | CommandKind::Access(pool, _)
            | CommandKind::CollectLogs(LogRequest {
                pool: Some(pool), ..
            }) => self.token.require_pool(pool),
            // The captain reads with its own credentials, so only the pool's destination is allowed.
            CommandKind::ReadBackups(BackupQuery::List { pool, location })
                if self
                    .pool(pool)
                    .and_then(|pool| pool.settings.backups.as_ref())
                    .is_some_and(|backups| backups.target.destination == *location) =>
            {
                self.token.require_pool(pool)
            }
            CommandKind::UpdateMetadata(
                MetadataUpdate::Acknowledge { alert, .. } | MetadataUpdate::Unacknowledge(alert),
            ) if Visibility::new(self.token, self.snapshot).owns_alert(alert) => Ok(()),
            _ => self.admin(&command.describe().unwrap_or_else(|| "read this".to_owned())),
        }
    }

    /// Checks that the token may change these settings of a pool.
    fn pool_update(&self, update: &PoolUpdate) -> Verdict {
        self.token.require_pool(&update.pool)?;
        if update.backups != BackupUpdate::default() {
            self.admin("change backup settings")?;
        }

        // The priority decides which pool gets a spare when several need one.
        let current = self
            .pool(&update.pool)
            .map_or(0, |pool| pool.settings.automation.priority);
        if update.automation.priority.is_some_and(|new| new != current) {
            self.admin("change a pool's priority")?;
        }
        Ok(())
    }

    /// Checks that the token may read the logs of `server`. The rules are those of `pool logs`.
    pub fn logs(&self, server: &ServerName) -> Verdict {
        self.token.require_role(TokenRole::Operator, "read logs")?;
        match self.snapshot.fleet.pool_of(server) {
            Some(pool) => self.token.require_pool(&pool.name),
            None => self.admin("read the logs of a server outside pools"),
        }
    }

    /// Checks that the token may read a log that it has not read within the last hour.
    pub fn another_log(&self, now: Timestamp) -> Verdict {
        let actor = self.token.actor();
        let recent = recent_log_reads(&self.snapshot.audit_log, &actor, now);
        if self.token.role == TokenRole::Admin || recent.count() < MAX_LOGS {
            return Ok(());
        }

        let message = format!("the token has read {MAX_LOGS} different logs within an hour");
        Err(Diagnostic::new(ErrorKind::FailedPrecondition, message).with_hint("retry later"))
    }

    /// Limits a probe to distinct servers that the token can see, which also bounds its size.
    fn probes(&self, servers: &[ServerName]) -> Verdict {
        let visible = Visibility::new(self.token, self.snapshot);
        if servers.is_empty() && !visible.is_global() {
            return self.admin("probe every server; name the servers instead");
        }
        if self.token.role == TokenRole::Admin {
            return Ok(());
        }

        // A hidden server gets the same error as an unknown one, which does not reveal that it exists.
        let mut seen = BTreeSet::new();
        for name in servers {
            let is_visible =
                self.snapshot.fleet.servers.contains_key(name) && visible.server(name.as_str());
            if !is_visible || !seen.insert(name) {
                return Err(Diagnostic::not_found("server", name));
            }
        }
        Ok(())
    }

    /// Authorizes pausing, resuming, cancelling or resolving a run. The token must be allowed to make
    /// the request that started it.
    fn run(&self, id: RunId) -> Verdict {
        match self.snapshot.runs.get(&id) {
            Some(run) if Visibility::new(self.token, self.snapshot).run(run) => {
                self.request(&run.plan().request)
            }
            _ => Err(Diagnostic::not_found("run", id)),
        }
    }

    /// Requires the admin role if the request names or configures a custom add-on, because those are
    /// rendered on the captain's host, with Helm and local files.
    fn addons(&self, names: &[AddonName], settings: &[Assignment]) -> Verdict {
        let custom = &self.snapshot.fleet.addons.custom;
        let configured = settings.iter().filter_map(|setting| setting.addon.as_ref());
        for name in names.iter().chain(configured) {
            if custom.contains_key(name) {
                return self.admin(&format!("install the custom add-on {name}"));
            }
        }
        Ok(())
    }

    fn pool(&self, name: &PoolName) -> Option<&Pool> {
        self.snapshot.fleet.pools.get(name)
    }

    /// Requires the admin role. `action` says in the error what was attempted.
    fn admin(&self, action: &str) -> Verdict {
        self.token.require_role(TokenRole::Admin, action)
    }
}
