//! The conditions that hold back each kind of work. The table is in `docs/protocol.md`.

use pooldeck_model::{Diagnostic, ErrorKind, hint, suggest};
use pooldeck_planner::ops::Request;

use crate::{
    run::Run,
    store::{
        FREE_TO_START, LEASE_TTL, StoreError, heartbeat::SuspectedPartition, record::EmergencyStop,
        snapshot::Snapshot,
    },
};

/// The warning for work that an invalid inventory does not hold back.
pub const USES_LAST_INVENTORY: &str = "the inventory is invalid, so its last valid version is used";

/// A fleet-wide condition under which some work does not start. Work in progress finishes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, strum::EnumIter)]
pub enum Hold {
    /// Any emergency stop.
    Stop,
    /// An emergency stop with `--all`.
    StopAll,
    InvalidInventory,
    Partition,
    LowDisk,
}

/// A kind of work, which determines its holds and limits.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, strum::Display, strum::EnumIter)]
#[strum(serialize_all = "kebab-case")]
pub enum JobKind {
    NewRun,
    /// A step of an operator's run, or of any rollback.
    RunStep,
    AutomaticRunStep,
    /// Accepting a shutdown or a start.
    NewPowerRun,
    /// A step of an operator's shutdown or start.
    PowerRunStep,
    /// Accepting the creation or deletion of a VM.
    VmChange,
    /// A step of an operator's VM, or of any deletion.
    VmStep,
    AutomaticVmStep,
    PowerChange,
    /// Issuing a kubeconfig to an API token.
    TokenKubeconfig,
    GrantRevocation,
    ScheduledBackup,
    CertificateApproval,
    PackageCheck,
    SourceCheck,
    BackupInspection,
    LogCollection,
    StateBackup,
    ManualUpload,
    BackupListing,
    DownloadCheck,
    BmcQuery,
    ProxmoxQuery,
}

impl JobKind {
    /// Returns the conditions under which this work does not start.
    const fn holds(self) -> &'static [Hold] {
        use Hold::{InvalidInventory, LowDisk, Partition, Stop, StopAll};

        match self {
            Self::NewRun | Self::VmChange => &[Stop, InvalidInventory, Partition, LowDisk],
            Self::AutomaticRunStep | Self::AutomaticVmStep => &[Stop, Partition, LowDisk],
            Self::RunStep | Self::VmStep | Self::ScheduledBackup | Self::CertificateApproval => {
                &[StopAll, Partition, LowDisk]
            }
            // A power outage looks like a partition, and powering servers on is how it ends.
            Self::PowerChange => &[Stop, InvalidInventory],
            // A UPS cannot wait for someone to correct the inventory, and a dynamic inventory may have
            // lost power too. A shutdown and a start therefore use the last valid one.
            Self::NewPowerRun | Self::TokenKubeconfig => &[Stop],
            Self::PowerRunStep => &[StopAll],
            Self::PackageCheck => &[StopAll, Partition],
            Self::BackupInspection | Self::LogCollection => &[LowDisk],
            // A revocation is part of an emergency. The next two record the fleet's state, including a
            // stop. The others only read.
            Self::GrantRevocation
            | Self::StateBackup
            | Self::ManualUpload
            | Self::BackupListing
            | Self::DownloadCheck
            | Self::SourceCheck
            | Self::BmcQuery
            | Self::ProxmoxQuery => &[],
        }
    }

    /// Returns the kind of work that accepting `request` is.
    pub const fn of_request(request: &Request) -> Self {
        if request.switches_power() {
            Self::NewPowerRun
        } else {
            Self::NewRun
        }
    }

    /// Returns the kind of the run's next step.
    pub fn of_step(run: &Run) -> Self {
        if run.record.by.is_automatic() && run.rollback.is_none() {
            Self::AutomaticRunStep
        } else if run.plan().policy.power.is_some() {
            Self::PowerRunStep
        } else {
            Self::RunStep
        }
    }
}

