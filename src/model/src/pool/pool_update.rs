//! `pool set`: the settings of a pool that change without a run.
//!
//! An update holds only the values that change, so it cannot undo a concurrent one.

use std::collections::BTreeMap;

use clap::Args;
use jiff::SignedDuration;
use serde::{Deserialize, Serialize};

use super::{
    automation::parse_duration,
    labels::LabelSelector,
    patching::{PatchingSettings, PatchingUpdate},
    schedule::Schedule,
};
use crate::{
    AutomationMode, AutomationSettings, BackupLocation, BackupSettings, BackupTarget, Capacity,
    Diagnostic, Pool, PoolName, Recipient, Role,
    cluster::pool_usage::parse_label_key,
    name::ScheduleName,
    units::{Interval, Memory, duration_or},
};

/// A change to some of a pool's settings.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, Args)]
pub struct PoolUpdate {
    /// Pool name
    #[arg(value_name = "NAME")]
    pub pool: PoolName,
    /// Tag shown next to the pool name, such as PROD; an empty value removes it
    #[arg(long, value_name = "TAG", value_parser = Pool::parse_env)]
    pub env: Option<String>,
    /// Require the pool name to confirm every server removal (the default for new pools)
    #[arg(long)]
    pub protected: bool,
    /// Allow a yes/no confirmation for removing less than a quarter of the pool
    #[arg(long, conflicts_with = "protected")]
    pub unprotected: bool,
    /// Label of pods, volume claims or namespaces for `pool usage --by label` (initially team)
    #[arg(long, value_name = "KEY", value_parser = parse_label_key)]
    pub usage_label: Option<String>,
    /// Label selector that new workers must match; an empty value removes it
    #[arg(long, value_name = "SELECTOR")]
    pub selector: Option<LabelSelector>,
    /// Label selector that new control planes must match; an empty value removes it
    #[arg(long, value_name = "SELECTOR")]
    pub control_plane_selector: Option<LabelSelector>,
    #[command(flatten)]
    pub automation: AutomationUpdate,
    #[command(flatten)]
    pub patching: PatchingUpdate,
    #[command(flatten)]
    pub backups: BackupUpdate,
    /// The schedules to replace or, with `None`, to remove.
    #[arg(skip)]
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub schedules: BTreeMap<ScheduleName, Option<Schedule>>,
}

impl PoolUpdate {
    /// Returns an update that changes nothing.
    pub fn new(pool: PoolName) -> Self {
        Self {
            pool,
            env: None,
            protected: false,
            unprotected: false,
            usage_label: None,
            selector: None,
            control_plane_selector: None,
            automation: AutomationUpdate::default(),
            patching: PatchingUpdate::default(),
            backups: BackupUpdate::default(),
            schedules: BTreeMap::new(),
        }
    }

    /// Returns an update that turns protection on or off.
    pub fn protect(pool: PoolName, on: bool) -> Self {
        Self {
            protected: on,
            unprotected: !on,
            ..Self::new(pool)
        }
    }

    /// Returns `pool` with this update applied.
    ///
    /// # Errors
    /// If the resulting settings are invalid.
    pub fn applied_to(&self, mut pool: Pool) -> Result<Pool, Diagnostic> {
        // An update from a remote client has not passed through the argument parsers.
        if let Some(tag) = &self.env {
            let tag = Pool::parse_env(tag).map_err(invalid_setting)?;
            pool.settings.env = (!tag.is_empty()).then_some(tag);
        }
        if let Some(label) = &self.usage_label {
            pool.settings.usage_label = Some(parse_label_key(label).map_err(invalid_setting)?);
        }

        if let Some(selector) = &self.selector {
            pool.scheduling.selector = selector.clone();
        }
        if let Some(selector) = &self.control_plane_selector {
            pool.scheduling.control_plane_selector = selector.clone();
        }
        pool.settings.protected = (pool.settings.protected || self.protected) && !self.unprotected;

        pool.settings.automation = self.automation.apply(pool.settings.automation);
        pool.settings.automation.validate()?;
        pool.settings.patching = self.patching.apply(&pool.settings.patching)?;

        pool.settings.backups = self.backups.apply(pool.settings.backups)?;
        if pool.settings.backups.is_some() {
            pool.require_stacked_etcd()?;
        }

        for (name, schedule) in &self.schedules {
            pool.schedules.remove(name);
            if let Some(schedule) = schedule {
                schedule.validate()?;
                pool.schedules.insert(name.clone(), schedule.clone());
            }
        }

        Ok(pool)
    }

