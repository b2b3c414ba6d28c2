//! Decides when to renew a pool's control-plane certificates.

use jiff::{SignedDuration, Timestamp};
use pooldeck_model::{
    AutomationMode, Pool, Role, cluster::cluster_health::RENEW_BEFORE, fleet::open_run::NewRun,
};
use pooldeck_planner::ops::{RenewCerts, Request};
use pooldeck_state::{
    run::{Outcome, Run},
    store::decision::Verdict,
};

use super::scan::{HISTORY, Scan};

/// Decides on a renewal, by the control plane whose certificates expire first. Returns `None` while
/// no renewal is due.
pub(super) fn decide<'a>(scan: &Scan<'a>, pool: &'a Pool) -> Option<Verdict> {
    let (server, expires) = pool
        .with_role(Role::ControlPlane)
        // A run skips control planes that it cannot change, so counting them would repeat it forever.
        .filter(|(name, _)| scan.context.can_change(name))
        .filter_map(|(name, _)| Some((name, scan.snapshot.observed.renewal_deadline(pool, name)?)))
        .min_by_key(|(_, expires)| *expires)?;
    let remaining = expires.duration_since(scan.now);
    if remaining > RENEW_BEFORE {
        return None;
    }

    // Short-lived certificates are within `RENEW_BEFORE` of their expiry right after a renewal.
    let renewed = renewals(scan, pool).find(|run| run.outcome == Some(Outcome::Succeeded));
    if renewed.is_some_and(|run| remaining > lead_time(run.last_event_at, expires)) {
        return None;
    }

    let fleet = &scan.snapshot.fleet;
    let mut open = fleet.runs_of(pool).into_iter().rev();
    if let Some(run) = open.find(|run| fleet.passage(*run, NewRun::Repair).is_none()) {
        return Some(Verdict::waiting(format!("run {run} is in progress"), None));
    }

    // Do not repeat a recent renewal. After a successful one, this covers the time until the next
    // probe reports the new certificates.
    if let Some(run) = renewals(scan, pool).next()
        && scan.is_within(run.last_event_at, HISTORY)
    {
        if run.outcome == Some(Outcome::Succeeded) {
            return None;
        }
        let reason = format!("run {} did not succeed; trying again", run.id());
        return Some(Verdict::waiting(reason, Some(run.last_event_at + HISTORY)));
    }

    // Without current data, the plan would treat healthy control planes as down. Once the
    // certificates have expired, that data may never arrive.
    let has_expired = !remaining.is_positive();
    if !has_expired && let Err(verdict) = scan.cluster(pool) {
        return Some(verdict);
    }

    let verb = if has_expired { "expired" } else { "expire" };
    Some(Verdict::execute_if(
        pool.settings.automation.renew_certs == AutomationMode::Auto,
        format!(
            "certificates on {server} {verb} on {}",
            expires.strftime("%-d %b %Y")
        ),
        RenewCerts {
            pool: pool.name.clone(),
        },
    ))
}

/// Returns the pool's renewal runs, newest first.
fn renewals<'a>(scan: &Scan<'a>, pool: &'a Pool) -> impl Iterator<Item = &'a Run> {
    scan.runs(pool)
        .filter(|run| matches!(run.plan().request, Request::RenewCerts(_)))
}

/// Returns how long before `expires` a certificate from the renewal at `renewed` is due. One with a
/// short validity period is due after two thirds of it, as in cert-manager, instead of at once.
fn lead_time(renewed: Timestamp, expires: Timestamp) -> SignedDuration {
    (expires.duration_since(renewed) / 3).clamp(SignedDuration::ZERO, RENEW_BEFORE)
}
