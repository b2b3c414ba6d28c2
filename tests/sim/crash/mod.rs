//! Crash enumeration: wherever the captain is killed, its successor must reach the same final
//! state as a run without a crash.
//!
//! Crash points are every commit (persisted or not), every remote command (before, during, after)
//! and every poll of the event loop. Each command's connection is also cut. `cargo test` samples
//! one scenario of each group, and `POOLDECK_EXHAUSTIVE=1` every scenario. `POOLDECK_CRASH=all` tries all
//! points, and more pairs of crashes.

pub mod control_planes;
pub mod final_state;
mod injection;
mod power;
mod restore;
pub mod runner;
pub mod scenario;
mod suspend;

use std::time::Duration;

use pooldeck_fixtures::sampling;
use pooldeck_model::{Role, ScriptVerb};
use pooldeck_planner::{ops::Request, plan::Action};
use pooldeck_sim::{Disconnect, ScriptFault, prng::Prng};
use pooldeck_state::run::{Outcome, StepState};

use self::{
    injection::CrashPoint,
    runner::{Baseline, CrashReport, Trial, record_baselines},
    scenario::{INTERACTIVE, REQUESTS, ROLLOUTS, Scenario},
};
use crate::support::site::{TestSite, create, describe_run, joining_server, resize, step_state};

/// Returns a request that removes the first worker of a pool.
pub fn remove_worker(site: &TestSite, name: &str) -> Request {
    let pool = site.pool(name).unwrap();
    let (server, _) = pool.with_role(Role::Worker).next().unwrap();
    let Request::Resize(mut params) = resize(name, "0") else {
        unreachable!()
    };
    (params.cores, params.remove) = (None, [server.clone()].into());
    Request::Resize(params)
}

fn tries_every_point() -> bool {
    std::env::var("POOLDECK_CRASH").is_ok_and(|value| value == "all")
}

fn tries_each_scenario() -> bool {
    tries_every_point() || sampling::is_exhaustive()
}

const CUTS: [Disconnect; 3] = [Disconnect::Before, Disconnect::During, Disconnect::After];

/// Returns the crash points of a baseline: commits, commands, polls and disconnects.
fn crash_points(baseline: &Baseline) -> [Vec<CrashPoint>; 4] {
    let counts = baseline.counts;
    let each = |at: u64| CUTS.map(|cut| (at, cut));
    let commits = (0..counts.commits).flat_map(|at| [false, true].map(|it| (at, it)));
    let commands = || (0..counts.commands).flat_map(each);
    [
        commits.map(|(at, it)| CrashPoint::Commit(at, it)).collect(),
        commands()
            .map(|(at, it)| CrashPoint::Command(at, it))
            .collect(),
        (0..counts.polls).map(CrashPoint::Poll).collect(),
        commands()
            .map(|(at, it)| CrashPoint::Disconnect(at, it))
            .collect(),
    ]
}

/// Returns the sampling step: 1 with `POOLDECK_CRASH=all`, else `otherwise`.
pub fn stride(otherwise: usize) -> usize {
    if tries_every_point() { 1 } else { otherwise }
}

/// Picks evenly spaced points. The step is never a multiple of 3, so that before, during and after
/// are all covered.
fn sample(all: Vec<CrashPoint>, at_most: usize) -> Vec<CrashPoint> {
    let stride = all.len().div_ceil(at_most.max(1)).max(1);
    let stride = if stride > 1 && stride.is_multiple_of(3) {
        stride + 1
    } else {
        stride
    };
    // Start in the middle of the step, because the first point precedes any change.
    all.into_iter().skip(stride / 2).step_by(stride).collect()
}

fn single_crashes(baseline: &Baseline, at_most: usize) -> Vec<Trial<'_>> {
    let chosen = crash_points(baseline).into_iter();
    let chosen = chosen.flat_map(|all| sample(all, at_most));
    let trial = |point| Trial {
        baseline,
        crashes: vec![point],
    };
    chosen.map(trial).collect()
}

/// Returns trials in which a second crash hits the captain recovering from the first.
fn double_crashes(baseline: &Baseline, count: usize, seed: u64) -> Vec<Trial<'_>> {
    let mut prng = Prng::new(seed);
    let [commits, commands, polls, _] = crash_points(baseline);
    let mut draw = |divisor: usize| {
        let kinds = [&commits, &commands, &polls];
        let kind = kinds[usize::try_from(prng.below(3)).unwrap()];
        let among = (kind.len() / divisor).max(1) as u64;
        kind[usize::try_from(prng.below(among)).unwrap()]
    };
    // Fencing and reattaching to running steps happen in the first third.
    let trial = |_| Trial {
        baseline,
        crashes: vec![draw(1), draw(3)],
    };
    (0..count).map(trial).collect()
}

/// Runs each scenario with injected crashes, and asserts that its final state matches that of a
/// run without crashes.
///
/// By default, the first scenario runs once with one crash and, if `pairs` is not 0, once with two crashes.
/// With `POOLDECK_EXHAUSTIVE=1`, every scenario does. With `POOLDECK_CRASH=all`, each runs up to `points` times for each kind of [`CrashPoint`], and
/// `pairs` times with two crashes.
#[expect(clippy::print_stdout, reason = "the counts are test output")]
fn check_crashes(scenarios: &[Scenario], points: usize, pairs: usize) {
    let count = if tries_each_scenario() {
        scenarios.len()
    } else {
        1
    };
    let baselines = record_baselines(&scenarios[..count]);
    let mut trials = Vec::new();
    for (number, baseline) in baselines.iter().enumerate() {
        println!("{:?}: {:?}", baseline.scenario, baseline.counts);
        if tries_every_point() {
            trials.extend(single_crashes(baseline, points));
            trials.extend(double_crashes(baseline, pairs, number as u64));
        } else {
            trials.push(single_crashes(baseline, 1).swap_remove((number + 1) % 4));
            trials.extend(double_crashes(baseline, pairs.min(1), number as u64));
        }
    }
    CrashReport::run(&trials, baselines.len()).assert_passed();
}

