//! Writes the inventory fragment that enables servers. Files edited by the operator are never
//! modified.

use std::{collections::BTreeSet, path::Path};

use pooldeck_model::{
    Diagnostic, ErrorKind, ServerName,
    inventory::{
        Environment,
        enable::{EnableFile, generate},
    },
};
use pooldeck_state::store::atomic_write::{self, WriteOptions};

/// Atomically writes the fragment that the operator confirmed.
///
/// # Errors
/// If the inventory changed since the preview, or the file cannot be written.
pub fn write(
    path: &Path,
    env: &Environment,
    names: &BTreeSet<ServerName>,
    previewed: &EnableFile,
) -> Result<EnableFile, Diagnostic> {
    let fragment = generate(path, env, names)?;
    if fragment != *previewed {
        let message = "the inventory changed since the preview: nothing was written";
        return Err(Diagnostic::new(ErrorKind::Conflict, message).with_hint("preview it again"));
    }

    let options = WriteOptions {
        // The captain may run as another user, and the file holds no secrets.
        mode: 0o644,
        group: None,
        overwrite: fragment.previous.is_some(),
        sync: true,
    };
    atomic_write::write(&fragment.file, fragment.text.as_bytes(), options).map_err(|error| {
        let message = format!("failed to write `{}`", fragment.file.display());
        Diagnostic::new(ErrorKind::Io, message)
            .with_cause(error)
            .with_hint("`pooldeck inventory enable NAME` prints the lines to add manually")
    })?;
    Ok(fragment)
}

#[cfg(test)]
mod tests {
    use std::{fs, path::PathBuf};

    use pooldeck_model::inventory;

    use super::*;

    const HOSTS: &str =
        "all:\n  hosts:\n    s01: { ansible_host: 10.0.0.1 }\n    s02:\n    \"7\":\n";

    fn inventory_dir() -> (tempfile::TempDir, PathBuf) {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("hosts.yaml"), HOSTS).unwrap();
        let path = dir.path().to_owned();
        (dir, path)
    }

    fn names(all: &[&str]) -> BTreeSet<ServerName> {
        all.iter().map(|name| name.parse().unwrap()).collect()
    }

    fn enable(path: &Path, all: &[&str]) -> Result<EnableFile, Diagnostic> {
        let fragment = generate(path, &Environment::default(), &names(all))?;
        write(path, &Environment::default(), &names(all), &fragment)
    }

    fn enabled(path: &Path) -> Vec<String> {
        let read = inventory::read(path).unwrap();
        let enabled = read.servers.values().filter(|server| server.enabled);
        enabled.map(|server| server.name.to_string()).collect()
    }

    #[test]
    fn written_fragment_enables_servers() {
        let (_dir, path) = inventory_dir();
        enable(&path, &["s02", "7"]).unwrap();
        assert_eq!(enabled(&path), ["7", "s02"]);
        enable(&path, &["s01"]).unwrap();
        assert_eq!(
            enabled(&path),
            ["7", "s01", "s02"],
            "enabled servers stay enabled"
        );
        assert_eq!(fs::read_to_string(path.join("hosts.yaml")).unwrap(), HOSTS);
    }

    #[test]
    fn edited_fragment_is_not_overwritten() {
        let (_dir, path) = inventory_dir();
        let first = enable(&path, &["s01"]).unwrap().file;
        let edited = format!("{}# mine\n", fs::read_to_string(&first).unwrap());
        fs::write(&first, &edited).unwrap();
        let second = enable(&path, &["s02"]).unwrap();
        assert_eq!(fs::read_to_string(&first).unwrap(), edited);
        assert_eq!(second.edited_file.as_ref(), Some(&first));
        assert_ne!(second.file, first);
        assert_eq!(enabled(&path), ["s01", "s02"]);
    }

    #[test]
    fn stale_preview_is_rejected() {
        let (_dir, path) = inventory_dir();
        let fragment = generate(&path, &Environment::default(), &names(&["s01"])).unwrap();
        enable(&path, &["s02"]).unwrap();
        let reason =
            write(&path, &Environment::default(), &names(&["s01"]), &fragment).unwrap_err();
        assert!(reason.kind == ErrorKind::Conflict, "{reason}");
        assert_eq!(enabled(&path), ["s02"]);
    }

    #[test]
    fn explicitly_disabled_server_is_rejected() {
        let (_dir, path) = inventory_dir();
        let no = "all:\n  hosts:\n    s01: { pooldeck_use: false }\n    s02:\n";
        fs::write(path.join("hosts.yaml"), no).unwrap();
        let reason = generate(&path, &Environment::default(), &names(&["s01"]))
            .unwrap_err()
            .to_string();
        assert!(reason.contains("conflicting values"), "{reason}");
        fs::create_dir(path.join("host_vars")).unwrap();
        fs::write(path.join("host_vars/s02.yaml"), "pooldeck_use: false\n").unwrap();
        let reason = generate(&path, &Environment::default(), &names(&["s02"]))
            .unwrap_err()
            .to_string();
        assert!(reason.contains("disabled in host_vars"), "{reason}");
    }

    #[test]
    fn fragment_applies_only_to_its_single_file_inventory() {
        let (_dir, path) = inventory_dir();
        let [production, staging] = ["production", "staging"].map(|name| path.join(name));
        for file in [&production, &staging] {
            fs::write(file, "[web]\nWeb_01\nno\ns03\n").unwrap();
        }
        enable(&staging, &["no"]).unwrap();
        assert_eq!(enable(&staging, &["web-01"]).unwrap().edited_file, None);
        assert_eq!(enabled(&staging), ["no", "web-01"]);
        assert_eq!(inventory::read(&staging).unwrap().warnings, []);
        assert!(enabled(&production).is_empty());
    }
}
