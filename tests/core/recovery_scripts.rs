//! Runs the recovery scripts with `sh` against a temporary state directory.

use std::{fs, os::unix::fs::PermissionsExt, path::Path, process::Command};

use base64::{Engine, engine::general_purpose::STANDARD};
use pooldeck::{
    external::ssh::scripts,
    model::{FlannelRelease, RunId, Script, ScriptVerb},
    services::recovery::{ClusterDescription, HostHistory},
};

const FLEET: &str = "91c2aabbccddeeff";

/// Creates the state directory of a claimed server.
fn server() -> tempfile::TempDir {
    let dir = tempfile::tempdir().unwrap();
    let put = |name: &str, text: &str| fs::write(dir.path().join(name), text).unwrap();
    put(
        "claim",
        &format!("fleet={FLEET}\nepoch=7\npool=web\nserver=s02\n"),
    );
    put("epoch", &format!("{FLEET} 9\n"));
    put("copy.of", &format!("{FLEET} 412\n"));
    put(
        "applied",
        &format!(
            "3 1 apply {FLEET}\n12 fence apply {FLEET}\n12 7 apply {FLEET}\n4 2 undo {FLEET}\n"
        ),
    );
    dir
}

/// Returns a script's source, including a test-only script that checks cluster ownership.
fn file(name: &str) -> Option<&'static str> {
    match name {
        "ownership" => Some("check() { require_our_cluster; }"),
        _ => scripts::file(name),
    }
}

/// Returns the script's stdout and exit code.
fn run(dir: &Path, script: &Script) -> (String, i32) {
    let text = scripts::render(file, script).unwrap();
    let text = text
        .replace("/var/lib/pooldeck", &dir.display().to_string())
        .replace("/etc/kubernetes", &dir.display().to_string())
        .replace(
            "PATH=/usr/local/sbin",
            &format!("PATH={}:/usr/local/sbin", dir.display()),
        );
    // The text is longer than Linux allows for one argument.
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, text).unwrap();
    let output = Command::new("sh")
        .arg(file.path())
        .arg(script.verb.as_str())
        .output()
        .unwrap();
    let stdout = String::from_utf8(output.stdout).unwrap();
    (stdout, output.status.code().unwrap_or(-1))
}

fn files(dir: &Path) -> Vec<(String, Vec<u8>)> {
    let entries = fs::read_dir(dir).unwrap().map(|entry| entry.unwrap());
    let mut files: Vec<_> = entries
        .map(|entry| {
            (
                entry.file_name().into_string().unwrap(),
                fs::read(entry.path()).unwrap(),
            )
        })
        .collect();
    files.sort();
    files
}

#[test]
fn host_history_is_reported_without_changes() {
    let dir = server();
    let before = files(dir.path());
    let (output, code) = run(dir.path(), &Script::new("host-history", ScriptVerb::Check));
    assert_eq!(code, 0, "{output}");
    let history = HostHistory::parse(&output);
    assert_eq!(history.epoch, Some((FLEET.to_owned(), 9)));
    assert_eq!(history.backup, Some((FLEET.to_owned(), 412)));
    assert_eq!(history.last_run, 12);
    assert!(history.idle_secs.unwrap() < 60);
    let steps = history.applied.iter().map(|step| (step.run, step.step.0));
    let steps: Vec<(RunId, u32)> = steps.collect();
    assert_eq!(steps, [(RunId(3), 1), (RunId(12), 7), (RunId(4), 2)]);
    assert_eq!(files(dir.path()), before);

    let (output, code) = run(
        tempfile::tempdir().unwrap().path(),
        &Script::new("host-history", ScriptVerb::Check),
    );
    assert_eq!(
        (HostHistory::parse(&output), code),
        (HostHistory::default(), 0)
    );
}

