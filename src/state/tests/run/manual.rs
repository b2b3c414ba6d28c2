//! The manual procedure: which steps it lists, and how the generated script behaves.

use std::{collections::BTreeSet, fs, process::Command};

use pooldeck_fixtures::{
    planning::{create, destroy, fleet_of, name, now, pool, resize, server},
    run_driver::{Next, RunDriver},
};
use pooldeck_model::{Fleet, PendingCleanup, RunId, ScriptVerb, ServerName};
use pooldeck_planner::{
    ops::{Clean, Maintain, Plan, Request, Return},
    plan::{Action, StepId, Undo, script},
};
use pooldeck_state::run::{
    Direction, EventKind, Outcome, RollbackCause, Run, StepState,
    manual::{ManualGoal, ManualProcedure, ManualSection},
};
use proptest::prelude::*;

use super::{plans, spare, web};

/// A plan of each kind of request.
fn every_kind() -> Vec<Plan> {
    let mut all = plans();
    let (pool, server) = (pool("web"), name("s03"));
    let maintain = Maintain {
        pool: pool.clone(),
        server: server.clone(),
        until: now() + jiff::SignedDuration::from_hours(2),
        reason: "it's a new disk".to_owned(),
    };
    let mut in_maintenance = web();
    let note = pooldeck_model::Note::new("ops1", now(), maintain.until, &maintain.reason).unwrap();
    let maintained = pooldeck_model::Maintenance {
        note,
        run: Some(RunId(4)),
    };
    in_maintenance
        .fleet
        .maintenance_windows
        .insert(server.clone(), maintained);
    let mut lost = resize("web", "", "");
    lost.remove = [name("s03")].into();
    let mut with_lost_worker = web();
    let status = with_lost_worker
        .observed
        .servers
        .get_mut(&name("s03"))
        .unwrap();
    status.error = Some(pooldeck_model::ConnectError::new(
        pooldeck_model::ConnectErrorKind::Unreachable,
        "Connection timed out",
        now(),
    ));
    let cluster = with_lost_worker.observed.pools.values_mut().next().unwrap();
    cluster.nodes.get_mut("s03").unwrap().ready = false;
    let needs_cleanup = fleet_of([self::server("s01")
        .pending_cleanup_for("web")
        .claimed_by("91c2aabbccddeeff")]);
    let mut three = create("web", 8, 32);
    three.control_planes = 3;
    let clean = Request::Clean(Clean::new(name("s01")));
    all.extend(vec![
        web().plan(&Request::Maintain(maintain)).unwrap(),
        in_maintenance
            .plan(&Request::Return(Return { pool, server }))
            .unwrap(),
        web().plan(&destroy("web", true)).unwrap(),
        with_lost_worker.plan(&Request::Resize(lost)).unwrap(),
        fleet_of(["s01", "s02", "s03", "s04"].map(self::server))
            .plan(&Request::Create(three))
            .unwrap(),
        needs_cleanup.plan(&clean).unwrap(),
    ]);
    all
}

/// Runs `plan` without faults until `verified` steps are verified.
fn advance(plan: Plan, verified: usize) -> RunDriver {
    let mut driver = RunDriver::new(plan);
    while driver.run.step_counts().0 < verified {
        match driver.options().remove(0) {
            Next::Events(events) => driver.record(events),
            Next::Wait(until) => driver.now = until,
        }
    }
    driver
}

fn commands(section: &ManualSection) -> Vec<(StepId, ScriptVerb)> {
    let verb = |undo| {
        if undo {
            ScriptVerb::Undo
        } else {
            ScriptVerb::Apply
        }
    };
    section
        .steps
        .iter()
        .map(|step| (StepId(step.id.parse().unwrap()), verb(step.undo)))
        .collect()
}

fn listed(procedure: &ManualProcedure<'_>, goal: ManualGoal) -> BTreeSet<(StepId, ScriptVerb)> {
    procedure
        .sections
        .iter()
        .filter(|section| section.goal == goal)
        .flat_map(commands)
        .collect()
}

