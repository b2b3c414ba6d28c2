//! `pooldeck support-bundle`: collects what a bug report needs into one archive.
//!
//! It never starts a captain. Whatever cannot be read is listed in the manifest, and the rest is written.

mod masking;
mod server_logs;

use std::{
    collections::BTreeMap,
    env::consts::{ARCH, OS},
    fs::{self, File},
    io::{self, Read, Seek, SeekFrom},
    path::{Path, PathBuf},
    process::{Command, Stdio},
};

use clap::Args;
use jiff::{SignedDuration, Timestamp};
use pooldeck_captain::services::logs::{Redactor, Tarball, last_lines};
use pooldeck_model::{
    Diagnostic, ErrorKind, Server, ServerName, host::proxmox::ProxmoxSettings,
    pool::automation::parse_duration, text::plural::count,
};
use pooldeck_planner::plan::command::PROGRAM;
use pooldeck_state::{
    run::Run,
    store::{
        location::{DefaultLocations, StoreLocation},
        upgrade::FORMAT,
    },
};
use pooldeck_status::FleetStatus;
use schemars::JsonSchema;
use serde::Serialize;
use serde_json::{Value, json};

use self::{
    masking::{mask_names, secrets},
    server_logs::{add_server_logs, log_request, require_managed},
};
use super::{
    Cli, CliCommand, CliContext, CliError, CliExit, CliResult, GlobalFlags, doctor,
    pool_logs::require_new_file, session,
};
use crate::json::{PoolDetailJson, ServerDetailJson};

const RECENT_RUNS: usize = 10;
const MAX_LOG_BYTES: usize = 256 << 10;

#[derive(Debug, Args)]
pub struct SupportBundleArgs {
    /// Collect only log entries newer than this, up to 168h
    #[arg(long, value_name = "DURATION", default_value = "24h", value_parser = parse_duration)]
    since: SignedDuration,
    /// Also collect the logs of these servers
    #[arg(long = "server", value_name = "SERVER", num_args = 1..)]
    servers: Vec<ServerName>,
    /// Replace addresses and the names of servers, pools, zones, hosts and users with placeholders
    #[arg(long)]
    mask_names: bool,
    /// New tar.gz file to write [default: ./pooldeck-support-TIME.tar.gz]
    #[arg(long, value_name = "FILE")]
    file: Option<PathBuf>,
}

/// Output of `support-bundle`.
#[derive(Serialize, JsonSchema)]
pub struct SupportBundleJson {
    /// The absolute path of the archive.
    file: String,
    /// With `--mask-names`, the file that maps the placeholders to the names. It is not for sharing.
    legend: Option<String>,
    /// The number of files in the archive.
    files: usize,
    missing: Vec<MissingPart>,
}

/// A part of a support bundle that could not be collected.
#[derive(Serialize, JsonSchema)]
struct MissingPart {
    part: String,
    error: Diagnostic,
}

/// The unmasked contents of a bundle.
#[derive(Default)]
struct Bundle {
    /// By path.
    files: BTreeMap<String, String>,
    missing: Vec<MissingPart>,
}

impl Bundle {
    /// Adds a file, or records it as missing if `text` is an error.
    fn add(&mut self, path: impl Into<String>, text: CliResult<String>) {
        match text {
            Ok(text) => {
                self.files.insert(path.into(), text);
            }
            Err(error) => self.add_missing(path, error),
        }
    }

    fn add_json(&mut self, path: impl Into<String>, document: &impl Serialize) {
        let text = serde_json::to_string_pretty(document);
        self.add(path, text.map_err(|error| io::Error::from(error).into()));
    }

    fn add_missing(&mut self, part: impl Into<String>, error: CliError) {
        let error = match error {
            CliError::Failed(error) | CliError::Usage(error) => error,
            // The causes may quote Ansible's output, which can contain any variable.
            CliError::Inventory(errors) => {
                let messages: Vec<_> = errors.into_iter().map(|error| error.message).collect();
                Diagnostic::new(ErrorKind::InvalidInput, messages.join("; "))
            }
            CliError::Io(error) => Diagnostic::new(ErrorKind::Io, error.to_string()),
        };
        let part = part.into();
        self.missing.push(MissingPart { part, error });
    }
}

