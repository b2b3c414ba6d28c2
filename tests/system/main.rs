//! Tests that need OpenSSH, tmux, Alertmanager, aiosmtpd, etcd or root.
//! Run with `cargo test --test system --features etcd`.

#![expect(clippy::unwrap_used, reason = "a panic fails the test")]

mod api_session;
mod cleanup_script;
#[cfg(feature = "etcd")]
mod etcd;
mod hostile_node;
mod k8s_watch;
mod notifications;
#[path = "../cli/pty.rs"]
#[expect(dead_code, reason = "shared with the UI tests")]
mod pty;
mod ssh;
mod store_disk_full;
mod stress;
mod tmux;
