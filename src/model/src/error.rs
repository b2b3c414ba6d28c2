//! The structured error that is shown to operators, stored in the journal and printed as JSON.

use std::fmt;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{Hint, SuggestedCommand};

/// Size limits in bytes for the parts of an error that quotes a server.
const MAX_MESSAGE_BYTES: usize = 1024;
const MAX_CAUSE_BYTES: usize = 4096;

/// Shortens `text` to at most `max_bytes`, including the `…` that marks the cut.
pub fn truncate(text: &mut String, max_bytes: usize) {
    if text.len() > max_bytes {
        let end = text.floor_char_boundary(max_bytes.saturating_sub('…'.len_utf8()));
        *text = format!("{}…", &text[..end]);
    }
}

/// The class of an error. Code and scripts branch on this, never on the message.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum ErrorKind {
    /// An argument or file is malformed.
    InvalidInput,
    /// The named pool, server or run does not exist.
    NotFound,
    /// Another run, captain or fleet holds or has changed the resource.
    Conflict,
    /// The request is valid but not allowed in the current state.
    FailedPrecondition,
    /// Authentication failed, or the user lacks a permission.
    PermissionDenied,
    /// A server, API server or captain cannot be reached.
    Unavailable,
    /// A deadline passed.
    Timeout,
    /// An operator cancelled or declined the operation.
    Cancelled,
    /// A step script failed, or its result could not be verified.
    StepFailed,
    /// Not a failure: a step needs more time, for example for a reboot.
    InProgress,
    /// The store cannot be read or written.
    Store,
    /// A local file, process or terminal operation failed.
    Io,
    /// A bug in pooldeck.
    Internal,
}

/// What failed, why, and what to do next.
///
/// `Display` prints the message, followed by `cause:` and `hint:` lines where present.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Diagnostic {
    pub kind: ErrorKind,
    /// What failed, in lower case and without a final period.
    pub message: String,
    /// The underlying error, quoted from its source.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cause: Option<String>,
    /// The operator's next action.
    #[serde(flatten)]
    pub hint: Option<Hint>,
}

impl Diagnostic {
    pub fn new(kind: ErrorKind, message: impl Into<String>) -> Self {
        Self {
            kind,
            message: message.into(),
            cause: None,
            hint: None,
        }
    }

    /// Creates an [`ErrorKind::InvalidInput`] error with a hint.
    pub fn invalid_input(message: impl Into<String>, hint: impl Into<Hint>) -> Self {
        Self::new(ErrorKind::InvalidInput, message).with_hint(hint)
    }

    /// Reports a missing object. `noun` is the command that lists such objects, such as `pool`.
    pub fn not_found(noun: &str, name: impl fmt::Display) -> Self {
        Self::new(ErrorKind::NotFound, format!("{noun} \"{name}\" not found")).with_hint(format!(
            "list {noun}s with {}",
            shell!("pooldeck {} list", noun)
        ))
    }

    #[must_use]
    pub fn with_cause(mut self, cause: impl fmt::Display) -> Self {
        self.cause = Some(cause.to_string());
        self
    }

    #[must_use]
    pub fn with_hint(mut self, hint: impl Into<Hint>) -> Self {
        self.hint = Some(hint.into());
        self
    }

    /// Appends `further` to the hint, or makes it the hint if there is none.
    #[must_use]
    pub fn with_further_hint(mut self, further: Hint) -> Self {
        self.hint = Some(match self.hint {
            Some(first) => hint!("{}; {}", first, further),
            None => further,
        });
        self
    }

    /// Prefixes the message with `context: `.
    #[must_use]
    pub fn context(mut self, context: impl fmt::Display) -> Self {
        self.message = format!("{context}: {}", self.message);
        self
    }

    /// Shortens the message and the hint to 1 KiB each, and the cause to 4 KiB.
    pub fn truncate(&mut self) {
        truncate(&mut self.message, MAX_MESSAGE_BYTES);
        if let Some(cause) = &mut self.cause {
            truncate(cause, MAX_CAUSE_BYTES);
        }
        if let Some(hint) = &mut self.hint {
            hint.truncate(MAX_MESSAGE_BYTES);
        }
    }

    /// Returns the commands that the hint suggests.
    pub fn remedies(&self) -> &[SuggestedCommand] {
        self.hint.as_ref().map_or(&[], Hint::remedies)
    }

    /// Returns `message: cause` on one line, for tables and logs.
    pub fn summary(&self) -> String {
        match &self.cause {
            Some(cause) => format!("{}: {}", self.message, cause.replace('\n', "; ")),
            None => self.message.clone(),
        }
    }
}

impl fmt::Display for Diagnostic {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)?;
        if let Some(cause) = &self.cause {
            write!(f, "\ncause: {cause}")?;
        }
        if let Some(hint) = &self.hint {
            write!(f, "\nhint: {hint}")?;
        }
        Ok(())
    }
}

impl std::error::Error for Diagnostic {}
