//! Coverage statistics of seeded simulations.

use std::collections::BTreeMap;

use crate::invariants::Invariant;

/// Counts of what one or more simulations exercised.
#[derive(Default)]
pub struct SimulationStats {
    pub seeds: u64,
    pub runs: u64,
    pub requests: u64,
    pub commits: u64,
    pub commands: u64,
    pub faults: BTreeMap<String, u64>,
    pub request_kinds: BTreeMap<&'static str, u64>,
    pub outcomes: BTreeMap<&'static str, u64>,
    pub invariants: BTreeMap<Invariant, u64>,
}

impl SimulationStats {
    pub fn add(&mut self, other: Self) {
        self.seeds += other.seeds;
        self.runs += other.runs;
        self.requests += other.requests;
        self.commits += other.commits;
        self.commands += other.commands;
        sum(&mut self.faults, other.faults);
        sum(&mut self.request_kinds, other.request_kinds);
        sum(&mut self.outcomes, other.outcomes);
        sum(&mut self.invariants, other.invariants);
    }

    pub fn record_fault(&mut self, kind: &str) {
        *self.faults.entry(kind.to_owned()).or_default() += 1;
    }

    pub fn summary(&self, violations: usize) -> String {
        let kind = |prefix: &str| -> u64 {
            let all = self.faults.iter();
            all.filter(|(kind, _)| kind.starts_with(prefix))
                .map(|(_, count)| count)
                .sum()
        };
        format!(
            "seeds={} faults={} kills={} suspends={} cuts={} reboots={} power={} script_faults={} requests={} runs={} commits={} commands={} invariants={} evaluations={} violations={violations}\nrequests: {:?}\noutcomes: {:?}",
            self.seeds,
            kind(""),
            kind("kill"),
            kind("suspend"),
            kind("cut"),
            kind("reboot"),
            kind("power"),
            kind("script"),
            self.requests,
            self.runs,
            self.commits,
            self.commands,
            self.invariants.len(),
            self.invariants.values().sum::<u64>(),
            self.request_kinds,
            self.outcomes,
        )
    }
}

fn sum<K: Ord>(all: &mut BTreeMap<K, u64>, more: BTreeMap<K, u64>) {
    for (key, count) in more {
        *all.entry(key).or_default() += count;
    }
}
