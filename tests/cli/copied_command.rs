//! The command copied from a preview produces the same plan in the CLI.

use std::{cell::Cell, process::Command};

use jiff::Timestamp;
use pooldeck::cli::{self, Cli, CliContext, CliExit};
use pooldeck_fixtures::{fleet, fleet::Files};
use pooldeck_model::{Bytes, Capacity, Cni, SizeChange, pool::labels::PoolScheduling};
use pooldeck_planner::{
    ops::{Clean, Create, Destroy, Maintain, Plan, Request, Resize, Return, plan},
    plan::{IfBlocked, Site},
};
use pooldeck_state::store::heartbeat::CaptainStatus;
use pooldeck_tui::Settings;
use proptest::{prelude::*, test_runner::FileFailurePersistence};

use super::driver::Driver;

fn plan_of(files: &Files, request: &Request) -> Option<Plan> {
    let snapshot = &files.world.snapshot;
    let site = snapshot.captain.as_ref();
    let site = site.map_or_else(Site::default, CaptainStatus::site);
    let (fleet, observed) = (&snapshot.fleet, &snapshot.observed);
    let plan = plan(fleet, observed, request, files.now, &site).ok();
    plan.filter(|plan| !plan.is_empty())
}

/// Splits `line` with a shell, runs it with `--plan-only` and returns the plan ID.
fn typed(files: &Files, line: &str) -> Result<String, String> {
    let plan = plan_in_cli(files, line)?;
    Ok(plan["id"].as_str().unwrap_or_default().to_owned())
}

/// Returns the JSON plan or the error that the CLI prints for `line` with `--plan-only`.
pub(super) fn plan_in_cli(files: &Files, line: &str) -> Result<serde_json::Value, String> {
    let words = format!("pooldeck() {{ printf '%s\\0' pooldeck \"$@\"; }}; {line}");
    let words = Command::new("sh").args(["-c", &words]).output().unwrap();
    let words = String::from_utf8(words.stdout).unwrap();
    let store = files.store();
    let more = [
        "--plan-only",
        "--read-only",
        "-o",
        "json",
        "--store",
        &store,
    ];
    let words = words.trim_end_matches('\0').split('\0').chain(more);
    let read = Cli::try_parse_from(words).map_err(|error| error.to_string())?;
    let (mut out, mut notes) = (Vec::new(), Vec::new());
    let mut shell = CliContext {
        global: read.global,
        flags: read.flags,
        stdout: &mut out,
        stderr: &mut notes,
        stdin: &mut &b""[..],
        interactive: false,
    };
    let (spec, arguments) = read.change.unwrap();
    let done = cli::execute(&mut shell, spec, &*arguments);
    let done = done.map_err(|failure| failure.to_string())?;
    assert_eq!(done, CliExit::Success);
    Ok(serde_json::from_slice(&out).unwrap())
}

fn pools() -> impl Strategy<Value = pooldeck_model::PoolName> {
    prop::sample::select(vec!["web", "lab"]).prop_map(|name| name.parse().unwrap())
}

fn changes(most: u32) -> impl Strategy<Value = Option<SizeChange<u32>>> {
    prop::option::of(prop_oneof![
        (1..most).prop_map(SizeChange::To),
        (0..40_u32).prop_map(SizeChange::More),
        (0..40_u32).prop_map(SizeChange::Less),
    ])
}

fn servers(
    from: std::ops::Range<u32>,
) -> impl Strategy<Value = std::collections::BTreeSet<pooldeck_model::ServerName>> {
    let names = from.prop_map(|n| fleet::name(&format!("s{n:02}")));
    prop::collection::btree_set(names, 0..3)
}

