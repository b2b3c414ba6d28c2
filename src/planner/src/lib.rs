//! Turns a request into a plan.

pub mod ops;
pub mod plan;
pub mod steps;
