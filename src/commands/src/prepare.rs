//! Derives a command's preview and its work from the fleet's state. Changes nothing.

use jiff::Timestamp;
use pooldeck_model::{
    Actor, Diagnostic, Pool, PoolUpdate, Role, RunId, ServerName,
    auth::{
        access::AccessChange,
        token::{Token, TokenRole},
    },
    host::vm::VmCommand,
};
use pooldeck_planner::{
    ops::Plan,
    plan::{Confirmation, Site, format},
};
use pooldeck_state::{
    run::{EventKind, RollbackCause},
    store::{Commit, command::CommandKind, metadata::MetadataUpdate, snapshot::Snapshot},
};
use pooldeck_status::{
    power::{PowerPreview, describe_bmc, describe_effect},
    vms::VmPreview,
};
use schemars::JsonSchema;
use serde::Serialize;

use super::{
    LISTED_NAMES, fleet_power,
    records::{self, Writer},
    runs::{self, PauseAfter},
    tokens,
};

/// What a command would do.
#[derive(Debug, Clone, Default, Serialize, JsonSchema)]
pub struct Preview {
    /// The effect, one line each.
    pub details: Vec<String>,
    pub warnings: Vec<String>,
    /// `None` if the CLI does not ask for confirmation.
    #[serde(skip)]
    pub confirm: Option<Confirmation>,
    /// An error that `admit` enforces. Previews only warn, because fresh probes may remove it.
    #[serde(skip)]
    pub(super) blocker: Option<Diagnostic>,
}

impl Preview {
    /// Returns the name that must be typed to confirm, and why.
    pub fn required_name(&self) -> Option<(&str, &str)> {
        match self.confirm.as_ref()? {
            Confirmation::TypeName { name, reason } => Some((name, reason)),
            Confirmation::Yes => None,
        }
    }

    /// Adds a line to the description of the effect.
    pub(super) fn explain(&mut self, text: &str) {
        self.details.push(text.to_owned());
    }

    /// Makes the confirmation require typing `name`.
    pub fn require_name(&mut self, name: &impl ToString, reason: &str) {
        self.confirm = Some(Confirmation::TypeName {
            name: name.to_string(),
            reason: reason.to_owned(),
        });
    }
}

/// What an admitted command changes.
#[derive(Debug)]
pub enum Work {
    /// Starts a run.
    Run(Box<Plan>),
    /// Starts several runs at once, and reports why other pools get none.
    Runs {
        plans: Vec<Plan>,
        /// Runs that have started earlier, and are reported with the new ones.
        open: Vec<RunId>,
        failures: Vec<Diagnostic>,
    },
    /// Adds events to an open run.
    Control(RunId, Vec<EventKind>),
    /// Commits records, and reports the message.
    Write(Commit, String),
    /// Needs the captain to contact a server, a BMC, Proxmox or a backup destination.
    Job,
}

/// The state against which a command is prepared, and the actor who submits it.
pub(super) struct Context<'a> {
    pub snapshot: &'a Snapshot,
    pub site: &'a Site,
    pub by: &'a Actor,
    pub now: Timestamp,
}

