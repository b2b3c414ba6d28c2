//! Tests the scripts with which `pool restore` restores etcd and the control plane from a backup.

use std::fs;

use serde_json::json;

use crate::{
    fakes::{ADDRESS, CONTROL_PLANES, NODE, STATIC_PODS, System, kubeadm},
    harness::{Call, FaultSearch, Host, Reply, Root, Step},
};

const RESTORE: &str = "/var/lib/pooldeck/restore";
const DATABASE: &str = "/var/lib/etcd/member/snap/db";
const LIVE_DATA: &str = "live data\n";
/// The snapshot, with its revision of 5000 raised to the base of run 7 or 8.
const RESTORED_DATA: [&str; 2] = ["snapshot +69999995000", "snapshot +79999995000"];
/// What [`DATABASE`] contained when the running etcd started.
const SERVED_DATA: &str = "/run/served";
const ENCRYPTION_CONFIG: &str = "/srv/keys/encryption.yaml";
const ETCD_IMAGE: &str = "registry.k8s.io/etcd:3.6.8-0";

/// An API server that the operator gave an `EncryptionConfiguration` by editing the manifest.
const ENCRYPTING_API_SERVER: &str = "kind: Pod
spec:
  containers:
  - command:
    - --encryption-provider-config=/keys/encryption.yaml
    volumeMounts: [{name: keys, mountPath: /keys}]
  volumes: [{name: keys, hostPath: {path: /srv/keys}}]
";

/// Returns a running control plane, and the step that loads a backup of it.
fn host_with_backup() -> (Host, Step) {
    host_with_configuration("apiServer: {extraArgs: [{name: v, value: '2'}]}")
}

