//! `renew-kubelet-cert.sh`: replacing an expired client certificate without keeping the bootstrap token.

use base64::{Engine, prelude::BASE64_STANDARD};
use serde_json::{Value, json};

use crate::harness::{FaultSearch, Host, Reply, Step};

const CERTIFICATE: &str = "/var/lib/kubelet/pki/kubelet-client-current.pem";
const BOOTSTRAP: &str = "/etc/kubernetes/bootstrap-kubelet.conf";
const WORK: &str = "/run/pooldeck/renew-kubelet-cert";
const TOKEN: &str = "abcdef.0123456789abcdef";

fn renew() -> Step {
    Step::new("renew-kubelet-cert").with_stdin(json!({"token": TOKEN}).to_string())
}

/// Returns as much of a certificate as the script reads. The clock starts on 1 January 2026.
fn certificate_until(date: &str) -> String {
    let validity = BASE64_STANDARD.encode(format!("240101000000Z..{date}000000Z"));
    format!("-----BEGIN CERTIFICATE-----\n{validity}\n-----END CERTIFICATE-----\n")
}

/// Returns a worker whose kubelet gets a new certificate if it starts with valid bootstrap credentials.
fn expired_worker() -> Host {
    let mut host = Host::new();
    host.root().write(CERTIFICATE, &certificate_until("251231"));
    host.root().write("/etc/kubernetes/pki/ca.crt", "ca");
    host.fake(|call, _, root| {
        let config: Value = serde_json::from_str(&root.read(BOOTSTRAP)?).unwrap();
        let cluster = json!({
            "server": "https://web.pooldeck.internal:6443",
            "certificate-authority-data": BASE64_STANDARD.encode("ca"),
        });
        if call.matches("systemctl restart kubelet")
            && config["clusters"][0]["cluster"] == cluster
            && config["users"][0]["user"]["token"] == TOKEN
        {
            root.write(CERTIFICATE, &certificate_until("270101"));
        }
        None
    });
    host
}

fn assert_token_removed(host: &Host) {
    assert!(!host.root().exists(BOOTSTRAP) && !host.root().exists(WORK));
}

#[test]
fn renews_the_certificate_after_any_fault() {
    FaultSearch::new(expired_worker(), [renew()])
        .slow()
        .always(|host| assert!(!host.root().exists(BOOTSTRAP) || is_link(host, BOOTSTRAP)))
        .when_done(|host| {
            let certificate = host.root().read(CERTIFICATE).unwrap();
            assert_eq!(certificate, certificate_until("270101"));
            assert_token_removed(host);
        })
        .run();
}

fn is_link(host: &Host, path: &str) -> bool {
    host.root().real_path(path).is_symlink()
}

#[test]
fn token_is_removed_if_no_certificate_arrives() {
    let mut host = expired_worker();
    host.reply("systemctl restart kubelet", Reply::ok());
    let outcome = host.attempt(&renew());
    outcome.assert_stopped("did not receive a new certificate");
    assert!(!outcome.output.contains(TOKEN));
    assert_token_removed(&host);
}

#[test]
fn current_certificate_causes_no_restart() {
    let mut host = expired_worker();
    host.root().write(CERTIFICATE, &certificate_until("260102"));
    // A reboot after an interrupted renewal has left a dangling link.
    host.root().link(BOOTSTRAP, host.root().real_path(WORK));
    host.execute(&renew()).assert_done();
    assert!(!host.called("systemctl restart"));
    assert_token_removed(&host);
}
