//! Admission: the checks that every command passes before it changes anything.

use jiff::Timestamp;
use pooldeck_model::{
    Actor, ClusterStatus, Diagnostic, ErrorKind,
    auth::access::AccessChange,
    host::{power::PowerAction, vm::VmCommand},
};
use pooldeck_planner::{
    ops::Plan,
    plan::{
        Confirmation, PlanContext, Site,
        checks::{quota, stored_data},
    },
};
use pooldeck_state::{
    rules::hold::{Conditions, JobKind},
    store::{
        Commit, Store, StoreError,
        audit::AuditEntry,
        command::{BackupQuery, Command, CommandKind, Sent},
        heartbeat::CaptainStatus,
        json,
        record::{key, unique_name},
        snapshot::Snapshot,
    },
};

use super::{
    Authorizer, Preview, Work,
    prepare::{Context, prepare},
    reserved_fields, runs,
};

/// How often a direct command is prepared again after a concurrent commit.
const MAX_CONFLICT_RETRIES: u32 = 5;

/// Decides whether a command may proceed now, and returns its work.
///
/// Checks the authorization and the holds, prepares the command again from the current state, and
/// then checks the typed confirmation and the token's networks. Planning checks the quotas; the captain
/// admits one plan at a time, so two cannot both use the same room.
pub fn admit(
    conditions: &Conditions<'_>,
    site: &Site,
    command: &Command,
    now: Timestamp,
) -> Result<Work, Diagnostic> {
    permit(conditions, command)?;

    let snapshot = conditions.snapshot;
    let by = &command.by;
    if !by.is_automatic() {
        reserved_fields::check_command(snapshot, &command.kind, now)?;
    }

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

    // The current state decides what must be typed, whatever the client has previewed.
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
        check_addresses(snapshot, by, plan)?;
    }
    Ok(work)
}

/// Admits the `next` plan of a run by `by` that has just succeeded, and returns it with the current
/// record of its pool. It was confirmed with that run, but the holds, the token and the quotas apply again.
pub fn admit_next(
    conditions: &Conditions<'_>,
    by: &Actor,
    next: &Plan,
    now: Timestamp,
) -> Result<Plan, Diagnostic> {
    let plan = runs::rebase(conditions.snapshot, next)?;
    let confirm = CommandKind::Confirm(Box::new(plan.clone()));
    permit(conditions, &Command::new(by.clone(), now, confirm))?;
    check_addresses(conditions.snapshot, by, &plan)?;
    quota::check(&conditions.snapshot.fleet, &plan)?;
    require_no_new_data(conditions.snapshot, &plan, now)?;
    Ok(plan)
}

/// Fails if a server that `plan` removes may hold data that the preview did not show.
fn require_no_new_data(snapshot: &Snapshot, plan: &Plan, now: Timestamp) -> Result<(), Diagnostic> {
    let context = PlanContext {
        fleet: &snapshot.fleet,
        observed: &snapshot.observed,
        now,
        site: &Site::default(),
        simulates_drains: false,
    };
    for server in &plan.policy.leaving {
        if let Some(loss) = stored_data::unconfirmed_replicas(&context, plan, server) {
            return Err(Diagnostic::new(ErrorKind::Conflict, loss));
        }
    }

    // The spares of a surge were not nodes at the preview, so nobody has confirmed the loss of
    // anything on them. They leave only if an automatic resize could remove them too.
    if plan.returns_borrowed_servers()
        && let Some(pool) = &plan.pool
    {
        let unobserved = ClusterStatus::default();
        let observed = snapshot.observed.pools.get(&pool.name);
        let cluster = observed.unwrap_or(&unobserved);
        for server in &plan.policy.leaving {
            if let Some(obstacle) = stored_data::removal_obstacle(&context, cluster, server) {
                let message = format!("{server} stays in the pool because {obstacle}");
                return Err(Diagnostic::new(ErrorKind::Conflict, message));
            }
        }
    }
    Ok(())
}

/// Fails if a token's plan takes addresses that are not assigned to it.
fn check_addresses(snapshot: &Snapshot, by: &Actor, plan: &Plan) -> Result<(), Diagnostic> {
    let Some(token) = by.token().and_then(|name| snapshot.tokens.get(name)) else {
        return Ok(());
    };
    plan.pools()
        .try_for_each(|pool| token.check_addresses(&snapshot.fleet, pool))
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

    // The work is discarded, so it needs no real actor.
    let site = snapshot.captain.as_ref().map(CaptainStatus::site);
    let context = Context {
        snapshot,
        site: &site.unwrap_or_default(),
        by: &"".into(),
        now,
    };
    let (preview, _work) = prepare(&context, kind)?;
    Ok(preview)
}

