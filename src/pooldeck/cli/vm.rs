//! `pooldeck vm`: lists, creates and deletes VMs on Proxmox VE.

use std::{thread, time::Duration};

use clap::Subcommand;
use pooldeck_client::OpenStore;
use pooldeck_model::{
    Diagnostic, ErrorKind, ServerName, hint,
    host::{
        proxmox::Catalog,
        vm::{Vm, VmCommand, VmPhase, VmRequest},
    },
    suggest,
};
use pooldeck_state::store::command::CommandKind;
use pooldeck_status::{FleetStatus, vms, vms::VmPreview};

use super::{
    CliContext, CliError, CliResult,
    args::example,
    command, flags, session,
    table::{
        Align::{Left, Right},
        field, or_dash, table,
    },
};
use crate::json::{VmChangeJson, VmListJson};

const POLL_INTERVAL: Duration = Duration::from_millis(500);

#[derive(Debug, Subcommand)]
pub enum VmSubcommand {
    /// List pooldeck's VMs, and the Proxmox nodes and templates
    #[command(arg = flags::output(), after_help = example("vm list"))]
    List,
}

/// Fails unless the client may see Proxmox.
pub fn require_access(opened: &OpenStore) -> CliResult<()> {
    if opened
        .rights(&opened.snapshot()?)
        .is_some_and(|token| !token.pools.is_empty())
    {
        let error = Diagnostic::new(
            ErrorKind::PermissionDenied,
            "a scoped token cannot see Proxmox",
        );
        return Err(error
            .with_hint("use a token that was created without `--pool`")
            .into());
    }
    Ok(())
}

/// Has the captain read the Proxmox nodes and templates again.
pub fn refresh_catalog(ctx: &mut CliContext<'_>, opened: &OpenStore) -> CliResult<()> {
    if ctx.global.read_only {
        return Ok(());
    }

    match session::submit(ctx, opened, CommandKind::Vm(VmCommand::Refresh)) {
        // A client that may not submit commands gets the captain's last reading.
        Ok(_) | Err(CliError::Failed(_)) => Ok(()),
        Err(error) => Err(error),
    }
}

pub fn list(ctx: &mut CliContext<'_>) -> CliResult {
    let opened = session::open_for_planning(ctx)?;
    require_access(&opened)?;
    refresh_catalog(ctx, &opened)?;

    let status = opened.status()?;
    let snapshot = &status.snapshot;

    // The VMs are recorded in the store, so they can be listed even without the catalog.
    let catalog = snapshot.catalog();
    match &catalog {
        Err(error) if snapshot.vms.is_empty() => return Err(error.clone().into()),
        Err(error) => ctx.warn(error)?,
        Ok(_) => (),
    }

    if ctx.flags.json {
        return ctx.print_json(&VmListJson::new(snapshot));
    }
    let mut lines = vm_table(ctx, &status);
    if let Ok(catalog) = catalog {
        lines.extend(catalog_tables(catalog));
    }
    ctx.print_all(lines)
}

/// Renders the VMs, followed by their errors.
fn vm_table(ctx: &CliContext<'_>, status: &FleetStatus) -> Vec<String> {
    let vms = &status.snapshot.vms;
    if vms.is_empty() {
        return vec!["No VMs. Create one with `pooldeck vm create`.".to_owned()];
    }

    let rows = vms.values().map(|vm| {
        [
            vm.spec.name.to_string(),
            vm.vmid.to_string(),
            vm.spec.node.clone(),
            vm.spec.size.cores.to_string(),
            vm.spec.size.memory.to_string(),
            or_dash(vm.address()),
            vm.by.to_string(),
            vms::describe(status, vm, ctx.now()),
        ]
    });
    let heading = [
        ("VM", Left),
        ("VMID", Right),
        ("NODE", Left),
        ("CORES", Right),
        ("MEMORY", Right),
        ("ADDRESS", Left),
        ("CREATED BY", Left),
        ("STATE", Left),
    ];

    let mut lines = table(heading, &rows.collect::<Vec<_>>());
    for (name, vm) in vms {
        if let Some(error) = &vm.error {
            lines.push(format!("\n{name}: {error}"));
        }
    }
    lines
}

fn catalog_tables(catalog: &Catalog) -> Vec<String> {
    let nodes = catalog.nodes.iter().map(|node| {
        [
            node.name.clone(),
            if node.online { "online" } else { "offline" }.to_owned(),
            or_dash(node.cores),
            or_dash(node.memory),
            or_dash(node.free_memory),
        ]
    });
    let node_heading = [
        ("NODE", Left),
        ("STATE", Left),
        ("CORES", Right),
        ("MEMORY", Right),
        ("FREE", Right),
    ];

    let templates = catalog.templates.iter().map(|template| {
        [
            template.name.clone(),
            template.vmid.to_string(),
            template.node.clone(),
        ]
    });
    let template_heading = [("TEMPLATE", Left), ("VMID", Right), ("NODE", Left)];

    [
        vec![String::new()],
        table(node_heading, &nodes.collect::<Vec<_>>()),
        vec![String::new()],
        table(template_heading, &templates.collect::<Vec<_>>()),
    ]
    .concat()
}

