//! Runs the scripts of `assets/steps` against a temporary root directory and fake commands.
//!
//! `harness` runs a script, `fakes` implements the commands that it calls, and `steps` has the tests.
//! `captures` replays recordings of real hardware. See "Step scripts" in `docs/testing.md`.

#![cfg(target_os = "linux")]
#![expect(
    clippy::unwrap_used,
    clippy::print_stderr,
    reason = "a panic fails the test, and the output explains it"
)]

mod captures;
mod fakes;
mod harness;
mod steps;
