//! Decides which changes a token may make. Whatever is not listed for operators needs an admin.

use std::collections::BTreeSet;

use jiff::Timestamp;
use pooldeck_model::{
    Diagnostic, ErrorKind, Pool, PoolName, RunId, ServerName,
    addon::{AddonName, Assignment},
    auth::{
        access::AccessChange,
        token::{Token, TokenRole},
    },
    cluster::logs::LogRequest,
    pool::pool_update::BackupUpdate,
};
use pooldeck_planner::ops::Request;

use super::visibility::Visibility;
use crate::{
    run::AnswerRequest,
    store::{
        command::{BackupQuery, CommandKind},
        metadata::MetadataUpdate,
        snapshot::Snapshot,
    },
};

/// Maximum number of stored commands per token; admins are exempt. The captain keeps each command
/// for an hour, so this bounds a token's share of the store.
const MAX_STORED_COMMANDS: usize = 300;

/// Maximum total size of those commands. The one that exceeds it is still accepted.
const MAX_STORED_BYTES: usize = 1 << 20;

/// Maximum number of direct commands per token and hour, which are counted in the audit log.
const MAX_DIRECT_COMMANDS: usize = 200;

/// Checks the actions of one token.
pub struct Authorizer<'a> {
    pub token: &'a Token,
    pub snapshot: &'a Snapshot,
}

type Verdict = Result<(), Diagnostic>;

impl Authorizer<'_> {
    /// Checks that the token may preview `request`. A viewer may preview what an operator may
    /// apply.
    pub fn request(&self, request: &Request) -> Verdict {
        if let Some(pool) = request.pool() {
            self.token.require_pool(pool)?;
        }
        match request {
            Request::Create(it) if it.sources.is_some() => self.admin("set package sources"),
            // Such access would outlast the token.
            Request::Create(create)
                if create
                    .security
                    .oidc_groups
                    .iter()
                    .flatten()
                    .any(|group| !group.is_empty()) =>
            {
                self.admin("give OIDC groups access")
            }
            Request::Create(it) => self.addons(&it.addons.addons, &it.addons.set),
            Request::EnableAddons(it) => self.addons(&it.addons, &it.set),
            Request::UpgradeAddons(it) if it.addons.is_empty() => {
                let installed = self
                    .pool(&it.pool)
                    .into_iter()
                    .flat_map(|it| it.addons.keys());
                self.addons(&installed.cloned().collect::<Vec<_>>(), &it.set)
            }
            Request::UpgradeAddons(it) => self.addons(&it.addons, &it.set),
            Request::Move(request) => request
                .servers
                .values()
                .chain([&request.to])
                .try_for_each(|pool| self.token.require_pool(pool)),
            // The captain would write wherever the request says, with its own credentials.
            Request::Backup(it) if it.to.is_some() || !it.recipients.is_empty() => {
                self.admin("choose a backup destination")
            }
            Request::Drill(it) if it.power_off.is_some() => self.admin("cut a server's power"),
            _ if request.role() == TokenRole::Admin => self.admin("run this operation"),
            _ => Ok(()),
        }
    }

    /// Checks that the token may submit `command`, and has not used up its hourly allowance.
    pub fn submission(&self, command: &CommandKind, now: Timestamp) -> Verdict {
        self.command(command)?;
        let (actor, snapshot) = (self.token.actor(), self.snapshot);
        let exceeded = if command.is_direct() {
            let recent = snapshot
                .audit_log
                .values()
                .filter(|entry| entry.by == actor && now.duration_since(entry.at).as_hours() < 1);
            (recent.count() >= MAX_DIRECT_COMMANDS)
                .then(|| format!("{MAX_DIRECT_COMMANDS} commands"))
        } else {
            let own = snapshot
                .commands
                .iter()
                .filter(|(_, stored)| stored.by == actor);
            let bytes: usize = own
                .clone()
                .filter_map(|(key, _)| snapshot.command_bytes.get(key))
                .sum();
            (own.count() >= MAX_STORED_COMMANDS)
                .then(|| format!("{MAX_STORED_COMMANDS} commands"))
                .or_else(|| {
                    (bytes >= MAX_STORED_BYTES).then(|| format!("{} KiB of commands", bytes >> 10))
                })
        };
        let Some(sent) = exceeded.filter(|_| self.token.role != TokenRole::Admin) else {
            return Ok(());
        };
        let message = format!("the token has sent {sent} within an hour");
        Err(Diagnostic::new(ErrorKind::FailedPrecondition, message).with_hint("retry later"))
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
            CommandKind::SetPool(update) => {
                self.token.require_pool(&update.pool)?;
                if update.backups != BackupUpdate::default() {
                    self.admin("change backup settings")?;
                }
                // The priority decides which pool gets a spare when several need one.
                let current = self
                    .pool(&update.pool)
                    .map_or(0, |it| it.automation.priority);
                if update.automation.priority.is_some_and(|it| it != current) {
                    self.admin("change a pool's priority")?;
                }
                Ok(())
            }
            CommandKind::Access(_, AccessChange::DownloadAdmin) => {
                self.admin("download the permanent admin certificate")
            }
            CommandKind::CheckPackages(pool)
            | CommandKind::Access(pool, _)
            | CommandKind::CollectLogs(LogRequest {
                pool: Some(pool), ..
            }) => self.token.require_pool(pool),
            CommandKind::ReadBackups(BackupQuery::List { pool, location })
                if (self.pool(pool).and_then(|it| it.backups.as_ref()))
                    .is_some_and(|it| it.target.destination == *location) =>
            {
                self.token.require_pool(pool)
            }
            CommandKind::UpdateMetadata(
                MetadataUpdate::Acknowledge { alert, .. } | MetadataUpdate::Unacknowledge(alert),
            ) if Visibility::new(self.token, self.snapshot).owns_alert(alert) => Ok(()),
            _ => self.admin(&command.describe().unwrap_or_else(|| "read this".to_owned())),
        }
    }

    /// Checks that the token may read the logs of `server`. The rules are those of `pool logs`.
    pub fn logs(&self, server: &ServerName) -> Verdict {
        self.token.require_role(TokenRole::Operator, "read logs")?;
        match self.snapshot.fleet.pool_of(server) {
            Some(pool) => self.token.require_pool(&pool.name),
            None => self.admin("read the logs of a server outside pools"),
        }
    }

    /// Limits a probe to distinct servers that the token can see, which also bounds its size.
    fn probes(&self, servers: &[ServerName]) -> Verdict {
        let (visible, mut seen) = (Visibility::new(self.token, self.snapshot), BTreeSet::new());
        if servers.is_empty() && !visible.is_global() {
            return self.admin("probe every server; name the servers instead");
        }
        let is_allowed = |it: &&ServerName| {
            self.snapshot.fleet.servers.contains_key(*it) && visible.server(it.as_str())
        };
        match servers
            .iter()
            .find(|it| !is_allowed(it) || !seen.insert(*it))
        {
            Some(name) if self.token.role != TokenRole::Admin => {
                Err(Diagnostic::not_found("server", name))
            }
            _ => Ok(()),
        }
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
        let configured = settings.iter().filter_map(|it| it.addon.as_ref());
        match names
            .iter()
            .chain(configured)
            .find(|it| custom.contains_key(*it))
        {
            Some(name) => self.admin(&format!("install the custom add-on {name}")),
            None => Ok(()),
        }
    }

    fn pool(&self, name: &PoolName) -> Option<&Pool> {
        self.snapshot.fleet.pools.get(name)
    }

    fn admin(&self, action: &str) -> Verdict {
        self.token.require_role(TokenRole::Admin, action)
    }
}
