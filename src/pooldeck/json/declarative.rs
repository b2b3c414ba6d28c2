//! Output of `diff` and `apply`.

use pooldeck_client::declarative::{Change, ChangeKind, Difference, Effect, PoolDiff};
use pooldeck_model::Diagnostic;
use schemars::JsonSchema;
use serde::Serialize;

use super::{PlanJson, RunDetailJson};

/// Output of `diff`.
#[derive(Serialize, JsonSchema)]
pub struct DiffJson {
    in_sync: bool,
    /// The pools in the file, in the order in which `apply` changes them.
    pools: Vec<PoolDiffJson>,
}

impl DiffJson {
    pub fn new(diffs: &[PoolDiff]) -> Self {
        let pools = diffs.iter().map(|diff| PoolDiffJson {
            name: diff.pool.to_string(),
            in_sync: diff.is_in_sync(),
            changes: diff.changes.iter().map(Into::into).collect(),
            problems: diff.errors.iter().chain(&diff.problems).cloned().collect(),
            notes: diff.notes.clone(),
        });

        Self {
            in_sync: diffs.iter().all(PoolDiff::is_in_sync),
            pools: pools.collect(),
        }
    }
}

/// How one pool differs from the file.
#[derive(Serialize, JsonSchema)]
struct PoolDiffJson {
    name: String,
    in_sync: bool,
    /// In the order of execution.
    changes: Vec<PoolChangeJson>,
    /// Other reasons why the pool is not in sync, such as an open run.
    problems: Vec<Diagnostic>,
    notes: Vec<String>,
}

/// One run or change of settings.
#[derive(Serialize, JsonSchema)]
pub struct PoolChangeJson {
    kind: ChangeKind,
    differences: Vec<Difference>,
    /// The request as a command line. `null` if the change needs no run.
    request: Option<String>,
}

impl From<&Change> for PoolChangeJson {
    fn from(change: &Change) -> Self {
        Self {
            kind: change.kind,
            differences: change.differences.clone(),
            request: match &change.effect {
                Effect::Run(request) => Some(request.to_string()),
                Effect::Update(_) => None,
            },
        }
    }
}

/// Output of `apply`.
#[derive(Serialize, JsonSchema)]
pub struct ApplyJson {
    /// The intended changes, in the order of execution.
    pub changes: Vec<AppliedChangeJson>,
    /// Why a change could not be started, which ended the command.
    pub error: Option<Diagnostic>,
    /// The comparison when the command ended.
    #[serde(flatten)]
    pub result: DiffJson,
}

/// An intended change and what became of it.
#[derive(Serialize, JsonSchema)]
pub struct AppliedChangeJson {
    pub pool: String,
    #[serde(flatten)]
    pub change: PoolChangeJson,
    /// `null` if the change needs no run.
    pub plan: Option<PlanJson>,
    /// `null` unless a run was started.
    pub run: Option<RunDetailJson>,
    /// The change was made, or had become unnecessary.
    pub done: bool,
}

/// Output of `pool set --plan-only`.
#[derive(Serialize, JsonSchema)]
pub struct SettingsPreviewJson {
    /// The settings that would change.
    pub differences: Vec<Difference>,
    pub warnings: Vec<String>,
}
