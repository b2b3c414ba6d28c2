//! The menu actions that show, create and delete Proxmox VMs.

use pooldeck_model::host::{proxmox::ProxmoxNode, vm::VmCommand};
use pooldeck_state::store::command::CommandKind;
use pooldeck_status::vms;

use crate::{
    actions::{Action, Group, Target},
    context::Context,
    forms,
    screens::text_page::TextPage,
    widgets::{
        input::Filter,
        text::{Paragraphs, Section},
    },
};

/// Returns the actions for `target`. There are none unless Proxmox is configured.
pub fn actions(ctx: &Context, target: &Target) -> Vec<Action> {
    let snapshot = &ctx.status.snapshot;
    match target {
        Target::Fleet | Target::Pool(_, None) if snapshot.proxmox().is_ok() => {
            let create = forms::named(ctx, "Create a VM".to_owned(), "vm create", &[]);
            create
                .into_iter()
                .chain([Action::new("Show VMs", page())])
                .map(|action| action.group(Group::Fleet))
                .collect()
        }
        Target::Servers(names) if names.len() == 1 => {
            let deletions = names.iter().filter_map(|name| {
                let command = VmCommand::Delete {
                    name: name.clone(),
                    forget: false,
                };
                Action::if_allowed(ctx, format!("Delete VM {name}"), CommandKind::Vm(command))
            });
            deletions
                .map(|action| action.group(Group::Delete))
                .collect()
        }
        _ => Vec::new(),
    }
}

/// Returns the page that lists the VMs, Proxmox nodes and templates. It shows the progress of new
/// VMs, which are not in the server list until they are ready.
fn page() -> TextPage {
    TextPage::new("VMs", |ctx, text, filter| {
        let mut sections = vec![section(ctx, text, filter, "VMs", describe_vms(ctx))];

        match ctx.status.snapshot.catalog() {
            Err(error) => sections.push(section(ctx, text, filter, "Proxmox", [error.to_string()])),
            Ok(catalog) => {
                let nodes = catalog.nodes.iter().map(describe_node);
                sections.push(section(ctx, text, filter, "Proxmox nodes", nodes));

                let templates = catalog.templates.iter().map(|template| {
                    format!("{} ({} on {})", template.name, template.vmid, template.node)
                });
                sections.push(section(ctx, text, filter, "Templates", templates));
            }
        }
        sections
    })
}

/// Returns a section with the `lines` that match the filter.
fn section(
    ctx: &Context,
    text: &mut Paragraphs,
    filter: &Filter,
    title: &str,
    lines: impl IntoIterator<Item = String>,
) -> Section {
    for line in lines {
        if filter.matches(&[&line]) {
            text.plain(&ctx.hint(&line));
        }
    }
    text.section(title.to_owned())
}

/// Returns a line for each VM, with its location, state and error.
fn describe_vms(ctx: &Context) -> Vec<String> {
    let snapshot = &ctx.status.snapshot;
    if snapshot.vms.is_empty() {
        return vec!["None yet.".to_owned()];
    }

    snapshot
        .vms
        .iter()
        .map(|(name, vm)| {
            let state = vms::describe(&ctx.status, vm, ctx.now);
            let error = match &vm.error {
                Some(error) => format!(": {}", error.summary()),
                None => String::new(),
            };
            format!("{name} ({} on {})  {state}{error}", vm.vmid, vm.spec.node)
        })
        .collect()
}

fn describe_node(node: &ProxmoxNode) -> String {
    if !node.online {
        return format!("{}  offline", node.name);
    }
    match node.free_memory {
        Some(free) => format!("{}  online, {free} free", node.name),
        None => format!("{}  online", node.name),
    }
}
