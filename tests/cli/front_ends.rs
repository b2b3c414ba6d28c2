//! Every command is offered by the CLI, the API and the dashboard with the same options.

use std::collections::BTreeSet;

use jiff::tz::TimeZone;
use pooldeck::cli::Cli;
use pooldeck_commands::{Intent, Spec, State, Values, registry};
use pooldeck_fixtures::fleet;

use crate::driver::Driver;

const READS: &str = "only reads; the API and the dashboard have views instead";
const LOCAL: &str = "uses the files, SSH keys or terminal of the host that it runs on";
const SECRET: &str = "issues a secret, which must not pass through the store";

/// The CLI's commands that are not in the registry, with the reason.
#[rustfmt::skip]
const EXEMPT: [(&str, &[&str]); 3] = [
    (READS, &[
        "addon list", "addon show", "addon sources", "alert list", "completions", "diff", "doctor", "fleet show",
        "pool export", "pool list", "pool list-backups", "pool show", "pool usage", "run list", "run logs",
        "run manual", "run show", "schema", "server list", "server show", "status", "store status", "token list",
        "deadlines", "fleet capacity", "timeline", "top", "version", "vm list", "wall", "what-if",
    ]),
    (LOCAL, &[
        "addon add", "apply", "captain", "demo", "init", "inventory check", "inventory enable", "inventory export",
        "inventory import-host-keys", "man", "notify test", "pool logs", "recover", "server add", "server trust", "store forget",
        "store migrate", "store upgrade", "support-bundle", "server logs", "server ssh", "pool list-grants", "pool revoke-grant",
    ]),
    (SECRET, &["pool kubeconfig", "pool create-backup-key", "token create"]),
];

fn leaves(command: &clap::Command, path: &str) -> Vec<(String, clap::Command)> {
    if !command.has_subcommands() {
        return vec![(path.trim().to_owned(), command.clone())];
    }
    let children = command.get_subcommands();
    children
        .flat_map(|it| leaves(it, &format!("{path} {}", it.get_name())))
        .collect()
}

fn ids(spec: &Spec) -> BTreeSet<String> {
    spec.fields().into_iter().map(|it| it.id).collect()
}

#[test]
fn cli_has_only_registered_and_exempt_commands() {
    let (mut registered, mut others) = (0, BTreeSet::new());
    for (path, command) in leaves(&Cli::command(), "") {
        let Some(spec) = pooldeck_commands::find(&path) else {
            others.insert(path);
            continue;
        };
        // The API requires an admin for these before it resolves them.
        assert_eq!(spec.needs.manages_vms(), path.starts_with("vm "), "{path}");

        let shared: Vec<_> = spec.flags.iter().map(|flag| format!("{flag:?}")).collect();
        let is_shared = |id: &str| {
            let variant = id.replace('-', "");
            id == "output"
                || shared
                    .iter()
                    .any(|flag| flag.eq_ignore_ascii_case(&variant))
        };
        let own = command.get_arguments().map(|it| it.get_id().to_string());
        assert_eq!(
            own.filter(|it| !is_shared(it)).collect::<BTreeSet<_>>(),
            ids(spec),
            "{path}"
        );
        registered += 1;
    }
    assert_eq!(registered, registry().len());
    let exempt = EXEMPT.iter().flat_map(|it| it.1).map(|it| (*it).to_owned());
    assert_eq!(others, exempt.collect());
}

#[test]
fn api_offers_every_command_and_option() {
    let document = pooldeck::api::openapi();
    let variants = document["components"]["schemas"]["Command"]["oneOf"]
        .as_array()
        .unwrap();
    assert_eq!(variants.len(), registry().len());
    for (spec, variant) in registry().iter().zip(variants) {
        let mut properties = variant["properties"].as_object().unwrap().clone();
        assert_eq!(
            properties.remove("operation").unwrap()["const"],
            spec.operation()
        );
        assert_eq!(
            properties.keys().cloned().collect::<BTreeSet<_>>(),
            ids(spec)
        );
    }
}

#[test]
fn api_documents_its_limit_on_concurrent_requests() {
    let document = pooldeck::api::openapi();
    assert!(document["paths"]["/v1/pools"]["get"]["responses"]["429"].is_object());
}

