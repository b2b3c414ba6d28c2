//! The dashboard as a process in a pseudo-terminal.

mod captain;
mod demo;
mod external_tool;
mod killed;
mod onboarding;
mod readme;
mod slow_link;
mod terminal;
mod user_config;

/// Column headings that identify a tab.
const OVERVIEW: &str = "NODES";
const SERVERS: &str = "ZONE";
