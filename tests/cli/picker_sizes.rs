//! A size gives the same answer in the picker and on the command line.

use std::cell::Cell;

use pooldeck_fixtures::{fleet, fleet::Files};
use pooldeck_model::{Bytes, Capacity};
use pooldeck_state::store::record::{cache_key, key};
use pooldeck_tui::Effect;
use proptest::prelude::*;

use super::{
    copied_command::plan_in_cli,
    driver::{Driver, names},
};

/// The workers of `web`, and then the spares.
const SERVERS: [&str; 14] = [
    "s04", "s05", "s06", "s07", "s08", "s09", "s10", "s11", "s23", "s24", "s25", "s27", "s28",
    "s29",
];

/// Generates a server that reports about 2% less memory than it has installed.
fn hardware() -> impl Strategy<Value = Capacity> {
    let models = prop::sample::select(vec![(8, 32_u64), (12, 48), (16, 64), (32, 128), (24, 256)]);
    (models, 150_u64..600).prop_map(|((cores, gib), firmware_mib)| {
        Capacity::new(cores, Bytes((gib << 30) / 64 * 63 - (firmware_mib << 20)))
    })
}

/// Generates what an operator types in a size field: a multiple of `step`, as a total or a change.
fn size(step: u32) -> impl Strategy<Value = String> {
    prop_oneof![
        (10_u32..50).prop_map(move |steps| format!("{}", steps * step)),
        (1_u32..12).prop_map(move |steps| format!("+{}", steps * step)),
        (1_u32..12).prop_map(move |steps| format!("-{}", steps * step)),
    ]
}

/// Writes the fixture with this hardware in [`SERVERS`].
fn fleet_with(hardware: &[Capacity]) -> Files {
    let store = fleet::store();
    let mut snapshot = fleet::world().snapshot;
    let web = snapshot.fleet.pools.get_mut("web").unwrap();

    for (name, capacity) in SERVERS.map(fleet::name).iter().zip(hardware) {
        if let Some(member) = web.members.get_mut(name) {
            member.capacity = *capacity;
        }
        let status = snapshot.observed.servers.get_mut(name).unwrap();
        if let Some(facts) = &mut status.facts {
            facts.capacity = *capacity;
        }
        fleet::see(&store, [(cache_key::server(name), status)]);
    }

    fleet::write(&store, [(key::pool(&web.name), &web)]);
    Files::copy_of(&store)
}

/// Returns the joining and leaving servers, or the error, after pressing `keys`.
fn picker_answer(files: &Files, keys: &str) -> Result<String, String> {
    let mut ui = Driver::at("jj");
    ui.now = files.now;
    ui.wait(0)
        .status(files.world.clone())
        .delay()
        .press(keys)
        .deliver();

    let request = ui.effects.iter().rev().find_map(|effect| match effect {
        Effect::Plan(_, request) => Some(request),
        _ => None,
    });
    let plan = pooldeck_client::preview(&files.world.snapshot, request.unwrap(), files.now)
        .map_err(|error| error.message)?;
    ui.shows(&format!("→ {}", plan.summary.after.cores));
    Ok(format!(
        "{:?}",
        [names(&plan.summary.incoming), names(&plan.summary.outgoing)]
    ))
}

/// Like [`picker_answer`], for a command.
fn cli_answer(files: &Files, line: &str) -> Result<String, String> {
    let plan =
        plan_in_cli(files, line).map_err(|error| error.lines().next().unwrap().to_owned())?;
    let servers = ["incoming", "outgoing"].map(|side| {
        let changes = plan[side].as_array().unwrap().iter();
        changes
            .map(|change| change["server"].as_str().unwrap())
            .collect::<Vec<_>>()
    });
    Ok(format!("{servers:?}"))
}

#[test]
fn picker_and_cli_agree() {
    let planned = Cell::new(0);
    let fleets = prop::collection::vec(hardware(), SERVERS.len());

    proptest!(ProptestConfig::with_cases(12), |(hardware in fleets, cores in size(4), gib in size(32), new in 1_u32..8)| {
        let files = fleet_with(&hardware);
        let (new_cores, new_gib) = (new * 8, new * 32);

        for (keys, command) in [
            (format!("R {cores}"), format!("resize web --cores {cores} --shrink")),
            (format!("R Tab {gib}"), format!("resize web --memory {gib}GiB --shrink")),
            (format!("R {cores} Tab {gib}"), format!("resize web --cores {cores} --memory {gib}GiB --shrink")),
            (format!("N db Tab {new_cores} Tab {new_gib}"), format!("create db --cores {new_cores} --memory {new_gib}GiB")),
        ] {
            let answer = cli_answer(&files, &format!("pooldeck pool {command}"));
            planned.set(planned.get() + u32::from(answer.is_ok()));
            prop_assert_eq!(picker_answer(&files, &keys), answer, "{}", command);
        }
    });
    assert!(
        planned.get() > 8,
        "only {} requests had a plan",
        planned.get()
    );
}
