//! Menu actions for auto-heal and autoscale: proposals, settings and manual repairs.

use std::str::FromStr;

use super::{
    actions::{Action, Target},
    context::Context,
    screens::{dialog::Dialog, review::Review},
};
use crate::{
    model::{
        AutomationSettings, Bytes, Capacity, Diagnostic, Pool, Role,
        automation::{parse_duration, parse_memory_limit},
        health::{FaultKind, NodeRemedy, Remedy},
    },
    ops::{Repair, Replace},
    status::{ServerCondition, ServerRow, automation::decisions},
    store::{command::CommandKind, decision::DecisionState, metadata::MetadataUpdate},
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

/// Returns the dialogs that change the pool's settings.
pub fn settings(pool: &Pool) -> [Action; 3] {
    const MODES: &str = "off, propose or auto";
    let current = pool.automation;
    let text = "`propose` raises an alert with a plan. `auto` restarts, reboots, replaces and powers off NotReady workers without confirmation. `off` does neither.";
    let heal = dialog(pool, "auto-heal", text, |old, values| {
        Ok(AutomationSettings {
            auto_heal: values[0].parse()?,
            heal_after: parse_duration(values[1])?,
            priority: number(values[2])?,
            ..old
        })
    })
    .field("Mode", MODES)
    .value(current.auto_heal.to_string())
    .field("Grace period", "such as 5m")
    .value(format!("{:#}", current.heal_after))
    .field("Pool priority", "the highest gets the last spare")
    .value(current.priority.to_string());

    let memory = |limit: Bytes| {
        if limit.0 == 0 {
            "0".to_owned()
        } else {
            limit.exact()
        }
    };
    let text = "`propose` raises an alert with a plan. `auto` adds and drains workers without confirmation. `off` does neither. A maximum of 0 is unlimited.";
    let scale = dialog(pool, "autoscale", text, |old, values| {
        Ok(AutomationSettings {
            autoscale: values[0].parse()?,
            min: Capacity::new(number(values[1])?, parse_memory_limit(values[3])?),
            max: Capacity::new(number(values[2])?, parse_memory_limit(values[4])?),
            headroom: number(values[5])?,
            ..old
        })
    })
    .field("Mode", MODES)
    .value(current.autoscale.to_string())
    .field("Min cores", "")
    .value(current.min.cores.to_string())
    .field("Max cores", "")
    .value(current.max.cores.to_string())
    .field("Min memory", "such as 64GiB")
    .value(memory(current.min.memory))
    .field("Max memory", "such as 1TiB")
    .value(memory(current.max.memory))
    .field("Headroom %", "")
    .value(current.headroom.to_string());

    let text = "30 days before they expire, `propose` offers a plan and `auto` renews them without confirmation. The alert is raised in every mode.";
    let renew = dialog(pool, "certificate renewal", text, |old, values| {
        Ok(AutomationSettings {
            renew_certs: values[0].parse()?,
            ..old
        })
    })
    .field("Mode", MODES)
    .value(current.renew_certs.to_string());
    [heal, scale, renew].map(Action::dialog)
}

fn dialog(
    pool: &Pool,
    subject: &str,
    text: &str,
    parse: fn(AutomationSettings, &[&str]) -> Result<AutomationSettings, Diagnostic>,
) -> Dialog {
    let name = pool.name.clone();
    Dialog::new(
        format!("Configure {subject} of {name}"),
        text,
        move |ctx, values| {
            let current = ctx
                .status
                .snapshot
                .fleet
                .pools
                .get(&name)
                .map(|it| it.automation);
            let settings = parse(current.unwrap_or_default(), values)?;
            settings.validate()?;
            Ok(CommandKind::UpdateMetadata(MetadataUpdate::Automation {
                pool: name.clone(),
                settings,
            })
            .into())
        },
    )
}

fn number<T: FromStr>(text: &str) -> Result<T, Diagnostic> {
    text.parse().map_err(|_| {
        Diagnostic::invalid_input(format!("invalid number `{text}`"), "type a whole number")
    })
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
        let remedy = row.fault.as_ref().map(|it| &it.remedy);
        if let Some(Remedy::Node(remedy)) = remedy {
            actions.push(Action::new(
                format!("Repair {name}: {}", remedy.label()),
                repair(false),
            ));
        }
        if row.condition == ServerCondition::Fault(FaultKind::NotReady)
            && remedy != Some(&Remedy::Node(NodeRemedy::Reboot))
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
            format!("End quarantine of {name}"),
            "Do this once the server is repaired. Pools can then use it again.",
            command,
        ));
    }
    actions
}
