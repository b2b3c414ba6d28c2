//! `pooldeck recover`: rebuilds a lost store from the servers and clusters.
//!
//! It never writes to a server and never overwrites a store that is in use.

use std::{collections::BTreeMap, path::Path};

use jiff::Timestamp;
use pooldeck_model::{
    Diagnostic, ErrorKind, PoolName, Quarantine, Server, ServerName, host::vm::VmPhase,
    inventory::Inventory, text::plural::count,
};
use pooldeck_recovery::{
    Conflict, Evidence, EvidenceSource, RecoveredPool, Recovery, RecoveryKey, SavedConfiguration,
    rebuild, require_empty, write,
};
use pooldeck_state::store::{
    RECOVERY_KEY_FILE, Store, StoreError, actor::actor, kind::RecordKind, snapshot::Snapshot,
};
use schemars::JsonSchema;
use serde::Serialize;

use super::{
    CliContext, CliError, CliResult,
    args::RecoverArgs,
    confirm,
    flags::MIN_ID_PREFIX,
    session,
    table::{gib, left_aligned, table},
};

/// Previews the store rebuilt from the evidence that `collect` returns, and writes it after
/// confirmation.
pub fn recover(
    ctx: &mut CliContext<'_>,
    args: &RecoverArgs,
    collect: impl Fn(&BTreeMap<ServerName, Server>, Option<&str>) -> Result<Evidence, Diagnostic>,
) -> CliResult {
    ctx.require_writable()?;
    let fleet_prefix = args.fleet.as_deref();
    if fleet_prefix.is_some_and(|fleet| fleet.len() < MIN_ID_PREFIX) {
        return Err(CliError::usage(
            "the fleet ID is too short",
            "pass at least 4 characters",
        ));
    }

    let inventory = session::inventory(ctx)?;
    session::open_or_create(ctx)?;
    let opened = session::open_for_ssh(ctx)?;
    let store = opened.store.as_ref();
    if pooldeck_client::has_captain(store)? {
        return Err(store_in_use().into());
    }
    let before = Snapshot::read(store)?;
    require_empty(&before)?;

    let key_file = store.local_file(RECOVERY_KEY_FILE);
    let keys = RecoveryKeys::read(args, key_file.as_deref())?;
    let Collected {
        mut evidence,
        saved,
        key,
    } = collect_all(inventory, &keys, |servers| collect(servers, fleet_prefix))?;

    // Root on a server can forge its claim and its plain backup, so the decrypted configuration
    // overrides them before anything is rebuilt.
    if let Some(saved) = &saved {
        evidence.authenticate(saved);
    }
    let mut recovery = rebuild(&evidence);
    recovery.add_stop(before.stop.as_ref());
    match saved {
        Some(saved) => recovery.configure(saved),
        None if args.keys.is_empty() => (),
        None => {
            return Err(CliError::failed(
                ErrorKind::FailedPrecondition,
                "the recovery key decrypts no state backup; nothing was written",
                "pass the key of the last active captain, or omit `--key` to recover without the settings",
            ));
        }
    }

    let mut output = RecoverOutput::new(&evidence, &recovery, &args.without);
    let mut lines = preview(&evidence, &recovery, &output);
    if ctx.flags.plan_only {
        if ctx.flags.json {
            return ctx.print_json(&output);
        }
        lines.extend(output.blocked_error().map(|error| format!("\n{error}")));
        return ctx.print_all(lines);
    }

    if ctx.shows_preview() {
        ctx.note_all(&lines)?;
    }
    if let Some(error) = output.blocked_error() {
        return Err(error.into());
    }
    let fleet = evidence.fleet.short();
    confirm::yes(
        ctx,
        &format!(
            "write the recovered state of fleet {fleet} to {}",
            store.location()
        ),
    )?;

    // The next captain must use the key of which the operator has a copy.
    if let Some(file) = &key_file {
        match key {
            Some(key) => key.save(file)?,
            None => RecoveryKey::create_if_missing(file)?,
        }
    }
    write_store(store, &before, &evidence, &recovery)?;
    output.written = true;

    if ctx.flags.json {
        return ctx.print_json(&output);
    }
    ctx.print_all([
        format!(
            "Recovered fleet {fleet}: {}, {} pending cleanup.",
            count(recovery.pools.len(), "pool"),
            count(recovery.cleanups.len(), "server")
        ),
        "Start the captain to fence the previous one and run the cleanups.".to_owned(),
    ])
}

