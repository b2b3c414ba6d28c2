//! Predicts what kube-scheduler does with evicted and Pending pods. Performs no I/O.
//!
//! The scheduler's choices depend on queue order, scoring and random tie-breaks, so one trial
//! placement proves nothing about a drain. Instead, each template gets two bounds that hold for
//! every order: how many of its pods can be placed at most (`upper_bound`), and how many are placed
//! at least (`lower_bound`). The pods between the bounds are uncertain. If a few simulated orders all
//! place them (`trial`), they are reported as likely to reschedule.
//!
//! A *template* stands for pods that the scheduler treats alike. A *domain* is the set of nodes
//! with the same value of a topology label, such as a zone. An *anchor* is a pod that satisfies
//! another's pod affinity.
//!
//! The filters follow kubernetes/pkg/scheduler/framework/plugins at v1.37. `cargo xtask scheduler`
//! compares the predictions with the real scheduler.

mod cluster;
mod drain;
mod lower_bound;
mod reason;
mod spread;
mod trial;
mod upper_bound;

pub use self::{
    cluster::Cluster,
    drain::{DrainForecast, NodeFate, TemplatePrediction},
    reason::{Obstacle, Reason},
};
