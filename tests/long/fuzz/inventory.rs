//! Fuzzes the inventory parser.

use std::{collections::BTreeSet, fs, path::Path};

use pooldeck_model::{
    FileLocation, Fleet, FleetId, Server,
    inventory::{self, export},
};
use tempfile::TempDir;

thread_local! {
    static DIR: Option<TempDir> = TempDir::with_prefix("pooldeck-inventory-").ok();
}

/// Checks that valid input round-trips through export, and that every error has a position.
pub fn inventory(data: &[u8]) {
    DIR.with(|dir| {
        let dir = dir.as_ref().expect("create temporary directory");
        // Without an extension, the contents decide between INI and YAML.
        let file = dir.path().join("hosts");
        let text = str::from_utf8(data);
        match read(&file, data) {
            Ok(servers) => assert_round_trips(&file, servers),
            Err(errors) if text.is_ok() => assert_located(&errors, &file),
            Err(errors) => assert_eq!(errors.len(), 1, "no UTF-8: {errors:?}"),
        }
    });
}

type Servers = std::collections::BTreeMap<pooldeck_model::ServerName, Server>;

fn read(file: &Path, data: &[u8]) -> Result<Servers, Vec<inventory::InventoryError>> {
    fs::write(file, data).expect("write temporary file");
    let read = inventory::read(file)?;
    let without_location = |server: Server| Server {
        location: FileLocation::default(),
        ..server
    };
    let servers = read.servers.into_iter();
    Ok(servers
        .map(|(name, server)| (name, without_location(server)))
        .collect())
}

fn assert_round_trips(file: &Path, servers: Servers) {
    let mut fleet = Fleet::empty(FleetId("91c2".to_owned()));
    fleet.servers = servers;
    let printed = export::yaml(&fleet, &BTreeSet::new());
    match read(file, printed.as_bytes()) {
        Ok(servers) => assert_eq!(servers, fleet.servers, "\n{printed}"),
        Err(errors) => panic!("{}\n{printed}", errors[0]),
    }
}

fn assert_located(errors: &[inventory::InventoryError], file: &Path) {
    assert!(!errors.is_empty());
    for error in errors {
        assert_eq!(error.location.file, file, "{error}");
        assert!(
            error.ansible_output.is_some() || 0 < error.location.line && 0 < error.location.column,
            "{error}"
        );
        assert!(
            !error.message.is_empty() && !error.hint.is_empty(),
            "{error}"
        );
    }
}
