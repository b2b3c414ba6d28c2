//! Supervises background jobs: holds, concurrency limits, timeouts and panics.
//!
//! The engine supervises the steps of runs itself, under the same holds.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use futures::FutureExt;
use pooldeck_model::{Diagnostic, ErrorKind};
use pooldeck_state::rules::hold::{Conditions, JobKind};
use strum::IntoEnumIterator;
use tokio::{sync::Semaphore, time::timeout};
use tokio_util::task::AbortOnDropHandle;
use tracing::{Instrument, debug, error_span};

/// How many jobs of one kind may run at a time, and for how long each.
struct Limits {
    concurrency: usize,
    timeout: Duration,
}

const fn limits(kind: JobKind) -> Limits {
    use JobKind as Kind;

    let (concurrency, seconds) = match kind {
        // Each takes a CPU core, and memory or temporary disk space on the captain's host.
        Kind::BackupInspection => (2, 45 * 60),
        Kind::LogCollection => (2, 6 * 60),
        Kind::BackupListing | Kind::DownloadCheck => (8, 45 * 60),
        // Each covers all servers of its command.
        Kind::SourceCheck => (4, 10 * 60),
        // These must not compete with steps for connections.
        Kind::ManualUpload | Kind::CertificateApproval | Kind::PackageCheck => (8, 10 * 60),
        // Each pool has at most two.
        Kind::StateBackup | Kind::GrantRevocation => (Semaphore::MAX_PERMITS, 10 * 60),
        // Each pool has at most one, and the schedule staggers them.
        Kind::ScheduledBackup => (Semaphore::MAX_PERMITS, 6 * 3600),
        Kind::BmcQuery => (64, 10 * 60),
        // This expires before a command's client stops waiting.
        Kind::ProxmoxQuery => (16, 35),
        Kind::PowerChange
        | Kind::TokenKubeconfig
        | Kind::VmChange
        | Kind::VmStep
        | Kind::AutomaticVmStep
        | Kind::NewRun
        | Kind::NewPowerRun
        | Kind::PowerRunStep
        | Kind::RunStep
        | Kind::AutomaticRunStep => (Semaphore::MAX_PERMITS, 3600),
    };

    Limits {
        concurrency,
        timeout: Duration::from_secs(seconds),
    }
}

/// The free slots of each kind of job.
pub struct Jobs(BTreeMap<JobKind, Arc<Semaphore>>);

/// A running job. Dropping it aborts the job.
#[derive(Debug)]
pub struct JobHandle<T>(AbortOnDropHandle<Result<T, Diagnostic>>);

impl Default for Jobs {
    fn default() -> Self {
        let slots =
            JobKind::iter().map(|kind| (kind, Arc::new(Semaphore::new(limits(kind).concurrency))));
        Self(slots.collect())
    }
}

impl Jobs {
    /// Returns how many more jobs of this kind can start now.
    pub fn room(&self, conditions: &Conditions<'_>, kind: JobKind) -> usize {
        if conditions.hold(kind).is_some() {
            return 0;
        }
        self.0
            .get(&kind)
            .map_or(0, |slots| slots.available_permits())
    }

    /// Starts `work`, unless a hold applies or too many jobs of this kind are running.
    pub fn start<T: Send + 'static>(
        &self,
        conditions: &Conditions<'_>,
        kind: JobKind,
        work: impl Future<Output = Result<T, Diagnostic>> + Send + 'static,
    ) -> Option<JobHandle<T>> {
        if conditions.hold(kind).is_some() {
            return None;
        }
        let slot = Arc::clone(self.0.get(&kind)?).try_acquire_owned().ok()?;

        let supervised = async move {
            // The task owns the slot, so a panic or an abort frees it too.
            let _slot = slot;
            // Most jobs are periodic, so this is DEBUG. Callers log important results at INFO or WARN.
            debug!("started");

            let limit = limits(kind).timeout;
            let result = timeout(limit, work).await.unwrap_or_else(|_| {
                let message = format!("the {kind} job did not finish within {}s", limit.as_secs());
                Err(Diagnostic::new(ErrorKind::Timeout, message))
            });
            debug!(
                error = result.as_ref().err().map(Diagnostic::summary),
                "ended"
            );
            result
        };
        let task = tokio::spawn(supervised.instrument(error_span!("job", %kind)));
        Some(JobHandle(AbortOnDropHandle::new(task)))
    }
}

impl<T> JobHandle<T> {
    /// Takes the job out of `slot` once it has finished, and returns its result. A panic is an error.
    pub fn take(slot: &mut Option<Self>) -> Option<Result<T, Diagnostic>> {
        slot.take_if(|job| job.0.is_finished())?.result()
    }

