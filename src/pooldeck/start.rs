//! Parses the command line and runs the selected command.
//!
//! Starts the terminal UI for the dashboard, `wall` and `demo`, and creates the SSH client for
//! `captain` and `recover`.

use std::{
    env,
    ffi::OsString,
    fmt::Display,
    io::{self, IsTerminal},
    process::ExitCode,
    sync::Arc,
    time::Duration,
};

use jiff::Timestamp;
use pooldeck_captain::{
    CaptainOptions, ExitReason, InventoryProvider, PollIntervals, services::logs::SshLogReader,
};
use pooldeck_client::declarative::PoolFile;
use pooldeck_external::{
    k8s::watch::KubeApi,
    ssh::openssh::{OpenSsh, SshOptions},
};
use pooldeck_model::{Diagnostic, ErrorKind, auth::token::TokenRole, shell};
use pooldeck_recovery::{RecoveryKey, collect};
use pooldeck_sim::demo::{self, DemoOptions};
use pooldeck_state::store::{
    RECOVERY_KEY_FILE, Store,
    actor::actor,
    location::{DefaultLocations, StoreLocation},
    snapshot::Snapshot,
};
use pooldeck_status::time_zone;
use pooldeck_tui::wall::{
    self,
    feed::FeedMessage,
    publish::{self, PublishOptions},
};
use tokio::runtime::Runtime;

use crate::{
    api::{ApiServer, ServerOptions, ServerTls},
    cli::{
        self, CaptainArgs, Cli, CliCommand, CliContext, CliError, CliExit, CliResult, DemoArgs,
        DisplayFlags, ListenArgs, RecoverArgs, WallArgs, session, wrong_fleet,
    },
    logging::{self, Destination},
};

const DEMO_NOTICE: &str =
    "Demo: all servers are simulated. Watch \"lab\" heal and \"batch\" scale up";

/// Parses the command line, runs the command and returns its exit code.
pub fn main() -> ExitCode {
    logging::install_error_handler();

    let args = Cli::try_parse_from(env::args_os()).unwrap_or_else(|error| error.exit());
    if matches!(
        args.command,
        Some(CliCommand::Captain(_) | CliCommand::Demo(_))
    ) {
        pooldeck_captain::use_one_malloc_arena();
    }

    let ctx = &mut CliContext {
        global: args.global,
        flags: args.flags,
        interactive: io::stdin().is_terminal() && io::stderr().is_terminal(),
        stdout: &mut io::stdout().lock(),
        stderr: &mut io::stderr(),
        stdin: &mut io::stdin().lock(),
    };

    let result = match &args.command {
        None => match &args.change {
            Some((spec, arguments)) => cli::execute(ctx, spec, &**arguments),
            None => dashboard(ctx, &args.display),
        },
        Some(CliCommand::Fleet(command)) => cli::dispatch(ctx, command),
        Some(CliCommand::Recover(args)) => recover(ctx, args),
        Some(CliCommand::Wall(args)) => wall(ctx, args),
        Some(CliCommand::Demo(args)) => demo(ctx, args),
        Some(CliCommand::Captain(args)) => captain(ctx, args),
        Some(CliCommand::Completions { shell }) => cli::completions(ctx, *shell),
        Some(CliCommand::Man { directory }) => cli::man_pages(ctx, directory),
        Some(CliCommand::Version) => ctx.print_all(Cli::command().render_version().lines()),
        Some(CliCommand::Schema { pools: true }) => ctx.print_json(&PoolFile::schema()),
        Some(CliCommand::Schema { pools: false }) => ctx.print_json(&cli::schema::<FeedMessage>()),
    };
    ExitCode::from(result.unwrap_or_else(|error| ctx.report(error)).code())
}

