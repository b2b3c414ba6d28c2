//! Menu actions that save your own kubeconfig, and issue and revoke those of others.

use std::path::PathBuf;

use pooldeck_model::{
    PoolName,
    auth::access::{AccessRequest, AccessRole, parse_subject},
    pool::automation::parse_duration,
};

use crate::{
    Effect,
    actions::Action,
    context::Context,
    keymap::Command,
    screens::{
        dialog::{Dialog, Outcome},
        text_page::TextPage,
    },
    widgets::{choice::Choice, field::Field},
};

/// Returns the pool's actions for kubeconfigs.
pub fn actions(ctx: &Context, pool: &PoolName) -> [Action; 3] {
    [
        save_own(pool),
        issue(pool.clone()),
        revoke(ctx, pool.clone()),
    ]
    .map(|action| action.needing_real_servers(ctx))
}

/// Shows the file, the real expiry and any warning, which a one-line notice would cut off.
pub fn issued(notes: String) -> TextPage {
    TextPage::new("Kubeconfig", move |_, text, _| {
        text.plain(&notes);
        vec![text.section("Kubeconfig issued")]
    })
}

/// Returns the action that saves the operator's own kubeconfig.
fn save_own(pool: &PoolName) -> Action {
    let name = pool.clone();
    let title = format!("Save your kubeconfig for {pool}");
    let text = "Writes a new file that gives you full control of the cluster for 8 hours, under your own name. For other people, issue a kubeconfig instead.";

    let dialog = Dialog::new(title, text, move |_, values| {
        let file = match values[0] {
            "" => format!("{name}.conf").into(),
            path => path.into(),
        };
        let effect = Effect::IssueKubeconfig(name.clone(), None, file);
        Ok(Outcome::Apply(effect))
    });

    Action::dialog(dialog.field(Field::text("File", &format!("{pool}.conf"))))
        .key(Command::Kubeconfig)
}

/// Returns the action that issues a kubeconfig to another user: a form, followed by a preview.
fn issue(pool: PoolName) -> Action {
    let title = format!("Issue a kubeconfig for {pool}");
    let text = "Gives a user limited, expiring access. You review it first.";

    let dialog = Dialog::new(title.clone(), text, move |_, values| {
        // The values are in the order of `issue_fields`.
        let user = values[0];
        let role = values[1];
        let namespace = Some(values[2]).filter(|namespace| !namespace.is_empty());
        let ttl = match values[3] {
            "" => AccessRequest::DEFAULT_TTL,
            text => parse_duration(text)?,
        };
        let request = AccessRequest::new(user, role.parse()?, namespace, ttl)?;
        let file = match values[4] {
            "" => PathBuf::from(format!("{pool}-{}.conf", request.user)),
            path => PathBuf::from(path),
        };

        let fields = request
            .preview()
            .map(|(label, value)| format!("{label}: {value}"));
        let preview = format!("{}\nNew file: {}", fields.join("\n"), file.display());
        let effect = Effect::IssueKubeconfig(pool.clone(), Some(request), file);
        Ok(confirmation(title.clone(), &preview, effect))
    });

    Action::dialog(issue_fields().into_iter().fold(dialog, Dialog::field))
}

/// Returns the fields of the form that issues a kubeconfig.
///
/// A field is validated by building a request in which all other values are known to be valid.
fn issue_fields() -> [Field; 5] {
    let role = AccessRole::View;
    let ttl = AccessRequest::DEFAULT_TTL;
    let roles = Choice::one(<AccessRole as clap::ValueEnum>::value_variants());

    [
        Field::text("User", "such as alice")
            .required(true)
            .checked(move |user| AccessRequest::new(user, role, None, ttl)),
        Field::choice("Role", "", roles),
        Field::text("Namespace", "all")
            .checked(move |namespace| AccessRequest::new("user", role, Some(namespace), ttl)),
        Field::text("Valid for", &format!("{ttl:#}"))
            .with_help("Time until the access expires, from 10m to 30d")
            .checked(move |text| AccessRequest::new("user", role, None, parse_duration(text)?)),
        Field::text("File", "POOL-USER.conf in the current directory"),
    ]
}

/// Lists the pool's grants that are neither revoked nor expired.
fn describe_valid_grants(ctx: &Context, pool: &PoolName) -> String {
    let grants = ctx.status.snapshot.grants.iter();
    let valid = grants.filter(|(_, grant)| {
        grant.pool == *pool && grant.revoked.is_none() && ctx.now < grant.expires
    });
    let lines: Vec<_> = valid
        .map(|(id, grant)| {
            format!(
                "{} ({id}) until {}, from {}",
                grant.user,
                ctx.time(grant.expires),
                grant.by
            )
        })
        .collect();

    if lines.is_empty() {
        "No kubeconfig is recorded as valid.".to_owned()
    } else {
        format!("These kubeconfigs are valid:\n{}", lines.join("\n"))
    }
}

/// Returns the action that revokes one grant, or all grants of a user, after a confirmation.
fn revoke(ctx: &Context, pool: PoolName) -> Action {
    let title = format!("Revoke access to {pool}");
    let text = describe_valid_grants(ctx, &pool);

    let dialog = Dialog::new(title.clone(), &text, move |ctx, values| {
        let subject = parse_subject(values[0])?;

        let mut grants = ctx.status.snapshot.grants.iter();
        let is_recorded = grants
            .any(|(id, grant)| grant.pool == pool && (*id == subject || grant.user == subject));
        // The cluster can have grants that the store lacks, for example after a recovery.
        let warning = if is_recorded {
            String::new()
        } else {
            format!("Warning: no kubeconfig of {subject} is recorded. Check the name.\n")
        };

        let preview = format!("{warning}Every kubeconfig of {subject} for {pool} stops working.");
        let effect = Effect::RevokeAccess(pool.clone(), subject);
        Ok(confirmation(title.clone(), &preview, effect))
    });

    Action::dialog(dialog.field(Field::text("User or grant", "such as alice").required(true)))
}

/// Opens a second dialog, which shows `preview` and applies `effect` once it is confirmed.
fn confirmation(title: String, preview: &str, effect: Effect) -> Outcome {
    let apply = Dialog::new(title, preview, move |_, _| {
        Ok(Outcome::Apply(effect.clone()))
    });
    Outcome::Confirm(Box::new(apply))
}
