//! The request bodies that the command registry defines, and `POST /v1/commands`.

use std::borrow::Cow;

use jiff::{Timestamp, tz::TimeZone};
use pooldeck_commands::{FieldKind, Intent, Preview, Spec, State, Values, registry};
use pooldeck_model::{Diagnostic, auth::token::TokenRole};
use pooldeck_state::store::command::CommandResult;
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
    /// Parses the options as the CLI would, and resolves them against the fleet.
    pub fn resolve(self, call: &Call) -> ApiResult<Intent> {
        let spec = registry()
            .iter()
            .find(|spec| spec.operation() == self.operation)
            .ok_or_else(|| invalid_command("unknown `operation`"))?;
        let values = argument_values(spec, self.fields)?;

        let (arguments, names) = spec
            .parse_with_names(&values)
            .map_err(|invalid| invalid.error)?;

        // Errors from resolving describe the objects, so hidden ones must not get that far. A new VM
        // is resolved against Proxmox, even if the command names nothing.
        if spec.needs.manages_vms() && !call.visible().is_global() {
            call.token.require_role(TokenRole::Admin, "manage VMs")?;
        }
        call.authorize().names(&names)?;

        let state = State {
            snapshot: call.snapshot(),
            now: Timestamp::now(),
            zone: &TimeZone::UTC,
        };
        arguments.resolve(&state).map_err(ApiError::refused)
    }
}

/// Converts JSON fields to the text that they would have on the command line.
fn argument_values(spec: &Spec, fields: Map<String, Value>) -> ApiResult<Values> {
    let declared = spec.fields();
    let mut values = Values::new();
    for (id, value) in fields {
        let Some(field) = declared.iter().find(|field| field.id == id) else {
            let message = format!("unknown field `{}`", id.escape_debug());
            return Err(invalid_command(&message));
        };

        // An entry without words is a flag that is set. `false` and `[]` count as not given.
        let words = match (field.kind, &value) {
            (FieldKind::Flag, Value::Bool(false)) => continue,
            (FieldKind::Flag, Value::Bool(true)) => Some(Vec::new()),
            (FieldKind::List, Value::Array(items)) if items.is_empty() => continue,
            (FieldKind::List, Value::Array(items)) => items.iter().map(argument_text).collect(),
            (FieldKind::Value, _) => argument_text(&value).map(|word| vec![word]),
            _ => None,
        };
        let Some(words) = words else {
            return Err(invalid_command(&format!("`{id}` has the wrong type")));
        };
        values.insert(id, words);
    }
    Ok(values)
}

/// Returns the text of a string or an integer, and `None` for any other value.
fn argument_text(value: &Value) -> Option<String> {
    match value {
        Value::String(text) => Some(text.clone()),
        Value::Number(number) if !number.is_f64() => Some(number.to_string()),
        _ => None,
    }
}

fn invalid_command(message: &str) -> ApiError {
    Diagnostic::invalid_input(message, "see /openapi.json").into()
}

impl JsonSchema for CommandBody {
    fn schema_name() -> Cow<'static, str> {
        "Command".into()
    }

    fn json_schema(_: &mut SchemaGenerator) -> Schema {
        json_schema!({"oneOf": registry().iter().map(command_schema).collect::<Vec<_>>()})
    }
}

/// Returns the JSON Schema of the [`CommandBody`] for one command of the registry.
fn command_schema(spec: &Spec) -> Value {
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
        if field.required {
            required.push(field.id);
        }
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

/// Handles `POST /v1/commands`: previews a command that starts no run and, unless `plan_only` is
/// set, submits it and waits for the result.
pub fn execute(call: &Call, body: CommandRequest) -> ApiResult<CommandJson> {
    let kind = match body.command.resolve(call)? {
        Intent::Command(kind) if !kind.leads_to_plan() => kind,
        _ => {
            let hint = "preview it with POST /v1/plans, and apply that plan";
            return Err(Diagnostic::invalid_input("this command starts a run", hint).into());
        }
    };
    call.authorize().command(&kind)?;

    let preview = pooldeck_commands::preview(call.snapshot(), &kind, Timestamp::now())
        .map_err(ApiError::refused)?;
    let mut response = CommandJson {
        confirm: preview.required_name().map(|(name, _)| name.to_owned()),
        preview,
        result: None,
        runs: Vec::new(),
    };
    if body.plan_only {
        return Ok(response);
    }

    let accepted = format!("accepted: {}", kind.describe().unwrap_or_default());
    let message = match call.submit(kind.typed(body.confirm))? {
        CommandResult::Done(message) => message,
        // A shutdown or start of the fleet creates one run per pool, and can fail for some pools.
        CommandResult::Runs { started, failures } => {
            response.runs = started.iter().map(|id| id.0).collect();
            let mut parts = vec![accepted];
            parts.extend(failures.iter().map(Diagnostic::summary));
            parts.join("; ")
        }
        _ => accepted,
    };
    response.result = Some(message);
    Ok(response)
}