/// Opens the dashboard, starting a captain if necessary.
fn dashboard(ctx: &mut CliContext<'_>, display: &DisplayFlags) -> CliResult {
    let mut options = dashboard_options(ctx, display)?;
    let Some((opened, launcher)) = session::open_for_dashboard(ctx)? else {
        return ctx.print_all([session::no_inventory()]);
    };

    options.autostart = launcher.map(|launcher| -> pooldeck_tui::AutostartFn {
        Arc::new(move || launcher.ensure_running())
    });
    options.inventory = session::inventory_path(ctx);
    options.settings.demo = opened.is_demo()?;

    if opened.store.remote().is_some() {
        let snapshot = opened.snapshot()?;
        let token = opened.rights(&snapshot);
        options.settings.read_only |= token.is_some_and(|token| token.role == TokenRole::Viewer);
        options.settings.scoped = token.is_some_and(|token| !token.pools.is_empty());
    }
    options.settings.remote = opened.store.remote().is_some();

    if !options.settings.demo {
        options.pool_command = own_command(ctx, "pool")?;
        options.server_command = own_command(ctx, "server")?;
    }
    options.logs = Some(cli::log_reader(ctx, &opened)?);
    options.bundle_command = own_command(ctx, "support-bundle")?;

    pooldeck_tui::dashboard(Arc::clone(&opened.store), options).map_err(terminal_error)?;

    let snapshot = opened.snapshot()?;
    for run in snapshot.runs.values().filter(|run| run.is_open()) {
        let (id, status) = (run.id(), snapshot.detached_status(run));
        ctx.note(format!("run {id} {status}: {}", run.plan().summary.title))?;
        ctx.hint(format!(
            "follow it with {}",
            shell!("pooldeck run show {} --wait", id)
        ))?;
    }
    Ok(CliExit::Success)
}

fn dashboard_options(
    ctx: &CliContext<'_>,
    display: &DisplayFlags,
) -> CliResult<pooldeck_tui::DashboardOptions> {
    if let Some(theme) = &display.theme {
        pooldeck_tui::Theme::from_flag(theme).map_err(|error| invalid_flag("--theme", error))?;
    }

    let mut options = pooldeck_tui::DashboardOptions::new(actor());
    options.theme.clone_from(&display.theme);
    options.settings.appearance.ascii |= display.ascii;
    options.slow_link = display.slow_link;
    options.settings.read_only = ctx.global.read_only;
    options.settings.program = ctx.global.program();
    Ok(options)
}

/// Returns the command line `pooldeck [flags] SUBCOMMAND`. The dashboard runs it as a child process,
/// because it opens no SSH connections itself.
fn own_command(ctx: &CliContext<'_>, subcommand: &str) -> io::Result<Vec<OsString>> {
    let mut command = vec![env::current_exe()?.into_os_string()];
    command.extend(ctx.global.fleet_args());
    command.push(subcommand.into());
    Ok(command)
}

/// Runs a simulated fleet with its captain and, unless it is headless, a dashboard.
fn demo(ctx: &mut CliContext<'_>, args: &DemoArgs) -> CliResult {
    ctx.require_writable()?;
    let options = DemoOptions {
        servers: args.servers as usize,
        seed: args.seed,
    };
    let mut demo = demo::demo(options, ctx.global.store.as_deref())?;

    let location = StoreLocation::resolve(Some(&demo.location), &DefaultLocations::detect()?)?;
    let view = PublishOptions {
        title: Some("pooldeck demo".to_owned()),
        ..PublishOptions::default()
    };
    // Must be dropped before `demo`, which may delete the directory.
    let _publisher = publish::start(&demo.store, &location, view)?;

    // Makes printed commands refer to the demo's store.
    ctx.global.store = Some(demo.location.clone());
    let logs = Arc::new(SshLogReader {
        transport: demo.transport.clone(),
        runtime: demo.handle.clone(),
    });
    let api = listen(&demo.store, &args.api, logs.clone())?;
    if let Some(server) = &api {
        ctx.note(format!("serving the API at {}", server.url()))?;
        ctx.hint("create a token with `pooldeck token create NAME --role admin`")?;
    }
    // Without the socket, only other processes lack the logs, and they report that themselves.
    drop(cli::demo_logs::serve(Arc::clone(&demo.store), logs.clone()));

    if args.headless {
        ctx.note("the simulated fleet is running; try `pooldeck pool list`")?;
        ctx.note(DEMO_NOTICE)?;
        demo.wait()?;
    } else if args.wall {
        let paths = publish::view_paths(None, Some(&demo.location))?;
        let mut model = wall_model();
        model.appearance.ascii |= args.display.ascii;
        wall::wall(wall::ViewSource::File(paths), model).map_err(terminal_error)?;
    } else {
        let mut options = dashboard_options(ctx, &args.display)?;
        options.settings.demo = true;
        options.operator = "you".into();
        options.logs = Some(logs);
        options.bundle_command = own_command(ctx, "support-bundle")?;
        pooldeck_tui::dashboard(Arc::clone(&demo.store), options).map_err(terminal_error)?;
    }
    Ok(CliExit::Success)
}

