//! The stored state of a fleet, and what is derived from it.
//!
//! The captain (pooldeck's daemon) and its clients communicate only through a store. This crate
//! holds that store and the logic that both sides must agree on: whether a command is allowed, what
//! a run does next, and how healthy the fleet is. It gets its plans from [`pooldeck_planner`], and
//! leaves their execution on the servers to the captain.
//!
//! # Modules
//!
//! Each module imports only those above it.
//!
//! | Module | Responsibility |
//! |---|---|
//! | [`run`] | The state machine of a run: events, scheduling, failures and rollback. No I/O. |
//! | [`store`] | Records, cached observations and the captain's lease, in SQLite, etcd or memory. |
//! | [`rules`] | Holds, and the conditions for auto-heal, resuming, power and VM changes. No I/O. |
//! | [`status`] | Health, alerts and table rows for the user interfaces. |
//! | [`commands`] | The command registry, authorization, previews and admission. |
//!
//! # Main types
//!
//! - [`Store`](store::Store) is the storage interface. Records change through a
//!   [`Commit`](store::Commit), which fails if a record that it has read has changed meanwhile.
//! - [`Snapshot`](store::snapshot::Snapshot) is the decoded content of the store at one revision.
//!   Rules, status and admission are computed from it.
//! - [`Command`](store::command::Command) is what an operator, an API token or automation asks for.
//! - [`Run`](run::Run) is one execution of a plan, rebuilt from its [`Event`](run::Event)s.
//! - [`FleetStatus`](status::FleetStatus) is a snapshot as it is presented to operators.
//!
//! # The path of a change
//!
//! For `pooldeck pool resize web --cores +16`:
//!
//! 1. The client parses the arguments with the command's [`Spec`](commands::Spec), and resolves them
//!    to an [`Intent`](commands::Intent), here the request for a run. It previews the plan.
//! 2. The operator confirms, and [`commands::execute`] queues the command in the store.
//! 3. The captain calls [`commands::admit()`], which checks the authorization and the
//!    [holds](rules::hold), plans again, and rejects a plan that is worse than the preview. The
//!    captain stores the admitted plan in a [`RunRecord`](run::RunRecord).
//! 4. The captain executes the steps that [`Run::ready`](run::Run::ready) returns, and commits their
//!    events, until [`Run::final_outcome`](run::Run::final_outcome) returns an outcome.
//! 5. The client's snapshot replays the same events, and [`status`] derives the progress from it.
//!
//! Some commands that only change records, such as the emergency stop, need no captain:
//! [`commands::execute`] admits and commits them in the client.

pub mod commands;
pub mod rules;
pub mod run;
pub mod status;
pub mod store;
