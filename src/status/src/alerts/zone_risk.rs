//! The alert for a production pool that the failure of one zone takes down.

use std::collections::BTreeSet;

use pooldeck_model::{Endpoint, Fleet, Hint, Pool, Role, ServerName, hint, hint::quoted, suggest};
use pooldeck_planner::ops::Request;
use pooldeck_state::store::snapshot::Snapshot;

use super::{Alert, AlertKind, AlertTarget};
use crate::{resilience, resilience::ZoneLoss};

/// The fewest etcd members that keep quorum after losing one, and likewise the fewest zones.
const REDUNDANT: usize = 3;

pub(super) fn detect(snapshot: &Snapshot, pool: &Pool) -> Option<Alert> {
    if !pool.is_production() {
        return None;
    }

    // Servers are members from the start of their run, but protect nothing until they have joined.
    if let Some(run) = snapshot.open_run_of(&pool.name)
        && let Request::ResizeControlPlanes(request) = &run.plan().request
        && request.count > 1
        && let (_, 1) = run.plan().summary.quorum.before
    {
        let mut before = pool.clone();
        before
            .members
            .retain(|name, _| !run.plan().policy.joining.contains(name));
        let hint = format!("wait for run {}, which adds control planes", run.id()).into();
        return Some(Alert {
            hint,
            ..assess(&snapshot.fleet, &before)?
        });
    }
    assess(&snapshot.fleet, pool)
}

/// Returns the alert for the placement of the pool's members, if one zone has too many.
fn assess(fleet: &Fleet, pool: &Pool) -> Option<Alert> {
    let (zone, loss) = resilience::fatal_zone(fleet, pool)?;

    let outage = loss.outage(pool);
    let total = pool.with_role(Role::ControlPlane).count();
    let message = match loss {
        ZoneLoss::ControlPlanes { member, .. } if total == 1 => {
            format!("only 1 control plane: losing {member} {outage}")
        }
        ZoneLoss::ControlPlanes { count, .. } => {
            format!("{count} of {total} control planes are in zone {zone}: losing it {outage}")
        }
        ZoneLoss::Endpoint | ZoneLoss::Nodes => format!("losing zone {zone} {outage}"),
    };

    let hint = match loss {
        ZoneLoss::ControlPlanes { .. } if pool.external_etcd => {
            "add a control plane in another zone with kubeadm; pooldeck adds them only with stacked etcd".into()
        }
        ZoneLoss::ControlPlanes { .. } if total < REDUNDANT => add_control_planes(fleet, pool),
        ZoneLoss::ControlPlanes { member, .. } => move_control_plane(fleet, pool, member),
        ZoneLoss::Endpoint => hint!("serve the API on a virtual IP with {}", set_endpoint(pool)),
        ZoneLoss::Nodes => hint!(
            "add a worker in another zone with {}",
            suggest!("pool resize", "{} --cores +1 --only {}", pool.name, quoted(&format!("zone!={zone}")))
        ),
    };

    let target = AlertTarget::Pool(pool.name.clone());
    Some(Alert::new(target, AlertKind::ZoneRisk, message, hint).advice())
}

/// Suggests three control planes. Even in too few zones, they survive the loss of a server.
fn add_control_planes(fleet: &Fleet, pool: &Pool) -> Hint {
    let resize = suggest!("pool resize", "{} --control-planes {REDUNDANT}", pool.name);

    // kubeadm joins no control plane to a cluster without a `controlPlaneEndpoint`.
    let steps = if matches!(pool.endpoint, Endpoint::Direct(_)) {
        hint!(
            "give the API a shared address with {}, then run {}",
            set_endpoint(pool),
            resize
        )
    } else {
        hint!("run {}", resize)
    };

    let zones = zone_count(fleet);
    if zones >= REDUNDANT {
        return steps;
    }
    hint!(
        "{} to survive the loss of a server; surviving that of a zone takes {REDUNDANT} zones, and the fleet has {zones}",
        steps
    )
}

/// Suggests replacing `member`. The planner prefers a spare in the zone with the fewest control planes.
fn move_control_plane(fleet: &Fleet, pool: &Pool, member: &ServerName) -> Hint {
    let zones = zone_count(fleet);
    if zones < REDUNDANT {
        return format!("etcd needs {REDUNDANT} zones to survive the loss of any one, but the fleet has {zones}; add servers in another zone, or keep backups off-site and acknowledge this alert").into();
    }

    let count = pool.intended_control_planes();
    hint!(
        "move one to a spare in another zone with {}",
        suggest!(
            "pool resize",
            "{} --control-planes {count} --remove {member}",
            pool.name
        )
    )
}

fn set_endpoint(pool: &Pool) -> Hint {
    suggest!("pool set-endpoint", "{} --vip ADDRESS", pool.name)
}

/// Counts the zones that have an enabled server.
fn zone_count(fleet: &Fleet) -> usize {
    let enabled = fleet.servers.values().filter(|server| server.enabled);
    let zones: BTreeSet<_> = enabled.filter_map(|server| server.zone.as_ref()).collect();
    zones.len()
}
