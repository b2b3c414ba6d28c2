//! A cache of summarized objects, maintained from watch events.
//!
//! A full cache omits objects of the [`Origin`] that has the most, so that one namespace cannot displace
//! the others. They return with the next list.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt::{self, Debug, Write},
};

use kube::{Resource, ResourceExt, runtime::watcher::Event};
use pooldeck_model::{
    RemoteName,
    cluster::omission::{Omission, Origin},
};

use super::origin::Watched;

/// Summaries by `NAMESPACE/NAME`. A relist is staged and swapped in atomically, so readers never
/// see a partial list. It needs up to twice the memory.
#[derive(Debug)]
pub(super) struct WatchCache<T> {
    /// In the plural.
    kind: &'static str,
    max_count: usize,
    max_bytes: usize,
    current: Summaries<T>,
    staged: Summaries<T>,
    synced: bool,
}

#[derive(Debug)]
struct Summaries<T> {
    items: BTreeMap<String, T>,
    /// Has the same keys as `items`.
    entries: BTreeMap<String, Entry>,
    /// The sum of [`Entry::bytes`].
    bytes: usize,
    /// The origins that have lost objects.
    incomplete: BTreeSet<Origin>,
}

/// What the limits need to know about a cached object.
#[derive(Debug, PartialEq)]
struct Entry {
    origin: Origin,
    /// See [`size`].
    bytes: usize,
    is_in_use: bool,
    is_truncated: bool,
}

impl<T: PartialEq + Debug> Summaries<T> {
    const fn new() -> Self {
        Self {
            items: BTreeMap::new(),
            entries: BTreeMap::new(),
            bytes: 0,
            incomplete: BTreeSet::new(),
        }
    }

    /// Adds or replaces an object, and returns whether that is a visible change.
    fn insert<K: Watched>(&mut self, object: &K, summarize: impl Fn(&K) -> T) -> bool {
        let name = object.key();
        let summary = summarize(object);
        let entry = Entry {
            origin: object.origin(),
            bytes: size(&name, &summary),
            is_in_use: object.is_in_use(),
            is_truncated: pooldeck_cluster::objects::is_truncated(object.meta()),
        };
        if self.items.get(&name) == Some(&summary) && self.entries.get(&name) == Some(&entry) {
            return false;
        }

        self.remove(&name);
        self.bytes += entry.bytes;
        self.entries.insert(name.clone(), entry);
        self.items.insert(name, summary);
        true
    }

    fn remove(&mut self, name: &str) -> bool {
        self.bytes -= self.entries.remove(name).map_or(0, |entry| entry.bytes);
        self.items.remove(name).is_some()
    }

    /// Halves the origin with the largest total `cost`. Returns `false` if none is [`dominant`].
    fn halve_largest(&mut self, cost: fn(&Entry) -> usize) -> bool {
        let mut totals = BTreeMap::new();
        for entry in self.entries.values() {
            *totals.entry(&entry.origin).or_default() += cost(entry);
        }
        let origin = dominant(totals).cloned();
        origin.is_some_and(|origin| self.halve(&origin, cost))
    }

    /// Omits objects of `origin` until at most half of their `cost` is left: first those that are not in
    /// use, and first the largest. Returns `false` if it has none.
    fn halve(&mut self, origin: &Origin, cost: fn(&Entry) -> usize) -> bool {
        let mut own: Vec<_> = self.entries.iter().collect();
        own.retain(|(_, entry)| entry.origin == *origin);
        if own.is_empty() {
            return false;
        }
        own.sort_by_key(|(_, entry)| (!entry.is_in_use, entry.bytes));

        let allowance = own.iter().map(|(_, entry)| cost(entry)).sum::<usize>() / 2;
        let mut total = 0;
        let mut omitted = Vec::new();
        for (name, entry) in own {
            total += cost(entry);
            if total > allowance {
                omitted.push(name.clone());
            }
        }

        for name in omitted {
            self.remove(&name);
        }
        self.incomplete.insert(origin.clone());
        true
    }
}

/// Returns the key with the largest amount, if that is at least a twentieth of all. Otherwise no single
/// one is to blame, and the cluster itself is too large.
pub(super) fn dominant<K>(amounts: BTreeMap<K, usize>) -> Option<K> {
    let total: usize = amounts.values().sum();
    let (key, amount) = amounts.into_iter().max_by_key(|(_, amount)| *amount)?;
    (amount >= total / 20).then_some(key)
}

