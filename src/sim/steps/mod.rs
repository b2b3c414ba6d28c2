//! Models of the scripts in `assets/steps`, one function per script and verb.
//!
//! A model must reject everything that the real script rejects.

mod drain;
mod host;
mod kubeadm;
mod node;
mod recovery;
mod shell;

use std::{collections::BTreeMap, time::Duration};

use secrecy::{ExposeSecret, SecretString};

pub use self::shell::unit;
use self::shell::{ScriptExit, Shell};
use super::{
    fault::{ApiFault, ScriptFault},
    host::SimHost,
    simulator::{SimState, Simulator},
};
use crate::{
    model::{Claim, Script, ScriptVerb, ServerName, script::exit},
    ssh::ScriptOutput,
};

const CHECK_TIMEOUT: Duration = Duration::from_secs(30);
/// Exit code of timeout(1).
const TIMED_OUT: i32 = 124;

/// One invocation of a script on a host.
#[derive(Debug, Clone)]
pub struct ScriptCall {
    pub server: ServerName,
    pub script: &'static str,
    pub verb: ScriptVerb,
    env: BTreeMap<String, String>,
    secret: Option<SecretString>,
}

impl ScriptCall {
    pub fn new(server: &ServerName, script: &Script) -> Self {
        Self {
            server: server.clone(),
            script: script.name,
            verb: script.verb,
            env: script.env.clone(),
            secret: script.secret.clone(),
        }
    }

    /// Returns a variable, or an empty string if it is unset.
    pub fn env(&self, key: &str) -> &str {
        self.env.get(key).map_or("", String::as_str)
    }

    pub fn epoch(&self) -> u64 {
        self.env("POOLDECK_EPOCH").parse().unwrap_or_default()
    }

    /// Returns a field of the JSON on stdin, or an empty string.
    fn secret(&self, field: &str) -> String {
        let text = self
            .secret
            .as_ref()
            .map_or("", |secret| secret.expose_secret());
        let json: serde_json::Value = serde_json::from_str(text).unwrap_or_default();
        json[field].as_str().unwrap_or_default().to_owned()
    }

    fn may_run_unclaimed(&self) -> bool {
        matches!(self.script, "claim" | "release" | "fence")
    }
}

/// Runs a check, with latency and injected faults.
pub async fn check(sim: &Simulator, call: &ScriptCall) -> ScriptOutput {
    let millis = if call.script == "preflight" { 250 } else { 40 };
    sim.clock.sleep(Duration::from_millis(millis)).await;
    api_delay(sim, call).await;
    let fault = sim.with(|world| world.take_fault(&call.server, call.script, ScriptVerb::Check));
    let found = sim.with(|world| {
        world.advance();
        evaluate(world, call)
    });
    let (code, output) = found.map_or_else(
        |stop| (stop.code, stop.text),
        |()| (exit::OK, check_output(sim, call)),
    );
    match fault {
        Some(ScriptFault::Fails(code) | ScriptFault::FalseFailure(code)) => {
            ScriptOutput { code, output }
        }
        Some(ScriptFault::FalseSuccess) => ScriptOutput {
            code: exit::OK,
            output,
        },
        Some(ScriptFault::Slow(seconds)) => {
            sim.clock.sleep(Duration::from_secs(seconds)).await;
            ScriptOutput { code, output }
        }
        Some(ScriptFault::Hangs) => {
            sim.clock.sleep(CHECK_TIMEOUT).await;
            let (code, output) = (TIMED_OUT, String::new());
            ScriptOutput { code, output }
        }
        Some(ScriptFault::Reboots(_)) => std::future::pending().await,
        None => ScriptOutput { code, output },
    }
}

/// Delays scripts that use a slow API.
async fn api_delay(sim: &Simulator, call: &ScriptCall) {
    let uses_api = matches!(
        call.script,
        "await-ready" | "cordon" | "uncordon" | "drain" | "remove-node" | "verify-pool"
    );
    let pool = call.env("POOLDECK_POOL");
    if uses_api && sim.with(|world| world.api_faults.get(pool) == Some(&ApiFault::Slow)) {
        sim.clock.sleep(ApiFault::DELAY).await;
    }
}

/// Returns the output of a satisfied check.
fn check_output(sim: &Simulator, call: &ScriptCall) -> String {
    match call.script {
        "verify-pool" => node::verify_output(call),
        "witness" => sim
            .machine(&call.server, |machine| recovery::host_evidence(machine))
            .unwrap_or_default(),
        _ => String::new(),
    }
}

/// Evaluates a check without latency or faults.
pub fn is_satisfied(world: &mut SimState, call: &ScriptCall) -> bool {
    world.advance();
    evaluate(world, call).is_ok()
}

/// Runs a script whose output is secret.
///
/// # Errors
/// The script's stderr.
pub async fn fetch(sim: &Simulator, call: &ScriptCall) -> Result<SecretString, String> {
    sim.clock.sleep(Duration::from_millis(120)).await;
    sim.with(|world| {
        world.advance();
        if world
            .take_fault(&call.server, call.script, ScriptVerb::Fetch)
            .is_some()
        {
            return Err(ScriptExit::unknown("it did not work"));
        }
        let machine = world.machines.get(&call.server);
        let fenced = machine.map_or_else(
            || Err(ScriptExit::unknown("no such server")),
            |machine| shell::guard(machine, call),
        );
        fenced.and_then(|()| match call.script {
            "token" => kubeadm::token(world, call),
            "kubeconfig" => kubeadm::kubeconfig(world, call),
            "fetch-copy" => recovery::fetch_backup(world, call),
            "describe-pool" => recovery::describe_pool(world, call),
            other => Err(ScriptExit::unknown(&format!(
                "no verb `fetch` in `{other}`"
            ))),
        })
    })
    .map_err(|stop| stop.text)
}

