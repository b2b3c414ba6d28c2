//! Seeded simulations: random fleets, commands and faults.
//!
//! `POOLDECK_SEEDS=N` runs N seeds. `POOLDECK_SEED=N` replays one seed and prints its trace.
//!
//! A seed's simulation changes with every generator, and with the timing of the captain. So a seed is
//! no regression test: give each defect that one finds a scenario of its own.

#![expect(
    clippy::print_stdout,
    reason = "the seed and trace are needed to reproduce a failure"
)]

mod actors;
mod automation;
mod captains;
mod client;
mod convergence;
pub mod faults;
mod features;
mod generators;
mod outage;
mod remedies;
mod simulation;
mod stats;
mod themes;
mod workloads;

use std::{
    panic::{AssertUnwindSafe, catch_unwind},
    sync::Mutex,
    thread,
};

use self::{
    simulation::{SimulationResult, simulate},
    stats::SimulationStats,
};

const THREADS: usize = 2;
/// Small enough to keep `cargo test` fast.
const DEFAULT_SEEDS: u64 = 12;
/// Stop after this many failing seeds, unless `POOLDECK_MAX_FAILURES` is set.
const MAX_FAILURES: u64 = 5;

pub fn print_trace(text: &str) {
    println!("{text}");
}

fn run_seed(seed: u64, verbose: bool) -> SimulationResult {
    // No I/O driver: polling it took a ninth of the run time.
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_time()
        .start_paused(true)
        .build()
        .unwrap();
    runtime.block_on(simulate(seed, verbose))
}

fn env_number(name: &str) -> Option<u64> {
    std::env::var(name).ok()?.parse().ok()
}

/// Runs one seed and returns a failure report if it violates an invariant.
fn check_seed(seed: u64, verbose: bool, totals: &Mutex<SimulationStats>) -> Option<String> {
    let result = catch_unwind(AssertUnwindSafe(|| run_seed(seed, verbose)));
    let violations = match result {
        Ok(result) => {
            totals.lock().unwrap().add(result.stats);
            result.violations
        }
        Err(panic) => {
            let text = panic.downcast_ref::<String>().cloned();
            vec![text.unwrap_or_else(|| "a panic".to_owned())]
        }
    };
    (!violations.is_empty()).then(|| {
        let text = violations.iter().take(3).cloned().collect::<Vec<_>>().join("\n  ");
        format!("seed {seed}: {text}\n  replay: POOLDECK_SEED={seed} cargo test --test sim random_faults -- --nocapture")
    })
}

#[test]
fn invariants_hold_under_random_faults() {
    let first = env_number("POOLDECK_SEED");
    let default_count = if first.is_some() { 1 } else { DEFAULT_SEEDS };
    let count = env_number("POOLDECK_SEEDS").unwrap_or(default_count);
    let verbose = first.is_some() && count == 1;
    let first = first.unwrap_or(0);
    let seeds = Mutex::new(first..first + count);
    let totals = Mutex::new(SimulationStats::default());
    let violations = Mutex::new(Vec::new());
    let max_failures = env_number("POOLDECK_MAX_FAILURES").unwrap_or(MAX_FAILURES);
    thread::scope(|scope| {
        for _ in 0..THREADS.min(usize::try_from(count).unwrap()) {
            scope.spawn(|| {
                loop {
                    let next = seeds.lock().unwrap().next();
                    let enough = violations.lock().unwrap().len() as u64 >= max_failures;
                    let Some(seed) = next.filter(|_| !enough) else {
                        return;
                    };
                    // Simulate before taking the lock, so that the threads run in parallel.
                    if let Some(report) = check_seed(seed, verbose, &totals) {
                        // Thousands of seeds may follow before the test fails.
                        println!("{report}");
                        violations.lock().unwrap().push(report);
                    }
                }
            });
        }
    });
    let (totals, violations) = (
        totals.into_inner().unwrap(),
        violations.into_inner().unwrap(),
    );
    println!("{}", totals.summary(violations.len()));
    assert!(
        violations.is_empty(),
        "{} of {} seeds failed:\n{}",
        violations.len(),
        totals.seeds,
        violations.join("\n")
    );
}

#[test]
fn same_seed_produces_identical_commits() {
    let count = env_number("POOLDECK_SEEDS").map_or(2, |seeds| seeds.min(11));
    for seed in (0..count).chain([99]) {
        let (left, right) = (run_seed(seed, false), run_seed(seed, false).log);
        // Backups use a temporary directory, random keys and real threads.
        if left.has_backups {
            continue;
        }
        let left = left.log;
        let first = left
            .iter()
            .zip(&right)
            .position(|(left, right)| left != right);
        assert_eq!(
            (first.map(|at| (&left[at], &right[at])), left.len()),
            (None, right.len()),
            "seed {seed}, commit {first:?}"
        );
    }
}
