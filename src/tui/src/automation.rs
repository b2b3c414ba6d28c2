//! Menu actions for auto-heal and autoscale: proposals and manual repairs.

use pooldeck_model::{
    ConnectErrorKind, Role,
    health::{FaultKind, NodeRemedy},
};
use pooldeck_planner::ops::{Repair, Replace};
use pooldeck_state::{
    status::{ServerCondition, ServerRow, automation::decisions},
    store::{command::CommandKind, decision::DecisionState, metadata::MetadataUpdate},
};

use crate::{
    actions::{Action, Target},
    context::Context,
    screens::review::Review,
};

/// Returns a review for each plan that automation offers for the target.
pub fn proposals(ctx: &Context, target: &Target) -> Vec<Action> {
    let offered = decisions(&ctx.status.snapshot, ctx.now)
        .iter()
        .filter(|it| {
            it.verdict.state != DecisionState::Acting
                && match target {
                    Target::Pool(name, _) => it.pool == *name,
                    Target::Servers(names) => {
                        it.server.as_ref().is_some_and(|name| names.contains(name))
                    }
                    _ => false,
                }
        });
    offered
        .filter_map(|it| {
            let subject = it
                .server
                .as_ref()
                .map_or(it.pool.as_str(), |name| name.as_str());
            Some(Action::new(
                format!("Review {} proposal for {subject}", it.automation),
                Review::new(it.verdict.request()?.clone()),
            ))
        })
        .collect()
}

/// Returns the ways to repair, replace or reinstate one server.
pub fn for_server(ctx: &Context, row: &ServerRow) -> Vec<Action> {
    let (name, mut actions) = (&row.name, Vec::new());
    let is_quarantined = ctx.status.snapshot.fleet.quarantined.contains_key(name);
    if let Some(pool) = &row.pool {
        let is_worker = row.role == Some(Role::Worker);
        let repair = |reboot| {
            Review::new(Repair {
                pool: pool.clone(),
                server: name.clone(),
                reboot,
            })
        };
        let remedy = match row.condition {
            ServerCondition::ConnectFailed(ConnectErrorKind::MachineIdMismatch) => {
                Some(NodeRemedy::Rejoin)
            }
            _ => row.fault.as_ref().and_then(|fault| fault.remedy.on_node()),
        };
        if let Some(remedy) = remedy {
            actions.push(Action::new(
                format!("Repair {name}: {}", remedy.label()),
                repair(false),
            ));
        }
        if row.condition == ServerCondition::Fault(FaultKind::NotReady)
            && remedy != Some(NodeRemedy::Reboot)
        {
            actions.push(Action::new(
                format!("Reboot {name} without drain"),
                repair(true),
            ));
        }
        let replace = Replace::new(pool.clone(), name.clone());
        actions.push(Action::new(
            format!("Replace {name}"),
            Review::new(replace.clone()),
        ));
        if is_worker
            && !is_quarantined
            && matches!(
                row.condition,
                ServerCondition::Fault(FaultKind::NotReady) | ServerCondition::Down
            )
        {
            actions.push(Action::new(
                format!("Replace {name} but keep its Node"),
                Review::new(Replace {
                    keep_node: true,
                    ..replace
                }),
            ));
        }
    }
    if is_quarantined {
        let command = CommandKind::UpdateMetadata(MetadataUpdate::EndQuarantine(name.clone()));
        actions.push(Action::command(
            ctx,
            format!("End quarantine of {name}"),
            "Do this once the server is repaired. Pools can then use it again.",
            command,
        ));
    }
    actions
}