/// The servers and Proxmox settings of the inventory files and of the store, which may differ.
#[derive(Default)]
struct Settings {
    servers: Vec<Server>,
    proxmox: Vec<ProxmoxSettings>,
}

/// Collects the bundle, masks its secrets and optionally its names, and writes the archive.
pub fn support_bundle(ctx: &mut CliContext<'_>, args: &SupportBundleArgs) -> CliResult {
    log_request(None, Vec::new(), args)
        .validate()
        .map_err(CliError::Usage)?;

    let now = ctx.now();
    let name = format!("pooldeck-support-{}", now.strftime("%Y%m%dT%H%M%SZ"));
    let file = args
        .file
        .clone()
        .unwrap_or_else(|| format!("{name}.tar.gz").into());
    let legend_file = args
        .mask_names
        .then(|| file.with_added_extension("names.txt"));
    require_new_file(&file)?;
    if let Some(path) = &legend_file {
        require_new_file(path)?;
    }

    let mut bundle = Bundle::default();
    let mut settings = Settings::default();
    bundle.add("versions.txt", Ok(versions()));
    // The inventory comes first: reading it makes its SSH options and sudo passwords usable for
    // collecting the servers' logs.
    add_inventory(ctx, &mut bundle, &mut settings);
    let status = add_store(ctx, &mut bundle, &mut settings, args)?;

    bundle.add("doctor.txt", output_of(ctx, "doctor"));
    let store = local_store(ctx);
    if status.is_none() && args.mask_names {
        let message = "its names cannot be masked without the store";
        let error = CliError::failed(ErrorKind::Unavailable, message, "omit `--mask-names`");
        bundle.add_missing("the captain's log", error);
    } else {
        add_captain_logs(&mut bundle, store.as_ref(), now - args.since);
    }

    let known_secrets = secrets(&settings, status.as_ref(), store.as_ref());
    let redactor = Redactor::new(known_secrets).map_err(io::Error::other)?;
    // The manifest quotes errors, so it is added before the redaction.
    bundle.add_json(
        "manifest.json",
        &json!({
            "collected_at": now,
            "since_seconds": args.since.as_secs(),
            "names_masked": args.mask_names,
            "missing": bundle.missing,
        }),
    );
    for text in bundle.files.values_mut() {
        *text = redactor.redact(text);
    }

    // Names are masked last. A secret that contains a name would no longer be recognized
    // afterwards.
    let mut legend = None;
    if let Some(path) = &legend_file {
        let names = mask_names(&mut bundle, &settings, status.as_ref())?;
        let written = pooldeck_client::write_private(path, names.as_bytes())?;
        legend = Some(written.display().to_string());
    }

    let mut archive = Tarball::new(name, now);
    for (path, text) in &bundle.files {
        archive.append(path, text.as_bytes())?;
    }
    let file = pooldeck_client::write_private(&file, &archive.finish()?)?;

    let result = SupportBundleJson {
        file: file.display().to_string(),
        legend,
        files: bundle.files.len(),
        missing: bundle.missing,
    };
    print_result(ctx, result)
}

/// Adds the operator's inventory, if there is one, to `bundle` and `settings`.
fn add_inventory(ctx: &CliContext<'_>, bundle: &mut Bundle, settings: &mut Settings) {
    if session::inventory_path(ctx).is_none() {
        return;
    }

    match session::inventory(ctx) {
        Ok(inventory) => {
            bundle.add_json(
                "inventory.json",
                &describe_servers(inventory.servers.values()),
            );
            settings.servers.extend(inventory.servers.into_values());
            settings
                .proxmox
                .extend(inventory.proxmox.as_deref().cloned());
        }
        Err(error) => bundle.add_missing("the current inventory", error),
    }
}

