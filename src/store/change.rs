//! Everything that a client writes to the store.
//!
//! Most changes are commands, which the captain executes. The others take effect at once, so that
//! they also work without a captain.

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use super::{
    Commit, Revision, Store, StoreError,
    audit::AuditEntry,
    command::{Command, CommandKind},
    json,
    record::{EmergencyStop, key, unique_name},
    snapshot::decode,
};
use crate::model::{
    AutomationMode, AutomationSettings, BackupSettings, Diagnostic, ErrorKind, Pool, PoolName,
    addon::AddonCatalog, name::TokenName, pool_usage::parse_label_key, token::Token,
};

/// One write by a client.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Change {
    /// Queues a command for the captain.
    Enqueue(CommandKind),
    /// Removes the pending command with this key.
    Withdraw(String),
    /// Sets the emergency stop.
    Stop {
        all: bool,
    },
    ClearStop,
    /// Replaces a pool's settings, if its record still has `revision`.
    SetPool {
        pool: PoolName,
        revision: Revision,
        settings: Box<PoolSettings>,
    },
    /// Replaces the add-on catalog, if its record still has `revision`.
    SetAddons {
        revision: Revision,
        catalog: AddonCatalog,
        /// The message for the audit log and the operator.
        description: String,
    },
    CreateToken(Token),
    RevokeToken(TokenName),
}

impl Change {
    /// Writes the change and its audit entry. Returns the key of a queued command, and otherwise a
    /// message for the operator.
    ///
    /// # Errors
    /// `FailedPrecondition` if the captain has already acted on a command that is withdrawn.
    /// Otherwise the change is invalid or the store failed.
    pub fn commit(&self, store: &dyn Store, by: &str, at: Timestamp) -> Result<String, Diagnostic> {
        let stored_stop = || store.get(key::STOP);
        let mut commit = Commit::default();
        let (key, revision, value, message) = match self {
            Self::Enqueue(kind) => {
                let command = Command {
                    by: by.to_owned(),
                    at,
                    kind: kind.clone(),
                    result: None,
                };
                return Ok(command.submit(store)?);
            }
            Self::Withdraw(key) if Command::withdraw(store, key)? => {
                return Ok("command withdrawn".to_owned());
            }
            Self::Withdraw(_) => {
                let message = "the captain has already acted on the command";
                return Err(Diagnostic::new(ErrorKind::FailedPrecondition, message));
            }
            Self::Stop { all } => {
                let stored = stored_stop()?;
                let revision = stored.as_ref().map_or(0, |it| it.revision);
                let previous =
                    stored.and_then(|it| decode::<EmergencyStop>(key::STOP, &it.value).ok());
                let stop = EmergencyStop {
                    by: by.to_owned(),
                    at,
                    // A plain `stop` must not resume runs that `stop --all` paused.
                    all: *all || previous.is_some_and(|it| it.all),
                };
                let message = if stop.all {
                    "emergency stop set: new runs are blocked and open runs are paused"
                } else {
                    "emergency stop set: new runs are blocked and automation is halted; other open runs continue"
                };
                let value = Some(json(&stop)?);
                (key::STOP.to_owned(), revision, value, message.to_owned())
            }
            Self::ClearStop => {
                let Some(stored) = stored_stop()? else {
                    return Ok("no emergency stop is set".to_owned());
                };
                let message = "emergency stop cleared".to_owned();
                (key::STOP.to_owned(), stored.revision, None, message)
            }
            Self::SetPool {
                pool,
                revision,
                settings,
            } => {
                let key = key::pool(pool);
                let stored = store.get(&key)?;
                let stored = stored.ok_or_else(|| StoreError::Conflict(key.clone()))?;
                let pool = settings.applied_to(decode(&key, &stored.value)?)?;
                let message = format!("set {}", PoolSettings::describe(&pool));
                if stored.revision != *revision {
                    return Err(StoreError::Conflict(key).into());
                }
                (key, *revision, Some(json(&pool)?), message)
            }
            Self::SetAddons {
                revision,
                catalog,
                description,
            } => {
                let value = Some(json(catalog)?);
                (
                    key::ADDONS.to_owned(),
                    *revision,
                    value,
                    description.clone(),
                )
            }
            Self::CreateToken(token) => {
                let message = describe_new_token(store, token)?;
                (key::token(&token.name), 0, Some(json(token)?), message)
            }
            Self::RevokeToken(name) => {
                let (revision, message) = prepare_revocation(store, name, &mut commit)?;
                (key::token(name), revision, None, message)
            }
        };
        commit.reads.insert(key.clone(), revision);
        commit.writes.insert(key, value);
        AuditEntry::new(by, at, message.clone(), None).add_to(&mut commit, &unique_name(at))?;
        store.commit(&commit)?;
        Ok(message)
    }
}

