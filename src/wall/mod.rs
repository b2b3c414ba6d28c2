//! The wall: a read-only status display for an unattended screen.
//!
//! The captain builds a redacted [`view`] and writes it to a file ([`publish`]). The wall reads
//! that file locally ([`feed`]) or over SSH ([`remote`]) and renders it ([`draw`]). It has no
//! access to the store, the servers or the clusters.

pub mod big;
pub mod draw;
pub mod grid;
pub mod hang;
pub mod link;
pub mod make;
pub mod model;
pub mod notify;
pub mod place;
pub mod runtime;
pub mod source;
pub mod turn;
pub mod update;
pub mod veil;
pub mod view;

pub use self::{
    model::{Freshness, WallModel},
    runtime::{WallOptions, ViewSource, wall},
    update::{WallEffect, WallMsg, update},
    view::WallView,
};
