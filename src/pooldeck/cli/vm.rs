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
use pooldeck_state::{
    commands,
    status::{
        FleetStatus,
        vms::{self, VmPreview},
    },
    store::command::CommandKind,
};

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

/// Checks that the client may see Proxmox. With `refreshes`, also has the captain read it again.
pub fn prepare(ctx: &mut CliContext<'_>, opened: &OpenStore, refreshes: bool) -> CliResult<()> {
    if opened
        .rights(&opened.snapshot()?)
        .is_some_and(|it| !it.pools.is_empty())
    {
        let error = Diagnostic::new(
            ErrorKind::PermissionDenied,
            "a scoped token cannot see Proxmox",
        );
        return Err(error
            .with_hint("use a token that was created without `--pool`")
            .into());
    }
    if !refreshes || ctx.global.read_only {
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
    prepare(ctx, &opened, true)?;
    let status = opened.status()?;
    let snapshot = &status.snapshot;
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
    lines.extend(catalog.into_iter().flat_map(catalog_tables));
    ctx.print_all(lines)
}

fn vm_table(ctx: &CliContext<'_>, status: &FleetStatus) -> Vec<String> {
    let vms = &status.snapshot.vms;
    if vms.is_empty() {
        return vec!["No VMs. Create one with `pooldeck vm create`.".to_owned()];
    }
    let row = |vm: &Vm| {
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
    };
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
    let mut lines = table(heading, &vms.values().map(row).collect::<Vec<_>>());
    let error = |(name, vm): (&ServerName, &Vm)| Some(format!("\n{name}: {}", vm.error.as_ref()?));
    lines.extend(vms.iter().filter_map(error));
    lines
}

fn catalog_tables(catalog: &Catalog) -> Vec<String> {
    let nodes = catalog.nodes.iter().map(|it| {
        [
            it.name.clone(),
            if it.online { "online" } else { "offline" }.to_owned(),
            or_dash(it.cores),
            or_dash(it.memory),
            or_dash(it.free_memory),
        ]
    });
    let node_heading = [
        ("NODE", Left),
        ("STATE", Left),
        ("CORES", Right),
        ("MEMORY", Right),
        ("FREE", Right),
    ];
    let templates = catalog.templates.iter();
    let templates = templates.map(|it| [it.name.clone(), it.vmid.to_string(), it.node.clone()]);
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

fn create(
    ctx: &mut CliContext<'_>,
    opened: &OpenStore,
    command: &VmCommand,
    request: &VmRequest,
) -> CliResult {
    let preview = VmPreview::create(&opened.snapshot()?, request)?;
    let name = preview.spec.name.clone();
    apply(ctx, opened, preview, command, |vm, _| {
        match vm.map(|vm| (vm, vm.phase)) {
            Some((_, VmPhase::Cloning | VmPhase::Starting)) => None,
            Some((vm, VmPhase::Ready)) => Some(Ok(format!(
                "created {name} at {}; SSH works",
                or_dash(vm.address())
            ))),
            _ => {
                let error = vm.and_then(|vm| vm.error.clone());
                let deleted = || Diagnostic::new(ErrorKind::Cancelled, "it was deleted");
                let cleanup = hint!("remove it with {}", suggest!("vm delete", "{name}"));
                let error = error.map_or_else(deleted, |error| error.with_further_hint(cleanup));
                Some(Err(error.context(format!("failed to create {name}"))))
            }
        }
    })
}

fn delete(
    ctx: &mut CliContext<'_>,
    opened: &OpenStore,
    command: &VmCommand,
    name: &ServerName,
    forget: bool,
) -> CliResult {
    let preview = VmPreview::delete(&opened.snapshot()?, name, forget)?;
    apply(
        ctx,
        opened,
        preview,
        command,
        // A record in another phase is that of a new VM with the same name.
        |vm, accepted| match vm.filter(|vm| vm.phase == VmPhase::Deleting) {
            None if forget => Some(Ok(accepted.to_owned())),
            None => Some(Ok(format!("deleted {name}"))),
            Some(vm) => {
                let context = format!("failed to delete {name}; the captain keeps trying");
                Some(Err(vm.error.clone()?.context(context)))
            }
        },
    )
}

/// Shows the preview, submits the command, and polls the VM's record until
/// `outcome` returns a result. `outcome` receives the record and the captain's answer to the
/// command.
fn apply(
    ctx: &mut CliContext<'_>,
    opened: &OpenStore,
    preview: VmPreview,
    command: &VmCommand,
    outcome: impl Fn(Option<&Vm>, &str) -> Option<Result<String, Diagnostic>>,
) -> CliResult {
    let kind = CommandKind::Vm(command.clone());
    let confirmation = commands::preview(&opened.snapshot()?, &kind, ctx.now())?;
    let mut lines = vec![preview.title.clone()];
    lines.extend(preview.fields.iter().map(|(label, it)| field(label, it)));
    lines.extend(preview.warnings.iter().map(|it| field("Warning", it)));
    let waits = !ctx.flags.plan_only && ctx.flags.wait != Some(false);
    if !ctx.flags.plan_only {
        lines.iter().try_for_each(|line| ctx.note(line))?;
        let mut message =
            command::confirm_and_submit(ctx, opened, &kind, &confirmation)?.to_string();
        if waits {
            message = follow(ctx, opened, &preview.spec.name, |vm| outcome(vm, &message))?;
        }
        lines = vec![message];
    }
    if ctx.flags.json {
        return ctx.print_json(&VmChangeJson::new(&opened.snapshot()?, preview, waits));
    }
    ctx.print_all(lines)
}

/// Polls the VM's record and prints its progress until `outcome` returns a result. There is no
/// timeout.
fn follow(
    ctx: &mut CliContext<'_>,
    opened: &OpenStore,
    name: &ServerName,
    outcome: impl Fn(Option<&Vm>) -> Option<Result<String, Diagnostic>>,
) -> CliResult<String> {
    let mut last = String::new();
    loop {
        let snapshot = opened.snapshot()?;
        let vm = snapshot.vms.get(name);
        if let Some(result) = outcome(vm) {
            return Ok(result?);
        }
        if let Some(vm) = vm {
            let obstacle = match snapshot.stopped() {
                Some(_) => Some("halted until `pooldeck resume`".to_owned()),
                None => vm.error.as_ref().map(Diagnostic::summary),
            };
            let detail = obstacle.map(|it| format!(" ({it})")).unwrap_or_default();
            let line = format!("{name}: {}{detail}", vm.phase);
            if line != last {
                ctx.note(&line)?;
                last = line;
            }
        }
        snapshot.proxmox()?;
        // Without a captain the change waits for the next one, and so does this command.
        session::try_ensure_captain(ctx, opened)?;
        thread::sleep(POLL_INTERVAL);
    }
}
