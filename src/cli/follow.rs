//! Prints the progress of a run until it ends. Interrupting this never affects the run.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    thread,
    time::Duration,
};

use serde_json::{Value, json};

use super::{
    CliContext, CliError, CliExit, CliResult, autostart, events, open::OpenStore,
    submit::POLL_INTERVAL,
};
use crate::{
    model::RunId,
    run::{Event, EventKind, Outcome, Run, RunRecord},
    store::{
        Store,
        record::{EmergencyStop, OutputLine, key, seen_key},
        snapshot,
        snapshot::Snapshot,
    },
};

pub fn accepted(
    ctx: &mut CliContext<'_>,
    opened: &OpenStore,
    id: RunId,
    plan: Option<&Value>,
) -> CliResult {
    if ctx.waits() {
        ctx.note(format!("run {id} has begun"))?;
        return follow(ctx, opened, id, plan);
    }
    if ctx.json() {
        ctx.print_json(&json!({ "plan": plan, "run": { "id": id } }))?;
    } else {
        ctx.print(format!(
            "run {id} has begun\nhint: `pooldeck run show {id} --wait` follows it"
        ))?;
    }
    Ok(CliExit::Success)
}

const ATTEND_AGAIN: Duration = Duration::from_secs(10);

const NOBODY_ACTS: &str = "no captain acts, so the run stands still\nhint: it goes on with `pooldeck captain --inventory FILE`";

pub fn follow(
    ctx: &mut CliContext<'_>,
    opened: &OpenStore,
    id: RunId,
    plan: Option<&Value>,
) -> CliResult {
    let stopped = on_interrupt()?;
    let mut told = ProgressPrinter::default();
    let mut version = None;
    let mut stands_still = false;
    loop {
        if stopped.load(Ordering::Relaxed) {
            let left = Snapshot::read(opened.store.as_ref())?;
            let how = left
                .runs
                .get(&id)
                .map_or("has ended", |run| left.detached_status(run));
            ctx.note(format!(
                "\nrun {id} {how}\nhint: `pooldeck run show {id}` shows it, `pooldeck run cancel {id}` ends it"
            ))?;
            return Ok(CliExit::Cancelled);
        }
        let now = opened.store.version()?;
        if version == Some(now) {
            match autostart::attend(ctx, opened) {
                Ok(acts) => {
                    if !acts && !stands_still {
                        ctx.note(NOBODY_ACTS)?;
                    }
                    stands_still = !acts;
                    thread::sleep(POLL_INTERVAL);
                }
                Err(reason) => {
                    ctx.note(reason.to_string())?;
                    thread::sleep(ATTEND_AGAIN);
                }
            }
            continue;
        }
        version = Some(now);
        let (run, news) = read(opened.store.as_ref(), id)?;
        told.tell(ctx, opened.store.as_ref(), &run, &news)?;
        if let Some(outcome) = &run.outcome {
            if ctx.json() {
                ctx.print_json(&json!({ "plan": plan, "run": super::json::run(&run) }))?;
            } else {
                for line in events::result_lines(&run) {
                    ctx.print(line)?;
                }
            }
            return Ok(exit(outcome));
        }
        let stopped = is_stopped(opened.store.as_ref())? && !run.has_active_step();
        if stopped || run.needs_operator() {
            let hint = if stopped {
                "`pooldeck stop --clear` lets it go on".to_owned()
            } else {
                format!("`pooldeck run show {id}` names what it waits for")
            };
            ctx.note(format!(
                "run {id} stands still until a person says how it goes on\nhint: {hint}"
            ))?;
            if ctx.json() {
                ctx.print_json(&json!({ "plan": plan, "run": super::json::run(&run) }))?;
            }
            return Ok(CliExit::NeedsOperator);
        }
    }
}

fn is_stopped(store: &dyn Store) -> Result<bool, CliError> {
    let Some(stop) = store.get(key::STOP)? else {
        return Ok(false);
    };
    Ok(snapshot::decode::<EmergencyStop>(key::STOP, &stop.value)?.all)
}

pub const fn exit(outcome: &Outcome) -> CliExit {
    match outcome {
        Outcome::Succeeded => CliExit::Success,
        Outcome::SucceededWithout(_) | Outcome::Failed(_) | Outcome::RolledBack => CliExit::Failure,
        Outcome::Cancelled => CliExit::Cancelled,
        Outcome::Stuck(_) => CliExit::NeedsOperator,
    }
}

pub fn read(store: &dyn Store, id: RunId) -> Result<(Run, Vec<Event>), CliError> {
    let name = key::run(id);
    let mut events = Vec::new();
    let mut record = None;
    for (key, versioned) in store.list(&name)? {
        if key == name {
            record = Some(snapshot::decode::<RunRecord>(&key, &versioned.value)?);
        } else {
            events.push(snapshot::decode::<Event>(&key, &versioned.value)?);
        }
    }
    let record = record.ok_or_else(|| {
        CliError::Failed(format!(
            "there is no run {id}\nhint: `pooldeck run list` shows all of them"
        ))
    })?;
    let run = Run::replay(record, events.iter().cloned())
        .map_err(|error| CliError::Failed(error.to_string()))?;
    Ok((run, events))
}

#[derive(Default)]
struct ProgressPrinter {
    events: usize,
    lines: BTreeMap<String, OutputLine>,
}

impl ProgressPrinter {
    fn tell(
        &mut self,
        ctx: &mut CliContext<'_>,
        store: &dyn Store,
        run: &Run,
        events: &[Event],
    ) -> Result<(), CliError> {
        let news = || events.iter().skip(self.events);
        for line in news().filter_map(|event| events::line(run, event)) {
            ctx.note(line)?;
        }
        if news().any(|event| matches!(event.kind, EventKind::Blocked { .. })) {
            for line in events::blocked_drain_lines(run) {
                ctx.note(line)?;
            }
        }
        self.events = events.len();
        let outputs = store.read_cache(&seen_key::run_lines(run.id()))?;
        for step in &run.plan().steps {
            let key = seen_key::lines(run.id(), step.id);
            let Some(text) = outputs.get(&key) else {
                continue;
            };
            let lines: Vec<OutputLine> = snapshot::decode(&key, text)?;
            let known = self.lines.get(&key);
            let from = known
                .and_then(|known| lines.iter().rposition(|line| line == known))
                .map_or(0, |at| at + 1);
            for line in &lines[from..] {
                ctx.note(format!("          {}  {}", step.target, line.text))?;
            }
            if let Some(last) = lines.last() {
                self.lines.insert(key, last.clone());
            }
        }
        Ok(())
    }
}

fn on_interrupt() -> Result<Arc<AtomicBool>, CliError> {
    let raised = Arc::new(AtomicBool::new(false));
    let flag = Arc::clone(&raised);
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    thread::spawn(move || {
        if runtime.block_on(tokio::signal::ctrl_c()).is_ok() {
            flag.store(true, Ordering::Relaxed);
        }
    });
    Ok(raised)
}
