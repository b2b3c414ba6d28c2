//! Connections through a bastion that the inventory configures.

use std::fs;

use pooldeck_external::ssh::{Transport, host_keys, operator_command};
use pooldeck_model::{ConnectErrorKind, ScriptVerb, inventory};

use super::{script, scripts, sshd::TestSshd};

#[tokio::test]
async fn every_connection_uses_the_bastion_and_verifies_both_keys() {
    for proxy in [
        "-o ProxyJump=127.0.0.1:PORT",
        "-J 127.0.0.1:PORT",
        "-o ProxyCommand='ssh -F ssh_config -o StrictHostKeyChecking=no -p PORT -W %h:%p 127.0.0.1'",
    ] {
        let (target, bastion) = (TestSshd::start(), TestSshd::start());
        fs::copy(target.path("client.pub"), bastion.path("authorized_keys")).unwrap();
        let ssh = target.transport(scripts);
        let config = fs::read_to_string(target.path("ssh_config")).unwrap();
        fs::write(target.path("ssh_config"), config + "BatchMode yes\n").unwrap();
        let hosts = format!(
            "127.0.0.1:{} ansible_ssh_common_args=\"-F ssh_config -o StrictHostKeyChecking=no {}\"",
            target.port,
            proxy.replace("PORT", &bastion.port.to_string())
        );
        fs::write(target.path("hosts"), hosts).unwrap();
        let loaded = inventory::read(&target.path("hosts")).unwrap();
        let server = &loaded.servers["127.0.0.1"];
        let logins = || {
            fs::read_to_string(bastion.path("sshd.log"))
                .unwrap()
                .matches("Accepted publickey")
                .count()
        };
        let connects = || {
            operator_command(&server.access, "true")
                .output()
                .unwrap()
                .status
                .success()
        };

        let error = host_keys::scan(server, None).unwrap_err();
        assert_eq!(error.kind, ConnectErrorKind::HostKeyUnknown, "{error}");
        assert!(!connects() && logins() == 0, "{proxy}: untrusted bastion");
        fs::copy(bastion.path("known_hosts"), target.path("known_hosts")).unwrap();
        assert!(!connects(), "{proxy}: untrusted target");
        host_keys::scan(server, None).unwrap().trust().unwrap();
        assert!(connects(), "{proxy}");
        ssh.check(server, &script("who", ScriptVerb::Check))
            .await
            .unwrap();
        assert_eq!(logins(), 4, "{proxy}");
    }
}
