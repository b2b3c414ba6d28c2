//! Checks whether the servers that a plan needs are available.
//!
//! An unreachable server only causes a warning, because the run can wait for it. An untrusted host
//! key is an error, because waiting cannot fix it.

use super::{Action, PlanError, RunsOn, Step, context::PlanContext, draft::Draft};
use crate::model::{ConnectErrorKind, Role, ServerName, ServerStatus};

/// Fails if a step must connect to a server whose host key is unknown or has changed.
pub(crate) fn check_host_keys(draft: &Draft, context: &PlanContext<'_>) -> Result<(), PlanError> {
    let needs_ssh = |step: &&Step| step.action.runs_on() == RunsOn::Target;
    let untrusted = draft.steps.iter().filter(needs_ssh).find_map(|step| {
        let status = context.observed.servers.get(&step.target)?;
        let error = status.error.as_ref()?;
        let keys = [
            ConnectErrorKind::HostKeyChanged,
            ConnectErrorKind::HostKeyUnknown,
        ];
        keys.contains(&error.kind).then_some((&step.target, error))
    });
    let Some((server, error)) = untrusted else {
        return Ok(());
    };
    Err(PlanError::NotUsable {
        server: server.clone(),
        what: "changed",
        reason: error.kind.label().to_owned(),
        hint: context.hint(server, "trust its key first"),
    })
}

/// Warns about unreachable targets and control planes that are not Ready.
pub(crate) fn warn_unavailable(draft: &mut Draft, context: &PlanContext<'_>) {
    let needs_ssh = |step: &&Step| step.action.runs_on() == RunsOn::Target;
    let needs_ssh = draft.steps.iter().filter(needs_ssh);
    let mut targets: Vec<&ServerName> = needs_ssh.map(|step| &step.target).collect();
    targets.sort_unstable();
    targets.dedup();
    let waits = targets.into_iter().filter_map(|name| {
        let reason = unreachable_reason(context.observed.servers.get(name))?;
        Some(format!(
            "{name} cannot be seen ({reason}): what is done on it waits until it can"
        ))
    });
    draft.summary.unknown.extend(waits);
    note_verification(draft, context);
    let (healthy, all) = draft.summary.quorum.before;
    let needs_api = |step: &Step| step.action.runs_on() == RunsOn::ControlPlane;
    if healthy < all && draft.steps.iter().any(needs_api) {
        let outcome = match healthy {
            0 => "steps that ask the API wait for it",
            _ => "steps that ask the API ask the others",
        };
        draft.summary.unknown.push(format!(
            "{healthy} of {all} control planes are seen Ready: {outcome}"
        ));
    }
}

/// Notes the members that the final verification skips, and those that may fail it. A server whose
/// maintenance has expired is verified like any other.
fn note_verification(draft: &mut Draft, context: &PlanContext<'_>) {
    let mut steps = draft.steps.iter();
    let Some(verify) = steps.find(|step| step.action == Action::VerifyPool) else {
        return;
    };
    let exempt = verify.env.get("POOLDECK_NODES_LOST");
    let is_exempt =
        |name: &ServerName| exempt.is_some_and(|all| all.split(' ').any(|it| it == name.as_str()));
    let members = draft.pool.iter().flat_map(|pool| pool.members.keys());
    let is_leaving = |name: &&ServerName| {
        let mut out = draft.summary.outgoing.iter();
        out.any(|it| it.server == **name)
    };
    let remaining = members.filter(|name| !is_leaving(name));
    let (in_maintenance, others): (Vec<&ServerName>, Vec<&ServerName>) =
        remaining.partition(|name| {
            context.fleet.maintenance(name, context.now).is_some()
                || context.fleet.maintenance_windows.contains_key(*name) && !is_exempt(name)
        });
    let (lost, others): (Vec<&ServerName>, Vec<&ServerName>) =
        others.into_iter().partition(|name| is_exempt(name));
    // Control planes are covered by the quorum warning.
    let not_ready = draft.pool.iter().flat_map(|pool| {
        let workers = pool.with_role(Role::Worker).map(|(name, _)| name);
        workers.filter(|name| context.observed.is_kubelet_down(&pool.name, name))
    });
    let not_ready = not_ready.filter(|name| others.contains(name));
    let not_ready = not_ready.map(|name| {
        format!(
            "{name} answers and is not Ready: unless it is by then, the proof of the pool fails"
        )
    });
    let not_ready: Vec<String> = not_ready.collect();
    let lost = lost.into_iter().map(|name| {
        format!("{name} is lost: it stays, is left alone, and hears of the change when it is back")
    });
    let lost: Vec<String> = lost.collect();
    let (active, expired): (Vec<&ServerName>, Vec<&ServerName>) = in_maintenance
        .into_iter()
        .partition(|name| context.fleet.maintenance(name, context.now).is_some());
    let active = active.into_iter().map(|name| {
        format!("{name} is in maintenance: it is left alone, and hears of the change afterwards")
    });
    let active: Vec<String> = active.collect();
    let expired = expired.into_iter().map(|name| {
        format!("the maintenance of {name} is over: unless it is up and Ready by then, the proof of the pool fails")
    });
    let expired: Vec<String> = expired.collect();
    draft.summary.notes.extend(active);
    draft.summary.notes.extend(lost);
    draft.summary.unknown.extend(expired);
    draft.summary.unknown.extend(not_ready);
}

fn unreachable_reason(status: Option<&ServerStatus>) -> Option<String> {
    let Some(status) = status else {
        return Some("never seen".to_owned());
    };
    status
        .error
        .as_ref()
        .map(|error| error.kind.label().to_owned())
}
