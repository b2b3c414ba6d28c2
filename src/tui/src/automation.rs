//! Menu actions for auto-heal and autoscale: proposals and manual repairs.

use pooldeck_model::{
    ConnectErrorKind, PoolName, Role,
    health::{FaultKind, NodeRemedy},
};
use pooldeck_planner::ops::{Repair, Replace};
use pooldeck_state::store::{
    command::CommandKind, decision::DecisionState, metadata::MetadataUpdate,
};
use pooldeck_status::{ServerCondition, ServerRow, automation::decisions};

use crate::{
    actions::{Action, Target},
    context::Context,
    screens::review::Review,
};

/// Returns a review for each plan that automation offers for the target.
pub fn proposals(ctx: &Context, target: &Target) -> Vec<Action> {
    let mut actions = Vec::new();
    for decision in decisions(&ctx.status.snapshot, ctx.now) {
        let server = decision.server.as_ref();
        let concerns_target = match target {
            Target::Pool(name, _) => decision.pool == *name,
            Target::Servers(names) => server.is_some_and(|name| names.contains(name)),
            _ => false,
        };
        if !concerns_target || decision.verdict.state == DecisionState::Acting {
            continue;
        }

        if let Some(request) = decision.verdict.request() {
            let subject = server.map_or(decision.pool.as_str(), |name| name.as_str());
            let label = format!("Review {} proposal for {subject}", decision.automation);
            actions.push(Action::new(label, Review::new(request.clone())));
        }
    }
    actions
}

/// Returns the ways to repair a member of `pool` in place.
fn repairs(pool: &PoolName, row: &ServerRow) -> Vec<Action> {
    let name = &row.name;
    let repair = Repair {
        pool: pool.clone(),
        server: name.clone(),
        reboot: false,
    };
    let mut actions = Vec::new();

    let remedy = match row.condition {
        ServerCondition::ConnectFailed(ConnectErrorKind::MachineIdMismatch) => {
            Some(NodeRemedy::Rejoin)
        }
        _ => row.fault.as_ref().and_then(|fault| fault.remedy.on_node()),
    };
    if let Some(remedy) = remedy {
        let label = format!("Repair {name}: {}", remedy.label());
        actions.push(Action::new(label, Review::new(repair.clone())));
    }

    // A NotReady node can also be rebooted, unless the repair above already does that.
    if row.condition == ServerCondition::Fault(FaultKind::NotReady)
        && remedy != Some(NodeRemedy::Reboot)
    {
        actions.push(Action::new(
            format!("Reboot {name} without drain"),
            Review::new(Repair {
                reboot: true,
                ..repair
            }),
        ));
    }
    actions
}

/// Returns the ways to repair, replace or reinstate one server.
pub fn for_server(ctx: &Context, row: &ServerRow) -> Vec<Action> {
    let name = &row.name;
    let is_quarantined = ctx.status.snapshot.fleet.quarantined.contains_key(name);
    let mut actions = Vec::new();

    if let Some(pool) = &row.pool {
        actions.extend(repairs(pool, row));

        let replace = Replace::new(pool.clone(), name.clone());
        actions.push(Action::new(
            format!("Replace {name}"),
            Review::new(replace.clone()),
        ));

        let has_failed = matches!(
            row.condition,
            ServerCondition::Fault(FaultKind::NotReady) | ServerCondition::Down
        );
        if row.role == Some(Role::Worker) && !is_quarantined && has_failed {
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
