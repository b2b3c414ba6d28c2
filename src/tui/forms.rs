//! The forms that the command registry defines.

use super::{
    actions::{Action, Target},
    context::Context,
    screens::{
        dialog::{Dialog, Outcome},
        menu::Menu,
        review::Review,
    },
};
use crate::{
    commands::{Field, FieldKind, Intent, InvalidField, Spec, State, Values, find, registry},
    model::{Diagnostic, Pool},
    status::format,
};

/// Returns the pool's entries of the action menu. A command has one for each section of its options.
pub fn for_pool(ctx: &Context, pool: &Pool) -> Vec<Action> {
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
                actions.push(action(ctx, label, spec, &fixed, |it| {
                    it.section == *section
                }));
            }
        }
    }
    actions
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
    let forms = registry().iter().map(|spec| {
        let names_new_pool = matches!(spec.path, "pool create" | "pool adopt");
        let initial = initial
            .iter()
            .filter(|it| !names_new_pool || it.0 != "pool");
        let initial: Vec<_> = initial.cloned().collect();
        let dialog = form(
            ctx,
            spec.path.to_owned(),
            spec,
            &[],
            spec.fields(),
            &initial,
        );
        Action::dialog(dialog)
    });
    Action::new(
        "All commands",
        Menu::new("All commands".into(), forms.collect()),
    )
}

fn action(
    ctx: &Context,
    label: String,
    spec: &'static Spec,
    fixed: &[(&str, String)],
    is_shown: impl Fn(&Field) -> bool,
) -> Action {
    let mut fields = spec.fields();
    fields.retain(|it| is_shown(it) && fixed.iter().all(|(id, _)| it.id != *id));
    if fields.is_empty()
        && let Ok(Intent::Run(request)) = resolve(ctx, spec, &fixed_values(fixed))
    {
        return Action::new(label, Review::new(request));
    }
    Action::dialog(form(ctx, label, spec, fixed, fields, &[]))
}

fn form(
    ctx: &Context,
    title: String,
    spec: &'static Spec,
    fixed: &[(&str, String)],
    fields: Vec<Field>,
    initial: &[(&str, String)],
) -> Dialog {
    let value_of =
        |values: &[(&str, String)], id: &str| Some(values.iter().find(|it| it.0 == id)?.1.clone());
    let pool = value_of(fixed, "pool").and_then(|it| ctx.status.snapshot.fleet.pools.get(&*it));
    let current = spec
        .current
        .zip(pool)
        .map(|(describe, pool)| format!("\nNow: {}.", describe(pool)));
    let text = format!("{}.{}", spec.summary(), current.unwrap_or_default());
    let (fixed, shown, next_title) = (fixed_values(fixed), fields.clone(), title.clone());
    let mut dialog = Dialog::new(title, &text, move |ctx, texts| {
        let intent = read(fixed.clone(), &shown, texts).and_then(|it| resolve(ctx, spec, &it));
        Ok(match intent {
            Err(InvalidField { id, error }) => Outcome::Invalid(
                shown.iter().position(|it| Some(&it.id) == id.as_ref()),
                error,
            ),
            Ok(Intent::Run(request)) => Outcome::Review(Box::new(request)),
            Ok(Intent::Command(kind)) => {
                match crate::commands::preview(&ctx.status.snapshot, &kind, ctx.now)? {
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
        let placeholder = match field.kind {
            FieldKind::Flag => "no".to_owned(),
            _ if field.required && field.choices.is_empty() => "required".to_owned(),
            _ => field.default.unwrap_or_else(|| field.choices.join(", ")),
        };
        let hint = if field.kind == FieldKind::Flag {
            " (yes or no)"
        } else {
            ""
        };
        dialog = dialog
            .field(&label(&field.id), &placeholder)
            .help(format!("{}{hint}", field.help))
            .value(value_of(initial, &field.id).unwrap_or_default());
    }
    dialog
}

fn fixed_values(fixed: &[(&str, String)]) -> Values {
    let words = |text: &str| text.split_whitespace().map(str::to_owned).collect();
    fixed
        .iter()
        .map(|(id, text)| ((*id).to_owned(), words(text)))
        .collect()
}

/// Adds the text of each filled field to `values`.
fn read(mut values: Values, fields: &[Field], texts: &[&str]) -> Result<Values, InvalidField> {
    for (field, &text) in fields.iter().zip(texts) {
        let words = match (field.kind, text) {
            (_, "") | (FieldKind::Flag, "n" | "no") => continue,
            (FieldKind::Flag, "y" | "yes") => Vec::new(),
            (FieldKind::Flag, _) => {
                let error = Diagnostic::invalid_input("invalid answer", "type yes or no");
                let id = Some(field.id.clone());
                return Err(InvalidField { id, error });
            }
            // An empty field means "unchanged", so an empty value needs a spelling.
            (FieldKind::Value, "\"\"") => vec![String::new()],
            (FieldKind::Value, _) => vec![text.to_owned()],
            (FieldKind::List, _) => shlex::split(text).ok_or_else(|| InvalidField {
                id: Some(field.id.clone()),
                error: Diagnostic::invalid_input(
                    "unclosed quote",
                    "quote each value that has spaces",
                ),
            })?,
        };
        values.insert(field.id.clone(), words);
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
fn label(id: &str) -> String {
    let words = id.split('_').map(|word| match word {
        "cidr" | "cni" | "id" | "os" | "pdb" | "vip" | "vrrp" => word.to_uppercase(),
        "apis" => "APIs".to_owned(),
        _ => word.to_owned(),
    });
    let text = words.collect::<Vec<_>>().join(" ");
    let (first, rest) = text.split_at(1);
    first.to_uppercase() + rest
}