/// Returns a control plane, and the step that loads a backup with these `settings` of kubeadm.
fn host_with_configuration(settings: &str) -> (Host, Step) {
    let mut host = Host::control_plane();
    host.system.etcd.members.truncate(1);
    host.system.runtime.images.insert(ETCD_IMAGE.to_owned());
    host.root().install_command("/usr/bin/df");
    host.reply("df --output=avail", Reply::lines(["Avail", "9000000000"]));
    host.reply("kubeadm config images list", Reply::lines([ETCD_IMAGE]));
    host.reply("kubeadm config images pull", Reply::ok());
    host.fake(run_etcd_image);
    host.fake(run_kubeadm_phase);
    host.fake(run_static_pods);
    host.root().write("/var/lib/kubelet/config.yaml", "");
    boot(&mut host);

    let key = host.root().real_path(ENCRYPTION_CONFIG);
    let configuration = format!("kind: ClusterConfiguration\n{settings}\n");
    for (name, text) in [
        ("etcd.db", "snapshot"),
        ("kubeadm.yaml", &configuration),
        ("kubelet.yaml", "kind: KubeletConfiguration\n"),
        ("manifests/kube-apiserver.yaml", ENCRYPTING_API_SERVER),
        (&format!("files{}", key.display()), "secret key\n"),
    ] {
        host.root().write(&format!("/tmp/web/{name}"), text);
    }
    let pack =
        "cd /tmp/web; cp -r /etc/kubernetes/pki .; sums=$(find . -type f -exec sha256sum {} +)
        say \"$sums\" >SHA256SUMS; cd ..; tar -czf backup web; rm -r web; sha256sum <backup";
    let sha256 = host.shell(&stop(), pack).text;
    let archive = fs::read(host.root().real_path("/tmp/backup")).unwrap();
    let step = Step::new("load-backup")
        .with("ARCHIVE_SHA256", &sha256[..64])
        .with("ARCHIVE_SIZE", &archive.len().to_string())
        .with("ETCD_MEMBERS", &format!("{NODE}=https://{ADDRESS}:2380"))
        .with("INIT", r#"{"kind":"InitConfiguration"}"#)
        .with("CLUSTER_PATCH", r#"{"kubernetesVersion":"v1.36.8"}"#)
        .with_upload(archive);
    (host, step)
}

/// Implements the containers that `load-backup.sh` runs.
fn run_etcd_image(call: &Call, system: &mut System, root: &Root) -> Option<Reply> {
    let name = "pooldeck-restore";
    if call.matches("tasks exec") {
        let is_running = system.runtime.tasks.contains_key(name);
        let fields = Reply::lines([r#""Revision" : 5000"#, r#""Count" : 3"#]);
        return Some(if is_running {
            fields
        } else {
            Reply::status(false)
        });
    }
    if call.program != "ctr" || !call.has("run") {
        return None;
    }
    if system.runtime.containers.contains_key(name) {
        return Some(Reply::error("ctr: container already exists"));
    }
    if call.has("--version") {
        return Some(Reply::exit(if call.has("--removed=1") { 2 } else { 0 }, ""));
    }
    if call.has("snapshot") {
        let directory = call.option("--data-dir")?.replace("/restore", RESTORE);
        let snapshot = root.read(&format!("{RESTORE}/etcd.db"))?;
        let bump = call.option("--bump-revision").unwrap_or("0");
        let data = format!("{snapshot} +{bump}");
        root.write(&format!("{directory}/member/snap/db"), &data);
    } else {
        system.runtime.start(name, root);
    }
    Some(Reply::ok())
}

/// Implements `kubeadm init phase`, which keeps existing certificates, and creates a CA if it finds none.
fn run_kubeadm_phase(call: &Call, _: &mut System, root: &Root) -> Option<Reply> {
    let ["init", "phase", phase, _] = call.operands(&["--config"])[..] else {
        return None;
    };
    let write = |name: &str, text: &str| {
        let path = format!("/etc/kubernetes/{name}");
        if !root.exists(&path) {
            root.write(&path, text);
        }
    };
    match phase {
        "certs" => {
            for name in ["ca.crt", "ca.key", "sa.key", "apiserver.crt"] {
                write(&format!("pki/{name}"), "new");
            }
        }
        "kubeconfig" => write("admin.conf", "server: https://web.pooldeck.internal:6443\n"),
        "etcd" => write("manifests/etcd.yaml", "- --data-dir=/var/lib/etcd\n"),
        "control-plane" => {
            for name in kubeadm::COMPONENTS {
                write(&format!("manifests/{name}.yaml"), "kind: Pod\n");
            }
        }
        _ => {}
    }
    Some(Reply::ok())
}

/// Starts the static pods with the kubelet, and closes their ports when they are killed.
fn run_static_pods(call: &Call, system: &mut System, root: &Root) -> Option<Reply> {
    // A running kubelet also starts a pod whose manifest has appeared since.
    let awaits_api = call.has("--raw=/readyz") && system.systemd.is_active("kubelet");
    if call.matches("systemctl start kubelet") || awaits_api {
        for name in STATIC_PODS {
            let has_manifest = root.exists(&format!("/etc/kubernetes/manifests/{name}.yaml"));
            if has_manifest && !system.runtime.tasks.contains_key(name) {
                system.runtime.start(name, root);
                set_serving(name, true, system, root);
            }
        }
        root.write("/var/lib/kubelet/pki/kubelet-client-current.pem", "");
    } else if call.matches("ctr tasks kill") {
        set_serving(call.args.last()?, false, system, root);
    }
    let is_up = system.etcd.has_quorum() && system.listening.contains(&format!("{ADDRESS}:6443"));
    (call.has("--server=https://127.0.0.1:6443") && !is_up)
        .then(|| Reply::error("connection refused"))
}

fn set_serving(name: &str, is_serving: bool, system: &mut System, root: &Root) {
    let api = format!("{ADDRESS}:6443");
    match (name, is_serving) {
        ("etcd", true) => {
            let data = root.read(DATABASE).unwrap_or_else(|| "empty".to_owned());
            root.write(DATABASE, &data);
            root.write(SERVED_DATA, &data);
        }
        ("etcd", false) => root.remove(SERVED_DATA),
        ("kube-apiserver", true) => drop(system.listening.insert(api)),
        ("kube-apiserver", false) => drop(system.listening.remove(&api)),
        _ => {}
    }
    system.etcd.set_running(ADDRESS, root.exists(SERVED_DATA));
}

/// Starts the kubelet, as systemd does after a power failure.
fn boot(host: &mut Host) {
    host.shell(&stop(), "systemctl start kubelet");
}

fn stop() -> Step {
    Step::new("stop-control-plane")
}

fn start() -> Step {
    Step::new("restore-control-plane").with("API", "web.pooldeck.internal:6443")
}

fn has_old_data(host: &Host) -> bool {
    let directories = host.root().list("/var/lib/etcd").into_iter();
    let copies = directories.map(|name| format!("/var/lib/etcd/{name}/member/snap/db"));
    let mut paths = copies.chain([DATABASE.to_owned()]);
    paths.any(|path| host.root().read(&path).as_deref() == Some(LIVE_DATA))
}

fn assert_loaded(host: &Host) {
    let read = |name| host.root().read(&format!("{RESTORE}/{name}")).unwrap();
    let data = read("etcd/member/snap/db");
    assert!(RESTORED_DATA.contains(&data.as_str()), "{data}");
    let cluster = read("cluster.yaml");
    for setting in ["name: v\n", "v1.36.8", ENCRYPTION_CONFIG] {
        assert!(cluster.contains(setting), "no `{setting}` in:\n{cluster}");
    }
}

fn assert_restored(host: &Host) {
    let read = |path| host.root().read(path).unwrap();
    assert!(RESTORED_DATA.contains(&read(SERVED_DATA).as_str()));
    assert_eq!(read("/etc/kubernetes/pki/ca.key"), "ca.key\n");
    assert_eq!(read("/etc/kubernetes/pki/sa.key"), "sa.key\n");
    assert_eq!(read("/etc/kubernetes/pki/apiserver.crt"), "new");
    assert_eq!(read(ENCRYPTION_CONFIG), "secret key\n");
}

#[test]
fn loads_a_backup_without_changing_the_pool_after_any_fault() {
    let (host, load) = host_with_backup();
    FaultSearch::new(host, [load])
        .slow()
        .always(|host| {
            assert_eq!(host.root().read(DATABASE).unwrap(), LIVE_DATA);
            assert!(host.system.etcd.has_quorum());
        })
        .when_done(assert_loaded)
        .run();
}

#[test]
fn removes_only_the_flags_that_a_newer_etcd_rejects() {
    let flags = "[{name: removed, value: '1'}, {name: log-level, value: info}]";
    let (mut host, load) =
        host_with_configuration(&format!("etcd: {{local: {{extraArgs: {flags}}}}}"));

    host.execute(&load).assert_done();

    let configuration = host.root().read(&format!("{RESTORE}/init.yaml")).unwrap();
    assert!(configuration.contains("log-level"), "{configuration}");
    assert!(!configuration.contains("removed"), "{configuration}");
}

#[test]
fn loads_no_backup_whose_revision_is_unknown() {
    let (mut host, load) = host_with_backup();
    // The first call waits for etcd, and the second reads the revision.
    host.fake(|call, _, root| {
        let earlier = (call.has("exec")).then(|| root.read("/run/calls").unwrap_or_default())?;
        root.write("/run/calls", &format!("{earlier}."));
        (earlier.len() == 1).then(|| Reply::error("context deadline exceeded"))
    });
    let outcome = host.attempt(&load);
    outcome.assert_stopped("cannot read from the restored etcd");
}

#[test]
fn loads_no_backup_whose_encryption_key_cannot_be_located() {
    let (mut host, load) = host_with_backup();
    host.reply("kubectl .spec.volumes", Reply::error("out of memory"));
    let outcome = host.attempt(&load);
    outcome.assert_stopped("cannot find the EncryptionConfiguration");
}

#[test]
fn loads_no_backup_of_another_cluster() {
    let (mut host, load) = host_with_backup();
    host.root().write("/etc/kubernetes/pki/ca.crt", "other\n");
    host.execute(&load).assert_stopped("of another cluster");
}

#[test]
fn waits_until_no_lost_control_plane_answers() {
    let lost = CONTROL_PLANES[2].1;
    let step = Step::new("confirm-stopped").with("ADDRESSES", &format!("192.0.2.99 {lost}"));
    let mut host = Host::control_plane();
    host.system.listening.clear();
    host.execute(&step).assert_stopped(&format!("{lost}:2379"));

    host.system.etcd.set_running(lost, false);
    host.execute(&step).assert_done();

    host.system.listening.insert(format!("{lost}:6443"));
    host.execute(&step).assert_stopped(&format!("{lost}:6443"));
}

#[test]
fn keeps_the_old_data_and_serves_the_backup_after_any_fault() {
    let (host, load) = host_with_backup();
    FaultSearch::new(host, [load, stop(), start()])
        .slow()
        .without_faults_in(1)
        .always(|host| {
            assert!(has_old_data(host));
            let served = host.root().read(SERVED_DATA);
            assert_ne!(served.as_deref(), Some("empty"));
            assert!(served.is_none() || served == host.root().read(DATABASE));
        })
        .before_repeat(boot)
        .when_done(assert_restored)
        .run();
}

#[test]
fn replaces_a_file_that_a_full_disk_truncated() {
    let (mut host, load) = host_with_backup();
    host.execute(&load).assert_done();
    host.execute(&stop()).assert_done();
    host.root().write("/run/disk-full", "");
    host.fake(|call, _, root| {
        (call.program == "install" && root.exists("/run/disk-full")).then(|| {
            root.write(call.args.last().unwrap(), "sec");
            Reply::error("No space left on device")
        })
    });
    host.execute(&start()).assert_stopped("No space left");

    host.root().remove("/run/disk-full");
    host.execute(&start()).assert_done();
    assert_restored(&host);
}

#[test]
fn does_not_restore_over_existing_data() {
    let mut host = Host::control_plane();
    host.root().write(&format!("{RESTORE}/loaded"), "7\n");
    host.execute(&start()).assert_stopped("already exists");
    assert_eq!(host.root().read(DATABASE).unwrap(), LIVE_DATA);
}

#[test]
fn removes_the_old_data_only_after_a_verified_restore() {
    let mut host = Host::control_plane();
    let old = "/var/lib/etcd/before-restore-6/member/snap/db";
    host.root().write(old, LIVE_DATA);
    host.root().write(DATABASE, RESTORED_DATA[0]);
    host.root().write(&format!("{RESTORE}/loaded"), "7\n");
    let finish = Step::new("finish-restore");
    host.execute(&finish).assert_done();
    assert!(has_old_data(&host) && !host.root().exists(RESTORE));

    host.execute(&finish.with("RESTORED", "1")).assert_done();
    assert!(!has_old_data(&host) && host.root().exists(DATABASE));
}

/// Implements `reconcile-cluster-nodes.gotmpl`.
fn list_nodes(call: &Call, system: &mut System, _: &Root) -> Option<Reply> {
    let objects = system.cluster.objects.iter();
    let nodes = objects.filter(|object| object["kind"] == "Node");
    let lines = nodes.map(|node| {
        let metadata = &node["metadata"];
        let label = metadata["labels"].get("node-role.kubernetes.io/control-plane");
        let role = label.map_or("worker", |_| "control-plane");
        let run = metadata["annotations"]["pooldeck/cordoned"].as_str();
        let name = metadata["name"].as_str().unwrap();
        format!("{name} {role} {}", run.unwrap_or_default())
    });
    (call.matches("get nodes go-template")).then(|| Reply::lines(lines))
}

#[test]
fn reconciles_the_nodes_after_any_fault() {
    let mut host = Host::control_plane();
    host.fake(list_nodes);
    let configuration = "kubernetesVersion: v1.37.3\n";
    (host.root()).write(&format!("{RESTORE}/cluster.yaml"), configuration);
    host.system.cluster.add(json!({
        "kind": "Node",
        "metadata": {"name": "s04", "annotations": {"pooldeck/cordoned": "2"}},
        "spec": {"unschedulable": true},
    }));
    let step = Step::new("reconcile-cluster")
        .with("NODES", "s01 s02 s04")
        .with("CONTROL_PLANES", "s01 s02")
        .with("CORDONS", "s02=5");
    FaultSearch::new(host, [step])
        .when_done(|host| {
            let is_cordoned = ["s01", "s02", "s03", "s04"].map(|name| {
                let node = host.system.cluster.get("Node", name)?;
                Some(node["spec"]["unschedulable"] == true)
            });
            assert_eq!(is_cordoned, [Some(false), Some(true), None, Some(false)]);
            let stored = kubeadm::configuration(&host.system).unwrap();
            assert_eq!(stored["kubernetesVersion"], "v1.37.3");
        })
        .run();
}

#[test]
fn running_scheduler_blocks_a_restore_unless_containerd_is_down() {
    let mut host = Host::new();
    host.system.listening.insert(format!("{ADDRESS}:10259"));
    host.reply("ctr ls", Reply::error("ctr: context deadline exceeded"));
    assert_eq!(host.shell(&stop(), "is_stopped").code, 1);

    host.system.systemd.active.remove("containerd");
    assert_eq!(host.shell(&stop(), "is_stopped").code, 0);
}
