//! The pools file, and its comparison with a fleet.

#![expect(clippy::unwrap_used, reason = "a panic fails the test")]

use std::{env, fs, path::Path};

use pooldeck_client::declarative::{ChangeKind, Effect, PoolDiff, PoolFile, Projection};
use pooldeck_fixtures::planning::{fleet_of, name, now, pool, server};
use pooldeck_model::{AutomationMode, BackupSettings, Role};
use pooldeck_planner::ops::{Plan, Request, Resize};

const RECIPIENT: &str = "age1ql3z7hjy54pw3hyww5ayyfg7zqgvc7w3j2elw8zmrj2kg5sfn9aqmcac8p";

fn parse(yaml: &str) -> PoolFile {
    PoolFile::parse(Path::new("pools.yaml"), yaml).unwrap()
}

/// Spares with 8 cores and 32 GiB each.
fn spares(count: usize) -> Projection {
    let fixture = fleet_of((1..=count).map(|n| server(&format!("s{n:02}"))));
    Projection {
        fleet: fixture.fleet,
        observed: fixture.observed,
        site: fixture.site,
    }
}

fn compare(state: &Projection, name: &str, fields: &str) -> PoolDiff {
    let file = parse(&format!("pools: {{{name}: {{{fields}}}}}"));
    assert_eq!(file.check_addons(&state.fleet.addons), []);
    file.pools[name].compare(&pool(name), &state.fleet, &state.observed)
}

fn kinds(state: &Projection, fields: &str) -> Vec<ChangeKind> {
    let diff = compare(state, "web", fields);
    assert_eq!(diff.errors, []);
    diff.changes.iter().map(|it| it.kind).collect()
}

/// Makes the changes, checks that none remain, and returns the plans.
fn apply(state: &mut Projection, name: &str, fields: &str) -> Vec<Plan> {
    let mut plans = Vec::new();
    for change in compare(state, name, fields).changes {
        let pools = &mut state.fleet.pools;
        match change.effect {
            Effect::Run(request) => plans.push(state.plan(&request, now()).unwrap()),
            Effect::Update(update) => {
                let pool = pools.get_mut(name).unwrap();
                *pool = update.applied_to(pool.clone()).unwrap();
            }
        }
    }
    let again = compare(state, name, fields);
    assert!(again.is_in_sync(), "{fields}: {again:?}");
    assert!(plans.iter().all(|it| !it.is_empty()), "{fields}");
    plans
}

fn web(servers: usize, fields: &str) -> Projection {
    let mut state = spares(servers);
    apply(&mut state, "web", fields);
    state
}

fn add_by_name(state: &mut Projection, server: &str) {
    let request = Request::from(Resize {
        add: [name(server)].into(),
        ..Resize::unchanged(pool("web"))
    });
    state.plan(&request, now()).unwrap();
}

fn workers(state: &Projection) -> usize {
    state.fleet.pools["web"].with_role(Role::Worker).count()
}

#[test]
fn every_error_is_reported_with_its_line() {
    let yaml = "\
pools:
  web:
    cores: +8
    memory: 48
    control-planes: 3
    version: latest
    vrrp_id: 7
    addons: [traefik]
    automation: {min_cores: 9, max_cores: 8}
    backups: {recipients: [AGE-SECRET-KEY-1X]}
  Lab: {}
  web: {}
";
    let errors = PoolFile::parse(Path::new("pools.yaml"), yaml).unwrap_err();
    let messages: Vec<_> = errors.iter().map(|it| it.message.as_str()).collect();
    assert_eq!(
        messages,
        [
            "pools.yaml:3:12: cores: invalid value `+8`",
            "pools.yaml:4:13: memory: missing or unknown unit in `48`",
            "pools.yaml:5:5: unknown key `control-planes`",
            "pools.yaml:6:14: version: invalid Kubernetes version `latest`",
            "pools.yaml:7:5: `vrrp_id` needs `vip`",
            "pools.yaml:8:13: expected a mapping",
            "pools.yaml:9:17: min-cores 9 is above max-cores 8",
            "pools.yaml:10:28: invalid age public key",
            "pools.yaml:11:3: invalid name `Lab`",
            "pools.yaml:12:3: duplicate key `web`",
        ]
    );
    assert!(errors[2].to_string().contains("`control_planes`?"));
    for empty in ["", "pools:", "{}"] {
        assert!(PoolFile::parse(Path::new("x"), empty).is_err(), "{empty}");
    }

    let file = parse("pools:\n web:\n  addons:\n   x:\n   traefik:\n    replicas: 0\n    y: 1");
    let errors = file.check_addons(&spares(0).fleet.addons);
    let lines: Vec<_> = errors.iter().map(|it| &it.message[..12]).collect();
    assert_eq!(lines, ["pools.yaml:6", "pools.yaml:7", "pools.yaml:4"]);
}

