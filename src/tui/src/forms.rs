//! The forms that the command registry defines.

use std::collections::BTreeMap;

use pooldeck_model::{
    Diagnostic, ErrorKind, Pool, Role, SuggestedCommand,
    fleet::note::{parse_expiry, parse_moment},
    name::natural_cmp,
    pool::{patching::PatchingUpdate, pool_update::AutomationUpdate},
    units::Interval,
};
use pooldeck_planner::plan::procedures::control_planes::CONTROL_PLANES;
use pooldeck_state::{
    commands::{Field, FieldKind, Intent, InvalidField, Spec, State, Values, find, registry},
    status::{format, upgrades::AvailableUpgrades},
};
use serde_json::{Value, json};

use crate::{
    actions::{Action, Group, Target},
    backup_key,
    context::Context,
    keymap::Command,
    screens::{
        dialog::{Dialog, Outcome},
        menu::Menu,
        review::Review,
    },
    widgets::{
        choice::Choice,
        field::{self, FieldNames},
    },
};

/// Returns the pool's entries of the action menu. A command has one for each section of its options.
pub fn for_pool(pool: &Pool) -> Vec<Action> {
    let mut actions = Vec::new();
    for (spec, verb) in registry().iter().filter_map(|it| Some((it, it.menu?))) {
        let (fields, name) = (spec.fields(), &pool.name);
        for section in fields
            .chunk_by(|a, b| a.section == b.section)
            .map(|it| &it[0].section)
        {
            let label = match section {
                Some(section) => format!("{verb} {} of {name}", section.to_lowercase()),
                None => format!("{verb} {name}"),
            };
            if actions.iter().all(|it: &Action| it.label != label) {
                let fixed = [("pool", name.to_string())];
                let (group, shortcut) = placement(spec, section.as_deref());
                let (title, section) = (label.clone(), section.clone());
                let build = move |ctx: &Context| {
                    action(ctx, title, spec, &fixed, |field| field.section == section)
                };
                let action = Action::with(label, crate::actions::Activation::Lazy(Box::new(build)));
                actions.push(Action {
                    shortcut,
                    ..action.group(group)
                });
            }
        }
    }
    actions
}

/// Returns the menu group and the key of one section of a pool's command.
fn placement(spec: &Spec, section: Option<&str>) -> (Group, Option<Command>) {
    match (spec.path, section) {
        ("pool upgrade", _) => (Group::Software, Some(Command::Upgrade)),
        ("pool backup", _) => (Group::Backups, Some(Command::Backup)),
        ("pool restore", _) | ("pool set", Some("Backups")) => (Group::Backups, None),
        ("pool set", Some("Auto-heal")) => (Group::Settings, Some(Command::AutoHeal)),
        ("pool destroy", _) => (Group::Delete, None),
        ("pool shutdown" | "pool start", _) => (Group::Power, None),
        ("pool schedule", _) => (Group::Size, None),
        (path, _) if path.starts_with("pool set") => (Group::Settings, None),
        _ => (Group::Maintain, None),
    }
}

/// Returns the form of the command at `path` with the fields in `shown`, or with all if that is
/// empty. `fixed` holds the values that the selection determines.
pub fn named(
    ctx: &Context,
    label: String,
    path: &str,
    fixed: &[(&str, String)],
    shown: &[&str],
) -> Option<Action> {
    let is_shown = |it: &Field| shown.is_empty() || shown.contains(&it.id.as_str());
    Some(action(ctx, label, find(path)?, fixed, is_shown))
}

/// Returns the form of the command at `path` with every field that is not `fixed`.
pub fn dialog(
    ctx: &Context,
    title: String,
    path: &str,
    fixed: &[(&str, String)],
) -> Option<Dialog> {
    let spec = find(path)?;
    let mut fields = spec.fields();
    fields.retain(|field| fixed.iter().all(|(id, _)| field.id != *id));
    Some(form(ctx, title, spec, fixed_values(fixed), &fields, &[]))
}

/// Returns the action that opens the review of `command`. If the command lacks a value, it opens a form for that.
pub fn suggested(ctx: &Context, command: &SuggestedCommand) -> Option<Action> {
    let (spec, label) = (find(&command.command)?, command.to_string());
    let (open, given): (Values, Values) = spec
        .values(&command.arguments)
        .ok()?
        .into_iter()
        .partition(|(_, words)| {
            words
                .iter()
                .any(|word| SuggestedCommand::is_placeholder(word))
        });
    let mut fields = spec.fields();
    fields.retain(|field| field.id != "list" && !given.contains_key(&field.id));
    let is_missing = |field: &Field| field.required || open.contains_key(&field.id);
    if fields.iter().any(is_missing) {
        fields.retain(is_missing);
    } else {
        match resolve(ctx, spec, &given) {
            Ok(Intent::Run(request)) => return Some(Action::new(label, Review::new(request))),
            Ok(Intent::Command(kind)) => {
                return Some(Action::command(ctx, label, spec.summary(), kind));
            }
            Err(InvalidField { error, .. })
                if spec.parse(&given).is_ok() && error.kind != ErrorKind::InvalidInput =>
            {
                return Some(Action::dialog(Dialog::refusal(label, error)));
            }
            // The command needs one of its optional fields.
            Err(_) => (),
        }
    }
    Some(Action::dialog(form(ctx, label, spec, given, &fields, &[])))
}

