//! A cache of summarized objects, maintained from watch events.

use std::{
    collections::BTreeMap,
    fmt::{self, Debug, Write},
};

use kube::{Resource, ResourceExt, runtime::watcher::Event};
use pooldeck_model::RemoteName;

/// Limit on one summary. That of a typical pod takes about 1 KiB.
const MAX_SUMMARY_BYTES: usize = 64 * 1024;

/// Summaries by `NAMESPACE/NAME`. A relist is staged and swapped in atomically, so readers never
/// see a partial list.
#[derive(Debug)]
pub(super) struct WatchCache<T> {
    current: Summaries<T>,
    staged: Summaries<T>,
    synced: bool,
}

#[derive(Debug)]
struct Summaries<T> {
    items: BTreeMap<String, T>,
    /// The sum of [`size`] over `items`.
    bytes: usize,
    /// The size of the largest summary that was ever inserted.
    largest: usize,
}

impl<T: Debug> Summaries<T> {
    const fn new() -> Self {
        Self {
            items: BTreeMap::new(),
            bytes: 0,
            largest: 0,
        }
    }

    fn insert(&mut self, name: String, summary: T) {
        self.remove(&name);
        let size = size(&name, &summary);
        self.bytes += size;
        self.largest = self.largest.max(size);
        self.items.insert(name, summary);
    }

    fn remove(&mut self, name: &str) -> bool {
        let removed = self.items.remove(name);
        self.bytes -= removed.as_ref().map_or(0, |summary| size(name, summary));
        removed.is_some()
    }
}

/// Estimates the memory of a summary from its `Debug` output, which covers every copied string.
fn size(name: &str, summary: &dyn Debug) -> usize {
    struct Counter(usize);

    impl Write for Counter {
        fn write_str(&mut self, text: &str) -> fmt::Result {
            self.0 += text.len();
            Ok(())
        }
    }

    let mut counter = Counter(name.len());
    // Counting cannot fail.
    write!(counter, "{summary:?}").ok();
    counter.0
}

impl<T: PartialEq + Debug> WatchCache<T> {
    pub(super) const fn new() -> Self {
        Self {
            current: Summaries::new(),
            staged: Summaries::new(),
            synced: false,
        }
    }

    /// Returns `None` until the first list is complete.
    pub(super) fn items(&self) -> Option<&BTreeMap<String, T>> {
        self.synced.then_some(&self.current.items)
    }

    /// Resets the cache to unknown and returns whether it was synced.
    pub(super) fn invalidate(&mut self) -> bool {
        std::mem::replace(self, Self::new()).synced
    }

    /// Returns the estimated size of the summaries. A relist needs up to twice as much.
    ///
    /// # Errors
    /// If there are more than `max_count`, or one is too large. `kind` is plural.
    pub(super) fn measure(&self, kind: &str, max_count: usize) -> Result<usize, String> {
        let Self {
            current, staged, ..
        } = self;
        if current.items.len().max(staged.items.len()) > max_count {
            return Err(format!(
                "the number of {kind} exceeds the limit of {max_count}"
            ));
        }

        if current.largest.max(staged.largest) > MAX_SUMMARY_BYTES {
            let limit = MAX_SUMMARY_BYTES / 1024;
            return Err(format!(
                "one of the {kind} exceeds the limit of {limit} KiB"
            ));
        }

        Ok(current.bytes.max(staged.bytes))
    }

    /// Applies an event and returns whether the visible contents changed.
    pub(super) fn apply<K: Resource>(&mut self, event: Event<K>, summarize: fn(&K) -> T) -> bool {
        match event {
            Event::Apply(object) => {
                let summary = summarize(&object);
                if self.current.items.get(&name(&object)) == Some(&summary) {
                    return false;
                }
                self.current.insert(name(&object), summary);
                true
            }
            Event::Delete(object) => self.current.remove(&name(&object)),
            Event::Init => {
                self.staged = Summaries::new();
                false
            }
            Event::InitApply(object) => {
                self.staged.insert(name(&object), summarize(&object));
                false
            }
            Event::InitDone => {
                let staged = std::mem::replace(&mut self.staged, Summaries::new());
                let changed = !self.synced || staged.items != self.current.items;
                self.current = staged;
                self.synced = true;
                changed
            }
        }
    }
}

