//! A cache of summarized objects, maintained from watch events.

use std::collections::BTreeMap;

use kube::{Resource, ResourceExt, runtime::watcher::Event};

/// Summaries by `NAMESPACE/NAME`. A relist is staged and swapped in atomically, so readers never
/// see a partial list.
#[derive(Debug)]
pub(super) struct WatchCache<T> {
    current: BTreeMap<String, T>,
    staged: BTreeMap<String, T>,
    synced: bool,
}

impl<T: PartialEq> WatchCache<T> {
    pub(super) const fn new() -> Self {
        Self {
            current: BTreeMap::new(),
            staged: BTreeMap::new(),
            synced: false,
        }
    }

    /// Returns `None` until the first list is complete.
    pub(super) fn items(&self) -> Option<&BTreeMap<String, T>> {
        self.synced.then_some(&self.current)
    }

    /// Resets the cache to unknown and returns whether it was synced.
    pub(super) fn invalidate(&mut self) -> bool {
        std::mem::replace(self, Self::new()).synced
    }

    /// Applies an event and returns whether the visible contents changed.
    pub(super) fn apply<K: Resource>(&mut self, event: Event<K>, summarize: fn(&K) -> T) -> bool {
        match event {
            Event::Apply(object) => {
                let summary = summarize(&object);
                if self.current.get(&name(&object)) == Some(&summary) {
                    return false;
                }
                self.current.insert(name(&object), summary);
                true
            }
            Event::Delete(object) => self.current.remove(&name(&object)).is_some(),
            Event::Init => {
                self.staged.clear();
                false
            }
            Event::InitApply(object) => {
                self.staged.insert(name(&object), summarize(&object));
                false
            }
            Event::InitDone => {
                let staged = std::mem::take(&mut self.staged);
                let changed = !self.synced || staged != self.current;
                self.current = staged;
                self.synced = true;
                changed
            }
        }
    }
}

/// Returns the cache key of an object.
pub(super) fn name(object: &impl Resource) -> String {
    match object.namespace() {
        Some(namespace) => format!("{namespace}/{}", object.name_any()),
        None => object.name_any(),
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
