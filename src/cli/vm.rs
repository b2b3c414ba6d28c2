//! `pooldeck vm`: lists, creates and deletes VMs on Proxmox VE.

use std::{net::Ipv4Addr, thread, time::Duration};

use clap::{Arg, Args, Subcommand, arg};

use super::{
    CliContext, CliError, CliResult,
    args::example,
    confirm, flags,
    json::{VmChangeJson, VmListJson},
    session,
    table::{
        Align::{Left, Right},
        field, or_dash, table,
    },
};
use crate::{
    client::OpenStore,
    model::{
        Bytes, Diagnostic, ErrorKind, ServerName,
        proxmox::Catalog,
        vm::{Vm, VmCommand, VmPhase, VmRequest},
    },
    status::{
        FleetStatus,
        vms::{self, VmPreview},
    },
    store::command::CommandKind,
};

const POLL_INTERVAL: Duration = Duration::from_millis(500);

#[derive(Debug, Subcommand)]
pub enum VmSubcommand {
    /// List pooldeck's VMs, and the Proxmox nodes and templates
    #[command(arg = flags::output(), after_help = example("vm list"))]
    List,
    /// Clone a template and add the VM to the fleet as a spare
    ///
    /// Waits until SSH works. The defaults come from `pooldeck_proxmox` in the inventory.
    #[command(args = [flags::plan_only(), flags::yes(), no_wait(), flags::output()])]
    #[command(after_help = example("vm create --cores 8 --memory 32GiB"))]
    Create(CreateArgs),
    /// Destroy a VM that pooldeck created and that is in no pool
    #[command(args = [flags::plan_only(), flags::confirm(), no_wait(), flags::output()])]
    #[command(after_help = example("vm delete vm-01"))]
    Delete {
        /// VM name
        name: ServerName,
        /// Remove only pooldeck's record, and change nothing in Proxmox
        #[arg(long)]
        forget: bool,
    },
}

#[derive(Debug, Args)]
pub struct CreateArgs {
    /// Server name [default: vm-01, vm-02 and so on]
    name: Option<ServerName>,
    /// Template to clone
    #[arg(long, value_name = "NAME|VMID")]
    template: Option<String>,
    /// Proxmox node [default: the one with the most free memory]
    #[arg(long)]
    node: Option<String>,
    /// Number of virtual CPUs
    #[arg(long, value_name = "N")]
    cores: Option<u32>,
    /// Memory, such as 16GiB
    #[arg(long, value_name = "SIZE")]
    memory: Option<Bytes>,
    /// Size of the boot disk, such as 100GiB
    #[arg(long, value_name = "SIZE")]
    disk: Option<Bytes>,
    /// Address from the static range [default: the first free one]
    #[arg(long, value_name = "IP")]
    address: Option<Ipv4Addr>,
}

fn no_wait() -> Arg {
    arg!(--"no-wait" "Return once the captain has accepted the change")
}

pub fn dispatch(ctx: &mut CliContext<'_>, command: &VmSubcommand) -> CliResult {
    if !matches!(command, VmSubcommand::List) && !ctx.flags.plan_only {
        ctx.require_writable()?;
    }
    let opened = session::open_for_planning(ctx)?;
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
    match command {
        VmSubcommand::List => list(ctx, &opened),
        VmSubcommand::Create(args) => create(ctx, &opened, args),
        VmSubcommand::Delete { name, forget } => delete(ctx, &opened, name, *forget),
    }
}

/// Asks the captain to read the nodes and templates again, unless `--read-only` is set. A failure
/// to read them is not returned here, but by the next snapshot's `catalog`.
fn refresh(ctx: &mut CliContext<'_>, opened: &OpenStore) -> CliResult<()> {
    if ctx.global.read_only {
        return Ok(());
    }
    match session::submit(ctx, opened, CommandKind::Vm(VmCommand::Refresh)) {
        // A client that may not submit commands gets the captain's last reading.
        Ok(_) | Err(CliError::Failed(_)) => Ok(()),
        Err(error) => Err(error),
    }
}