/// Returns the cache key of an object, under which it is also displayed.
pub(super) fn name(object: &impl Resource) -> String {
    let name = RemoteName::sanitize(&object.name_any());
    match object.namespace() {
        Some(namespace) => format!("{}/{name}", RemoteName::sanitize(&namespace)),
        None => name.into(),
    }
}

#[cfg(test)]
mod tests {
    use k8s_openapi::api::core::v1::Node;

    use super::*;

    fn node(name: &str, cordoned: bool) -> Node {
        let json =
            serde_json::json!({"metadata": {"name": name}, "spec": {"unschedulable": cordoned}});
        serde_json::from_value(json).unwrap()
    }

    fn cordoned(node: &Node) -> bool {
        node.spec
            .as_ref()
            .is_some_and(|spec| spec.unschedulable == Some(true))
    }

    fn replay(events: Vec<Event<Node>>) -> (WatchCache<bool>, Vec<bool>) {
        let mut cache = WatchCache::new();
        let changed = events
            .into_iter()
            .map(|event| cache.apply(event, cordoned))
            .collect();
        (cache, changed)
    }

    #[test]
    fn unknown_until_first_list_completes() {
        let (cache, _) = replay(vec![Event::Init, Event::InitApply(node("a", false))]);
        assert!(cache.items().is_none());
    }

    #[test]
    fn hostile_name_is_sanitized() {
        let hostile = Event::InitApply(node("x$(id)", false));
        let (cache, _) = replay(vec![Event::Init, hostile, Event::InitDone]);
        assert_eq!(
            cache.items().unwrap().keys().collect::<Vec<_>>(),
            ["x__id_"]
        );
    }

    #[test]
    fn relist_drops_missing_objects() {
        let (cache, changed) = replay(vec![
            Event::Init,
            Event::InitApply(node("a", false)),
            Event::InitApply(node("b", false)),
            Event::InitDone,
            Event::Init,
            Event::InitApply(node("b", false)),
            Event::InitDone,
        ]);
        assert_eq!(changed, [false, false, false, true, false, false, true]);
        assert_eq!(cache.items().unwrap().keys().collect::<Vec<_>>(), ["b"]);
    }

    #[test]
    fn invalidated_cache_is_unknown_not_empty() {
        let (mut cache, _) = replay(vec![Event::Init, Event::InitDone]);
        assert!(cache.items().is_some_and(BTreeMap::is_empty));
        assert!(cache.invalidate());
        assert!(cache.items().is_none() && !cache.invalidate());
    }

    #[test]
    fn limits_cover_an_unfinished_list() {
        let listed = ["a", "b"].map(|name| Event::InitApply(node(name, true)));
        let (mut cache, _) = replay(listed.into());
        assert_eq!(cache.measure("nodes", 2), Ok("atruebtrue".len()));
        assert!(cache.measure("nodes", 1).is_err());
        cache.apply(Event::InitDone, cordoned);
        cache.apply(Event::Apply(node("a", false)), cordoned);
        cache.apply(Event::Delete(node("b", true)), cordoned);
        assert_eq!(cache.measure("nodes", 1), Ok("afalse".len()));
    }

    #[test]
    fn oversized_summary_exceeds_the_limits() {
        let mut cache = WatchCache::new();
        let event = Event::InitApply(node("a", true));
        cache.apply(event, |_| "x".repeat(MAX_SUMMARY_BYTES));
        assert!(cache.measure("nodes", 2).is_err());
    }

    #[test]
    fn identical_summary_is_not_a_change() {
        let (cache, changed) = replay(vec![
            Event::Init,
            Event::InitApply(node("a", false)),
            Event::InitDone,
            Event::Apply(node("a", false)),
            Event::Apply(node("a", true)),
            Event::Delete(node("a", true)),
            Event::Delete(node("a", true)),
        ]);
        assert_eq!(changed[2..], [true, false, true, true, false]);
        assert!(cache.items().unwrap().is_empty());
    }
}
