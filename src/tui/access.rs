//! Menu actions that issue and revoke limited kubeconfigs.

use std::path::PathBuf;

use super::{
    Effect,
    actions::Action,
    screens::{
        dialog::{Dialog, Outcome},
        text_page::TextPage,
    },
};
use crate::model::{
    PoolName,
    access::{AccessRequest, parse_subject},
    automation::parse_duration,
};

pub fn actions(pool: &PoolName) -> [Action; 2] {
    [issue(pool.clone()), revoke(pool.clone())]
}

/// Shows the file, the real expiry and any warning, which a one-line notice would cut off.
pub fn issued(notes: String) -> TextPage {
    TextPage::new("Kubeconfig", move |_, text, _| {
        text.plain(&notes);
        vec![text.section("Kubeconfig issued")]
    })
}

fn issue(pool: PoolName) -> Action {
    let title = format!("Issue a kubeconfig for {pool}");
    let text = "Gives a user limited, expiring access. You review it first.";
    let dialog = Dialog::new(title.clone(), text, move |_, values| {
        let namespace = Some(values[2]).filter(|it| !it.is_empty());
        let ttl = parse_duration(values[3])?;
        let request = AccessRequest::new(values[0], values[1].parse()?, namespace, ttl)?;
        let file = match values[4] {
            "" => PathBuf::from(format!("{pool}-{}.conf", request.user)),
            path => PathBuf::from(path),
        };
        let fields = request
            .preview()
            .map(|(label, value)| format!("{label}: {value}"));
        let preview = format!("{}\nNew file: {}", fields.join("\n"), file.display());
        let effect = Effect::IssueKubeconfig(pool.clone(), request, file);
        Ok(confirmation(title.clone(), &preview, effect))
    });
    Action::dialog(
        dialog
            .field("User", "such as alice")
            .field("Role", "view, edit or admin")
            .field("Namespace", "all")
            .field("TTL", "10m to 720h")
            .value(format!("{:#}", AccessRequest::DEFAULT_TTL))
            .field("File", "POOL-USER.conf in the current directory"),
    )
}

fn revoke(pool: PoolName) -> Action {
    let title = format!("Revoke access to {pool}");
    let text = format!("`pooldeck pool list-grants {pool}` shows who has access.");
    let dialog = Dialog::new(title.clone(), &text, move |_, values| {
        let subject = parse_subject(values[0])?;
        let preview = format!("Every kubeconfig of {subject} for {pool} stops working.");
        let effect = Effect::RevokeAccess(pool.clone(), subject);
        Ok(confirmation(title.clone(), &preview, effect))
    });
    Action::dialog(dialog.field("User or grant", "such as alice"))
}

fn confirmation(title: String, preview: &str, effect: Effect) -> Outcome {
    let apply = Dialog::new(title, preview, move |_, _| {
        Ok(Outcome::Apply(effect.clone()))
    });
    Outcome::Confirm(Box::new(apply))
}
