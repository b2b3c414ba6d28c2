//! Planning a drill.

use pooldeck_fixtures::planning::{TestFleet, name, pool};
use pooldeck_model::{
    BootId, Bytes, NodeStatus,
    auth::credentials::{Credentials, PasswordSource},
    cluster::pods::{EvictablePods, NamedPod},
    host::{
        hardware_id::{HardwareId, Ownership},
        power::{Bmc, BmcReading, BmcStatus, PowerState},
    },
};
use pooldeck_planner::{
    ops::{Drill, Plan, Request},
    plan::{Action, Confirmation, lint::lint},
};

use super::reboot::{node, web};

fn drill(server: Option<&str>) -> Request {
    Request::Drill(Drill {
        server: server.map(name),
        ..Drill::new(pool("web"))
    })
}

fn steps(plan: &Plan) -> String {
    let steps = plan.steps.iter();
    let steps = steps.map(|step| format!("{}@{}", step.action.name(), step.target));
    steps.collect::<Vec<_>>().join(" ")
}

#[test]
fn load_runs_on_another_worker_throughout_the_reboot() {
    let mut fixture = web(1);
    let repos = &mut fixture.fleet.pools.get_mut("web").unwrap().repos;
    repos.drill_image = Some("mirror/httpd:2".to_owned());
    let plan = fixture.plan(&drill(None)).unwrap();
    assert_eq!(
        steps(&plan),
        "start-drill@w5 gate@w4 cordon@w4 drain@w4 reboot@w4 retest-node@w4 uncordon@w4 \
         measure-drill@w5 remove-drill@w5 verify-workloads@w5"
    );
    for pair in plan.steps.windows(2) {
        assert!(pair[1].needs.contains(&pair[0].id), "{:?}", pair[1]);
    }
    assert_eq!(plan.steps[0].env["POOLDECK_DRILL_IMAGE"], "mirror/httpd:2");
    assert_eq!(lint(&plan), Vec::<String>::new());
}

#[test]
fn default_server_avoids_data_loss_and_is_fixed_by_the_preview() {
    let mut fixture = web(1);
    let pods = EvictablePods {
        named: vec![NamedPod {
            name: "shop/bare".to_owned(),
            ..NamedPod::default()
        }],
        ..EvictablePods::default()
    };
    node(&mut fixture, "w4").evictable = Some(pods.into());
    assert_eq!(
        fixture.plan(&drill(None)).unwrap().request,
        drill(Some("w5"))
    );
    let named = fixture.plan(&drill(Some("w4"))).unwrap();
    assert_eq!(named.summary.pods.losing().count(), 1);
}

#[test]
fn control_plane_must_be_redundant_and_keep_quorum() {
    let error = web(1).plan(&drill(Some("c1"))).unwrap_err().to_string();
    assert!(error.contains("not redundant"), "{error}");

    let mut fixture = web(3);
    let error = fixture.plan(&drill(Some("c1"))).unwrap_err().to_string();
    assert!(error.contains("too full"), "{error}");
    let control_plane = node(&mut fixture, "c1");
    (
        control_plane.requested_millicores,
        control_plane.requested_memory,
    ) = (0, Bytes(0));
    let plan = fixture.plan(&drill(Some("c1"))).unwrap();
    let reboot = plan.steps.iter().find(|it| it.action == Action::Reboot);
    assert_eq!(reboot.unwrap().env["POOLDECK_ETCD"].split(' ').count(), 3);
    assert_eq!(plan.summary.quorum.lowest, (2, 3));
    assert_eq!(plan.control_planes, ["c2", "c3"].map(name));
    assert_eq!(lint(&plan), Vec::<String>::new());

    node(&mut fixture, "c3").ready = false;
    let error = fixture.plan(&drill(Some("c1"))).unwrap_err().to_string();
    assert!(error.contains("only 2 of 3"), "{error}");
}

#[test]
fn another_worker_must_be_able_to_carry_the_service() {
    let faults: [fn(&mut NodeStatus); 4] = [
        |node| node.ready = false,
        |node| node.cordoned = true,
        |node| node.tainted = true,
        |node| node.requested_millicores = node.allocatable_millicores,
    ];
    for fault in faults {
        let mut fixture = web(1);
        fault(node(&mut fixture, "w4"));
        let plan = fixture.plan(&drill(None)).unwrap();
        assert!(steps(&plan).starts_with("start-drill@w6 gate@w5 cordon@w5"));
        fault(node(&mut fixture, "w6"));
        let error = fixture.plan(&drill(Some("w5"))).unwrap_err().to_string();
        assert!(error.contains("no other worker"), "{error}");
    }
}

