//! Steps that install and remove add-ons.

use super::{Phase, RunsOn, StepSpec, Undo};

pub(super) const PREPARE_ADDONS: StepSpec = StepSpec {
    description: "Give the node the ports, packages and certificate that its add-ons need",
    label: "preparing",
    hint: "fix the reported problem on that server, then repeat the command",
    // Installing packages may have to wait for the package lock.
    timeout_s: 1200,
    ..StepSpec::new(
        script!("addon", "prepare-addons"),
        RunsOn::Target,
        // Undoing `prepare`, or cleaning the server, reverts it.
        Undo::NotNeeded,
        Phase::Prepare,
    )
};

pub(super) const INSTALL_ADDON: StepSpec = StepSpec {
    description: "Verify the add-on's files, and apply its objects or install its Helm chart",
    label: "installing",
    hint: "fix the reported problem, then enable the add-on again",
    // Includes the download and Helm's five minutes for hooks.
    timeout_s: 900,
    variables: &["ADDON", "ADDON_RECORD"],
    ..StepSpec::new(
        script!("addon", "install-addon"),
        RunsOn::ControlPlane,
        Undo::NotNeeded,
        Phase::Addons,
    )
};

pub(super) const INSTALL_CNI: StepSpec = StepSpec {
    description: "Install the pod network",
    hint: "check that the captain's host can download the pod network's manifest or chart",
    phase: Phase::Ready,
    ..INSTALL_ADDON
};

pub(super) const AWAIT_ADDON: StepSpec = StepSpec {
    description: "Wait until the add-on is ready, and apply its configuration",
    label: "starting",
    hint: "check the add-on's pods with kubectl, then enable the add-on again",
    // Added to the add-on's own timeout, so that the script can fail first and give the reason.
    timeout_s: 180,
    waits_only: true,
    variables: &["ADDON", "DEADLINE"],
    ..StepSpec::new(
        script!("addon", "await-addon"),
        RunsOn::ControlPlane,
        Undo::NotNeeded,
        Phase::Addons,
    )
};

pub(super) const REMOVE_ADDON: StepSpec = StepSpec {
    description: "Delete the add-on's objects, except namespaces, CRDs and volumes",
    label: "removing",
    hint: "fix the reported problem, then repeat the command",
    timeout_s: 900,
    variables: &["ADDON"],
    ..StepSpec::new(
        script!("addon", "remove-addon"),
        RunsOn::ControlPlane,
        Undo::NotNeeded,
        Phase::Addons,
    )
};
