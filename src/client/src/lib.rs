//! What the CLI, the dashboard and the wall need from a fleet: open the store, read its status,
//! preview an operation, submit a command and follow a run.
//!
//! Clients talk to the captain only through the store, or a copy of it that the HTTP API serves.
//! Nothing here prints or prompts.

pub mod access;
mod api;
mod autostart;
mod backup_key;
mod command;
pub mod declarative;
mod follow;
mod freshness;
mod loan;
mod logs;
mod open;
mod remote_store;
mod stale_facts;
mod usage_totals;

use std::time::Duration;

pub use pooldeck_state::store::{pool_usage::read as pool_usage, usage::read as usage_history};

pub use self::{
    api::{ApiClient, STANDBY_HEADER, VERSION_HEADER},
    autostart::{CaptainLauncher, has_captain, require_observations, write_reader_heartbeat},
    backup_key::create_backup_key,
    command::{plan, preview, preview_within, send, stale_before_preview, submit, withdraw},
    follow::{RunFollower, RunUpdate, read_run, step_output},
    freshness::{await_observations, await_probes},
    loan::suggest_move,
    logs::{LogReader, save_logs, take_logs, write_private},
    open::{OpenStore, StatusReader},
    stale_facts::{MAX_FACTS_AGE, stale_among, stale_for_preview},
    usage_totals::usage_totals,
};

/// How often a waiting client reads the store's version, which takes microseconds.
pub const POLL_INTERVAL: Duration = Duration::from_millis(100);
