//! `backup.sh`: an archive either restores the cluster, or does not replace the previous one.

use std::fs::{self, File};

use flate2::read::GzDecoder;
use pooldeck_model::ScriptVerb;

use crate::{
    fakes::System,
    harness::{Call, FaultSearch, Host, Reply, Root, Step},
};

const LATEST: &str = "/var/lib/pooldeck/backup/latest.tar.gz";
const PREVIOUS: &str = "previous backup";
const API_SERVER: &str = "/etc/kubernetes/manifests/kube-apiserver.yaml";
/// An empty database, followed by its SHA-256.
const SNAPSHOT: &[u8] = b"\xe3\xb0\xc4\x42\x98\xfc\x1c\x14\x9a\xfb\xf4\xc8\x99\x6f\xb9\x24\
    \x27\xae\x41\xe4\x64\x9b\x93\x4c\xa4\x95\x99\x1b\x78\x52\xb8\x55";

fn backup() -> Step {
    Step::new("backup")
        .with("ARCHIVED_POOL", "{}")
        .with("AT", "2026-01-01T00:00:00Z")
}

/// Returns a control plane whose API server has `flag` set to a file on the host.
fn host_with_flag(flag: &str) -> Host {
    let mut host = Host::control_plane();
    let mut runtime = host.system.runtime.clone();
    let root = host.root();
    runtime.start("etcd", root);
    let etcdctl = format!("/proc/{}/root/usr/local/bin/etcdctl", runtime.tasks["etcd"]);
    root.install_command(&etcdctl);
    root.install_command("/usr/bin/df");
    root.write(LATEST, PREVIOUS);
    root.write(
        "/var/lib/kubelet/config.yaml",
        "kind: KubeletConfiguration\n",
    );
    root.write("/srv/site/settings.yaml", "settings\n");
    let manifest = format!(
        "kind: Pod
spec:
  containers:
  - command:
    - --{flag}=/site/settings.yaml
    volumeMounts: [{{name: site, mountPath: /site}}]
  volumes: [{{name: site, hostPath: {{path: /srv/site}}}}]
"
    );
    root.write(API_SERVER, &manifest);
    root.install_command("/usr/bin/mktemp");
    host.system.runtime = runtime;
    host.system.cluster.add(serde_json::json!({
        "kind": "ConfigMap",
        "metadata": {"namespace": "kube-system", "name": "kubelet-config"},
        "data": {"kubelet": "kind: KubeletConfiguration\n"},
    }));
    host.reply("df --output=avail", Reply::lines(["Avail", "9000000000"]));
    host.reply("etcdctl --keys-only", Reply::lines(["kubeadm-config"]));
    host.fake(save_snapshot);
    host.fake(create_temporary);
    host
}

fn save_snapshot(call: &Call, _: &mut System, root: &Root) -> Option<Reply> {
    let path = call.option("save")?;
    root.remove(&format!("{path}.part"));
    fs::write(root.real_path(path), SNAPSHOT).unwrap();
    Some(Reply::ok())
}

/// Implements `mktemp` with predictable names, so that a search recognizes the calls that contain them.
fn create_temporary(call: &Call, _: &mut System, root: &Root) -> Option<Reply> {
    let template = call.args.last().filter(|_| call.program == "mktemp")?;
    let mut paths = (0..100).map(|number| template.replace("XXXXXX", &number.to_string()));
    let path = paths.find(|path| !root.exists(path))?;
    if call.has("-d") {
        root.create_dir(&path);
    } else {
        root.write(&path, "");
    }
    Some(Reply::lines([path]))
}

fn assert_complete(host: &Host) {
    let file = File::open(host.root().real_path(LATEST)).unwrap();
    let mut archive = tar::Archive::new(GzDecoder::new(file));
    let entries = archive.entries().unwrap().map(Result::unwrap);
    let paths: Vec<_> = entries
        .filter(|entry| entry.size() > 0)
        .map(|entry| entry.path().unwrap().into_owned())
        .collect();
    for name in ["etcd.db", "pki/ca.key", "site/settings.yaml", "SHA256SUMS"] {
        let is_included = paths.iter().any(|path| path.ends_with(name));
        assert!(is_included, "no {name} in {paths:?}");
    }
}

#[test]
fn keeps_a_complete_archive_after_any_fault() {
    FaultSearch::new(host_with_flag("encryption-provider-config"), [backup()])
        .slow()
        .always(|host| {
            if host.root().read(LATEST).unwrap() != PREVIOUS {
                assert_complete(host);
            }
        })
        .when_done(assert_complete)
        .run();
}

#[test]
fn keeps_the_previous_archive_if_etcd_is_empty() {
    let mut host = host_with_flag("audit-policy-file");
    host.reply("etcdctl --keys-only", Reply::ok());
    host.execute(&backup()).assert_stopped("no cluster data");
    assert_eq!(host.root().read(LATEST).unwrap(), PREVIOUS);
}

#[test]
fn does_not_silently_omit_the_files_of_an_unreadable_manifest() {
    let mut host = host_with_flag("audit-policy-file");
    host.reply("kubectl .spec.volumes", Reply::error("out of memory"));
    let scheduled = host.run(&backup().with("SCHEDULED", "1"), ScriptVerb::Fetch);
    assert_eq!(scheduled.code, 75, "{}", scheduled.text);

    let outcome = host.execute(&backup());
    outcome.assert_done();
    assert!(outcome.output.contains("may be missing from this backup"));
}

#[test]
fn fails_if_a_file_of_the_archive_cannot_be_written() {
    for name in ["pool.json", "taken-at", "kubelet.yaml", "files"] {
        let mut host = host_with_flag("audit-policy-file");
        // A link to a missing directory makes the write fail, as a full `/run` would.
        host.fake(move |call, _, root| {
            let directories = root.list("/run/pooldeck");
            let work = directories.iter().find(|dir| dir.starts_with("backup."))?;
            if call.matches("get configmap kubeadm-config") {
                root.link(&format!("/run/pooldeck/{work}/web/{name}"), "missing/file");
            }
            None
        });
        let output = host.run(&backup(), ScriptVerb::Fetch);
        assert_eq!(output.code, 1, "{name}");
        assert!(output.text.contains("cannot write the files"), "{name}");
    }
}
