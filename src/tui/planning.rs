//! Requests plans from the worker thread, with at most one in progress per screen.

use std::sync::Arc;

use super::{Effect, Msg, context::Context};
use crate::{
    model::Diagnostic,
    ops::{Plan, Request},
};

pub type PlanResult = Result<Arc<Plan>, Diagnostic>;

/// Drops intermediate requests, so that fast typing builds no backlog.
#[derive(Default)]
pub struct Planning {
    wanted: Option<Request>,
    running: Option<(u64, Request)>,
}

impl Planning {
    /// Plans `request` against the current status. Returns whether it differs from the last one.
    pub fn request(&mut self, ctx: &mut Context, request: Option<Request>) -> bool {
        let changed = self.wanted != request;
        self.wanted = request;
        self.start(ctx);
        changed
    }

    /// Returns the result in `msg` if it answers the latest request.
    pub fn receive(&mut self, ctx: &mut Context, msg: &Msg) -> Option<PlanResult> {
        let Msg::Planned(ticket, result) = msg else {
            return None;
        };
        let (_, request) = self.running.take_if(|(running, _)| running == ticket)?;
        if self.wanted == Some(request) {
            return Some(result.clone());
        }
        self.start(ctx);
        None
    }

    fn start(&mut self, ctx: &mut Context) {
        if let (None, Some(request)) = (&self.running, &self.wanted) {
            let ticket = ctx.ticket();
            ctx.emit(Effect::Plan(ticket, Box::new(request.clone())));
            self.running = Some((ticket, request.clone()));
        }
    }
}
