//! Computes plan previews and what-if predictions on the dashboard's background thread, one at a time
//! for each screen.

use std::sync::Arc;

use pooldeck_model::Diagnostic;
use pooldeck_planner::ops::{Plan, Request};
use pooldeck_status::what_if::{Failure, WhatIf};

use crate::{Effect, Msg, context::Context};

pub type PlanResult<T = Plan> = Result<Arc<T>, Diagnostic>;

/// A request that is too slow to evaluate while drawing: a plan preview or a what-if prediction.
pub trait Query: Clone + PartialEq {
    type Output;

    /// Returns the effect that computes the result.
    fn effect(self, ticket: u64) -> Effect;

    /// Returns the ticket and the result in `msg`, if it answers this kind of query.
    fn result(msg: &Msg) -> Option<(u64, &PlanResult<Self::Output>)>;
}

impl Query for Request {
    type Output = Plan;

    fn effect(self, ticket: u64) -> Effect {
        Effect::Plan(ticket, Box::new(self))
    }

    fn result(msg: &Msg) -> Option<(u64, &PlanResult)> {
        match msg {
            Msg::Planned(ticket, result) => Some((*ticket, result)),
            _ => None,
        }
    }
}

impl Query for Failure {
    type Output = WhatIf;

    fn effect(self, ticket: u64) -> Effect {
        Effect::WhatIf(ticket, self)
    }

    fn result(msg: &Msg) -> Option<(u64, &PlanResult<WhatIf>)> {
        match msg {
            Msg::Predicted(ticket, result) => Some((*ticket, result)),
            _ => None,
        }
    }
}

/// Drops intermediate requests, so that fast typing builds no backlog.
pub struct Planning<Q = Request> {
    /// The latest request.
    wanted: Option<Q>,
    running: Option<Running<Q>>,
}

/// A request whose result has not arrived yet.
struct Running<Q> {
    ticket: u64,
    request: Q,
}

impl<Q> Default for Planning<Q> {
    fn default() -> Self {
        Self {
            wanted: None,
            running: None,
        }
    }
}

impl<Q: Query> Planning<Q> {
    /// Evaluates `request` against the current status. Returns whether it differs from the last one.
    pub fn request(&mut self, ctx: &mut Context, request: Option<Q>) -> bool {
        let changed = self.wanted != request;
        self.wanted = request;
        self.start(ctx);
        changed
    }

    /// Returns the result in `msg` if it answers the latest request.
    pub fn receive(&mut self, ctx: &mut Context, msg: &Msg) -> Option<PlanResult<Q::Output>> {
        let (ticket, result) = Q::result(msg)?;
        let finished = self.running.take_if(|running| running.ticket == ticket)?;
        if self.wanted == Some(finished.request) {
            return Some(result.clone());
        }

        // The request changed in the meantime, so this result is obsolete.
        self.start(ctx);
        None
    }

    /// Starts the latest request, unless one is still running.
    fn start(&mut self, ctx: &mut Context) {
        if self.running.is_none()
            && let Some(request) = &self.wanted
        {
            let ticket = ctx.ticket();
            ctx.emit(request.clone().effect(ticket));
            self.running = Some(Running {
                ticket,
                request: request.clone(),
            });
        }
    }
}
