//! A pool's settings for gates, for drains, and for automatic OS patching.

use std::str::FromStr;

use clap::Args;
use jiff::{SignedDuration, Timestamp};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{gate::Gate, labels::LabelSelector, window::Window};
use crate::{
    AutomationMode, Diagnostic,
    units::{Interval, duration_or},
};

/// Maximum number of `--gate` values per pool, and likewise of `--wait-for` selectors. It bounds the
/// size of stored plans, which contain both lists.
const MAX_ITEMS: usize = 16;

/// A pool's gates, rules for drains, maintenance window and auto-patch mode.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct PatchingSettings {
    /// Whether a batch waits for the workloads that the previous one disrupted.
    pub workload_gate: bool,
    pub gates: Vec<Gate>,
    pub gate_timeout: SignedDuration,
    /// Selectors of the pods that may finish before their node is drained.
    pub wait_for: Vec<LabelSelector>,
    pub wait_limit: SignedDuration,
    /// Whether a drain starts the replacement of a Deployment's last Ready pod before it evicts that.
    pub replace_first: bool,
    /// Whether every disk-backed `emptyDir` counts as data, instead of only those that show signs of it.
    pub protect_empty_dirs: bool,
    pub window: Option<Window>,
    pub auto_patch: AutomationMode,
    /// How long a server may need patching before an alert is raised.
    pub patch_within: SignedDuration,
}

impl Default for PatchingSettings {
    fn default() -> Self {
        Self {
            workload_gate: true,
            gates: Vec::new(),
            gate_timeout: SignedDuration::from_mins(15),
            wait_for: Vec::new(),
            wait_limit: SignedDuration::from_hours(1),
            replace_first: true,
            protect_empty_dirs: false,
            window: None,
            auto_patch: AutomationMode::Off,
            patch_within: SignedDuration::from_hours(30 * 24),
        }
    }
}

impl PatchingSettings {
    /// Returns whether the workload gate or any custom gate is enabled.
    pub const fn has_gates(&self) -> bool {
        self.workload_gate || !self.gates.is_empty()
    }

    /// Returns whether a pod matches a `wait_for` selector. `value` returns the pod's label for a key.
    pub fn awaits_pod<'a>(&self, value: impl Fn(&str) -> Option<&'a str>) -> bool {
        self.wait_for
            .iter()
            .any(|selector| selector.matches_with(&value))
    }

    /// Formats the gates: `workloads available again; at most 15m`.
    pub fn describe_gates(&self) -> String {
        let mut gates = Vec::new();
        if self.workload_gate {
            gates.push("workloads available again".to_owned());
        }
        gates.extend(self.gates.iter().map(Gate::to_string));

        with_limit(&gates, self.gate_timeout)
    }

    /// Formats the selectors of the pods that drains wait for, and the limit.
    pub fn describe_wait(&self) -> String {
        let selectors: Vec<_> = self.wait_for.iter().map(ToString::to_string).collect();
        with_limit(&selectors, self.wait_limit)
    }

    /// Formats the rules for drains: `start replacements first; emptyDirs are scratch space`.
    pub fn describe_drains(&self) -> String {
        let order = if self.replace_first {
            "start replacements first"
        } else {
            "evict first"
        };
        let empty_dirs = if self.protect_empty_dirs {
            "every emptyDir is data"
        } else {
            "emptyDirs are scratch space"
        };
        format!("{order}; {empty_dirs}")
    }

    /// Formats the mode and the window: `auto, Sun 02:00-06:00 UTC`.
    pub fn describe_auto_patch(&self) -> String {
        match &self.window {
            Some(window) => format!("{}, {window}", self.auto_patch),
            None => self.auto_patch.to_string(),
        }
    }

    /// Checks the ranges of the values, and that automatic patching has a window.
    fn validate(&self) -> Result<(), Diagnostic> {
        for (name, value, days) in [
            ("gate-timeout", self.gate_timeout, 1),
            ("wait-limit", self.wait_limit, 7),
            ("patch-within", self.patch_within, 3650),
        ] {
            let range = SignedDuration::from_secs(30)..=SignedDuration::from_hours(24 * days);
            if !range.contains(&value) {
                return Err(Diagnostic::invalid_input(
                    format!("{name} {value:#} is out of range"),
                    format!("use a duration from 30s to {days}d"),
                ));
            }
        }

        if self.gates.len().max(self.wait_for.len()) > MAX_ITEMS {
            return Err(Diagnostic::invalid_input(
                "too many gates or selectors",
                format!("use at most {MAX_ITEMS} of each"),
            ));
        }

        if self.auto_patch == AutomationMode::Auto && self.window.is_none() {
            return Err(Diagnostic::invalid_input(
                "auto-patch `auto` needs a maintenance window",
                "set a window, such as 'Sun 02:00-06:00 Europe/Berlin'",
            ));
        }

        Ok(())
    }

    /// Fails if one awaited pod could use up every maintenance window.
    fn validate_wait_limit(&self) -> Result<(), Diagnostic> {
        let is_unattended = self.auto_patch == AutomationMode::Auto && !self.wait_for.is_empty();
        if !is_unattended {
            return Ok(());
        }

        if let Some(length) = self.window.as_ref().map(Window::length)
            && length <= self.wait_limit
        {
            return Err(Diagnostic::invalid_input(
                format!(
                    "wait-limit {:#} is not shorter than the window of {length:#}, so one pod could prevent all patching",
                    self.wait_limit
                ),
                "lower `--wait-limit`, or widen `--window`",
            ));
        }

        Ok(())
    }
}

