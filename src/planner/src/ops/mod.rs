//! Operations: each module turns one kind of request into a plan.
//!
//! An operation validates its request, builds the steps, sets the failure policy and writes the
//! preview. [`plan()`] then applies the checks that all operations share.
//!
//! Steps form a graph. A function that adds steps usually takes `needs`, the steps that must be
//! verified first, and returns the dependencies for whatever follows.
//!
//! To add an operation, write a module whose argument struct implements `Operation`, list it in
//! `operations!` below, and add it to `src/commands/src/registry.rs`.

pub mod addon;
pub mod adopt;
pub mod backup;
pub mod clean;
pub mod create;
pub mod destroy;
pub mod drill;
pub mod maintain;
pub mod move_server;
pub mod prewarm;
pub mod reboot;
pub mod reconfigure;
mod rejoin;
pub mod renew_certs;
pub mod repair;
pub mod repair_pool;
pub mod replace;
pub mod resize;
pub mod resize_control_planes;
pub mod restart;
pub mod restore;
pub mod rotate_encryption_key;
mod run_kind;
pub mod set_endpoint;
pub mod set_scheduling;
pub mod set_sources;
pub mod shutdown;
mod side_effects;
mod spare_power;
pub mod start;
mod surge;
pub mod test_pool;
pub mod upgrade;

use std::{collections::BTreeSet, fmt};

use jiff::Timestamp;
use pooldeck_model::{
    Diagnostic, Fleet, Hint, Observed, PoolName, ServerName, auth::token::TokenRole,
};
use serde::{Deserialize, Serialize};

use crate::plan::{
    self, PlanContext, PlanError, PlanRequest, Site, checks::quota, command::CommandLine,
};

pub type Plan = plan::Plan<Request>;
pub(crate) type Draft = plan::draft::Draft<Request>;

/// Computes the plan for `request`.
///
/// # Errors
/// [`PlanError`] if the request is invalid or cannot be fulfilled.
pub fn plan(
    fleet: &Fleet,
    observed: &Observed,
    request: &Request,
    now: Timestamp,
    site: &Site,
) -> Result<Plan, PlanError> {
    let context = PlanContext {
        fleet,
        observed,
        now,
        site,
        simulates_drains: true,
    };
    plan_in(&context, request)
}

/// Like [`plan()`], with the inputs in `context`.
pub fn plan_in(context: &PlanContext<'_>, request: &Request) -> Result<Plan, PlanError> {
    let plan = plan::complete(request.operation().plan(context)?, context)?;

    // This is not part of `complete`, because the plans of a chain are charged together.
    quota::check(context.fleet, &plan)?;
    Ok(plan)
}

/// Like [`plan_in`], for a request whose preview showed these workers as `leaving`.
///
/// The best selection changes whenever a pod starts or ends. That alone must not invalidate a preview, so
/// the same workers leave as long as they still meet the request.
pub fn plan_again(
    context: &PlanContext<'_>,
    request: &Request,
    leaving: &BTreeSet<ServerName>,
) -> Result<Plan, PlanError> {
    let best = plan_in(context, request)?;
    let Request::Resize(resize) = request else {
        return Ok(best);
    };
    if best.policy.leaving == *leaving || leaving.is_empty() {
        return Ok(best);
    }

    let same = resize::resize(context, resize, Some(leaving))
        .and_then(|draft| plan::complete(draft, context))
        .ok()
        .filter(|same| {
            same.policy.leaving == *leaving && same.policy.joining == best.policy.joining
        });
    Ok(same.unwrap_or(best))
}

/// Implemented by the arguments of each operation.
pub trait Operation {
    /// Validates the request and builds its steps and summary. Must be deterministic.
    fn plan(&self, context: &PlanContext<'_>) -> Result<Draft, PlanError>;

    /// Returns the command that makes the same request.
    fn command(&self) -> CommandLine;

    /// Returns the pool that the run changes.
    fn pool(&self) -> Option<&PoolName>;

    /// Returns the only server that the run may change, if it is limited to one.
    fn server(&self) -> Option<&ServerName> {
        None
    }

    /// For `pool adopt`, returns the control plane from which the captain reads the existing
    /// cluster's state before planning. Other operations return `None`.
    fn inspects(&self) -> Option<&ServerName> {
        None
    }

    /// Returns the pool's status during the run.
    fn activity(&self) -> &'static str {
        "changing"
    }

