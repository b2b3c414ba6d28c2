//! Tests of the dashboard. Only `process` uses a terminal.

mod actions;
mod capacity;
mod copied_command;
pub mod driver;
mod emergency_stop;
pub mod fixture;
mod fleet_map;
mod logs;
mod memory_leak;
mod navigation;
mod onboarding;
mod picker;
mod pool_usage;
mod process;
#[path = "../../support/pty.rs"]
pub mod pty;
mod random_keys;
mod remedies;
mod review;
mod runs;
mod screens;
mod search;
mod sizes;
mod stale_data;
mod user_config;
mod what_if;
pub mod widths;
