//! The terminal dashboard.
//!
//! [`App`] turns each [`Msg`] into state changes and [`Effect`]s, and [`runtime`] performs all I/O.
//! Each module in `screens` holds one screen's state, update and view. The dashboard reads the
//! store and submits commands to the captain; it never connects to a server itself.

mod access;
mod actions;
mod addons;
mod app;
mod automation;
mod backup_key;
mod capacity;
mod chrome;
pub mod config;
mod context;
mod deadlines;
mod effect;
mod forms;
pub mod keymap;
mod logs;
mod msg;
mod planning;
mod remedies;
pub mod runtime;
mod screens;
pub mod theme;
mod tokens;
mod upgrades;
mod vms;
mod vocabulary;
pub mod wall;
pub mod widgets;

pub use self::{
    app::App,
    chrome::{MIN_SIZE, too_small},
    context::{INPUT_GUARD, Settings},
    effect::{Effect, Subscription},
    msg::Msg,
    runtime::{AutostartFn, BufferedBackend, DashboardOptions, FrameBuffer, dashboard},
    theme::{Appearance, Theme},
};
