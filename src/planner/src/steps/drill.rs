//! Defines the steps of `pool drill`. The power cut targets the server under test. The other steps target the
//! node that runs the load generator.

use super::{Action, NodeEffect, Outage, Phase, RunsOn, StepSpec, Undo};

pub(super) const START_DRILL: StepSpec = StepSpec {
    description: "Start the load generator, and a sample service unless a URL is given",
    label: "deploying",
    hint: "check that the nodes can pull `drill_image`",
    timeout_s: 600,
    variables: &[
        "NODE",
        "DRILL_NODE",
        "DRILL_IMAGE",
        "LOAD_SECONDS",
        "RATE",
        "CONCURRENCY",
    ],
    ..StepSpec::new(
        script!("drill", "start-drill"),
        RunsOn::ControlPlane,
        Undo::Reversible,
        Phase::Deploy,
    )
};

pub(super) const CUT_POWER: StepSpec = StepSpec {
    description: "Turn the power off and on through the BMC, and wait until the node is Ready",
    label: "power-cycling",
    hint: "check the server's console and `pooldeck server power SERVER status`",
    effect: NodeEffect::Reboots,
    outage: Outage::Etcd,
    // The planner adds the time during which the server is off.
    timeout_s: 1200,
    variables: &["NODE", "BOOT_ID"],
    ..StepSpec::new(
        script!("drill", "cut-power"),
        RunsOn::ControlPlane,
        Undo::Irreversible,
        Phase::Reboot,
    )
};

pub(super) const MEASURE_DRILL: StepSpec = StepSpec {
    description: "Collect the load generator's results",
    label: "measuring",
    hint: "allow TCP port 10250 from the control planes, which `kubectl logs` needs",
    timeout_s: 300,
    after: &[Action::StartDrill],
    variables: &["RATE"],
    ..StepSpec::new(
        script!("drill", "measure-drill"),
        RunsOn::ControlPlane,
        Undo::NotNeeded,
        Phase::Measure,
    )
};

pub(super) const REMOVE_DRILL: StepSpec = StepSpec {
    description: "Delete the load generator and any sample service",
    label: "cleaning",
    hint: "see `kubectl describe namespace pooldeck-drill-RUN` for what delays the deletion",
    timeout_s: 600,
    after: &[Action::StartDrill, Action::MeasureDrill],
    ..StepSpec::new(
        script!("drill", "remove-drill"),
        RunsOn::ControlPlane,
        Undo::NotNeeded,
        Phase::Clean,
    )
};