/// The keys that may decrypt the configuration in the state backups.
struct RecoveryKeys {
    /// From `--key`.
    named: Vec<RecoveryKey>,
    /// The key next to this host's store.
    local: Option<RecoveryKey>,
}

impl RecoveryKeys {
    fn read(args: &RecoverArgs, local_file: Option<&Path>) -> CliResult<Self> {
        let named = args
            .keys
            .iter()
            .map(|file| RecoveryKey::read(file))
            .collect::<Result<_, _>>()?;
        let local = match local_file {
            Some(file) if file.exists() => Some(RecoveryKey::read(file)?),
            _ => None,
        };
        Ok(Self { named, local })
    }

    /// Returns the newest configuration that can be decrypted, and the key that did so.
    ///
    /// The named keys take precedence. The local one may decrypt a newer configuration, but one
    /// that comes from an earlier recovery without the named key.
    fn decrypt(&self, evidence: &Evidence) -> Option<(SavedConfiguration, &RecoveryKey)> {
        SavedConfiguration::newest(evidence, &self.named)
            .or_else(|| SavedConfiguration::newest(evidence, self.local.as_slice()))
    }
}

/// What was found on the servers.
struct Collected<'k> {
    evidence: Evidence,
    /// `None` if no key decrypts a backup.
    saved: Option<SavedConfiguration>,
    /// The key that decrypted `saved`.
    key: Option<&'k RecoveryKey>,
}

/// Collects evidence from the servers of the inventory and from the fleet's VMs.
///
/// VMs are not in the inventory, so they can be queried only after a backup has named them. The
/// collection is therefore repeated until it reveals no new server.
fn collect_all(
    inventory: Inventory,
    keys: &RecoveryKeys,
    collect: impl Fn(&BTreeMap<ServerName, Server>) -> Result<Evidence, Diagnostic>,
) -> Result<Collected<'_>, Diagnostic> {
    let mut servers = inventory.servers;
    loop {
        let evidence = collect(&servers)?;
        let (saved, key) = keys.decrypt(&evidence).unzip();

        if let Some(saved) = &saved
            && let Some(proxmox) = &inventory.proxmox
        {
            for vm in saved.configuration.vm_servers(proxmox) {
                servers.entry(vm.name.clone()).or_insert(vm);
            }
        }

        if servers.len() == evidence.servers.len() {
            return Ok(Collected {
                evidence,
                saved,
                key,
            });
        }
    }
}

/// Writes the recovered state, unless a captain has started or the store has changed since `before`.
fn write_store(
    store: &dyn Store,
    before: &Snapshot,
    evidence: &Evidence,
    recovery: &Recovery,
) -> CliResult<()> {
    let by = actor().to_string();
    match write(store, before.revision, evidence, recovery, &by) {
        Err(StoreError::Fenced { .. } | StoreError::Conflict(_)) => Err(store_in_use().into()),
        result => Ok(result?),
    }
}

fn store_in_use() -> Diagnostic {
    Diagnostic::new(
        ErrorKind::Conflict,
        "another pooldeck process is using this store",
    )
    .with_hint("stop the captain and retry; `pooldeck store status` shows its process ID")
}

