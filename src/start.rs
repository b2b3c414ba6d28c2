//! Wires up the commands that need a terminal or a transport: dashboard, wall, demo, captain and
//! recovery.

use std::{ffi::OsString, io, path::PathBuf, sync::Arc, time::Duration};

use jiff::Timestamp;
use pooldeck::{
    captain,
    captain::{ControllerOptions, ExitReason, InventoryProvider},
    cli,
    cli::{
        CliCommand, CliContext, CliError, CliExit, CliResult, DashboardSession, DisplayArgs,
        PublishArgs, RecoverArgs, WallArgs,
    },
    k8s::watch::KubeApi,
    model::{Diagnostic, ErrorKind},
    recovery::collect,
    sim::demo,
    ssh::{openssh, openssh::OpenSsh},
    store::{
        Store,
        actor::actor,
        location::{DefaultLocations, StoreLocation},
        snapshot::Snapshot,
    },
    tui, wall,
    wall::{
        feed, publish,
        publish::{PublishOptions, start},
    },
};

/// Opens the dashboard, starting a captain if necessary.
pub fn dashboard(ctx: &mut CliContext<'_>, display: &DisplayArgs) -> CliResult {
    let Some(DashboardSession { store, summons }) = cli::ready(ctx)? else {
        return ctx.print_all([cli::no_inventory().to_string()]);
    };
    let mut options = dashboard_options(ctx, display);
    options.autostart = summons.map(|it| -> tui::AutostartFn {
        Arc::new(move || it.call().map_err(|failure| failure.to_string()))
    });
    options.kubeconfig = kubeconfig_command(ctx);
    run_dashboard(&store, options)?;
    let snapshot = Snapshot::read(&*store)?;
    for run in snapshot.runs.values().filter(|run| run.is_open()) {
        let (id, title, state) = (
            run.id(),
            &run.plan().summary.title,
            snapshot.detached_status(run),
        );
        ctx.note(format!(
            "run {id} {state}: {title}; `pooldeck run show {id}` follows it"
        ))?;
    }
    Ok(CliExit::Success)
}

fn dashboard_options(ctx: &CliContext<'_>, display: &DisplayArgs) -> tui::DashboardOptions {
    let mut options = tui::DashboardOptions::new(actor());
    options.theme.clone_from(&display.theme);
    options.appearance.ascii |= display.ascii;
    options.slow_link = display.slow_link;
    options.read_only = ctx.common.read_only;
    options.program = ctx.common.program();
    options
}

fn run_dashboard(store: &Arc<dyn Store>, options: tui::DashboardOptions) -> CliResult {
    tui::dashboard(Arc::clone(store), options)
        .map_err(|report| CliError::Failed(format!("{report:#}")))?;
    Ok(CliExit::Success)
}

/// Returns the command that the dashboard runs to get a kubeconfig; it opens no connections itself.
fn kubeconfig_command(ctx: &CliContext<'_>) -> Vec<OsString> {
    let Ok(program) = std::env::current_exe() else {
        return Vec::new();
    };
    let mut command = vec![program.into_os_string()];
    command.extend(ctx.common.fleet_flags());
    command.extend(["pool", "kubeconfig"].map(OsString::from));
    command
}

pub fn process(ctx: &mut CliContext<'_>, command: &CliCommand, display: &DisplayArgs) -> CliResult {
    match command {
        CliCommand::Captain {
            until_idle,
            away: unreachable_timeout,
            detached,
            publish,
        } => {
            if *detached {
                leave_session();
            }
            captain(
                ctx,
                *until_idle,
                Duration::from_secs(*unreachable_timeout),
                publish,
            )
        }
        CliCommand::Recover(args) => recover(ctx, args),
        CliCommand::Wall(args) => wall(ctx, args),
        CliCommand::Demo {
            servers,
            seed,
            headless,
        } => demo(ctx, display, *servers, *seed, *headless),
        _ => Ok(CliExit::Success),
    }
}

const DEMO_NOTICE: &str = "a demo: no server is real, and beside you a simulated operator resizes batch; its runs bear that name";

/// Runs a simulated fleet with its captain and, unless `headless`, a dashboard.
fn demo(
    ctx: &mut CliContext<'_>,
    display: &DisplayArgs,
    servers: u32,
    seed: u64,
    headless: bool,
) -> CliResult {
    ctx.require_writable()?;
    let options = demo::DemoOptions {
        servers: servers as usize,
        seed,
    };
    let mut demo = demo::demo(options, ctx.common.store.as_deref())?;
    let location = StoreLocation::resolve(Some(&demo.location), &DefaultLocations::detect()?)?;
    // Must be dropped before `demo`, which may delete the directory.
    let _publisher = start(&demo.store, &location, PublishOptions::default())?;
    // Makes printed commands refer to the demo's store.
    ctx.common.store = Some(demo.location.clone());
    if headless {
        ctx.note(format!(
            "a simulated fleet lives in {}; try `pooldeck pool list`\n{DEMO_NOTICE}",
            demo.location
        ))?;
        demo.wait()?;
        return Ok(CliExit::Success);
    }
    let mut options = dashboard_options(ctx, display);
    options.greeting = Some(DEMO_NOTICE.to_owned());
    run_dashboard(&demo.store, options)
}

