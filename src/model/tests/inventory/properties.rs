//! Property tests: parsing never panics, and exported inventories round-trip.

use std::{collections::BTreeMap, fs, net::IpAddr};

use pooldeck_model::{
    Bytes, ExpectedHardware, FileLocation, Fleet, FleetId, Repos, Server, ServerName, SshAccess,
    auth::credentials::{Credentials, PasswordSource},
    host::power::Bmc,
    inventory::{self, export},
};
use proptest::{collection, option, prelude::*};

fn label() -> impl Strategy<Value = String> {
    "[a-z]([a-z0-9-]{0,8}[a-z0-9])?".prop_filter("a boolean to YAML 1.1", |name| {
        !matches!(
            name.as_str(),
            "y" | "n" | "yes" | "no" | "on" | "off" | "true" | "false"
        )
    })
}

fn value() -> impl Strategy<Value = String> {
    "[A-Za-z0-9]([A-Za-z0-9_.-]{0,12}[A-Za-z0-9])?"
}

/// A valid ssh argument made of YAML special characters.
fn ssh_argument() -> impl Strategy<Value = String> {
    "[a-z0-9~#:'\"!&*?|>%@`\\\\äß][a-z0-9~#:'\"!&*?|>%@`\\\\,\\[\\]-]{0,8}"
}

fn repos() -> impl Strategy<Value = Repos> {
    (
        option::of((1_u8..9, 0_u8..99)),
        option::of("[a-z0-9.:]{1,12}"),
        any::<bool>(),
    )
        .prop_map(|(version, images, mirror)| Repos {
            version: version.map(|(minor, patch)| format!("v1.{minor}.{patch}")),
            packages: mirror.then(|| "http://mirror.example/apt".to_owned()),
            packages_key: mirror.then(|| "https://mirror.example/key".to_owned()),
            images,
            packages_key_fingerprint: mirror.then(|| "0".repeat(40)),
            allow_unsigned_packages: !mirror,
            insecure_registry: mirror,
            ..Repos::default()
        })
}

prop_compose! {
    fn server()(
        user in option::of(ssh_argument()),
        key_file in option::of(ssh_argument()),
        port in option::of(1_u16..),
        flags in any::<(bool, bool)>(),
        zone in option::of(value()),
        labels in collection::btree_map(label(), value(), 0..3),
        cores in option::of(1_u32..4096),
        memory in option::of(1_u64..1 << 45),
        repos in repos(),
        bmc in option::of("[a-z]{1,8}"),
    ) -> Server {
        Server {
            name: "x".parse().unwrap(),
            inventory_name: None,
            access: SshAccess { host: String::new(), port, user, key_file: key_file.map(|it| format!("/{it}").into()), sudo: flags.0, sudo_password: false, options: Vec::new(), host_key: None },
            enabled: flags.1,
            zone,
            labels,
taints: Vec::new(),
ignores_gpus: false,
            allowed_services: Vec::new(),
            expected: ExpectedHardware { gpus: None, cores, memory: memory.map(Bytes), disks: cores },
            keeps_sudo_password: false,
            node_address: None,
            bmc: bmc.map(|name| bmc_at(&name).into()),
            repos,
            location: FileLocation::default(),
        }
    }
}

/// A fleet with unique server names and addresses.
fn fleet() -> impl Strategy<Value = Fleet> {
    collection::btree_map(label(), server(), 0..12).prop_map(|servers| {
        let mut fleet = Fleet::empty(FleetId("91c2".to_owned()));
        for (n, (name, mut server)) in (1_u8..).zip(servers) {
            let name: ServerName = name.parse().unwrap();
            server.name = name.clone();
            server.access.host = format!("10.0.0.{n}");
            server.node_address = (n % 2 == 0).then(|| IpAddr::from([10, 1, 0, n]));
            fleet.servers.insert(name, server);
        }
        fleet
    })
}

fn read(text: &str) -> Result<inventory::Inventory, Vec<inventory::InventoryError>> {
    let file = tempfile::Builder::new().suffix(".yaml").tempfile().unwrap();
    fs::write(file.path(), text).unwrap();
    inventory::read(file.path())
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn export_round_trips(fleet in fleet()) {
        let text = export::yaml(&fleet, &fleet.servers.keys().take(1).cloned().collect());
        let read = read(&text).map_err(|errors| {
            TestCaseError::fail(format!("{}\n{text}", errors[0]))
        })?;
        let servers: BTreeMap<_, _> = read
            .servers
            .into_iter()
            .map(|(name, server)| (name, Server { location: FileLocation::default(), ..server }))
            .collect();
        prop_assert_eq!(servers, fleet.servers);
    }

    #[test]
    fn derived_node_names_are_valid_and_stable(host in ".{0,80}|[aZ0._-]{0,80}") {
        let name = ServerName::derive(&host);
        prop_assert!(name.as_str().len() <= 63 && name.as_str().parse::<ServerName>().is_ok());
        prop_assert_eq!(ServerName::derive(name.as_str()), name);
    }

    #[test]
    fn arbitrary_ini_values_do_not_panic(
        value in r#"(\{\{|\}\}|a|hostvars|\|d\(|-o|ProxyCommand=|[-\[\]().~'" é\\]){0,20}"#
    ) {
        drop(read(&format!("[all]\na\n[all:vars]\na={value}\nansible_ssh_args={value}")));
    }

    #[test]
    fn arbitrary_text_does_not_panic(text in ".{0,200}") {
        drop(read(&text));
    }

    #[test]
    fn arbitrary_yaml_tokens_do_not_panic(
        parts in collection::vec(
            prop::sample::select(vec![
                "all:", "hosts:", "vars:", "children:", "\n", "\n  ", "\n    ", " ", "s[1:3]", "s01:",
                "pooldeck_use: ", "true", "{", "}", "[", "]", "&a ", "*a", "<<: ", "!vault |", "\"", "'",
                "- ", "? ", ": ", ",", "---", "...", "#", "\t", "ansible_host: ", "{{", "\u{feff}", "~", "é",
                "pooldeck_kubernetes: ", "pooldeck_labels: ", "%YAML 1.1", "n[a:", "0",
            ]),
            0..60,
        )
    ) {
        drop(read(&parts.concat()));
    }
}

fn bmc_at(host: &str) -> Bmc {
    Bmc {
        address: format!("https://{host}.bmc.example"),
        credentials: Credentials {
            username: "operator".to_owned(),
            password: PasswordSource::Env("BMC_PASSWORD".to_owned()),
        },
        ca_file: None,
        insecure: false,
        cipher_suite: None,
        ignore_uuid: false,
    }
}
