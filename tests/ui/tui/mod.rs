//! Tests of the dashboard.

mod alert_hints;
mod alerts;
mod bandwidth;
mod concurrent_operators;
mod confirm;
mod copied_command;
mod demo;
mod driver;
mod external_tool;
mod feedback;
pub mod fixture;
mod killed;
mod labels;
mod late_plans;
mod lists;
mod maintenance;
mod navigation;
pub mod numbers;
mod onboarding;
mod prompt;
#[path = "../../support/pty.rs"]
pub mod pty;
mod random_keys;
mod resilience;
mod resize_dialog;
mod runs;
pub mod screens;
pub mod screenshots;
mod slow_link;
mod soak;
mod stale_data;
mod terminal;
mod totals;
mod undo;
mod update;
mod user_config;
