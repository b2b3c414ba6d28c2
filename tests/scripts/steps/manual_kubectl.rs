//! `manual-kubectl.sh`: the conditions under which a manual procedure runs its kubectl commands.

use pooldeck_model::{ScriptVerb, script::exit};
use serde_json::{Value, json};

use crate::{
    fakes::NODE,
    harness::{Host, Reply, Step},
};

const DELETE: &str = "kubectl delete node s01";

fn step(condition: &str, commands: &str) -> Step {
    Step::new("manual-kubectl")
        .with("ON", "control-plane")
        .with("NOTES", "")
        .with("APPLY_IF", condition)
        .with("APPLY_COMMANDS", commands)
        .with("UNDO_IF", condition)
        .with("UNDO_COMMANDS", commands)
}

fn node(host: &mut Host) -> &mut Value {
    host.system.cluster.get_mut("Node", NODE).unwrap()
}

/// Returns the exit code, and whether the command was run.
fn run(host: &mut Host, step: &Step, verb: ScriptVerb) -> (i32, bool) {
    host.reply(DELETE, Reply::ok());
    (host.run(step, verb).code, host.called(DELETE))
}

#[test]
fn node_of_another_machine_is_never_changed() {
    for condition in ["same-machine", "schedulable", "own-cordon", "not-ready"] {
        let step = step(condition, DELETE).with("MACHINE_ID", "another");
        let mut host = Host::new();
        assert_eq!(run(&mut host, &step, ScriptVerb::Apply), (1, false));
        assert_eq!(run(&mut host, &step, ScriptVerb::Undo), (0, false));

        host.system.cluster.remove("Node", NODE);
        assert_eq!(run(&mut host, &step, ScriptVerb::Apply), (0, false));
        host.reply("kubectl get", Reply::error("connection refused"));
        assert_eq!(
            run(&mut host, &step, ScriptVerb::Apply),
            (exit::RETRY, false)
        );
    }
}

#[test]
fn cordon_of_others_is_neither_taken_over_nor_removed() {
    let (cordon, uncordon) = (step("schedulable", DELETE), step("own-cordon", DELETE));
    let mut host = Host::new();
    assert_eq!(run(&mut host, &cordon, ScriptVerb::Apply), (0, true));

    node(&mut host)["spec"]["unschedulable"] = true.into();
    for (owner, is_own) in [("", false), ("6", false), ("7/7", false), ("7", true)] {
        node(&mut host)["metadata"]["annotations"] = json!({"pooldeck/cordoned": owner});
        assert_eq!(run(&mut host, &cordon, ScriptVerb::Apply), (0, false));
        assert_eq!(run(&mut host, &uncordon, ScriptVerb::Apply), (0, is_own));
    }
    let of_earlier_run = uncordon.with("RUN", "9").with("CORDONED", "7");
    assert_eq!(
        run(&mut host, &of_earlier_run, ScriptVerb::Apply),
        (0, true)
    );
}

#[test]
fn node_is_drained_only_after_its_cordon() {
    let step = step("cordoned", DELETE);
    let mut host = Host::new();
    assert_eq!(run(&mut host, &step, ScriptVerb::Apply), (1, false));
    node(&mut host)["spec"]["unschedulable"] = true.into();
    assert_eq!(run(&mut host, &step, ScriptVerb::Apply), (0, true));
}

#[test]
fn lost_node_that_has_recovered_is_not_removed() {
    let step = step("not-ready", DELETE);
    let mut host = Host::new();
    assert_eq!(run(&mut host, &step, ScriptVerb::Apply), (1, false));
    node(&mut host)["status"]["conditions"][0]["status"] = "Unknown".into();
    assert_eq!(run(&mut host, &step, ScriptVerb::Apply), (0, true));
}

#[test]
fn first_failure_ends_the_step_but_a_missing_taint_does_not() {
    let untaint = "kubectl taint node s01 pooldeck/startup-";
    for (command, error, expected) in [
        ("kubectl drain s01", "error: cannot delete Pods", (1, false)),
        (
            "kubectl wait node s01",
            "error: timed out",
            (exit::RETRY, false),
        ),
        (untaint, "Error from server (Forbidden)", (1, false)),
        (
            untaint,
            "error: taint \"pooldeck/startup\" not found",
            (0, true),
        ),
    ] {
        let mut host = Host::new();
        host.reply(command, Reply::error(error));
        let step = step("", &format!("{command}\n{DELETE}"));
        assert_eq!(
            run(&mut host, &step, ScriptVerb::Apply),
            expected,
            "{error}"
        );
    }
}