/// Derives the remaining work from actions and step states, independently of the plan's policy.
fn expected(run: &Run) -> BTreeSet<(StepId, ScriptVerb)> {
    let join_started = |server: &ServerName| {
        run.progress()
            .any(|(step, it)| step.target == *server && step.action == Action::Join && it.changes)
    };
    let mut all = BTreeSet::new();
    for (step, progress) in run.progress() {
        let server = &step.target;
        let back = run.direction(server) == Direction::Back;
        let is_for_pool = matches!(step.action, Action::VerifyPool | Action::Gate);
        let still_needed = run.rollback.is_none() && is_for_pool;
        if progress.state != StepState::Verified && (!back || still_needed) {
            all.insert((step.id, ScriptVerb::Apply));
        }
        let has_node = step.action == Action::AwaitReady && join_started(server);
        let applied = progress.state != StepState::Undone && (progress.changes || has_node);
        if back && applied && step.action.undo() == Undo::Reversible {
            all.insert((step.id, ScriptVerb::Undo));
        }
    }
    all
}

fn assert_complete_and_ordered(run: &Run, fleet: &Fleet) {
    let procedure = ManualProcedure::new(run, fleet);
    if run.is_open() {
        let goal = match run.rollback {
            None => ManualGoal::Finish,
            Some(_) => ManualGoal::RollBack,
        };
        assert_eq!(listed(&procedure, goal), expected(run), "{:?}", run.steps);
    }
    for commands in procedure.sections.iter().map(commands) {
        for (index, &(id, verb)) in commands.iter().enumerate() {
            let (step, later) = (run.plan().step(id).unwrap(), &commands[index + 1..]);
            let state = &run.progress_of(id).unwrap().state;
            assert!(!later.contains(&(id, verb)), "listed twice: {step:?}");
            assert_ne!(*state, StepState::Undone);
            if verb == ScriptVerb::Apply {
                assert_ne!(*state, StepState::Verified);
                for need in &step.needs {
                    assert!(
                        !later.contains(&(*need, verb)),
                        "{need:?} comes after {step:?}"
                    );
                }
            }
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(12))]

    #[test]
    fn remaining_steps_are_listed_once_in_dependency_order(
        kind in any::<prop::sample::Index>(), choices in prop::collection::vec(any::<u8>(), 0..60)
    ) {
        let mut driver = RunDriver::new(kind.get(&every_kind()).clone());
        driver.run_to_end(&choices);
        let fleet = web().fleet;
        let mut run = Run::new(driver.run.record.clone());
        assert_complete_and_ordered(&run, &fleet);
        for event in &driver.events {
            run.apply(event).unwrap();
            assert_complete_and_ordered(&run, &fleet);
        }
    }
}

#[test]
fn rollback_section_matches_a_cancel() {
    let fleet = web().fleet;
    for plan in every_kind() {
        for verified in 1..plan.steps.len() {
            let mut driver = advance(plan.clone(), verified);
            let actual = listed(
                &ManualProcedure::new(&driver.run, &fleet),
                ManualGoal::RollBack,
            );
            let consequences = driver.run.after_rollback_started();
            driver.apply(EventKind::RollingBack {
                by: "ops1".to_owned(),
                cause: RollbackCause::Cancel,
            });
            for event in consequences {
                driver.apply(event);
            }
            let mut expected = expected(&driver.run);
            if expected.iter().all(|(_, verb)| *verb != ScriptVerb::Undo) {
                expected.clear();
            }
            assert_eq!(actual, expected);
        }
    }
}

/// Runs `script` with `commands` in place of its final call. Returns the exit code and stdout.
fn shell(script: &str, commands: &str) -> (i32, String) {
    let dir = tempfile::tempdir().unwrap();
    let definitions = script.strip_suffix("manual_main \"$@\"\n").unwrap();
    fs::write(
        dir.path().join("manual.sh"),
        format!("{definitions}{commands}\n"),
    )
    .unwrap();
    let output = Command::new("sh")
        .arg("manual.sh")
        .current_dir(dir.path())
        .output()
        .unwrap();
    (
        output.status.code().unwrap(),
        String::from_utf8(output.stdout).unwrap(),
    )
}

fn script_of(plan: &Plan) -> String {
    ManualProcedure::new(&advance(plan.clone(), 0).run, &web().fleet).script()
}

