//! Menu actions that show and revoke API tokens.

use super::{
    Effect,
    access::confirmation,
    actions::Action,
    screens::{dialog::Dialog, text_page::TextPage},
};
use crate::{
    model::{Diagnostic, name::TokenName},
    status::FleetStatus,
};

/// Returns the actions that show and revoke tokens, or none if the fleet has no tokens. Tokens are
/// created with the CLI, which can write the secret to a file.
pub fn actions(status: &FleetStatus) -> Vec<Action> {
    if status.snapshot.tokens.is_empty() {
        return Vec::new();
    }
    vec![Action::new("Show API tokens and quotas", page()), revoke()]
}

fn page() -> TextPage {
    TextPage::new("API tokens", |ctx, text, _| {
        let snapshot = &ctx.status.snapshot;
        let mut sections = Vec::new();
        for token in snapshot.tokens.values() {
            let used = token.usage(&snapshot.fleet);
            text.field("Role", &token.role.to_string());
            text.field("Pools", &token.scope());
            text.field("Quota", &token.limit());
            text.field("In use", &format!("{} and {}", used.cpus(), used.memory));
            text.field("Expires", &token.expires.strftime("%F %R UTC").to_string());
            sections.push(text.section(token.name.to_string()));
        }
        sections
    })
}

fn revoke() -> Action {
    const TITLE: &str = "Revoke an API token";
    let text = "You review the effect first.";
    let dialog = Dialog::new(TITLE.to_owned(), text, |ctx, values| {
        let name: TokenName = values[0].parse()?;
        if !ctx.status.snapshot.tokens.contains_key(&name) {
            let message = format!("token \"{name}\" not found");
            return Err(Diagnostic::invalid_input(message, "check its name"));
        }
        let preview = format!(
            "{name} stops working. Automatic autoscaling that only its quota limited changes to propose. Its runs continue, and kubeconfigs that it downloaded stay valid."
        );
        let effect = Effect::RevokeToken(name);
        Ok(confirmation(TITLE.to_owned(), &preview, effect))
    });
    Action::dialog(dialog.field("Token", "its name"))
}
