//! The ways in which an attempt of a step can end early.

use pooldeck_model::{Diagnostic, ErrorKind, Hint};

use crate::api::{ApiError, Refusal, RefusedBy};

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum StepError {
    /// Nothing has failed, but the step needs another attempt. Contains what it waits for.
    Waiting(String),
    /// The API server did not answer. The step is repeated until its deadline.
    Unavailable(Diagnostic),
    /// The step is retried with backoff, and fails when the message occurs for the third time.
    Transient(Diagnostic),
    /// Another attempt would not help.
    Failed(Diagnostic),
    /// Another captain has taken over.
    Superseded,
}

impl StepError {
    pub(crate) fn failed(message: impl Into<String>, hint: impl Into<Hint>) -> Self {
        Self::Failed(Diagnostic::new(ErrorKind::StepFailed, message).with_hint(hint))
    }

    /// Reports a wait that has stopped making progress. The plan may let the operator wait again.
    pub(crate) fn timed_out(message: impl Into<String>, hint: impl Into<Hint>) -> Self {
        Self::Failed(Diagnostic::new(ErrorKind::Timeout, message).with_hint(hint))
    }

    /// The hint is also shown after the last attempt, so it must not promise a retry.
    pub(crate) fn transient(message: impl Into<String>, hint: impl Into<Hint>) -> Self {
        Self::Transient(Diagnostic::new(ErrorKind::StepFailed, message).with_hint(hint))
    }

    /// Explains a failed write. `action` completes the sentence `failed to ...`.
    pub(crate) fn write_failed(action: &str, error: ApiError) -> Self {
        match error {
            ApiError::Refused(refusal) => {
                Self::transient(format!("failed to {action}"), refusal_hint(&refusal))
                    .with_cause([refusal.message])
            }
            // The next attempt reads the object again.
            ApiError::Conflict | ApiError::NotFound => {
                Self::Waiting(format!("waiting to {action}: {error}"))
            }
            ApiError::Unavailable(_) => Self::unavailable(format!("failed to {action}"), &error),
            ApiError::Superseded => Self::Superseded,
        }
    }

    fn unavailable(message: String, error: &ApiError) -> Self {
        let reason = Diagnostic::new(ErrorKind::StepFailed, message).with_cause(error);
        Self::Unavailable(reason.with_hint("check kube-apiserver and etcd on the control planes"))
    }

    /// Sets the cause to those of `lines` that are not empty.
    pub(crate) fn with_cause(mut self, lines: impl IntoIterator<Item = String>) -> Self {
        let lines: Vec<_> = lines.into_iter().filter(|line| !line.is_empty()).collect();
        if let Self::Unavailable(reason) | Self::Transient(reason) | Self::Failed(reason) =
            &mut self
            && !lines.is_empty()
        {
            reason.cause = Some(lines.join("\n"));
        }
        self
    }
}

/// Converts the error of a read.
impl From<ApiError> for StepError {
    fn from(error: ApiError) -> Self {
        match error {
            ApiError::Superseded => Self::Superseded,
            _ => Self::unavailable("cannot read from the API server".to_owned(), &error),
        }
    }
}

/// Returns the operator's next action after the API server has refused a request.
pub(crate) fn refusal_hint(refusal: &Refusal) -> &'static str {
    match refusal.by {
        RefusedBy::Webhook(_) => EXEMPT_HINT,
        RefusedBy::BrokenWebhook(_) => BROKEN_WEBHOOK_HINT,
        RefusedBy::Budget | RefusedBy::Policy | RefusedBy::Server => {
            rejection_hint(&refusal.message)
        }
    }
}

const EXEMPT_HINT: &str = "exempt these objects from that admission policy";
const BROKEN_WEBHOOK_HINT: &str =
    "repair or remove that admission webhook, or exempt these objects from it";

/// Like [`refusal_hint`], for a rejection that a controller quotes. Only its text identifies the
/// cause, so nothing but the hint may depend on this.
pub(crate) fn rejection_hint(message: &str) -> &'static str {
    let hints = [
        ("failed calling webhook", BROKEN_WEBHOOK_HINT),
        ("admission webhook", EXEMPT_HINT),
        ("ValidatingAdmissionPolicy", EXEMPT_HINT),
        (
            "violates PodSecurity",
            "relax the namespace's `pod-security.kubernetes.io/enforce` label",
        ),
        (" quota", "raise or remove that ResourceQuota"),
        (
            "etcdserver:",
            "check the state of etcd in the pool's details",
        ),
    ];
    let found = hints.into_iter().find(|(text, _)| message.contains(text));
    found.map_or("fix the error that the API server reports", |(_, hint)| {
        hint
    })
}
