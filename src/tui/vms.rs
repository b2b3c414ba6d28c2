//! The menu actions that show, create and delete Proxmox VMs.

use std::str::FromStr;

use super::{
    actions::{Action, Target},
    context::Context,
    screens::{
        dialog::{Dialog, Outcome},
        text_page::TextPage,
    },
    widgets::text::{Paragraphs, Section},
};
use crate::{
    model::{
        Diagnostic, ServerName,
        vm::{VmCommand, VmRequest},
    },
    status::vms::{self, VmPreview},
    store::{command::CommandKind, snapshot::Snapshot},
};

/// Returns the actions for `target`. There are none unless Proxmox is configured.
pub fn actions(ctx: &Context, target: &Target) -> Vec<Action> {
    let snapshot = &ctx.status.snapshot;
    match target {
        Target::Fleet | Target::Pool(_, None) if snapshot.proxmox().is_ok() => {
            vec![create(snapshot), Action::new("Show VMs", page())]
        }
        Target::Servers(names) if names.len() == 1 => {
            names.iter().filter_map(|it| delete(snapshot, it)).collect()
        }
        _ => Vec::new(),
    }
}

fn confirmation(preview: VmPreview, command: VmCommand) -> Dialog {
    let fields = preview.fields.iter();
    let fields = fields.map(|(label, value)| format!("{label}: {value}"));
    let warnings = preview.warnings.iter().map(|it| format!("Warning: {it}"));
    let text = fields.chain(warnings).collect::<Vec<_>>().join("\n");
    Dialog::command(preview.title, &text, CommandKind::Vm(command))
}

fn create(snapshot: &Snapshot) -> Action {
    fn optional<T: FromStr>(text: &str) -> Result<Option<T>, T::Err> {
        (!text.is_empty()).then(|| text.parse()).transpose()
    }
    let text =
        "Clones a Proxmox template and adds the VM to the fleet as a spare. You review it first.";
    let dialog = Dialog::new("Create a VM".to_owned(), text, |ctx, values| {
        let request = VmRequest {
            name: optional(values[0])?,
            template: Some(values[1].to_owned()).filter(|it| !it.is_empty()),
            cores: optional(values[2]).map_err(|_| {
                Diagnostic::invalid_input("invalid number of CPUs", "type 1 or more")
            })?,
            memory: optional(values[3])?,
            disk: optional(values[4])?,
            ..VmRequest::default()
        };
        let preview = VmPreview::create(&ctx.status.snapshot, &request)?;
        let command = VmCommand::Create(preview.spec.request());
        Ok(Outcome::Confirm(Box::new(confirmation(preview, command))))
    });
    let settings = snapshot.proxmox().ok();
    let size = settings.map(|it| it.size).unwrap_or_default();
    let template = settings.and_then(|it| it.template.as_deref());
    Action::dialog(
        dialog
            .field("Name", snapshot.next_vm_name().as_str())
            .field("Template", template.unwrap_or("a name or VMID"))
            .field("CPUs", &size.cores.to_string())
            .field("Memory", &size.memory.exact())
            .field("Disk", &size.disk.exact()),
    )
}

fn delete(snapshot: &Snapshot, name: &ServerName) -> Option<Action> {
    let preview = VmPreview::delete(snapshot, name, false).ok()?;
    let command = VmCommand::Delete {
        name: name.clone(),
        forget: false,
        typed: Some(name.to_string()),
    };
    let dialog = confirmation(preview, command).typed_confirmation(name.to_string());
    Some(Action::dialog(dialog))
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
