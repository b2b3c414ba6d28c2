//! The timing that a gate and a wait for pods share.

use std::time::Duration;

use pooldeck_model::error::truncate;
use pooldeck_planner::plan::{format, procedures::gates::HOLD_MARGIN_SECONDS};

use crate::{StepError, context::Context, variables::Variables};

const POLL_INTERVAL: Duration = Duration::from_secs(3);
const LISTED_REASONS: usize = 3;
const MAX_MESSAGE_BYTES: usize = 600;

/// Returns whether a step that has `waited` this long may continue to. Its timeout includes a margin,
/// so that it can end the wait itself.
pub fn has_time(variables: Variables<'_>, waited: Duration) -> bool {
    waited + Duration::from_secs(HOLD_MARGIN_SECONDS.into()) < variables.seconds("LIMIT")
}

/// Returns `waiting for A, B, C and 2 more`.
pub fn describe(reasons: &[String]) -> String {
    let mut message = format!("waiting for {}", format::list(reasons, LISTED_REASONS));
    truncate(&mut message, MAX_MESSAGE_BYTES);
    message
}

/// Sleeps until the next poll.
///
/// # Errors
/// [`StepError::Waiting`] when it is time to journal `message`. The captain does that when an attempt
/// ends, so a message that differs from the last one, `REPORTED`, ends it sooner.
pub async fn pause(context: &Context<'_>, message: String) -> Result<(), StepError> {
    let report_after = match context.variables.find("REPORTED") {
        Some("") => Duration::ZERO,
        Some(reported) if reported != message => Duration::from_secs(15),
        _ => Duration::from_mins(5),
    };
    if context.api.elapsed() >= report_after {
        return Err(StepError::Waiting(message));
    }

    context.api.sleep(POLL_INTERVAL).await;
    Ok(())
}