/// Returns a menu of every command with all of its options, prefilled from the selection.
pub fn all_commands(ctx: &Context, target: &Target) -> Action {
    let pool = target.pool(&ctx.status).map(|it| ("pool", it.to_string()));
    let subject = match target {
        Target::Servers(names) => {
            let names = names
                .iter()
                .map(ToString::to_string)
                .collect::<Vec<_>>()
                .join(" ");
            vec![("server", names.clone()), ("servers", names)]
        }
        Target::Run(id, _) => vec![("run", id.to_string())],
        Target::Alert(id) => vec![("alert", id.to_string())],
        _ => Vec::new(),
    };
    let initial: Vec<_> = pool.into_iter().chain(subject).collect();
    let menu = Menu::lazy("All commands", move |ctx| {
        let forms = registry().iter().map(|spec| {
            let initial = initial
                .iter()
                .filter(|it| !names_new_pool(spec) || it.0 != "pool");
            let initial: Vec<_> = initial.cloned().collect();
            Action::dialog(form(
                ctx,
                spec.path.to_owned(),
                spec,
                Values::new(),
                &spec.fields(),
                &initial,
            ))
        });
        forms.collect()
    });
    Action::new("All commands", menu)
}

fn names_new_pool(spec: &Spec) -> bool {
    matches!(spec.path, "pool create" | "pool adopt")
}

fn action(
    ctx: &Context,
    label: String,
    spec: &'static Spec,
    fixed: &[(&str, String)],
    is_shown: impl Fn(&Field) -> bool,
) -> Action {
    let mut fields = spec.fields();
    // The menu has its own entry for listing upgrades.
    fields.retain(|it| it.id != "list" && is_shown(it) && fixed.iter().all(|(id, _)| it.id != *id));
    if fields.is_empty()
        && let Ok(Intent::Run(request)) = resolve(ctx, spec, &fixed_values(fixed))
    {
        return Action::new(label, Review::new(request));
    }
    Action::dialog(form(ctx, label, spec, fixed_values(fixed), &fields, &[]))
}

fn form(
    ctx: &Context,
    title: String,
    spec: &'static Spec,
    mut fixed: Values,
    fields: &[Field],
    initial: &[(&str, String)],
) -> Dialog {
    let pool = selected_pool(ctx, &fixed);
    // For a command that takes no pool, the pool only limits the choices.
    if spec.fields().iter().all(|field| field.id != "pool") {
        fixed.remove("pool");
    }
    let now = spec
        .current
        .zip(pool)
        .map(|(describe, pool)| format!("\nNow: {}.", describe(pool)));
    let text = format!("{}.{}", spec.summary(), now.unwrap_or_default());
    let (shown, next_title) = (fields.to_vec(), title.clone());
    let settings = pool.filter(|_| spec.path == "pool set");
    let settings = settings.map(current_settings).unwrap_or_default();
    let current = |field: &Field| settings.get(&field.id).cloned();
    let unchanged: Vec<_> = fields.iter().map(current).collect();
    let mut dialog = Dialog::new(title, &text, move |ctx, texts| {
        // Sending only the changes keeps a concurrent change of another setting.
        let texts = texts.iter().zip(&unchanged);
        let texts = texts.map(|(text, old)| {
            if old.as_deref() == Some(*text) {
                ""
            } else {
                *text
            }
        });
        let values = read(fixed.clone(), shown.iter().zip(texts));
        if let Ok(values) = &values
            && shown.iter().any(|field| field.id == backup_key::FIELD)
            && let Some(dialog) = selected_pool(ctx, values)
                .and_then(|pool| backup_key::dialog_if_missing(pool, values))
        {
            return Ok(Outcome::Confirm(Box::new(dialog)));
        }
        let intent = values.and_then(|values| resolve(ctx, spec, &values));
        Ok(match intent {
            Err(InvalidField { id, error }) => Outcome::Invalid(
                shown.iter().position(|it| Some(&it.id) == id.as_ref()),
                error,
            ),
            Ok(Intent::Run(request)) => Outcome::Review(Box::new(request)),
            Ok(Intent::Command(kind)) => {
                match pooldeck_state::commands::preview(&ctx.status.snapshot, &kind, ctx.now)? {
                    preview if preview.confirm.is_none() && preview.warnings.is_empty() => {
                        kind.into()
                    }
                    _ => Outcome::Confirm(Box::new(Dialog::command(
                        ctx,
                        kind.describe()
                            .map_or_else(|| next_title.clone(), |it| format::sentence(&it)),
                        "",
                        kind,
                    ))),
                }
            }
        })
    });
    for field in fields {
        let options = options(ctx, spec, field, pool);
        let creates_key =
            field.id == backup_key::FIELD && pool.is_some_and(|pool| pool.backups.is_none());
        let placeholder = current(field)
            .or_else(|| creates_key.then(|| "leave empty to create a key".to_owned()));
        let mut input = input(ctx, field, options, placeholder.as_deref());
        if (spec.path, field.id.as_str()) == ("pool upgrade", "version")
            && input.as_choice().is_none()
        {
            input.help += ". No newer one is known; \"Available upgrades\" in the menu checks.";
        }
        if let Some((_, value)) = initial.iter().find(|(id, _)| *id == field.id) {
            input = input.with_value(value);
        }
        dialog = dialog.field(input);
    }
    let names = fields.iter().flat_map(|field| {
        let names = field.flag.iter().chain([&field.id]);
        names.map(|name| (name, label(&field.id)))
    });
    dialog.naming(FieldNames::new(names))
}

