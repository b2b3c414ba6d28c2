//! A pool's auto-heal, autoscale and certificate renewal settings.

use std::str::FromStr;

use jiff::SignedDuration;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{Capacity, Diagnostic};

/// The share of failed servers at which auto-heal suspects a common cause. It is the `maxUnhealthy`
/// value in the examples of Cluster API's `MachineHealthCheck`.
const MASS_FAILURE_PERCENT: usize = 40;

/// Returns whether too many of `total` servers have failed for the faults to be independent.
/// Auto-heal then replaces none of them.
pub const fn is_mass_failure(failed: usize, total: usize) -> bool {
    failed > 1 && failed * 100 >= total * MASS_FAILURE_PERCENT
}

/// A controller that starts runs by itself.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema, strum::Display)]
#[serde(rename_all = "kebab-case")]
#[strum(serialize_all = "kebab-case")]
pub enum Automation {
    AutoHeal,
    Autoscale,
    /// Renews control-plane certificates.
    AutoRenew,
    /// Installs OS updates and reboots.
    AutoPatch,
    /// Resizes a pool when a schedule starts or ends. The alias is in the runs of release 0.2.0.
    #[serde(alias = "loan")]
    Schedule,
}

impl Automation {
    /// Returns whether it changes a pool's size. Those that do share one decision for each pool.
    pub const fn resizes(self) -> bool {
        matches!(self, Self::Autoscale | Self::Schedule)
    }
}

/// `propose` raises an alert with a plan. Only `auto` acts without confirmation.
#[derive(
    Debug,
    Clone,
    Copy,
    PartialEq,
    Eq,
    Serialize,
    Deserialize,
    JsonSchema,
    clap::ValueEnum,
    strum::Display,
)]
#[serde(rename_all = "kebab-case")]
#[strum(serialize_all = "kebab-case")]
pub enum AutomationMode {
    Off,
    Propose,
    Auto,
}

impl FromStr for AutomationMode {
    type Err = Diagnostic;

    fn from_str(text: &str) -> Result<Self, Diagnostic> {
        [Self::Off, Self::Propose, Self::Auto]
            .into_iter()
            .find(|mode| mode.to_string() == text)
            .ok_or_else(|| {
                Diagnostic::invalid_input(
                    format!("unknown mode `{text}`"),
                    "use off, propose or auto",
                )
            })
    }
}

/// A pool's settings for auto-heal, autoscaling and certificate renewal.
///
/// The scale-down names and defaults are those of the Cluster Autoscaler FAQ.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct AutomationSettings {
    pub auto_heal: AutomationMode,
    /// How long a worker must be NotReady before it is healed.
    pub heal_after: SignedDuration,
    pub autoscale: AutomationMode,
    /// Lower limit of the workers' hardware capacity.
    pub min: Capacity,
    /// Upper limit of the workers' hardware capacity. A zero component is unlimited.
    pub max: Capacity,
    /// Percentage of allocatable CPU and memory to keep unrequested.
    pub headroom: u8,
    /// A worker may be removed while its requests are below this percentage of allocatable.
    pub scale_down_utilization: u8,
    pub scale_down_unneeded_time: SignedDuration,
    pub scale_down_delay_after_add: SignedDuration,
    /// The pool with the higher value gets a spare that two pools need.
    pub priority: i32,
    #[serde(default = "default_renewal")]
    pub renew_certs: AutomationMode,
}

const fn default_renewal() -> AutomationMode {
    AutomationMode::Propose
}

impl Default for AutomationSettings {
    fn default() -> Self {
        Self {
            auto_heal: AutomationMode::Propose,
            heal_after: SignedDuration::from_mins(5),
            autoscale: AutomationMode::Off,
            min: Capacity::default(),
            max: Capacity::default(),
            headroom: 0,
            scale_down_utilization: 50,
            scale_down_unneeded_time: SignedDuration::from_mins(10),
            scale_down_delay_after_add: SignedDuration::from_mins(10),
            priority: 0,
            renew_certs: default_renewal(),
        }
    }
}