fn recover(ctx: &mut CliContext<'_>, args: &RecoverArgs) -> CliResult {
    cli::recover(ctx, args, |servers, fleet| {
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .enable_all()
            .build()
            .map_err(|error| Diagnostic::new(ErrorKind::Io, error.to_string()))?;
        runtime.block_on(async {
            let ssh = OpenSsh::new(openssh::SshOptions::from_env());
            let ssh = ssh.map_err(|error| Diagnostic::new(ErrorKind::Io, error.to_string()))?;
            collect::collect_evidence(&ssh, servers, fleet, !args.no_backup, Timestamp::now).await
        })
    })
}

fn wall(ctx: &mut CliContext<'_>, args: &WallArgs) -> CliResult {
    let source = if let Some(via) = &args.via {
        let via = via.parse();
        wall::ViewSource::Via(via.map_err(|reason| CliError::Usage(format!("`--via`: {reason}")))?)
    } else {
        let store = ctx.common.store.as_deref();
        let paths = publish::view_paths(args.view.clone(), store)?;
        if args.feed {
            return feed(ctx, paths);
        }
        wall::ViewSource::File(paths)
    };
    let options = wall::WallOptions {
        source,
        page_seconds: args.page_seconds,
        dim: args.dim,
        ignore_keys: args.ignore_keys,
        appearance: tui::Appearance::of(|name| std::env::var(name).ok()),
        now: Timestamp::now,
    };
    wall::wall(options).map_err(|report| CliError::Failed(format!("{report:#}")))?;
    Ok(CliExit::Success)
}

/// Prints the wall's view as JSON lines until stdout closes.
fn feed(ctx: &mut CliContext<'_>, paths: Vec<PathBuf>) -> CliResult {
    let mut written = Ok(());
    feed::follow(paths, Timestamp::now, |feed| {
        let line = serde_json::to_string(&feed).map_err(io::Error::from);
        written = line.and_then(|line| {
            writeln!(ctx.stdout, "{line}")?;
            ctx.stdout.flush()
        });
        written.is_ok()
    });
    written.map_err(CliError::from)?;
    Ok(CliExit::Success)
}

/// Runs the captain until it is idle, terminated or fenced.
fn captain(
    ctx: &mut CliContext<'_>,
    until_idle: bool,
    unreachable_timeout: Duration,
    publish: &PublishArgs,
) -> CliResult {
    let inventory = cli::inventory_place(ctx).ok_or_else(cli::no_inventory)?;
    let opened = cli::store(ctx)?;
    let view_options = PublishOptions {
        file: publish.view.clone(),
        group: publish.view_group.clone(),
        title: publish.room.clone(),
    };
    let _publisher = start(&opened.store, &opened.place, view_options)?;
    let store = opened.store;
    let options = ControllerOptions {
        unreachable_timeout,
        ..ControllerOptions::for_this_host(InventoryProvider::Path(inventory), until_idle)
    };
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .enable_all()
        .build()
        .map_err(failed)?;
    let exit = runtime.block_on(async {
        let ssh = Arc::new(OpenSsh::new(openssh::SshOptions::from_env()).map_err(failed)?);
        let exit = captain::captain(
            store,
            Arc::clone(&ssh),
            Arc::new(KubeApi::new(ssh)),
            options,
        )
        .await;
        exit.map_err(CliError::from)
    })?;
    match exit {
        ExitReason::AlreadyRunning => {
            ctx.note("another captain holds the lease: this one is not needed")?;
        }
        ExitReason::Idle => ctx.note("nobody looks and nothing runs: the captain ends")?,
        ExitReason::Terminated => {
            ctx.note("the captain was told to end; what runs on servers goes on there")?;
        }
        ExitReason::Fenced(reason) => return Err(CliError::Failed(reason)),
    }
    Ok(CliExit::Success)
}

/// Detaches from the terminal so that the captain survives a logout.
#[expect(
    unsafe_code,
    reason = "setsid has no safe form; it only fails for a group leader, which stays where it is"
)]
fn leave_session() {
    // SAFETY: setsid takes no pointers and touches no memory of ours.
    unsafe { libc::setsid() };
}

fn failed(error: impl std::fmt::Display) -> CliError {
    CliError::Failed(error.to_string())
}
