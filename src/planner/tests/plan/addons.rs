//! Planning add-ons: definitions, settings, addresses, step order and what a removal previews.

use std::sync::Arc;

use pooldeck_fixtures::planning::{TestFleet, create, fleet_of, name, pool, resize, server};
use pooldeck_model::{
    Cni, Diagnostic,
    addon::{self, AddonDefinition, AddonName, AddonObservations, Capability, Consumers},
    cluster::serving_request::ServingRequest,
};
use pooldeck_planner::{
    ops::{Create, DisableAddons, EnableAddons, Plan, Request, SetEndpoint, UpgradeAddons},
    plan::{
        Action, Confirmation, OnFailure, addons::AddonSelection, compare, lint::lint,
        procedures::endpoint::EndpointRequest,
    },
};

const METALLB: &str = "metallb metallb.addresses=10.77.0.200-10.77.0.209";

const CUSTOM: &str = "
name: app
version: '1.0'
description: An application
settings: {port: {type: integer, description: a port, default: 80}}
template: |
  apiVersion: v1
  kind: Pod
  metadata: {name: app}
  spec: {containers: [{name: app, image: 'app:1', ports: [{containerPort: {{ settings.port }} }]}]}
";

/// The pools `web` (c1, w2) and `db` (c3, w4), and the spares c5 and w6.
fn fleet() -> TestFleet {
    let servers = ["c1", "w2", "c3", "w4", "c5", "w6"].map(server);
    fleet_of(servers)
        .pool("web", "c1", &["w2"])
        .pool("db", "c3", &["w4"])
}

fn enable(in_pool: &str, words: &str) -> EnableAddons {
    let AddonSelection { addons, set, .. } = addon_selection(words);
    EnableAddons {
        pool: pool(in_pool),
        addons,
        set,
        reinstall: false,
    }
}

fn disable(words: &str) -> DisableAddons {
    DisableAddons {
        pool: pool("web"),
        addons: enable("web", words).addons,
    }
}

fn new_pool(cni: Cni, words: &str) -> Create {
    Create {
        control_plane_servers: [name("c5")].into(),
        servers: [name("w6")].into(),
        cni,
        addons: addon_selection(words),
        ..create("new", 0, 0)
    }
}

fn plan(fleet: &TestFleet, request: impl Into<Request>) -> Plan {
    let plan = fleet.plan(&request.into()).unwrap();
    assert_eq!(lint(&plan), Vec::<String>::new());
    plan
}

fn error(fleet: &TestFleet, request: impl Into<Request>) -> String {
    Diagnostic::from(fleet.plan(&request.into()).unwrap_err()).to_string()
}

/// Returns the fleet after the request has succeeded.
fn after(mut fleet: TestFleet, request: impl Into<Request>) -> TestFleet {
    let plan = plan(&fleet, request);
    let mut pool = plan.pool.clone().unwrap();
    for change in plan.steps.iter().flat_map(|it| &it.policy.on_success) {
        change.apply_to(&mut pool);
    }
    fleet.fleet.pools.insert(pool.name.clone(), pool);
    fleet
}

fn define(fleet: &mut TestFleet, yaml: &str) {
    let definition = AddonDefinition::parse(yaml).unwrap();
    let catalog = Arc::make_mut(&mut fleet.fleet.addons);
    catalog.custom.insert(definition.name.clone(), definition);
}

/// Lists the add-on steps as `install metallb`, `prepare w2` and so on.
fn order(plan: &Plan) -> String {
    let steps = plan.steps.iter().filter_map(|step| {
        let (verb, kind) = step.action.name().split_once('-')?;
        let subject = step.env.get("POOLDECK_ADDON");
        let subject = subject.map_or(step.target.as_str(), String::as_str);
        ["addon", "addons", "cni"]
            .contains(&kind)
            .then(|| format!("{verb} {subject}"))
    });
    steps.collect::<Vec<_>>().join(", ")
}

