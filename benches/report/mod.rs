//! Prints measurements beside their goals and regression limits. See `docs/testing.md`.

use std::process::ExitCode;

/// A table of results, which `tests/release` reads.
#[derive(Default)]
pub struct Report {
    has_regression: bool,
}

impl Report {
    /// Prints the heading.
    pub fn start() -> Self {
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

    pub fn exit_code(&self) -> ExitCode {
        u8::from(self.has_regression).into()
    }
}
