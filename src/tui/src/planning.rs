//! Computes plan previews and what-if predictions on the dashboard's background thread, one at a time
//! for each screen.

use std::sync::Arc;

use pooldeck_model::Diagnostic;
use pooldeck_planner::ops::{Plan, Request};
use pooldeck_state::status::what_if::{Failure, WhatIf};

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
    wanted: Option<Q>,
    running: Option<(u64, Q)>,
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
        let (_, request) = self.running.take_if(|(running, _)| *running == ticket)?;
        if self.wanted == Some(request) {
            return Some(result.clone());
        }
        self.start(ctx);
        None
    }

    fn start(&mut self, ctx: &mut Context) {
        if let (None, Some(request)) = (&self.running, &self.wanted) {
            let ticket = ctx.ticket();
            ctx.emit(request.clone().effect(ticket));
            self.running = Some((ticket, request.clone()));
        }
    }
}
