//! The model of lib.sh: output, exit codes, the host lock, and the claim and epoch checks.

use std::time::Duration;

use super::ScriptCall;
use crate::{
    fleet::script::exit,
    sim::{machine::SimHost, rack::Simulator, world::SimState},
    ssh::UnitName,
};

/// The context of a running script.
#[derive(Debug)]
pub struct Shell {
    pub sim: Simulator,
    pub call: ScriptCall,
    pub unit: UnitName,
}

/// A non-zero exit of a script.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ScriptExit {
    pub code: i32,
    /// The final output.
    pub text: String,
}

impl ScriptExit {
    /// A permanent failure.
    pub fn fail(message: &str, hint: &str) -> Self {
        Self {
            code: exit::UNSATISFIED,
            text: format!("{message}\nhint: {hint}"),
        }
    }

    /// A temporary failure.
    pub fn retry(message: &str, hint: &str) -> Self {
        Self {
            code: exit::RETRY,
            text: format!("{message}\nhint: {hint}"),
        }
    }

    pub fn unsatisfied(message: &str) -> Self {
        Self {
            code: exit::UNSATISFIED,
            text: message.to_owned(),
        }
    }

    /// A check that could not determine the state.
    pub fn unknown(message: &str) -> Self {
        Self {
            code: 3,
            text: message.to_owned(),
        }
    }

    /// Returns an unsatisfied result unless `condition` holds.
    pub fn require(condition: bool, message: &str) -> Result<(), Self> {
        if condition { Ok(()) } else { Err(Self::unsatisfied(message)) }
    }
}

impl Shell {
    pub fn print(&self, line: &str) {
        self.machine(|machine| {
            if let Some(unit) = machine.boot.units.get_mut(&self.unit) {
                unit.print(line);
            }
        });
    }

    /// Sleeps for `millis` ± 20%.
    pub async fn sleep(&self, millis: u64) {
        let millis = self
            .sim
            .with(|world| world.prng.between(millis * 4 / 5, millis * 6 / 5));
        self.sim.clock.sleep(Duration::from_millis(millis)).await;
    }

    /// Prints lines spread over about `millis`.
    pub async fn print_slowly(&self, millis: u64, lines: &[&str]) {
        let pause = millis / (lines.len() as u64 + 1);
        for line in lines {
            self.sleep(pause).await;
            self.print(line);
        }
        self.sleep(pause).await;
    }

    pub fn env(&self, key: &str) -> &str {
        self.call.env(key)
    }

    /// Runs `f` on the script's host.
    pub fn machine<R>(&self, f: impl FnOnce(&mut SimHost) -> R) -> Option<R> {
        self.sim.machine(&self.call.server, f)
    }

    /// Runs `f` on the simulator's state, advanced to the current time.
    pub fn world<R>(&self, f: impl FnOnce(&mut SimState) -> R) -> R {
        self.sim.with(|world| {
            world.advance();
            f(world)
        })
    }
}
