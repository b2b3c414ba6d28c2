//! The model of lib.sh: output, exit codes, the host lock, and the claim and epoch checks.

use std::time::Duration;

use pooldeck_external::ssh::UnitName;
use pooldeck_model::{
    BootId,
    script::{exit, script_output::RecordTag},
};
use pooldeck_planner::steps::Action;
use tokio::sync::OwnedMutexGuard;

use super::{ScriptCall, ScriptKind, api_delay, host, step};
use crate::{
    fault::ScriptFault,
    host::SimHost,
    simulator::{SimState, Simulator, StartedUnit, StoppedBoot},
};

const LOCK_TIMEOUT: Duration = Duration::from_secs(20);
const POWER_OFF_LOCK_TIMEOUT: Duration = Duration::from_secs(5);
/// With fewer free bytes, a host cannot append to its `applied` log.
const MIN_FREE_DISK: u64 = 1 << 20;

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
            text: [
                RecordTag::Error.record(message),
                RecordTag::Hint.record(hint),
            ]
            .join("\n"),
        }
    }

    /// A temporary failure.
    pub fn retry(message: &str) -> Self {
        Self {
            code: exit::RETRY,
            text: RecordTag::Error.record(message),
        }
    }

    /// The step needs another attempt, although nothing has failed.
    pub fn in_progress(message: &str) -> Self {
        Self {
            code: exit::RETRY,
            text: RecordTag::Progress.record(message),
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
        if condition {
            Ok(())
        } else {
            Err(Self::unsatisfied(message))
        }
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

    /// Sleeps for `millis` ± 20%. Unlike a sleep on the clock, this draws a random number.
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

    /// Records that the script stops the current boot of its host, and returns that boot.
    pub fn record_stop(&self) -> Option<BootId> {
        let boot = self.machine(|machine| machine.boot.id.clone())?;
        let stopped = StoppedBoot {
            server: self.call.server.clone(),
            boot: boot.clone(),
            script: self.call.script,
            run: self.env("POOLDECK_RUN").to_owned(),
        };
        self.sim.with(|world| world.stopped_boots.push(stopped));
        Some(boot)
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

/// Runs a unit to completion and stores its result.
pub async fn unit(sim: Simulator, unit: UnitName, call: ScriptCall) {
    let shell = Shell { sim, call, unit };
    let code = match main(&shell).await {
        Ok(()) => exit::OK,
        Err(error) => {
            shell.print(&error.text);
            error.code
        }
    };

    shell.machine(|machine| {
        let boot = machine.boot.id.clone();
        if let Some(unit) = machine.boot.units.get_mut(&shell.unit) {
            unit.end(code, boot);
        }
    });
}

/// Takes the host lock. Returns `None` if the script runs without it, as kubectl steps do.
async fn take_lock(shell: &Shell) -> Result<Option<OwnedMutexGuard<()>>, ScriptExit> {
    let call = &shell.call;
    if !call.runs_on_target() {
        return Ok(None);
    }
    let Some(lock) = shell.machine(|machine| machine.boot.lock.clone()) else {
        return Ok(None);
    };

    // A unit of an older captain may hold the lock, so a fence deals with those first.
    if call.kind == ScriptKind::Fence {
        host::before_fence(shell).await?;
    }

    // A step that hangs must not keep a pool's member from being powered off.
    if call.kind == ScriptKind::Step(Action::PowerOff) && call.is_set("POOLDECK_GRACE") {
        let held = tokio::time::timeout(POWER_OFF_LOCK_TIMEOUT, lock.lock_owned()).await;
        return Ok(held.ok());
    }

    match tokio::time::timeout(LOCK_TIMEOUT, lock.lock_owned()).await {
        Ok(held) => Ok(Some(held)),
        Err(_) => Err(ScriptExit::in_progress(
            "another step holds the lock on this server",
        )),
    }
}

/// Models `main` of lib.sh for apply and undo: takes the lock, checks the claim and epoch, records
/// the start and runs the step.
async fn main(shell: &Shell) -> Result<(), ScriptExit> {
    let call = &shell.call;
    let _held = take_lock(shell).await?;

    // The epoch is checked under the lock, because a fence may have raised it during the wait.
    shell.sim.with(|world| begin(world, call))?;

    api_delay(&shell.sim, call).await;
    step_with_fault(shell).await
}

/// Checks the claim and epoch for an apply or undo, and records that it has started.
pub fn begin(world: &mut SimState, call: &ScriptCall) -> Result<(), ScriptExit> {
    if let Some(machine) = world.machines.get_mut(&call.server) {
        record_start(machine, call)?;
    }

    let at = world.now();
    world.started.push(StartedUnit {
        server: call.server.clone(),
        script: call.script,
        verb: call.verb,
        node: call.env("POOLDECK_NODE").to_owned(),
        pool: call.env("POOLDECK_POOL").to_owned(),
        run: call.env("POOLDECK_RUN").to_owned(),
        step: call.env("POOLDECK_STEP").to_owned(),
        overrides: call.env("POOLDECK_OVERRIDE").to_owned(),
        epoch: call.epoch(),
        at,
    });
    Ok(())
}

/// Runs the step, altered by the next fault that is scheduled for it, if any.
async fn step_with_fault(shell: &Shell) -> Result<(), ScriptExit> {
    let call = &shell.call;
    let fault = shell
        .sim
        .with(|world| world.take_fault(&call.server, call.script, call.verb));

    match fault {
        None => step(shell).await,
        Some(ScriptFault::Fails(code)) => Err(ScriptExit {
            code,
            text: "injected failure".to_owned(),
        }),
        Some(ScriptFault::FalseFailure(code)) => {
            step(shell).await?;
            Err(ScriptExit {
                code,
                text: "injected failure after the change".to_owned(),
            })
        }
        Some(ScriptFault::FalseSuccess) => Ok(()),
        Some(ScriptFault::Slow(seconds)) => {
            shell.sleep(seconds * 1000).await;
            step(shell).await
        }
        Some(ScriptFault::Hangs) => std::future::pending().await,
        Some(ScriptFault::Reboots(after)) => {
            // Reboot before the result can be read, even if the step finishes first.
            tokio::select! {
                biased;
                () = shell.sleep(after) => (),
                _ = step(shell) => (),
            }
            shell.sim.reboot(&call.server);
            std::future::pending().await
        }
    }
}

/// Checks the claim and appends to the host's `applied` log.
fn record_start(machine: &mut SimHost, call: &ScriptCall) -> Result<(), ScriptExit> {
    guard(machine, call)?;
    if machine.disk.free.0 < MIN_FREE_DISK {
        let message = "cannot write /var/lib/pooldeck/applied";
        return Err(ScriptExit::fail(
            message,
            "free up disk space on this server",
        ));
    }

    let line = format!(
        "{} {} {} {}",
        call.env("POOLDECK_RUN"),
        call.env("POOLDECK_STEP"),
        call.verb.as_str(),
        call.env("POOLDECK_FLEET")
    );
    machine.disk.applied.push(line);
    Ok(())
}

/// Rejects a host with an unexpected machine ID, since addresses can be reassigned.
pub fn check_machine_id(machine: &SimHost, call: &ScriptCall) -> Result<(), ScriptExit> {
    let expected = call.env("POOLDECK_HOST_MACHINE");
    let found = &machine.hardware.machine.0;
    if expected.is_empty() || expected == found {
        return Ok(());
    }

    Err(ScriptExit {
        code: exit::MACHINE_ID_MISMATCH,
        ..ScriptExit::fail(
            &format!("machine ID mismatch: expected {expected}, found {found}"),
            "check the address in the inventory",
        )
    })
}

/// Rejects a call if the host is claimed by another fleet or has seen a newer epoch.
pub fn guard(machine: &SimHost, call: &ScriptCall) -> Result<(), ScriptExit> {
    check_machine_id(machine, call)?;

    let Some(claim) = &machine.disk.claim else {
        // The epoch file outlives the claim, so a released host still rejects older captains.
        check_epoch(highest_epoch(machine, call), call)?;
        return if call.may_run_unclaimed() {
            Ok(())
        } else {
            Err(ScriptExit::fail(
                "no fleet has claimed this server",
                "the claim was released; create a new plan",
            ))
        };
    };

    if claim.fleet != call.env("POOLDECK_FLEET") {
        return Err(ScriptExit {
            code: exit::FOREIGN_CLAIM,
            ..ScriptExit::fail(
                &claim.describe(),
                "release the server from that fleet, or choose another server",
            )
        });
    }
    check_epoch(claim.epoch, call)
}

fn check_epoch(epoch: u64, call: &ScriptCall) -> Result<(), ScriptExit> {
    if epoch <= call.epoch() {
        return Ok(());
    }

    let own = call.epoch();
    Err(ScriptExit {
        code: exit::FENCED,
        ..ScriptExit::fail(
            &format!("a newer captain (epoch {epoch}) has taken over; this one has epoch {own}"),
            "no action needed: the newer captain continues the run",
        )
    })
}

/// Returns the highest epoch of the caller's fleet that the host has seen.
pub fn highest_epoch(machine: &SimHost, call: &ScriptCall) -> u64 {
    let recorded = machine.disk.epoch.as_ref();
    let ours = recorded.filter(|(fleet, _)| fleet == call.env("POOLDECK_FLEET"));
    ours.map_or(0, |(_, epoch)| *epoch)
}

pub fn record_epoch(machine: &mut SimHost, call: &ScriptCall) {
    machine.disk.epoch = Some((call.env("POOLDECK_FLEET").to_owned(), call.epoch()));
}