fn selected_pool<'a>(ctx: &'a Context, values: &Values) -> Option<&'a Pool> {
    ctx.status
        .snapshot
        .fleet
        .pools
        .get(values.get("pool")?.first()?.as_str())
}

/// Returns the pool's value for each field of `pool set` that has one, by field ID.
fn current_settings(pool: &Pool) -> BTreeMap<String, String> {
    fn text(value: &Value) -> String {
        match value {
            Value::Null => String::new(),
            Value::String(text) => text.clone(),
            Value::Array(values) => values.iter().map(text).collect::<Vec<_>>().join(", "),
            other => other.to_string(),
        }
    }
    let backups = pool.backups.as_ref();
    let sections = [
        json!(AutomationUpdate::between(None, pool.automation)),
        json!(PatchingUpdate::to(&pool.patching)),
        json!({
            "env": pool.env,
            "usage_label": pool.usage_label,
            "selector": pool.scheduling.selector.to_string(),
            "control_plane_selector": pool.scheduling.control_plane_selector.to_string(),
            "backup_to": backups.map(|it| it.target.destination.to_string()),
            "backup_every": backups.map(|it| Interval(it.every)),
            "backup_keep": backups.map(|it| it.keep),
        }),
    ];
    let fields = sections.iter().filter_map(Value::as_object).flatten();
    let values = fields.map(|(id, value)| (id.clone(), text(value)));
    values.filter(|(_, text)| !text.is_empty()).collect()
}

/// Returns the values that a field offers, or none if it takes text. `pool` is the form's subject.
fn options(ctx: &Context, spec: &Spec, field: &Field, pool: Option<&Pool>) -> Vec<String> {
    fn sorted(names: impl Iterator<Item = impl ToString>) -> Vec<String> {
        let mut names: Vec<_> = names.map(|it| it.to_string()).collect();
        names.sort_by(|a, b| natural_cmp(a, b));
        names
    }
    let (status, snapshot) = (&ctx.status, &ctx.status.snapshot);
    let versions = |component: &str| {
        let all = pool.map(|it| AvailableUpgrades::new(snapshot, it).components);
        let found = all.into_iter().flatten().find(|it| it.name == component);
        let available = found.and_then(|it| it.available).unwrap_or_default();
        available.into_iter().map(|it| it.version).collect()
    };
    match (spec.path, field.id.as_str()) {
        // A restore can recreate a pool that the store does not have.
        (path, "pool") if names_new_pool(spec) || path == "pool restore" => Vec::new(),
        (_, "pool") => sorted(snapshot.fleet.pools.keys()),
        ("server move", "to") => sorted(
            snapshot
                .fleet
                .pools
                .keys()
                .filter(|name| pool.is_none_or(|source| source.name != **name)),
        ),
        ("server move", "servers") if pool.is_some() => sorted(
            pool.into_iter()
                .flat_map(|pool| pool.with_role(Role::Worker))
                .map(|(name, _)| name),
        ),
        ("vm delete", "server") => sorted(snapshot.vms.keys()),
        ("token revoke", "token") => sorted(snapshot.tokens.keys()),
        ("pool upgrade", "version") => versions("Kubernetes"),
        ("pool upgrade", "containerd") => versions("containerd"),
        (_, "add" | "with")
        | ("pool create" | "server prewarm", "servers" | "control_plane_servers") => {
            sorted(status.spares().map(|it| &it.name))
        }
        (_, "server" | "servers" | "remove") => match pool {
            Some(pool) => sorted(pool.members.keys()),
            None => sorted(snapshot.fleet.servers.keys()),
        },
        (_, "control_plane_servers") => {
            let members = pool.into_iter().flat_map(|it| it.members.keys());
            let spares = status
                .spares()
                .map(|it| &it.name)
                .filter(|_| pool.is_some());
            sorted(members.chain(spares))
        }
        ("pool adopt", "from") => sorted(snapshot.fleet.servers.keys()),
        (_, "control_planes") => sorted(CONTROL_PLANES.iter()),
        (_, "addon" | "addons") => sorted(snapshot.fleet.addons.all().map(|it| &it.name)),
        _ => field.choices.clone(),
    }
}

