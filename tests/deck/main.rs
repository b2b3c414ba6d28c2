//! Tests of the dashboard.
#![expect(
    clippy::unwrap_used,
    reason = "a fixture that is wrong should stop every test"
)]

mod back;
mod bytes;
mod confirm;
mod copied;
mod demo;
mod dialog;
mod driver;
mod going;
mod keys;
mod killed;
mod known;
mod late;
mod links;
mod lists;
mod maintenance;
mod narrow;
mod numbers;
mod offer;
mod pictures;
mod plain;
mod problems;
mod pty;
mod question;
mod room7;
mod runs;
mod screens;
mod soak;
mod story;
mod taste;
mod terminal;
mod told;
mod totals;
mod update;
mod visit;
mod wall;
mod ways_out;
