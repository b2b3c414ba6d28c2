//! Tests of the fleet status that the CLI, dashboard and wall share.

mod acknowledgements;
mod alert_hints;
mod deadlines;
mod resources;
mod server_query;
mod servers;