/// Adds everything that needs the store, including the servers' logs.
///
/// Returns the fleet's status, or `None` if the store cannot be read.
fn add_store(
    ctx: &mut CliContext<'_>,
    bundle: &mut Bundle,
    settings: &mut Settings,
    args: &SupportBundleArgs,
) -> CliResult<Option<FleetStatus>> {
    let result = doctor::open(ctx).and_then(|opened| Ok((opened.status()?, opened)));
    let (status, opened) = match result {
        Ok(read) => read,
        Err(error) => {
            bundle.add_missing("the store", error.into());
            return Ok(None);
        }
    };

    require_managed(&status, &args.servers)?;
    add_fleet(ctx, bundle, &status);
    add_server_logs(ctx, bundle, &opened, &status, args)?;

    settings
        .servers
        .extend(status.snapshot.fleet.servers.values().cloned());
    settings
        .proxmox
        .extend(status.snapshot.inventory.proxmox.as_deref().cloned());
    Ok(Some(status))
}

fn print_result(ctx: &mut CliContext<'_>, result: SupportBundleJson) -> CliResult {
    if ctx.flags.json {
        return ctx.print_json(&result);
    }

    let files = count(result.files, "file");
    let missing = result.missing.len();
    for MissingPart { part, error } in result.missing {
        ctx.warn(format!("missing {part}: {}", error.summary()))?;
    }
    ctx.print(format!("wrote {}: {files}, {missing} missing", result.file))?;

    ctx.hint(match result.legend {
        Some(legend) => {
            format!("look through it before you share it, and keep {legend} to yourself")
        }
        None => {
            "secrets are masked; to mask names and addresses too, add `--mask-names`".to_owned()
        }
    })?;
    Ok(CliExit::Success)
}

/// Describes the versions of pooldeck and of this host's operating system, kernel and ssh.
fn versions() -> String {
    let features = if cfg!(feature = "etcd") {
        "with"
    } else {
        "without"
    };

    let release = fs::read_to_string("/etc/os-release").unwrap_or_default();
    let release = release
        .lines()
        .find_map(|line| line.strip_prefix("PRETTY_NAME="));
    let kernel = fs::read_to_string("/proc/sys/kernel/osrelease").unwrap_or_default();

    let ssh = match pooldeck_client::ssh_command().arg("-V").output() {
        Ok(output) => String::from_utf8_lossy(&output.stderr).trim().to_owned(),
        Err(error) => format!("ssh: {error}"),
    };

    format!(
        "pooldeck {} for {ARCH} {OS}, {features} the etcd store, store format {FORMAT}\n{}, kernel {}\n{ssh}\n",
        env!("CARGO_PKG_VERSION"),
        release.unwrap_or("unknown system").trim_matches('"'),
        kernel.trim(),
    )
}

/// Returns the settings that pooldeck has read for each server. No other Ansible variable is included.
fn describe_servers<'a>(servers: impl Iterator<Item = &'a Server>) -> Vec<Value> {
    servers
        .map(|server| {
            let mut settings = json!(server);
            // This form has digests in place of the CA certificates, which name the site.
            settings["repos"] = json!(server.repos.settings());
            settings["repos"]["version"] = json!(server.repos.version);
            settings["repos"]["releases"] = json!(server.repos.releases);
            settings
        })
        .collect()
}

/// Runs a command of pooldeck in this process, read-only, and returns what it prints.
fn output_of(ctx: &CliContext<'_>, arguments: &str) -> CliResult<String> {
    let words = [PROGRAM].into_iter().chain(arguments.split(' '));
    let cli = Cli::try_parse_from(words).map_err(io::Error::other)?;

    let mut output = Vec::new();
    let mut nested = CliContext {
        global: GlobalFlags {
            read_only: true,
            ..ctx.global.clone()
        },
        flags: cli.flags,
        stdout: &mut output,
        stderr: &mut io::sink(),
        stdin: &mut io::empty(),
        interactive: false,
    };

    if let Some(CliCommand::Fleet(command)) = &cli.command {
        super::dispatch(&mut nested, command)?;
    }
    Ok(String::from_utf8_lossy(&output).into_owned())
}

