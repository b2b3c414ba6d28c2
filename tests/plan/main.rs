//! Planner tests.

#![expect(
    clippy::unwrap_used,
    reason = "fixture helpers panic on invalid test data"
)]

mod change;
mod compare;
mod create;
mod laws;
mod linter;
mod maintain;
mod pods;
mod preview;
mod room;
mod scripts;
mod stored;
