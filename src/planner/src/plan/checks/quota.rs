//! Rejects a plan that would take the pools of a scope above their quota.

use pooldeck_model::{Diagnostic, Fleet, Role, ServerName, auth::quota::QuotaUsage};

use crate::plan::{Action, Plan, PlanRequest};

/// Fails with `PermissionDenied` if `plan` and its successors together exceed a quota.
pub fn check<R: PlanRequest>(fleet: &Fleet, plan: &Plan<R>) -> Result<(), Diagnostic> {
    for quota in fleet.quotas.values() {
        let members: Vec<_> = plan
            .pools()
            .filter(|pool| quota.scope.covers(&pool.name))
            .flat_map(|pool| &pool.members)
            .map(|(name, member)| (name, member.capacity))
            .collect();
        if !members.is_empty() {
            QuotaUsage::new(quota, fleet).check(&members, healed_server(fleet, plan))?;
        }
    }
    Ok(())
}

/// Returns the one server that `plan` makes up for, if it heals its pool.
fn healed_server<'a, R>(fleet: &'a Fleet, plan: &'a Plan<R>) -> Option<&'a ServerName> {
    if let Some(replaced) = &plan.policy.replaces {
        return Some(replaced);
    }

    // A restore can replace several control planes, but only the largest is exempt.
    let planned = plan.pool.as_ref()?;
    let mut actions = plan.steps.iter().map(|step| step.action);
    if actions.any(|action| action == Action::RestoreControlPlane) {
        let cores = |name: &&ServerName| Some(planned.members.get(*name)?.capacity.cores);
        return plan.policy.leaving.iter().max_by_key(cores);
    }

    // A failed control plane leaves before its replacement joins. If that join fails, a later run
    // adds the missing one.
    let pool = fleet.pools.get(&planned.name)?;
    let intended = usize::from(pool.intended_control_planes());
    let completes_control_planes = pool.with_role(Role::ControlPlane).count() < intended
        && planned.with_role(Role::ControlPlane).count() == intended;
    if !completes_control_planes {
        return None;
    }

    fleet
        .quarantined
        .iter()
        .filter(|(_, quarantine)| quarantine.pool == pool.name)
        .max_by_key(|(_, quarantine)| quarantine.since)
        .map(|(name, _)| name)
}
