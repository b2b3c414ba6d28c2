//! The dashboard: a terminal UI in the Elm architecture.
//!
//! [`update()`] applies a message to the model and returns effects, [`view`] draws the model, and
//! [`runtime`] performs all I/O. The dashboard reads the store and submits commands to the captain;
//! it never connects to a server.

pub mod config;
pub mod effect;
pub mod enable;
pub mod form;
pub mod keymap;
pub mod list;
pub mod menu;
pub mod model;
pub mod msg;
pub mod palette;
pub mod preview;
pub mod prompt;
pub mod runtime;
pub mod trend;
pub mod ui;
pub mod update;

pub use self::{
    effect::Effect,
    model::Model,
    msg::Msg,
    runtime::{AutostartFn, BufferedBackend, DashboardOptions, FrameBuffer, dashboard},
    ui::{Appearance, Theme, view},
    update::update,
};