/// Formats what a run waits for and for how long, or `none`.
fn with_limit(items: &[String], limit: SignedDuration) -> String {
    match items.join("; ") {
        text if text.is_empty() => "none".to_owned(),
        text => format!("{text}; at most {limit:#}"),
    }
}

/// A change to some of the settings for gates, drains and OS patching.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, Args, JsonSchema)]
#[schemars(deny_unknown_fields)]
pub struct PatchingUpdate {
    /// Start each batch only when the workloads are available again: true (initially) or false
    #[arg(long, value_name = "BOOL")]
    pub workload_gate: Option<bool>,
    /// Condition for each batch, like the arguments of `kubectl wait` (repeatable); replaces the current gates, and an empty value removes them
    #[arg(long = "gate", value_name = "GATE")]
    pub gates: Option<Vec<String>>,
    /// How long a run waits at a gate before it pauses (initially 15m)
    #[arg(long, value_name = "DURATION")]
    pub gate_timeout: Option<Interval>,
    /// Label selector of pods that may finish before a drain (repeatable); replaces the current selectors, and an empty value removes them
    #[arg(long, value_name = "SELECTOR")]
    pub wait_for: Option<Vec<String>>,
    /// How long a drain waits for those pods before it evicts them (initially 1h)
    #[arg(long, value_name = "DURATION")]
    pub wait_limit: Option<Interval>,
    /// Start a Deployment's new pod before evicting its last Ready one: true (initially) or false
    #[arg(long, value_name = "BOOL")]
    pub replace_first: Option<bool>,
    /// Treat every emptyDir on disk as data, whose loss needs confirmation: true or false (initially)
    #[arg(long, value_name = "BOOL")]
    pub protect_empty_dirs: Option<bool>,
    /// Maintenance window, such as 'Sun 02:00-06:00 Europe/Berlin'; an empty value removes it
    #[arg(long)]
    pub window: Option<String>,
    /// Update and reboot the servers that need it: off (initially), propose, or auto within the window
    #[arg(long, value_name = "MODE", hide_possible_values = true)]
    pub auto_patch: Option<AutomationMode>,
    /// Raise an alert when a server has needed updates or a reboot for this long (initially 30d)
    #[arg(long, value_name = "DURATION")]
    pub patch_within: Option<Interval>,
}

