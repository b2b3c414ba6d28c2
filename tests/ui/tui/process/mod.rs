//! The dashboard as a process in a pseudo-terminal.

mod captain;
mod demo;
mod external_tool;
mod killed;
mod readme;
mod slow_link;
mod terminal;

/// Column headings that identify a tab.
const OVERVIEW: &str = "NODES";
const SERVERS: &str = "ZONE";
