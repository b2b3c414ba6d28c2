//! JSON output of `pooldeck notify`.

use pooldeck_captain::services::notifications::ReceiverKind;
use pooldeck_model::Diagnostic;
use schemars::JsonSchema;
use serde::Serialize;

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