/// The JSON output of `pooldeck recover`.
#[derive(Debug, Serialize, JsonSchema)]
pub struct RecoverOutput {
    /// False for a preview.
    written: bool,
    fleet: String,
    /// The state backups that were used, at most one for each pool.
    backups: Vec<UsedBackup>,
    next_epoch: u64,
    next_run: u64,
    pools: Vec<RecoveredPoolOutput>,
    /// When the restored settings, add-ons and VM records were saved. `null` without the recovery key.
    #[schemars(with = "Option<String>")]
    configuration_saved_at: Option<Timestamp>,
    /// The settings, add-ons and VM records that are restored.
    restored: Vec<NamedDetail>,
    /// What the lost store had, or may have had, and the recovered one lacks.
    not_restored: Vec<NamedDetail>,
    /// Runs that were open in the backup. They are not restored.
    abandoned_runs: Vec<NamedDetail>,
    /// Servers that the next captain cleans automatically.
    cleanups: Vec<NamedDetail>,
    /// Maintenance windows restored from the backup.
    maintenance: Vec<NamedDetail>,
    /// Quarantines restored from the backups.
    quarantined: Vec<NamedDetail>,
    conflicts: Vec<Conflict>,
    /// Servers claimed by another fleet.
    foreign: Vec<NamedDetail>,
    warnings: Vec<String>,
    /// Servers and pools in an unknown state that `--without` names.
    excluded: Vec<NamedDetail>,
    /// Servers and pools in an unknown state. They block recovery until `--without` names them.
    blocked: Vec<NamedDetail>,
    /// Pool members missing from the inventory. They always block recovery.
    unlisted: Vec<NamedDetail>,
}

#[derive(Debug, Serialize, JsonSchema)]
struct UsedBackup {
    pool: String,
    server: String,
    revision: u64,
    /// Time of its latest run event, in RFC 3339 format.
    #[schemars(with = "Option<String>")]
    last_event: Option<Timestamp>,
}

#[derive(Debug, Serialize, JsonSchema)]
struct RecoveredPoolOutput {
    name: String,
    version: String,
    /// The API endpoint, as `HOST:PORT`.
    endpoint: String,
    adopted: bool,
    desired_control_planes: u8,
    source: EvidenceSource,
    desired_cores: u32,
    desired_memory_bytes: u64,
    /// The desired size was unknown and is set to the current capacity.
    size_inferred: bool,
    /// Package repository from the inventory; null for the default.
    packages: Option<String>,
    /// Image registry from the inventory; null for the default.
    images: Option<String>,
    members: Vec<RecoveredMember>,
}

#[derive(Debug, Serialize, JsonSchema)]
struct RecoveredMember {
    server: String,
    role: &'static str,
    sources: Vec<EvidenceSource>,
}

/// A server, pool or run with a human-readable explanation.
#[derive(Debug, Serialize, JsonSchema)]
struct NamedDetail {
    name: String,
    detail: String,
}

fn details<N: ToString, V>(
    items: impl IntoIterator<Item = (N, V)>,
    describe: impl Fn(V) -> String,
) -> Vec<NamedDetail> {
    items
        .into_iter()
        .map(|(name, value)| detail(&name, describe(value)))
        .collect()
}

fn detail(name: &impl ToString, detail: impl Into<String>) -> NamedDetail {
    NamedDetail {
        name: name.to_string(),
        detail: detail.into(),
    }
}

/// Lists the parts of the decrypted configuration that are written.
fn restored(recovery: &Recovery) -> Vec<NamedDetail> {
    let Some(saved) = recovery.saved.as_ref().map(|saved| &saved.configuration) else {
        return Vec::new();
    };

    let mut items = vec![detail(&"fleet", "settings and default add-ons")];
    let pools = recovery
        .pools
        .iter()
        .filter(|(name, _)| saved.pools.contains_key(*name));
    items.extend(details(pools, |recovered| {
        without_name(&recovered.pool.describe_settings()).to_owned()
    }));

    items.extend(details(&saved.addons.custom, |addon| {
        format!("add-on {}", addon.version)
    }));
    items.extend(details(saved.tokens.iter().flatten(), |token| {
        format!(
            "API token, {} of {}; revoke it again if you did so after the backup",
            token.role,
            token.scope()
        )
    }));
    items.extend(
        saved
            .lasting_quotas()
            .iter()
            .map(|quota| detail(&"quota", quota.describe())),
    );
    items.extend(details(saved.ready_vms(), |vm| format!("VM {}", vm.vmid)));
    items.extend(
        saved
            .tenancies
            .iter()
            .map(|(name, tenancy)| detail(name, tenancy.describe(name))),
    );
    items
}

