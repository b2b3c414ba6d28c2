//! Coverage statistics of seeded simulations.

use std::{collections::BTreeMap, fmt::Write as _};

use pooldeck_commands::registry;

use super::generators::omission;
use crate::invariants::Invariant;

/// Counts of what one or more simulations exercised.
#[derive(Default)]
pub struct SimulationStats {
    pub seeds: u64,
    pub runs: u64,
    pub commits: u64,
    pub commands: u64,
    pub faults: BTreeMap<String, u64>,
    /// How often each command of the registry was entered, and how often it was accepted.
    pub tried: BTreeMap<&'static str, u64>,
    pub accepted: BTreeMap<&'static str, u64>,
    pub automatic_runs: BTreeMap<&'static str, u64>,
    pub outcomes: BTreeMap<&'static str, u64>,
    pub invariants: BTreeMap<Invariant, u64>,
}

impl SimulationStats {
    pub fn add(&mut self, other: Self) {
        self.seeds += other.seeds;
        self.runs += other.runs;
        self.commits += other.commits;
        self.commands += other.commands;
        sum(&mut self.faults, other.faults);
        sum(&mut self.tried, other.tried);
        sum(&mut self.accepted, other.accepted);
        sum(&mut self.automatic_runs, other.automatic_runs);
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
            "seeds={} faults={} kills={} suspends={} cuts={} reboots={} power={} outages={} script_faults={} requests={} runs={} commits={} commands={} invariants={} evaluations={} violations={violations}\nautomatic runs: {:?}\noutcomes: {:?}\nevaluations: {:?}\n{}",
            self.seeds,
            kind(""),
            kind("kill"),
            kind("suspend"),
            kind("cut"),
            kind("reboot"),
            kind("power"),
            kind("outage"),
            kind("script"),
            self.tried.values().sum::<u64>(),
            self.runs,
            self.commits,
            self.commands,
            self.invariants.len(),
            self.invariants.values().sum::<u64>(),
            self.automatic_runs,
            self.outcomes,
            self.invariants,
            self.command_table(),
        )
    }

    /// Lists every command of the registry, including those that were never tried.
    fn command_table(&self) -> String {
        let mut table = format!("{:<28}{:>8}{:>10}", "COMMAND", "TRIED", "ACCEPTED");
        for path in registry().iter().map(|spec| spec.path) {
            let tried = self.tried.get(path).unwrap_or(&0);
            let accepted = self.accepted.get(path).unwrap_or(&0);
            write!(table, "\n{path:<28}{tried:>8}{accepted:>10}").unwrap();
            if let Some(reason) = omission(path) {
                write!(table, "  not simulated: {reason}").unwrap();
            }
        }
        table
    }
}

fn sum<K: Ord>(all: &mut BTreeMap<K, u64>, more: BTreeMap<K, u64>) {
    for (key, count) in more {
        *all.entry(key).or_default() += count;
    }
}