/// Checks that the token can be created, and returns the message for the audit log.
fn describe_new_token(store: &dyn Store, token: &Token) -> Result<String, Diagnostic> {
    token.validate()?;
    let name = &token.name;
    if store.get(&key::token(name))?.is_some() {
        let message = format!("token \"{name}\" already exists");
        return Err(
            Diagnostic::new(ErrorKind::Conflict, message).with_hint(format!(
                "choose another name, or run `pooldeck token revoke {name}` first"
            )),
        );
    }
    Ok(format!(
        "created {} token {name}: pools {}; quota {}; expires {}",
        token.role,
        token.scope(),
        token.limit(),
        token.expires.strftime("%F %R UTC")
    ))
}

/// Returns the revision of the token's record and the message for the audit log.
///
/// Also adds to `commit` a switch from `auto` to `propose` for the autoscaling of each pool that no
/// other quota limits. Otherwise, revoking a leaked token would let its pools take every spare.
fn prepare_revocation(
    store: &dyn Store,
    name: &TokenName,
    commit: &mut Commit,
) -> Result<(Revision, String), Diagnostic> {
    let mut others = store.list(key::TOKENS)?;
    let stored = others.remove(&key::token(name)).ok_or_else(|| {
        Diagnostic::new(ErrorKind::NotFound, format!("token \"{name}\" not found"))
            .with_hint("list tokens with `pooldeck token list`")
    })?;
    let token: Token = decode(&key::token(name), &stored.value)?;
    let others = others.iter().map(|(key, it)| decode(key, &it.value));
    let others: Vec<Token> = others.collect::<Result<_, _>>()?;
    let mut switched = Vec::new();
    for (key, record) in store.list(key::POOLS)? {
        let mut pool: Pool = decode(&key, &record.value)?;
        let limits = |token: &Token| token.has_quota() && token.covers(pool.name.as_str());
        let is_automatic = pool.automation.autoscale == AutomationMode::Auto;
        if is_automatic && limits(&token) && !others.iter().any(limits) {
            pool.automation.autoscale = AutomationMode::Propose;
            commit.reads.insert(key.clone(), record.revision);
            commit.writes.insert(key, Some(json(&pool)?));
            switched.push(pool.name.to_string());
        }
    }
    let message = if switched.is_empty() {
        format!("revoked token {name}")
    } else {
        let pools = switched.join(", ");
        format!("revoked token {name}; autoscaling is now `propose` in {pools}")
    };
    Ok((stored.revision, message))
}

/// The fields of a [`Pool`] that change without a run.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PoolSettings {
    pub env: Option<String>,
    pub protected: bool,
    pub usage_label: Option<String>,
    pub automation: AutomationSettings,
    pub backups: Option<BackupSettings>,
}

impl PoolSettings {
    /// Returns `pool` with these settings.
    ///
    /// # Errors
    /// If a setting is invalid.
    pub fn applied_to(&self, pool: Pool) -> Result<Pool, Diagnostic> {
        self.automation.validate()?;
        if let Some(backups) = &self.backups {
            backups.validate()?;
            pool.require_stacked_etcd()?;
        }
        let invalid = |cause: String| {
            Diagnostic::new(ErrorKind::InvalidInput, "invalid pool setting").with_cause(cause)
        };
        if let Some(tag) = &self.env {
            Pool::parse_env(tag).map_err(|error| invalid(error.to_owned()))?;
        }
        if let Some(label) = &self.usage_label {
            parse_label_key(label).map_err(|error| invalid(error.to_string()))?;
        }
        Ok(Pool {
            env: self.env.clone(),
            protected: self.protected,
            usage_label: self.usage_label.clone(),
            automation: self.automation,
            backups: self.backups.clone(),
            ..pool
        })
    }

    /// Formats a pool's name and settings on one line.
    pub fn describe(pool: &Pool) -> String {
        let env = pool.env.as_deref().unwrap_or("no tag");
        let protection = if pool.protected {
            "protected"
        } else {
            "not protected"
        };
        let label = pool.usage_label.as_ref();
        let label = label.map_or_else(String::new, |it| format!("; usage label {it}"));
        format!(
            "{}: {env}, {protection}; {}; backups {}{label}",
            pool.name,
            pool.automation.summary(),
            BackupSettings::describe(pool.backups.as_ref())
        )
    }
}
