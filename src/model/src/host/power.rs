//! Baseboard management controllers (BMCs): settings, readings and the rules for using them.

use std::path::PathBuf;

use jiff::{SignedDuration, Timestamp};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{
    bmc_health::BmcHealth,
    hardware_id::{HardwareId, Ownership},
    preflight::PreflightFinding,
};
use crate::{
    Diagnostic, ErrorKind, Fleet, Observed, Pool, ServerName, auth::credentials::Credentials,
};

/// How long a server may take from power-on until SSH works. Memory tests make some take this long.
pub const BOOT_TIME: SignedDuration = SignedDuration::from_mins(10);

/// An older reading says nothing about whether a server runs now.
const MAX_READING_AGE: SignedDuration = SignedDuration::from_secs(30);

/// `pooldeck_bmc`. Serializes to the inventory's format.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Bmc {
    /// `https://HOST[:PORT][/PATH OF THE SYSTEM]` for Redfish, or `ipmi://HOST[:PORT]`.
    pub address: String,
    #[serde(flatten)]
    pub credentials: Credentials,
    /// Redfish: trust these certificates instead of the system's.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ca_file: Option<PathBuf>,
    /// Redfish: skip TLS verification, and allow `http://`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub insecure: bool,
    /// IPMI: the RMCP+ cipher suite. By default ipmitool chooses.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cipher_suite: Option<u8>,
    /// Identify the machine only by its serial number.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub ignore_uuid: bool,
}

/// A request to a BMC.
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
pub enum PowerAction {
    /// Turn the power on
    On,
    /// Cut the power, without a shutdown
    Off,
    /// Cut the power, then turn it on
    Cycle,
    /// Read the power state
    Status,
}

impl PowerAction {
    /// Returns the states to reach, in order. A cycle has two, because a BMC's own reset command
    /// cannot be verified by reading the state back.
    pub const fn states(self) -> &'static [PowerState] {
        match self {
            Self::On => &[PowerState::On],
            Self::Off => &[PowerState::Off],
            Self::Cycle => &[PowerState::Off, PowerState::On],
            Self::Status => &[],
        }
    }

    pub const fn cuts_power(self) -> bool {
        matches!(self, Self::Off | Self::Cycle)
    }
}

/// The power state that a BMC reports.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema, strum::Display)]
#[serde(rename_all = "kebab-case")]
#[strum(serialize_all = "kebab-case")]
pub enum PowerState {
    On,
    Off,
    /// In transition, or not reported.
    Unknown,
}

/// Records that a run has powered a server off on purpose. Such a server raises no alerts and is not healed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct PoweredOff {
    pub reason: OffReason,
    /// When the step ended or, while it is running, when it started.
    pub since: Timestamp,
}

/// Why a server is off on purpose.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum OffReason {
    /// It stays off until an operator starts it.
    Shutdown,
    /// It is a spare that any run can wake through its BMC.
    Standby,
}

/// The state into which a shutdown or a start brings its servers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum PowerGoal {
    Off(OffReason),
    On,
}

impl Fleet {
    /// Returns whether a shutdown has powered off any member of the pool, and no start has ended that.
    pub fn is_shut_down(&self, pool: &Pool) -> bool {
        self.shut_down_since(pool).is_some()
    }

    /// Returns when the last member of a pool that is shut down was powered off.
    pub fn shut_down_since(&self, pool: &Pool) -> Option<Timestamp> {
        self.powered_off
            .iter()
            .filter(|(name, off)| {
                off.reason == OffReason::Shutdown && pool.members.contains_key(*name)
            })
            .map(|(_, off)| off.since)
            .max()
    }

    pub fn is_in_standby(&self, server: &ServerName) -> bool {
        let off = self.powered_off.get(server);
        off.is_some_and(|off| off.reason == OffReason::Standby)
    }
}

/// Checks that the server's BMC has answered, and is verified to be its own.
///
/// # Errors
/// The reason why pooldeck could not rely on it to power the server on.
pub fn require_verified_bmc(
    fleet: &Fleet,
    observed: &Observed,
    server: &ServerName,
) -> Result<(), &'static str> {
    if fleet
        .servers
        .get(server)
        .is_none_or(|listed| listed.bmc.is_none())
    {
        return Err("it has no BMC");
    }

    match BmcStatus::of(fleet, observed, server).map(|status| &status.reading) {
        Some(Ok(reading)) if reading.ownership == Ownership::Verified => Ok(()),
        Some(Ok(_)) => Err("its BMC is not verified"),
        Some(Err(_)) => Err("its BMC cannot be read"),
        None => Err("its BMC has not been read yet"),
    }
}

