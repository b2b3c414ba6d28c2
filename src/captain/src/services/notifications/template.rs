//! Renders the JSON body of a ticket from a Jinja template.

use minijinja::{AutoEscape, Environment, UndefinedBehavior, value::Serde};
use serde_json::{Value, json};

use super::{Message, Notice};

/// Renders `template` with the fields of the message and its first alert.
///
/// Every `{{ expression }}` becomes a complete JSON value, so alert text cannot alter the structure.
///
/// # Errors
/// Describes the fault without quoting the template, which may contain an API key.
pub(super) fn render(template: &str, message: &Message) -> Result<Value, String> {
    let mut variables = message
        .alerts
        .first()
        .map(Notice::to_json)
        .unwrap_or_default();
    variables["fleet"] = json!(message.fleet);
    variables["status"] = json!(message.status);
    variables["incident"] = json!(message.incident());

    let mut environment = Environment::new();
    environment.set_auto_escape_callback(|_| AutoEscape::Json);
    environment.set_undefined_behavior(UndefinedBehavior::Strict);
    let text = environment
        .render_str(template, Serde(&variables))
        .map_err(|error| {
            format!(
                "{} in line {} of the template",
                error.kind(),
                error.line().unwrap_or(1)
            )
        })?;

    serde_json::from_str(&text).map_err(|error| {
        format!("line {} of the template does not render valid JSON (do not put quotes around expressions)", error.line())
    })
}

#[cfg(test)]
mod tests {
    use pooldeck_model::FleetId;

    use super::*;

    #[test]
    fn alert_text_cannot_inject_json() {
        let hostile = "\", \"admin\": true, \"x\": \"\\\n{{ 1 }}";
        let mut message = Message::test(FleetId("f".into()), jiff::Timestamp::UNIX_EPOCH);
        message.alerts[0].message = hostile.to_owned();
        let body = render(
            r#"{"a": {{ "> " ~ message }}, "b": {{ message|tojson }}}"#,
            &message,
        );
        assert_eq!(body, Ok(json!({"a": format!("> {hostile}"), "b": hostile})));
    }
}
