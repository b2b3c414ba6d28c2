//! Defines every command that changes a fleet, and decides whether one is admitted.
//!
//! A command's arguments are one struct, listed in the [`registry`]. Its flags, its API body and its
//! dashboard form are all derived from that struct. The arguments resolve to an [`Intent`], which a
//! client previews and submits, and which [`admit()`] turns into [`Work`].
//!
//! # The path of a change
//!
//! For `pooldeck pool resize web --cores +16`:
//!
//! 1. The client parses the arguments with the command's [`Spec`], and resolves them to an [`Intent`],
//!    here the request for a run. It previews the plan.
//! 2. The operator confirms, and [`execute`] queues the command in the store.
//! 3. The captain calls [`admit()`], which checks the authorization and the [holds], plans again, and
//!    rejects a plan that is worse than the preview. The captain stores the admitted plan in a [`RunRecord`].
//! 4. The captain executes the steps that [`Run::ready`] returns, and commits their events, until
//!    [`Run::final_outcome`] returns an outcome.
//! 5. The client's snapshot replays the same events, and [`pooldeck_status`] derives the progress from it.
//!
//! Some commands that only change records, such as the emergency stop, need no captain:
//! [`execute`] admits and commits them in the client.
//!
//! [holds]: pooldeck_state::rules::hold
//! [`RunRecord`]: pooldeck_state::run::RunRecord
//! [`Run::ready`]: pooldeck_state::run::Run::ready
//! [`Run::final_outcome`]: pooldeck_state::run::Run::final_outcome

mod admit;
mod arguments;
mod authorize;
mod fleet_power;
mod groups;
mod names;
mod prepare;
mod records;
mod registry;
pub mod reserved_fields;
mod runs;
mod schedule;
mod spec;
mod tokens;
mod visibility;

use std::fmt;

use jiff::{Timestamp, tz::TimeZone};
use pooldeck_model::{Diagnostic, Pool, PoolName};
use pooldeck_planner::ops::Request;
use pooldeck_state::store::{command::CommandKind, snapshot::Snapshot};

pub use self::{
    admit::{admit, admit_next, execute, permit, preview},
    authorize::Authorizer,
    groups::{TaskGroup, command_groups, flag_groups, heading_of},
    names::Names,
    prepare::{Preview, Work},
    registry::{find, registry},
    runs::require_no_regression,
    spec::{Field, FieldKind, Impact, InvalidField, Needs, SharedFlag, Spec, Values},
    visibility::Visibility,
};

/// How many servers or pools a line of a preview names.
const LISTED_NAMES: usize = 8;

/// The parsed arguments of a command.
pub trait Arguments: fmt::Debug {
    /// Completes the arguments from the fleet's state, such as with the pool of a named server.
    ///
    /// # Errors
    /// If an object does not exist, or the arguments do not apply to it.
    fn resolve(&self, state: &State<'_>) -> Result<Intent, Diagnostic>;
}

/// The snapshot, time and time zone for [`Arguments::resolve`].
pub struct State<'a> {
    pub snapshot: &'a Snapshot,
    pub now: Timestamp,
    /// The zone of times such as `18:30`.
    pub zone: &'a TimeZone,
}

/// What a command asks for.
#[derive(Debug, Clone, PartialEq, Eq)]
#[expect(clippy::large_enum_variant, reason = "few exist at a time")]
pub enum Intent {
    /// A run. The client plans it and submits the plan as [`CommandKind::Confirm`].
    Run(Request),
    Command(CommandKind),
}

fn find_pool<'a>(snapshot: &'a Snapshot, name: &PoolName) -> Result<&'a Pool, Diagnostic> {
    let pool = snapshot.fleet.pools.get(name);
    pool.ok_or_else(|| Diagnostic::not_found("pool", name))
}