    /// Removes the finished jobs, and returns their keys and results.
    pub fn take_all<K: Ord>(jobs: &mut BTreeMap<K, Self>) -> Vec<(K, Result<T, Diagnostic>)> {
        let finished = jobs.extract_if(.., |_, job| job.0.is_finished());
        finished
            .filter_map(|(key, job)| Some((key, job.result()?)))
            .collect()
    }

    fn result(self) -> Option<Result<T, Diagnostic>> {
        // Without this, the handle reports nothing once the caller's cooperative budget is used up.
        let joined = tokio::task::unconstrained(self.0).now_or_never()?;
        Some(joined.unwrap_or_else(|panic| {
            let error = Diagnostic::new(ErrorKind::Internal, "a background job panicked");
            Err(error
                .with_cause(panic)
                .with_hint("report this bug with the captain's log"))
        }))
    }
}

#[cfg(test)]
mod tests {
    use jiff::Timestamp;
    use pooldeck_state::{
        rules::hold::Hold,
        store::{
            heartbeat::SuspectedPartition, memory::MemoryStore, record::EmergencyStop,
            snapshot::Snapshot,
        },
    };

    use super::*;

    /// Returns the cells of the protocol's table of holds, by job.
    fn documented() -> BTreeMap<&'static str, Vec<bool>> {
        let section = include_str!("../../../docs/protocol.md")
            .split("## Holds")
            .nth(1);
        let rows = section
            .unwrap()
            .lines()
            .skip_while(|line| !line.starts_with("| `"));
        let rows = rows.take_while(|line| line.starts_with('|')).map(|row| {
            let cells: Vec<_> = row.split('|').map(str::trim).collect();
            let held = cells[2..cells.len() - 1]
                .iter()
                .map(|cell| *cell == "waits");
            (cells[1].trim_matches('`'), held.collect())
        });
        rows.collect()
    }

    #[tokio::test]
    async fn every_job_waits_for_the_documented_holds() {
        let table = documented();
        assert_eq!(table.len(), JobKind::iter().count());
        for (column, hold) in Hold::iter().enumerate() {
            let store = MemoryStore::new().unwrap();
            let mut snapshot = Snapshot::empty(&store);
            let mut partition = None;
            match hold {
                Hold::Stop | Hold::StopAll => {
                    let (by, at, all) =
                        (String::new(), Timestamp::UNIX_EPOCH, hold == Hold::StopAll);
                    snapshot.stop = Some(EmergencyStop { by, at, all });
                }
                Hold::InvalidInventory => snapshot.inventory.errors.push("syntax".to_owned()),
                Hold::Partition => {
                    partition = Some(SuspectedPartition {
                        since: Timestamp::UNIX_EPOCH,
                        reason: String::new(),
                    });
                }
                Hold::LowDisk => (),
            }
            let conditions = Conditions {
                snapshot: &snapshot,
                partition: partition.as_ref(),
                free_bytes: (hold == Hold::LowDisk).then_some(1),
            };
            for kind in JobKind::iter() {
                let job = Jobs::default().start(&conditions, kind, async { Ok(()) });
                assert_eq!(
                    job.is_none(),
                    table[&*kind.to_string()][column],
                    "{kind}, {hold:?}"
                );
            }
        }
    }

    #[tokio::test(start_paused = true)]
    async fn panic_and_timeout_are_errors_and_free_their_slots() {
        let (jobs, kind) = (Jobs::default(), JobKind::LogCollection);
        let snapshot = Snapshot::empty(&MemoryStore::new().unwrap());
        let conditions = Conditions::of(&snapshot);
        let mut running: BTreeMap<_, JobHandle<()>> = BTreeMap::from([
            (
                0,
                jobs.start(&conditions, kind, async { panic!("bug") })
                    .unwrap(),
            ),
            (
                1,
                jobs.start(&conditions, kind, std::future::pending())
                    .unwrap(),
            ),
        ]);
        assert!(jobs.start(&conditions, kind, async { Ok(()) }).is_none());
        tokio::time::sleep(limits(kind).timeout * 2).await;
        let results = JobHandle::take_all(&mut running).into_iter();
        let kinds: Vec<_> = results
            .map(|(_, result)| result.unwrap_err().kind)
            .collect();
        assert_eq!(kinds, [ErrorKind::Internal, ErrorKind::Timeout]);
        assert_eq!(jobs.room(&conditions, kind), 2);
    }
}
