//! Servers that are not what the record says: traces on a free one, two names for one, a clock that goes wrong.

use jiff::Timestamp;

use super::{Area, Finding, all_found};
use crate::{
    model::{Facts, ServerName},
    store::{metadata::Severity, snapshot::Snapshot},
};

/// Certificates and leases bear half a minute, which makes a server unfit; people who compare logs bear less.
const SKEWED: f64 = 5.0;
/// From there on a free server is unfit, and shown as such.
const UNFIT: f64 = 30.0;

pub(super) fn all(snapshot: &Snapshot, now: Timestamp) -> Vec<Finding> {
    let mut found = twins(snapshot);
    found.extend(unseen(snapshot));
    for (name, facts) in all_found(snapshot, now) {
        found.extend(marks(snapshot, name, facts));
    }
    found.extend(clocks(snapshot, now));
    found
}

fn finding(
    name: &ServerName,
    severity: Severity,
    text: String,
    todo: impl Into<String>,
) -> Finding {
    Finding::new(severity, (Area::Servers, name.as_str()), text, todo)
}

/// Of whom nothing is known nothing can be wrong either.
fn unseen(snapshot: &Snapshot) -> Option<Finding> {
    let seen = &snapshot.observed.servers;
    let nobody = seen.values().all(|it| it.last_seen.is_none());
    (nobody && !snapshot.fleet.servers.is_empty()).then(|| {
        let todo = "`pooldeck server check` looks at them, and says why one does not answer";
        let text = "none of them was ever seen: nothing is known of what runs there";
        Finding::new(Severity::Warning, (Area::Servers, "servers"), text, todo)
    })
}

fn twins(snapshot: &Snapshot) -> Vec<Finding> {
    let twins = snapshot.fleet.duplicates.iter();
    let twin = |(name, own): (&ServerName, &ServerName)| {
        let text = format!("it is the same machine as {own}: nothing is done under this name");
        let todo = format!(
            "take one of the two out of the inventory; `pooldeck server forget {name}` if a machine was cloned and has an id of its own now"
        );
        finding(name, Severity::Warning, text, todo)
    };
    twins.map(twin).collect()
}

/// What we wrote stands on a server that nobody holds.
fn marks(snapshot: &Snapshot, name: &ServerName, facts: &Facts) -> Option<Finding> {
    let fleet = &snapshot.fleet;
    let free = fleet.pool_of(name).is_none()
        && !fleet.pending_cleanups.contains_key(name)
        && facts.claim.is_none();
    (free && !facts.marks.is_empty()).then(|| {
        let text = format!("it is free, and traces of a pool are on it: {}", facts.marks.join(", "));
        let todo = "look in /etc/hosts, /etc/fstab, /etc/containerd and /etc/systemd/system for what pooldeck marked, and remove it by hand";
        finding(name, Severity::Warning, text, todo)
    })
}

fn clocks(snapshot: &Snapshot, now: Timestamp) -> Vec<Finding> {
    let used =
        |name: &ServerName| snapshot.is_enabled(name) || snapshot.fleet.pool_of(name).is_some();
    let ahead: Vec<(&ServerName, f64)> = all_found(snapshot, now)
        .filter(|(name, _)| used(name))
        .map(|(name, facts)| (name, facts.clock_ahead))
        .collect();
    let off = |(_, ahead): &&(&ServerName, f64)| SKEWED < ahead.abs();
    let skewed: Vec<_> = ahead.iter().filter(off).collect();
    // Where most of them are wrong, it is not they.
    if 2 < skewed.len() && ahead.len() < skewed.len() * 2 {
        return vec![Finding::new(
            Severity::Critical,
            (Area::Captain, "captain"),
            format!(
                "{} of {} servers have another time than the captain's host",
                skewed.len(),
                ahead.len()
            ),
            "`timedatectl` on the captain's host: its clock is the one that is wrong",
        )];
    }
    let said = |name: &ServerName, ahead: f64| {
        snapshot.fleet.pool_of(name).is_none() && UNFIT < ahead.abs()
    };
    let silent = skewed
        .into_iter()
        .filter(|(name, ahead)| !said(name, *ahead));
    silent
        .map(|(name, ahead)| {
            let direction = if 0.0 < *ahead { "ahead" } else { "behind" };
            let text = format!("its clock is {:.0} s {direction}", ahead.abs());
            finding(
                name,
                Severity::Warning,
                text,
                "`timedatectl` on it: set up a time service (chrony, systemd-timesyncd)",
            )
        })
        .collect()
}
