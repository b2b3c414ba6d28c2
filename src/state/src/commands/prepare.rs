//! Derives a command's preview and its work from the fleet's state. Changes nothing.

use jiff::Timestamp;
use pooldeck_model::{
    Actor, Diagnostic, Pool, PoolUpdate, Role, RunId,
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
use schemars::JsonSchema;
use serde::Serialize;

use super::{
    fleet_power,
    records::{self, Writer},
    runs,
};
use crate::{
    run::EventKind,
    status::{
        power::{PowerPreview, describe_bmc},
        vms::VmPreview,
    },
    store::{Commit, command::CommandKind, metadata::MetadataUpdate, snapshot::Snapshot},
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

    pub(super) fn explain(&mut self, text: &str) {
        self.details.push(text.to_owned());
    }

    /// Makes the confirmation require typing `name`.
    pub fn require_name(&mut self, name: &impl ToString, reason: &str) {
        let (name, reason) = (name.to_string(), reason.to_owned());
        self.confirm = Some(Confirmation::TypeName { name, reason });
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
        open: Vec<pooldeck_model::RunId>,
        failures: Vec<Diagnostic>,
    },
    /// Adds events to an open run.
    Control(RunId, Vec<EventKind>),
    /// Commits records, and reports the message.
    Write(Commit, String),
    /// Needs the captain to contact a server, a BMC, Proxmox or a backup destination.
    Job,
}

pub(super) struct Context<'a> {
    pub snapshot: &'a Snapshot,
    pub site: &'a Site,
    pub by: &'a Actor,
    pub now: Timestamp,
}

#[expect(clippy::too_many_lines, reason = "one arm per command")]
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
    let message = match kind {
        CommandKind::Confirm(previewed) => return runs::start(context, previewed),
        CommandKind::ShutdownFleet(options) => return fleet_power::shut_down(context, *options),
        CommandKind::StartFleet(options) => return fleet_power::start(context, *options),
        CommandKind::Pause(run) => return runs::pause(context, *run, false),
        CommandKind::PauseAfterServer(run) => return runs::pause(context, *run, true),
        CommandKind::Resume(run) => return runs::resume(context, *run),
        CommandKind::Cancel(run) if snapshot.unreadable_runs.contains_key(run) => {
            let warning = "the run cannot be read, so it is deleted and nothing is rolled back; check its servers afterwards";
            preview.warnings.push(warning.to_owned());
            preview.confirm = Some(Confirmation::Yes);
            writer.discard_run(*run)?
        }
        CommandKind::Cancel(run) => return runs::roll_back(context, *run, true),
        CommandKind::Rollback(run) => return runs::roll_back(context, *run, false),
        CommandKind::Decide(answer) => return runs::decide(context, answer),
        CommandKind::Check(_)
        | CommandKind::CheckSources(_)
        | CommandKind::CheckPackages(_)
        | CommandKind::RetrySudo(_)
        | CommandKind::Trust(_)
        | CommandKind::Power { .. }
        | CommandKind::Vm(_)
        | CommandKind::ReadBackups(_)
        | CommandKind::CollectLogs(_) => return Ok((preview_job(snapshot, kind, now)?, Work::Job)),
        CommandKind::SetPool(update) => {
            let pool = super::find_pool(snapshot, &update.pool)?;
            preview
                .warnings
                .extend(check_selectors(snapshot, pool, update)?);
            let risks = update.warnings(pool);
            preview.confirm = (!risks.is_empty()).then_some(Confirmation::Yes);
            preview.warnings.extend(risks);
            preview
                .warnings
                .extend(temporary_captain(snapshot, pool, update));
            let removes_safeguard = update.unprotected && pool.protected
                || update.backups.no_backups && pool.backups.is_some();
            if let Some(risk) = update.risk().filter(|_| removes_safeguard) {
                preview.require_name(&update.pool, &risk);
                preview.warnings.push(risk);
            }
            let updated = update.applied_to(pool.clone())?;
            if updated.backups.is_some() && updated.backups != pool.backups {
                preview.explain(&format!("Backups: {}", updated.describe_backups()));
            }
            super::schedule::preview(context, &updated, update, &mut preview)?;
            writer.set_pool(update)?
        }
        CommandKind::SetFleet(update) => writer.set_fleet(*update)?,
        CommandKind::Stop { all } => writer.stop(*all)?,
        CommandKind::ClearStop => writer.clear_stop(),
        CommandKind::UpdateMetadata(update) => {
            if let MetadataUpdate::EndQuarantine(server) = update
                && snapshot
                    .observed
                    .servers
                    .get(server)
                    .is_some_and(|it| it.error.is_some())
            {
                let warning = "is still unreachable; pools can use it as soon as it is back";
                preview.warnings.push(format!("{server} {warning}"));
            }
            if let MetadataUpdate::EndMaintenance(server) = update
                && snapshot.fleet.quarantined.contains_key(server)
            {
                let warning = "is also quarantined; repeat this command to end the quarantine";
                preview.warnings.push(format!("{server} {warning}"));
            }
            writer.update_metadata(update)?
        }
        CommandKind::Forget(server) => {
            preview.explain("Do this only if the server was reinstalled or replaced.");
            preview.confirm = Some(Confirmation::Yes);
            writer.forget(server)?
        }
        CommandKind::Release(server) => {
            let warning = "a scoped token had root on it, and cleanup removes neither its data nor a backdoor; reinstall it first";
            preview.warnings.push(warning.to_owned());
            if let Some(pool) = context.snapshot.fleet.pool_of(server) {
                preview.explain(&format!(
                    "Releases every server of pool {}. Do this only if the token was never used: its kubeconfigs remain valid.",
                    pool.name
                ));
            }
            preview.confirm = Some(Confirmation::Yes);
            writer.release(server)?
        }
        CommandKind::SetDefaultAddons(names, set) => {
            writer.change_addons(|catalog, _| records::set_default_addons(catalog, names, set))?
        }
        CommandKind::DefineAddon(it) => {
            writer.change_addons(|catalog, fleet| records::define_addon(catalog, fleet, it))?
        }
        CommandKind::RemoveAddon(it) => {
            writer.change_addons(|catalog, fleet| records::remove_addon(catalog, fleet, it))?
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
            let token = snapshot.tokens.get(name);
            preview.warnings.extend(token.filter(|it| it.has_quota()).map(|it| {
                let (limit, scope) = (it.limit(), it.scope());
                format!("its quota of {limit} ends; in {scope}, automatic autoscaling changes to `propose` and scheduled minimums are removed, unless another quota applies")
            }));
            preview.warnings.extend(
                token
                    .into_iter()
                    .flat_map(|token| surviving_access(snapshot, token)),
            );
            preview.confirm = Some(Confirmation::Yes);
            writer.revoke_token(name)?
        }
    };
    Ok((preview, Work::Write(writer.commit, message)))
}

