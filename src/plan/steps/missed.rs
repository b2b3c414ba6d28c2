
use super::{Action, StepBuilder, Env, Step};
use crate::fleet::ServerName;

/// Returns the steps that rewrite the pod routes on `names`.
pub(in crate::plan) fn sync_routes(names: &[ServerName]) -> Vec<Step> {
    let mut builder = StepBuilder::default();
    for name in names {
        builder.add(Action::Routes, name, &[], Env::new());
    }
    builder.steps
}