fn recover(ctx: &mut CliContext<'_>, args: &RecoverArgs) -> CliResult {
    let runtime = Runtime::new()?;
    cli::recover(ctx, args, |servers, fleet| {
        let collect = async {
            let transport = transport()?;
            Box::pin(collect::collect_evidence(
                &transport,
                servers,
                fleet,
                !args.no_backup,
                Timestamp::now,
            ))
            .await
        };
        runtime.block_on(collect)
    })
}

fn wall(ctx: &mut CliContext<'_>, args: &WallArgs) -> CliResult {
    let source = if let Some(via) = &args.via {
        wall::ViewSource::Via(via.parse().map_err(|error| invalid_flag("--via", error))?)
    } else if let (None, Some(urls)) = (&args.view, &ctx.global.api) {
        // Report a bad URL or a missing token now. A captain that is down is shown on the wall.
        session::api(ctx)?;
        wall::ViewSource::Api(urls.clone())
    } else {
        let paths = publish::view_paths(args.view.clone(), ctx.global.store.as_deref())?;
        wall::ViewSource::File(paths)
    };

    if args.feed {
        return print_feed(ctx, source);
    }

    let model = wall::WallModel {
        page_seconds: args.page_seconds,
        dim: args.dim,
        ignore_keys: args.ignore_keys,
        ..wall_model()
    };
    wall::wall(source, model).map_err(terminal_error)?;
    Ok(CliExit::Success)
}

fn wall_model() -> wall::WallModel {
    let appearance = pooldeck_tui::Appearance::detect(|name| env::var(name).ok());
    wall::WallModel {
        console: env::var("TERM").is_ok_and(|term| term.starts_with("linux")),
        ..wall::WallModel::new(Timestamp::now(), time_zone::local(), appearance)
    }
}

/// Prints the wall's view as JSON lines until stdout closes.
fn print_feed(ctx: &mut CliContext<'_>, source: wall::ViewSource) -> CliResult {
    let mut written = Ok(());
    source.follow(|message| {
        let line = serde_json::to_string(&message).map_err(io::Error::from);
        written = line.and_then(|line| {
            writeln!(ctx.stdout, "{line}")?;
            ctx.stdout.flush()
        });
        written.is_ok()
    });
    cli::ignore_closed_pipe(written)?;
    Ok(CliExit::Success)
}

