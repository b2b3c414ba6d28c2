//! `prepare-addons.sh`: giving a node the ports and the serving certificate that add-ons need.

use super::rollout::{fail_once, worker_step};
use crate::harness::{FaultSearch, Host, Reply, Step};

const DIRECTORY: &str = "/etc/kubelet.d";
const DROP_IN: &str = "/etc/kubelet.d/60-pooldeck-serving.conf";
const FLAGS: &str = "/var/lib/kubelet/kubeadm-flags.env";
const KUBEADM_FLAGS: &str = "KUBELET_KUBEADM_ARGS=\"--hostname-override=s01 --v=2\"\n";
const CERTIFICATE: &str = "/var/lib/kubelet/pki/kubelet-server-current.pem";

fn prepare() -> Step {
    worker_step("prepare-addons")
        .with("ADDON_PACKAGES", "")
        .with("ADDON_PACKAGES_RPM", "")
        .with("SERVING_CERTIFICATE", "1")
}

/// Returns an adopted node. The site's unit gives the kubelet its own drop-in [`DIRECTORY`].
fn node() -> Host {
    let mut host = Host::new();
    let root = host.root();
    root.write("/var/lib/pooldeck/made", "kubernetes\n");
    root.write("/var/lib/kubelet/config.yaml", "");
    root.write(FLAGS, KUBEADM_FLAGS);
    root.create_dir(DIRECTORY);
    let command = format!("/usr/bin/kubelet --config-dir={DIRECTORY} ");
    root.write("/proc/100/cmdline", &command.replace(' ', "\0"));
    let unit = format!("ExecStart={{ argv[]={command}; }}");
    host.reply("systemctl show ExecStart kubelet", Reply::lines([unit]));
    host.fake(|call, _, root| {
        if call.matches("systemctl restart kubelet") && root.exists(DROP_IN) {
            root.write(CERTIFICATE, "");
        }
        None
    });
    host
}

#[test]
fn kubelet_has_a_serving_certificate_after_any_fault() {
    FaultSearch::new(node(), [prepare()])
        .always(|host| assert_eq!(host.root().read(FLAGS).unwrap(), KUBEADM_FLAGS))
        .when_done(|host| {
            assert!(host.root().exists(DROP_IN) && host.root().exists(CERTIFICATE));
            assert!(host.system.systemd.is_active("kubelet"));
        })
        .within_one_run()
        .slow()
        .run();
}

#[test]
fn finds_the_sites_directory_if_the_process_id_is_unknown() {
    let mut host = node();
    host.root().write(DROP_IN, "# written by pooldeck\n");
    fail_once(&mut host, "systemctl show MainPID");
    let step = prepare().with("SERVING_CERTIFICATE", "0");
    host.execute(&step).assert_done();
    assert!(!host.root().exists(DROP_IN));
}

#[test]
fn does_not_skip_firewalld_if_its_state_is_unknown() {
    let mut host = node();
    host.root().install_command("/usr/bin/firewall-cmd");
    host.reply("firewall-cmd --", Reply::error("Error: DBUS_ERROR"));
    let step = prepare()
        .with("SERVING_CERTIFICATE", "0")
        .with("ENDPOINT_IP", "192.0.2.21");
    host.attempt(&step).assert_done();

    let no_bus = Reply::error("Failed to connect to bus");
    host.reply("is-active firewalld", no_bus);
    let outcome = host.attempt(&step.in_new_run());
    outcome.assert_stopped("cannot read the rules of firewalld");
}
