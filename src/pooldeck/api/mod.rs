//! The HTTP API, which a captain or the demo serves on request.
//!
//! It is a client like the CLI: it reads the store, previews operations and queues commands.
//! `v1` is the public interface. `internal` serves pooldeck's own clients.

mod commands;
mod connections;
mod error;
mod events;
mod internal;
mod metrics;
mod openapi;
mod plans;
mod route;
mod server;
mod service;
mod v1;
mod view;

pub use self::server::{ApiServer, ServerOptions};

/// Returns the `OpenAPI` document of the public endpoints.
pub fn openapi() -> serde_json::Value {
    openapi::document(&v1::routes())
}
