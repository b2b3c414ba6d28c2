//! The forms that the command registry defines.
//!
//! Each option of a command ([`Field`]) becomes an input of a dialog ([`field::Field`]). On
//! submission, the command's [`Spec`] parses the inputs and resolves them to an [`Intent`]: a run,
//! which opens the review of its plan, or a command that needs no plan.
//!
//! The [`catalog`] says which fields a form shows first, and [`wording`] what they are called.
//!
//! A *fixed* value, such as the selected pool, is sent without being shown. An *initial* value
//! prefills an input that the operator can edit.

pub mod catalog;
pub mod wording;

use std::collections::BTreeMap;

use jiff::{Timestamp, tz::TimeZone};
use pooldeck_commands::{
    Field, FieldKind, Intent, InvalidField, Spec, State, Values, preview, registry,
};
use pooldeck_model::{
    BackupSettings, Diagnostic, ErrorKind, Pool, Role, SuggestedCommand,
    fleet::note::{parse_expiry, parse_moment},
    name::natural_cmp,
    pool::{patching::PatchingUpdate, pool_update::AutomationUpdate},
    units::Interval,
};
use pooldeck_planner::plan::procedures::control_planes::CONTROL_PLANES;
use pooldeck_state::store::command::CommandKind;
use pooldeck_status::{format, upgrades::AvailableUpgrades};
use serde_json::{Value, json};