/// Lists what the operator has to set again or check.
fn not_restored(evidence: &Evidence, recovery: &Recovery) -> Vec<NamedDetail> {
    let saved = recovery.saved.as_ref().map(|saved| &saved.configuration);
    let mut items = vec![detail(
        &"fleet",
        RecordKind::lost_in_recovery(saved.is_some()).join(", "),
    )];
    if saved.is_none_or(|saved| saved.notifies) {
        items.push(detail(
            &"notifications.yaml",
            "copy it next to the store; nobody is notified of alerts without it",
        ));
    }
    if saved.is_some_and(|saved| saved.tokens.is_none()) {
        items.push(detail(
            &"tokens",
            "this backup has no usable ones; create them again",
        ));
    }
    if saved.is_some_and(|saved| saved.quotas.is_none()) {
        items.push(detail(&"quotas", "this backup has none, so automatic autoscaling changes to `propose` until you set them again"));
    }

    for name in recovery.pools.keys() {
        if saved.is_none_or(|saved| !saved.pools.contains_key(name)) {
            items.push(detail(name, describe_lost_settings(evidence, name)));
        }
    }

    match saved {
        Some(saved) => {
            let vms = saved
                .vms
                .iter()
                .filter(|(_, vm)| vm.phase != VmPhase::Ready);
            items.extend(details(vms, |vm| {
                format!(
                    "VM {} was in the phase {}; delete it in Proxmox only if its notes contain {} and it is not a node",
                    vm.vmid, vm.phase, vm.marker
                )
            }));
        }
        None => items.push(detail(
            &"servers",
            "the hardware identity of those that are down, their last pool, power change and update, and which ones a scoped token had root on; disable such spares until they are reinstalled",
        )),
    }
    items
}

/// Describes the settings of a pool that are not restored, with their values if its backup has them.
fn describe_lost_settings(evidence: &Evidence, pool: &PoolName) -> String {
    let described = evidence
        .backups
        .get(pool)
        .map(|backup| &backup.file.state.described_settings);
    match described {
        Some(settings) if !settings.is_empty() => format!(
            "`pool set` values, which its unsigned backup gives as: {}",
            without_name(settings)
        ),
        _ => "backup schedule and other `pool set` values".to_owned(),
    }
}

/// Removes the leading `POOL: ` from the text of `Pool::describe_settings`.
fn without_name(settings: &str) -> &str {
    settings.split_once(": ").map_or(settings, |(_, rest)| rest)
}

/// Lists the servers and pools whose state could not be established.
fn unknown_states(evidence: &Evidence, recovery: &Recovery) -> Vec<NamedDetail> {
    let mut items = details(&recovery.unreachable, String::clone);
    items.extend(details(&recovery.unrecoverable, String::clone));
    items.extend(details(&recovery.busy, |unit| {
        format!("{unit} is still running")
    }));
    items.extend(details(evidence.rejected_backups.clone(), |reason| {
        format!("unusable state backup: {reason}")
    }));
    items
}

/// Lists what the operator should know before confirming. None of it blocks the recovery.
fn warnings(evidence: &Evidence, recovery: &Recovery) -> Vec<String> {
    let mut warnings = Vec::new();

    if let Some((name, idle)) = recovery
        .recent_activity
        .iter()
        .min_by_key(|(_, idle)| **idle)
    {
        warnings.push(format!(
            "the previous captain may still be running: {name} was changed {idle}s ago"
        ));
    }

    warnings.extend(evidence.outdated_backups().map(|pool| {
        format!("the backup of pool {pool} misses several runs; check its desired size")
    }));

    if let Some(stop) = &recovery.stop {
        warnings.push(format!(
            "the emergency stop by {} stays in effect until `pooldeck resume`",
            stop.by
        ));
    }

    if recovery.saved.is_none() && !recovery.pools.is_empty() {
        warnings.push("backup schedules and other settings need the lost store's recovery key, and without it root on a server can pose as a control plane; pass it with `--key FILE`; the state backups keep them for a later `recover` into another store".to_owned());
    }
    if let Some(saved) = &recovery.saved
        && evidence
            .backups
            .values()
            .any(|backup| saved.revision < backup.revision)
    {
        warnings.push(
            "a newer backup was encrypted with another key, so the settings may be outdated"
                .to_owned(),
        );
    }
    warnings
}

