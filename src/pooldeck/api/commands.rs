//! The request bodies that the command registry defines, and `POST /v1/commands`.

use std::borrow::Cow;

use jiff::{Timestamp, tz::TimeZone};
use pooldeck_model::{Diagnostic, RunId, ServerName, auth::token::TokenRole};
use pooldeck_state::{
    commands::{self, FieldKind, Intent, Preview, Spec, State, Values, registry},
    store::command::CommandResult,
};
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

use super::{
    error::{ApiError, ApiResult},
    service::Call,
};

/// A command's name in `operation`, and its options.
#[derive(Deserialize)]
pub struct CommandBody {
    operation: String,
    #[serde(flatten)]
    fields: Map<String, Value>,
}

impl CommandBody {
    /// Parses the options and resolves them against the fleet.
    pub fn resolve(self, call: &Call) -> ApiResult<Intent> {
        let invalid = |message| Diagnostic::invalid_input(message, "see /openapi.json");
        let spec = registry()
            .iter()
            .find(|it| it.operation() == self.operation);
        let spec = spec.ok_or_else(|| invalid("unknown `operation`".to_owned()))?;
        let (known, mut values) = (spec.fields(), Values::new());
        for (id, value) in self.fields {
            let text = |value: &Value| match value {
                Value::String(text) => Some(text.clone()),
                Value::Number(number) if !number.is_f64() => Some(number.to_string()),
                _ => None,
            };
            let kind = known.iter().find(|it| it.id == id).map(|it| it.kind);
            let words = match (kind, &value) {
                (None, _) => {
                    return Err(invalid(format!("unknown field `{}`", id.escape_debug())).into());
                }
                (Some(FieldKind::Flag), Value::Bool(false)) => continue,
                (Some(FieldKind::Flag), Value::Bool(true)) => Some(Vec::new()),
                (Some(FieldKind::List), Value::Array(items)) if items.is_empty() => continue,
                (Some(FieldKind::List), Value::Array(items)) => items.iter().map(text).collect(),
                (Some(FieldKind::Value), _) => text(&value).map(|it| vec![it]),
                _ => None,
            };
            let words = words.ok_or_else(|| invalid(format!("`{id}` has the wrong type")))?;
            values.insert(id, words);
        }
        // Errors from resolving describe the objects, so hidden ones must not get that far. Server
        // names are normalized as their argument's parser does.
        let visible = call.visible();
        if spec.path.starts_with("vm ") && !visible.is_global() {
            call.token.require_role(TokenRole::Admin, "manage VMs")?;
        }
        for (id, text) in values.iter().filter_map(|(id, it)| Some((id, it.first()?))) {
            let is_hidden = match id.as_str() {
                "server" => !visible.server(ServerName::derive(text).as_str()),
                "run" => text.parse().is_ok_and(|it| !visible.run_id(RunId(it))),
                "alert" => text.parse().is_ok_and(|it| !visible.owns_alert(&it)),
                _ => false,
            };
            // A hidden server must get the same error as one that does not exist.
            if is_hidden && id == "server" {
                return Err(Diagnostic::not_found(id, ServerName::derive(text)).into());
            }
            if is_hidden {
                return Err(ApiError::not_found(id, text));
            }
        }
        let is_known = |name: ServerName| {
            call.snapshot().fleet.servers.contains_key(&name) && visible.server(name.as_str())
        };
        let mut checked = (values.get("servers").into_iter().flatten())
            .filter(|_| matches!(spec.path, "server check" | "server move"));
        if let Some(name) = checked.find(|text| !is_known(ServerName::derive(text))) {
            return Err(ApiError::not_found("server", name));
        }
        let arguments = spec.parse(&values).map_err(|it| it.error)?;
        let state = State {
            snapshot: call.snapshot(),
            now: Timestamp::now(),
            zone: &TimeZone::UTC,
        };
        arguments.resolve(&state).map_err(ApiError::refused)
    }
}

impl JsonSchema for CommandBody {
    fn schema_name() -> Cow<'static, str> {
        "Command".into()
    }

    fn json_schema(_: &mut SchemaGenerator) -> Schema {
        json_schema!({"oneOf": registry().iter().map(schema).collect::<Vec<_>>()})
    }
}

fn schema(spec: &Spec) -> Value {
    let mut properties = json!({"operation": {"const": spec.operation()}});
    let mut required = vec!["operation".to_owned()];
    for field in spec.fields() {
        let value = if field.choices.is_empty() {
            json!({"type": ["string", "integer"]})
        } else {
            json!({"enum": field.choices})
        };
        let mut property = match field.kind {
            FieldKind::Flag => json!({"type": "boolean"}),
            FieldKind::Value => value,
            FieldKind::List => json!({"type": "array", "items": value}),
        };
        property["description"] = field.help.into();
        properties[&field.id] = property;
        required.extend(field.required.then_some(field.id));
    }
    json!({
        "title": spec.operation(),
        "description": spec.summary(),
        "type": "object",
        "properties": properties,
        "required": required,
        "additionalProperties": false,
    })
}

/// A command that starts no run.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct CommandRequest {
    command: CommandBody,
    /// The name in the preview's `confirm` field, if it has one.
    confirm: Option<String>,
    /// Return the preview without changing anything.
    #[serde(default)]
    plan_only: bool,
}

/// The preview of a command, and its result.
#[derive(Serialize, JsonSchema)]
pub struct CommandJson {
    #[serde(flatten)]
    preview: Preview,
    /// The name that the request must send as `confirm`, if any.
    confirm: Option<String>,
    /// What was done. `null` with `plan_only`.
    result: Option<String>,
    /// The runs that `fleet-shutdown` or `fleet-start` has started.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    runs: Vec<u64>,
}

/// Handles `POST /v1/commands`.
pub fn execute(call: &Call, body: CommandRequest) -> ApiResult<CommandJson> {
    let kind = match body.command.resolve(call)? {
        Intent::Command(kind) if !kind.leads_to_plan() => kind,
        _ => {
            let hint = "preview it with POST /v1/plans, and apply that plan";
            return Err(Diagnostic::invalid_input("this command starts a run", hint).into());
        }
    };
    call.authorize().command(&kind)?;
    let preview =
        commands::preview(call.snapshot(), &kind, Timestamp::now()).map_err(ApiError::refused)?;
    let mut runs = Vec::new();
    let result = if body.plan_only {
        None
    } else {
        let action = kind.describe().unwrap_or_default();
        Some(match call.submit(kind.typed(body.confirm))? {
            CommandResult::Done(message) => message,
            CommandResult::Runs { started, failures } => {
                runs.extend(started.iter().map(|id| id.0));
                let failures = failures.iter().map(Diagnostic::summary);
                std::iter::once(format!("accepted: {action}"))
                    .chain(failures)
                    .collect::<Vec<_>>()
                    .join("; ")
            }
            _ => format!("accepted: {action}"),
        })
    };
    Ok(CommandJson {
        confirm: preview.required_name().map(|(name, _)| name.to_owned()),
        preview,
        result,
        runs,
    })
}
