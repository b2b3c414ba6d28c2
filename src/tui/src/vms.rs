//! The menu actions that show, create and delete Proxmox VMs.

use pooldeck_model::host::vm::VmCommand;
use pooldeck_state::{status::vms, store::command::CommandKind};

use crate::{
    actions::{Action, Group, Target},
    context::Context,
    forms,
    screens::text_page::TextPage,
    widgets::text::{Paragraphs, Section},
};

/// Returns the actions for `target`. There are none unless Proxmox is configured.
pub fn actions(ctx: &Context, target: &Target) -> Vec<Action> {
    let snapshot = &ctx.status.snapshot;
    match target {
        Target::Fleet | Target::Pool(_, None) if snapshot.proxmox().is_ok() => {
            let create = forms::named(ctx, "Create a VM".to_owned(), "vm create", &[], &[]);
            create
                .into_iter()
                .chain([Action::new("Show VMs", page())])
                .map(|it| it.group(Group::Fleet))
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
            deletions.map(|it| it.group(Group::Delete)).collect()
        }
        _ => Vec::new(),
    }
}

/// Returns the page that lists the VMs, Proxmox nodes and templates. It shows the progress of new
/// VMs, which are not in the server list until they are ready.
fn page() -> TextPage {
    TextPage::new("VMs", |ctx, text, filter| {
        let snapshot = &ctx.status.snapshot;
        let section = |text: &mut Paragraphs, title: &str, lines: Vec<String>| -> Section {
            for line in lines.iter().filter(|it| filter.matches(&[it])) {
                text.plain(&ctx.hint(line));
            }
            text.section(title.to_owned())
        };
        let vms = snapshot.vms.iter().map(|(name, vm)| {
            let state = vms::describe(&ctx.status, vm, ctx.now);
            let error = vm.error.as_ref().map(|it| format!(": {}", it.summary()));
            let (vmid, node, error) = (vm.vmid, &vm.spec.node, error.unwrap_or_default());
            format!("{name} ({vmid} on {node})  {state}{error}")
        });
        let none = snapshot.vms.is_empty().then(|| "None yet.".to_owned());
        let mut sections = vec![section(text, "VMs", vms.chain(none).collect())];
        match snapshot.catalog() {
            Err(error) => sections.push(section(text, "Proxmox", vec![error.to_string()])),
            Ok(catalog) => {
                let nodes = catalog
                    .nodes
                    .iter()
                    .map(|it| match (it.online, it.free_memory) {
                        (false, _) => format!("{}  offline", it.name),
                        (true, None) => format!("{}  online", it.name),
                        (true, Some(free)) => format!("{}  online, {free} free", it.name),
                    });
                sections.push(section(text, "Proxmox nodes", nodes.collect()));
                let templates = catalog.templates.iter();
                let templates =
                    templates.map(|it| format!("{} ({} on {})", it.name, it.vmid, it.node));
                sections.push(section(text, "Templates", templates.collect()));
            }
        }
        sections
    })
}
