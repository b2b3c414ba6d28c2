//! `pooldeck server add`.

use std::{
    fs::{self, Permissions},
    os::unix::fs::{PermissionsExt, symlink},
    path::PathBuf,
};

use pooldeck_model::{ErrorKind, inventory};
use serde_json::Value;
use tempfile::TempDir;

use super::{json::assert_matches_schema, support::run};

/// Runs `init` in a new directory. Returns that, and the path and contents of the inventory file.
fn initialized() -> (TempDir, PathBuf, String) {
    let dir = tempfile::tempdir().unwrap();
    run("init s01=ops@10.0.0.1", &[], dir.path());
    let file = dir.path().join("inventory/hosts.yaml");
    let text = fs::read_to_string(&file).unwrap();
    (dir, file, text)
}

#[test]
fn keeps_the_edits_of_the_operator() {
    const ENTRY: &str = "    \"s02\":\n      ansible_user: \"root\"\n      pooldeck_use: true\n";
    let (dir, file, text) = initialized();

    for (before, after) in [
        ("", ""),
        (
            "# rack 2\n\n    old: # spare\n      # pooldeck_use: true\n",
            "",
        ),
        ("", "\n  # shared\n  vars:\n    pooldeck_zone: a\n"),
        ("", "db:\n  hosts:\n    db1:\n"),
    ] {
        for newline in ["\n", "\r\n"] {
            let contents = |entry| format!("{text}{before}{entry}{after}").replace('\n', newline);
            fs::write(&file, contents("").trim_end()).unwrap();

            let output = run("server add root@s02", &[], dir.path());
            assert!(output.stderr.contains("server trust s02`"), "{output:?}");
            assert_eq!(
                fs::read_to_string(&file).unwrap().trim_end(),
                contents(ENTRY).trim_end()
            );
        }
    }
}

#[test]
fn keeps_the_mode_and_a_symbolic_link() {
    let (dir, file, _) = initialized();
    let target = dir.path().join("linked.yaml");
    fs::rename(&file, &target).unwrap();
    symlink(&target, &file).unwrap();
    fs::set_permissions(&target, Permissions::from_mode(0o640)).unwrap();

    let output = run("server add n[1:2] --disabled", &[], dir.path());
    assert_eq!(output.code, 0, "{output:?}");
    assert!(file.is_symlink());
    assert_eq!(
        target.metadata().unwrap().permissions().mode() & 0o777,
        0o640
    );
    let check = run("inventory check", &[], dir.path()).stdout;
    assert!(check.contains("3 servers (1 enabled)"), "{check}");
}

#[test]
fn json_says_whether_the_file_was_written() {
    let (dir, file, text) = initialized();
    for (flags, written) in [("--plan-only --read-only", false), ("", true)] {
        let output = run(
            &format!("server add S_2=h -o json {flags}"),
            &[],
            dir.path(),
        );
        let document: Value = serde_json::from_str(&output.stdout).unwrap();
        assert_matches_schema(&document, "ServerAddJson");
        assert_eq!(document["servers"][0], "s-2");
        assert_eq!(document["written"], written);
        assert_eq!(fs::read_to_string(&file).unwrap() != text, written);
    }
}

#[test]
fn writes_nothing_if_any_host_is_rejected() {
    let (dir, file, text) = initialized();
    let variables = dir.path().join("inventory/host_vars");
    fs::create_dir(&variables).unwrap();
    fs::write(variables.join("faulty.yaml"), "ansible_port: many").unwrap();

    for (line, reason) in [
        ("server add new s01=10.0.0.2", "name is already used"),
        ("server add S01", "name is already used"),
        (
            "server add 10.0.0.1:22 --disabled",
            "address is already used",
        ),
        ("server add a=h b=h", "address is already used"),
        ("server add new ops:secret@h", "invalid host in argument 2"),
        ("server add faulty", "ansible_port"),
        ("server add faulty --disabled", "ansible_port"),
        ("server add new --read-only", "--read-only"),
        ("init new", "`pooldeck server add HOST...`"),
    ] {
        let output = run(line, &[], dir.path());
        assert!(
            output.code != 0 && output.stderr.contains(reason),
            "{line}: {output:?}"
        );
        assert_eq!(fs::read_to_string(&file).unwrap(), text);
    }
}

#[test]
fn subnet_is_not_a_host() {
    let parse = |argument: &str| {
        pooldeck_model::inventory::NewHost::parse_all(&[argument.to_owned()], true)
    };
    assert!(parse("rack=10.0.1.0/24").is_err());
    assert_eq!(parse("10.0.1.[1:20]").unwrap().len(), 20);
}

#[test]
fn does_not_overwrite_a_concurrent_edit() {
    let (_dir, file, text) = initialized();
    let error = pooldeck_client::edit_inventory(&file, "outdated", "new").unwrap_err();
    assert_eq!(error.kind, ErrorKind::Conflict);
    assert_eq!(fs::read_to_string(&file).unwrap(), text);
}

#[test]
fn prints_lines_that_fit_any_other_inventory() {
    for (name, before, after) in [
        ("hosts", "[web]\n", "s01\n"),
        ("hosts.yaml", "all:\n  hosts:\n", "    s01:\n"),
        (
            "site.yml",
            "all:\n  children:\n    web:\n      hosts:\n",
            "        s01:\n",
        ),
        ("hosts.json", "{\"all\": {\"hosts\": {\n", "\"s01\": {}}}}"),
    ] {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join(name);
        let text = format!("{before}{after}");
        fs::write(&file, &text).unwrap();

        let output = run(
            "server add s02=ops@10.0.0.2:2222",
            &[("--inventory", name)],
            dir.path(),
        );
        assert!(output.stderr.contains("nothing was added"), "{output:?}");
        assert_eq!(fs::read_to_string(&file).unwrap(), text);

        fs::write(&file, format!("{before}{}{after}", output.stdout)).unwrap();
        let servers = inventory::read(&file).unwrap().servers;
        let added = &servers["s02"];
        assert!(
            servers.len() == 2 && added.enabled && added.access.sudo,
            "{name}"
        );
        assert_eq!(
            (added.access.host.as_str(), added.access.port),
            ("10.0.0.2", Some(2222))
        );
    }
}
