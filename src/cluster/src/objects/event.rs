//! An event, which explains why a pod does not start or is not created.

use k8s_openapi::api::core::v1 as api;

use crate::text::one_line;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Event {
    pub is_warning: bool,
    /// Such as `FailedScheduling`.
    pub reason: String,
    pub message: String,
}

impl Event {
    pub fn of(event: &api::Event) -> Self {
        Self {
            is_warning: event.type_.as_deref() == Some("Warning"),
            reason: one_line(event.reason.as_deref().unwrap_or_default()),
            message: one_line(event.message.as_deref().unwrap_or_default()),
        }
    }
}
