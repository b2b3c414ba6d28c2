//! The rule by which rolling operations skip a member, so that it does not block the others.

use std::collections::BTreeMap;

use pooldeck_model::{Hint, Pool, Role, ServerName, hint, shell, suggest};

use crate::plan::{ControlPlaneCount, PlanContext, PlanError, WarningKind, draft::Draft};

/// Why a member cannot be changed now.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SkipReason {
    pub reason: String,
    /// The operator's next action.
    pub hint: Hint,
}

/// The members that a rolling operation skips.
pub(crate) type Skipped = BTreeMap<ServerName, SkipReason>;

impl SkipReason {
    fn new(reason: impl Into<String>, hint: impl Into<Hint>) -> Self {
        Self {
            reason: reason.into(),
            hint: hint.into(),
        }
    }

    /// Returns the error for an operation that cannot do without the member. `verb` names the operation.
    pub fn reject(&self, verb: &str, name: &ServerName) -> PlanError {
        PlanError::cannot(verb, name, &self.reason, &self.hint)
    }
}

/// Returns what keeps the member itself from being changed, if anything does.
pub fn obstacle(context: &PlanContext<'_>, pool: &Pool, name: &ServerName) -> Option<SkipReason> {
    let fleet = context.fleet;
    let node = context.node(pool, name);
    let error = context
        .observed
        .servers
        .get(name)
        .and_then(|status| status.error.as_ref());

    let obstacle = if let Some(run) = fleet.moved_by(name) {
        SkipReason::new(
            format!("run {run} is adding or removing it"),
            "resume or cancel that run",
        )
    } else if fleet.maintenance_windows.contains_key(name) || node.is_some_and(|node| node.cordoned)
    {
        SkipReason::new("it is cordoned or in maintenance", "return it to service")
    } else if !fleet.servers.get(name).is_some_and(|server| server.enabled) {
        SkipReason::new(
            "it is not enabled in the inventory",
            "set `pooldeck_use: true` for it",
        )
    } else if let Some(error) = error {
        SkipReason::new(error.kind.label(), context.hint(name, "restore SSH access"))
    } else if !node.is_some_and(|node| node.ready) {
        SkipReason::new("the node is NotReady", "repair or replace it first")
    } else {
        return None;
    };
    Some(obstacle)
}

/// Like [`obstacle`], but also protects the captain's own host.
pub fn reboot_obstacle(
    context: &PlanContext<'_>,
    pool: &Pool,
    name: &ServerName,
) -> Option<SkipReason> {
    let machine = &pool.members.get(name)?.machine;
    if let Some(obstacle) = obstacle(context, pool, name) {
        return Some(obstacle);
    }

    let hosts_captain = context.site.machine.as_ref() == Some(machine);
    hosts_captain
        .then(|| SkipReason::new("the captain runs on it", "run the captain on another host"))
}

/// Returns the members to skip: those for which `obstacle` returns one, and every control plane while etcd or
/// another control plane is not healthy.
pub fn members(
    context: &PlanContext<'_>,
    pool: &Pool,
    obstacle: fn(&PlanContext<'_>, &Pool, &ServerName) -> Option<SkipReason>,
) -> Skipped {
    let shared = control_plane_obstacle(context, pool);

    let mut skipped = Skipped::new();
    for name in pool.members.keys() {
        if let Some(own) = obstacle(context, pool, name) {
            skipped.insert(name.clone(), own);
        } else if pool.is_control_plane(name)
            && let Some(shared) = &shared
        {
            skipped.insert(name.clone(), shared.clone());
        }
    }
    skipped
}

/// Returns why no control plane may restart, if one is down or may go down at any time.
fn control_plane_obstacle(context: &PlanContext<'_>, pool: &Pool) -> Option<SkipReason> {
    let mut names = pool.with_role(Role::ControlPlane).map(|(name, _)| name);
    if let Some(name) = names.find(|name| context.fleet.maintenance_windows.contains_key(*name)) {
        let hint = hint!("run {}", suggest!("server return", "{name}"));
        return Some(SkipReason::new(
            format!("the control plane {name} is in maintenance"),
            hint,
        ));
    }

    let ControlPlaneCount { ready, total } = context.healthy(pool);
    let show = format!(
        "repair the control planes first; see {}",
        shell!("pooldeck pool show {}", pool.name)
    );
    if ready < total {
        return Some(SkipReason::new(
            format!("only {ready} of {total} control planes are Ready"),
            show,
        ));
    }

    // If etcd's state is unknown, `health::check_quorum` rejects the steps that stop a member.
    let Ok(Some(etcd)) = context.health(pool).etcd() else {
        return None;
    };
    let is_healthy = etcd.members.iter().all(|member| member.status.is_ok());
    (!is_healthy).then(|| SkipReason::new("an etcd member is down", show))
}

/// Marks the plan as rolling, and previews the `skipped` members.
pub(crate) fn describe<R>(draft: &mut Draft<R>, skipped: &Skipped) {
    draft.policy.rolling = true;
    for (name, SkipReason { reason, .. }) in skipped {
        draft.policy.omitted.insert(name.clone(), reason.clone());
        let message =
            format!("skips {name} ({reason}); an alert lasts until that server has caught up");
        draft.summary.warn(WarningKind::Disruption, name, message);
    }
}