#[test]
fn backup_download_is_paged_and_fenced() {
    let dir = server();
    let copy: Vec<u8> = (0..100_000_u32).map(|n| (n % 251) as u8).collect();
    fs::write(dir.path().join("copy.json"), &copy).unwrap();
    let page = |fleet: &str, epoch: u64, from: usize| {
        let script = Script::new("fetch-state", ScriptVerb::Fetch)
            .with("POOLDECK_FLEET", &fleet)
            .with("POOLDECK_EPOCH", &epoch)
            .with("POOLDECK_FROM", &from)
            .with("POOLDECK_COUNT", &60_000);
        run(dir.path(), &script)
    };
    let mut all = Vec::new();
    for _ in 0..2 {
        let (output, code) = page(FLEET, 9, all.len());
        assert_eq!(code, 0);
        let (header, text) = output.split_once('\n').unwrap();
        assert_eq!(header, format!("{FLEET} 412 100000"));
        all.extend(STANDARD.decode(text).unwrap());
    }
    assert_eq!(all, copy);
    assert_eq!(page("07d1aabbccddeeff", 9, 0).1, 78);
    assert_eq!(page(FLEET, 6, 0).1, 79);
}

#[test]
fn describe_pool_reports_cluster_or_fails() {
    let dir = server();
    fs::write(dir.path().join("admin.conf"), "x").unwrap();
    let kubectl = dir.path().join("kubectl");
    let api = "#!/bin/sh\ncase \"$*\" in\n\
        *'get namespace'*) printf 7f3a ;;\n\
        *'get configmap'*) printf 'apiServer:\n  certSANs:\n  - web.pooldeck.internal\ncontrolPlaneEndpoint: web.pooldeck.internal:6443\nkubernetesVersion: \"v1.37.3\"\nnetworking:\n  podSubnet: 10.100.0.0/16\n  serviceSubnet: 10.200.0.0/16\n' ;;\n\
        *'get daemonsets'*) echo cni flannel mirror/flannel:v0.28.4 mirror/plugin:1 ;;\n\
        *'get nodes'*) printf 'node s01 aa joined 10.0.0.11 control-plane 4 4028296Ki\n' ;;\n\
        esac\n";
    let serve = |text: &str| {
        fs::write(&kubectl, text).unwrap();
        fs::set_permissions(&kubectl, fs::Permissions::from_mode(0o755)).unwrap();
    };
    let script = Script::new("describe-pool", ScriptVerb::Fetch)
        .with("POOLDECK_POOL", &"web")
        .with("POOLDECK_FLEET", &FLEET)
        .with("POOLDECK_EPOCH", &9);
    serve(api);
    let (output, code) = run(dir.path(), &script);
    assert_eq!(code, 0, "{output}");
    let cluster = ClusterDescription::parse(&output, &"web".parse().unwrap()).unwrap();
    assert_eq!(
        (cluster.settings.version.as_str(), cluster.nodes.len()),
        ("v1.37.3", 1)
    );
    assert_eq!(cluster.settings.flannel, FlannelRelease::V0_28_4);
    serve("#!/bin/sh\nexit 1\n");
    assert_ne!(run(dir.path(), &script).1, 0);
}

#[test]
fn detects_control_plane_rejoined_to_foreign_cluster() {
    let dir = server();
    let put = |name: &str, text: &str| fs::write(dir.path().join(name), text).unwrap();
    put("made", "etcd\n");
    put(
        "ip",
        "#!/bin/sh\necho '2: eth0    inet 10.0.0.11/24 brd 10.0.0.255'\n",
    );
    let ip = dir.path().join("ip");
    fs::set_permissions(ip, fs::Permissions::from_mode(0o755)).unwrap();
    let script = Script::new("ownership", ScriptVerb::Check).with("POOLDECK_POOL", &"web");
    let check_endpoint = |host: &str| {
        put(
            "kubelet.conf",
            &format!("    server: https://{host}:6443\n"),
        );
        run(dir.path(), &script).1
    };
    assert_eq!(check_endpoint("web.pooldeck.internal"), 0);
    assert_eq!(check_endpoint("10.0.0.11"), 0, "an interrupted reset");
    assert_eq!(check_endpoint("10.0.0.1"), 1);
    assert_eq!(check_endpoint("10.0.0.99"), 1);
}
