//! A bounded cache of a cluster's Warning events, grouped by reason and object.

use std::{cmp::Reverse, collections::BTreeMap};

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::Event;
use kube::runtime::watcher;
use pooldeck_model::cluster::cluster_health::WarningEvent;

const MAX_REPORTED: usize = 20;

/// A crash loop can emit thousands of events. At about 300 bytes each, this stays below 100 kB.
const MAX_CACHED: usize = 256;

/// The API server's default event TTL.
const MAX_AGE: SignedDuration = SignedDuration::from_hours(1);

const MAX_CLOCK_SKEW: SignedDuration = SignedDuration::from_mins(5);
const MAX_MESSAGE_CHARS: usize = 160;

/// The event's reason and involved object.
type WarningKey = (String, String);

/// The latest warning for each reason and object.
#[derive(Debug, Default)]
pub(super) struct WarningCache {
    current: BTreeMap<WarningKey, WarningEvent>,
    /// The list in progress, which replaces `current` once it is complete.
    staged: BTreeMap<WarningKey, WarningEvent>,
    synced: bool,
}

impl WarningCache {
    /// Applies a watch event and returns whether the visible contents changed.
    pub(super) fn apply(&mut self, event: watcher::Event<Event>) -> bool {
        match event {
            watcher::Event::Apply(event) => {
                to_warning(&event).is_some_and(|warning| merge(&mut self.current, warning))
            }
            watcher::Event::InitApply(event) => {
                if let Some(warning) = to_warning(&event) {
                    merge(&mut self.staged, warning);
                }
                false
            }
            watcher::Event::Init => {
                self.staged.clear();
                false
            }
            watcher::Event::InitDone => {
                self.current = std::mem::take(&mut self.staged);
                self.synced = true;
                true
            }
            // Deletions are TTL expiries, which `recent` handles by age.
            watcher::Event::Delete(_) => false,
        }
    }

    /// Returns the latest warning with this reason for each pod, by `namespace/name`.
    pub(super) fn of_pods(&self, reason: &str) -> impl Iterator<Item = (&str, &WarningEvent)> {
        let matching = self
            .current
            .values()
            .filter(move |warning| warning.reason == reason);
        matching.filter_map(|warning| Some((warning.object.strip_prefix("pod ")?, warning)))
    }

    /// The latest warnings of the past hour, newest first; `None` until the first list is complete.
    pub(super) fn recent(&self, now: Timestamp) -> Option<Vec<WarningEvent>> {
        if !self.synced {
            return None;
        }

        // Events dated far in the future would permanently displace all others.
        let ages = -MAX_CLOCK_SKEW..MAX_AGE;
        let mut all: Vec<&WarningEvent> = self
            .current
            .values()
            .filter(|warning| ages.contains(&now.duration_since(warning.last)))
            .collect();

        all.sort_by(|a, b| b.last.cmp(&a.last).then_with(|| a.object.cmp(&b.object)));
        Some(all.into_iter().take(MAX_REPORTED).cloned().collect())
    }
}

/// Merges a warning into its group and returns whether it was newer.
fn merge(all: &mut BTreeMap<WarningKey, WarningEvent>, warning: WarningEvent) -> bool {
    let key = (warning.reason.clone(), warning.object.clone());
    if let Some(known) = all.get_mut(&key) {
        if warning.last <= known.last {
            return false;
        }
        // A group can span several Event objects, each with a count of its own.
        *known = WarningEvent {
            count: warning.count.max(known.count + 1),
            ..warning
        };
        return true;
    }

    all.insert(key, warning);
    if all.len() > MAX_CACHED {
        // A flood in one namespace must not displace the warnings of the others.
        let mut counts: BTreeMap<_, usize> = BTreeMap::new();
        for warning in all.values() {
            *counts.entry(namespace(warning)).or_default() += 1;
        }
        let oldest = all
            .iter()
            .max_by_key(|(_, warning)| (counts[namespace(warning)], Reverse(warning.last)))
            .map(|(key, _)| key.clone());
        all.remove(&oldest.unwrap_or_default());
    }
    true
}

/// Returns the namespace of the warning's object, or an empty string if it has none.
fn namespace(warning: &WarningEvent) -> &str {
    let (kind_and_namespace, _) = warning.object.split_once('/').unwrap_or_default();
    kind_and_namespace.rsplit(' ').next().unwrap_or_default()
}

