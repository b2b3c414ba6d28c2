//! Domain types: the desired state ([`Fleet`]), the observed state ([`Observed`]) and their parts.
//!
//! This module performs no I/O and never reads the clock.

// First, so that its macros are in scope everywhere.
#[macro_use]
pub mod hint;

pub mod addon;
pub mod auth;
pub mod backup;
pub mod cluster;
pub mod error;
pub mod fleet;
pub mod health;
pub mod host;
pub mod id;
pub mod inventory;
pub mod name;
pub mod observed;
pub mod pool;
pub mod script;
pub mod text;
pub mod units;
pub mod usage;

pub use self::{
    auth::actor::{Actor, Housekeeping},
    backup::{
        BackupStatus,
        archive::{ArchiveSummary, ArchivedPool},
        backup_settings::{
            BackupFailure, BackupLocation, BackupSettings, BackupTarget, Recipient,
            RejectedRestoreTest, ScheduleStatus, StoredBackup,
        },
    },
    error::{Diagnostic, ErrorKind},
    fleet::{
        Fleet,
        note::{Maintenance, Note},
        quarantine::Quarantine,
        server_state::{PendingCleanup, ServerState, server_state, state_if_enabled},
        settings::{FleetSettings, FleetSettingsUpdate, ReadyTimeout},
    },
    hint::{Hint, SuggestedCommand},
    host::{
        claim::Claim,
        connect::{ConnectError, ConnectErrorKind, SudoBlock},
        preflight::{MIN_DISK, PreflightFinding, PreflightReport},
        server::{ExpectedHardware, FileLocation, Server, SshAccess},
        source_report::SourceReport,
        ssh_option::SshOption,
        sudo_password::SudoPassword,
    },
    id::{BootId, Epoch, FleetId, FleetLabel, MachineId, PlanId, RunId},
    name::{PoolName, ServerName},
    observed::{ClusterStatus, Facts, NodeStatus, Observed, ServerStatus, Usage},
    pool::{
        CONTROL_PLANE_RESERVE, Member, Pool, Role,
        automation::{Automation, AutomationMode, AutomationSettings},
        cni::{Cni, FlannelRelease, STARTUP_TAINT},
        endpoint::{Endpoint, HostPort},
        pool_update::PoolUpdate,
        repos::Repos,
    },
    script::{Script, ScriptVerb},
    units::capacity::{Bytes, Capacity, SizeChange},
};