#[test]
fn overshoot_is_not_drift_but_a_removable_worker_is() {
    let mut state = web(6, "cores: 20");
    assert_eq!(workers(&state), 3);
    for same in ["", "cores: 17", "cores: 24", "memory: 96GiB"] {
        assert_eq!(kinds(&state, same), [], "{same}");
    }
    assert_eq!(kinds(&state, "memory: 100GiB"), [ChangeKind::Grow]);
    assert_eq!(kinds(&state, "memory: 100GiB, accept_less: true"), []);

    add_by_name(&mut state, "s06");
    assert_eq!(kinds(&state, "cores: 20"), [ChangeKind::Shrink]);
    for (cores, expected) in [(20, 3), (33, 5), (1, 1), (9, 2)] {
        apply(&mut state, "web", &format!("cores: {cores}"));
        assert_eq!(workers(&state), expected);
    }
}

#[test]
fn omitted_dimension_keeps_its_desired_value() {
    let mut state = web(4, "cores: 24, memory: 96GiB");
    let diff = compare(&state, "web", "cores: 8");
    assert!(diff.is_in_sync() && diff.notes[0].contains("`memory`"));
    apply(&mut state, "web", "cores: 8, memory: 0");
    assert_eq!(workers(&state), 1);
}

#[test]
fn autoscaler_owns_the_size_until_it_is_turned_off() {
    for mode in ["auto", "propose"] {
        let fields = format!("cores: 8, automation: {{autoscale: {mode}}}");
        let mut state = spares(4);
        assert_eq!(
            kinds(&state, &fields),
            [ChangeKind::Create, ChangeKind::Automation]
        );
        apply(&mut state, "web", &fields);
        add_by_name(&mut state, "s04");
        for same in [fields.as_str(), "cores: 8", "cores: 24"] {
            assert_eq!(kinds(&state, same), []);
        }
        assert_eq!(
            kinds(&state, "cores: 8, automation: {autoscale: off}"),
            [ChangeKind::Automation, ChangeKind::Shrink]
        );
    }
}

#[test]
fn later_runs_are_previewed_after_the_earlier_ones() {
    let mut state = web(6, "cores: 8, version: 1.36.8");
    let fields = "cores: 16, version: 1.37, control_planes: 3, vip: 10.77.0.200, protected: false, \
                  addons: {metrics-server: }";
    assert_eq!(
        kinds(&state, fields),
        [
            ChangeKind::Endpoint,
            ChangeKind::AddControlPlanes,
            ChangeKind::Upgrade,
            ChangeKind::Grow,
            ChangeKind::EnableAddons,
            ChangeKind::Protection,
        ]
    );
    let plans = apply(&mut state, "web", fields);
    assert_eq!(
        plans[2].targets().len(),
        4,
        "upgrades the new control planes"
    );
    assert_eq!(plans[3].pool.as_ref().unwrap().version, "v1.37.3");

    // One spare is left, so the new pool needs the released worker.
    apply(&mut state, "web", "cores: 8");
    apply(&mut state, "batch", "cores: 8");
}

#[test]
fn version_follows_the_nodes() {
    let mut state = web(2, "cores: 8, version: 1.37.1");
    assert_eq!(kinds(&state, "version: 1.37"), []);
    assert_eq!(kinds(&state, "version: v1.37.3"), [ChangeKind::Upgrade]);

    let cluster = state.observed.pools.get_mut("web").unwrap();
    "v1.36.8".clone_into(&mut cluster.nodes.get_mut("s02").unwrap().version);
    assert_eq!(kinds(&state, "version: 1.37"), [ChangeKind::Upgrade]);
    apply(&mut state, "web", "version: 1.37");
    assert_eq!(state.fleet.pools["web"].version, "v1.37.1");

    state.observed.pools.get_mut("web").unwrap().error = Some("timed out".to_owned());
    assert!(!compare(&state, "web", "version: 1.37").is_in_sync());
}

