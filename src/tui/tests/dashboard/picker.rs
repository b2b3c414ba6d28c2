//! Choosing a size or servers to create and resize pools.

use pooldeck_fixtures::fleet;
use pooldeck_model::{
    Bytes, Capacity, Role,
    cluster::scheduling::{PodTemplate, Selector, Workload},
};
use pooldeck_tui::Effect;

use super::driver::{Driver, names};

#[test]
fn minus_removes_exactly_one_server_and_never_swaps() {
    // With mixed sizes, a swap could match a smaller target more closely.
    let mixed = fleet::changed(|it| {
        let web = it.fleet.pools.get_mut("web").unwrap();
        for (server, cores) in [("s04", 20), ("s05", 28), ("s06", 4)] {
            web.members.get_mut(server).unwrap().capacity = Capacity::new(cores, Bytes::gib(47));
        }
    });
    for status in [fleet::world(), mixed] {
        for presses in 1..=8 {
            let mut ui = Driver::on(status.clone(), "jj R");
            let plan = ui
                .press(&"-".repeat(presses))
                .press("Enter web Enter")
                .submitted_plan();
            assert_eq!(plan.summary.outgoing.len(), presses.min(7));
            assert_eq!(plan.summary.incoming, []);
        }
    }
}

#[test]
fn plus_does_not_take_a_tiny_spare_for_its_zone() {
    let status = fleet::changed(|snapshot| {
        snapshot.fleet.servers.get_mut("s23").unwrap().zone = Some("new".to_owned());
        let probed = snapshot.observed.servers.get_mut("s23").unwrap();
        probed.facts.as_mut().unwrap().capacity.cores = 2;
    });
    Driver::on(status, "jj R +").shows("96 → 112");
}

#[test]
fn plus_and_minus_cancel_each_other() {
    let plan = Driver::at("jj R -+++- Enter Y").submitted_plan();
    assert_eq!(plan.summary.incoming.len(), 1);
    assert_eq!(plan.summary.outgoing, []);
}

#[test]
fn effect_follows_each_key_without_waiting_for_the_planner() {
    let mut ui = Driver::at("jj R");
    ui.delay()
        .press("-")
        .shows("96 → 84")
        .press("-")
        .shows("96 → 72");
}

#[test]
fn typed_size_is_the_same_in_picker_review_and_plan() {
    for (size, cores, confirm) in [
        ("100", 112, "Y"),
        ("72", 72, "web Enter"),
        ("+32", 128, "Y"),
        ("-24", 72, "web Enter"),
        ("Tab +100", 128, "Y"),
        ("+32 Tab +1", 128, "Y"),
        ("Tab 500", 128, "Y"),
        ("Tab 282", 72, "web Enter"),
        ("Tab +100GiB", 128, "Y"),
        ("Tab 0.48 Space TiB", 128, "Y"),
        ("Tab 0.53T", 128, "Y"),
    ] {
        let change = format!("96 → {cores}");
        let mut ui = Driver::at("jj R");
        ui.press(size).shows(&change).press("Enter").shows(&change);
        assert_eq!(
            ui.press(confirm).submitted_plan().summary.after.cores,
            cores
        );
    }
}

#[test]
fn impossible_size_cannot_be_applied() {
    Driver::at("jj R 9000 Enter Y")
        .wrote_nothing()
        .shows("Cannot apply");
    Driver::at("jj R 99999999999 Enter")
        .shows("Cores: invalid number")
        .lacks("Review");
}

#[test]
fn invalid_size_is_shown_as_typed_and_has_no_preview() {
    for (keys, typed, error) in [
        ("1.5", "[1.5 ]", "Cores: invalid number"),
        ("1k", "[1k ]", "Cores: invalid number"),
        ("Tab 1tb", "[1tb ]", "unit in `1tb`"),
        ("Tab +.5T", "[+.5T ]", "Memory: invalid quantity"),
    ] {
        let mut ui = Driver::at("jj R");
        ui.press(keys).shows(typed).shows(error);
        ui.lacks("→").lacks("- remove");
        ui.press("Enter").lacks("Review");
    }
}

#[test]
fn long_size_keeps_its_sign_in_view() {
    Driver::at("jj R Tab -1024GiB").shows("[-1024GiB ]");
}