fn changed(server: &str, change: impl FnOnce(&mut Drill)) -> Request {
    let mut drill = Drill::new(pool("web"));
    drill.server = Some(name(server));
    change(&mut drill);
    drill.into()
}

#[test]
fn url_needs_no_room_on_the_target_and_gets_a_path() {
    let mut fixture = web(1);
    node(&mut fixture, "w4").tainted = true;
    for (given, used) in [
        ("http://page.shop", "http://page.shop/"),
        ("https://a:8443?b=c&d", "https://a:8443/?b=c&d"),
        ("http://a/b@c", "http://a/b@c"),
    ] {
        let request = changed("w4", |it| it.url = Some(given.to_owned()));
        let plan = fixture.plan(&request).unwrap();
        assert_eq!(plan.steps[0].env["POOLDECK_URL"], used);
        let url = pooldeck_model::hint::shell_word(given);
        assert!(request.to_string().ends_with(&format!("--url {url}")));
    }
}

#[test]
fn unsafe_urls_and_numbers_out_of_range_are_rejected() {
    let fixture = web(1);
    let urls = [
        "page.shop",
        "ftp://a/",
        "http:///a",
        "http://ann:secret@a/",
        "http://a/$(HOME)",
        "http://a/\"",
        "http://a/\\",
        "http://a/\nb",
        "http://a/ b",
        "http://a/`b`",
    ];
    for url in urls {
        let request = changed("w4", |it| it.url = Some(url.to_owned()));
        let error = fixture.plan(&request).unwrap_err().to_string();
        assert!(
            error.contains("the URL") && !error.contains("secret"),
            "{error}"
        );
    }
    let changes: [fn(&mut Drill); 6] = [
        |it| it.rate = 0,
        |it| it.rate = 1001,
        |it| it.concurrency = 0,
        |it| it.concurrency = it.rate + 1,
        |it| it.power_off = "9s".parse().ok(),
        |it| it.power_off = Some(it.max_duration),
    ];
    for change in changes {
        let error = fixture.plan(&changed("w4", change)).unwrap_err();
        assert!(error.to_string().contains("out of range"), "{error}");
    }
}

fn add_bmc(fixture: &mut TestFleet, server: &str, ownership: Ownership) {
    let settings = Bmc {
        address: format!("https://{server}-bmc.example"),
        credentials: Credentials {
            username: "operator".to_owned(),
            password: PasswordSource::Env("BMC_PASSWORD".to_owned()),
        },
        ca_file: None,
        insecure: false,
        cipher_suite: None,
        ignore_uuid: false,
    };
    let status = BmcStatus {
        address: settings.address.clone(),
        at: jiff::Timestamp::UNIX_EPOCH,
        reading: Ok(BmcReading {
            power: PowerState::On,
            ownership,
        }),
        failures: 0,
        hardware: HardwareId::default(),
        health: None,
    };
    fixture.observed.bmcs.insert(name(server), status);
    fixture.fleet.servers.get_mut(server).unwrap().bmc = Some(settings.into());
    let facts = &mut fixture.observed.servers.get_mut(server).unwrap().facts;
    facts.as_mut().unwrap().boot = Some(BootId("boot".to_owned()));
}

#[test]
fn power_cut_needs_a_verified_bmc_and_typed_confirmation() {
    let mut fixture = web(1);
    let request = changed("w4", |it| it.power_off = "2m".parse().ok());
    let error = fixture.plan(&request).unwrap_err().to_string();
    assert!(error.contains("no BMC"), "{error}");
    add_bmc(&mut fixture, "w4", Ownership::Unverified);
    let error = fixture.plan(&request).unwrap_err().to_string();
    assert!(error.contains("cannot verify"), "{error}");

    add_bmc(&mut fixture, "w4", Ownership::Verified);
    let plan = fixture.plan(&request).unwrap();
    assert_eq!(
        steps(&plan),
        "start-drill@w5 cut-power@w4 measure-drill@w5 remove-drill@w5"
    );
    assert_ne!(plan.summary.confirm, Confirmation::Yes);
    assert_eq!(lint(&plan), Vec::<String>::new());
}