    /// Formats the pool's name and the settings that this update concerns, on one line.
    ///
    /// `pool` is the pool after the update. An empty update gives all of its settings.
    pub fn describe_result(&self, pool: &Pool) -> String {
        let mut parts = Vec::new();

        if self.env.is_some() || self.protected || self.unprotected {
            parts.push(pool.describe_tag_and_protection());
        }

        // An empty selector removes the previous one, so it is a change to report too.
        for (subject, selector) in [
            ("workers", &self.selector),
            ("control planes", &self.control_plane_selector),
        ] {
            match selector.as_ref().map(LabelSelector::to_string).as_deref() {
                Some("") => parts.push(format!("no selector for new {subject}")),
                Some(text) => parts.push(format!("new {subject} must match `{text}`")),
                None => {}
            }
        }

        // Related settings are shown together, because one affects the others: a maintenance
        // window means little without the auto-patch mode.
        if self.automation != AutomationUpdate::default() {
            parts.push(pool.settings.automation.summary());
        }
        if self.backups != BackupUpdate::default() {
            parts.push(format!("backups {}", pool.describe_backups()));
        }
        if let Some(label) = &self.usage_label {
            parts.push(format!("usage label {label}"));
        }
        if self.patching != PatchingUpdate::default() {
            parts.push(pool.describe_patching());
        }

        // A command without flags would otherwise print only the pool's name.
        if parts.is_empty() {
            return pool.describe_settings();
        }
        format!("{}: {}", pool.name, parts.join("; "))
    }

    /// Returns why the pool's name must be typed if the update changes the pool.
    pub fn risk(&self) -> Option<String> {
        let mut risks = Vec::new();
        if self.unprotected {
            risks.push("removing less than a quarter of the pool will no longer require its name");
        }
        if self.backups.no_backups {
            risks.push("scheduled backups stop");
        }

        (!risks.is_empty()).then(|| risks.join("; "))
    }

    /// Returns the warnings that the operator must confirm before this update is applied to `current`.
    ///
    /// It warns if the update sets auto-heal, autoscaling or auto-patch to `auto`, changes the
    /// backup keys, or lowers the backup retention.
    pub fn warnings(&self, current: &Pool) -> Vec<String> {
        let heal = becomes_auto(
            self.automation.auto_heal,
            current.settings.automation.auto_heal,
        );
        let scale = becomes_auto(
            self.automation.autoscale,
            current.settings.automation.autoscale,
        );
        let patch = becomes_auto(
            self.patching.auto_patch,
            current.settings.patching.auto_patch,
        );

        // What the captain may then do by itself.
        let mut risks = Vec::new();
        if heal {
            risks.push("auto-heal may reboot, replace and power off NotReady workers, and replace control planes, without confirmation");
        }
        if scale {
            risks.push("autoscaling may add spares, and drain and remove underused workers, without confirmation");
        }
        if patch {
            risks.push("auto-patch may drain, update and reboot servers in the maintenance window, without confirmation");
        }

        // What those actions can cost.
        if heal {
            risks.push(
                "a replaced worker loses its emptyDir data and its pods without a controller",
            );
        }
        if patch {
            risks.push("automatic drains delete emptyDir data and pods without a controller; a PodDisruptionBudget or the wait-for setting protects them");

            // etcd needs three members to keep its quorum while one is down.
            if current.with_role(Role::ControlPlane).count() < 3 {
                risks.push("the Kubernetes API is down while a control plane of this pool reboots");
            }
        }

        let mut warnings: Vec<_> = risks.into_iter().map(str::to_owned).collect();
        if let Some(old) = &current.settings.backups {
            warnings.extend(self.backups.warnings(old));
        }
        warnings
    }
}