fn small_create() -> Plan {
    let mut request = create("web", 0, 0);
    request.servers = [name("s02")].into();
    spare().plan(&Request::Create(request)).unwrap()
}

#[test]
fn every_step_gets_its_real_script_and_variables() {
    for plan in every_kind() {
        let env = advance(plan.clone(), 0).run.env(&web().fleet.id);
        let (mut commands, mut expected) = (Vec::new(), String::new());
        let mut checked = BTreeSet::new();
        for step in &plan.steps {
            commands.push(format!("step_{}; printf '%s,' $step_sources", step.id.0));
            let script = match step.action.cluster_step() {
                Some(_) => "manual-kubectl",
                None => step.action.script(),
            };
            let parts =
                pooldeck_planner::steps::parts(pooldeck_planner::steps::source, script).unwrap();
            let names: Vec<_> = parts
                .iter()
                .map(|part| part.name.replace(['-', '.'], "_"))
                .collect();
            expected.extend(names.iter().flat_map(|name| [name.as_str(), ","]));

            // The steps share the function that prints a source, so one call of it is enough.
            for (name, part) in names.iter().zip(&parts) {
                if checked.insert(part.name) {
                    commands.push(format!("source_{name}"));
                    expected.push_str(&part.code);
                }
            }

            for (name, value) in script::script(step, ScriptVerb::Apply, &env, &plan).env {
                commands.push(format!("printf %s \"${name}\""));
                expected.push_str(&value);
            }
        }
        assert_eq!(
            shell(&script_of(&plan), &commands.join("\n")),
            (0, expected)
        );
    }
}

#[test]
fn runner_trusts_the_check_and_not_the_exit_code() {
    let plan = small_create();
    let script = script_of(&plan);
    let id = |action| {
        plan.steps
            .iter()
            .find(|step| step.action == action)
            .unwrap()
            .id
            .0
    };
    // Replaces the step scripts with one whose state is the file `applied`.
    let run = |functions: &str, command: &str| {
        let fake = format!(
            "manual_prepare() {{ :; }}
            manual_run() ( \"$1\" )
            check() {{ [ -e applied ]; }}
            {functions}
            {command}"
        );
        shell(&script, &fake)
    };
    let apply = format!("manual_main apply {}", id(Action::Prepare));
    let undo = format!(": >applied; manual_main undo {}", id(Action::Prepare));
    let irreversible = format!("manual_main undo {}", id(Action::VerifyPool));
    let join = format!("manual_main apply {}", id(Action::Join));
    let join_with_token = format!("echo secret | {join}");
    for (functions, command, code, output) in [
        ("apply() { : >applied; exit 1; }", &apply, 0, ""),
        ("apply() { echo ran; }", &apply, 1, "ran\n"),
        ("apply() { exit 75; }", &apply, 75, ""),
        ("apply() { echo ran; }; : >applied", &apply, 0, ""),
        ("apply() { echo ran; }; check() { exit 3; }", &apply, 75, ""),
        ("undo() { rm applied; }", &undo, 0, ""),
        ("undo() { echo ran; }", &undo, 75, "ran\n"),
        ("undo() { echo ran; }", &irreversible, 2, ""),
        ("apply() { echo ran; }", &join, 2, ""),
        ("apply() { tee applied; }", &join_with_token, 0, "secret"),
    ] {
        assert_eq!(
            run(functions, command),
            (code, output.to_owned()),
            "{functions}; {command}"
        );
    }
}

/// Runs `commands` with a kubectl that prints its arguments, and without the checks of the host and the Node.
fn with_fake_kubectl(script: &str, commands: &str) -> (i32, String) {
    let fakes = r#"manual_prepare() { :; }
        manual_run() (
            eval "$(for name in $step_sources; do "source_$name"; done)"
            pool_is_destroyed() { false; }
            require_condition() { :; }
            say() { case $1 in kubectl*) printf '%s\n' "$1" ;; esac; }
            exec 3>&1
            kubectl() { { printf '<%s>' "$@"; echo; } >&3; }
            "$1"
        )"#;
    shell(script, &format!("{fakes}\n{commands}"))
}

