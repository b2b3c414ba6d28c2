//! The logic of the captain's background services. The CLI uses parts of it too.

pub mod automation;
pub mod logs;
pub mod notifications;
pub mod timeline;