/// Returns whether an update switches a mode to `auto` that was not `auto` before.
fn becomes_auto(new: Option<AutomationMode>, old: AutomationMode) -> bool {
    new == Some(AutomationMode::Auto) && old != AutomationMode::Auto
}

fn invalid_setting(cause: impl std::fmt::Display) -> Diagnostic {
    Diagnostic::new(crate::ErrorKind::InvalidInput, "invalid pool setting").with_cause(cause)
}

impl Pool {
    /// Formats the pool's name and settings on one line.
    pub fn describe_settings(&self) -> String {
        let mut parts = vec![
            self.describe_tag_and_protection(),
            self.settings.automation.summary(),
            format!("backups {}", self.describe_backups()),
        ];
        if let Some(label) = &self.settings.usage_label {
            parts.push(format!("usage label {label}"));
        }
        if self.settings.patching != PatchingSettings::default() {
            parts.push(self.describe_patching());
        }

        format!("{}: {}", self.name, parts.join("; "))
    }

    fn describe_tag_and_protection(&self) -> String {
        let env = self.settings.env.as_deref().unwrap_or("no tag");
        let protection = if self.settings.protected {
            "protected"
        } else {
            "not protected"
        };
        format!("{env}, {protection}")
    }

    fn describe_patching(&self) -> String {
        let mode = self.settings.patching.describe_auto_patch();
        let gates = self.settings.patching.describe_gates();
        let wait = self.settings.patching.describe_wait();
        let drains = self.settings.patching.describe_drains();
        format!("auto-patch {mode}; gates: {gates}; drains wait for: {wait}; drains {drains}")
    }

    /// Formats the backup schedule and its abbreviated encryption keys, such as
    /// `every 6h to /backups, keeping 28, encrypted to age1ql3z7hjy54pw3hyw...`.
    ///
    /// Returns `off` if the pool has no scheduled backups.
    pub fn describe_backups(&self) -> String {
        let keys = self
            .settings
            .backups
            .as_ref()
            .map_or_else(String::new, |backups| {
                format!(", encrypted to {}", backups.target.describe_keys())
            });
        BackupSettings::describe(self.settings.backups.as_ref()) + &keys
    }
}