#[test]
fn runner_executes_exactly_the_listed_kubectl_commands() {
    let fleet = web().fleet;
    for plan in every_kind() {
        let run = advance(plan.clone(), plan.steps.len() / 2).run;
        let procedure = ManualProcedure::new(&run, &fleet);
        let checklist = procedure.checklist().join("\n");
        let (mut by_runner, mut by_hand) = (Vec::new(), Vec::new());
        for step in procedure.sections.iter().flat_map(|section| &section.steps) {
            assert_eq!(step.kubectl.is_some(), step.action.cluster_step().is_some());
            let Some(kubectl) = &step.kubectl else {
                continue;
            };
            assert!(!kubectl.commands.is_empty(), "{step:?}");
            assert!(
                kubectl
                    .commands
                    .iter()
                    .all(|command| checklist.contains(command))
            );

            let verb = if step.undo { "undo" } else { "apply" };
            by_runner.push(format!("(manual_main {verb} {})", step.id));
            by_hand.extend(kubectl.commands.clone());
        }

        let script = procedure.script();
        let printing_kubectl = r#"kubectl() { printf '<%s>' "$@"; echo; }"#;
        assert_eq!(
            with_fake_kubectl(&script, &by_runner.join("\n")),
            shell(
                &script,
                &format!("{printing_kubectl}\n{}", by_hand.join("\n"))
            )
        );
    }
}

#[test]
fn drain_loses_data_only_with_the_flags_of_the_operator() {
    let mut plan = web().plan(&destroy("web", false)).unwrap();
    let id = |action| {
        plan.steps
            .iter()
            .position(|step| step.action == action)
            .unwrap()
    };
    let (drain, cordon) = (id(Action::Drain), id(Action::Cordon));
    plan.steps[drain].env.insert(
        "POOLDECK_MAY_LOSE".to_owned(),
        "db/StatefulSet/pg/volume debug/Pod/shell".to_owned(),
    );
    let node = &plan.steps[drain].target;
    let script = script_of(&plan);
    assert!(script.contains("Previewed loss: the local PersistentVolume of db/StatefulSet/pg\n"));
    assert!(script.contains("Previewed loss: the pod or local data of debug/Pod/shell\n"));

    let run = |arguments: String| with_fake_kubectl(&script, &format!("manual_main {arguments}"));
    let plain = format!("<drain><{node}><--ignore-daemonsets><--timeout=15m>");
    assert_eq!(run(format!("apply {drain}")), (0, format!("{plain}\n")));
    assert_eq!(
        run(format!("apply {drain} --force")),
        (0, format!("{plain}<--force>\n"))
    );
    for refused in [
        format!("apply {drain} '--force;id'"),
        format!("apply {drain} s09"),
        format!("apply {cordon} --force"),
        format!("undo {drain}"),
        format!("check {drain}"),
    ] {
        assert_eq!(run(refused), (2, String::new()));
    }
}

#[test]
fn runner_rejects_other_machines_and_servers_claimed_by_a_later_run() {
    let plan = small_create();
    let script = script_of(&plan);
    let machine = &plan.pool.as_ref().unwrap().members[&plan.steps[0].target].machine;
    let run = |machine: &str, claim_run: u32| {
        let host = format!(
            "cat() {{ echo {machine}; }}
            systemctl() {{ :; }}
            manual_claim_value() {{ case $1 in run) echo {claim_run} ;; epoch) echo 12 ;; esac; }}
            manual_run() {{ printf %s \"$POOLDECK_EPOCH\"; }}
            manual_main check 0"
        );
        shell(&script, &host)
    };
    assert_eq!(run(&machine.0, 1), (0, "12".to_owned()));
    assert_eq!(run(&machine.0, 2), (79, String::new()));
    assert_eq!(run("another", 1), (77, String::new()));
    assert_eq!(run("", 1), (77, String::new()));
}

#[test]
fn runner_calls_the_embedded_library() {
    let commands = "step_0; POOLDECK_HOST_MACHINE=another; manual_run check";
    let (code, output) = shell(&script_of(&small_create()), commands);
    assert_eq!(code, 77, "{output}");
}

