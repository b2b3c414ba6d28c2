//! The inputs of a step. Stored plans contain their names, so those cannot change.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use pooldeck_model::cluster::scheduling::Workload;

/// A step's variables. The methods take names without the prefix `POOLDECK_`.
#[derive(Debug, Clone, Copy)]
pub struct Variables<'a>(&'a BTreeMap<String, String>);

impl<'a> Variables<'a> {
    pub const fn new(variables: &'a BTreeMap<String, String>) -> Self {
        Self(variables)
    }

    pub fn find(self, name: &str) -> Option<&'a str> {
        self.0.get(&format!("POOLDECK_{name}")).map(String::as_str)
    }

    /// Returns an empty string if the variable is not set.
    pub fn text(self, name: &str) -> &'a str {
        self.find(name).unwrap_or_default()
    }

    /// Returns whether the variable is set to anything but `0` or nothing.
    pub fn flag(self, name: &str) -> bool {
        !matches!(self.text(name), "" | "0")
    }

    /// Returns zero if the variable is not set, or is negative.
    pub fn number(self, name: &str) -> u64 {
        self.text(name).parse().unwrap_or(0)
    }

    pub fn seconds(self, name: &str) -> Duration {
        Duration::from_secs(self.number(name))
    }

    pub fn words(self, name: &str) -> BTreeSet<&'a str> {
        self.text(name).split_whitespace().collect()
    }

    /// Sums the words `NAMESPACE/KIND/NAME=PODS` of some variables, by workload.
    pub fn pod_counts(self, names: &[&str]) -> BTreeMap<Workload, u32> {
        let mut counts = BTreeMap::<_, u32>::new();
        for word in names
            .iter()
            .flat_map(|name| self.text(name).split_whitespace())
        {
            if let Some((key, pods)) = word.rsplit_once('=')
                && let (Some(workload), Ok(pods)) = (Workload::from_key(key), pods.parse::<u32>())
            {
                *counts.entry(workload).or_default() += pods;
            }
        }
        counts
    }

    /// Returns the name of the Node that the step is for.
    pub fn node(self) -> &'a str {
        self.text("NODE")
    }

    pub fn run(self) -> &'a str {
        self.text("RUN")
    }

    /// Returns whether a check follows an undo.
    pub fn verifies_undo(self) -> bool {
        self.flag("UNDONE")
    }

    /// Returns how much of the step's timeout its earlier attempts have used.
    pub fn waited_before(self) -> Duration {
        match self.find("REMAINING") {
            Some(_) => self
                .seconds("LIMIT")
                .saturating_sub(self.seconds("REMAINING")),
            None => Duration::ZERO,
        }
    }

    /// Returns whether the operator has forced a drain to continue without the pods of `workload`.
    pub fn has_given_up(self, workload: &Workload) -> bool {
        self.is_overridden(&format!("replacement:{}", workload.key()))
    }

    /// Returns whether the operator has forced the cause with this `BlockedPod::override_key`.
    pub fn is_overridden(self, key: &str) -> bool {
        self.text("OVERRIDE").split(' ').any(|forced| forced == key)
    }
}
