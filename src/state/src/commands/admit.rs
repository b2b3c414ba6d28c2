//! Admission: the checks that every command passes before it changes anything.

use jiff::Timestamp;
use pooldeck_model::{
    Actor, Diagnostic, ErrorKind,
    auth::access::AccessChange,
    host::{power::PowerAction, vm::VmCommand},
};
use pooldeck_planner::{
    ops::Plan,
    plan::{Confirmation, Site},
};

use super::{
    Authorizer, Preview, Work,
    prepare::{Context, prepare},
    runs,
};
use crate::{
    rules::hold::{Conditions, JobKind},
    store::{
        Store, StoreError,
        audit::AuditEntry,
        command::{BackupQuery, Command, CommandKind},
        json,
        record::{key, unique_name},
        snapshot::Snapshot,
    },
};

/// How often a direct command is prepared again after a concurrent commit.
const MAX_CONFLICT_RETRIES: u32 = 5;

/// Decides whether a command may proceed now, and returns its work.
///
/// Checks the authorization and the holds, prepares the command again from the current state, and
/// then checks the typed confirmation and the token's quota.
pub fn admit(
    conditions: &Conditions<'_>,
    site: &Site,
    command: &Command,
    now: Timestamp,
) -> Result<Work, Diagnostic> {
    permit(conditions, command)?;
    let (snapshot, by) = (conditions.snapshot, &command.by);
    let context = Context {
        snapshot,
        site,
        by,
        now,
    };
    let (preview, work) = prepare(&context, &command.kind)?;
    if let Some(blocker) = preview.blocker {
        return Err(blocker);
    }
    if let Some(Confirmation::TypeName { name, reason }) = &preview.confirm
        && !confirms(snapshot, command, name)
    {
        let message = format!("typed confirmation required: {reason}");
        let error = Diagnostic::new(ErrorKind::FailedPrecondition, message);
        return Err(error.with_hint(format!(
            "review the change again, and confirm it with `{name}`"
        )));
    }
    if let Work::Run(plan) = &work {
        check_quota(snapshot, by, plan)?;
    }
    Ok(work)
}

/// Admits the `next` plan of a run by `by` that has just succeeded, and returns it with the current
/// record of its pool. It was confirmed with that run, but the holds, the token and its quota apply again.
pub fn admit_next(
    conditions: &Conditions<'_>,
    by: &Actor,
    next: &Plan,
    now: Timestamp,
) -> Result<Plan, Diagnostic> {
    let plan = runs::rebase(conditions.snapshot, next)?;
    let confirm = CommandKind::Confirm(Box::new(plan.clone()));
    permit(conditions, &Command::new(by.clone(), now, confirm))?;
    check_quota(conditions.snapshot, by, &plan).map(|()| plan)
}

/// Checks a token's quota. The captain admits one plan at a time, so two cannot both use the same room.
fn check_quota(snapshot: &Snapshot, by: &Actor, plan: &Plan) -> Result<(), Diagnostic> {
    let automatic = plan.pool.as_ref().filter(|_| by.automation().is_some());
    if let Some(reason) =
        automatic.and_then(|pool| snapshot.exceeded_quota(pool, &plan.policy.joining))
    {
        return Err(Diagnostic::new(ErrorKind::PermissionDenied, reason));
    }
    let token = by.token().and_then(|name| snapshot.tokens.get(name));
    token.map_or(Ok(()), |token| {
        token.check_quota(&snapshot.fleet, plan.pools())
    })
}

/// Checks only the authorization and the holds, before any slow preparation for [`admit`] starts.
pub fn permit(conditions: &Conditions<'_>, command: &Command) -> Result<(), Diagnostic> {
    let snapshot = conditions.snapshot;
    if let Some(name) = command.by.token() {
        let token = snapshot.tokens.get(name).ok_or_else(|| {
            let message = format!("token \"{name}\" has been revoked");
            Diagnostic::new(ErrorKind::PermissionDenied, message)
        })?;
        Authorizer { token, snapshot }.command(&command.kind)?;
        // Operators keep their access during an emergency stop, because they have to investigate.
        if matches!(
            command.kind,
            CommandKind::Access(_, AccessChange::Issue { .. } | AccessChange::DownloadAdmin)
        ) {
            conditions.gate(JobKind::TokenKubeconfig)?;
        }
    }
    gate(conditions, &command.kind)
}

/// Returns what [`admit`] would do and which confirmation it needs. Plans have their own preview.
pub fn preview(
    snapshot: &Snapshot,
    kind: &CommandKind,
    now: Timestamp,
) -> Result<Preview, Diagnostic> {
    gate(&Conditions::of(snapshot), kind)?;
    let context = Context {
        snapshot,
        site: &Site::default(),
        by: &"".into(),
        now,
    };
    Ok(prepare(&context, kind)?.0)
}