/// Describes what the holder of `token` can still do once it is revoked.
fn surviving_access(snapshot: &Snapshot, token: &Token) -> Vec<String> {
    let mut warnings = Vec::new();
    if token.role >= TokenRole::Operator {
        warnings.push("its grants are revoked, but its runs continue, and whatever it created in a cluster stays; see \"After a leak\" in the security guide".to_owned());
    }
    if token.role == TokenRole::Admin && !snapshot.kubeconfigs.is_empty() {
        let pools = format::list(snapshot.kubeconfigs.keys(), 8);
        warnings.push(format!("the admin certificates of {pools} were downloaded and stay valid; `pooldeck timeline` shows by whom"));
    }
    warnings
}

/// Warns if the update changes settings that work only while a captain runs, and no service starts one.
fn temporary_captain(snapshot: &Snapshot, pool: &Pool, update: &PoolUpdate) -> Option<String> {
    let new = update
        .applied_to(pool.clone())
        .ok()
        .filter(Pool::needs_captain)?;
    let settings = |pool: &Pool| {
        (
            pool.automation,
            pool.patching.auto_patch,
            pool.backups.clone(),
            pool.schedules.clone(),
        )
    };
    let is_temporary = snapshot
        .captain
        .as_ref()
        .is_none_or(|captain| captain.autostarted);
    (is_temporary && settings(&new) != settings(pool)).then(|| {
        "no permanent captain is running, so automation and backups stop when this host reboots; run `systemctl enable --now pooldeck`".to_owned()
    })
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
        let members = pool
            .with_role(role)
            .filter_map(|(name, _)| fleet.servers.get(name));
        let others = members.filter(|it| !selector.matches(it, observed.facts(&it.name)));
        let names = format::list(others.map(|it| &it.name), 8);
        warnings.extend((!names.is_empty()).then(|| {
            format!("these members do not match `{selector}`, but stay in the pool: {names}")
        }));
    }
    Ok(warnings)
}

fn preview_job(
    snapshot: &Snapshot,
    kind: &CommandKind,
    now: Timestamp,
) -> Result<Preview, Diagnostic> {
    let of_vm = |vm: VmPreview| Preview {
        details: (vm.fields.iter().map(|(label, it)| format!("{label}: {it}"))).collect(),
        warnings: vm.warnings,
        confirm: Some(Confirmation::Yes),
        blocker: None,
    };
    let mut preview = Preview::default();
    match kind {
        CommandKind::Power { server, action } => {
            let power = PowerPreview::new(snapshot, server, *action, now)?;
            let bmc = describe_bmc(snapshot, server, now);
            preview.details.extend(bmc.map(|it| format!("BMC: {it}")));
            (preview.warnings, preview.confirm) = (power.warnings, Some(Confirmation::Yes));
            if let Some(risk) = &power.risk {
                preview.require_name(&power.confirm, risk);
            }
        }
        CommandKind::Vm(VmCommand::Create(it)) => preview = of_vm(VmPreview::create(snapshot, it)?),
        CommandKind::Vm(VmCommand::Delete { name, forget }) => {
            preview = of_vm(VmPreview::delete(snapshot, name, *forget)?);
            let reason = preview.warnings.first().cloned().unwrap_or_default();
            preview.require_name(name, &reason);
        }
        CommandKind::CollectLogs(request) => request.validate()?,
        _ => (),
    }
    Ok(preview)
}
