//! Tests of the simulator itself: its servers must behave like real ones.

use std::time::Duration;

use jiff::Timestamp;
use pooldeck_external::ssh::{Transport, UnitName, UnitState};
use pooldeck_model::{
    Bytes, Capacity, ConnectErrorKind, MachineId, Script, ScriptVerb, Server, ServerName,
};
use pooldeck_sim::{
    Clock, Disconnect, ScriptFault, Simulator,
    host::{SimHardware, SimHost},
};

fn name(text: &str) -> ServerName {
    text.parse().unwrap()
}

fn server(text: &str) -> Server {
    serde_json::from_value(serde_json::json!({
        "name": text, "access": {"host": text, "port": null, "user": null, "key_file": null, "sudo": false},
        "enabled": true, "zone": null, "labels": {}, "expected": {"cores": null, "memory": null},
        "node_address": null, "repos": {}, "location": {"file": "", "line": 0, "column": 0},
    }))
    .unwrap()
}

fn simulator_with(names: &[&str]) -> Simulator {
    let start: Timestamp = "2026-01-05T09:00:00Z".parse().unwrap();
    let sim = Simulator::new(Clock::starting(start, 1), 7);
    for (n, text) in names.iter().enumerate() {
        let number = u8::try_from(n + 1).unwrap();
        let hardware = SimHardware {
            name: name(text),
            capacity: Capacity::new(4, Bytes::gib(8)),
            sockets: 1,
            disk: Bytes::gib(100),
            address: [10, 20, 1, number].into(),
            machine: MachineId(format!("{number:032x}")),
            host_key: "SHA256:x".to_owned(),
            seed: n as u64,
        };
        let boot = sim.with(|world| pooldeck_model::BootId(world.prng.uuid()));
        sim.add(SimHost::new(hardware, boot, start));
    }
    sim
}

fn claim(epoch: u64, fleet: &str) -> Script {
    Script::new("claim", ScriptVerb::Apply)
        .with("POOLDECK_FLEET", &fleet)
        .with("POOLDECK_EPOCH", &epoch)
        .with("POOLDECK_HOLDER", &"ops1 on jump1")
        .with("POOLDECK_AT", &"2026-01-05T12:40:00Z")
        .with("POOLDECK_POOL", &"web")
        .with("POOLDECK_ROLE", &"worker")
        .with("POOLDECK_SERVER", &"s01")
        .with("POOLDECK_RUN", &1)
        .with("POOLDECK_STEP", &0)
        .with("POOLDECK_ON", &"target")
}

fn unit(text: &str) -> UnitName {
    UnitName(text.to_owned())
}

async fn wait_for_unit(sim: &Simulator, server: &Server, unit: &UnitName) -> (i32, Vec<String>) {
    let mut lines = Vec::new();
    let state = sim
        .follow(server, unit, 0, &mut |line| lines.push(line))
        .await
        .unwrap();
    let UnitState::Finished { code, .. } = state else {
        panic!("{state:?}")
    };
    (code, lines)
}

#[tokio::test(start_paused = true)]
async fn unit_survives_disconnect_and_starts_once() {
    let (sim, s01, unit_name) = (simulator_with(&["s01"]), server("s01"), unit("one"));
    sim.disconnect(0, Disconnect::During);
    let lost = sim
        .start(&s01, &unit_name, &claim(1, "aaaa"))
        .await
        .unwrap_err();
    assert_eq!(lost.kind, ConnectErrorKind::Disconnected);
    sim.start(&s01, &unit_name, &claim(1, "aaaa"))
        .await
        .unwrap();
    let (code, lines) = wait_for_unit(&sim, &s01, &unit_name).await;
    assert_eq!((code, lines), (0, vec!["claimed for pool web".to_owned()]));
    assert_eq!(sim.applied(&s01.name), ["1 0 apply"]);
}