impl AutomationSettings {
    /// Returns the settings that a pool starts with. In an adopted one, nothing is proposed or run.
    pub fn initial(adopted: bool) -> Self {
        if !adopted {
            return Self::default();
        }
        Self {
            auto_heal: AutomationMode::Off,
            renew_certs: AutomationMode::Off,
            ..Self::default()
        }
    }

    /// Checks the ranges of the values.
    ///
    /// # Errors
    /// Names the first invalid setting.
    pub fn validate(&self) -> Result<(), Diagnostic> {
        let min = self.min;
        let max = self.upper_limit();
        if !max.covers(min) {
            let message = if min.cores > max.cores {
                format!("min-cores {} is above max-cores {}", min.cores, max.cores)
            } else if min.gpus > max.gpus {
                format!("min-gpus {} is above max-gpus {}", min.gpus, max.gpus)
            } else {
                format!(
                    "min-memory {} is above max-memory {}",
                    min.memory, max.memory
                )
            };
            return Err(Diagnostic::invalid_input(
                message,
                "lower the minimum, or raise the maximum (0 is unlimited)",
            ));
        }

        for (name, value, limit) in [
            ("headroom", self.headroom, 80),
            ("scale-down-utilization", self.scale_down_utilization, 100),
        ] {
            if value > limit {
                return Err(Diagnostic::invalid_input(
                    format!("{name} {value}% is out of range"),
                    format!("use a percentage from 0 to {limit}"),
                ));
            }
        }

        for (name, value) in [
            ("heal-after", self.heal_after),
            ("scale-down-unneeded-time", self.scale_down_unneeded_time),
            (
                "scale-down-delay-after-add",
                self.scale_down_delay_after_add,
            ),
        ] {
            if !(SignedDuration::from_secs(10)..=SignedDuration::from_hours(168)).contains(&value) {
                return Err(Diagnostic::invalid_input(
                    format!("{name} {value:#} is out of range"),
                    "use a duration from 10s to 168h",
                ));
            }
        }

        Ok(())
    }

    /// Returns [`Self::max`] with the largest possible value in place of zero.
    pub fn upper_limit(&self) -> Capacity {
        self.max.or_unlimited()
    }

    /// Returns whether the pool must be observed continuously. A heal proposal does not need that,
    /// because the Node records when it became NotReady.
    pub fn needs_captain(&self) -> bool {
        self.auto_heal == AutomationMode::Auto
            || self.renew_certs == AutomationMode::Auto
            || self.autoscale != AutomationMode::Off
    }

    /// Formats the settings of auto-heal: `auto, after 5m`.
    pub fn describe_heal(&self) -> String {
        match self.auto_heal {
            AutomationMode::Off => self.auto_heal.to_string(),
            mode => format!("{mode}, after {:#}", self.heal_after),
        }
    }

    /// Formats the settings of autoscaling.
    pub fn describe_autoscale(&self) -> String {
        let mut parts = vec![self.autoscale.to_string()];

        if let Some(min) = self.min.format_nonzero() {
            parts.push(format!("min {min}"));
        }
        if let Some(max) = self.max.format_nonzero() {
            parts.push(format!("max {max}"));
        }
        if self.headroom > 0 {
            parts.push(format!("headroom {}%", self.headroom));
        }
        if self.autoscale != AutomationMode::Off {
            parts.push(format!(
                "shrink below {}% for {:#}, cooldown {:#}",
                self.scale_down_utilization,
                self.scale_down_unneeded_time,
                self.scale_down_delay_after_add
            ));
        }

        parts.join(", ")
    }

    /// Formats all settings on one line, for the audit log.
    pub fn summary(&self) -> String {
        format!(
            "auto-heal {}; autoscale {}; renew-certs {}; priority {}",
            self.describe_heal(),
            self.describe_autoscale(),
            self.renew_certs,
            self.priority
        )
    }
}

/// Parses a duration such as `90s`, `1h30m` or `7d`. A day has 24 hours.
pub fn parse_duration(text: &str) -> Result<SignedDuration, Diagnostic> {
    text.parse::<jiff::Span>()
        .and_then(|span| span.to_duration(jiff::SpanRelativeTo::days_are_24_hours()))
        .map_err(|_| {
            Diagnostic::invalid_input(
                format!("invalid duration `{text}`"),
                "use a number and a unit, such as 90s, 5m or 2h",
            )
        })
}
