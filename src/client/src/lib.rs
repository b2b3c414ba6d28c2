//! What the CLI, the dashboard and the wall need from a fleet: open the store, read its status,
//! preview an operation, submit a command and follow a run.
//!
//! Clients talk to the captain only through the store, or a copy of it that the HTTP API serves.
//! Nothing here prints or prompts.
//!
//! The functions block, and wait by polling the store. Call them from an ordinary thread, not from
//! async code.
//!
//! # Main types
//!
//! - [`OpenStore`] is the entry point. It opens the store directly or, with [`OpenStore::remote`],
//!   through an [`ApiClient`]. A remote store is a read-only copy of what the token may see, behind the
//!   same `Store` trait, so most callers need not know which kind they have.
//! - [`StatusReader`] reads the fleet's status repeatedly, decoding only what has changed.
//! - [`CaptainLauncher`] starts a background captain if none holds the lease. That captain exits
//!   when it is idle; [`write_reader_heartbeat`] keeps it running.
//! - [`RunFollower`] returns each event and output line of a run once.
//! - [`declarative::PoolFile`] is the input of `pooldeck apply`. [`declarative::diff()`] turns it into
//!   ordinary requests and settings commands.
//! - [`access::PoolAccess`] issues and revokes kubeconfigs. It uses SSH itself, so that no
//!   credential passes through the store.
//!
//! # Example: resizing a pool
//!
//! 1. [`OpenStore::writable`] opens the store, and [`CaptainLauncher`] starts a captain if needed.
//! 2. [`await_observations`] waits until the captain has probed the servers and contacted the
//!    clusters. [`stale_before_preview`] names what to observe again for this request.
//! 3. [`plan()`] makes the plan: in this process, or on the captain if the store is remote. If there
//!    are too few spares, the error lists the workers that other pools can spare.
//! 4. The caller shows the plan, and the operator confirms it.
//! 5. [`submit`] writes the command and waits for the result. The captain plans again, and rejects
//!    a plan that is worse than the preview. After a timeout the command is withdrawn, so that it
//!    cannot start later.
//! 6. [`RunFollower::poll`] reports the progress. The captain executes the run, so it continues if
//!    the client exits.

pub mod access;
mod api;
mod autostart;
mod backup_key;
mod command;
pub mod declarative;
mod follow;
mod freshness;
mod inventory_edit;
mod logs;
mod open;
mod remote_store;
mod shortage;
mod stale_facts;
mod usage_totals;

use std::time::Duration;

pub use pooldeck_external::ssh::client_command as ssh_command;
pub use pooldeck_state::store::{pool_usage::read as pool_usage, usage::read as usage_history};

pub use self::{
    api::{ApiClient, STANDBY_HEADER, VERSION_HEADER},
    autostart::{CaptainLauncher, has_captain, require_observations, write_reader_heartbeat},
    backup_key::create_backup_key,
    command::{plan, preview, preview_within, send, stale_before_preview, submit, withdraw},
    follow::{RunFollower, RunUpdate, read_run, step_output},
    freshness::{await_observations, await_probes},
    inventory_edit::edit_inventory,
    logs::{LogReader, save_logs, take_logs, write_private},
    open::{OpenStore, StatusReader},
    shortage::suggest_move,
    stale_facts::{
        MAX_FACTS_AGE, MAX_REFRESH_ROUNDS, count_pending_checks, stale_among, stale_for_failure,
        stale_for_preview,
    },
    usage_totals::usage_totals,
};

/// How often a waiting client reads the store's version, which takes microseconds.
pub const POLL_INTERVAL: Duration = Duration::from_millis(100);
