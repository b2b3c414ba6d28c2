//! The HTTP API, which a captain or the demo serves on request.
//!
//! It is a client like the CLI: it reads the store, previews operations and queues commands.
//! `v1` is the public interface. `internal` serves pooldeck's own clients.
//!
//! # The path of a request
//!
//! 1. `connections` admits the TCP connection, and `server` finds the request's `Route`.
//! 2. `service` authenticates the bearer token and limits its concurrent requests.
//! 3. `route` reads the body and moves to a blocking thread, where it checks the token's role.
//! 4. The handler gets a `Call`: the token, the parameters and a shared copy of the store (`view`).
//!
//! That copy contains the whole fleet, so each handler must apply the token's pool scope itself.
//! `Call::visible` decides what it may read, and `Call::authorize` what it may do. A command is
//! authorized again when it is admitted.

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

pub use self::server::{ApiServer, ServerOptions, ServerTls};

/// Returns the `OpenAPI` document of the public endpoints.
pub fn openapi() -> serde_json::Value {
    openapi::document(&v1::routes())
}