/// Admits and commits a [direct](CommandKind::is_direct) command with its audit entry, and returns
/// its message. Queues any other command for the captain, and returns its key.
pub fn execute(store: &dyn Store, command: &Command) -> Result<String, Diagnostic> {
    if !command.kind.is_direct() {
        return Ok(command.submit(store)?);
    }
    let mut retries = 0;
    loop {
        let (snapshot, at) = (read_state(store, command)?, command.at);
        let work = admit(&Conditions::of(&snapshot), &Site::default(), command, at)?;
        let Work::Write(mut commit, message) = work else {
            return Err(Diagnostic::new(
                ErrorKind::Internal,
                "the command needs a captain",
            ));
        };
        // The audit entry may be the only record of a change to credentials.
        if commit.writes.is_empty() && !matches!(command.kind, CommandKind::Access(..)) {
            return Ok(message);
        }
        if let Some(name) = command.by.token() {
            // Conflict with a concurrent revocation.
            let token = key::token(name);
            let revision = snapshot.revisions.get(&token).copied().unwrap_or(0);
            commit.reads.insert(token.clone(), revision);
            // Rewriting the token makes a revocation that has not seen this grant conflict in turn.
            if matches!(
                command.kind,
                CommandKind::Access(_, AccessChange::Issue { .. })
            ) {
                commit
                    .writes
                    .insert(token, snapshot.tokens.get(name).map(json).transpose()?);
            }
        }
        AuditEntry::new(&command.by, at, message.clone(), None)
            .about_command(&command.kind, &snapshot)
            .add_to(&mut commit, &unique_name(at))?;
        commit.check_decodable(store)?;
        match store.commit(&commit) {
            Err(StoreError::Conflict(_)) if retries < MAX_CONFLICT_RETRIES => retries += 1,
            result => return Ok(result.map(|()| message)?),
        }
    }
}

/// Reads the records that a direct command depends on.
fn read_state(store: &dyn Store, command: &Command) -> Result<Snapshot, StoreError> {
    // Selectors are matched against the probed hardware.
    if matches!(command.kind, CommandKind::SetPool(_)) {
        return Snapshot::read(store);
    }
    if !matches!(command.kind, CommandKind::Stop { .. }) || command.by.token().is_some() {
        return Snapshot::read_durable(store);
    }
    // An emergency stop must work even if another record is corrupt.
    let mut snapshot = Snapshot::empty(store);
    if let Some(stop) = store.get(key::STOP)? {
        snapshot.apply_record(key::STOP, Some(&stop.value), stop.revision)?;
    }
    Ok(snapshot)
}

/// Fails if a hold applies to the command. There is no default, so that a new command needs a rule.
fn gate(conditions: &Conditions<'_>, kind: &CommandKind) -> Result<(), Diagnostic> {
    use CommandKind as Kind;
    conditions.gate(match kind {
        Kind::Confirm(plan) if plan.request.switches_power() => JobKind::NewPowerRun,
Kind::ShutdownFleet(_) | Kind::StartFleet(_) => JobKind::NewPowerRun,
Kind::Confirm(_) => JobKind::NewRun,
        Kind::Power { action: PowerAction::Status, .. } => JobKind::BmcQuery,
        Kind::Power { action: PowerAction::On | PowerAction::Off | PowerAction::Cycle, .. } => JobKind::PowerChange,
        Kind::Vm(VmCommand::Create(_) | VmCommand::Delete { .. }) => JobKind::VmChange,
        Kind::Vm(VmCommand::Refresh | VmCommand::Reconnect(_)) => JobKind::ProxmoxQuery,
        Kind::ReadBackups(BackupQuery::Inspect(_)) => JobKind::BackupInspection,
        Kind::ReadBackups(BackupQuery::List { .. }) => JobKind::BackupListing,
        Kind::CollectLogs(_) => JobKind::LogCollection,
        Kind::CheckPackages(_) => JobKind::PackageCheck,
        Kind::CheckSources(_) | Kind::RetrySudo(_) => JobKind::SourceCheck,
        // A run's steps have holds of their own.
        Kind::Pause(_)
        | Kind::PauseAfterServer(_)
        | Kind::Resume(_)
        | Kind::Cancel(_)
        | Kind::Rollback(_)
        | Kind::Decide(_)
        // These only probe or change records. Some are needed to end a hold.
        | Kind::Check(_)
        | Kind::Trust(_)
        | Kind::Forget(_)
        | Kind::ForgetHost { .. }
        | Kind::Release(_)
        | Kind::UpdateMetadata(_)
        | Kind::SetFleet(_)
        | Kind::SetPool(_)
        | Kind::Stop { .. }
        | Kind::ClearStop
        | Kind::SetDefaultAddons(..)
        | Kind::DefineAddon(_)
        | Kind::RemoveAddon(_)
        | Kind::Access(..)
        | Kind::CreateToken(_)
        | Kind::RevokeToken(_) => return Ok(()),
    })
}

fn confirms(snapshot: &Snapshot, command: &Command, name: &str) -> bool {
    // The pool's name confirms a loss of quorum, and so covers any lesser effect of cutting power.
    let pool = match &command.kind {
        CommandKind::Power { server, .. } => snapshot.fleet.pool_of(server),
        _ => None,
    };
    let typed = command.typed.as_deref();
    typed.is_some_and(|typed| typed == name || pool.is_some_and(|it| it.name.as_str() == typed))
}