#[tokio::test(start_paused = true)]
async fn disconnect_before_command_leaves_no_unit() {
    let (sim, s01, unit_name) = (simulator_with(&["s01"]), server("s01"), unit("one"));
    sim.disconnect(0, Disconnect::Before);
    sim.start(&s01, &unit_name, &claim(1, "aaaa"))
        .await
        .unwrap_err();
    let state = sim.follow(&s01, &unit_name, 0, &mut |_| ()).await.unwrap();
    assert_eq!(state, UnitState::Absent);
}

#[tokio::test(start_paused = true)]
async fn reboot_clears_units_and_keeps_disk() {
    let (sim, s01, unit_name) = (simulator_with(&["s01"]), server("s01"), unit("one"));
    sim.start(&s01, &unit_name, &claim(1, "aaaa"))
        .await
        .unwrap();
    wait_for_unit(&sim, &s01, &unit_name).await;
    sim.reboot(&s01.name);
    let off = sim
        .follow(&s01, &unit_name, 0, &mut |_| ())
        .await
        .unwrap_err();
    assert_eq!(off.kind, ConnectErrorKind::Unreachable);
    tokio::time::sleep(Duration::from_secs(9)).await;
    let state = sim.follow(&s01, &unit_name, 0, &mut |_| ()).await.unwrap();
    assert_eq!(state, UnitState::Absent);
    assert_eq!(
        sim.claim(&s01.name).map(|claim| claim.pool),
        Some("web".to_owned())
    );
}

#[tokio::test(start_paused = true)]
async fn foreign_fleet_and_stale_epoch_are_rejected() {
    let (sim, s01) = (simulator_with(&["s01"]), server("s01"));
    let scripts = [claim(5, "aaaa"), claim(4, "aaaa"), claim(9, "bbbb")];
    let mut results = Vec::new();
    for (n, script) in scripts.iter().enumerate() {
        let unit = unit(&n.to_string());
        sim.start(&s01, &unit, script).await.unwrap();
        results.push(wait_for_unit(&sim, &s01, &unit).await);
    }
    assert_eq!(results[0].0, 0);
    assert_eq!(results[1].0, 79);
    assert!(
        results[1].1[0].contains("newer captain (epoch 5)"),
        "{results:?}"
    );
    assert_eq!(results[2].0, 78);
    assert!(
        results[2].1[0].contains("claimed by fleet aaaa, ops1 on jump1, 12:40"),
        "{results:?}"
    );
    assert_eq!(
        sim.applied(&s01.name).len(),
        1,
        "refused work is not counted"
    );
}

#[tokio::test(start_paused = true)]
async fn check_detects_false_success() {
    let (sim, s01, unit_name) = (simulator_with(&["s01"]), server("s01"), unit("one"));
    sim.inject_fault(
        &s01.name,
        "claim",
        ScriptVerb::Apply,
        ScriptFault::FalseSuccess,
        1,
    );
    sim.start(&s01, &unit_name, &claim(1, "aaaa"))
        .await
        .unwrap();
    assert_eq!(wait_for_unit(&sim, &s01, &unit_name).await.0, 0);
    let mut check = claim(1, "aaaa");
    check.verb = ScriptVerb::Check;
    assert_eq!(sim.check(&s01, &check).await.unwrap().code, 1);
}

#[tokio::test(start_paused = true)]
async fn powered_off_server_is_unreachable_until_booted() {
    let (sim, s01) = (simulator_with(&["s01"]), server("s01"));
    let boot = |text: &str| {
        text.lines()
            .find(|line| line.starts_with("boot_id="))
            .map(str::to_owned)
    };
    let before = boot(&sim.probe(&s01).await.unwrap().text);
    sim.power_off(&s01.name);
    assert_eq!(
        sim.probe(&s01).await.unwrap_err().kind,
        ConnectErrorKind::Unreachable
    );
    sim.power_on(&s01.name);
    tokio::time::sleep(Duration::from_secs(9)).await;
    let after = boot(&sim.probe(&s01).await.unwrap().text);
    assert!(before.is_some() && before != after, "{before:?} {after:?}");
}
