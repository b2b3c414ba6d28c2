//! Tests of the CLI, dashboard and wall display.

#![expect(clippy::unwrap_used, reason = "a panic fails the test")]

mod cli;
mod front_ends;
mod status;
mod tui;
mod wall;
