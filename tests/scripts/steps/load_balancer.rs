//! `load-balancer.sh`: running keepalived and `HAProxy` for a virtual IP.

use super::rollout::{PEER, control_plane_step, fail_once};
use crate::{
    fakes::{ADDRESS, System},
    harness::{Call, FaultSearch, Host, Reply, Root, Step},
};

const VIP: &str = "192.0.2.100";
const NEW_VIP: &str = "192.0.2.101";
/// An address that another host answers on.
const USED_ADDRESS: &str = "192.0.2.5";
/// Each program with its configuration file.
const PROGRAMS: [(&str, &str); 2] = [
    ("haproxy", "/etc/haproxy/pooldeck.cfg"),
    ("keepalived", "/etc/keepalived/pooldeck.conf"),
];

fn balance(vip: &str) -> Step {
    control_plane_step("load-balancer")
        .with("VIP", vip)
        .with("ROUTER_ID", "51")
        .with("ENDPOINT_IP", &format!("{ADDRESS} {PEER}"))
}

/// Returns the file with the configuration that a program last read.
fn loaded_path(program: &str) -> String {
    format!("/run/{program}.loaded")
}

/// Returns a server that has both packages, and becomes the VRRP master at once.
fn server() -> Host {
    let mut host = Host::new();
    for (program, _) in PROGRAMS {
        host.root().install_command(&format!("/usr/sbin/{program}"));
        host.system.packages.add_outdated(program, "1.0-1", "1.0-1");
    }
    host.fake(|call, system, _| {
        if call.matches("bash /dev/tcp/127.0.0.1/8443") {
            return Some(Reply::status(system.systemd.is_active("kube-api-haproxy")));
        }
        if call.matches("ip neigh show") && call.has(USED_ADDRESS) {
            let entry = format!("{USED_ADDRESS} lladdr 02:00:00:00:00:05 REACHABLE");
            return Some(Reply::lines([entry]));
        }
        (call.matches("ip neigh") || call.matches("bash /dev/udp")).then(Reply::ok)
    });
    host.fake(systemctl);
    host
}

/// Returns a control plane that holds [`VIP`], and whose `HAProxy` has the local API server as its only backend.
fn running_server() -> Host {
    let mut host = server();
    let step = balance(VIP).with("ENDPOINT_IP", ADDRESS);
    host.execute(&step).assert_done();
    host
}

/// Applies the side effects of starting, reloading and stopping the two services.
fn systemctl(call: &Call, system: &mut System, root: &Root) -> Option<Reply> {
    for (program, file) in PROGRAMS {
        let unit = format!("kube-api-{program}");
        if call.program != "systemctl" || !call.has(&unit) {
            continue;
        }
        let starts = call.has("enable") && !system.systemd.is_active(&unit);
        let loaded = if starts || call.has("reload") {
            root.read(file)?
        } else if call.has("stop") || call.has("disable") {
            String::new()
        } else {
            continue;
        };
        if !root.exists(&format!("/etc/systemd/system/{unit}.service")) {
            return Some(Reply::exit(5, ""));
        }
        // The package creates the user of HAProxy when it is configured.
        if starts && system.packages.unpacked.contains(program) {
            return Some(Reply::error("Job failed"));
        }
        root.write(&loaded_path(program), &loaded);
        if program == "keepalived" {
            (system.network.addresses).retain(|(_, cidr)| !cidr.ends_with("/32"));
            for cidr in loaded.lines().filter(|line| line.ends_with("/32")) {
                system.network.add_address("eth0", cidr.trim(), root);
            }
        }
    }
    call.has("reload").then(Reply::ok)
}

fn assert_serves(host: &Host, vips: &[&str]) {
    for (program, _) in PROGRAMS {
        let (systemd, unit) = (&host.system.systemd, format!("kube-api-{program}"));
        assert!(systemd.is_active(&unit) && systemd.enabled.contains(&unit));
    }
    let backends = host.root().read(&loaded_path("haproxy")).unwrap();
    assert!(backends.contains(PEER), "HAProxy has old backends");
    assert_eq!(virtual_ips(host), vips);
}

fn virtual_ips(host: &Host) -> Vec<&str> {
    let addresses = host.system.network.addresses.iter();
    let vips = addresses.filter_map(|(_, cidr)| cidr.strip_suffix("/32"));
    vips.collect()
}

#[test]
fn starts_both_services_after_any_fault() {
    FaultSearch::new(server(), [balance(VIP)])
        .when_done(|host| assert_serves(host, &[VIP]))
        .within_one_run()
        .slow()
        .run();
}

#[test]
fn adds_a_backend_and_keeps_the_earlier_address_after_any_fault() {
    FaultSearch::new(running_server(), [balance(NEW_VIP)])
        .when_done(|host| assert_serves(host, &[VIP, NEW_VIP]))
        .within_one_run()
        .slow()
        .run();
}

#[test]
fn releases_the_address_after_any_fault() {
    FaultSearch::new(running_server(), [balance("")])
        .when_done(|host| {
            assert!(virtual_ips(host).is_empty());
            assert!(host.root().list("/etc/systemd/system").is_empty());
            assert!(!host.system.systemd.is_active("kube-api-haproxy"));
        })
        .slow()
        .run();
}

#[test]
fn refuses_an_address_that_is_in_use() {
    for address in [USED_ADDRESS, ADDRESS] {
        FaultSearch::new(server(), [balance(address).with("NEW_VIP", address)])
            .always(|host| assert!(virtual_ips(host).is_empty()))
            .slow()
            .run_refused();
    }
}

#[test]
fn does_not_take_an_address_that_it_cannot_check() {
    for (address, failing) in [
        (USED_ADDRESS, "ip neigh show"),
        ("192.0.2.77", "ip addr show to 192.0.2.77"),
    ] {
        let mut host = server();
        let own = ("eth0".to_owned(), "192.0.2.77/24".to_owned());
        host.system.network.addresses.push(own);
        host.reply(failing, Reply::error("Cannot open netlink socket"));
        let outcome = host.attempt(&balance(address).with("NEW_VIP", address));
        assert!(virtual_ips(&host).is_empty(), "{failing}");
        outcome.assert_stopped("cannot check");
    }
}

#[test]
fn loads_new_backends_after_a_failed_stop() {
    let mut host = running_server();
    host.system.systemd.active.remove("kube-api-keepalived");
    fail_once(&mut host, "systemctl stop");
    host.execute(&balance(VIP)).assert_done();
    assert_serves(&host, &[VIP]);
}

#[test]
fn finishes_an_interrupted_package_installation() {
    let mut host = server();
    host.system.packages.unpacked.insert("haproxy".to_owned());
    host.execute(&balance(VIP)).assert_done();
    assert_serves(&host, &[VIP]);
}

#[test]
fn disables_the_units_of_new_packages_after_an_interruption() {
    let mut host = server();
    host.root().remove("/usr/sbin/haproxy");
    host.system.packages.installed.remove("haproxy");
    // Debian's package enables its own unit.
    host.fake(|call, system, root| {
        if call.matches("apt-get install haproxy") && !call.has("--simulate") {
            root.install_command("/usr/sbin/haproxy");
            system.systemd.enabled.insert("haproxy".to_owned());
        }
        None
    });
    fail_once(&mut host, "systemctl disable haproxy");
    host.execute(&balance(VIP)).assert_done();
    assert!(host.system.packages.installed.contains_key("haproxy"));
    assert!(!host.system.systemd.enabled.contains("haproxy"));
}