#[test]
fn independent_addons_are_applied_before_any_wait() {
    let request = enable(
        "web",
        &format!("traefik metrics-server {METALLB} network-policy"),
    );
    assert_eq!(
        order(&plan(&fleet(), request)),
        "prepare w2, prepare c1, install metrics-server, install metallb, install network-policy, \
         await metallb, install traefik, await metrics-server, await network-policy, await traefik"
    );
}

#[test]
fn template_can_reject_a_combination_of_settings() {
    let logs = "logs endpoint=http://logs.example/v1/logs containers=false kubelet=false";
    plan(&fleet(), enable("web", logs));
    let error = error(&fleet(), enable("web", &format!("{logs} audit=false")));
    assert!(error.contains("at least one of `containers`"), "{error}");
    assert!(!error.contains("invalid template"), "{error}");
}

#[test]
fn enabling_twice_plans_nothing_until_a_setting_changes() {
    let fleet = after(
        fleet(),
        enable("web", &format!("{METALLB} traefik traefik.replicas=3")),
    );
    for words in [
        "traefik",
        "traefik replicas=3",
        "traefik default_class=true",
        METALLB,
    ] {
        assert!(plan(&fleet, enable("web", words)).is_empty(), "{words}");
    }
    let changed = plan(&fleet, enable("web", "metallb traefik traefik.replicas="));
    assert_eq!(order(&changed), "install traefik, await traefik");
    assert!(changed.steps[0].env["POOLDECK_TEMPLATE"].contains("replicas: 2"));
    let reinstall = EnableAddons {
        reinstall: true,
        ..enable("web", "traefik")
    };
    assert!(plan(&fleet, reinstall).steps[0].env["POOLDECK_TEMPLATE"].contains("replicas: 3"));
}

#[test]
fn old_addresses_stay_reserved_until_a_change_succeeds() {
    let mut fleet = after(fleet(), enable("web", METALLB));
    let change = enable("web", "metallb addresses=10.77.0.220");
    let during = plan(&fleet, change.clone()).pool.clone().unwrap();
    fleet.fleet.pools.insert(during.name.clone(), during);
    assert!(error(&fleet, enable("db", METALLB)).contains("overlap"));
    assert!(!plan(&after(fleet, change), enable("db", METALLB)).is_empty());
}

#[test]
fn losing_the_samples_of_prometheus_needs_the_pool_name() {
    let needs_name = |plan: Plan| plan.summary.confirm != Confirmation::Yes;
    assert!(!needs_name(plan(&fleet(), enable("web", "prometheus"))));
    let fleet = after(fleet(), enable("web", "prometheus"));
    let volume = enable("web", "prometheus storage_size=5Gi storage_class=fast");
    assert!(needs_name(plan(&fleet, disable("prometheus"))));
    assert!(needs_name(plan(&fleet, volume.clone())));
    let fleet = after(fleet, volume);
    assert!(!needs_name(plan(&fleet, disable("prometheus"))));
    let changed = plan(&fleet, enable("web", "prometheus retention=30d"));
    assert!(
        changed
            .summary
            .effects
            .concat()
            .contains("retention=30d (was 15d)")
    );
    assert!(!needs_name(changed));
}

#[test]
fn settings_must_match_their_pattern_and_may_be_immutable() {
    let fleet = after(fleet(), enable("web", "nfs server=nas path=/k8s"));
    for (words, expected) in [
        ("nfs server=other", "cannot be changed"),
        ("prometheus retention=forever", "invalid value"),
        ("prometheus storage_size=50GB", "invalid value"),
        ("traefik replicas=0", "invalid value"),
    ] {
        assert!(
            error(&fleet, enable("web", words)).contains(expected),
            "{words}"
        );
    }
    for definition in fleet.fleet.addons.all() {
        definition.check_templates().unwrap();
    }
}

