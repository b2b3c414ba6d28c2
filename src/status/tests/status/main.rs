//! Tests of the fleet status that the CLI, dashboard and wall share.

#![expect(clippy::unwrap_used, reason = "a panic fails the test")]

mod acknowledgements;
mod alert_hints;
mod deadlines;
mod pool_usage;
mod server_query;
mod servers;