#[test]
fn untrusted_text_cannot_become_a_command() {
    let attack = "it's\necho injected\n$(echo injected)";
    let mut plan = small_create();
    attack.clone_into(&mut plan.summary.title);
    let env = &mut plan.steps[0].env;
    env.insert("POOLDECK_TEXT".to_owned(), attack.to_owned());
    env.insert("POOLDECK_A; echo injected; B".to_owned(), String::new());
    let output = shell(&script_of(&plan), "step_0; printf %s \"$POOLDECK_TEXT\"");
    assert_eq!(output, (0, attack.to_owned()));
}

#[test]
fn worker_in_a_large_run_stores_only_its_own_steps() {
    let names: Vec<String> = (1..=40).map(|n| format!("s{n:02}")).collect();
    let site = fleet_of(names.iter().map(|name| server(name)));
    let plan = site
        .plan(&Request::Create(create("web", 250, 300)))
        .unwrap();
    let control_plane = plan.control_planes[0].clone();
    let run = advance(plan, 34).run;
    let procedure = ManualProcedure::new(&run, &site.fleet);
    let mut targets = procedure.sections[0].steps.iter().map(|step| &step.target);
    let worker = targets.rfind(|name| **name != control_plane).unwrap();
    assert_eq!(procedure.script_for(&control_plane), procedure.script());
    let partial = procedure.script_for(worker);
    for step in &procedure.sections[0].steps {
        let is_defined = partial.contains(&format!("\nstep_{}()", step.id));
        assert_eq!(is_defined, step.target == *worker, "{step:?}");
    }
    assert!(partial.contains(&format!("The full procedure is on {control_plane}")));
}

fn pending_cleanup() -> PendingCleanup {
    PendingCleanup {
        pool: pool("web"),
        machine: pooldeck_model::MachineId("0".repeat(32)),
        run: RunId(1),
        since: now(),
        reason: "unreachable".to_owned(),
    }
}

#[test]
fn finished_run_lists_only_pending_cleanups() {
    use Action::{Clean, Release, RemoveNode, Reset, StopKubelet, VerifyClean};
    let mut driver = RunDriver::new(small_create());
    driver.run_to_end(&[]);
    assert_eq!(driver.run.outcome, Some(Outcome::Succeeded));
    let mut fleet = web().fleet;
    assert!(
        ManualProcedure::new(&driver.run, &fleet)
            .sections
            .is_empty()
    );
    fleet
        .pending_cleanups
        .insert(name("s02"), pending_cleanup());
    let sections = ManualProcedure::new(&driver.run, &fleet).sections;
    let [
        ManualSection {
            goal: ManualGoal::CleanUp,
            steps,
        },
    ] = sections.as_slice()
    else {
        panic!("{sections:?}");
    };
    let actions: Vec<Action> = steps.iter().map(|step| step.action).collect();
    assert_eq!(
        actions,
        [StopKubelet, RemoveNode, Reset, Clean, VerifyClean, Release]
    );
}

#[test]
fn cleanup_of_a_control_plane_first_removes_it_from_etcd() {
    let mut request = create("web", 0, 0);
    (request.servers, request.control_planes) = ([name("s02")].into(), 3);
    let plan = spare().plan(&Request::Create(request)).unwrap();
    let server = plan.control_planes[0].clone();
    let mut driver = RunDriver::new(plan);
    driver.run_to_end(&[]);
    let mut fleet = web().fleet;
    fleet
        .pending_cleanups
        .insert(server.clone(), pending_cleanup());
    let sections = ManualProcedure::new(&driver.run, &fleet).sections;
    let first = &sections[0].steps[0];
    assert_eq!(first.action, Action::RemoveEtcdMember);
    assert_ne!(first.host, server);
}

#[test]
fn checklists_of_interrupted_runs() {
    let mut shrink = resize("web", "8", "32GiB");
    shrink.shrink = true;
    let cases = [
        (small_create(), 9),
        (small_create(), 12),
        (web().plan(&Request::Resize(shrink)).unwrap(), 3),
        (web().plan(&destroy("web", false)).unwrap(), 2),
    ];
    let checklists = cases.map(|(plan, verified)| {
        ManualProcedure::new(&advance(plan, verified).run, &web().fleet)
            .checklist()
            .join("\n")
    });
    insta::assert_snapshot!("checklists", checklists.join("\n\n"));
}
