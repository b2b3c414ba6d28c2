//! Commands that read backups. The captain runs them, because it has the S3 credentials and is the
//! process that must be able to read the key during a restore.

use std::{collections::BTreeMap, sync::Arc};

use futures::{FutureExt, future::BoxFuture};
use tokio_util::task::AbortOnDropHandle;

use super::{commands::complete, state::ControllerState, transfer};
use crate::{
    backup::storage::{self, Storage},
    model::{Diagnostic, ErrorKind},
    ssh::Transport,
    store::{
        StoreError,
        command::{BackupQuery, Command, CommandResult},
    },
};

/// The queries in progress, by the store key of their command.
#[derive(Default)]
pub struct BackupQueries(BTreeMap<String, AbortOnDropHandle<CommandResult>>);

impl BackupQueries {
    pub fn has_taken(&self, key: &str) -> bool {
        self.0.contains_key(key)
    }

    /// Stops the queries whose commands were withdrawn.
    pub fn prune(&mut self, state: &ControllerState) {
        self.0
            .retain(|key, _| state.snapshot.commands.contains_key(key));
    }

    /// Starts the query, or completes its command once it has finished.
    pub fn handle<T: Transport>(
        &mut self,
        state: &mut ControllerState,
        transport: &Arc<T>,
        (key, command): (&str, &Command),
        query: &BackupQuery,
    ) -> Result<(), StoreError> {
        let task = self.0.entry(key.to_owned()).or_insert_with(|| {
            let answer = answer(state, Arc::clone(transport), query.clone());
            let result = answer.map(|it| it.unwrap_or_else(CommandResult::Rejected));
            AbortOnDropHandle::new(tokio::spawn(result))
        });
        let Some(joined) = task.now_or_never() else {
            return Ok(());
        };
        self.0.remove(key);
        let result = joined.unwrap_or_else(|error| {
            let failed = Diagnostic::new(ErrorKind::Internal, "failed to read the backup");
            CommandResult::Rejected(failed.with_cause(error))
        });
        complete(state, key, command, result)
    }
}

fn answer<T: Transport>(
    state: &ControllerState,
    transport: Arc<T>,
    query: BackupQuery,
) -> BoxFuture<'static, Result<CommandResult, Diagnostic>> {
    match query {
        BackupQuery::List { pool, location } => Box::pin(async move {
            let backups = Storage::open(&location)?.list(&pool).await?;
            Ok(CommandResult::Backups(backups))
        }),
        BackupQuery::Inspect(mut request) => {
            let heartbeat = state.snapshot.captain.as_ref();
            let now = heartbeat.map_or(state.started_at, |it| it.at);
            let holder = transfer::holder(state, &request.from);
            Box::pin(async move {
                request.from = storage::resolve(&request.from, &request.pool, now).await?;
                let (from, identity) = (&request.from, request.identity.as_deref());
                let archive = transfer::open(&*transport, from, identity, holder.as_ref()).await?;
                request.archive = Some(Box::new(archive.contents));
                Ok(CommandResult::Inspected(request))
            })
        }
    }
}