#[test]
fn crash_at_any_point_reaches_baseline_state() {
    check_crashes(&REQUESTS, usize::MAX, 60);
}

#[test]
fn crash_while_an_operator_intervenes_reaches_baseline_state() {
    check_crashes(&INTERACTIVE, 60, 60);
}

/// Runs only with `POOLDECK_CRASH=all`.
#[test]
fn crash_during_a_drill_reaches_baseline_state() {
    if tries_every_point() {
        check_crashes(&[Scenario::Drill], 60, 0);
    }
}

#[test]
fn crash_during_adoption_or_renewal_reaches_baseline_state() {
    let scenarios = [
        Scenario::Adopt,
        Scenario::AdoptCancelled,
        Scenario::RenewCerts,
        Scenario::RenewExpired,
    ];
    check_crashes(&scenarios, usize::MAX, 30);
}

#[test]
fn crash_during_addon_change_reaches_baseline_state() {
    let scenarios = [
        Scenario::CreateWithAddons,
        Scenario::EnableAddons,
        Scenario::DisableAddons,
    ];
    check_crashes(&scenarios, usize::MAX, 30);
}

#[test]
fn crash_during_rollout_reaches_baseline_state() {
    check_crashes(&ROLLOUTS, usize::MAX, 0);
}

#[test]
fn crash_during_control_plane_change_reaches_baseline_state() {
    let scenarios = control_planes::Change::ALL.map(Scenario::ControlPlanes);
    check_crashes(&scenarios, usize::MAX, 30);
}

/// Shrinks a pool from three control planes to one while the second one to be removed is powered off,
/// and checks that the run pauses before etcd loses quorum.
///
/// The crash tests include this scenario only when `POOLDECK_CRASH` is `each` or `all`.
#[test]
fn etcd_removal_is_refused_while_it_would_lose_quorum() {
    let change = control_planes::Change::QuorumAtRisk;
    record_baselines(&[Scenario::ControlPlanes(change)]);
}

#[test]
fn crash_during_backup_or_restore_reaches_baseline_state() {
    let scenarios = restore::Recovery::ALL.map(Scenario::Recovery);
    check_crashes(&scenarios, usize::MAX, 30);
}

#[test]
fn crash_during_shutdown_or_start_reaches_baseline_state() {
    let scenarios = power::PowerCycle::ALL.map(Scenario::Power);
    check_crashes(&scenarios, usize::MAX, 30);
}

/// Crashes the captain while it creates a large pool. Each simulation takes seconds, so this test does
/// nothing unless `POOLDECK_CRASH` is `each` or `all`.
#[test]
fn crash_during_large_create_reaches_baseline_state() {
    if tries_each_scenario() {
        check_crashes(
            &[Scenario::Large],
            8,
            if tries_every_point() { 2 } else { 0 },
        );
    }
}

#[tokio::test(start_paused = true)]
async fn long_step_survives_captain_crash() {
    let site = TestSite::with_pools(&["lab"], 2);
    for server in site.snapshot().fleet.servers.keys() {
        site.sim.inject_fault(
            server,
            "prepare",
            ScriptVerb::Apply,
            ScriptFault::Slow(600),
            1,
        );
    }
    let captain = site.captain();
    let run = site.start(create("fast", 4, 4)).await;
    site.wait_until("prepared", |snapshot| {
        let mut steps = snapshot.runs.get(&run)?.progress();
        steps
            .any(|(step, at)| step.action == Action::Prepare && at.state == StepState::Running)
            .then_some(())
    })
    .await;
    captain.abort();
    let next = site.captain();
    let outcome = site.wait_for_outcome(run).await;
    assert_eq!(
        outcome,
        Outcome::Succeeded,
        "{}",
        describe_run(&site.run(run))
    );
    for (step, _) in site.run(run).progress() {
        let line = format!("{run} {} apply", step.id.0);
        let done = site.sim.applied(&step.target);
        let times = done.iter().filter(|it| **it == line).count();
        assert!(
            times <= 1 || step.action != Action::Prepare,
            "{line} {times} times"
        );
    }
    site.assert_consistent();
    next.abort();
}

#[tokio::test(start_paused = true)]
async fn captain_downtime_does_not_count_toward_step_timeout() {
    let site = TestSite::with_pools(&["batch"], 1);
    let captain = site.captain();
    let run = site.start(resize("batch", "+4")).await;
    let server = joining_server(&site.run(run), Role::Worker);
    // The join step times out after eight minutes. Its second attempt fails after that and must
    // still be retried.
    site.sim.inject_fault(
        &server,
        "join",
        ScriptVerb::Apply,
        ScriptFault::Fails(75),
        2,
    );
    site.wait_until("tried once", |snapshot| {
        let now = step_state(&snapshot.runs[&run], Action::Join, &server);
        matches!(now, StepState::Retrying { .. }).then_some(())
    })
    .await;
    captain.abort();
    tokio::time::sleep(Duration::from_mins(9)).await;
    let next = site.captain();
    let outcome = site.wait_for_outcome(run).await;
    assert_eq!(
        outcome,
        Outcome::Succeeded,
        "{}",
        describe_run(&site.run(run))
    );
    site.assert_consistent();
    next.abort();
}