/// Validates a command, and returns its preview and its work.
///
/// Previews and admission both call this, so they apply the same rules.
pub(super) fn prepare(
    context: &Context<'_>,
    kind: &CommandKind,
) -> Result<(Preview, Work), Diagnostic> {
    let Context {
        snapshot, by, now, ..
    } = *context;
    let mut preview = Preview::default();
    let mut writer = Writer {
        snapshot,
        by,
        now,
        commit: Commit::default(),
    };

    // Commands that concern runs or jobs return early. The others add their records to `writer`,
    // and yield the message for the operator.
    let message = match kind {
        CommandKind::Confirm(previewed) => return runs::start(context, previewed),
        CommandKind::ShutdownFleet(options) => return fleet_power::shut_down(context, *options),
        CommandKind::StartFleet(options) => return fleet_power::start(context, *options),
        CommandKind::Pause(run) => return runs::pause(context, *run, PauseAfter::RunningSteps),
        CommandKind::PauseAfterServer(run) => {
            return runs::pause(context, *run, PauseAfter::CurrentServers);
        }
        CommandKind::Resume(run) => return runs::resume(context, *run),
        CommandKind::Cancel(run) if snapshot.unreadable_runs.contains_key(run) => {
            let warning = "the run cannot be read, so it is deleted and nothing is rolled back; check its servers afterwards";
            preview.warnings.push(warning.to_owned());
            preview.confirm = Some(Confirmation::Yes);
            writer.discard_run(*run)?
        }
        CommandKind::Cancel(run) => return runs::roll_back(context, *run, RollbackCause::Cancel),
        CommandKind::Rollback(run) => {
            return runs::roll_back(context, *run, RollbackCause::Rollback);
        }
        CommandKind::Decide(answer) => return runs::decide(context, answer),

        CommandKind::Check(_)
        | CommandKind::Refresh(_)
        | CommandKind::CheckSources(_)
        | CommandKind::CheckPackages(_)
        | CommandKind::RetrySudo(_)
        | CommandKind::Trust(_)
        | CommandKind::Power { .. }
        | CommandKind::Vm(_)
        | CommandKind::ReadBackups(_)
        | CommandKind::CollectLogs(_) => return Ok((preview_job(snapshot, kind, now)?, Work::Job)),

        CommandKind::SetPool(update) => {
            preview = preview_pool_update(context, update)?;
            writer.set_pool(update)?
        }
        CommandKind::SetFleet(update) => writer.set_fleet(*update)?,
        CommandKind::Stop { all } => writer.stop(*all)?,
        CommandKind::ClearStop => writer.clear_stop(),
        CommandKind::UpdateMetadata(update) => {
            preview.warnings.extend(metadata_warning(snapshot, update));
            writer.update_metadata(update)?
        }
        CommandKind::Forget(server) => {
            preview.explain("Do this only if the server was reinstalled or replaced.");
            preview.confirm = Some(Confirmation::Yes);
            writer.forget(server)?
        }
        CommandKind::Release(server) => {
            preview = preview_release(snapshot, server);
            writer.release(server)?
        }

        CommandKind::SetDefaultAddons(names, set) => {
            writer.change_addons(|catalog, _| records::set_default_addons(catalog, names, set))?
        }
        CommandKind::DefineAddon(definition) => writer
            .change_addons(|catalog, fleet| records::define_addon(catalog, fleet, definition))?,
        CommandKind::RemoveAddon(name) => {
            writer.change_addons(|catalog, fleet| records::remove_addon(catalog, fleet, name))?
        }

        CommandKind::ForgetHost { host, members } => {
            preview.explain(&format!("Pools can then use {host}."));
            preview.confirm = Some(Confirmation::Yes);
            writer.forget_host(host, members.as_ref())?
        }
        CommandKind::Access(pool, change) => {
            if *change == AccessChange::DownloadAdmin {
                preview.require_name(pool, "the admin certificate gives full control for up to a year, names nobody in the audit log, and cannot be revoked");
            }
            writer.change_access(pool, change)?;
            kind.describe().unwrap_or_default()
        }
        CommandKind::CreateToken(token) => writer.create_token(token)?,
        CommandKind::RevokeToken(name) => {
            if let Some(token) = snapshot.tokens.get(name) {
                preview.warnings = revocation_warnings(snapshot, token);
            }
            preview.confirm = Some(Confirmation::Yes);
            writer.revoke_token(name)?
        }
    };

    Ok((preview, Work::Write(writer.commit, message)))
}

