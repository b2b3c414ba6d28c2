//! Menu actions that show and revoke API tokens.

use crate::{actions::Action, context::Context, forms, screens::text_page::TextPage};

/// Returns the actions that show and revoke tokens, or none if the fleet has no tokens. Tokens are
/// created with the CLI, which can write the secret to a file.
pub fn actions(ctx: &Context) -> Vec<Action> {
    if ctx.status.snapshot.tokens.is_empty() {
        return Vec::new();
    }

    let mut actions = vec![Action::new("Show API tokens and quotas", page())];
    let label = "Revoke an API token".to_owned();
    actions.extend(forms::named(ctx, label, "token revoke", &[]));
    actions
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
