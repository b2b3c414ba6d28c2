//! Classifies a plan for the table of which run may pass which.

use pooldeck_model::{fleet::open_run::RunKind, units::Interval};

use super::{Plan, Request};
use crate::plan::OnCancel;

impl Plan {
    /// Returns the row of the plan's run in the table of [`pooldeck_model::fleet::open_run`].
    pub fn run_kind(&self) -> RunKind {
        match &self.request {
            Request::Shutdown(shutdown) => return shutdown_kind(shutdown.options.deadline),
            Request::ShutdownSpares(shutdown) => return shutdown_kind(shutdown.deadline),
            Request::Start(_) | Request::StartSpares(_) => return RunKind::Start,
            Request::SetEndpoint(_) | Request::Drill(_) => return RunKind::Delicate,
            _ => (),
        }

        let policy = &self.policy;
        let is_restore = policy.on_cancel == OnCancel::Halt;
        if self.creates_pool() || policy.adopts || is_restore || self.destroys_pool() {
            return RunKind::Lifecycle;
        }

        let moves_control_plane = self.pools().any(|pool| {
            let mut moving = policy.joining.iter().chain(&policy.leaving);
            moving.any(|name| pool.is_control_plane(name))
        });
        if moves_control_plane || policy.rejoins.is_some() {
            RunKind::Delicate
        } else {
            RunKind::Ordinary
        }
    }
}

const fn shutdown_kind(deadline: Option<Interval>) -> RunKind {
    match deadline {
        Some(_) => RunKind::UrgentShutdown,
        None => RunKind::Shutdown,
    }
}