/// Creates or deletes a VM, and waits for the result.
pub fn change(ctx: &mut CliContext<'_>, opened: &OpenStore, command: &VmCommand) -> CliResult {
    match command {
        VmCommand::Create(request) => create(ctx, opened, command, request),
        VmCommand::Delete { name, forget } => delete(ctx, opened, command, name, *forget),
        VmCommand::Refresh | VmCommand::Reconnect(_) => Err(session::unexpected_result()),
    }
}

/// How far the creation or deletion of a VM has come.
enum Progress {
    Pending,
    /// Contains the message to print.
    Done(String),
    Failed(Diagnostic),
}

fn create(
    ctx: &mut CliContext<'_>,
    opened: &OpenStore,
    command: &VmCommand,
    request: &VmRequest,
) -> CliResult {
    let preview = VmPreview::create(&opened.snapshot()?, request)?;
    let name = preview.spec.name.clone();
    apply(ctx, opened, preview, command, |vm, _| {
        creation_progress(&name, vm)
    })
}

/// Derives the progress of a creation from the VM's record, which is `None` if it was deleted.
fn creation_progress(name: &ServerName, vm: Option<&Vm>) -> Progress {
    if let Some(vm) = vm {
        if matches!(vm.phase, VmPhase::Cloning | VmPhase::Starting) {
            return Progress::Pending;
        }
        if vm.phase == VmPhase::Ready {
            let address = or_dash(vm.address());
            return Progress::Done(format!("created {name} at {address}; SSH works"));
        }
    }

    let error = match vm.and_then(|vm| vm.error.clone()) {
        Some(error) => {
            let cleanup = hint!("remove it with {}", suggest!("vm delete", "{name}"));
            error.with_further_hint(cleanup)
        }
        None => Diagnostic::new(ErrorKind::Cancelled, "it was deleted"),
    };
    Progress::Failed(error.context(format!("failed to create {name}")))
}

fn delete(
    ctx: &mut CliContext<'_>,
    opened: &OpenStore,
    command: &VmCommand,
    name: &ServerName,
    forget: bool,
) -> CliResult {
    let preview = VmPreview::delete(&opened.snapshot()?, name, forget)?;
    apply(ctx, opened, preview, command, |vm, accepted| {
        // A record in another phase is that of a new VM with the same name.
        let Some(vm) = vm.filter(|vm| vm.phase == VmPhase::Deleting) else {
            if forget {
                return Progress::Done(accepted.to_owned());
            }
            return Progress::Done(format!("deleted {name}"));
        };

        let Some(error) = vm.error.clone() else {
            return Progress::Pending;
        };
        let context = format!("failed to delete {name}; the captain keeps trying");
        Progress::Failed(error.context(context))
    })
}

/// Shows the preview, submits the command, and polls the VM's record until the change has ended.
///
/// `progress` receives the record and the captain's answer to the command.
fn apply(
    ctx: &mut CliContext<'_>,
    opened: &OpenStore,
    preview: VmPreview,
    command: &VmCommand,
    progress: impl Fn(Option<&Vm>, &str) -> Progress,
) -> CliResult {
    let kind = CommandKind::Vm(command.clone());
    let confirmation = pooldeck_commands::preview(&opened.snapshot()?, &kind, ctx.now())?;

    let mut lines = vec![preview.title.clone()];
    lines.extend(
        preview
            .fields
            .iter()
            .map(|(label, value)| field(label, value)),
    );
    lines.extend(
        preview
            .warnings
            .iter()
            .map(|warning| field("Warning", warning)),
    );

    let waits = !ctx.flags.plan_only && ctx.flags.wait != Some(false);
    if !ctx.flags.plan_only {
        ctx.note_all(&lines)?;
        let mut message =
            command::confirm_and_submit(ctx, opened, &kind, &confirmation)?.to_string();
        if waits {
            message = follow(ctx, opened, &preview.spec.name, |vm| progress(vm, &message))?;
        }
        lines = vec![message];
    }

    if ctx.flags.json {
        return ctx.print_json(&VmChangeJson::new(&opened.snapshot()?, preview, waits));
    }
    ctx.print_all(lines)
}

/// Polls the VM's record and prints each new phase while `progress` is pending. There is no timeout.
fn follow(
    ctx: &mut CliContext<'_>,
    opened: &OpenStore,
    name: &ServerName,
    progress: impl Fn(Option<&Vm>) -> Progress,
) -> CliResult<String> {
    let mut last = String::new();
    loop {
        let snapshot = opened.snapshot()?;
        let vm = snapshot.vms.get(name);
        match progress(vm) {
            Progress::Done(message) => return Ok(message),
            Progress::Failed(error) => return Err(error.into()),
            Progress::Pending => (),
        }

        if let Some(vm) = vm {
            let obstacle = match snapshot.stopped() {
                Some(_) => Some("halted until `pooldeck resume`".to_owned()),
                None => vm.error.as_ref().map(Diagnostic::summary),
            };
            let detail = obstacle
                .map(|obstacle| format!(" ({obstacle})"))
                .unwrap_or_default();
            let line = format!("{name}: {}{detail}", vm.phase);
            if line != last {
                ctx.note(&line)?;
                last = line;
            }
        }

        // Stop waiting if Proxmox has been removed from the inventory.
        snapshot.proxmox()?;
        // Without a captain the change waits for the next one, and so does this command.
        session::try_ensure_captain(ctx, opened)?;
        thread::sleep(POLL_INTERVAL);
    }
}
