//! `api-session.sh`: which captain may write to the pool's API.
//!
//! The relay itself needs real processes and sockets. `tests/system/api_session.rs` tests it.

use pooldeck_model::{ScriptVerb, script::exit};

use crate::{
    fakes::{ADDRESS, FLEET},
    harness::{Host, Reply, Step},
};

const ADMIN_CONF: &str = "/etc/kubernetes/admin.conf";
const APPLIED: &str = "/var/lib/pooldeck/applied";
const SESSIONS: &str = "/run/pooldeck/api-sessions";
const WRITING_VERBS: [ScriptVerb; 3] = [ScriptVerb::Apply, ScriptVerb::Undo, ScriptVerb::Fetch];

fn session() -> Step {
    Step::new("api-session").with("ON", "control-plane")
}

/// Returns a control plane whose endpoint has two addresses. Only the second accepts connections.
fn control_plane() -> Host {
    let mut host = Host::new();
    let root = host.root();
    root.write(
        ADMIN_CONF,
        "    server: https://web.pooldeck.internal:6443\n",
    );
    let hosts = format!("192.0.2.99 web.pooldeck.internal\n{ADDRESS} web.pooldeck.internal\n");
    root.write("/etc/hosts", &hosts);
    host.system.listening.insert(format!("{ADDRESS}:6443"));
    host.fake(|call, _, _| call.has("relay").then(Reply::ok));
    host
}

/// Returns the address and port that the relay was started with.
fn relayed_to(host: &Host) -> Option<String> {
    let relay = host.calls.iter().find(|call| call.has("relay"))?;
    let name = relay.args.iter().position(|argument| argument == "relay")?;
    Some(relay.args[name + 1..name + 3].join(":"))
}

#[test]
fn relays_to_the_first_address_that_responds() {
    let mut host = control_plane();
    assert_eq!(host.run(&session(), ScriptVerb::Check).code, exit::OK);
    assert_eq!(relayed_to(&host), Some(format!("{ADDRESS}:6443")));

    host.system.listening.clear();
    let output = host.run(&session(), ScriptVerb::Check);
    assert_eq!((output.code, relayed_to(&host)), (3, None));
}

#[test]
fn only_apply_and_undo_are_logged_and_every_writer_is_registered() {
    let mut host = control_plane();
    host.run(&session(), ScriptVerb::Check);
    assert!(!host.root().exists(SESSIONS));

    for verb in WRITING_VERBS {
        assert_eq!(host.run(&session(), verb).code, exit::OK);
        assert_eq!(host.root().list(SESSIONS), [format!("{FLEET}.3")]);
        host.root().remove(SESSIONS);
    }
    let log = format!("7 1 apply {FLEET}\n7 1 undo {FLEET}\n");
    assert_eq!(host.root().read(APPLIED), Some(log));
}

#[test]
fn refuses_writes_of_an_older_captain_another_fleet_or_on_another_machine() {
    for (name, value, code) in [
        ("EPOCH", "2", exit::FENCED),
        ("FLEET", "0000000000000000", 78),
        ("HOST_MACHINE", "another", 77),
    ] {
        for verb in WRITING_VERBS {
            let mut host = control_plane();
            let output = host.run(&session().with(name, value), verb);
            assert_eq!((output.code, relayed_to(&host)), (code, None), "{name}");
            assert!(!host.root().exists(APPLIED));
        }
    }
}

#[test]
fn refuses_writes_on_an_unclaimed_server() {
    for verb in WRITING_VERBS {
        let mut host = control_plane();
        host.root().remove("/var/lib/pooldeck/claim");
        assert_eq!(
            (host.run(&session(), verb).code, relayed_to(&host)),
            (1, None)
        );
    }
}

/// The fence searched before the session was registered, so only the second check can stop it.
#[test]
fn checks_the_epoch_again_after_it_has_registered() {
    let mut host = control_plane();
    let fenced_meanwhile = "require_claim; sed -i s/^epoch=3/epoch=4/ $STATE/claim; fetch";
    let output = host.shell(&session(), fenced_meanwhile);
    assert_eq!((output.code, relayed_to(&host)), (exit::FENCED, None));
}

#[test]
fn reports_a_destroyed_cluster_only_if_no_control_plane_is_left() {
    let destroying = session().with("ENDS", ADDRESS);
    let mut host = control_plane();
    host.root().remove(ADMIN_CONF);
    assert_eq!(host.run(&destroying, ScriptVerb::Check).code, 3);

    host.system.listening.clear();
    assert_eq!(host.run(&session(), ScriptVerb::Check).code, 3);
    for verb in [ScriptVerb::Check, ScriptVerb::Apply, ScriptVerb::Undo] {
        assert_eq!(host.run(&destroying, verb).code, exit::CLUSTER_GONE);
    }
}