#[test]
fn effect_starts_with_the_worst_risk_and_scrolls() {
    let text = Driver::at("jj R 12").text_at(80, 60);
    let position = |part| text.find(part).expect(&text);
    assert!(position("│ ✕ ") < position("│ = "), "{text}");

    for (keys, hint, scroll) in [("", "PgDn: more", "PgDn"), ("Down", "Tab: more", "Tab End")] {
        let mut ui = Driver::at("jj R 12");
        ui.press(keys).shows(hint).shows("96 → 12");
        ui.press(scroll).lacks("96 → 12");
    }
}

#[test]
fn superseded_plans_are_skipped_or_ignored() {
    let mut ui = Driver::at("jj R");
    ui.delay().press("112").deliver().shows("96 → 112");
    let plans = ui
        .effects
        .iter()
        .filter(|it| matches!(it, Effect::Plan(..)));
    assert_eq!(plans.count(), 2);
    Driver::at("jj R")
        .delay()
        .press("9 Backspace")
        .deliver()
        .shows("96 → 96");
}

#[test]
fn control_planes_can_be_picked() {
    for (keys, expected) in [
        ("jj C", &["s25"][..]),
        ("j C j C j C", &["s24", "s25", "s27"]),
    ] {
        let mut ui = Driver::at("N db Down Space");
        let plan = ui
            .press(keys)
            .shows("[C] s25")
            .press("Enter Y")
            .submitted_plan();
        let (workers, control_planes): (Vec<_>, Vec<_>) = plan
            .summary
            .incoming
            .into_iter()
            .partition(|it| it.role == Role::Worker);
        assert_eq!(names(&workers), ["s23"]);
        assert_eq!(names(&control_planes), expected);
    }
}

#[test]
fn new_pool_needs_a_name() {
    Driver::at("N Tab 16 Enter")
        .shows("Name: a value is required")
        .press("db Tab Enter")
        .shows("Review");
}

#[test]
fn unavailable_server_cannot_be_picked() {
    Driver::at("jj R /s26 Enter Space")
        .shows("unavailable")
        .shows("slapd")
        .shows("96 → 96");
    Driver::on(fleet::in_maintenance("s23", 60), "jj R /s23 Enter Space")
        .shows("unavailable")
        .shows("96 → 96");
}

#[test]
fn server_that_becomes_unavailable_is_deselected() {
    let mut ui = Driver::at("2 /s23 Enter");
    ui.choose("Add s23 to web").shows("96 → 112");
    ui.status(fleet::without("s23"))
        .shows("available: s23")
        .shows("96 → 96");
}

#[test]
fn selection_resets_when_the_pool_changes() {
    let shrunk = fleet::changed(|it| {
        it.fleet.pools.get_mut("web").unwrap().members.remove("s11");
    });
    Driver::at("jj R -")
        .status(shrunk)
        .shows("was reset")
        .shows("84 → 84");
}

#[test]
fn servers_chosen_by_the_planner_are_listed_first() {
    for keys in ["jj R +16", "jj R +16 /zone=b Enter"] {
        let text = Driver::at(keys).text_at(80, 16);
        let mut rows = text.lines().filter(|it| it.contains("[x]"));
        assert!(rows.next().unwrap().contains("+ add"), "{text}");
    }
}

#[test]
fn addons_are_checked_and_their_settings_are_fields() {
    let mut ui = Driver::at("N db Tab 8 Tab Tab Right Tab x Tab Tab Space Enter");
    ui.shows("invalid endpoint").shows("metallb addresses");
    ui.press("Backspace Enter 10.9.0.5 Enter Y");
    let command = ui.submitted_plan().request.to_string();
    for part in [
        "--control-planes 3",
        "--addon metallb",
        "--set metallb.addresses=10.9.0.5",
    ] {
        assert!(command.contains(part), "{command}");
    }
}

#[test]
fn new_pool_can_be_created_without_a_cni() {
    let plan = Driver::at("N db Tab 8 Tab Tab Tab Tab")
        .shows("flannel")
        .press("Space Space Space Enter Y")
        .submitted_plan();
    assert!(plan.request.to_string().contains("--cni none"));
}

