//! Commands that collect a pool's logs. The archive reaches the client through the store's cache,
//! so that the file belongs to the operator even if the captain runs as another user.

mod archive;
mod collect;
mod redact;

use std::{collections::BTreeMap, sync::Arc};

use futures::FutureExt;
use jiff::Timestamp;
use tokio_util::task::AbortOnDropHandle;

use self::collect::Collection;
use super::{commands::complete, state::ControllerState};
use crate::{
    model::{
        Diagnostic, ErrorKind,
        logs::{LogManifest, LogRequest},
    },
    ssh::Transport,
    store::{
        StoreError,
        command::{Command, CommandResult},
        log_archive,
    },
};

type Task = AbortOnDropHandle<std::io::Result<(LogManifest, Vec<u8>)>>;

/// The collections in progress, by the store key of their command.
#[derive(Default)]
pub struct LogCollections(BTreeMap<String, Task>);

impl LogCollections {
    pub fn has_taken(&self, key: &str) -> bool {
        self.0.contains_key(key)
    }

    /// Stops the collections whose commands were withdrawn.
    pub fn prune(&mut self, state: &ControllerState) {
        self.0
            .retain(|key, _| state.snapshot.commands.contains_key(key));
    }

    /// Starts the collection, or completes its command once it has finished.
    pub fn handle<T: Transport>(
        &mut self,
        state: &mut ControllerState,
        transport: &Arc<T>,
        (key, command): (&str, &Command),
        request: &LogRequest,
        now: Timestamp,
    ) -> Result<(), StoreError> {
        let Some(task) = self.0.get_mut(key) else {
            let collection = match Collection::new(state, request, now) {
                Ok(collection) => collection,
                Err(error) => return complete(state, key, command, CommandResult::Rejected(error)),
            };
            let transport = Arc::clone(transport);
            let task = tokio::spawn(async move { collection.run(&*transport).await });
            self.0.insert(key.to_owned(), AbortOnDropHandle::new(task));
            return Ok(());
        };
        let Some(joined) = task.now_or_never() else {
            return Ok(());
        };
        self.0.remove(key);
        let collected = joined.map_err(std::io::Error::other).flatten();
        let stored = collected.map_err(|error| {
            Diagnostic::new(ErrorKind::Internal, "failed to build the archive")
                .with_cause(error)
                .with_hint("see the captain's log")
        });
        let stored = stored.and_then(|(manifest, archive)| {
            Ok(log_archive::write(&*state.store, key, manifest, &archive)?)
        });
        let result = stored.map_or_else(CommandResult::Rejected, |()| {
            CommandResult::Logs(key.to_owned())
        });
        // Without a result, nothing would delete the archive later.
        complete(state, key, command, result)
            .inspect_err(|_| drop(log_archive::delete(&*state.store, key)))
    }
}