fn claim<'a>(machine: &'a SimHost, call: &ScriptCall) -> Option<&'a Claim> {
    machine
        .disk
        .claim
        .as_ref()
        .filter(|claim| claim.fleet == call.env("POOLDECK_FLEET"))
}

fn evaluate(world: &mut SimState, call: &ScriptCall) -> Result<(), ScriptExit> {
    if let Some(machine) = world.machines.get(&call.server) {
        shell::check_machine_id(machine, call)?;
    }
    let is_undone = call.env("POOLDECK_UNDONE") == "1";
    match call.script {
        "cordon" | "drain" | "remove-node" if node::pool_has_ended(world, call) => Ok(()),
        "await-ready" if is_undone && node::pool_has_ended(world, call) => {
            Err(ScriptExit::unsatisfied("its pool has ended"))
        }
        "await-ready" => node::is_ready(world, call),
        "cordon" => node::is_cordoned(world, call),
        "uncordon" => node::is_uncordoned(world, call),
        "drain" => drain::is_drained(world, call),
        "remove-node" => node::is_removed(world, call),
        "verify-pool" => node::is_pool_healthy(world, call),
        _ => {
            let api_available = world.api_on(&call.server).is_some();
            let Some(machine) = world.machines.get(&call.server) else {
                return Err(ScriptExit::unknown("no such server"));
            };
            evaluate_on_host(machine, call, api_available)
        }
    }
}

fn evaluate_on_host(
    machine: &SimHost,
    call: &ScriptCall,
    api_available: bool,
) -> Result<(), ScriptExit> {
    match call.script {
        "claim" => host::is_claimed(machine, call),
        "release" => host::is_released(machine),
        "fence" => host::is_fenced(machine, call),
        "preflight" => host::is_eligible(machine, call),
        "prepare" => host::is_prepared(machine, call),
        "network" => host::is_networked(machine, call),
        "init" => kubeadm::is_initialized(machine, call, api_available),
        "join" => kubeadm::is_joined(machine, call),
        "stop-kubelet" => kubeadm::is_stopped(machine),
        "reset" => kubeadm::is_reset(machine),
        "clean" => kubeadm::is_cleaned(machine),
        "prove-clean" => kubeadm::has_no_traces(machine),
        "witness" => Ok(()),
        other => Err(ScriptExit::unknown(&format!(
            "there is no script `{other}`"
        ))),
    }
}

async fn step(shell: &Shell) -> Result<(), ScriptExit> {
    match (shell.call.script, shell.call.verb) {
        ("claim", ScriptVerb::Apply) => host::claim(shell).await,
        ("claim", ScriptVerb::Undo) => host::unclaim(shell).await,
        ("release", ScriptVerb::Apply) => host::release(shell).await,
        ("fence", ScriptVerb::Apply) => host::fence(shell).await,
        ("keep-by-hand", ScriptVerb::Apply) => host::store_manual(shell).await,
        ("keep-by-hand", ScriptVerb::Undo) => host::remove_manual(shell).await,
        ("keep-copy", ScriptVerb::Apply) => host::store_backup(shell).await,
        ("preflight", ScriptVerb::Apply) => host::preflight(shell).await,
        ("prepare", ScriptVerb::Apply) => host::prepare(shell).await,
        ("prepare", ScriptVerb::Undo) => host::undo_prepare(shell).await,
        ("network", ScriptVerb::Apply) => host::network(shell).await,
        ("network", ScriptVerb::Undo) => host::undo_network(shell).await,
        ("init", ScriptVerb::Apply) => kubeadm::init(shell).await,
        ("join", ScriptVerb::Apply) => kubeadm::join(shell).await,
        ("init" | "join", ScriptVerb::Undo) | ("reset", ScriptVerb::Apply) => {
            kubeadm::reset(shell).await
        }
        ("stop-kubelet", ScriptVerb::Apply) => kubeadm::stop_kubelet(shell).await,
        ("clean", ScriptVerb::Apply) => kubeadm::clean(shell).await,
        ("prove-clean", ScriptVerb::Apply) => kubeadm::verify_clean(shell).await,
        ("await-ready", ScriptVerb::Apply) => node::await_ready(shell).await,
        ("await-ready", ScriptVerb::Undo) | ("remove-node", ScriptVerb::Apply) => {
            node::remove(shell).await
        }
        ("cordon", ScriptVerb::Apply) => node::cordon(shell).await,
        ("cordon", ScriptVerb::Undo) => node::undo_cordon(shell).await,
        ("uncordon", ScriptVerb::Apply) => node::uncordon(shell).await,
        ("drain", ScriptVerb::Apply) => drain::drain(shell).await,
        ("verify-pool", ScriptVerb::Apply) => node::verify(shell).await,
        (other, verb) => Err(ScriptExit::unknown(&format!(
            "no verb `{}` in `{other}`",
            verb.as_str()
        ))),
    }
}