use self::catalog::{FORMS, Form};
use crate::{
    actions::{Action, Activation, Group, Target},
    backup_key,
    context::Context,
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

/// Returns the pool's entries of the action menu.
pub fn for_pool(pool: &Pool) -> Vec<Action> {
    let mut actions = Vec::new();
    for form in FORMS.iter().filter(|form| form.is_in_menu) {
        let fixed = fixed_values(&[("pool", pool.name.to_string())]);
        let Some(builder) = FormBuilder::new(form, fixed) else {
            continue;
        };

        // The backup schedule is a setting, but users look for it beside the backups.
        let group = if builder
            .essential
            .iter()
            .any(|field| field.id == backup_key::FIELD)
        {
            Group::Backups
        } else {
            Group::of_command(form.path)
        };
        actions.push(Action {
            label: builder.title.clone(),
            shortcut: form.shortcut,
            group: Some(group),
            activation: Activation::Lazy(Box::new(move |ctx| builder.action(ctx))),
        });
    }
    actions
}

/// Returns the action that opens `form`. `fixed` holds the values that the selection determines.
pub fn action(ctx: &Context, form: &Form, fixed: &[(&str, String)]) -> Option<Action> {
    Some(FormBuilder::new(form, fixed_values(fixed))?.action(ctx))
}

/// Returns the action that opens [`dialog`].
pub fn named(ctx: &Context, title: String, path: &str, fixed: &[(&str, String)]) -> Option<Action> {
    dialog(ctx, title, path, fixed).map(Action::dialog)
}

/// Returns the general form of the command at `path` under another title, without the `fixed` fields.
pub fn dialog(
    ctx: &Context,
    title: String,
    path: &str,
    fixed: &[(&str, String)],
) -> Option<Dialog> {
    let builder = FormBuilder::new(Form::general(path)?, fixed_values(fixed))?;
    Some(FormBuilder { title, ..builder }.dialog(ctx, &[]))
}

/// Returns the action that opens the review of `command`. If the command lacks a value, it opens a form for that.
pub fn suggested(ctx: &Context, command: &SuggestedCommand) -> Option<Action> {
    let general = Form::general(&command.command)?;
    let spec = general.spec()?;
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

    let mut missing = spec.fields();
    missing.retain(|field| {
        placeholders.contains_key(&field.id) || (field.required && !given.contains_key(&field.id))
    });
    if let Some(first) = missing.first() {
        let mut builder = FormBuilder::new(Form::for_field(spec.path, &first.id)?, given)?;
        builder.ask_for(missing);
        return Some(Action::new(label, builder.dialog(ctx, &[])));
    }

    let builder = FormBuilder::new(general, given.clone())?;
    let dialog = match resolve(ctx, spec, &given) {
        Ok(Intent::Run(request)) => return Some(Action::new(label, Review::new(request))),
        Ok(Intent::Command(kind)) => {
            let text = builder.text + &describe_options(spec, &given);
            confirmation(ctx, builder.title, &text, kind)
        }
        // The arguments are valid, so a form for more of them would not help.
        Err(InvalidField { error, .. })
            if spec.parse(&given).is_ok() && error.kind != ErrorKind::InvalidInput =>
        {
            Dialog::refusal(builder.title, error)
        }
        // The command needs one of its optional fields.
        Err(_) => builder.dialog(ctx, &[]),
    };
    Some(Action::new(label, dialog))
}

/// Returns the dialog that confirms a command. `title` and `text` are used only if the command and its
/// preview do not say what will happen, which they do more exactly.
fn confirmation(ctx: &Context, title: String, text: &str, kind: CommandKind) -> Dialog {
    let title = match (&kind, kind.describe()) {
        (_, Some(description)) => format::sentence(&description),
        (CommandKind::CheckPackages(pool), None) => format!("Check the repositories of {pool}"),
        (_, None) => title,
    };

    let current = preview(&ctx.status.snapshot, &kind, ctx.now).unwrap_or_default();
    let text = if current.details.is_empty() { text } else { "" };
    Dialog::command(ctx, title, text, kind)
}

/// Lists the `values` that are not positional, such as `Min cores: 8`. A line break precedes each.
fn describe_options(spec: &Spec, values: &Values) -> String {
    let mut text = String::new();
    for field in spec.fields().iter().filter(|field| field.flag.is_some()) {
        let Some(words) = values.get(&field.id) else {
            continue;
        };
        let value = match field.kind {
            FieldKind::Flag => "yes".to_owned(),
            FieldKind::Value | FieldKind::List => words.join(", "),
        };
        text.extend(["\n", wording::label(spec.path, &field.id), ": ", &value]);
    }
    text
}

/// Returns a menu of every command with all of its options, prefilled from the selection.
pub fn all_commands(ctx: &Context, target: &Target) -> Action {
    let selection = selection_values(ctx, target);

    let menu = Menu::lazy("All commands", move |ctx| {
        let builders = registry()
            .iter()
            .filter_map(|spec| FormBuilder::new(Form::general(spec.path)?, Values::new()));

        let mut actions = Vec::new();
        for builder in builders {
            let spec = builder.spec;
            let mut initial = selection.clone();
            if spec.names_new_pool {
                initial.retain(|(id, _)| *id != "pool");
            }
            actions.push(Action::new(spec.path, builder.dialog(ctx, &initial)));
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

/// A [`Form`] for one subject, from which its dialog is built.
struct FormBuilder {
    spec: &'static Spec,
    title: String,
    text: String,
    /// The options that a suggested command has fixed, for display.
    chosen: String,
    fixed: Values,
    essential: Vec<Field>,
    more: Vec<Field>,
}

impl FormBuilder {
    /// Returns `None` if the form's command is not registered.
    fn new(form: &Form, fixed: Values) -> Option<Self> {
        let spec = form.spec()?;
        let (mut essential, mut more) = form.fields(spec);

        // A command's first positional argument is what it acts on.
        let positional = essential
            .iter()
            .chain(&more)
            .find(|field| field.flag.is_none());
        let subject = positional.and_then(|field| Some(fixed.get(&field.id)?.join(", ")));

        essential.retain(|field| !fixed.contains_key(&field.id));
        more.retain(|field| !fixed.contains_key(&field.id));
        Some(Self {
            spec,
            title: form.title(subject.as_deref()),
            text: form.text.to_owned(),
            chosen: String::new(),
            fixed,
            essential,
            more,
        })
    }

    /// Puts the fields that a suggested command lacks first.
    fn ask_for(&mut self, mut missing: Vec<Field>) {
        // Other fields could contradict the options that the suggestion has already chosen.
        let chosen = describe_options(self.spec, &self.fixed);
        let is_offered =
            |field: &Field| chosen.is_empty() && missing.iter().all(|other| other.id != field.id);
        self.essential.retain(is_offered);
        self.more.retain(is_offered);

        missing.append(&mut self.essential);
        self.essential = missing;
        self.chosen = chosen;
    }

    /// Returns the action that opens the dialog, or the review if a run needs no input.
    fn action(self, ctx: &Context) -> Action {
        if self.essential.is_empty()
            && self.more.is_empty()
            && let Ok(Intent::Run(request)) = resolve(ctx, self.spec, &self.fixed)
        {
            return Action::new(self.title, Review::new(request));
        }
        Action::dialog(self.dialog(ctx, &[]))
    }

    /// Builds the dialog, prefilled from `initial`.
    fn dialog(mut self, ctx: &Context, initial: &[(&str, String)]) -> Dialog {
        let spec = self.spec;
        let pool = selected_pool(ctx, &self.fixed);
        // For a command that takes no pool, the pool only limits the choices.
        if spec.fields().iter().all(|field| field.id != "pool") {
            self.fixed.remove("pool");
        }

        let mut text = self.text.clone() + &self.chosen;
        if let Some((describe, pool)) = spec.current.zip(pool) {
            text.extend(["\nNow: ", &describe(pool), "."]);
        }
        let settings = match pool {
            Some(pool) if spec.path == "pool set" => current_settings(pool),
            _ => BTreeMap::new(),
        };

        // A pool without a backup schedule has none to turn off.
        if pool.is_some_and(|pool| pool.settings.backups.is_none()) {
            self.more.retain(|field| field.id != "no_backups");
        }

        // A prefilled value is submitted, so it must not be hidden.
        let prefill = |field: &Field| initial.iter().find(|(id, _)| *id == field.id);
        let mut fields = self.essential;
        fields.extend(self.more.extract_if(.., |field| prefill(field).is_some()));
        let shown = fields.len();
        fields.extend(self.more);

        let handler = FormHandler {
            spec,
            title: self.title.clone(),
            text: self.text,
            fixed: self.fixed,
            fields: fields.clone(),
            settings: settings.clone(),
        };
        let mut dialog = Dialog::new(self.title, &text, move |ctx, texts| {
            handler.submit(ctx, texts)
        });

        for field in &fields {
            let current = settings
                .get(&field.id)
                .cloned()
                .or_else(|| backup_placeholder(pool?, field));
            let mut input = input(ctx, spec, field, pool, current.as_deref());
            if spec.path == "pool upgrade" && field.id == "version" && input.as_choice().is_none() {
                input.help += ". No newer one is known; \"Available upgrades\" in the menu checks.";
            }
            if let Some((_, value)) = prefill(field) {
                input = input.with_value(value);
            }
            dialog = dialog.field(input);
        }

        // Messages name options by their CLI flags or IDs, which the dialog replaces with its labels.
        let names = fields.iter().flat_map(|field| {
            let names = field.flag.iter().chain([&field.id]);
            names.map(|name| (name, wording::label(spec.path, &field.id)))
        });
        dialog.showing_first(shown).naming(FieldNames::new(names))
    }
}

/// Returns what an empty field of the backup schedule stands for, if it has no current value to show.
fn backup_placeholder(pool: &Pool, field: &Field) -> Option<String> {
    Some(match field.id.as_str() {
        backup_key::FIELD => match &pool.settings.backups {
            Some(backups) => backups.target.describe_keys(),
            None => "leave empty to create a key".to_owned(),
        },
        "backup_every" => format!("{:#}", BackupSettings::DEFAULT_INTERVAL),
        "backup_keep" => BackupSettings::DEFAULT_KEEP.to_string(),
        _ => return None,
    })
}

/// Turns the inputs of a completed form into a command.
struct FormHandler {
    spec: &'static Spec,
    title: String,
    text: String,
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
            Ok(Intent::Command(kind)) => self.apply_or_confirm(ctx, &values, kind),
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
    fn apply_or_confirm(
        &self,
        ctx: &Context,
        values: &Values,
        kind: CommandKind,
    ) -> Result<Outcome, Diagnostic> {
        let preview = preview(&ctx.status.snapshot, &kind, ctx.now)?;

        // A maintenance window is always previewed, because its time zone may have been assumed.
        if preview.confirm.is_none()
            && preview.warnings.is_empty()
            && !values.contains_key("window")
        {
            return Ok(kind.into());
        }

        let text = self.text.clone() + &describe_options(self.spec, values);
        let dialog = confirmation(ctx, self.title.clone(), &text, kind);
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
    let backups = pool.settings.backups.as_ref();
    let sections = [
        json!(AutomationUpdate::between(None, pool.settings.automation)),
        json!(PatchingUpdate::to(&pool.settings.patching)),
        json!({
            "env": pool.settings.env,
            "usage_label": pool.settings.usage_label,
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
        (path, "pool") if spec.names_new_pool || path == "pool restore" => Vec::new(),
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
/// initial choice among its [`options`]. Without either, the choices start with "not set".
fn input(
    ctx: &Context,
    spec: &Spec,
    field: &Field,
    pool: Option<&Pool>,
    current: Option<&str>,
) -> field::Field {
    let label = wording::label(spec.path, &field.id);
    let options = options(ctx, spec, field, pool);
    let default = current.or(field.default.as_deref());

    let input = match field.kind {
        FieldKind::Flag => field::Field::choice(label, "", Choice::one(["no", "yes"])),
        _ if options.is_empty() => {
            let placeholder = if field.required { "required" } else { "" };
            field::Field::text(label, default.unwrap_or(placeholder))
        }
        FieldKind::List => {
            let placeholder = if field.required {
                "required"
            } else {
                "not set"
            };
            field::Field::choice(label, placeholder, Choice::many(options))
        }
        FieldKind::Value => {
            let placeholder = if field.required {
                "not chosen"
            } else {
                "not set"
            };
            let not_set = default.is_none().then(String::new);
            let choice = Choice::one(not_set.into_iter().chain(options));
            field::Field::choice(label, placeholder, choice).with_value(default.unwrap_or_default())
        }
    };

    let field = field.clone();
    let now = ctx.now;
    let zone = ctx.settings.zone.clone();
    input
        .with_help(wording::help(spec.path, &field.id))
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