fn join_names(items: &[NamedDetail], separator: &str) -> String {
    let names: Vec<_> = items.iter().map(|item| item.name.as_str()).collect();
    names.join(separator)
}

impl RecoverOutput {
    /// Builds the report of a recovery before it is committed to the store. `without` lists the
    /// names that the operator excluded with `--without`.
    fn new(evidence: &Evidence, recovery: &Recovery, without: &[String]) -> Self {
        let states = evidence.backups.values().map(|backup| &backup.file.state);
        let (excluded, blocked) = unknown_states(evidence, recovery)
            .into_iter()
            .partition(|item| without.contains(&item.name));

        Self {
            written: false,
            fleet: evidence.fleet.to_string(),
            backups: evidence
                .backups
                .iter()
                .map(|(pool, backup)| UsedBackup {
                    pool: pool.to_string(),
                    server: backup.server.to_string(),
                    revision: backup.revision,
                    last_event: backup.file.last_event_at,
                })
                .collect(),
            next_epoch: recovery.epoch.0 + 1,
            next_run: recovery.run.0 + 1,
            pools: recovery
                .pools
                .values()
                .map(RecoveredPoolOutput::new)
                .collect(),
            configuration_saved_at: recovery.saved.as_ref().map(|saved| saved.at),
            restored: restored(recovery),
            not_restored: not_restored(evidence, recovery),
            abandoned_runs: details(states.flat_map(|state| &state.open_runs), String::clone),
            cleanups: details(&recovery.cleanups, |cleanup| {
                format!("pool {}: {}", cleanup.pool, cleanup.reason)
            }),
            maintenance: details(&recovery.maintenance, |window| {
                format!("until {:.0}: {}", window.note.until, window.note.reason)
            }),
            quarantined: details(&recovery.quarantined, Quarantine::reason),
            conflicts: recovery.conflicts.clone(),
            foreign: details(&recovery.foreign, String::clone),
            warnings: warnings(evidence, recovery),
            excluded,
            blocked,
            unlisted: details(&recovery.unlisted, |pool| format!("member of pool {pool}")),
        }
    }

    /// Returns why the recovered state must not be written, if there is a reason.
    fn blocked_error(&self) -> Option<Diagnostic> {
        let (cause, hint) = if !self.unlisted.is_empty() {
            let cause = format!("not in the inventory: {}", join_names(&self.unlisted, ", "));
            let hint = "add them to the inventory, or run `kubectl delete node` for servers that no longer exist";
            (cause, hint.to_owned())
        } else if !self.blocked.is_empty() {
            (
                format!("state unknown: {}", join_names(&self.blocked, ", ")),
                format!(
                    "fix or wait for them and retry, or leave them out of the recovered store with `--without {}`",
                    join_names(&self.blocked, " ")
                ),
            )
        } else {
            return None;
        };

        Some(
            Diagnostic::new(
                ErrorKind::FailedPrecondition,
                "recovery is blocked; nothing was written",
            )
            .with_cause(cause)
            .with_hint(hint),
        )
    }
}

impl UsedBackup {
    fn describe(&self) -> String {
        let age = self
            .last_event
            .map(|at| format!(", last run event {at:.0}"))
            .unwrap_or_default();
        format!("revision {} from {}{age}", self.revision, self.server)
    }
}

impl RecoveredPoolOutput {
    fn new(recovered: &RecoveredPool) -> Self {
        let pool = &recovered.pool;
        let members = pool.members.iter().map(|(name, member)| RecoveredMember {
            server: name.to_string(),
            role: member.role.as_str(),
            sources: recovered.member_sources[name].clone(),
        });
        Self {
            name: pool.name.to_string(),
            version: pool.version.clone(),
            endpoint: pool.api().to_string(),
            adopted: pool.adopted,
            desired_control_planes: pool.control_planes,
            source: recovered.source,
            desired_cores: pool.desired.minimum().cores,
            desired_memory_bytes: pool.desired.minimum().memory.0,
            size_inferred: recovered.size_inferred,
            packages: pool.repos.packages.clone(),
            images: pool.repos.images.clone(),
            members: members.collect(),
        }
    }
}

