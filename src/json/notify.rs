//! JSON output of `pooldeck notify`.

use schemars::JsonSchema;
use serde::Serialize;

use crate::{model::Diagnostic, services::notifications::ReceiverKind};

/// Output of `notify test`.
#[derive(Serialize, JsonSchema)]
pub struct NotifyTestJson {
    /// Path of the settings.
    pub file: String,
    pub receivers: Vec<ReceiverJson>,
}

/// The result of testing one receiver.
#[derive(Serialize, JsonSchema)]
pub struct ReceiverJson {
    pub name: String,
    pub kind: ReceiverKind,
    /// The receiver accepted the test message. False with `--plan-only`.
    pub delivered: bool,
    pub error: Option<Diagnostic>,
}
