//! Runs the real steps against a fake API server, whose objects each test sets by hand.

#![expect(clippy::unwrap_used, reason = "a panic fails the test")]

mod drain;
mod gate;
mod harness;
mod hostile_objects;
mod node;
mod previous_release;
mod replace_first;
mod replacements;
mod smoke_test;
mod stability;
mod startup;
mod stopped_pods;
