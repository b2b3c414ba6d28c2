//! The hardware health that a BMC reports. It covers parts that the operating system cannot see,
//! such as power supplies and the drives behind a RAID controller.

use std::{collections::BTreeSet, fmt};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::preflight::PreflightFinding;

/// The values of Redfish's `Status.Health` (DMTF DSP0268), from best to worst.
#[derive(
    Debug,
    Clone,
    Copy,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    Serialize,
    Deserialize,
    JsonSchema,
    strum::Display,
)]
#[serde(rename_all = "kebab-case")]
#[strum(serialize_all = "kebab-case")]
pub enum BmcSeverity {
    Ok,
    Warning,
    Critical,
}

/// A part of a server whose health a BMC reports separately.
#[derive(
    Debug,
    Clone,
    Copy,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    Serialize,
    Deserialize,
    JsonSchema,
    strum::IntoStaticStr,
)]
#[serde(rename_all = "kebab-case")]
#[strum(serialize_all = "kebab-case")]
pub enum Subsystem {
    Storage,
    #[strum(serialize = "power supply")]
    PowerSupply,
    Fans,
    Temperature,
    Voltage,
    Memory,
    Processors,
    Battery,
    Network,
    #[strum(serialize = "chassis intrusion")]
    ChassisIntrusion,
    #[strum(serialize = "event log")]
    EventLog,
}

impl Subsystem {
    /// Returns whether working servers also report a fault here, as for a port without a cable.
    const fn is_advisory(self) -> bool {
        matches!(
            self,
            Self::Network | Self::ChassisIntrusion | Self::EventLog
        )
    }
}

/// A server's hardware health, according to its BMC.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct BmcHealth {
    pub severity: BmcSeverity,
    /// The subsystems with a fault. Empty if the BMC names none.
    pub subsystems: BTreeSet<Subsystem>,
}

impl BmcHealth {
    /// Combines the BMC's overall verdict with the states of its subsystems.
    ///
    /// Returns `None` without a verdict or a fault, because a few healthy subsystems do not show that
    /// the server is healthy.
    pub fn new(
        overall: Option<BmcSeverity>,
        states: impl IntoIterator<Item = (Subsystem, BmcSeverity)>,
    ) -> Option<Self> {
        let mut severity = overall;
        let mut subsystems = BTreeSet::new();
        for (subsystem, state) in states {
            if state == BmcSeverity::Ok {
                continue;
            }
            subsystems.insert(subsystem);
            // Some firmware leaves a subsystem out of its overall verdict.
            if !subsystem.is_advisory() {
                severity = severity.max(Some(state));
            }
        }

        // iLO counts a port without a cable as a warning of the whole server.
        let mut severity = severity?;
        if severity == BmcSeverity::Warning && subsystems.iter().eq([&Subsystem::Network]) {
            severity = BmcSeverity::Ok;
        }

        if severity == BmcSeverity::Ok {
            subsystems.clear();
        }
        Some(Self {
            severity,
            subsystems,
        })
    }

    /// Returns the finding for a fault. It is always a warning, because a BMC also reports an opened
    /// chassis or a full event log as critical.
    pub fn finding(&self) -> Option<PreflightFinding> {
        if self.severity == BmcSeverity::Ok {
            return None;
        }
        Some(PreflightFinding::warning(
            "bmc-health",
            &format!("BMC health is {self}"),
            "find the failed part in the BMC's web interface or its event log",
        ))
    }
}

/// Formats as `ok` or `critical (storage, power supply)`.
impl fmt::Display for BmcHealth {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let names: Vec<&str> = self.subsystems.iter().map(Into::into).collect();
        if names.is_empty() {
            return write!(f, "{}", self.severity);
        }
        write!(f, "{} ({})", self.severity, names.join(", "))
    }
}