/// Returns the lines of each paragraph of the open form: its text, its fields and their help.
fn paragraphs(ui: &mut Driver) -> Vec<Vec<String>> {
    let mut lines = Vec::new();
    for line in ui.text_at(80, 60).lines() {
        let cells: Vec<char> = line.chars().collect();
        if cells.get(4) == Some(&'│') && cells.get(75) == Some(&'│') {
            lines.push(String::from_iter(&cells[5..75]).trim().to_owned());
        }
    }
    let paragraphs = lines
        .split(String::is_empty)
        .filter(|lines| !lines.is_empty());
    paragraphs.map(<[String]>::to_vec).collect()
}

#[test]
fn dashboard_offers_every_command_and_option() {
    for (index, spec) in registry().iter().enumerate() {
        let mut ui = Driver::at("jj");
        ui.choose("All commands")
            .press(&"Down ".repeat(index))
            .shows(&format!("▶ {}", spec.path))
            .press("Enter");
        let count = spec.fields().len();
        if count == 0 {
            continue;
        }

        let rows = paragraphs(&mut ui).remove(1);
        assert!(rows.len() <= 7, "{} starts with {rows:?}", spec.path);
        if rows.len() < count {
            ui.press("Up Enter");
        }

        for _ in 0..count {
            let form = paragraphs(&mut ui);
            assert_eq!(form[1].len(), count, "{form:#?}");
            let has_short_help = form.get(2).is_some_and(|help| help.len() <= 2);
            assert!(has_short_help, "see forms/wording.rs: {form:#?}");
            ui.press("Tab");
        }
    }
}

#[test]
fn window_without_a_zone_is_stored_and_previewed_with_the_callers() {
    let snapshot = &fleet::world().snapshot;
    let now = fleet::now();
    let berlin = TimeZone::get("Europe/Berlin").unwrap();
    let unnamed = TimeZone::fixed(jiff::tz::offset(2));

    for (path, arguments) in [
        ("pool schedule", "web exam --min-cores 8 --during"),
        ("pool set", "web --window"),
    ] {
        let preview = |window: &str, zone: &TimeZone| {
            let spec = pooldeck_commands::find(path).unwrap();
            let words: Vec<_> = arguments
                .split(' ')
                .chain([window])
                .map(str::to_owned)
                .collect();
            let parsed = spec.parse(&spec.values(&words).unwrap()).unwrap();
            let Intent::Command(kind) = parsed
                .resolve(&State {
                    snapshot,
                    now,
                    zone,
                })
                .ok()?
            else {
                panic!("{path} starts a run");
            };
            Some(
                pooldeck_commands::preview(snapshot, &kind, now)
                    .unwrap()
                    .details
                    .concat(),
            )
        };

        let assumed = preview("Tue 14:00-16:00", &berlin).unwrap();
        assert!(
            assumed.contains("Tue 14:00-16:00 Europe/Berlin"),
            "{assumed}"
        );
        let named = preview("Tue 14:00-16:00 Asia/Tokyo", &berlin).unwrap();
        assert!(named.contains("Tue 14:00-16:00 Asia/Tokyo"), "{named}");
        assert_eq!(preview("Tue 14:00-16:00", &unnamed), None);
    }
}

#[test]
fn invalid_values_name_their_field_and_are_not_quoted() {
    for (path, values, field, message) in [
        (
            "pool upgrade",
            "version=1.37",
            Some("pool"),
            "`pool` is required",
        ),
        (
            "pool upgrade",
            "pool=web version=1 max_unavailable=canary",
            Some("max_unavailable"),
            "at least 1",
        ),
        (
            "pool backup",
            "pool=web recipients=AGE-SECRET-KEY-canary",
            Some("recipients"),
            "invalid value",
        ),
        ("pool resize", "pool=web", None, "no change requested"),
        (
            "pool resize",
            "pool=web cores=8 control_planes=3",
            Some("cores"),
            "cannot be used with",
        ),
        (
            "server power",
            "server=s01 action=canary",
            Some("action"),
            "expected on, off",
        ),
        ("fleet set", "", None, "no change requested"),
    ] {
        let pairs = values.split(' ').filter_map(|it| it.split_once('='));
        let values: Values = pairs
            .map(|(id, it)| (id.to_owned(), vec![it.to_owned()]))
            .collect();
        let invalid = pooldeck_commands::find(path)
            .unwrap()
            .parse(&values)
            .unwrap_err();
        let text = invalid.error.to_string();
        assert!(text.contains(message) && !text.contains("canary"), "{text}");
        assert_eq!(invalid.id.as_deref(), field, "{text}");
    }
}
