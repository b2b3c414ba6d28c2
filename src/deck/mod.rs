//! The dashboard: a terminal UI in the Elm architecture.
//!
//! [`update()`] applies a message to the model and returns effects, [`view`] draws the model, and
//! [`runtime`] performs all I/O. The dashboard reads the store and submits commands to the captain;
//! it never connects to a server.

pub mod command;
pub mod doctor;
pub mod effect;
pub mod form;
pub mod list;
pub mod menu;
pub mod model;
pub mod msg;
pub mod offer;
pub mod palette;
pub mod preview;
pub mod question;
pub mod runbook;
pub mod runtime;
pub mod taste;
pub mod todo;
pub mod trend;
pub mod ui;
pub mod update;
pub mod world;

pub use self::{
    effect::Effect,
    model::Model,
    msg::Msg,
    runtime::{FrameBuffer, DashboardOptions, BufferedBackend, AutostartFn, dashboard},
    ui::{Appearance, Theme, view},
    update::update,
    world::FleetStatus,
};