#[test]
fn omitted_default_addon_is_not_shown_as_checked() {
    let status = fleet::changed(|it| {
        std::sync::Arc::make_mut(&mut it.fleet.addons).defaults =
            vec!["network-policy".parse().unwrap()];
    });
    Driver::on(status, "N db Tab 8 Tab Tab Tab Tab")
        .shows("network-policy")
        .press("Space Space Space")
        .lacks("network-policy")
        .press("Tab")
        .shows("[-] network-policy (needs a CNI)");
}

#[test]
fn new_pool_can_be_created_with_an_endpoint() {
    let plan = Driver::at("N db Tab 8 Tab Tab Tab lb.example")
        .shows("invalid endpoint")
        .press(":6443 Enter Y")
        .submitted_plan();
    assert!(
        plan.request
            .to_string()
            .contains("--endpoint lb.example:6443")
    );
}

#[test]
fn unschedulable_workload_is_explained_and_avoided() {
    let status = fleet::changed(|it| {
        let web = it.observed.pools.get_mut("web").unwrap();
        web.nodes.get_mut("s04").unwrap().place(web.templates.len());
        std::sync::Arc::make_mut(&mut web.templates).push(PodTemplate {
            workload: Workload::new("StatefulSet", "shop/db"),
            node_selector: Selector::equal([("disk", "ssd")]),
            ..PodTemplate::default()
        });
    });
    Driver::on(status.clone(), "jj R Down Space")
        .shows("1 pod becomes unschedulable")
        .shows("shop/db: no other node")
        .shows("remove s08 instead")
        .press("Enter")
        .shows("Unschedulable: no other node has disk=ssd");
    for keys in ["jj R -", "jj R Down Space ="] {
        let plan = Driver::on(status.clone(), keys)
            .press("Enter web Enter")
            .submitted_plan();
        assert_eq!(plan.summary.outgoing[0].server.as_str(), "s08");
    }
}

#[test]
fn filter_limits_what_a_size_and_plus_select() {
    let zones = |keys: &str| {
        let mut ui = Driver::at(keys);
        ui.shows("ZONE");
        let plan = ui.press("Enter Y").submitted_plan();
        let zone = |member: &pooldeck_planner::plan::MemberChange| {
            fleet::world()
                .server(&member.server)
                .unwrap()
                .zone
                .clone()
                .unwrap()
        };
        plan.summary.incoming.iter().map(zone).collect::<Vec<_>>()
    };
    for zone in ["a", "b", "c"] {
        assert_eq!(zones(&format!("jj R +16 Down /zone={zone} Enter")), [zone]);
        assert_eq!(zones(&format!("jj R Down /zone={zone} Enter +")), [zone]);
    }
    let plan = Driver::at("jj R +16 Down /s28 Enter Enter Y").submitted_plan();
    assert_eq!(names(&plan.summary.incoming), ["s28"]);
    Driver::at("jj R + /s01 Enter").shows("1 selected but hidden");
    Driver::at("jj R +200 Down /s28 Enter")
        .shows("not enough")
        .lacks("first move");
}

#[test]
fn largest_spare_is_found_by_sorting_or_filtering() {
    let status = fleet::changed(|snapshot| {
        let probed = snapshot.observed.servers.get_mut("s28").unwrap();
        probed.facts.as_mut().unwrap().capacity.memory = Bytes::gib(251);
    });
    for keys in [">> Down Space", "+16 /memory>=256GiB Enter"] {
        let mut ui = Driver::on(status.clone(), "jj R");
        let plan = ui.press(keys).press("Enter Y").submitted_plan();
        assert_eq!(names(&plan.summary.incoming), ["s28"], "{keys}");
    }
}

#[test]
fn best_fit_never_turns_growth_into_no_change() {
    let plan = Driver::at("jj R +4 Down = Enter Y").submitted_plan();
    assert_eq!(plan.summary.incoming.len(), 1);
    Driver::at("jj R 100 Down = Enter")
        .shows("Summary")
        .shows("No server is added");
}

#[test]
fn escape_asks_before_it_discards_a_new_pool() {
    Driver::at("N class Esc")
        .shows("again to discard")
        .shows("class")
        .press("Esc")
        .lacks("New pool");
}

#[test]
fn best_fit_takes_the_nearest_certain_size() {
    Driver::at("jj R -48")
        .shows("All pods are certain")
        .press("Down =")
        .shows("96 → 60")
        .lacks("All pods are certain");
}
