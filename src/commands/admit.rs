//! Admission: the checks that every command passes before it changes anything.

use jiff::Timestamp;

use super::{
    Authorizer, Preview, Work,
    prepare::{Context, prepare},
};
use crate::{
    model::{Diagnostic, ErrorKind, power::PowerAction, vm::VmCommand},
    plan::{Confirmation, Site},
    rules::hold::{Conditions, JobKind},
    store::{
        Store, StoreError,
        audit::AuditEntry,
        command::{BackupQuery, Command, CommandKind},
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
    // The captain admits one plan at a time, so two of them cannot both use the same room.
    if let (Work::Run(plan), Some(token)) =
        (&work, by.token().and_then(|it| snapshot.tokens.get(it)))
    {
        token.check_quota(&snapshot.fleet, plan.pools())?;
    }
    Ok(work)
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
        if commit.writes.is_empty() {
            return Ok(message);
        }
        if let Some(token) = command.by.token().map(key::token) {
            // Conflict with a concurrent revocation.
            let revision = snapshot.revisions.get(&token).copied().unwrap_or(0);
            commit.reads.insert(token, revision);
        }
        AuditEntry::new(&command.by, at, message.clone(), None)
            .about_command(&command.kind, &snapshot)
            .add_to(&mut commit, &unique_name(at))?;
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

fn gate(conditions: &Conditions<'_>, kind: &CommandKind) -> Result<(), Diagnostic> {
    conditions.gate(match kind {
        CommandKind::Confirm(_) => JobKind::NewRun,
        CommandKind::Power { action, .. } if *action != PowerAction::Status => JobKind::PowerChange,
        CommandKind::Vm(VmCommand::Create(_) | VmCommand::Delete { .. }) => JobKind::VmChange,
        CommandKind::ReadBackups(BackupQuery::Inspect(_)) => JobKind::BackupInspection,
        CommandKind::CollectLogs(_) => JobKind::LogCollection,
        CommandKind::CheckPackages(_) => JobKind::PackageCheck,
        // The others only read, or change records. Some are needed to end a hold.
        _ => return Ok(()),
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