/// Describes what the next pool may find on a released server.
fn preview_release(snapshot: &Snapshot, server: &ServerName) -> Preview {
    let fleet = &snapshot.fleet;
    let mut preview = Preview {
        confirm: Some(Confirmation::Yes),
        ..Preview::default()
    };

    for leftover in fleet.leftovers(server) {
        preview.warnings.push(format!(
            "this deletes nothing, so the next pool can read what remains of the data of {}: {}",
            leftover.owner(),
            leftover.data
        ));
    }

    if fleet.tenancies.contains_key(server) {
        let warning = "a scoped token had root on it, and cleanup removes neither its data nor a backdoor; reinstall it first";
        preview.warnings.push(warning.to_owned());
        if let Some(pool) = fleet.pool_of(server) {
            preview.explain(&format!(
                "Releases every server of pool {}. Do this only if the token was never used: its kubeconfigs remain valid.",
                pool.name
            ));
        }
    }
    preview
}

/// Validates a change to a pool's settings, and decides which confirmation it needs.
fn preview_pool_update(context: &Context<'_>, update: &PoolUpdate) -> Result<Preview, Diagnostic> {
    let snapshot = context.snapshot;
    let pool = super::find_pool(snapshot, &update.pool)?;
    let mut preview = Preview {
        warnings: check_selectors(snapshot, pool, update)?,
        ..Preview::default()
    };

    let risks = update.warnings(pool);
    if !risks.is_empty() {
        preview.confirm = Some(Confirmation::Yes);
    }
    preview.warnings.extend(risks);
    preview
        .warnings
        .extend(temporary_captain_warning(snapshot, pool, update));

    // This comes second, because typing the name replaces the plain confirmation.
    let removes_safeguard = (update.unprotected && pool.settings.protected)
        || (update.backups.no_backups && pool.settings.backups.is_some());
    if removes_safeguard && let Some(risk) = update.risk() {
        preview.require_name(&update.pool, &risk);
        preview.warnings.push(risk);
    }

    let updated = update.applied_to(pool.clone())?;
    if updated.settings.backups.is_some() && updated.settings.backups != pool.settings.backups {
        preview.explain(&format!("Backups: {}", updated.describe_backups()));
    }
    if let Some(window) = &updated.settings.patching.window
        && updated.settings.patching.window != pool.settings.patching.window
    {
        preview.explain(&format!("Maintenance window: {window}"));
    }
    super::schedule::preview(context, &updated, update, &mut preview)?;
    Ok(preview)
}

/// Warns if a server is still not usable after its quarantine or its maintenance ends.
fn metadata_warning(snapshot: &Snapshot, update: &MetadataUpdate) -> Option<String> {
    if let MetadataUpdate::EndQuarantine(server) = update
        && let Some(status) = snapshot.observed.servers.get(server)
        && status.error.is_some()
    {
        return Some(format!(
            "{server} is still unreachable; pools can use it as soon as it is back"
        ));
    }

    if let MetadataUpdate::EndMaintenance(server) = update
        && snapshot.fleet.quarantined.contains_key(server)
    {
        return Some(format!(
            "{server} is also quarantined; repeat this command to end the quarantine"
        ));
    }
    None
}

/// Describes the side effects of revoking `token`, and what its holder can still do afterwards.
fn revocation_warnings(snapshot: &Snapshot, token: &Token) -> Vec<String> {
    let mut warnings = Vec::new();
    if let Some(quota) = snapshot.fleet.quota_of_token(token) {
        let effect = if tokens::quota_survives_revocation(snapshot, quota, &token.name) {
            "stays while another token has that scope, or a server is restricted to it"
        } else {
            "ends, because no server is restricted to that scope"
        };
        warnings.push(format!("the quota of {} {effect}", quota.describe()));
    }

    if token.role >= TokenRole::Operator {
        warnings.push("its grants are revoked, but its runs continue, and whatever it created in a cluster stays; see docs/reference/security.md#after-a-leak".to_owned());
    }
    if token.role == TokenRole::Admin && !snapshot.kubeconfigs.is_empty() {
        let pools = format::list(snapshot.kubeconfigs.keys(), LISTED_NAMES);
        warnings.push(format!("the admin certificates of {pools} were downloaded and stay valid; `pooldeck timeline` shows by whom"));
    }
    warnings
}