#[test]
fn invalid_requests_are_rejected() {
    let fleet = after(fleet(), enable("db", METALLB));
    let address = |server: &str| fleet.fleet.pools["web"].members[server].address;
    let at = |range: &str| format!("metallb addresses={range}");
    let pods = fleet.fleet.pools["web"].pod_cidr;
    for (words, expected) in [
        ("ingress".to_owned(), "use traefik"),
        ("metallb".to_owned(), "needs the setting `addresses`"),
        ("traefik".to_owned(), "requires load-balancer"),
        ("traefik replica=1".to_owned(), "no setting `replica`"),
        ("traefik replicas=many".to_owned(), "number of pods"),
        (
            "traefik service_type=Other".to_owned(),
            "LoadBalancer, NodePort",
        ),
        (
            "metrics-server traefik.replicas=1".to_owned(),
            "does not install",
        ),
        (
            "metrics-server traefik replicas=1".to_owned(),
            "names no add-on",
        ),
        ("prometheus storage_size=1Gi".to_owned(), "requires storage"),
        ("calico".to_owned(), "uses flannel"),
        ("nfs server=-o path=/a".to_owned(), "invalid NFS export"),
        (at("10.77.0.209-10.77.0.220"), "of pool \"db\""),
        (at(&address("w2").to_string()), "w2"),
        (at("10.77.0.1"), "captain"),
        (at(&format!("{}/24", pods.network())), "pod CIDR"),
        (at("10.77.0.220,10.77.0.220"), "another range"),
        (
            "metallb traefik metallb.addresses=10.77.0.220 traefik.address=10.77.0.221".to_owned(),
            "not one of the pool's",
        ),
    ] {
        let found = error(&fleet, enable("web", &words));
        assert!(found.contains(expected), "{words}: {found}");
    }
    plan(&fleet, enable("web", "traefik service_type=NodePort"));
}

#[test]
fn virtual_ips_and_load_balancer_ranges_exclude_each_other() {
    let set_vip = |address: &str| SetEndpoint {
        pool: pool("db"),
        to: EndpointRequest::from_field(address).unwrap(),
    };
    let with_range = after(fleet(), enable("web", METALLB));
    assert!(error(&with_range, set_vip("10.77.0.205")).contains("in use by pool \"web\""));
    let with_vip = after(fleet(), set_vip("10.77.0.205"));
    assert!(error(&with_vip, enable("web", METALLB)).contains("API endpoint of pool \"db\""));
}

#[test]
fn new_pool_is_verified_before_its_addons_and_survives_their_failure() {
    let mut fleet = fleet();
    Arc::make_mut(&mut fleet.fleet.addons).defaults =
        enable("web", "network-policy metrics-server").addons;
    let flannel = plan(&fleet, new_pool(Cni::Flannel, ""));
    let verify = flannel
        .steps
        .iter()
        .position(|it| it.action == Action::VerifyPool);
    let later = &flannel.steps[verify.unwrap() + 1..];
    assert_eq!(later.len(), 4);
    assert!(
        later
            .iter()
            .all(|it| it.policy.on_failure == OnFailure::Stop)
    );

    // Calico enforces policies itself, so the default add-on for that is dropped.
    assert_eq!(
        order(&plan(&fleet, new_pool(Cni::Calico, ""))),
        "prepare c5, install calico, prepare w6, install metrics-server, await calico, await metrics-server"
    );
    assert!(error(&fleet, new_pool(Cni::Cilium, "network-policy")).contains("both provide"));
    assert_eq!(order(&plan(&fleet, new_pool(Cni::Flannel, "none"))), "");
    assert_eq!(order(&plan(&fleet, new_pool(Cni::None, ""))), "");
    assert!(error(&fleet, new_pool(Cni::None, "traefik")).contains("without a CNI"));
}