/// Estimates the memory of a summary from its `Debug` output, which covers every copied string.
pub(super) fn size(name: &str, summary: &dyn Debug) -> usize {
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
    pub(super) const fn new(kind: &'static str, max_count: usize, max_bytes: usize) -> Self {
        Self {
            kind,
            max_count,
            max_bytes,
            current: Summaries::new(),
            staged: Summaries::new(),
            synced: false,
        }
    }

    /// Returns `None` until the first list is complete.
    pub(super) fn items(&self) -> Option<&BTreeMap<String, T>> {
        self.synced.then_some(&self.current.items)
    }

    /// Returns the summaries for an update in place. The limits keep counting their original size.
    pub(super) fn summaries_mut(&mut self) -> impl Iterator<Item = &mut T> {
        self.current.items.values_mut()
    }

    /// Resets the cache to unknown and returns whether it was synced.
    pub(super) fn invalidate(&mut self) -> bool {
        let empty = Self::new(self.kind, self.max_count, self.max_bytes);
        std::mem::replace(self, empty).synced
    }

    /// Resets the cache to unknown, and records that the cluster as a whole has too many objects.
    pub(super) fn omit_all(&mut self) {
        self.invalidate();
        self.current.incomplete.insert(Origin::Cluster);
    }

    pub(super) fn origin_of(&self, name: &str) -> Option<&Origin> {
        Some(&self.current.entries.get(name)?.origin)
    }

    /// Returns whether objects have been omitted since the last list began.
    pub(super) fn is_incomplete(&self) -> bool {
        !self.current.incomplete.is_empty()
    }

    /// Returns the origins that have lost objects.
    pub(super) fn missing(&self) -> impl Iterator<Item = Omission> {
        self.current.incomplete.iter().map(|origin| Omission {
            origin: origin.clone(),
            kind: self.kind.to_owned(),
            oversized: None,
        })
    }

    /// Returns one truncated object for each origin that has any.
    pub(super) fn truncated(&self) -> impl Iterator<Item = Omission> {
        let mut names = BTreeMap::new();
        for (name, entry) in &self.current.entries {
            if entry.is_truncated {
                names.entry(&entry.origin).or_insert(name);
            }
        }
        names.into_iter().map(|(origin, name)| Omission {
            origin: origin.clone(),
            kind: self.kind.to_owned(),
            oversized: Some(name.clone()),
        })
    }

    /// Omits half of the bytes of `origin`. Returns `false` if it has no objects.
    pub(super) fn halve(&mut self, origin: &Origin) -> bool {
        self.current.halve(origin, |entry| entry.bytes)
    }

    /// Omits objects until the cache is within its limits.
    ///
    /// # Errors
    /// If no origin is [`dominant`].
    pub(super) fn enforce_limits(&mut self) -> Result<(), String> {
        let kind = self.kind;
        for summaries in [&mut self.current, &mut self.staged] {
            while summaries.items.len() > self.max_count {
                if !summaries.halve_largest(|_| 1) {
                    let limit = self.max_count;
                    return Err(format!("the number of {kind} exceeds the limit of {limit}"));
                }
            }
            while summaries.bytes > self.max_bytes {
                if !summaries.halve_largest(|entry| entry.bytes) {
                    let limit = self.max_bytes >> 20;
                    return Err(format!("the {kind} exceed the limit of {limit} MiB"));
                }
            }
        }
        Ok(())
    }

    /// Applies an event and returns whether the visible contents changed.
    pub(super) fn apply<K: Watched>(
        &mut self,
        event: Event<K>,
        summarize: impl Fn(&K) -> T,
    ) -> bool {
        match event {
            Event::Apply(object) => self.current.insert(&object, summarize),
            Event::Delete(object) => self.current.remove(&object.key()),
            Event::Init => {
                self.staged = Summaries::new();
                false
            }
            Event::InitApply(object) => {
                self.staged.insert(&object, summarize);
                false
            }
            Event::InitDone => {
                let staged = std::mem::replace(&mut self.staged, Summaries::new());
                let changed = !self.synced
                    || staged.items != self.current.items
                    || staged.entries != self.current.entries
                    || staged.incomplete != self.current.incomplete;
                self.current = staged;
                self.synced = true;
                changed
            }
        }
    }
}

/// Returns `NAMESPACE/NAME` of an object, or only its name, without characters that are unsafe to display.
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
        let mut cache = WatchCache::new("nodes", 100, 1 << 20);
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
    fn unfinished_list_without_a_dominant_origin_exceeds_the_limit() {
        let listed = (0..=100).map(|number| Event::InitApply(node(&format!("n{number}"), true)));
        let (mut cache, _) = replay(listed.collect());
        assert_eq!(
            cache.enforce_limits().unwrap_err(),
            "the number of nodes exceeds the limit of 100"
        );
    }

    #[test]
    fn omitted_object_returns_with_the_next_list() {
        let (mut cache, _) = replay(vec![Event::InitApply(node("a", true)), Event::InitDone]);
        assert!(cache.halve(&Origin::Node("a".to_owned())));
        assert!(cache.is_incomplete() && cache.items().unwrap().is_empty());

        cache.apply(Event::InitApply(node("a", true)), cordoned);
        assert!(cache.apply(Event::InitDone, cordoned));
        assert!(!cache.is_incomplete() && cache.items().unwrap().len() == 1);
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
