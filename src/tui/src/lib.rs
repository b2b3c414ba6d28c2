//! pooldeck's two terminal interfaces: the interactive dashboard and the read-only [`wall`].
//!
//! The dashboard is a client, like the CLI. It reads the fleet's status from the store, previews
//! changes with the planner, and submits commands. The captain executes the runs, so closing the
//! dashboard does not affect them.
//!
//! # Main types
//!
//! The dashboard follows the Elm architecture: state and drawing are separate from I/O, so a test
//! can drive it with messages and no terminal.
//!
//! ```text
//! keys, clock, store ─► Msg ─► App::update ─► Effect ─► runtime ─► store, files, tools
//!                        ▲          │                      │
//!                        │      App::view ─► frame         │
//!                        └──────────── result ─────────────┘
//! ```
//!
//! - [`App`] holds the tabs and the stack of open screens, and routes messages to them.
//! - [`Msg`] is anything that happens: input, a new status or the result of an effect.
//! - [`Effect`] is a request for I/O. [`runtime`], which starts at [`dashboard`], performs it.
//! - [`Subscription`] names data, such as usage history, that is read only while it is shown.
//! - [`keymap::Command`] is the meaning of a key. It is unrelated to the captain's commands.
//! - [`Settings`] holds what is fixed for a session, such as the [`Theme`] and read-only mode.
//!
//! Inside the crate, each screen in `screens` implements `Screen` and draws with [`widgets`].
//! Screens share a `Context`, through which they navigate and request effects. `actions` lists
//! what can be done with the selection, and `forms` builds dialogs from the command registry.
//!
//! # Example: resizing a pool
//!
//! 1. The operator selects a pool and presses `R`. [`App::update`] receives [`Msg::Key`], finds
//!    the pool's action with that shortcut, and opens the server picker.
//! 2. As the operator chooses a size, the picker emits [`Effect::Plan`]. The runtime plans on its
//!    worker thread and replies with [`Msg::Planned`].
//! 3. The operator opens the review and presses `Y`. The key is refused if the screen changed within
//!    [`INPUT_GUARD`] or the terminal is lagging, because the plan may not have been visible.
//! 4. [`Effect::Submit`] writes the command to the store, and [`Msg::Submitted`] returns its key.
//! 5. The captain admits the command. A later [`Msg::Status`] contains the result under that key,
//!    and the dashboard opens the page of the new run.
//!
//! # The wall
//!
//! The wall is for an unattended screen that passers-by can read. It draws only a redacted
//! [`wall::WallView`], which the captain's process writes to a file with [`wall::publish`]. The
//! wall reads that file locally or over SSH, or builds the same view from the HTTP API.
//!
//! It has its own model and event loop, and reuses the dashboard's themes, widgets and terminal
//! handling. The rest of the crate must not import it.

mod access;
mod actions;
mod add_servers;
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
mod shell_commands;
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