#[test]
fn later_nodes_get_the_nfs_client_but_do_not_test_the_export() {
    let request = enable("web", "nfs server=nas path=/data");
    let exports = |plan: &Plan| {
        let prepare = plan
            .steps
            .iter()
            .find(|it| it.action == Action::PrepareAddons);
        let env = &prepare.unwrap().env;
        assert_eq!(env["POOLDECK_ADDON_PACKAGES"], "nfs-common");
        env.get("POOLDECK_NFS_EXPORTS").cloned()
    };
    assert_eq!(
        exports(&plan(&fleet(), request.clone())).unwrap(),
        "nas:/data"
    );
    assert_eq!(
        exports(&plan(&after(fleet(), request), resize("web", "+1", ""))),
        None
    );
}

#[test]
fn disabling_previews_what_depends_on_the_addon() {
    let mut fleet = after(fleet(), enable("web", &format!("{METALLB} traefik")));
    assert!(error(&fleet, disable("metallb")).contains("traefik requires metallb"));
    assert!(error(&fleet, disable("nfs")).contains("not enabled"));
    let both = plan(&fleet, disable("metallb traefik"));
    assert_eq!(order(&both), "remove traefik, remove metallb");
    assert_ne!(
        both.summary.confirm,
        Confirmation::Yes,
        "its users are unknown"
    );

    let mut with_ingress = |class: &str| {
        let ingresses = Consumers {
            class: Some(class.to_owned()),
            count: 3,
            names: vec!["shop/page".to_owned()],
        };
        let observed = AddonObservations {
            consumers: [(Capability::Ingress, vec![ingresses])].into(),
            ..AddonObservations::default()
        };
        fleet.observed.pools.get_mut("web").unwrap().addons = Some(Arc::new(observed));
        plan(&fleet, disable("traefik"))
    };
    let (unused, used) = (with_ingress("other"), with_ingress("traefik"));
    assert_eq!(unused.summary.confirm, Confirmation::Yes);
    assert!(used.summary.all_lost(9)[0].contains("shop/page and 2 more"));
    assert!(!compare::regressions(&unused, &used).is_empty());
    assert!(
        after(fleet, disable("traefik metallb")).fleet.pools["web"]
            .addons
            .is_empty()
    );
}

#[test]
fn changed_definition_is_installed_only_by_an_upgrade() {
    let mut fleet = fleet();
    define(&mut fleet, CUSTOM);
    let previewed = plan(&fleet, enable("web", "app"));
    let mut installed = after(fleet.clone(), enable("web", "app port=81"));
    let upgrade = UpgradeAddons {
        pool: pool("web"),
        addons: Vec::new(),
        set: Vec::new(),
    };
    assert!(plan(&installed, upgrade.clone()).is_empty());
    for fleet in [&mut fleet, &mut installed] {
        define(fleet, &CUSTOM.replace("app:1", "app:2"));
    }
    assert!(!compare::regressions(&previewed, &plan(&fleet, enable("web", "app"))).is_empty());
    assert!(plan(&installed, enable("web", "app")).is_empty());
    assert!(error(&installed, enable("web", "app port=82")).contains("addon upgrade"));
    let template = &plan(&installed, upgrade).steps[0].env["POOLDECK_TEMPLATE"];
    assert!(
        template.contains("app:2") && template.contains("81"),
        "{template}"
    );
}

