//! `remove-etcd-member.sh` and `remove-stale-member.sh`: shrinking etcd without losing quorum.

use serde_json::json;

use super::rollout::fail_once;
use crate::{
    fakes::{ADDRESS, CONTROL_PLANES},
    harness::{FaultSearch, Host, Reply, Step},
};

const STAYING: &str = CONTROL_PLANES[1].1;
const LEAVING: &str = CONTROL_PLANES[2].1;

fn remove_member() -> Step {
    Step::new("remove-etcd-member")
        .with("NODE", CONTROL_PLANES[2].0)
        .with("NODE_IP", LEAVING)
        .with("ETCD", &format!("{ADDRESS} {STAYING}"))
        .with("ETCD_OPTIONAL", LEAVING)
        .with("DEADLINE", "1")
}

fn remove_stale_member() -> Step {
    Step::new("remove-stale-member")
        .with("MEMBER", &LEAVING.replace('.', ""))
        .with("MEMBER_HOST", LEAVING)
}

/// Returns a control plane on which the API endpoint resolves to `address`.
fn host_with_endpoint(address: &str) -> Host {
    let host = Host::control_plane();
    let entry = format!("{address} web.pooldeck.internal\n");
    host.root().write("/etc/hosts", &entry);
    host
}

fn assert_members(host: &Host, expected: &[&str]) {
    let members = host.system.etcd.members.iter();
    let addresses: Vec<_> = members.map(|member| &member.address).collect();
    assert_eq!(addresses, expected);
}

fn assert_removal_is_refused(host: Host, step: Step) {
    FaultSearch::new(host, [step])
        .always(|host| assert_members(host, &[ADDRESS, STAYING, LEAVING]))
        .run_refused();
}

#[test]
fn removes_only_the_leaving_member_after_any_fault() {
    FaultSearch::new(host_with_endpoint(ADDRESS), [remove_member()])
        .when_done(|host| assert_members(host, &[ADDRESS, STAYING]))
        .run();
}

#[test]
fn keeps_a_member_that_quorum_depends_on() {
    let mut host = host_with_endpoint(ADDRESS);
    host.system.etcd.set_running(STAYING, false);
    assert_removal_is_refused(host, remove_member());
}

#[test]
fn keeps_a_member_during_an_alarm() {
    let mut host = host_with_endpoint(ADDRESS);
    host.system.etcd.alarms.push("NOSPACE".to_owned());
    let outcome = host.execute(&remove_member());
    outcome.assert_stopped("the alarm NOSPACE");
    assert_members(&host, &[ADDRESS, STAYING, LEAVING]);
}

#[test]
fn keeps_a_member_if_etcd_has_an_unexpected_one() {
    let mut host = host_with_endpoint(ADDRESS);
    host.system.etcd.add("192.0.2.99");
    let outcome = host.execute(&remove_member());
    outcome.assert_stopped("192.0.2.99 that the plan does not expect");
    assert_eq!(host.system.etcd.members.len(), 4);
}

#[test]
fn keeps_a_lost_member_whose_node_has_recovered() {
    assert_removal_is_refused(Host::control_plane(), remove_member().with("LOST", "1"));
}

#[test]
fn keeps_the_only_member_with_kube_vip() {
    let mut host = host_with_endpoint("192.0.2.100");
    host.system.cluster.add(json!({
        "kind": "Pod",
        "metadata": {"namespace": "kube-system", "name": "kube-vip-s03"},
        "spec": {"nodeName": "s03"},
    }));
    assert_removal_is_refused(host, remove_member());
}

#[test]
fn keeps_the_only_member_behind_the_endpoint() {
    assert_removal_is_refused(host_with_endpoint(LEAVING), remove_member());
}

#[test]
fn keeps_a_member_if_the_endpoint_cannot_be_resolved() {
    let mut host = Host::control_plane();
    let outcome = host.attempt(&remove_member());
    outcome.assert_stopped("cannot resolve the API endpoint");
    assert_members(&host, &[ADDRESS, STAYING, LEAVING]);
}

#[test]
fn removes_a_stale_member_after_any_fault() {
    let mut host = Host::control_plane();
    host.system.etcd.set_running(LEAVING, false);
    FaultSearch::new(host, [remove_stale_member()])
        .when_done(|host| assert_members(host, &[ADDRESS, STAYING]))
        .run();
}

#[test]
fn keeps_a_stale_member_that_is_running_again() {
    let mut host = Host::control_plane();
    let outcome = host.execute(&remove_stale_member());
    outcome.assert_stopped("is running again");
    assert_members(&host, &[ADDRESS, STAYING, LEAVING]);
}

#[test]
fn does_not_remove_its_own_member_if_ip_fails() {
    let mut host = host_with_endpoint(STAYING);
    host.reply("ip addr show", Reply::error("Cannot open netlink socket"));
    host.reply("transfer-leadership", Reply::ok());
    let step = remove_member()
        .with("NODE_IP", ADDRESS)
        .with("ETCD", &format!("{STAYING} {LEAVING}"))
        .with("ETCD_OPTIONAL", ADDRESS);
    let outcome = host.attempt(&step);
    assert_members(&host, &[ADDRESS, STAYING, LEAVING]);
    outcome.assert_stopped("cannot list the addresses");
}

#[test]
fn keeps_a_running_stale_member_after_one_failed_request() {
    let mut host = Host::control_plane();
    fail_once(&mut host, "maintenance/status");
    let outcome = host.execute(&remove_stale_member());
    outcome.assert_stopped("is running again");
    assert_members(&host, &[ADDRESS, STAYING, LEAVING]);
}