impl PatchingUpdate {
    /// Returns the update that sets every value of `settings`.
    pub fn to(settings: &PatchingSettings) -> Self {
        Self {
            workload_gate: Some(settings.workload_gate),
            gates: Some(settings.gates.iter().map(ToString::to_string).collect()),
            gate_timeout: Some(Interval(settings.gate_timeout)),
            wait_for: Some(settings.wait_for.iter().map(ToString::to_string).collect()),
            wait_limit: Some(Interval(settings.wait_limit)),
            replace_first: Some(settings.replace_first),
            protect_empty_dirs: Some(settings.protect_empty_dirs),
            window: Some(
                settings
                    .window
                    .clone()
                    .map(String::from)
                    .unwrap_or_default(),
            ),
            auto_patch: Some(settings.auto_patch),
            patch_within: Some(Interval(settings.patch_within)),
        }
    }

    /// Returns `old` with the given fields applied.
    ///
    /// # Errors
    /// If a value or the resulting combination is invalid.
    pub fn apply(&self, old: &PatchingSettings) -> Result<PatchingSettings, Diagnostic> {
        let mut new = PatchingSettings {
            workload_gate: self.workload_gate.unwrap_or(old.workload_gate),
            gate_timeout: duration_or(self.gate_timeout, old.gate_timeout),
            wait_limit: duration_or(self.wait_limit, old.wait_limit),
            replace_first: self.replace_first.unwrap_or(old.replace_first),
            protect_empty_dirs: self.protect_empty_dirs.unwrap_or(old.protect_empty_dirs),
            auto_patch: self.auto_patch.unwrap_or(old.auto_patch),
            patch_within: duration_or(self.patch_within, old.patch_within),
            ..old.clone()
        };

        if let Some(gates) = &self.gates {
            new.gates = parse_all(gates)?;
        }
        if let Some(selectors) = &self.wait_for {
            new.wait_for = parse_all(selectors)?;
        }
        if let Some(text) = &self.window {
            new.window = parse_window(text)?;
        }

        // Settings that predate this rule must not block other changes.
        if old.validate_wait_limit().is_ok() {
            new.validate_wait_limit()?;
        }
        new.validate()?;
        Ok(new)
    }
}

/// Parses a window in a time zone that this host knows. Blank text means no window.
fn parse_window(text: &str) -> Result<Option<Window>, Diagnostic> {
    if text.trim().is_empty() {
        return Ok(None);
    }

    // Parsing does not resolve the time zone, but asking for any occurrence does.
    let window: Window = text.parse()?;
    window.next(Timestamp::UNIX_EPOCH)?;
    Ok(Some(window))
}

/// Parses each string, skipping blank ones.
fn parse_all<T: FromStr<Err = Diagnostic>>(texts: &[String]) -> Result<Vec<T>, Diagnostic> {
    texts
        .iter()
        .filter(|text| !text.trim().is_empty())
        .map(|text| text.parse())
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wait_limit_must_fit_the_window_unless_it_already_did_not() {
        let update = PatchingUpdate {
            window: Some("Sun 02:00-03:00 UTC".to_owned()),
            auto_patch: Some(AutomationMode::Auto),
            wait_for: Some(vec!["app=job".to_owned()]),
            ..PatchingUpdate::default()
        };
        let error = update.apply(&PatchingSettings::default()).unwrap_err();
        assert!(error.message.contains("wait-limit"), "{error}");

        let short = PatchingSettings {
            wait_limit: SignedDuration::from_mins(30),
            ..PatchingSettings::default()
        };
        let mut stored = update.apply(&short).unwrap();
        stored.wait_limit = SignedDuration::from_hours(2);
        assert_eq!(PatchingUpdate::default().apply(&stored).unwrap(), stored);
    }
}
