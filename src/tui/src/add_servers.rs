//! The dialog that adds servers to the inventory, and the page with its result.

use pooldeck_model::inventory::{
    NewHost,
    add::{self, Addition, Method},
};
use pooldeck_planner::plan::format::list;
use pooldeck_status::{Health, format};

use crate::{
    Effect,
    actions::{Action, Activation, names},
    context::Context,
    screens::{
        dialog::{Dialog, Outcome},
        text_page::TextPage,
    },
    widgets::field::Field,
};

const LABEL: &str = "Add servers to the inventory";

/// How many servers the confirmation names.
const LISTED_NAMES: usize = 20;

pub fn action(ctx: &Context) -> Action {
    if ctx.settings.remote {
        let reason = "Use the command `server add` on the captain's host, which has the inventory.";
        return Action::with(LABEL, Activation::Refusal(reason));
    }

    let field = Field::text("Hosts", "s04=ops@10.0.0.14")
        .with_help("[NAME=][USER@]HOST[:PORT], or a range such as ops@node[01:20]")
        .required(true);
    let text = "Enter the SSH address of each server, separated by spaces.";
    let dialog = Dialog::new(LABEL.to_owned(), text, |_, values| {
        let arguments: Vec<_> = values[0].split_whitespace().map(str::to_owned).collect();
        let hosts = NewHost::parse_all(&arguments, true)?;
        Ok(Outcome::Confirm(Box::new(confirmation(hosts))))
    });
    Action::dialog(dialog.field(field)).needing_real_servers(ctx)
}

fn confirmation(hosts: Vec<NewHost>) -> Dialog {
    let title = format!("Add {}", format::count(hosts.len(), "server"));
    let text = format!(
        "This adds and enables {}. Enabled servers can be selected for pools, which installs Kubernetes on them.\nIf pooldeck did not write the inventory, it only shows the lines to add.",
        list(hosts.iter().map(|host| &host.name), LISTED_NAMES)
    );
    Dialog::new(title, &text, move |_, _| {
        Ok(Outcome::Apply(Effect::AddServers(hosts.clone())))
    })
}

/// Returns the page with the lines that were added, or that the operator has to add.
pub fn result(addition: Addition) -> TextPage {
    TextPage::new("Add servers", move |ctx, text, _| {
        match &addition.method {
            Method::Edit { .. } => {
                let file = addition.file.display();
                text.finding(
                    Health::Ok,
                    &format!("Added {} to {file}.", names(&addition.servers)),
                );
            }
            Method::Manual(instruction) => {
                text.finding(
                    Health::Degraded,
                    "Nothing was added, because pooldeck does not edit this inventory.",
                );
                text.plain(&format!("{}:", format::sentence(instruction)));
                for line in addition.lines.lines() {
                    // Wrapping would drop the indentation, which is significant in YAML.
                    let entry = line.trim_start();
                    let indent = " ".repeat(line.len() - entry.len());
                    text.hanging(indent.into(), entry, ctx.theme().strong);
                }
            }
        }
        let inventory = text.section("Inventory");

        for step in add::next_steps(&addition.servers) {
            text.plain(&ctx.hint(&format!("{}.", format::sentence(&step))));
        }
        vec![inventory, text.section("Next steps")]
    })
}
