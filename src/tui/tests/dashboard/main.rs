//! Tests of the dashboard and the wall, without a terminal. `tests/cli` has those that need one.

#![expect(clippy::unwrap_used, reason = "a panic fails the test")]

mod actions;
mod capacity;
mod driver;
mod emergency_stop;
mod fleet_map;
mod logs;
mod memory_leak;
mod navigation;
mod onboarding;
mod picker;
mod pool_usage;
mod random_keys;
mod remedies;
mod resources;
mod review;
mod runs;
mod screens;
mod search;
mod stale_data;
mod user_config;
mod wall;
mod what_if;
mod widths;