impl Hold {
    /// Returns a phrase that follows "because".
    pub const fn reason(self) -> &'static str {
        match self {
            Self::Stop | Self::StopAll => "an emergency stop is set",
            Self::InvalidInventory => "the inventory is invalid",
            Self::Partition => "a network partition is suspected",
            Self::LowDisk => "the store's disk is nearly full",
        }
    }
}

/// The inputs that determine which holds apply.
#[derive(Clone, Copy)]
pub struct Conditions<'a> {
    pub snapshot: &'a Snapshot,
    pub partition: Option<&'a SuspectedPartition>,
    /// Free space of the store, if it is known.
    pub free_bytes: Option<u64>,
}

impl<'a> Conditions<'a> {
    /// Returns the conditions that a client can check. The captain also checks its network and disk.
    pub const fn of(snapshot: &'a Snapshot) -> Self {
        Self {
            snapshot,
            partition: None,
            free_bytes: None,
        }
    }

    /// Returns the first hold that applies to `kind`.
    pub fn hold(&self, kind: JobKind) -> Option<Hold> {
        let mut holds = kind.holds().iter().copied();
        holds.find(|hold| self.error(*hold).is_some())
    }

    /// Fails with the cause and remedy of the first hold that applies to `kind`.
    pub fn gate(&self, kind: JobKind) -> Result<(), Diagnostic> {
        for hold in kind.holds() {
            if let Some(error) = self.error(*hold) {
                return Err(error);
            }
        }
        Ok(())
    }

    /// Returns the error for `hold`, or `None` if it is not in effect.
    pub fn error(&self, hold: Hold) -> Option<Diagnostic> {
        match hold {
            Hold::Stop | Hold::StopAll => {
                let stop = self.snapshot.stop.as_ref()?;
                if hold == Hold::StopAll && !stop.all {
                    return None;
                }

                let message = format!("changes were stopped by {}", stop.by);
                let error = Diagnostic::new(ErrorKind::FailedPrecondition, message);
                Some(error.with_hint(hint!(
                    "an administrator can allow them again with {}",
                    suggest!("resume")
                )))
            }
            Hold::InvalidInventory => self.snapshot.inventory.blocking_error(),
            Hold::Partition => self.partition.map(|partition| {
                let message = "cannot make changes during a suspected network partition";
                Diagnostic::new(ErrorKind::Unavailable, message)
                    .with_cause(&partition.reason)
                    .with_hint("retry when connectivity is restored")
            }),
            Hold::LowDisk => {
                let free = self.free_bytes?;
                if free >= FREE_TO_START {
                    return None;
                }

                let error = StoreError::Full {
                    location: self.snapshot.location.clone(),
                    free_mb: free / 1_000_000,
                };
                Some(error.into())
            }
        }
    }
}

impl Snapshot {
    /// Fails if the inventory is invalid and that holds `request` back. Otherwise returns the warning
    /// for a preview that uses the last valid inventory, if it does.
    pub fn check_inventory(&self, request: &Request) -> Result<Option<&'static str>, Diagnostic> {
        let Some(error) = self.inventory.blocking_error() else {
            return Ok(None);
        };

        let holds = JobKind::of_request(request).holds();
        if holds.contains(&Hold::InvalidInventory) || self.inventory.loaded_at.is_none() {
            return Err(error);
        }
        Ok(Some(USES_LAST_INVENTORY))
    }

    /// Returns the emergency stop if it halts this run.
    pub fn stop_of(&self, run: &Run) -> Option<&EmergencyStop> {
        let stop = self.stop.as_ref()?;
        // Of the holds on steps, a snapshot alone can show only the emergency stop.
        let is_held = Conditions::of(self).hold(JobKind::of_step(run)).is_some();
        is_held.then_some(stop)
    }

    /// Returns a status phrase for a run that is no longer followed, such as `continues in the background`.
    pub fn detached_status(&self, run: &Run) -> &'static str {
        let has_captain = self
            .lease
            .as_ref()
            .is_some_and(|lease| lease.age <= LEASE_TTL);
        if self.stop_of(run).is_some() {
            "is halted until `pooldeck resume`"
        } else if !has_captain {
            "is halted until a captain starts"
        } else if run.is_stuck() {
            "needs operator action"
        } else {
            "continues in the background"
        }
    }
}
