//! Reads the events and step output of one run.

use std::collections::BTreeMap;

use pooldeck_model::{Diagnostic, ErrorKind, RunId, ServerName};
use pooldeck_planner::plan::StepId;
use pooldeck_state::{
    run::{Event, Run, RunRecord},
    store::{
        Store, StoreError,
        record::{EmergencyStop, OutputLine, cache_key, key},
        snapshot::decode,
    },
};

/// Returns a run and its events, oldest first.
pub fn read_run(store: &dyn Store, id: RunId) -> Result<(Run, Vec<Event>), Diagnostic> {
    let record_key = key::run(id);
    let mut record = None;
    let mut events = Vec::new();

    // The keys of the events start with the key of the run's record.
    for (key, stored) in store.list(&record_key)? {
        if key == record_key {
            record = Some(decode::<RunRecord>(&key, &stored.value)?);
        } else {
            events.push(decode::<Event>(&key, &stored.value)?);
        }
    }

    let record = record.ok_or_else(|| Diagnostic::not_found("run", id))?;
    let run = Run::replay(record, events.iter().cloned()).map_err(|error| {
        Diagnostic::new(
            ErrorKind::Store,
            format!("the journal of run {id} is invalid"),
        )
        .with_cause(error)
    })?;
    Ok((run, events))
}

/// Returns the stored output of a step. The captain keeps only the most recent lines.
pub fn step_output(
    store: &dyn Store,
    run: RunId,
    step: StepId,
) -> Result<Vec<OutputLine>, StoreError> {
    let key = cache_key::lines(run, step);
    match store.read_cache(&key)?.get(&key) {
        Some(text) => decode(&key, text),
        None => Ok(Vec::new()),
    }
}

/// The current state of a run, and what happened since the previous update.
pub struct RunUpdate {
    pub run: Run,
    pub new_events: Vec<Event>,
    pub new_output: Vec<(ServerName, OutputLine)>,
    /// `pooldeck stop --all` is in effect and the run's last active step has finished.
    pub stopped: bool,
}

/// Polls a run, returning each event and output line once.
pub struct RunFollower {
    id: RunId,
    store_version: Option<u64>,
    event_count: usize,
    last_lines: BTreeMap<StepId, OutputLine>,
}

impl RunFollower {
    pub fn new(id: RunId) -> Self {
        Self {
            id,
            store_version: None,
            event_count: 0,
            last_lines: BTreeMap::new(),
        }
    }

    /// Returns a follower that omits the events and output that the run has so far.
    pub fn from_now(store: &dyn Store, id: RunId) -> Result<Self, Diagnostic> {
        let mut follower = Self::new(id);
        follower.poll(store)?;
        // The caller's first poll must still return the run's state.
        follower.store_version = None;
        Ok(follower)
    }

    pub const fn id(&self) -> RunId {
        self.id
    }

    /// Returns the latest output of a step, as of the last poll.
    pub fn last_line(&self, step: StepId) -> Option<&OutputLine> {
        self.last_lines.get(&step)
    }

    /// Returns `None` if the store has not changed since the previous call.
    pub fn poll(&mut self, store: &dyn Store) -> Result<Option<RunUpdate>, Diagnostic> {
        let version = store.version()?;
        if self.store_version == Some(version) {
            return Ok(None);
        }
        self.store_version = Some(version);

        let (run, events) = read_run(store, self.id)?;
        let known = std::mem::replace(&mut self.event_count, events.len());
        let stop_all = match store.get(key::STOP)? {
            Some(stop) => decode::<EmergencyStop>(key::STOP, &stop.value)?.all,
            None => false,
        };

        Ok(Some(RunUpdate {
            new_events: events.into_iter().skip(known).collect(),
            new_output: self.new_output(store, &run)?,
            stopped: stop_all && !run.has_active_step(),
            run,
        }))
    }

    /// Returns the lines that each step has printed since the previous call, in plan order.
    fn new_output(
        &mut self,
        store: &dyn Store,
        run: &Run,
    ) -> Result<Vec<(ServerName, OutputLine)>, StoreError> {
        let stored = store.read_cache(&cache_key::run_lines(self.id))?;
        let mut output = Vec::new();
        for step in &run.plan().steps {
            let key = cache_key::lines(self.id, step.id);
            let Some(text) = stored.get(&key) else {
                continue;
            };
            let lines: Vec<OutputLine> = decode(&key, text)?;

            // Old lines are dropped from the store, so search for the last one instead of counting.
            let known = self
                .last_lines
                .get(&step.id)
                .and_then(|last| lines.iter().rposition(|line| line == last))
                .map_or(0, |index| index + 1);
            if let Some(last) = lines.last() {
                self.last_lines.insert(step.id, last.clone());
            }
            output.extend(
                lines
                    .into_iter()
                    .skip(known)
                    .map(|line| (step.target.clone(), line)),
            );
        }
        Ok(output)
    }
}