/// Adds the output of the status commands, the recent runs, and the details of all servers and
/// pools.
fn add_fleet(ctx: &CliContext<'_>, bundle: &mut Bundle, status: &FleetStatus) {
    let fleet = &status.snapshot.fleet;
    // If the inventory files could not be read, fall back on the servers in the store.
    if !bundle.files.contains_key("inventory.json") {
        bundle.add_json("inventory.json", &describe_servers(fleet.servers.values()));
    }

    for (path, arguments) in [
        ("status.txt", "status"),
        ("alerts.json", "alert list -o json"),
        ("fleet.json", "fleet show -o json"),
        ("timeline.txt", "timeline --since 168h"),
        ("runs/list.txt", "run list"),
    ] {
        bundle.add(path, output_of(ctx, arguments));
    }

    for id in recent_runs(status).map(Run::id) {
        bundle.add(
            format!("runs/{id}.txt"),
            output_of(ctx, &format!("run show {id} -v")),
        );
        let log = output_of(ctx, &format!("run logs {id}"));
        bundle.add(
            format!("runs/{id}.log"),
            log.map(|log| tail(log.as_bytes())),
        );
    }

    let servers = status
        .servers
        .iter()
        .map(|row| ServerDetailJson::new(status, row));
    bundle.add_json("servers.json", &servers.collect::<Vec<_>>());

    let pools = status.pools.iter().filter_map(|row| {
        let pool = fleet.pools.get(&row.name)?;
        Some(PoolDetailJson::new(status, pool, row, ctx.now()))
    });
    bundle.add_json("pools.json", &pools.collect::<Vec<_>>());
}

/// Returns the open runs, and then the newest ones.
fn recent_runs(status: &FleetStatus) -> impl Iterator<Item = &Run> {
    let runs = status
        .runs
        .iter()
        .filter_map(|id| status.snapshot.runs.get(id));
    runs.take(RECENT_RUNS)
}

/// Returns the location of the store, unless that is behind `--api`.
fn local_store(ctx: &CliContext<'_>) -> Option<StoreLocation> {
    session::require_local(ctx).ok()?;
    let defaults = DefaultLocations::detect().ok()?;
    StoreLocation::resolve_read_only(ctx.global.store.as_deref(), &defaults).ok()
}

/// Adds the logs of a temporary captain and of the service, if there are any.
fn add_captain_logs(bundle: &mut Bundle, store: Option<&StoreLocation>, since: Timestamp) {
    let file = store.and_then(|store| Some(store.file()?.with_file_name("captain.log")));
    if let Some(file) = file
        && file.exists()
    {
        bundle.add("captain.log", read_tail(&file).map_err(Into::into));
    }

    let journal = Command::new("journalctl")
        .args(["--unit", PROGRAM, "--lines", "3000", "--since"])
        .arg(format!("@{}", since.as_second()))
        .args(["--utc", "--output", "short-iso", "--quiet", "--no-pager"])
        .stdin(Stdio::null())
        .output();
    match journal {
        Ok(output) if !output.stdout.is_empty() => {
            bundle.add("captain-journal.log", Ok(tail(&output.stdout)));
        }
        // Either of the two logs is enough.
        _ if bundle.files.contains_key("captain.log") => (),
        _ => {
            let hint = "run this command on the captain's host, as a user who can read the journal";
            let error = CliError::failed(ErrorKind::NotFound, "not found on this host", hint);
            bundle.add_missing("the captain's log", error);
        }
    }
}

/// Reads the last lines of a file, up to [`MAX_LOG_BYTES`].
fn read_tail(path: &Path) -> io::Result<String> {
    let mut file = File::open(path)?;

    // The extra byte shows `tail` that the first line is incomplete.
    let start = file
        .metadata()?
        .len()
        .saturating_sub(MAX_LOG_BYTES as u64 + 1);

    let mut text = Vec::new();
    file.seek(SeekFrom::Start(start))?;
    file.read_to_end(&mut text)?;
    Ok(tail(&text))
}

fn tail(log: &[u8]) -> String {
    String::from_utf8_lossy(last_lines(log, MAX_LOG_BYTES)).into_owned()
}
