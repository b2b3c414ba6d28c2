//! Generates past outages, reboots and alerts for the timeline.

use std::ops::Range;

use jiff::{SignedDuration, Timestamp};
use pooldeck_model::{Fleet, Role, ServerName};
use pooldeck_state::store::{
    Commit, StoreError,
    incident::{INCIDENT_PREFIX, Incident, IncidentKind},
    json,
    metadata::{AlertId, AlertTarget, Severity},
};

/// The period in which [`failed_worker`] had no power, as durations before the demo's start.
pub const POWER_FAILURE: Range<SignedDuration> =
    SignedDuration::from_mins(470)..SignedDuration::from_mins(517);

/// Returns the worker of `web` that lost power during [`POWER_FAILURE`].
pub fn failed_worker(fleet: &Fleet) -> Option<&ServerName> {
    // The smallest one was a spare at that time; see `past_runs`.
    let workers = fleet.pools.get("web")?.with_role(Role::Worker);
    let largest = workers.max_by_key(|(_, member)| member.capacity.cores);
    largest.map(|(name, _)| name)
}

/// Adds the incidents to `commit`.
pub fn record(fleet: &Fleet, now: Timestamp, commit: &mut Commit) -> Result<(), StoreError> {
    use IncidentKind::{Alert, Outage, Reboot};
    use Severity::{Critical, Warning};

    let server = |name: &ServerName| AlertTarget::Server(name.clone());
    let worker = failed_worker(fleet).map(server);
    let batch = fleet.pools.get("batch");
    let flapping = batch.and_then(|pool| Some(server(pool.with_role(Role::Worker).next()?.0)));
    let batch = batch.map(|pool| AlertTarget::Pool(pool.name.clone()));
    let off = POWER_FAILURE.end.as_mins();
    let on = POWER_FAILURE.start.as_mins();
    let pending = Alert(AlertId::new("batch", "pods-pending"));

    // Pool, target, kind, severity, message, minutes since the start and the end, and occurrences.
    #[rustfmt::skip]
    let incidents = [
        ("batch", &batch, Outage, Critical, "API server unreachable: connection refused", [4420, 4414], 1),
        ("batch", &flapping, Outage, Warning, "SSH unreachable", [1290, 1262], 4),
        ("web", &worker, Outage, Critical, "NotReady and SSH unreachable", [off, on], 1),
        ("web", &worker, Reboot(None), Warning, "rebooted outside a run", [on + 1, on + 1], 1),
        ("batch", &batch, pending, Warning, "6 pods are Pending", [36, 31], 1),
    ];

    for (pool, target, kind, severity, message, minutes, count) in incidents {
        let Some(target) = target.clone() else {
            continue;
        };

        let [start, end] = minutes.map(|ago| now - SignedDuration::from_mins(ago));
        let incident = Incident {
            kind,
            target,
            pool: pool.parse().ok(),
            severity,
            message: message.to_owned(),
            started_at: start,
            ended_at: Some(end),
            cleared: true,
            count,
        };
        let key = format!("{INCIDENT_PREFIX}{:015}-0", start.as_millisecond());
        commit.writes.insert(key, Some(json(&incident)?));
    }
    Ok(())
}