/// Warns if the update changes settings that work only while a captain runs, and no service starts one.
fn temporary_captain_warning(
    snapshot: &Snapshot,
    pool: &Pool,
    update: &PoolUpdate,
) -> Option<String> {
    let updated = update.applied_to(pool.clone()).ok()?;
    let changes_automation = updated.settings.automation != pool.settings.automation
        || updated.settings.patching.auto_patch != pool.settings.patching.auto_patch
        || updated.settings.backups != pool.settings.backups
        || updated.schedules != pool.schedules;
    if !updated.needs_captain() || !changes_automation {
        return None;
    }

    if let Some(captain) = &snapshot.captain
        && !captain.autostarted
    {
        return None;
    }
    Some("no permanent captain is running, so automation and backups stop when this host reboots; run `systemctl enable --now pooldeck`".to_owned())
}

/// Fails if a new selector matches no server, and returns a warning for each that members do not match.
fn check_selectors(
    snapshot: &Snapshot,
    pool: &Pool,
    update: &PoolUpdate,
) -> Result<Vec<String>, Diagnostic> {
    let Snapshot {
        fleet, observed, ..
    } = snapshot;

    let mut warnings = Vec::new();
    for (role, selector) in [
        (Role::Worker, &update.selector),
        (Role::ControlPlane, &update.control_plane_selector),
    ] {
        let Some(selector) = selector else { continue };
        selector.require_match(fleet, observed)?;

        let mismatched = pool
            .with_role(role)
            .filter_map(|(name, _)| fleet.servers.get(name))
            .filter(|server| !selector.matches(server, observed.facts(&server.name)));
        let names = format::list(mismatched.map(|server| &server.name), LISTED_NAMES);
        if !names.is_empty() {
            warnings.push(format!(
                "these members do not match `{selector}`, but stay in the pool: {names}"
            ));
        }
    }
    Ok(warnings)
}

/// Validates and previews a command that the captain executes as a [`Work::Job`].
fn preview_job(
    snapshot: &Snapshot,
    kind: &CommandKind,
    now: Timestamp,
) -> Result<Preview, Diagnostic> {
    let mut preview = Preview::default();
    match kind {
        CommandKind::Power { server, action } => {
            let power = PowerPreview::new(snapshot, server, *action, now)?;
            preview.explain(&describe_effect(server, *action));
            if let Some(bmc) = describe_bmc(snapshot, server, now) {
                preview.details.push(format!("BMC: {bmc}"));
            }
            preview.warnings = power.warnings;

            preview.confirm = Some(Confirmation::Yes);
            if let Some(risk) = &power.risk {
                preview.require_name(&power.confirm, risk);
            }
        }
        CommandKind::Vm(VmCommand::Create(request)) => {
            preview = preview_vm(VmPreview::create(snapshot, request)?);
        }
        CommandKind::Vm(VmCommand::Delete { name, forget }) => {
            preview = preview_vm(VmPreview::delete(snapshot, name, *forget)?);
            let verb = if *forget { "forgetting" } else { "deleting" };
            preview.require_name(name, &format!("{verb} {name} cannot be undone"));
        }
        CommandKind::CheckPackages(_) => {
            preview.explain("The members read their package lists. Nothing is installed.");
        }
        CommandKind::CollectLogs(request) => request.validate()?,
        _ => (),
    }
    Ok(preview)
}

fn preview_vm(vm: VmPreview) -> Preview {
    Preview {
        details: vm
            .fields
            .iter()
            .map(|(label, value)| format!("{label}: {value}"))
            .collect(),
        warnings: vm.warnings,
        confirm: Some(Confirmation::Yes),
        blocker: None,
    }
}
