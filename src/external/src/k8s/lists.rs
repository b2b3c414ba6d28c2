//! Tracks the first list of each kind that a watch follows.

use std::collections::BTreeMap;

use kube::{
    Resource,
    runtime::watcher::{Error, Event},
};

/// The resources without which there is no snapshot.
const REQUIRED: [&str; 2] = ["nodes", "pods"];

#[derive(Debug, PartialEq, Eq)]
enum ListState {
    Running,
    Complete,
    /// Contains the cause.
    Failed(String),
}

/// The state of the list of each resource, such as `pods`.
#[derive(Debug, Default)]
pub(super) struct Lists(BTreeMap<String, ListState>);

impl Lists {
    /// Records the next item of a watch.
    pub fn record<K: Resource<DynamicType = ()>>(
        &mut self,
        item: &Result<Option<Event<K>>, Error>,
    ) {
        let resource = || K::plural(&()).into_owned();
        match item {
            // A list that has failed stays so while it is retried.
            Ok(Some(Event::Init)) => {
                self.0.entry(resource()).or_insert(ListState::Running);
            }
            Ok(Some(Event::InitDone)) => {
                self.0.insert(resource(), ListState::Complete);
            }
            Err(Error::InitialListFailed(error)) => {
                let cause = match error {
                    kube::Error::Api(status) => status.message.clone(),
                    other => other.to_string(),
                };
                self.0.insert(resource(), ListState::Failed(cause));
            }
            _ => (),
        }
    }

    pub fn is_any_running(&self) -> bool {
        self.0.values().any(|state| *state == ListState::Running)
    }

    /// Returns the resources that have not been listed.
    pub fn incomplete(&self) -> impl Iterator<Item = &str> {
        self.0
            .iter()
            .filter(|(_, state)| **state != ListState::Complete)
            .map(|(resource, _)| resource.as_str())
    }

    /// Describes the failure to list the nodes or the pods.
    pub fn fatal_error(&self) -> Option<String> {
        REQUIRED
            .iter()
            .find_map(|resource| match self.0.get(*resource)? {
                ListState::Failed(cause) => Some(format!("cannot list {resource}: {cause}")),
                ListState::Running | ListState::Complete => None,
            })
    }
}
