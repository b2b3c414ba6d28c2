//! The forms that the command registry defines.
//!
//! Each option of a command ([`Field`]) becomes an input of a dialog ([`field::Field`]). On
//! submission, the command's [`Spec`] parses the inputs and resolves them to an [`Intent`]: a run,
//! which opens the review of its plan, or a command that needs no plan.
//!
//! A *fixed* value, such as the selected pool, is sent without being shown. An *initial* value
//! prefills an input that the operator can edit.

use std::collections::BTreeMap;

use jiff::{Timestamp, tz::TimeZone};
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
    store::command::CommandKind,
};
use serde_json::{Value, json};

use crate::{
    actions::{Action, Activation, Group, Target},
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
    let name = &pool.name;
    let mut actions: Vec<Action> = Vec::new();

    for spec in registry() {
        let Some(verb) = spec.menu else {
            continue;
        };

        for fields in spec.fields().chunk_by(|a, b| a.section == b.section) {
            let section = fields[0].section.clone();
            let label = match &section {
                Some(section) => format!("{verb} {} of {name}", section.to_lowercase()),
                None => format!("{verb} {name}"),
            };
            // A section whose fields are not adjacent has several chunks.
            if actions.iter().any(|action| action.label == label) {
                continue;
            }

            let (group, shortcut) = placement(spec, section.as_deref());
            let fixed = [("pool", name.to_string())];
            let title = label.clone();
            let activation = Activation::Lazy(Box::new(move |ctx| {
                action(ctx, title, spec, &fixed, |field| field.section == section)
            }));
            actions.push(Action {
                label,
                shortcut,
                group: Some(group),
                activation,
            });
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
    let is_shown = |field: &Field| shown.is_empty() || shown.contains(&field.id.as_str());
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
    let spec = find(&command.command)?;
    let label = command.to_string();
    let (placeholders, given): (Values, Values) = spec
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
    let is_missing = |field: &Field| field.required || placeholders.contains_key(&field.id);

    if fields.iter().any(is_missing) {
        fields.retain(is_missing);
    } else {
        match resolve(ctx, spec, &given) {
            Ok(Intent::Run(request)) => return Some(Action::new(label, Review::new(request))),
            Ok(Intent::Command(kind)) => {
                return Some(Action::command(ctx, label, spec.summary(), kind));
            }
            // The arguments are valid, so a form for more of them would not help.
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
    let selection = selection_values(ctx, target);

    let menu = Menu::lazy("All commands", move |ctx| {
        let mut actions = Vec::new();
        for spec in registry() {
            let mut initial = selection.clone();
            if names_new_pool(spec) {
                initial.retain(|(id, _)| *id != "pool");
            }

            let title = spec.path.to_owned();
            let dialog = form(ctx, title, spec, Values::new(), &spec.fields(), &initial);
            actions.push(Action::dialog(dialog));
        }
        actions
    });
    Action::new("All commands", menu)
}

/// Returns the ID and the text of each field that the selection can prefill.
fn selection_values(ctx: &Context, target: &Target) -> Vec<(&'static str, String)> {
    let mut values = Vec::new();
    if let Some(pool) = target.pool(&ctx.status) {
        values.push(("pool", pool.to_string()));
    }

    match target {
        Target::Servers(servers) => {
            let names: Vec<_> = servers.iter().map(ToString::to_string).collect();
            values.push(("server", names.join(" ")));
            values.push(("servers", names.join(" ")));
        }
        Target::Run(id, _) => values.push(("run", id.to_string())),
        Target::Alert(id) => values.push(("alert", id.to_string())),
        _ => (),
    }
    values
}

/// Returns whether the command's `pool` argument names a pool that does not exist yet.
fn names_new_pool(spec: &Spec) -> bool {
    matches!(spec.path, "pool create" | "pool adopt")
}

/// Returns the action that opens the command's form, or the review if a run needs no input.
fn action(
    ctx: &Context,
    label: String,
    spec: &'static Spec,
    fixed: &[(&str, String)],
    is_shown: impl Fn(&Field) -> bool,
) -> Action {
    let mut fields = spec.fields();
    // The menu has its own entry for listing upgrades.
    fields.retain(|field| {
        field.id != "list" && is_shown(field) && fixed.iter().all(|(id, _)| field.id != *id)
    });

    if fields.is_empty()
        && let Ok(Intent::Run(request)) = resolve(ctx, spec, &fixed_values(fixed))
    {
        return Action::new(label, Review::new(request));
    }

    Action::dialog(form(ctx, label, spec, fixed_values(fixed), &fields, &[]))
}

/// Builds the dialog that asks for `fields`, prefilled from `initial`, and submits them with `fixed`.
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

    let text = match spec.current.zip(pool) {
        Some((describe, pool)) => format!("{}.\nNow: {}.", spec.summary(), describe(pool)),
        None => format!("{}.", spec.summary()),
    };
    let settings = match pool {
        Some(pool) if spec.path == "pool set" => current_settings(pool),
        _ => BTreeMap::new(),
    };

    let handler = FormHandler {
        spec,
        title: title.clone(),
        fixed,
        fields: fields.to_vec(),
        settings: settings.clone(),
    };
    let mut dialog = Dialog::new(title, &text, move |ctx, texts| handler.submit(ctx, texts));

    for field in fields {
        let options = options(ctx, spec, field, pool);
        let creates_key =
            field.id == backup_key::FIELD && pool.is_some_and(|pool| pool.backups.is_none());
        let placeholder = match settings.get(&field.id) {
            Some(current) => Some(current.as_str()),
            None if creates_key => Some("leave empty to create a key"),
            None => None,
        };

        let mut input = input(ctx, field, options, placeholder);
        if spec.path == "pool upgrade" && field.id == "version" && input.as_choice().is_none() {
            input.help += ". No newer one is known; \"Available upgrades\" in the menu checks.";
        }
        if let Some((_, value)) = initial.iter().find(|(id, _)| *id == field.id) {
            input = input.with_value(value);
        }
        dialog = dialog.field(input);
    }

    // Messages name options by their CLI flags or IDs, which the dialog replaces with its labels.
    let names = fields.iter().flat_map(|field| {
        let names = field.flag.iter().chain([&field.id]);
        names.map(|name| (name, label(&field.id)))
    });
    dialog.naming(FieldNames::new(names))
}

/// Turns the inputs of a completed form into a command.
struct FormHandler {
    spec: &'static Spec,
    title: String,
    fixed: Values,
    /// The fields that the dialog shows, in order.
    fields: Vec<Field>,
    /// The pool's settings when the form was built, by field ID. Empty except for `pool set`.
    settings: BTreeMap<String, String>,
}

impl FormHandler {
    /// Returns what submitting the form leads to. `texts` has one entry for each field.
    fn submit(&self, ctx: &Context, texts: &[&str]) -> Result<Outcome, Diagnostic> {
        let values = match self.values(texts) {
            Ok(values) => values,
            Err(invalid) => return Ok(self.reject(invalid)),
        };

        // A first backup schedule needs a key. Its dialog fills in the field and returns to this form.
        if self
            .fields
            .iter()
            .any(|field| field.id == backup_key::FIELD)
            && let Some(pool) = selected_pool(ctx, &values)
            && let Some(dialog) = backup_key::dialog_if_missing(pool, &values)
        {
            return Ok(Outcome::Confirm(Box::new(dialog)));
        }

        match resolve(ctx, self.spec, &values) {
            Ok(Intent::Run(request)) => Ok(Outcome::Review(Box::new(request))),
            Ok(Intent::Command(kind)) => self.apply_or_confirm(ctx, kind),
            Err(invalid) => Ok(self.reject(invalid)),
        }
    }

    /// Returns the fixed values, and those of the fields that were filled in or changed.
    fn values(&self, texts: &[&str]) -> Result<Values, InvalidField> {
        let mut values = self.fixed.clone();
        for (field, &text) in self.fields.iter().zip(texts) {
            // Sending an unchanged setting would overwrite a concurrent change to it.
            if self.settings.get(&field.id).is_some_and(|old| old == text) {
                continue;
            }

            let id = Some(field.id.clone());
            if let Some(words) = words(field, text).map_err(|error| InvalidField { id, error })? {
                values.insert(field.id.clone(), words);
            }
        }
        Ok(values)
    }

    /// Shows the error at its field, or below the form if that field is not shown.
    fn reject(&self, InvalidField { id, error }: InvalidField) -> Outcome {
        let index = id.and_then(|id| self.fields.iter().position(|field| field.id == id));
        Outcome::Invalid(index, error)
    }

    /// Submits the command, unless its preview has a warning or requires a confirmation.
    fn apply_or_confirm(&self, ctx: &Context, kind: CommandKind) -> Result<Outcome, Diagnostic> {
        let preview = pooldeck_state::commands::preview(&ctx.status.snapshot, &kind, ctx.now)?;
        if preview.confirm.is_none() && preview.warnings.is_empty() {
            return Ok(kind.into());
        }

        let title = match kind.describe() {
            Some(description) => format::sentence(&description),
            None => self.title.clone(),
        };
        let dialog = Dialog::command(ctx, title, "", kind);
        Ok(Outcome::Confirm(Box::new(dialog)))
    }
}

/// Returns the existing pool that the `pool` value names.
fn selected_pool<'a>(ctx: &'a Context, values: &Values) -> Option<&'a Pool> {
    let name = values.get("pool")?.first()?;
    ctx.status.snapshot.fleet.pools.get(name.as_str())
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

    // The keys of these JSON objects are the IDs of the command's fields.
    let backups = pool.backups.as_ref();
    let sections = [
        json!(AutomationUpdate::between(None, pool.automation)),
        json!(PatchingUpdate::to(&pool.patching)),
        json!({
            "env": pool.env,
            "usage_label": pool.usage_label,
            "selector": pool.scheduling.selector.to_string(),
            "control_plane_selector": pool.scheduling.control_plane_selector.to_string(),
            "backup_to": backups.map(|backups| backups.target.destination.to_string()),
            "backup_every": backups.map(|backups| Interval(backups.every)),
            "backup_keep": backups.map(|backups| backups.keep),
        }),
    ];

    let fields = sections.iter().filter_map(Value::as_object).flatten();
    let values = fields.map(|(id, value)| (id.clone(), text(value)));
    values.filter(|(_, text)| !text.is_empty()).collect()
}

/// Returns `names` in natural order, in which `s2` precedes `s10`.
fn sorted(names: impl Iterator<Item = impl ToString>) -> Vec<String> {
    let mut names: Vec<_> = names.map(|name| name.to_string()).collect();
    names.sort_by(|a, b| natural_cmp(a, b));
    names
}

/// Returns the known versions to which the pool's component `name` can be upgraded.
fn upgrade_versions(ctx: &Context, pool: Option<&Pool>, name: &str) -> Vec<String> {
    let Some(pool) = pool else {
        return Vec::new();
    };

    AvailableUpgrades::new(&ctx.status.snapshot, pool)
        .components
        .into_iter()
        .find(|component| component.name == name)
        .and_then(|component| component.available)
        .unwrap_or_default()
        .into_iter()
        .map(|upgrade| upgrade.version)
        .collect()
}

/// Returns the values that a field offers, or none if it takes text. `pool` is the form's subject.
fn options(ctx: &Context, spec: &Spec, field: &Field, pool: Option<&Pool>) -> Vec<String> {
    let snapshot = &ctx.status.snapshot;
    let spares = ctx.status.spares().map(|row| &row.name);

    // An arm for one command must precede the arm for the same field of any command.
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
        ("server move", "servers") if let Some(pool) = pool => {
            sorted(pool.with_role(Role::Worker).map(|(name, _)| name))
        }
        ("vm delete", "server") => sorted(snapshot.vms.keys()),
        ("token revoke", "token") => sorted(snapshot.tokens.keys()),
        ("pool upgrade", "version") => upgrade_versions(ctx, pool, "Kubernetes"),
        ("pool upgrade", "containerd") => upgrade_versions(ctx, pool, "containerd"),
        (_, "add" | "with")
        | ("pool create" | "server prewarm", "servers" | "control_plane_servers") => sorted(spares),
        (_, "server" | "servers" | "remove") => match pool {
            Some(pool) => sorted(pool.members.keys()),
            None => sorted(snapshot.fleet.servers.keys()),
        },
        (_, "control_plane_servers") => match pool {
            Some(pool) => sorted(pool.members.keys().chain(spares)),
            None => Vec::new(),
        },
        ("pool adopt", "from") => sorted(snapshot.fleet.servers.keys()),
        (_, "control_planes") => sorted(CONTROL_PLANES.iter()),
        (_, "addon" | "addons") => sorted(snapshot.fleet.addons.all().map(|addon| &addon.name)),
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
    let label = label(&field.id);
    let default = current.or(field.default.as_deref());

    let input = match field.kind {
        FieldKind::Flag => field::Field::choice(&label, "", Choice::one(["no", "yes"])),
        _ if options.is_empty() => {
            let placeholder = if field.required { "required" } else { "" };
            field::Field::text(&label, default.unwrap_or(placeholder))
        }
        FieldKind::List => {
            let placeholder = if field.required {
                "required"
            } else {
                "not set"
            };
            field::Field::choice(&label, placeholder, Choice::many(options))
        }
        FieldKind::Value => {
            let placeholder = if field.required {
                "not chosen"
            } else {
                "not set"
            };
            let not_set = default.is_none().then(String::new);
            let choice = Choice::one(not_set.into_iter().chain(options));
            field::Field::choice(&label, placeholder, choice)
                .with_value(default.unwrap_or_default())
        }
    };

    let field = field.clone();
    let now = ctx.now;
    let zone = ctx.settings.zone.clone();
    input
        .with_help(&field.help)
        .required(field.required)
        .checked(move |text| validate(&field, text, now, &zone))
}

/// Checks the text of one field, independently of the others.
fn validate(field: &Field, text: &str, now: Timestamp, zone: &TimeZone) -> Result<(), Diagnostic> {
    // The command's parser does not check times, because it does not know the time zone.
    if matches!(field.id.as_str(), "until" | "keep_until") && !text.is_empty() {
        if field.required {
            parse_expiry(text, now, zone)?;
        } else {
            parse_moment(text, now, zone)?;
        }
    }

    for word in words(field, text)?.unwrap_or_default() {
        field.check(&word)?;
    }
    Ok(())
}

/// Splits each fixed text into words. An empty text gives no words, which sets a flag.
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

/// Parses `values` as the command's arguments, and resolves them against the current status.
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