/// Renders the recovered state as text: a summary, each pool, and the lists of findings.
fn preview(evidence: &Evidence, recovery: &Recovery, output: &RecoverOutput) -> Vec<String> {
    let reachable = evidence
        .servers
        .values()
        .filter(|host| host.facts.is_ok())
        .count();
    let mut lines = vec![
        format!(
            "Fleet {}: {reachable} of {} servers reachable",
            output.fleet,
            evidence.servers.len()
        ),
        format!(
            "Next epoch: {}, next run: {}",
            output.next_epoch, output.next_run
        ),
    ];
    for warning in &output.warnings {
        lines.push(format!("Warning: {warning}"));
    }

    for (pool, recovered) in output.pools.iter().zip(recovery.pools.values()) {
        let backup = output
            .backups
            .iter()
            .find(|backup| backup.pool == pool.name);
        lines.extend(pool_lines(pool, recovered, backup));
    }
    lines.extend(finding_lines(output));

    // Text from a backup must not be able to add lines to the preview.
    lines
        .iter()
        .map(|line| line.replace(char::is_control, " "))
        .collect()
}

/// Renders a recovered pool and its members, with the source of each value.
fn pool_lines(
    pool: &RecoveredPoolOutput,
    recovered: &RecoveredPool,
    backup: Option<&UsedBackup>,
) -> Vec<String> {
    let desired = recovered.pool.desired.minimum();
    let backup = backup.map_or_else(|| "none".to_owned(), UsedBackup::describe);
    let origin = if pool.size_inferred {
        "current capacity"
    } else {
        "from backup"
    };

    let mut lines = vec![
        String::new(),
        format!(
            "Pool {}: {} (from {})",
            pool.name, pool.version, pool.source
        ),
        format!("  State backup: {backup}"),
        format!(
            "  Desired size: {}, {} GiB ({origin})",
            desired.cpus(),
            gib(desired.memory)
        ),
        format!(
            "  API endpoint: {} ({})",
            pool.endpoint,
            recovered.pool.endpoint.label()
        ),
    ];
    for (label, repo) in [("Packages", &pool.packages), ("Images", &pool.images)] {
        lines.push(format!(
            "  {label}: {} (from inventory)",
            repo.as_deref().unwrap_or("default")
        ));
    }

    let rows: Vec<[String; 3]> = pool
        .members
        .iter()
        .map(|member| {
            let sources: Vec<String> = member.sources.iter().map(ToString::to_string).collect();
            [
                member.server.clone(),
                member.role.to_owned(),
                sources.join(", "),
            ]
        })
        .collect();
    let heading = left_aligned(["SERVER", "ROLE", "SOURCES"]);
    lines.extend(table(heading, &rows).iter().map(|row| format!("  {row}")));
    lines
}

/// Renders each list of `output` that is not empty, under its own heading.
fn finding_lines(output: &RecoverOutput) -> Vec<String> {
    let conflicts = output
        .conflicts
        .iter()
        .map(|conflict| (&conflict.subject, conflict));
    let conflicts = details(conflicts, |conflict| {
        format!("{} ({})", conflict.finding, conflict.resolution)
    });
    let saved_at = output.configuration_saved_at.unwrap_or_default();
    let restored = format!("Restored with the recovery key, as of {saved_at:.0}");

    let sections = [
        (restored.as_str(), &output.restored),
        ("Not restored", &output.not_restored),
        (
            "Runs open in the backup (not resumed; repeat them if needed)",
            &output.abandoned_runs,
        ),
        (
            "Cleaned automatically when the captain starts",
            &output.cleanups,
        ),
        (
            "In maintenance according to the backup",
            &output.maintenance,
        ),
        ("Quarantined according to the backup", &output.quarantined),
        ("Conflicts", &conflicts),
        ("Claimed by another fleet", &output.foreign),
        ("Excluded with --without", &output.excluded),
        ("State unknown", &output.blocked),
        ("Missing from the inventory", &output.unlisted),
    ];

    let mut lines = Vec::new();
    for (heading, items) in sections {
        if !items.is_empty() {
            lines.extend([String::new(), format!("{heading}:")]);
            for item in items {
                lines.push(format!("  {}: {}", item.name, item.detail));
            }
        }
    }
    lines
}
