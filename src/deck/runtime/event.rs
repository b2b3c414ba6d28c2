
use std::time::Duration;

use crate::deck::Msg;

/// Input to the UI thread. The wall uses it with its own message type.
#[derive(Debug)]
pub enum UiEvent<M = Msg> {
    Msg(M),
    Resized,
    /// A frame was written, taking this long.
    FrameWritten(Duration),
    /// The process received SIGCONT.
    Continued,
    /// The external tool exited or failed to start.
    ToolExited(Result<(), String>),
    /// The terminal was closed.
    Hangup,
}