/// A BMC's response.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BmcReading {
    pub power: PowerState,
    pub ownership: Ownership,
}

/// The latest attempt to read a BMC.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BmcStatus {
    pub address: String,
    pub at: Timestamp,
    pub reading: Result<BmcReading, Diagnostic>,
    /// Number of consecutive failed attempts.
    pub failures: u32,
    /// The identity in the last successful reading.
    #[serde(default)]
    pub hardware: HardwareId,
    /// The health in the last successful reading. `None` if the BMC reported none, or belongs to
    /// another machine. After a failed attempt, only a fault is kept.
    #[serde(default)]
    pub health: Option<BmcHealth>,
}

impl BmcStatus {
    /// Returns the status of the BMC that the inventory currently names for `server`.
    pub fn of<'a>(fleet: &Fleet, observed: &'a Observed, server: &ServerName) -> Option<&'a Self> {
        let status = observed.bmcs.get(server)?;
        let bmc = fleet.servers.get(server)?.bmc.as_ref()?;
        (status.address == bmc.address).then_some(status)
    }

    /// Returns the warning for a hardware fault that the BMC reports.
    pub fn finding(&self) -> Option<PreflightFinding> {
        self.health.as_ref()?.finding()
    }

    /// Returns the reading if the BMC may be used for `action`.
    ///
    /// An unverified BMC may turn the power on, since a server must run before it can be verified.
    pub fn permit(
        &self,
        server: &ServerName,
        action: PowerAction,
    ) -> Result<&BmcReading, Diagnostic> {
        let reading = self.reading.as_ref().map_err(Clone::clone)?;
        let address = &self.address;

        match &reading.ownership {
            Ownership::Mismatch(owner) => {
                let owner = owner.as_ref().map_or("another machine", ServerName::as_str);
                let message = format!("BMC {address} belongs to {owner}, not to {server}");
                Err(Diagnostic::new(ErrorKind::Conflict, message)
                    .with_hint("correct `pooldeck_bmc` in the inventory"))
            }
            Ownership::Unverified if action.cuts_power() => {
                let message = format!("cannot verify that BMC {address} belongs to {server}");
                let hint = "the BMC and a probe as root must report the same unique system UUID or serial number";
                Err(Diagnostic::new(ErrorKind::FailedPrecondition, message).with_hint(hint))
            }
            _ => Ok(reading),
        }
    }
}

/// Whether a server is known to have stopped running.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Fencing {
    Off,
    On,
    /// Why its power state is not known.
    Unavailable(String),
}

/// Determines whether a server has stopped running. This needs a reading, at most 30 seconds old,
/// from a BMC that is verified to be its own.
pub fn fencing(fleet: &Fleet, observed: &Observed, server: &ServerName, now: Timestamp) -> Fencing {
    let unavailable = |reason: &str| Fencing::Unavailable(reason.to_owned());
    if fleet
        .servers
        .get(server)
        .is_none_or(|listed| listed.bmc.is_none())
    {
        return unavailable("no BMC is configured");
    }
    let Some(status) = BmcStatus::of(fleet, observed, server) else {
        return unavailable("the BMC has not been read yet");
    };

    let reading = match &status.reading {
        Ok(reading) => reading,
        Err(error) if error.kind == ErrorKind::PermissionDenied => {
            return unavailable("the BMC denies access");
        }
        Err(_) => return unavailable("the BMC is unreachable"),
    };

    // The power state means nothing unless it is this machine's, and current.
    match reading.ownership {
        Ownership::Mismatch(_) => return unavailable("the BMC belongs to another machine"),
        Ownership::Unverified => return unavailable("the BMC is not verified"),
        Ownership::Verified => (),
    }
    let age = now.duration_since(status.at);
    if age.is_negative() || age > MAX_READING_AGE {
        return unavailable("the BMC has not been read recently");
    }

    // SSH must agree: a server that has answered since the reading may have been powered on again.
    let is_offline = observed.servers.get(server).is_some_and(|ssh| {
        ssh.last_seen <= Some(status.at)
            && ssh
                .error
                .as_ref()
                .is_some_and(|error| error.kind.is_offline())
    });
    match reading.power {
        PowerState::On => Fencing::On,
        PowerState::Off if is_offline => Fencing::Off,
        PowerState::Off => unavailable("the BMC reports off, but SSH still responds"),
        PowerState::Unknown => unavailable("the power state is unknown"),
    }
}
