//! The usage page of a pool, and the action that collects its logs.

use jiff::SignedDuration;
use pooldeck_fixtures::fleet;
use pooldeck_model::cluster::logs::LogRequest;
use pooldeck_state::store::command::{CommandKind, CommandResult};
use pooldeck_tui::{Effect, Msg};

use super::driver::Driver;

#[test]
fn charts_follow_the_selection_grouping_and_range() {
    let mut ui = Driver::at("jj u");
    ui.shows("14 used ╌ 20 req").press("j j");
    ui.shows("Charts: search").shows("2.8 used ╌ 4 req");
    ui.press("Tab t").shows("▶ (total)").shows("store 2 11 16");
    ui.shows("24h").lacks("1h");
    assert!(ui.copy().starts_with("time,team,cpu_used_millicores"));
    ui.press("Tab").shows("registry.example.com/app:1.4 3 4");
    ui.press("Tab").shows("▶ s05 3 110");
    assert_eq!(ui.copy(), "node,pods,max_pods\ns05,3,110\ns04,1,110\n");
    ui.wrote_nothing();
}

#[test]
fn enter_lists_the_pods_of_a_namespace_label_or_node() {
    Driver::at("jj u j Enter")
        .shows("2 pods by CPU used")
        .shows("▶ shop/api-1 s05 5.6 8 8 16");
    Driver::at("jj u Tab j j Enter")
        .shows("Pods of data")
        .shows("1 pod by")
        .shows("search/query-1");
    let mut ui = Driver::at(":s05 Enter Enter");
    assert_eq!(ui.shows("3 pods").copy(), "shop/api-1");
    assert_eq!(
        ui.press(">>>>").shows("by name").copy(),
        "kube-system/coredns-1"
    );
    assert_eq!(ui.press("/team=data Enter").copy(), "search/query-1");
    Driver::at("j u Enter")
        .shows("shop/api-1 s05 - 8 - 16")
        .shows("metrics-server");
}

#[test]
fn groups_can_be_sorted() {
    Driver::at("jj u >>>>> g j").shows("Charts: kube-system; rows by name");
}

#[test]
fn another_pool_and_an_old_sample_are_never_shown_as_current() {
    let mut ui = Driver::at("jj u Esc k");
    ui.delay().press("u").shows("Loading").deliver();
    ui.shows("- used ╌ 20 req").shows("metrics-server");
    ui.wait(121_000).status(fleet::world());
    ui.shows("- used ╌ - req").shows("no sample in the last");
}

#[test]
fn collected_logs_are_saved_once() {
    let mut ui = Driver::at("jj");
    ui.choose("Collect logs of web").press("Enter");
    let request = LogRequest::new("web".parse().unwrap(), SignedDuration::from_hours(1));
    assert_eq!(ui.submitted(), CommandKind::CollectLogs(request));
    ui.answer(CommandResult::Logs("key".to_owned())).wait(1000);
    assert_eq!(ui.writes()[1..], [Effect::SaveLogs("key".to_owned())]);
    ui.send(Msg::Finished(Ok("Wrote it.".to_owned())));
    ui.shows("Wrote it.").lacks("Since");
}