#[test]
fn unsafe_definitions_are_rejected() {
    let helm = |chart: &str| {
        format!("{{name: a, version: '1', description: d, helm: {{namespace: a, chart: {chart}}}}}")
    };
    for (yaml, expected) in [
        (format!("{CUSTOM}imgs: []"), "unknown field `imgs`"),
        (format!("{CUSTOM}images: [app]"), "not pinned"),
        (
            format!("{CUSTOM}nodes: {{deb_packages: [sshd-]}}"),
            "package name",
        ),
        (format!("{CUSTOM}nodes: {{ports: ['80']}}"), "invalid port"),
        (
            format!("{CUSTOM}manifests: [{{url: 'https://a/b', sha256: ab}}]"),
            "sha256",
        ),
        (
            format!("{CUSTOM}manifests: [{{url: 'https://u:p@a/b', sha256: ab}}]"),
            "invalid URL",
        ),
        (CUSTOM.replace("}} }", ""), "template"),
        (helm("{name: a, version: '^1.2'}"), "exact version"),
    ] {
        let found = AddonDefinition::parse(&yaml).unwrap_err().to_string();
        assert!(found.contains(expected), "{yaml}: {found}");
    }
    for (old, new, expected) in [
        ("app:1", "app:latest", "not pinned"),
        ("settings.port", "settings.prot", "undefined"),
        (
            "kind: Pod",
            "kind: Secret\n  stringData: {a: b}",
            "has data",
        ),
    ] {
        let mut fleet = fleet();
        define(&mut fleet, &CUSTOM.replace(old, new));
        let found = error(&fleet, enable("web", "app"));
        assert!(found.contains(expected), "{new}: {found}");
    }
}

#[test]
fn built_in_templates_use_only_their_listed_images() {
    let fleet = fleet();
    for definition in fleet.fleet.addons.all() {
        let texts = [&definition.template, &definition.patches];
        let lines = texts.into_iter().flat_map(|it| it.lines());
        for image in lines.filter_map(|it| it.trim().strip_prefix("image: ")) {
            assert!(definition.images.iter().any(|it| it == image), "{image}");
        }
    }
    plan(
        &fleet,
        enable("web", "haproxy-ingress service_type=NodePort"),
    );
    plan(
        &fleet,
        enable("web", "prometheus storage_size=1Gi storage_class=fast"),
    );
    plan(&fleet, new_pool(Cni::Cilium, "prometheus"));
}

#[test]
fn records_from_a_backup_cannot_add_packages() {
    let fleet = after(fleet(), enable("web", "metrics-server"));
    let mut forged = fleet.fleet.pools["web"].addons.clone();
    let mut record = forged["metrics-server"].clone();
    record.nodes.deb_packages.insert("backdoor".to_owned());
    for name in ["metrics-server", "custom"] {
        forged.insert(name.parse::<AddonName>().unwrap(), record.clone());
    }
    let trusted = addon::from_untrusted(&forged, &fleet.fleet.addons);
    assert!(trusted.values().all(|it| it.nodes.deb_packages.is_empty()));
    assert!(trusted["metrics-server"].nodes.serving_certificates && !trusted["custom"].complete);
}

#[test]
fn serving_certificate_must_match_the_requesting_member() {
    let web = &fleet().fleet.pools["web"];
    let request = |requester: &str, dns: &str, address_of: &str| ServingRequest {
        requester: requester.to_owned(),
        dns_names: vec![dns.to_owned()],
        addresses: vec![web.members[address_of].address],
        ..ServingRequest::default()
    };
    assert_eq!(request("system:node:w2", "w2", "w2").rejection(web), None);
    let defective = ServingRequest {
        defect: Some("its subject is not the requester".to_owned()),
        ..request("system:node:w2", "w2", "w2")
    };
    for request in [
        request("system:node:w2", "w2", "c1"),
        request("system:node:w2", "kubernetes", "w2"),
        request("system:node:w4", "w4", "w2"),
        request("w2", "w2", "w2"),
        defective,
    ] {
        assert!(request.rejection(web).is_some(), "{request:?}");
    }
}

/// Parses add-on names and settings, separated by spaces. `none` omits the fleet's defaults.
fn addon_selection(words: &str) -> AddonSelection {
    let mut selection = AddonSelection::default();
    for word in words.split_whitespace() {
        match word {
            "none" => selection.no_default_addons = true,
            _ if word.contains('=') => selection.set.push(word.parse().unwrap()),
            _ => selection.addons.push(word.parse().unwrap()),
        }
    }
    selection
}
