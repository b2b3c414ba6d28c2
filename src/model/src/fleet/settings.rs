//! Settings that apply to the whole fleet.

use std::{fmt, str::FromStr};

use jiff::SignedDuration;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{Diagnostic, pool::automation::parse_duration, units::Interval};

/// Fleet-wide settings, and the output of `fleet show`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct FleetSettings {
    /// Spares that the captain keeps warm for each pool. One spare can count for several pools.
    pub warm_spares: u32,
    /// Spares that autoscaling leaves for healing.
    pub reserve_spares: u32,
    /// Servers that auto-heal may act on per hour in each pool.
    pub max_repairs_per_hour: u32,
    #[serde(rename = "ready_timeout_seconds")]
    #[schemars(with = "u32")]
    pub ready_timeout: ReadyTimeout,
    /// How long a spare is idle before it is powered off, such as `1h`. Absent if spares stay on.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub standby_after: Option<Interval>,
}

impl Default for FleetSettings {
    fn default() -> Self {
        Self {
            warm_spares: 0,
            reserve_spares: 1,
            max_repairs_per_hour: 3,
            ready_timeout: ReadyTimeout(15 * 60),
            standby_after: None,
        }
    }
}

/// How long a step may wait for a node whose pods are still starting: from one minute to one day.
///
/// Parses and displays as `15m`, and is serialized in seconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "i64")]
pub struct ReadyTimeout(u32);

impl ReadyTimeout {
    pub const fn seconds(self) -> u32 {
        self.0
    }
}

impl TryFrom<i64> for ReadyTimeout {
    type Error = Diagnostic;

    fn try_from(seconds: i64) -> Result<Self, Diagnostic> {
        match u32::try_from(seconds) {
            Ok(seconds @ 60..=86_400) => Ok(Self(seconds)),
            _ => Err(Diagnostic::invalid_input(
                "the ready timeout is out of range",
                "use a duration from 1m to 24h",
            )),
        }
    }
}

impl FromStr for ReadyTimeout {
    type Err = Diagnostic;

    fn from_str(text: &str) -> Result<Self, Diagnostic> {
        parse_duration(text)?.as_secs().try_into()
    }
}

impl fmt::Display for ReadyTimeout {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:#}", SignedDuration::from_secs(self.0.into()))
    }
}

/// A change to some of the [`FleetSettings`]. Displays as `warm-spares=2 reserve-spares=1`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, clap::Args)]
#[group(required = true)]
pub struct FleetSettingsUpdate {
    /// Spares to keep warm for each pool; the captain prewarms them without confirmation
    #[arg(long, value_name = "N")]
    pub warm_spares: Option<u32>,
    /// Spares that autoscaling leaves for healing
    #[arg(long, value_name = "N")]
    pub reserve_spares: Option<u32>,
    /// Servers that auto-heal may act on per hour in each pool; with 0 it only proposes
    #[arg(long, value_name = "N")]
    pub max_repairs_per_hour: Option<u32>,
    /// How long to wait for a node whose pods are still starting (initially 15m)
    #[arg(long, value_name = "DURATION")]
    pub ready_timeout: Option<ReadyTimeout>,
    /// Power off spares that have been idle for this long, and wake them when needed; 0s keeps them on
    #[arg(long, value_name = "DURATION")]
    pub standby_after: Option<Interval>,
}

impl FleetSettingsUpdate {
    /// Returns `old` with the given fields applied. A `standby_after` of zero turns standby off.
    pub fn applied_to(self, old: FleetSettings) -> FleetSettings {
        FleetSettings {
            warm_spares: self.warm_spares.unwrap_or(old.warm_spares),
            reserve_spares: self.reserve_spares.unwrap_or(old.reserve_spares),
            max_repairs_per_hour: self
                .max_repairs_per_hour
                .unwrap_or(old.max_repairs_per_hour),
            ready_timeout: self.ready_timeout.unwrap_or(old.ready_timeout),
            standby_after: self
                .standby_after
                .or(old.standby_after)
                .filter(|after| !after.0.is_zero()),
        }
    }
}

impl fmt::Display for FleetSettingsUpdate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut changes = Vec::new();
        if let Some(count) = self.warm_spares {
            changes.push(format!("warm-spares={count}"));
        }
        if let Some(count) = self.reserve_spares {
            changes.push(format!("reserve-spares={count}"));
        }
        if let Some(count) = self.max_repairs_per_hour {
            changes.push(format!("max-repairs-per-hour={count}"));
        }
        if let Some(timeout) = self.ready_timeout {
            changes.push(format!("ready-timeout={timeout}"));
        }
        if let Some(Interval(after)) = self.standby_after {
            changes.push(format!("standby-after={after:#}"));
        }

        f.write_str(&changes.join(" "))
    }
}