    /// Suggests a follow-up request after a run of `plan` had to keep the `retained` servers.
    fn suggest_alternative(
        &self,
        _context: &PlanContext<'_>,
        _plan: &Plan,
        _retained: &BTreeSet<ServerName>,
    ) -> Option<Diagnostic> {
        None
    }
}

macro_rules! operations {
    ($($module:ident::$name:ident: $role:ident,)*) => {
        pub use self::{$($module::$name),*};

        /// An operation with its arguments. Displays as the equivalent command line.
        #[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
        #[serde(rename_all = "snake_case")]
        #[expect(clippy::large_enum_variant, reason = "few exist at a time")]
        pub enum Request {
            $($name($name),)*
        }

        $(impl From<$name> for Request {
            fn from(arguments: $name) -> Self {
                Self::$name(arguments)
            }
        })*

        impl Request {
            pub fn operation(&self) -> &dyn Operation {
                match self {
                    $(Self::$name(arguments) => arguments,)*
                }
            }

            /// Returns the least role with which an API token may apply the request. Some arguments
            /// need more; see `commands::Authorizer`.
            pub const fn role(&self) -> TokenRole {
                match self {
                    $(Self::$name(_) => TokenRole::$role,)*
                }
            }
        }
    };
}

operations! {
    create::Create: Operator,
    adopt::Adopt: Admin,
    resize::Resize: Operator,
    resize_control_planes::ResizeControlPlanes: Operator,
    set_endpoint::SetEndpoint: Operator,
    destroy::Destroy: Operator,
    reboot::Reboot: Operator,
    restart::Restart: Operator,
    shutdown::Shutdown: Admin,
    start::Start: Admin,
    spare_power::ShutdownSpares: Admin,
    spare_power::StartSpares: Admin,
    test_pool::TestPool: Operator,
    drill::Drill: Operator,
    renew_certs::RenewCerts: Operator,
    rotate_encryption_key::RotateEncryptionKey: Operator,
    upgrade::Upgrade: Operator,
    reconfigure::Reconfigure: Admin,
    repair::Repair: Operator,
    repair_pool::RepairPool: Operator,
    replace::Replace: Admin,
    set_sources::SetSources: Admin,
    set_scheduling::SetScheduling: Operator,
    move_server::Move: Operator,
    prewarm::Prewarm: Admin,
    clean::Clean: Admin,
    maintain::Maintain: Operator,
    maintain::Return: Operator,
    backup::Backup: Operator,
    restore::Restore: Admin,
    addon::EnableAddons: Operator,
    addon::UpgradeAddons: Operator,
    addon::DisableAddons: Operator,
}

impl Request {
    /// Returns the pool that the request concerns, if any.
    pub fn pool(&self) -> Option<&PoolName> {
        self.operation().pool()
    }

    /// Returns the server that the captain must check by name before the request can be planned.
    pub fn inspects(&self) -> Option<&ServerName> {
        self.operation().inspects()
    }

    /// Returns the pool's status during the run, such as `creating`.
    pub fn activity(&self) -> &'static str {
        self.operation().activity()
    }

    /// Returns the member that is repaired or replaced.
    pub const fn heal_target(&self) -> Option<&ServerName> {
        match self {
            Self::Repair(Repair { server, .. }) | Self::Replace(Replace { server, .. }) => {
                Some(server)
            }
            _ => None,
        }
    }

    /// Returns whether the request shuts servers down or starts them.
    pub const fn switches_power(&self) -> bool {
        matches!(
            self,
            Self::Shutdown(_) | Self::Start(_) | Self::ShutdownSpares(_) | Self::StartSpares(_)
        )
    }

    /// Returns whether the request only takes a backup.
    pub const fn is_backup(&self) -> bool {
        matches!(self, Self::Backup(_))
    }

    /// Returns the member that enters or leaves maintenance.
    pub fn maintenance_target(&self) -> Option<&ServerName> {
        match self {
            Self::Maintain(_) | Self::Return(_) => self.server(),
            _ => None,
        }
    }
}

impl PlanRequest for Request {
    fn server(&self) -> Option<&ServerName> {
        self.operation().server()
    }
}

/// Suggests the equivalent command.
impl From<&Request> for Hint {
    fn from(request: &Request) -> Self {
        request.operation().command().into()
    }
}

impl fmt::Display for Request {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.operation().command().fmt(f)
    }
}
