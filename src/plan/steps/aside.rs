
use super::{super::env, Action, DRAIN_SECONDS, StepBuilder, Step};
use crate::fleet::{Pool, RunId, ServerName};

pub(in crate::plan) fn maintain(pool: &Pool, name: &ServerName, accepted_losses: &str) -> Vec<Step> {
    let mut builder = StepBuilder::default();
    let drain = env::drain(pool, name, DRAIN_SECONDS, accepted_losses);
    let actions = [
        (Action::Cordon, env::node(pool, name)),
        (Action::Drain, drain),
    ];
    builder.chain(name, &[], actions);
    builder.steps
}

pub(in crate::plan) fn end_maintenance(pool: &Pool, name: &ServerName, run: RunId) -> Vec<Step> {
    let mut builder = StepBuilder::default();
    builder.add(Action::Uncordon, name, &[], env::uncordon(pool, name, run));
    builder.steps
}
