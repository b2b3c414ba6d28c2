//! pooldeck's domain model: servers, pools, what is observed about them, and what follows from that.
//!
//! Every other crate of the workspace builds on these types. The rules that they must agree on live
//! here too, such as whether a server is a spare, whether etcd would keep its quorum, and what is
//! wrong with a node.
//!
//! Only [`inventory`] performs I/O: it reads files and the environment, and runs Ansible. The rest
//! computes on values. Nothing there reads the clock; a function that needs the time takes `now`.
//!
//! # Main types
//!
//! - [`Fleet`] is the desired state: each [`Server`] of the inventory, and each [`Pool`] of the
//!   store. A pool is one kubeadm cluster, and a [`Member`] is a server's place in it.
//! - [`Observed`] is the observed state: a [`ServerStatus`] with the [`Facts`] of each server's last
//!   probe, and a [`ClusterStatus`] from each pool's Kubernetes watches.
//! - [`ServerState`] and [`health::Fault`] are derived from both.
//! - [`Script`] is a script to run on a server, with its variables.
//! - [`Diagnostic`] is the error that operators see, and its [`Hint`] is their next action.
//!
//! # Folders
//!
//! | Module | Contents |
//! |---|---|
//! | [`inventory`] | Reads servers from an Ansible inventory. No other module here imports it. |
//! | [`fleet`] | The fleet, its settings, and which servers are available |
//! | [`pool`] | A pool, its members and its settings |
//! | [`host`] | One server: how to reach it, its hardware, and what its probes report |
//! | [`cluster`] | What Kubernetes and etcd report about a pool |
//! | [`health`] | The faults of pools and nodes, with their causes and remedies |
//! | [`usage`] | The utilization of servers, and its history |
//! | [`addon`] | Software that pooldeck installs into a cluster |
//! | [`auth`] | Actors, API tokens, cluster access and credentials |
//! | [`backup`] | The settings and metadata of etcd backups |
//! | [`script`] | Script invocations, their exit codes and their output |
//! | [`units`], [`text`] | Quantities, durations and formatting |
//!
//! # From the inventory to a fault
//!
//! 1. [`inventory::read`] turns a host of the inventory into a [`Server`], which becomes an entry
//!    of [`Fleet::servers`].
//! 2. The captain, pooldeck's daemon, probes it and records its [`Facts`] in [`Observed::servers`].
//! 3. [`server_state()`] finds it enabled, clean and eligible, and returns [`ServerState::Spare`].
//! 4. The planner selects it, and a run joins it to a cluster. It is now in [`Pool::members`].
//! 5. Later its kubelet stops, and its [`NodeStatus`] is no longer Ready.
//!    [`health::PoolHealth::node_fault`] returns a fault whose remedy is a restart. Alerts show that
//!    fault's hint, and auto-heal proposes or applies the same remedy.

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
    name::{PoolName, RemoteName, ServerName},
    observed::{ClusterStatus, Facts, NodeStatus, Observed, ServerStatus, Usage},
    pool::size::Size,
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