/// Returns the form's field for an option of a command.
///
/// The `current` value, or else the option's default, is the placeholder of a text field and the
/// initial choice among `options`. Without either, the choices start with "not set".
fn input(
    ctx: &Context,
    field: &Field,
    options: Vec<String>,
    current: Option<&str>,
) -> field::Field {
    let (label, default) = (label(&field.id), current.or(field.default.as_deref()));
    let empty = |optional| if field.required { "required" } else { optional };
    let input = match field.kind {
        FieldKind::Flag => field::Field::choice(&label, "", Choice::one(["no", "yes"])),
        _ if options.is_empty() => field::Field::text(&label, default.unwrap_or(empty(""))),
        FieldKind::List => field::Field::choice(&label, empty("not set"), Choice::many(options)),
        FieldKind::Value => {
            let none = default.is_none().then(String::new);
            let choice = Choice::one(none.into_iter().chain(options));
            field::Field::choice(
                &label,
                if field.required {
                    "not chosen"
                } else {
                    "not set"
                },
                choice,
            )
            .with_value(default.unwrap_or_default())
        }
    };
    let input = input.with_help(&field.help).required(field.required);
    let (field, now, zone) = (field.clone(), ctx.now, ctx.settings.zone.clone());
    input.checked(move |text| {
        if matches!(field.id.as_str(), "until" | "keep_until") && !text.is_empty() {
            // The command reads a time only when it knows the time zone, after parsing.
            if field.required {
                parse_expiry(text, now, &zone)?;
            } else {
                parse_moment(text, now, &zone)?;
            }
        }
        words(&field, text)?
            .into_iter()
            .flatten()
            .try_for_each(|it| field.check(&it))
    })
}

fn fixed_values(fixed: &[(&str, String)]) -> Values {
    let words = |text: &str| text.split_whitespace().map(str::to_owned).collect();
    fixed
        .iter()
        .map(|(id, text)| ((*id).to_owned(), words(text)))
        .collect()
}

/// Converts the text of a field to its values. Returns `None` if the field is not set.
fn words(field: &Field, text: &str) -> Result<Option<Vec<String>>, Diagnostic> {
    Ok(match (field.kind, text) {
        (_, "") | (FieldKind::Flag, "no") => None,
        (FieldKind::Flag, _) => Some(Vec::new()),
        // An empty field means "unchanged", so an empty value needs a spelling.
        (FieldKind::Value, "\"\"") => Some(vec![String::new()]),
        (FieldKind::Value, _) => Some(vec![text.to_owned()]),
        (FieldKind::List, _) => Some(shlex::split(text).ok_or_else(|| {
            Diagnostic::invalid_input("unclosed quote", "quote each value that has spaces")
        })?),
    })
}

/// Adds the text of each filled field to `values`.
fn read<'a>(
    mut values: Values,
    texts: impl Iterator<Item = (&'a Field, &'a str)>,
) -> Result<Values, InvalidField> {
    for (field, text) in texts {
        let id = Some(field.id.clone());
        let words = words(field, text).map_err(|error| InvalidField { id, error })?;
        values.extend(words.map(|it| (field.id.clone(), it)));
    }
    Ok(values)
}

fn resolve(ctx: &Context, spec: &Spec, values: &Values) -> Result<Intent, InvalidField> {
    let state = State {
        snapshot: &ctx.status.snapshot,
        now: ctx.now,
        zone: &ctx.settings.zone,
    };
    let resolved = spec.parse(values)?.resolve(&state);
    resolved.map_err(|error| InvalidField { id: None, error })
}

/// Converts `max_unavailable` to `Max unavailable`, and `pod_cidr` to `Pod CIDR`.
pub fn label(id: &str) -> String {
    if id == "auto_heal" || id == "auto_patch" {
        return format::sentence(&id.replace('_', "-"));
    }
    let words = id.split('_').map(|word| match word {
        "cidr" | "cni" | "id" | "os" | "pdb" | "url" | "vip" | "vrrp" => word.to_uppercase(),
        "apis" => "APIs".to_owned(),
        _ => word.to_owned(),
    });
    let text = words.collect::<Vec<_>>().join(" ");
    let (first, rest) = text.split_at(1);
    first.to_uppercase() + rest
}
