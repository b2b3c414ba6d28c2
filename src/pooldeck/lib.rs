//! pooldeck manages on-prem servers as resource pools, each a kubeadm Kubernetes cluster.
//!
//! It is one binary with two roles. The *captain* is the daemon: it observes the servers and
//! changes them over SSH. *Clients*, such as the CLI and the dashboard, show the fleet's state and
//! submit commands. The two roles communicate only through a store, in SQLite or etcd.
//!
//! This crate is the top of the workspace. It assembles the other crates into that binary
//! ([`start`]), and contains the command line ([`cli`]), the HTTP API ([`api`]) and the documents
//! that both return ([`json`]). `docs/architecture.md` defines the terms and explains the design.
//!
//! # Main types
//!
//! | Type | Meaning |
//! |---|---|
//! | [`cli::Cli`] | The parsed command line |
//! | [`cli::CliContext`] | The flags and standard streams of one invocation |
//! | [`cli::CliExit`], [`cli::CliError`] | How a command ended, which determines the exit code |
//! | [`api::ApiServer`] | The HTTP server of `pooldeck captain --listen` |
//! | [`json::PlanJson`], [`json::RunDetailJson`] | A preview and a run, as scripts see them |
//!
//! # The workspace
//!
//! Apart from its tests, each crate depends only on crates that are listed before it.
//!
//! | Crate | Folder | Responsibility |
//! |---|---|---|
//! | [`pooldeck_model`] | `src/model` | Servers, pools, observations, the inventory and errors |
//! | [`pooldeck_planner`] | `src/planner` | Turning a request into a plan, without I/O |
//! | [`pooldeck_state`] | `src/state` | The store, and the state machine of a run |
//! | [`pooldeck_status`] | `src/status` | Health, alerts and the other figures that the front ends show |
//! | [`pooldeck_commands`] | `src/commands` | The command registry, authorization and admission |
//! | `pooldeck_cluster` | `src/cluster` | The drain, the gates and the other steps on the Kubernetes API |
//! | [`pooldeck_external`] | `src/external` | SSH, Kubernetes, BMCs, Proxmox and backup storage |
//! | [`pooldeck_recovery`] | `src/recovery` | State backups, and the rebuild of a lost store |
//! | [`pooldeck_client`] | `src/client` | Previewing, submitting and following a change |
//! | [`pooldeck_captain`] | `src/captain` | The daemon: observers, the run engine and automation |
//! | [`pooldeck_sim`] | `src/sim` | Simulated servers and clusters for the demo and tests |
//! | [`pooldeck_tui`] | `src/tui` | The dashboard and the wall display |
//! | `pooldeck` | `src/pooldeck` | This crate |
//!
//! # From `main` through a resize
//!
//! An operator runs `pooldeck pool resize web --cores 64`:
//!
//! 1. [`start::main`] parses the command line. The resize is defined in the [command registry],
//!    which the CLI shares with the API and the dashboard, so it goes to [`cli::execute`].
//! 2. That function opens the store, reads a [`Snapshot`] and resolves the arguments to a
//!    [`Request`].
//! 3. `cli/operation.rs` asks the captain to probe the servers whose facts are stale, and calls
//!    [`pooldeck_client::plan()`]. [`pooldeck_planner::ops::resize`] selects the servers and builds
//!    the steps of the [`Plan`].
//! 4. The CLI prints the preview. Once the operator confirms, it queues the plan in the store as a
//!    [`CommandKind::Confirm`] and waits for the result.
//! 5. In another process, [`pooldeck_captain::captain()`] finds the command and probes its servers.
//!    [`admit`] plans again, and rejects the command if the new plan is worse than the preview.
//!    Otherwise the captain creates a [`Run`].
//! 6. The captain executes the script of each step over SSH, and journals its start and its
//!    outcome in the store.
//! 7. `cli/follow.rs` prints those events until the run ends. The run continues if the CLI exits.
//!
//! Over HTTP, `POST /v1/plans` and `POST /v1/plans/{plan}/apply` replace steps 1 to 4.
//!
//! [command registry]: pooldeck_commands::registry()
//! [`Snapshot`]: pooldeck_state::store::snapshot::Snapshot
//! [`Request`]: pooldeck_planner::ops::Request
//! [`Plan`]: pooldeck_planner::ops::Plan
//! [`CommandKind::Confirm`]: pooldeck_state::store::command::CommandKind::Confirm
//! [`admit`]: pooldeck_commands::admit()
//! [`Run`]: pooldeck_state::run::Run

pub mod api;
pub mod cli;
pub mod json;
mod logging;
pub mod start;
