//! Scripted simulator scenarios, one module per feature.

mod blocked_drain;
mod cleanup;
mod commands;
pub mod control_planes;
mod controller;
mod doctor;
mod fencing;
mod interference;
mod lifecycle;
mod lost_workers;
pub mod maintenance;
mod manual;
mod network;
mod notifications;
mod partition;
mod power;
mod preflight;
mod reboot;
mod recovery;
mod simulator;
mod sources;
mod ssh_agent;
mod state_backup;
mod store_full;
mod two_stores;
mod unreachable;
mod usage;
