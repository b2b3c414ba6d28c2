//! The wall: a read-only status display for an unattended screen.
//!
//! The captain builds a redacted [`view`] and writes it to a file ([`publish`]). The wall reads
//! that file locally ([`feed`]) or over SSH ([`remote`]) and renders it ([`draw`]). It has no
//! access to the store, the servers or the clusters.

mod api_feed;
pub mod draw;
pub mod feed;
pub mod model;
mod notify;
pub mod publish;
pub mod redact;
pub mod remote;
pub mod runtime;
mod schedule;
pub mod view;

pub use self::{
    model::{Freshness, WallEffect, WallModel, WallMsg, update},
    runtime::{ViewSource, wall},
    view::WallView,
};