/// A change to some of the settings for auto-heal, autoscaling and certificate renewal.
#[derive(
    Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, Args, schemars::JsonSchema,
)]
#[schemars(deny_unknown_fields)]
pub struct AutomationUpdate {
    /// Repair or replace NotReady workers: off, propose (initially) or auto
    #[arg(long, value_name = "MODE", hide_possible_values = true)]
    pub auto_heal: Option<AutomationMode>,
    /// Grace period before a NotReady worker is healed (initially 5m)
    #[arg(long, value_name = "DURATION")]
    pub heal_after: Option<Interval>,
    /// The pool with the higher priority gets the last spare (initially 0)
    #[arg(long, value_name = "N", allow_negative_numbers = true)]
    pub priority: Option<i32>,
    /// Add and remove workers as pod requests change: off (initially), propose or auto
    #[arg(long, value_name = "MODE", hide_possible_values = true)]
    pub autoscale: Option<AutomationMode>,
    /// Fewest worker cores that autoscaling keeps
    #[arg(long, value_name = "N")]
    pub min_cores: Option<u32>,
    /// Most worker cores that autoscaling grows to; 0 is unlimited
    #[arg(long, value_name = "N")]
    pub max_cores: Option<u32>,
    /// Least worker memory that autoscaling keeps, such as 64GiB
    #[arg(long, value_name = "SIZE")]
    pub min_memory: Option<Memory>,
    /// Most worker memory that autoscaling grows to; 0 is unlimited
    #[arg(long, value_name = "SIZE")]
    pub max_memory: Option<Memory>,
    /// Fewest GPUs that autoscaling keeps
    #[arg(long, value_name = "N")]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub min_gpus: Option<u32>,
    /// Most GPUs that autoscaling grows to; 0 is unlimited
    #[arg(long, value_name = "N")]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max_gpus: Option<u32>,
    /// Grow to keep this share of CPU and memory unrequested (initially 0)
    #[arg(long, value_name = "PERCENT", value_parser = parse_percent)]
    #[schemars(range(max = 80))]
    pub headroom: Option<u8>,
    /// Consider removing workers whose requests are below this share (initially 50); 0 never shrinks
    #[arg(long, value_name = "PERCENT", value_parser = parse_percent)]
    #[schemars(range(max = 100))]
    pub scale_down_utilization: Option<u8>,
    /// How long a worker must be underused before it is removed (initially 10m)
    #[arg(long, value_name = "DURATION")]
    pub scale_down_unneeded_time: Option<Interval>,
    /// How long after adding a worker none is removed (initially 10m)
    #[arg(long, value_name = "DURATION")]
    pub scale_down_delay_after_add: Option<Interval>,
    /// Renew certificates 30 days before they expire: off, propose (initially) or auto
    #[arg(long, value_name = "MODE", hide_possible_values = true)]
    pub renew_certs: Option<AutomationMode>,
}

impl AutomationUpdate {
    /// Returns the update that sets the values in which `new` differs from `old`, or all of them.
    pub fn between(old: Option<AutomationSettings>, new: AutomationSettings) -> Self {
        macro_rules! changed {
            ($($field:ident).+) => {
                old.is_none_or(|old| old.$($field).+ != new.$($field).+).then_some(new.$($field).+)
            };
        }

        Self {
            auto_heal: changed!(auto_heal),
            heal_after: changed!(heal_after).map(Interval),
            priority: changed!(priority),
            autoscale: changed!(autoscale),
            min_cores: changed!(min.cores),
            max_cores: changed!(max.cores),
            min_memory: changed!(min.memory).map(Memory),
            max_memory: changed!(max.memory).map(Memory),
            min_gpus: changed!(min.gpus),
            max_gpus: changed!(max.gpus),
            headroom: changed!(headroom),
            scale_down_utilization: changed!(scale_down_utilization),
            scale_down_unneeded_time: changed!(scale_down_unneeded_time).map(Interval),
            scale_down_delay_after_add: changed!(scale_down_delay_after_add).map(Interval),
            renew_certs: changed!(renew_certs),
        }
    }

    /// Returns `old` with the given fields applied. The result is not validated.
    pub fn apply(&self, old: AutomationSettings) -> AutomationSettings {
        AutomationSettings {
            auto_heal: self.auto_heal.unwrap_or(old.auto_heal),
            heal_after: duration_or(self.heal_after, old.heal_after),
            autoscale: self.autoscale.unwrap_or(old.autoscale),
            min: Capacity::new(
                self.min_cores.unwrap_or(old.min.cores),
                self.min_memory.map_or(old.min.memory, |memory| memory.0),
            )
            .with_gpus(self.min_gpus.unwrap_or(old.min.gpus)),
            max: Capacity::new(
                self.max_cores.unwrap_or(old.max.cores),
                self.max_memory.map_or(old.max.memory, |memory| memory.0),
            )
            .with_gpus(self.max_gpus.unwrap_or(old.max.gpus)),
            headroom: self.headroom.unwrap_or(old.headroom),
            scale_down_utilization: self
                .scale_down_utilization
                .unwrap_or(old.scale_down_utilization),
            scale_down_unneeded_time: duration_or(
                self.scale_down_unneeded_time,
                old.scale_down_unneeded_time,
            ),
            scale_down_delay_after_add: duration_or(
                self.scale_down_delay_after_add,
                old.scale_down_delay_after_add,
            ),
            renew_certs: self.renew_certs.unwrap_or(old.renew_certs),
            priority: self.priority.unwrap_or(old.priority),
        }
    }
}