fn resizes() -> impl Strategy<Value = Request> {
    let answers = vec![IfBlocked::Wait, IfBlocked::Revert, IfBlocked::Suggest];
    let flags = (any::<bool>(), any::<bool>(), prop::sample::select(answers));
    let sets = (servers(20..30), servers(4..15));
    (pools(), changes(150), changes(600), sets, flags).prop_map(
        |(pool, cores, memory, (add, remove), (shrink, accept_less, if_blocked))| {
            let mib = |n: u32| Bytes((u64::from(n) * 1023) << 20);
            let memory = memory.map(|change| match change {
                SizeChange::To(n) => SizeChange::To(mib(n)),
                SizeChange::More(n) => SizeChange::More(mib(n)),
                SizeChange::Less(n) => SizeChange::Less(mib(n)),
            });
            Request::Resize(Resize {
                only: pooldeck_model::pool::labels::LabelSelector::default(),
                fit: None,
                keep_until: None,
                cause: pooldeck_model::pool::target::ResizeCause::Operator,
                pool,
                cores,
                memory,
                gpus: None,
                add,
                remove,
                shrink,
                accept_less,
                if_blocked,
            })
        },
    )
}

fn requests() -> impl Strategy<Value = Request> {
    let creates = (0..60_u32, 0..200_u64, servers(20..30), any::<bool>());
    let creates = creates.prop_map(|(cores, gib, servers, accept_less)| {
        Request::Create(Create {
            only: pooldeck_model::pool::labels::LabelSelector::default(),
            fit: None,
            endpoint: pooldeck_planner::plan::procedures::endpoint::EndpointRequest {
                vip: Some([10, 0, 0, 9].into()),
                vrrp_id: Some(7),
                endpoint: None,
            },
            pool: "new".parse().unwrap(),
            desired: Capacity::new(cores, Bytes::gib(gib)),
            control_planes: 1,
            control_plane_servers: [].into(),
            version: None,
            servers,
            pod_cidr: None,
            service_cidr: None,
            cni: Cni::Flannel,
            addons: pooldeck_planner::plan::addons::AddonSelection::default(),
            scheduling: PoolScheduling::default(),
            sources: None,
            security: pooldeck_model::pool::security::SecurityRequest::default(),
            accept_less,
        })
    });
    let others = (pools(), any::<bool>(), 1..80_i64, "-?[ -~]{0,12}[!-~]");
    let others = others.prop_flat_map(|(pool, without_drain, hours, reason)| {
        let server = fleet::name("s05");
        let web = || "web".parse().unwrap();
        let now = Timestamp::now().as_second() + hours * 3600;
        let maintain = Maintain {
            pool: web(),
            server: server.clone(),
            until: Timestamp::from_second(now).unwrap(),
            reason: reason.trim().to_owned(),
        };
        prop::sample::select(vec![
            Request::Destroy(Destroy {
                pool,
                without_drain,
            }),
            Request::Maintain(maintain),
            Request::Return(Return {
                pool: web(),
                server,
            }),
            Request::Clean(Clean::new(fleet::name("s18"))),
        ])
    });
    prop_oneof![3 => resizes(), 1 => creates, 1 => others]
}

#[test]
fn command_line_reproduces_plan() {
    let files = Files::new();
    let planned = Cell::new(0);
    let config = ProptestConfig {
        failure_persistence: Some(Box::new(FileFailurePersistence::WithSource("regressions"))),
        ..ProptestConfig::with_cases(80)
    };
    proptest!(config, |(request in requests())| {
        let Some(plan) = plan_of(&files, &request) else { return Ok(()) };
        planned.set(planned.get() + 1);
        let line = plan.command_line();
        prop_assert_eq!(typed(&files, &line), Ok(plan.id.0), "{}", line);
    });
    let planned = planned.get();
    assert!(planned > 8, "only {planned} of the requests had a plan");
}

#[test]
fn copied_command_reproduces_the_reviewed_plan() {
    let files = Files::new();
    for keys in [
        "R 112",
        "R 72",
        "R Tab 300",
        "R --",
        "R ++ =",
        "N db Down C j Space",
    ] {
        let mut ui = Driver::at("jj");
        ui.now = files.now;
        ui.wait(0).status(files.world.clone());
        let line = ui.press(keys).press("Enter Tab").copy();
        let plan = ui.press("Tab web Y").submitted_plan();
        assert_eq!(typed(&files, &line), Ok(plan.id.0), "{line}");
    }
}

#[test]
fn copied_command_selects_the_same_fleet() {
    let program = "pooldeck --store sqlite:other.db".to_owned();
    let mut ui = Driver::new(
        Settings {
            program: program.clone(),
            ..Settings::default()
        },
        fleet::world(),
    );
    assert!(ui.press("jj R + Enter").copy().starts_with(&program));
}
