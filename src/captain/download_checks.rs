//! Fetches and verifies a confirmed plan's add-on files before its run is created, so that a missing
//! or altered file changes nothing. The steps fetch and verify them again.

use std::{collections::BTreeMap, sync::Arc};

use futures::FutureExt;
use tokio_util::task::AbortOnDropHandle;

use super::state::ControllerState;
use crate::{
    download::Downloader,
    model::{Diagnostic, ErrorKind},
    plan::Plan,
};

enum Check {
    Running(AbortOnDropHandle<Result<(), Diagnostic>>),
    Finished(Result<(), Diagnostic>),
}

/// The checks, by the store key of their command.
#[derive(Default)]
pub struct DownloadChecks(BTreeMap<String, Check>);

impl DownloadChecks {
    pub fn has_taken(&self, key: &str) -> bool {
        self.0.contains_key(key)
    }

    /// Drops the checks of commands that were completed or withdrawn.
    pub fn prune(&mut self, state: &ControllerState) {
        let commands = &state.snapshot.commands;
        self.0
            .retain(|key, _| commands.get(key).is_some_and(|it| it.result.is_none()));
    }

    /// Starts the check if necessary. Returns its result, or `None` while it runs.
    pub fn poll(
        &mut self,
        key: &str,
        plan: &Plan,
        downloader: &Arc<dyn Downloader>,
    ) -> Option<Result<(), Diagnostic>> {
        if plan.downloads().next().is_none() {
            return Some(Ok(()));
        }
        let check = self.0.entry(key.to_owned()).or_insert_with(|| {
            let all: Vec<_> = plan.downloads().cloned().collect();
            let downloader = Arc::clone(downloader);
            Check::Running(AbortOnDropHandle::new(tokio::spawn(async move {
                for downloads in &all {
                    for file in &downloads.files {
                        downloader.fetch(file, downloads).await?;
                    }
                }
                Ok(())
            })))
        });
        let result = match check {
            Check::Finished(result) => result.clone(),
            Check::Running(task) => task.now_or_never()?.unwrap_or_else(|error| {
                Err(Diagnostic::new(ErrorKind::Internal, "the download failed").with_cause(error))
            }),
        };
        *check = Check::Finished(result.clone());
        Some(result)
    }
}
