//! The stored state of a fleet: the store, the runs that it records, and the conditions for changing it.
//!
//! The captain (pooldeck's daemon) and its clients communicate only through a store, so both must agree
//! on what its records mean. This crate gets its plans from [`pooldeck_planner`], and leaves their
//! execution on the servers to the captain.
//!
//! # Modules
//!
//! Each module imports only those above it.
//!
//! | Module | Responsibility |
//! |---|---|
//! | [`run`] | The state machine of a run: events, the order of steps, failures and rollback. No I/O. |
//! | [`store`] | Records, cached observations and the captain's lease, in SQLite, etcd or memory. |
//! | [`rules`] | Holds, and the conditions for auto-heal, resuming, power and VM changes. No I/O. |
//!
//! # Main types
//!
//! - [`Store`](store::Store) is the storage interface. Records change through a
//!   [`Commit`](store::Commit), which fails if a record that it has read has changed meanwhile.
//! - [`Snapshot`](store::snapshot::Snapshot) is the decoded content of the store at one revision.
//!   Rules, status and admission are computed from it.
//! - [`Command`](store::command::Command) is what an operator, an API token or automation asks for.
//! - [`Run`](run::Run) is one execution of a plan, rebuilt from its [`Event`](run::Event)s.

pub mod rules;
pub mod run;
pub mod store;
