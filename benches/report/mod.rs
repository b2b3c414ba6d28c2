//! Prints measurements beside their goals and regression limits. See `docs/testing.md`.

use std::{collections::BTreeSet, hint::black_box, process::ExitCode, time::Instant};

/// A table of results, which `cargo xtask release` reads.
#[derive(Default)]
pub struct Report {
    has_regression: bool,
}

impl Report {
    /// Prints the heading and the machine's speed.
    pub fn start() -> Self {
        print_speed("before");
        println!("{:>73} {:>7} {:>7}", "measured", "goal", "limit");
        Self::default()
    }

    /// Prints one measurement. Only a value above `limit` fails the benchmark.
    pub fn row(&mut self, name: &str, value: f64, [goal, limit]: [f64; 2], unit: &str) {
        self.has_regression |= value > limit;
        let result = match (value > goal, value > limit) {
            (_, true) => "FAIL",
            (true, false) => "MISS",
            (false, false) => "pass",
        };
        println!("{name:<64} {value:>8.1} {goal:>7} {limit:>7} {unit:<4} {result}");
    }

    /// Prints the machine's speed again, and fails if a value was above its limit.
    pub fn finish(&self) -> ExitCode {
        print_speed("after");
        self.exit_code()
    }

    pub fn exit_code(&self) -> ExitCode {
        u8::from(self.has_regression).into()
    }
}

/// Prints the median duration of a fixed CPU-bound task, as a measure of the machine's current speed.
///
/// On a shared virtual machine, both elapsed time and CPU time can double between runs.
fn print_speed(when: &str) {
    let mut times = [(); 9].map(|()| {
        let started = Instant::now();
        let mut names = BTreeSet::new();
        for number in 0..200_000_u32 {
            names.insert(number.wrapping_mul(2_654_435_761).to_string());
        }
        drop(black_box(names));
        started.elapsed()
    });
    times.sort_unstable();
    println!("summary: reference_task_ms_{when}={}", times[4].as_millis());
}