/// A change to the backup schedule.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, Args)]
pub struct BackupUpdate {
    /// Take scheduled backups and store them in this directory or `s3://BUCKET/PREFIX`
    #[arg(long, value_name = "DESTINATION")]
    #[arg(value_parser = BackupLocation::from_argument)]
    pub backup_to: Option<BackupLocation>,
    /// age public key that backups are encrypted to, as `pool create-backup-key` prints it (repeatable); replaces the current keys
    #[arg(long, value_name = "KEY")]
    pub backup_recipient: Vec<Recipient>,
    /// Time between backups (initially 6h)
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    pub backup_every: Option<SignedDuration>,
    /// Number of backups to keep (initially 28)
    #[arg(long, value_name = "N")]
    pub backup_keep: Option<u32>,
    /// Stop taking scheduled backups; existing ones are kept
    #[arg(long)]
    #[arg(conflicts_with_all = ["backup_to", "backup_recipient", "backup_every", "backup_keep"])]
    pub no_backups: bool,
}

impl BackupUpdate {
    /// Returns the update that replaces the whole schedule. `None` turns it off.
    pub fn to(settings: Option<BackupSettings>) -> Self {
        let Some(settings) = settings else {
            return Self {
                no_backups: true,
                ..Self::default()
            };
        };

        Self {
            no_backups: false,
            backup_every: Some(settings.every),
            backup_keep: Some(settings.keep),
            backup_to: Some(settings.target.destination),
            backup_recipient: settings.target.recipients,
        }
    }

    /// Warns about the changes that affect existing backups: other keys and a lower retention.
    fn warnings(&self, old: &BackupSettings) -> Vec<String> {
        let mut warnings = Vec::new();
        if !self.backup_recipient.is_empty() && self.backup_recipient != old.target.recipients {
            warnings.push(format!(
                "the backup keys change; existing backups still need the private key of {}",
                old.target.describe_keys()
            ));
        }

        if let Some(keep) = self.backup_keep.filter(|keep| *keep < old.keep) {
            warnings.push(format!(
                "the next backup deletes all but the newest {keep} of each kind"
            ));
        }

        warnings
    }

    /// Returns the validated schedule that results from this update, or `None` if backups are off.
    fn apply(&self, old: Option<BackupSettings>) -> Result<Option<BackupSettings>, Diagnostic> {
        if self.no_backups {
            return Ok(None);
        }

        // Only a destination starts a schedule. The other options adjust one.
        let needs_schedule = !self.backup_recipient.is_empty()
            || self.backup_every.is_some()
            || self.backup_keep.is_some();
        let mut settings = match (old, &self.backup_to) {
            (Some(old), _) => old,
            (None, Some(destination)) => BackupSettings::new(BackupTarget {
                destination: destination.clone(),
                recipients: Vec::new(),
            }),
            (None, None) if needs_schedule => {
                return Err(Diagnostic::invalid_input(
                    "the pool has no backup destination",
                    "pass `--backup-to`",
                ));
            }
            (None, None) => return Ok(None),
        };

        if let Some(destination) = &self.backup_to {
            settings.target.destination = destination.clone();
        }
        if !self.backup_recipient.is_empty() {
            settings
                .target
                .recipients
                .clone_from(&self.backup_recipient);
        }
        settings.every = self.backup_every.unwrap_or(settings.every);
        settings.keep = self.backup_keep.unwrap_or(settings.keep);

        settings.validate()?;
        Ok(Some(settings))
    }
}

fn parse_percent(text: &str) -> Result<u8, &'static str> {
    text.trim_end_matches('%')
        .parse()
        .map_err(|_| "expected a whole percentage, such as 20")
}
