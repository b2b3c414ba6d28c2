
use pooldeck::{
    fleet::{ServerName, ScriptVerb},
    sim::{ScriptFault, prng::Prng},
};

use crate::{history::Simulation, strikes::random_index};

/// Scripts that can be faulted, and whether each has an undo.
const SCRIPTS: [(&str, bool); 19] = [
    ("claim", true),
    ("preflight", false),
    ("prepare", true),
    ("network", true),
    ("init", true),
    ("join", true),
    ("await-ready", true),
    ("cordon", true),
    ("drain", false),
    ("uncordon", false),
    ("stop-kubelet", false),
    ("remove-node", false),
    ("reset", false),
    ("clean", false),
    ("prove-clean", false),
    ("release", false),
    ("verify-pool", false),
    ("fence", false),
    ("keep-copy", false),
];

/// Makes the next one or two executions of a random script misbehave.
pub fn inject_script_fault(sim: &Simulation, server: &ServerName, prng: &mut Prng) {
    let (script, has_undo) = SCRIPTS[random_index(prng, SCRIPTS.len())];
    let rack = &sim.site.rack;
    let times = u32::try_from(prng.between(1, 2)).unwrap();
    // Scripts that use kubectl must be faulted on a control plane, where they run.
    let control_planes = sim.site.store.with(|it| {
        let pools = it.fleet.pools.values();
        pools
            .flat_map(|pool| pool.with_role(pooldeck::fleet::Role::ControlPlane))
            .map(|(name, _)| name.clone())
            .collect::<Vec<_>>()
    });
    let on_control_plane = [
        "await-ready",
        "cordon",
        "drain",
        "uncordon",
        "remove-node",
        "verify-pool",
    ]
    .contains(&script);
    let server = if on_control_plane && !control_planes.is_empty() {
        &control_planes[random_index(prng, control_planes.len())]
    } else {
        server
    };
    match prng.below(10) {
        0 => {
            let script = ["token", "kubeconfig"][random_index(prng, 2)];
            for control_plane in &control_planes {
                rack.inject_fault(control_plane, script, ScriptVerb::Fetch, ScriptFault::Fails(3), times);
            }
            sim.trace(|| format!("scheduled: {script} fetch fault"));
        }
        1 => {
            let fault = if times > 1 { ScriptFault::Hangs } else { ScriptFault::Fails(3) };
            rack.inject_fault(server, script, ScriptVerb::Check, fault, times);
            sim.trace(|| format!("scheduled: {script} check fault"));
        }
        _ => {
            let faults = [
                ScriptFault::Fails(1),
                ScriptFault::Fails(75),
                ScriptFault::FalseFailure(1),
                ScriptFault::FalseSuccess,
                ScriptFault::FalseSuccess,
                ScriptFault::Reboots(prng.between(0, 4_000)),
                ScriptFault::Slow(prng.between(5, 40)),
                if prng.chance(20) {
                    ScriptFault::Hangs
                } else {
                    ScriptFault::Fails(75)
                },
            ];
            let fault = faults[random_index(prng, faults.len())];
            let verb = if has_undo && prng.chance(20) {
                ScriptVerb::Undo
            } else {
                ScriptVerb::Apply
            };
            rack.inject_fault(server, script, verb, fault, times);
            sim.trace(|| format!("scheduled: {script} fault"));
        }
    }
}
