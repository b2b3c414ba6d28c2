//! JSON output of `pooldeck deadlines`.

use jiff::Timestamp;
use pooldeck_model::Hint;
use pooldeck_status::{
    Health,
    deadlines::{Deadline, DeadlineKind},
};
use schemars::JsonSchema;
use serde::Serialize;

/// Output of `deadlines`.
#[derive(Serialize, JsonSchema)]
pub struct DeadlineListJson {
    /// Earliest first.
    deadlines: Vec<DeadlineJson>,
}

/// Something that expires.
#[derive(Serialize, JsonSchema)]
struct DeadlineJson {
    kind: DeadlineKind,
    /// `null` if it concerns the fleet.
    pool: Option<String>,
    subject: String,
    /// `null` if the time is unknown.
    at: Option<Timestamp>,
    /// How long before `at` its alert fires. `null` if it raises none.
    notice_seconds: Option<i64>,
    /// Whether the notice period has begun.
    due: bool,
    #[serde(flatten)]
    hint: Hint,
}

impl DeadlineListJson {
    pub fn new(deadlines: Vec<Deadline>, now: Timestamp) -> Self {
        let documents = deadlines.into_iter().map(|deadline| DeadlineJson {
            due: matches!(deadline.health(now), Health::Degraded | Health::Down),
            kind: deadline.kind,
            pool: deadline.pool.map(|pool| pool.to_string()),
            subject: deadline.subject,
            at: deadline.at,
            notice_seconds: deadline.notice.map(|notice| notice.as_secs()),
            hint: deadline.hint,
        });

        Self {
            deadlines: documents.collect(),
        }
    }
}