#[test]
fn listed_addons_are_the_complete_set() {
    let both = "addons: {metallb: {addresses: 10.77.9.1-10.77.9.9}, traefik: {replicas: 3}}";
    let mut state = web(2, &format!("cores: 8, {both}"));
    for same in ["", "addons: ", "addons: {metallb: , traefik: }"] {
        assert_eq!(kinds(&state, same), [], "{same}");
    }
    let default = "addons: {metallb: , traefik: {replicas: ''}}";
    assert_eq!(apply(&mut state, "web", default).len(), 1);
    let explicit = "addons: {metallb: , traefik: {replicas: 2}}";
    assert_eq!(kinds(&state, explicit), []);

    // Traefik must stop requiring a load balancer before MetalLB can go.
    let node_port = "addons: {traefik: {service_type: NodePort}}";
    assert_eq!(apply(&mut state, "web", node_port).len(), 2);

    let addons = &mut state.fleet.pools.get_mut("web").unwrap().addons;
    addons.get_mut("traefik").unwrap().complete = false;
    assert_eq!(kinds(&state, node_port), [ChangeKind::EnableAddons]);
    assert!(!compare(&state, "web", "").is_in_sync());

    let calico = web(2, "cores: 8, cni: calico");
    assert_eq!(kinds(&calico, "addons: {}"), []);
}

#[test]
fn impossible_changes_are_errors_with_a_position() {
    let state = web(2, "cores: 8, automation: {max_cores: 16}");
    for (name, fields) in [
        ("web", "cni: calico"),
        ("web", "pod_cidr: 10.1.0.0/16"),
        ("web", "automation: {min_cores: 17}"),
        ("web", "backups: {keep: 3}"),
        ("web", "version: 1.36"),
        ("new", "version: 1.37"),
    ] {
        let diff = compare(&state, name, fields);
        assert!(
            diff.errors[0].message.starts_with("pools.yaml:1:"),
            "{fields}"
        );
    }
}

#[test]
fn export_matches_the_pool_and_recreates_it() {
    let fields = format!(
        "memory: 33GiB, accept_less: true, control_planes: 3, vip: 10.77.0.200, protected: false, \
         addons: {{traefik: {{service_type: NodePort}}}}, \
         automation: {{auto_heal: off, heal_after: 90s, max_memory: 1TB, priority: -1}}, \
         backups: {{to: /srv/backups, every: 1d, recipients: [{RECIPIENT}]}}"
    );
    let state = web(5, &fields);
    let original = &state.fleet.pools["web"];
    assert_eq!(original.settings.automation.auto_heal, AutomationMode::Off);
    assert_eq!(
        BackupSettings::describe(original.settings.backups.as_ref()),
        "every 24h to /srv/backups, keeping 28"
    );

    let exported = PoolFile::export(&state.fleet, &state.observed);
    let (document, yaml) = (exported.to_value().unwrap(), exported.to_yaml().unwrap());
    assert!(yaml.contains("auto_heal: 'off'"), "{yaml}");
    let file = parse(&yaml);
    let diff = file.pools["web"].compare(&pool("web"), &state.fleet, &state.observed);
    assert!(diff.is_in_sync(), "{diff:?}");

    let json = serde_json::to_string(&document["pools"]["web"]).unwrap();
    let mut copy = web(5, &json[1..json.len() - 1]).fleet.pools["web"].clone();
    copy.desired = original.desired;
    assert_eq!(copy, *original);
}

#[test]
fn parser_accepts_every_key_of_the_schema() {
    let schema = PoolFile::schema().to_value();
    let keys = |name: &str| {
        let properties = schema["definitions"][name]["properties"].as_object();
        let keys: Vec<_> = properties.unwrap().keys().cloned().collect();
        keys.join(": , ") + ": "
    };
    parse(&format!(
        "pools: {{a: {{{}}}, b: {{automation: {{{}}}, backups: {{{}}}}}}}",
        keys("PoolSpec"),
        keys("AutomationUpdate"),
        keys("BackupSpec")
    ));
}

#[test]
fn schema_reference_is_up_to_date() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/reference/pools.schema.json");
    let schema = serde_json::to_string_pretty(&PoolFile::schema()).unwrap() + "\n";
    if env::var_os("UPDATE_DOCS").is_some() {
        fs::write(&path, &schema).unwrap();
    }
    assert!(
        fs::read_to_string(path).unwrap() == schema,
        "run `UPDATE_DOCS=1 cargo test --test declarative reference`"
    );
}

#[test]
fn unset_fields_have_no_current_value() {
    let state = web(4, "cores: 8");
    for fields in [
        "vip: 10.77.0.200",
        "patching: {window: 'Sat 02:00-06:00 UTC'}",
    ] {
        let diff = compare(&state, "web", fields);
        assert_eq!(diff.changes[0].differences[0].current, None, "{fields}");
    }
}