fn list(ctx: &mut CliContext<'_>, opened: &OpenStore) -> CliResult {
    refresh(ctx, opened)?;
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
            vm.by.clone(),
            vms::describe(status, vm, ctx.now()),
        ]
    };
    let heading = [
        ("VM", Left),
        ("VMID", Right),
        ("NODE", Left),
        ("CPUs", Right),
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
        ("CPUs", Right),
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

fn create(ctx: &mut CliContext<'_>, opened: &OpenStore, args: &CreateArgs) -> CliResult {
    refresh(ctx, opened)?;
    let request = VmRequest {
        name: args.name.clone(),
        template: args.template.clone(),
        node: args.node.clone(),
        cores: args.cores,
        memory: args.memory,
        disk: args.disk,
        address: args.address,
        pool: None,
    };
    let preview = VmPreview::create(&opened.snapshot()?, &request)?;
    let (name, request) = (preview.spec.name.clone(), preview.spec.request());
    apply(
        ctx,
        opened,
        preview,
        |ctx| confirm::yes(ctx, "create this VM").map(|()| VmCommand::Create(request)),
        |vm, _| match vm.map(|vm| (vm, vm.phase)) {
            Some((_, VmPhase::Cloning | VmPhase::Starting)) => None,
            Some((vm, VmPhase::Ready)) => Some(Ok(format!(
                "created {name} at {}; SSH works",
                or_dash(vm.address())
            ))),
            _ => {
                let error = vm.and_then(|vm| vm.error.clone());
                let deleted = || Diagnostic::new(ErrorKind::Cancelled, "it was deleted");
                let cleanup = format!("remove it with `pooldeck vm delete {name}`");
                let error = error.map_or_else(deleted, |error| {
                    let hint = error.hint.iter().cloned().chain([cleanup]);
                    let hint = hint.collect::<Vec<_>>().join("; ");
                    error.with_hint(hint)
                });
                Some(Err(error.context(format!("failed to create {name}"))))
            }
        },
    )
}

fn delete(
    ctx: &mut CliContext<'_>,
    opened: &OpenStore,
    name: &ServerName,
    forget: bool,
) -> CliResult {
    let preview = VmPreview::delete(&opened.snapshot()?, name, forget)?;
    let reason = preview.warnings.first().cloned().unwrap_or_default();
    apply(
        ctx,
        opened,
        preview,
        |ctx| {
            Ok(VmCommand::Delete {
                name: name.clone(),
                forget,
                typed: Some(confirm::name(ctx, name.as_str(), &reason)?),
            })
        },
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

/// Shows the preview, submits the command that `confirmed` returns, and polls the VM's record until
/// `outcome` returns a result. `outcome` receives the record and the captain's answer to the
/// command.
fn apply(
    ctx: &mut CliContext<'_>,
    opened: &OpenStore,
    preview: VmPreview,
    confirmed: impl FnOnce(&mut CliContext<'_>) -> CliResult<VmCommand>,
    outcome: impl Fn(Option<&Vm>, &str) -> Option<Result<String, Diagnostic>>,
) -> CliResult {
    let mut lines = vec![preview.title.clone()];
    lines.extend(preview.fields.iter().map(|(label, it)| field(label, it)));
    lines.extend(preview.warnings.iter().map(|it| field("Warning", it)));
    let waits = !ctx.flags.plan_only && ctx.flags.wait != Some(false);
    if !ctx.flags.plan_only {
        lines.iter().try_for_each(|line| ctx.note(line))?;
        let command = CommandKind::Vm(confirmed(ctx)?);
        let mut message = session::submit(ctx, opened, command)?.to_string();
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
                Some(_) => Some("halted until `pooldeck stop --clear`".to_owned()),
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
