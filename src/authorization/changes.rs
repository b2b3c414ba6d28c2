//! Decides which changes a token may make. Whatever is not listed for operators needs an admin.

use super::visibility::Visibility;
use crate::{
    model::{
        Diagnostic, ErrorKind, Pool, PoolName, RunId,
        addon::{AddonName, Assignment},
        token::{Token, TokenRole},
    },
    plan::Request,
    run::AnswerRequest,
    store::{
        change::Change,
        command::{BackupQuery, CommandKind},
        metadata::MetadataUpdate,
        snapshot::Snapshot,
    },
};

/// Maximum number of stored commands per token; admins are exempt. The captain keeps each command
/// for an hour, so this bounds a token's share of the store.
const MAX_STORED_COMMANDS: usize = 300;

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
            Request::Move(it) => [&it.from, &it.to]
                .into_iter()
                .try_for_each(|pool| self.token.require_pool(pool)),
            // The captain would write wherever the request says, with its own credentials.
            Request::Backup(it) if it.to.is_some() || !it.recipients.is_empty() => {
                self.admin("choose a backup destination")
            }
            Request::Backup(_)
            | Request::Resize(_)
            | Request::ResizeControlPlanes(_)
            | Request::SetEndpoint(_)
            | Request::Destroy(_)
            | Request::Reboot(_)
            | Request::Drill(_)
            | Request::RenewCerts(_)
            | Request::Upgrade(_)
            | Request::Repair(_)
            | Request::RepairPool(_)
            | Request::Maintain(_)
            | Request::Return(_)
            | Request::DisableAddons(_) => Ok(()),
            Request::SetSources(_) => self.admin("set package sources"),
            Request::Reconfigure(_) => self.admin("apply configuration overrides"),
            Request::Restore(_) => self.admin("restore a pool"),
            Request::Adopt(_) => self.admin("adopt a cluster"),
            Request::Replace(_) | Request::Prewarm(_) | Request::Clean(_) => {
                self.admin("manage spare servers")
            }
        }
    }

    /// Checks that the token may write `change` to the store. Every change needs at least the
    /// operator role.
    pub fn change(&self, change: &Change) -> Verdict {
        self.token
            .require_role(TokenRole::Operator, "make changes")?;
        match change {
            Change::Enqueue(command) => self.command(command).and_then(|()| self.queue_has_room()),
            Change::Withdraw(key) => match self.snapshot.commands.get(key) {
                Some(command) if command.by == self.token.actor() => Ok(()),
                _ => Err(Diagnostic::new(
                    ErrorKind::PermissionDenied,
                    "a token can withdraw only its own commands",
                )),
            },
            Change::SetPool { pool, settings, .. } => {
                if self.pool(pool).map(|it| &it.backups) != Some(&settings.backups) {
                    self.token.require_pool(pool)?;
                    self.admin("change backup settings")?;
                }
                self.automation(pool, settings.automation.priority)
            }
            Change::Stop { .. } | Change::ClearStop => self.admin("use the emergency stop"),
            Change::SetAddons { .. } => self.admin("define add-ons"),
            Change::CreateToken(_) | Change::RevokeToken(_) => self.admin("manage tokens"),
        }
    }

    /// Checks that an operator or admin token may queue `command`.
    pub fn command(&self, command: &CommandKind) -> Verdict {
        match command {
            CommandKind::Confirm { plan, .. } => self.request(&plan.request),
            CommandKind::Pause(run)
            | CommandKind::Resume(run)
            | CommandKind::Cancel(run)
            | CommandKind::Rollback(run)
            | CommandKind::Decide(AnswerRequest { run, .. }) => self.run(*run),
            // Probes change nothing, and the result is only a list of names.
            CommandKind::Check(_) => Ok(()),
            CommandKind::Protect { pool, .. } => self.token.require_pool(pool),
            CommandKind::CollectLogs(request) => self.token.require_pool(&request.pool),
            CommandKind::ReadBackups(BackupQuery::List { pool, location })
                if (self.pool(pool).and_then(|it| it.backups.as_ref()))
                    .is_some_and(|it| it.target.destination == *location) =>
            {
                self.token.require_pool(pool)
            }
            CommandKind::UpdateMetadata(MetadataUpdate::Automation { pool, settings }) => {
                self.automation(pool, settings.priority)
            }
            CommandKind::UpdateMetadata(
                MetadataUpdate::Acknowledge { alert, .. } | MetadataUpdate::Unacknowledge(alert),
            ) if Visibility::new(self.token, self.snapshot).owns_alert(alert) => Ok(()),
            CommandKind::UpdateMetadata(MetadataUpdate::Backups { .. }) => {
                self.admin("change backup settings")
            }
            CommandKind::ReadBackups(_) => self.admin("read these backups"),
            CommandKind::Vm(_) => self.admin("manage VMs"),
            CommandKind::Power { .. } => self.admin("control power"),
            _ => self.admin("make this change"),
        }
    }

    /// Fails if a token that is not an admin already has [`MAX_STORED_COMMANDS`] in the store.
    fn queue_has_room(&self) -> Verdict {
        let (actor, commands) = (self.token.actor(), self.snapshot.commands.values());
        if self.token.role == TokenRole::Admin
            || commands.filter(|it| it.by == actor).count() < MAX_STORED_COMMANDS
        {
            return Ok(());
        }
        let message = format!("the token has sent {MAX_STORED_COMMANDS} commands within an hour");
        Err(Diagnostic::new(ErrorKind::FailedPrecondition, message).with_hint("retry later"))
    }

    /// Authorizes pausing, resuming, cancelling or resolving a run. The token must be allowed to make
    /// the request that started it.
    fn run(&self, id: RunId) -> Verdict {
        match self.snapshot.runs.get(&id) {
            Some(run) if Visibility::new(self.token, self.snapshot).run(run) => {
                self.request(&run.plan().request)
            }
            _ => Err(Diagnostic::new(
                ErrorKind::NotFound,
                format!("run {id} not found"),
            )),
        }
    }

    /// Authorizes a change to a pool's automation settings. Changing `priority` requires the admin
    /// role, because it decides which pool gets a spare server when several need one.
    fn automation(&self, pool: &PoolName, priority: i32) -> Verdict {
        self.token.require_pool(pool)?;
        let current = self.pool(pool).map(|it| it.automation).unwrap_or_default();
        if current.priority == priority {
            return Ok(());
        }
        self.admin("change a pool's priority")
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