/// Runs the captain until it is idle, terminated or fenced.
fn captain(ctx: &mut CliContext<'_>, args: &CaptainArgs) -> CliResult {
    ctx.require_writable()?;
    session::require_local(ctx)?;
    let audit_log = args.audit_log.as_deref().map(str::parse).transpose();
    let audit_log = audit_log.map_err(|hint: &str| {
        CliError::Usage(Diagnostic::invalid_input("invalid `--audit-log`", hint))
    })?;

    let destination = if args.detached {
        Destination::OwnFile
    } else {
        Destination::Inherited
    };
    logging::start(destination).map_err(CliError::Usage)?;
    if args.detached {
        // Survive a logout. This fails only for a process group leader, which we are not when
        // another command starts us.
        _ = rustix::process::setsid();
    }

    let inventory = session::inventory_path(ctx).ok_or_else(session::no_inventory)?;
    session::upgrade_store(ctx)?;
    let opened = session::open_or_create(ctx)?;
    wrong_fleet::refuse_captain(ctx, &opened)?;
    tracing::info!(version = %env!("CARGO_PKG_VERSION"), store = %opened.store.location(), "starting the captain");

    let recovery_key = opened.store.local_file(RECOVERY_KEY_FILE);
    // Once a pool exists, a new key would silently invalidate the operator's copy. An alert reports
    // the missing file instead.
    if let Some(file) = &recovery_key
        && Snapshot::read_durable(&*opened.store)?
            .fleet
            .pools
            .is_empty()
    {
        RecoveryKey::create_if_missing(file)?;
    }

    let view = PublishOptions {
        file: args.view.clone(),
        group: args.view_group.clone(),
        title: args.site_name.clone(),
    };
    let _publisher = publish::start(&opened.store, &opened.location, view)?;

    let runtime = Runtime::new()?;
    let ssh = Arc::new(runtime.block_on(async { transport() })?);
    // A temporary captain may inherit POOLDECK_LISTEN, but would stop serving at any time.
    let api = if args.until_idle {
        None
    } else {
        let logs = SshLogReader {
            transport: ssh.clone(),
            runtime: runtime.handle().clone(),
        };
        listen(&opened.store, &args.api, Arc::new(logs))?
    };
    if let Some(server) = &api {
        tracing::info!("serving the API at {}", server.url());
    }
    if audit_log.is_some() && !args.until_idle {
        tracing::info!("audit entries are exported only while this captain is the active one");
    }

    let api_certificate = if api.is_some() {
        args.api.tls_cert.clone()
    } else {
        None
    };
    let intervals = PollIntervals {
        sample: Duration::from_secs(args.probe_interval),
        ..PollIntervals::default()
    };
    let options = CaptainOptions {
        unreachable_timeout: Duration::from_secs(args.unreachable_timeout),
        intervals: Arc::new(move || intervals),
        recovery_key,
        audit_log,
        api_certificate,
        ..CaptainOptions::for_this_host(InventoryProvider::Path(inventory), args.until_idle)
    };

    let reason = runtime.block_on(async {
        let api = Arc::new(KubeApi::new(Arc::clone(&ssh)));
        pooldeck_captain::captain(opened.store, ssh, api, options)
            .await
            .map_err(CliError::from)
    })?;

    Ok(log_exit(&reason))
}

/// Logs why the captain exits, and returns its exit status.
fn log_exit(reason: &ExitReason) -> CliExit {
    match reason {
        ExitReason::AlreadyRunning => tracing::warn!("exiting: another captain holds the lease"),
        ExitReason::Idle => tracing::info!("exiting: no open runs and no clients"),
        ExitReason::Terminated => {
            tracing::info!("exiting on signal; steps in progress continue on their servers");
        }
        ExitReason::Fenced(cause) => {
            tracing::error!("exiting: the captain lost its lease: {cause}");
            return CliExit::Failure;
        }
    }
    CliExit::Success
}

/// Starts the HTTP API if `--listen` is set.
fn listen(
    store: &Arc<dyn Store>,
    args: &ListenArgs,
    logs: Arc<SshLogReader>,
) -> CliResult<Option<ApiServer>> {
    let Some(address) = args.listen else {
        return Ok(None);
    };

    let tls = args
        .tls_cert
        .clone()
        .zip(args.tls_key.clone())
        .map(|(certificate, key)| ServerTls { certificate, key });
    let server = ApiServer::start(
        Arc::clone(store),
        ServerOptions {
            address,
            tls,
            logs: Some(logs),
        },
    )?;

    Ok(Some(server))
}

fn transport() -> Result<OpenSsh, Diagnostic> {
    OpenSsh::new(SshOptions::from_env()).map_err(|error| {
        Diagnostic::new(ErrorKind::Io, "failed to initialize SSH").with_cause(error)
    })
}

fn invalid_flag(flag: &str, cause: impl Display) -> CliError {
    let message = format!("invalid value for `{flag}`");
    CliError::Usage(Diagnostic::new(ErrorKind::InvalidInput, message).with_cause(cause))
}

/// Converts an error of the dashboard or wall, which has restored the terminal by now.
#[expect(clippy::needless_pass_by_value, reason = "passed to `map_err`")]
fn terminal_error(report: color_eyre::Report) -> Diagnostic {
    // A bare I/O error does not say what failed, so it needs color-eyre's report with its location.
    if report.is::<io::Error>() {
        return Diagnostic::new(ErrorKind::Io, "unexpected error")
            .with_cause(format!("{report:?}"));
    }
    Diagnostic::new(ErrorKind::Io, format!("{report:#}"))
}