/// Admits and commits a [direct](CommandKind::is_direct) command with its audit entry. Queues any
/// other command for the captain.
pub fn execute(store: &dyn Store, command: &Command) -> Result<Sent, Diagnostic> {
    if !command.kind.is_direct() {
        return Ok(Sent::Queued {
            key: command.submit(store)?,
        });
    }

    // After a conflict, the command is admitted again, because it may no longer be allowed.
    let mut retries = 0;
    loop {
        let snapshot = read_state(store, command)?;
        let at = command.at;
        let work = admit(&Conditions::of(&snapshot), &Site::default(), command, at)?;
        let Work::Write(mut commit, message) = work else {
            return Err(Diagnostic::new(
                ErrorKind::Internal,
                "the command needs a captain",
            ));
        };

        // A command that changes nothing is not audited. The exception is access to a cluster, of
        // which the audit entry may be the only record.
        if commit.writes.is_empty() && !matches!(command.kind, CommandKind::Access(..)) {
            return Ok(Sent::Done { message });
        }

        guard_against_revocation(&mut commit, &snapshot, command)?;
        AuditEntry::new(&command.by, at, message.clone(), None)
            .about_command(&command.kind, &snapshot)
            .add_to(&mut commit, &unique_name(at))?;
        commit.check_decodable(store)?;

        match store.commit(&commit) {
            Err(StoreError::Conflict(_)) if retries < MAX_CONFLICT_RETRIES => retries += 1,
            result => return Ok(result.map(|()| Sent::Done { message })?),
        }
    }
}

/// Makes the commit of a token's command conflict with a concurrent revocation of that token.
fn guard_against_revocation(
    commit: &mut Commit,
    snapshot: &Snapshot,
    command: &Command,
) -> Result<(), Diagnostic> {
    let Some(name) = command.by.token() else {
        return Ok(());
    };

    let token_key = key::token(name);
    commit.depend_on(snapshot, &token_key);

    // Rewriting the token makes a revocation that has not seen this grant conflict in turn.
    if matches!(
        command.kind,
        CommandKind::Access(_, AccessChange::Issue { .. })
    ) {
        let unchanged = snapshot.tokens.get(name).map(json).transpose()?;
        commit.writes.insert(token_key, unchanged);
    }
    Ok(())
}

/// Reads the records that a direct command depends on.
fn read_state(store: &dyn Store, command: &Command) -> Result<Snapshot, StoreError> {
    // Selectors are matched against the probed hardware.
    if matches!(command.kind, CommandKind::SetPool(_)) {
        return Snapshot::read(store);
    }

    // Even for a stop, a token has to be authorized against its record.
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
#[expect(
    clippy::match_same_arms,
    reason = "the exemptions have different reasons"
)]
fn gate(conditions: &Conditions<'_>, kind: &CommandKind) -> Result<(), Diagnostic> {
    use CommandKind as Kind;

    let job = match kind {
        Kind::Confirm(plan) => JobKind::of_request(&plan.request),
        Kind::ShutdownFleet(_) | Kind::StartFleet(_) => JobKind::NewPowerRun,
        Kind::Power {
            action: PowerAction::Status,
            ..
        } => JobKind::BmcQuery,
        Kind::Power {
            action: PowerAction::On | PowerAction::Off | PowerAction::Cycle,
            ..
        } => JobKind::PowerChange,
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
        | Kind::Decide(_) => return Ok(()),
        // These only probe or change records. Some are needed to end a hold.
        Kind::Check(_)
        | Kind::Refresh(_)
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
    };
    conditions.gate(job)
}

/// Returns whether the text typed with `command` satisfies a confirmation that asks for `name`.
fn confirms(snapshot: &Snapshot, command: &Command, name: &str) -> bool {
    let Some(typed) = command.typed.as_deref() else {
        return false;
    };

    // The pool's name confirms a loss of quorum, and so covers any lesser effect of cutting power.
    let pool = match &command.kind {
        CommandKind::Power { server, .. } => snapshot.fleet.pool_of(server),
        _ => None,
    };
    typed == name || pool.is_some_and(|pool| pool.name.as_str() == typed)
}