/// Converts a Kubernetes Event of type `Warning`. Returns `None` for other types, and for an Event
/// without a timestamp.
fn to_warning(event: &Event) -> Option<WarningEvent> {
    if event.type_.as_deref() != Some("Warning") {
        return None;
    }

    // Which fields are set depends on the version of the events API that the reporter uses. `None`
    // is less than any time.
    let series = event.series.as_ref();
    let last_observed = series.and_then(|series| Some(series.last_observed_time.as_ref()?.0));
    let last_timestamp = event.last_timestamp.as_ref().map(|time| time.0);
    let event_time = event.event_time.as_ref().map(|time| time.0);
    let last = last_observed.max(last_timestamp).max(event_time)?;
    let count = series
        .and_then(|series| series.count)
        .or(event.count)
        .unwrap_or(1);

    let object = &event.involved_object;
    let name = object.name.as_deref().unwrap_or_default();
    let qualified_name = match object.namespace.as_deref() {
        Some(namespace) if !namespace.is_empty() => format!("{namespace}/{name}"),
        _ => name.to_owned(),
    };
    let kind = object.kind.as_deref().unwrap_or_default();
    // The event's author chooses the kind, which must not imitate or displace the namespace.
    let kind = kind.chars().filter(char::is_ascii_alphanumeric);
    let kind = kind.take(63).collect::<String>().to_lowercase();

    Some(WarningEvent {
        reason: sanitize(event.reason.as_deref().unwrap_or_default()),
        object: sanitize(&format!("{kind} {qualified_name}")),
        message: sanitize(shorten(event.message.as_deref().unwrap_or_default())),
        count: u64::try_from(count).unwrap_or(1),
        last,
    })
}

/// Truncates the text and replaces its control characters with spaces.
fn sanitize(text: &str) -> String {
    text.chars()
        .map(|c| if c.is_control() { ' ' } else { c })
        .take(MAX_MESSAGE_CHARS)
        .collect()
}

/// Drops the start of a sandbox error, up to the sandbox's ID, which would fill the message before its
/// cause begins.
fn shorten(message: &str) -> &str {
    let cause = message
        .split_once("for sandbox \"")
        .and_then(|(_, rest)| rest.split_once("\": "));
    cause.map_or(message, |(_, cause)| cause)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn event(reason: &str, object: &str, minute: u32, count: i32) -> Event {
        serde_json::from_value(json!({
            "metadata": {"name": format!("{object}.{minute}"), "namespace": "shop"},
            "involvedObject": {"kind": "Pod", "namespace": "shop", "name": object},
            "reason": reason, "type": "Warning", "message": "back-off\nrestarting", "count": count,
            "lastTimestamp": format!("2026-11-21T12:{minute:02}:00Z"),
        }))
        .unwrap()
    }

    fn at(minute: u32) -> Timestamp {
        format!("2026-11-21T12:{minute:02}:00Z").parse().unwrap()
    }

    #[test]
    fn unknown_until_first_list_completes() {
        let mut warnings = WarningCache::default();
        warnings.apply(watcher::Event::Init);
        warnings.apply(watcher::Event::InitApply(event("BackOff", "api-1", 1, 1)));
        assert_eq!(warnings.recent(at(2)), None);
        assert!(warnings.apply(watcher::Event::InitDone));
        assert_eq!(warnings.recent(at(2)).unwrap().len(), 1);
    }

    #[test]
    fn groups_by_reason_and_object_and_expires() {
        let mut warnings = WarningCache::default();
        warnings.apply(watcher::Event::InitDone);
        for (minute, count) in [(1, 1), (3, 7), (2, 2)] {
            warnings.apply(watcher::Event::Apply(event(
                "BackOff", "api-1", minute, count,
            )));
        }
        warnings.apply(watcher::Event::Apply(event("Unhealthy", "api-2", 30, 1)));
        let all = warnings.recent(at(40)).unwrap();
        let lines: Vec<_> = all
            .iter()
            .map(|warning| (&*warning.reason, &*warning.object, warning.count))
            .collect();
        assert_eq!(
            lines,
            [
                ("Unhealthy", "pod shop/api-2", 1),
                ("BackOff", "pod shop/api-1", 7)
            ]
        );
        assert_eq!(all[1].message, "back-off restarting");
        let later = at(40) + SignedDuration::from_mins(25);
        assert_eq!(warnings.recent(later).unwrap().len(), 1, "an hour old");
    }

    #[test]
    fn cache_size_is_bounded() {
        let mut warnings = WarningCache::default();
        warnings.apply(watcher::Event::InitDone);
        for n in 0..5000 {
            warnings.apply(watcher::Event::Apply(event(
                "BackOff",
                &format!("api-{n}"),
                n % 60,
                1,
            )));
        }
        assert_eq!(warnings.current.len(), MAX_CACHED);
        assert_eq!(warnings.recent(at(59)).unwrap().len(), MAX_REPORTED);
    }

    #[test]
    fn ignores_normal_events() {
        let mut normal = event("Pulled", "api-1", 1, 1);
        normal.type_ = Some("Normal".to_owned());
        let mut warnings = WarningCache::default();
        assert!(!warnings.apply(watcher::Event::Apply(normal)));
    }
}
