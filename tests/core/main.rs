//! Tests of the inventory, planner, run state machine and store.

#![expect(clippy::unwrap_used, reason = "a panic fails the test")]

mod backup_archive;
mod collect_logs_script;
mod declarative;
mod drain_script;
mod drill_scripts;
mod fuzz_corpus;
mod hardware_probe;
mod inventory;
mod kubeadm_script;
mod plan;
mod pool_usage;
mod recovery_scripts;
mod run;
mod scheduler;
mod startup_scripts;
mod store;
mod tidy;
