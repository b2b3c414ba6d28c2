//! The steps around a drill's reboot. Their target is the node of the load generator.

use super::{Action, Phase, RunsOn, StepSpec, Undo};

pub(super) const START_DRILL: StepSpec = StepSpec {
    description: "Deploy a sample service and start its load generator",
    label: "deploying",
    hint: "check that the nodes can pull `drill_image`",
    timeout_s: 600,
    variables: &["NODE", "DRILL_NODE", "DRILL_IMAGE", "LOAD_SECONDS"],
    ..StepSpec::new(
        script!("start-drill"),
        RunsOn::ControlPlane,
        Undo::Reversible,
        Phase::Deploy,
    )
};

pub(super) const MEASURE_DRILL: StepSpec = StepSpec {
    description: "Collect the load generator's results",
    label: "measuring",
    hint: "allow TCP port 10250 from the control planes, which `kubectl logs` needs",
    timeout_s: 300,
    after: &[Action::StartDrill],
    ..StepSpec::new(
        script!("measure-drill"),
        RunsOn::ControlPlane,
        Undo::NotNeeded,
        Phase::Measure,
    )
};

pub(super) const REMOVE_DRILL: StepSpec = StepSpec {
    description: "Delete the sample service and its load generator",
    label: "cleaning",
    hint: "see `kubectl describe namespace pooldeck-drill-RUN` for what delays the deletion",
    timeout_s: 600,
    after: &[Action::StartDrill, Action::MeasureDrill],
    ..StepSpec::new(
        script!("remove-drill"),
        RunsOn::ControlPlane,
        Undo::NotNeeded,
        Phase::Clean,
    )
};
