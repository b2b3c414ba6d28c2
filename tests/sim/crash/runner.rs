//! Runs crash trials in parallel and compares them with their baselines.

#![expect(
    clippy::print_stdout,
    reason = "reports how many crash points were covered"
)]

use std::{
    any::Any,
    fmt::Write as _,
    num::NonZero,
    panic::{AssertUnwindSafe, catch_unwind},
    sync::{
        Mutex,
        atomic::{AtomicUsize, Ordering},
    },
    thread,
    time::Duration,
};

use super::{
    final_state,
    injection::{ActivityCounts, CrashPoint, CrashSequence},
    scenario::Scenario,
};

/// Final state and activity of a scenario run without crashes.
pub struct Baseline {
    pub scenario: Scenario,
    pub state: String,
    pub counts: ActivityCounts,
}

/// A scenario and the crashes to inject into it.
pub struct Trial<'a> {
    pub baseline: &'a Baseline,
    pub crashes: Vec<CrashPoint>,
}

/// Number of passed trials by kind, and the failures.
#[derive(Debug, Default)]
pub struct CrashReport {
    pub crash_points: usize,
    pub cuts: usize,
    pub pairs: usize,
    pub requests: usize,
    pub failures: Vec<String>,
}

/// Runs a scenario. Returns its final state, or a diff if that differs from `expected`.
fn run_trial(
    scenario: Scenario,
    crashes: &[CrashPoint],
    expected: Option<&str>,
) -> Result<(String, ActivityCounts), String> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        // The simulator does no I/O, and the I/O driver costs system calls at every tick.
        .enable_time()
        .start_paused(true)
        .build()
        .unwrap();
    let all = runtime.block_on(async {
        let site = scenario.setup().await;
        let before = site.store.commits.load(Ordering::SeqCst);
        let sequence = CrashSequence::start(&site, crashes, scenario.outage());
        let run = scenario.run(&site).await;
        // Unit files are removed shortly after the run ends.
        tokio::time::sleep(Duration::from_secs(2)).await;
        let counts = sequence.lived(&site, before);
        // A captain killed at the very end also gets a successor, which must not change
        // anything.
        tokio::time::sleep(Duration::from_mins(1)).await;
        site.assert_consistent();
        sequence.task.abort();
        // An outage decides which runs there are, and how they end.
        let state = match scenario.outage() {
            Some(_) => final_state::dump_fleet(&site, false),
            None => final_state::dump_state(&site, run, scenario.ends_early()),
        };
        let injected = sequence.lived(&site, before).injected;
        let difference = expected.map_or_else(String::new, |expected| {
            final_state::difference(expected, &state, &site.run(run))
        });
        (state, ActivityCounts { injected, ..counts }, difference)
    });
    match all {
        (state, counts, difference) if difference.is_empty() => Ok((state, counts)),
        (_, _, difference) => Err(difference),
    }
}

fn panic_message(panic: &(dyn Any + Send)) -> String {
    let text = panic.downcast_ref::<String>().cloned();
    let text = text.or_else(|| panic.downcast_ref::<&str>().map(|text| (*text).to_owned()));
    text.unwrap_or_default()
}

/// Maps `items` on all CPUs, preserving order.
pub fn parallel_map<I: Sync, O: Send>(items: &[I], each: impl Fn(&I) -> O + Sync) -> Vec<O> {
    let next = AtomicUsize::new(0);
    let done = Mutex::new(Vec::new());
    thread::scope(|scope| {
        for _ in 0..thread::available_parallelism().map_or(2, NonZero::get) {
            scope.spawn(|| {
                loop {
                    let number = next.fetch_add(1, Ordering::SeqCst);
                    let Some(item) = items.get(number) else { break };
                    let result = each(item);
                    done.lock().unwrap().push((number, result));
                }
            });
        }
    });
    let mut done = done.into_inner().unwrap();
    done.sort_by_key(|(number, _)| *number);
    done.into_iter().map(|(_, result)| result).collect()
}

pub fn record_baselines(scenarios: &[Scenario]) -> Vec<Baseline> {
    parallel_map(scenarios, |scenario| {
        let (state, counts) = run_trial(*scenario, &[], None).unwrap();
        let scenario = *scenario;
        Baseline {
            scenario,
            state,
            counts,
        }
    })
}

impl CrashReport {
    pub fn run(trials: &[Trial<'_>], requests: usize) -> Self {
        let results = parallel_map(trials, |trial| {
            let attempt = || {
                run_trial(
                    trial.baseline.scenario,
                    &trial.crashes,
                    Some(&trial.baseline.state),
                )
            };
            catch_unwind(AssertUnwindSafe(attempt))
                .unwrap_or_else(|panic| Err(panic_message(&*panic)))
        });
        let mut report = Self {
            requests,
            ..Self::default()
        };
        for (trial, result) in trials.iter().zip(results) {
            match result {
                // The run finished before the crash point, so the trial does not count.
                Ok((_, counts)) if counts.injected < trial.crashes.len() => (),
                Ok(_) => match trial.crashes.as_slice() {
                    [CrashPoint::Disconnect(..)] => report.cuts += 1,
                    [_] => report.crash_points += 1,
                    _ => report.pairs += 1,
                },
                Err(reason) => {
                    let (scenario, crashes) = (trial.baseline.scenario, &trial.crashes);
                    report
                        .failures
                        .push(format!("{scenario:?} {crashes:?}: {reason}"));
                }
            }
        }
        report
    }

    /// Prints the summary and asserts that every trial passed.
    pub fn assert_passed(&self) {
        let Self {
            crash_points,
            cuts,
            pairs,
            requests,
            failures,
        } = self;
        let failures = failures.len();
        println!(
            "crash_points={crash_points} cuts={cuts} pairs={pairs} requests={requests} failures={failures}"
        );
        let mut text = String::new();
        for reason in self.failures.iter().take(10) {
            writeln!(text, "{reason}").unwrap();
        }
        assert!(
            self.failures.is_empty(),
            "{failures} trials failed:\n{text}"
        );
        assert!(*crash_points > 0, "no captain was killed");
    }
}
