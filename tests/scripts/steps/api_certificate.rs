//! `api-certificate.sh`: replacing the API server's certificate together with its key.

use serde_json::{Value, json};

use crate::{
    fakes::{System, kubeadm},
    harness::{Call, FaultSearch, Host, Reply, Root, Step},
};

const CERTIFICATE: &str = "/etc/kubernetes/pki/apiserver.crt";
const KEY: &str = "/etc/kubernetes/pki/apiserver.key";
/// The names in the original certificate. As with the fake kubeadm, a key equals its certificate.
const OLD_NAMES: &str = "kubernetes site.example old.example";

fn reissue() -> Step {
    Step::new("api-certificate")
        .with("ENDPOINT", "new.example")
        .with("API", "new.example:6443")
        .with("SANS", "old.example")
}

fn control_plane() -> Host {
    let mut host = Host::control_plane();
    let api_server = json!({"certSANs": ["site.example"]});
    kubeadm::configure(&mut host.system, "apiServer", api_server);
    for path in [CERTIFICATE, KEY] {
        host.root().write(path, OLD_NAMES);
    }
    host.fake(issue_certificate);
    host.fake(serve_certificate);
    host
}

fn issue_certificate(call: &Call, _: &mut System, root: &Root) -> Option<Reply> {
    let documents = root.read(call.option("--config")?)?;
    let cluster: Value = serde_yaml::from_str(documents.split("\n---\n").next()?).ok()?;
    let (endpoint, names) = (&cluster["controlPlaneEndpoint"], &cluster["apiServer"]);
    for extension in ["crt", "key"] {
        let path = format!(
            "{}/apiserver.{extension}",
            cluster["certificatesDir"].as_str()?
        );
        root.write(&path, &format!("kubernetes {endpoint} {names}"));
    }
    Some(Reply::ok())
}

/// Assumes that the API server has just restarted, so it is down unless the two files match.
fn serve_certificate(call: &Call, _: &mut System, root: &Root) -> Option<Reply> {
    let name = call.option("--tls-server-name")?;
    let certificate = root.read(CERTIFICATE)?;
    if certificate != root.read(KEY)? {
        return Some(Reply::error("connection refused"));
    }
    (call.has("--raw=/version")).then(|| Reply::status(certificate.contains(name)))
}

fn assert_unchanged(host: &Host) {
    for path in [CERTIFICATE, KEY] {
        assert_eq!(host.root().read(path).unwrap(), OLD_NAMES);
    }
}

fn assert_reissued(host: &Host) {
    let certificate = host.root().read(CERTIFICATE).unwrap();
    assert_eq!(certificate, host.root().read(KEY).unwrap());
    for name in OLD_NAMES.split(' ').chain(["new.example"]) {
        assert!(certificate.contains(name), "no {name} in {certificate}");
    }
}

/// Returns a host on which the step has replaced the key, but not the certificate.
fn half_installed_host() -> Host {
    let mut host = control_plane();
    host.root().write("/run/read-only", "");
    host.fake(|call, _, root| {
        let fails = call.program == "mv" && call.has(CERTIFICATE) && root.exists("/run/read-only");
        fails.then(|| Reply::error("Read-only file system"))
    });
    host.attempt(&reissue()).assert_stopped("Read-only");
    host.root().remove("/run/read-only");
    host
}

#[test]
fn installs_a_pair_with_every_name_after_any_fault() {
    FaultSearch::new(control_plane(), [reissue()])
        .slow()
        .when_done(assert_reissued)
        .run();
}

#[test]
fn keeps_the_old_pair_if_the_disk_is_full() {
    for words in ["cp apiserver.key", "cp apiserver.crt"] {
        let mut host = control_plane();
        host.fake(move |call, _, root| {
            call.matches(words).then(|| {
                root.write(call.args.last().unwrap(), "");
                Reply::error("No space left on device")
            })
        });
        host.attempt(&reissue()).assert_stopped("No space left");
        assert_unchanged(&host);
    }
}

#[test]
fn keeps_the_old_pair_if_the_configured_names_cannot_be_read() {
    let mut host = control_plane();
    host.reply("jsonpath certSANs", Reply::error("out of memory"));
    host.attempt(&reissue())
        .assert_stopped("cannot read certSANs");
    assert_unchanged(&host);
}

#[test]
fn completes_a_half_installed_pair_without_an_api_server() {
    let mut host = half_installed_host();
    host.execute(&reissue().in_new_run()).assert_done();
    assert_reissued(&host);
}

#[test]
fn does_not_mix_a_staged_certificate_with_a_key_that_the_operator_restored() {
    let mut host = half_installed_host();
    host.root().write(KEY, OLD_NAMES);
    host.attempt(&reissue()).assert_done();
    assert_reissued(&host);
}
