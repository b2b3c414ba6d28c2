//! Tests of the dashboard.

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
mod problem_hints;
mod problems;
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

/// Returns a latency budget, multiplied by ten so that the tests pass on a busy machine.
///
/// `tests/long latency` sets `POOLDECK_LATENCY` to enforce the exact budgets.
pub fn latency_limit(millis: u64) -> std::time::Duration {
    let strict = std::env::var_os("POOLDECK_LATENCY").is_some();
    std::time::Duration::from_millis(if strict { millis } else { millis * 10 })
}
