//! Menu actions that show and revoke API tokens.

use pooldeck_model::auth::quota::{Quota, QuotaUsage};

use crate::{actions::Action, context::Context, forms, screens::text_page::TextPage};

/// Returns the actions that show and revoke tokens, or none if the fleet has no tokens or quotas.
/// Tokens are created with the CLI, which can write the secret to a file.
pub fn actions(ctx: &Context) -> Vec<Action> {
    let snapshot = &ctx.status.snapshot;
    if snapshot.tokens.is_empty() && snapshot.fleet.quotas.is_empty() {
        return Vec::new();
    }

    let mut actions = vec![Action::new("Show API tokens and quotas", page())];
    if !snapshot.tokens.is_empty() {
        let label = "Revoke an API token".to_owned();
        actions.extend(forms::named(ctx, label, "token revoke", &[]));
    }
    actions
}

fn page() -> TextPage {
    TextPage::new("API tokens", |ctx, text, _| {
        let snapshot = &ctx.status.snapshot;
        let fleet = &snapshot.fleet;
        let mut sections = Vec::new();

        for token in snapshot.tokens.values() {
            let used = fleet.usage_of_token(token);
            text.field("Role", &token.role.to_string());
            text.field("Pools", &token.scope());
            text.field("Quota", &Quota::format_limit(fleet.quota_of_token(token)));
            text.field("In use", &format!("{} and {}", used.cpus(), used.memory));
            text.field("Expires", &token.expires.strftime("%F %R UTC").to_string());
            sections.push(text.section(token.name.to_string()));
        }

        for quota in fleet.quotas.values() {
            if quota.revoked {
                let used = QuotaUsage::new(quota, fleet).used();
                text.field("Quota", &Quota::format_limit(Some(quota)));
                text.field("In use", &format!("{} and {}", used.cpus(), used.memory));
                text.field("Ends", "when its last server is released");
                sections.push(text.section(format!("{} (token revoked)", quota.scope)));
            }
        }
        sections
    })
}
