//! Fails each external call of a step in turn, and checks that repeating the step is safe.
//!
//! A first execution without faults lists the calls. For each call there are then three faults:
//!
//! - The script is killed just before it, as by a power failure.
//! - It fails once.
//! - It fails, and so does every identical call until the attempt ends.
//!
//! After each fault the steps are repeated in the same run, as after `run resume`, and in a new run, as
//! after `run cancel`. Faults that leave the same state are repeated only once.
//!
//! `POOLDECK_FAULTS=all` tries every fault, and `POOLDECK_FAULTS=WORDS` those at the calls that
//! [match](Call::matches) the words. By default a search tries one fault of each kind, and one repeat.

use std::{
    cell::Cell,
    panic::{AssertUnwindSafe, catch_unwind},
    path::Path,
};

use super::{Call, Host, Outcome, Step, host::Snapshot};
use crate::fakes;

/// Files that differ after almost every fault, and that no script bases a change on.
const VOLATILE: [&str; 3] = ["proc/uptime", "pooldeck/applied", "motd.d/pooldeck"];

type Assertion<'a> = Box<dyn Fn(&Host) + 'a>;

/// A search for a fault after which a sequence of steps loses data, reports a false success or cannot
/// be finished.
pub struct FaultSearch<'a> {
    host: Host,
    steps: Vec<Step>,
    /// How many of the first steps get no faults.
    faultless_steps: usize,
    is_slow: bool,
    always: Assertion<'a>,
    when_done: Assertion<'a>,
    before_repeat: Box<dyn Fn(&mut Host) + 'a>,
    repeats_in_new_run: bool,
    /// The states that were already repeated, each with the index of its unfinished step.
    repeated: Vec<(usize, Snapshot)>,
    /// Whether the script made the latest failed call again. If not, failing it every time adds nothing.
    call_recurred: bool,
    /// The value of `POOLDECK_FAULTS`.
    selection: Option<String>,
}

/// A call of the execution without faults.
struct Point {
    step: usize,
    call: Call,
    /// How many identical calls of the same step precede it.
    occurrence: usize,
    before: Snapshot,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Fault {
    KilledBefore,
    FailsOnce,
    KeepsFailing,
}

impl<'a> FaultSearch<'a> {
    pub fn new(host: Host, steps: impl Into<Vec<Step>>) -> Self {
        Self {
            host,
            steps: steps.into(),
            faultless_steps: 0,
            is_slow: false,
            always: Box::new(|_| ()),
            when_done: Box::new(|_| ()),
            before_repeat: Box::new(|_| ()),
            repeats_in_new_run: true,
            repeated: Vec::new(),
            call_recurred: false,
            selection: std::env::var("POOLDECK_FAULTS").ok(),
        }
    }

    /// Injects no faults into the first `count` steps. A new run still repeats them.
    pub fn without_faults_in(mut self, count: usize) -> Self {
        self.faultless_steps = count;
        self
    }

    /// Tries only one fault unless `POOLDECK_FAULTS` is set, for steps that make many calls.
    pub fn slow(mut self) -> Self {
        self.is_slow = true;
        self
    }

    /// Sets what must hold after every fault and every repeat.
    pub fn always(mut self, assertion: impl Fn(&Host) + 'a) -> Self {
        self.always = Box::new(assertion);
        self
    }

    /// Sets what must hold whenever the last step reports success.
    pub fn when_done(mut self, assertion: impl Fn(&Host) + 'a) -> Self {
        self.when_done = Box::new(assertion);
        self
    }

    /// Sets what an operator or the cluster changes between a fault and the repeat.
    pub fn before_repeat(mut self, change: impl Fn(&mut Host) + 'a) -> Self {
        self.before_repeat = Box::new(change);
        self
    }

    /// Omits the repeat in a new run, for steps that act only on what their own run did.
    pub fn within_one_run(mut self) -> Self {
        self.repeats_in_new_run = false;
        self
    }

    /// Checks that the steps succeed, and that they can be finished after each fault.
    ///
    /// # Panics
    ///
    /// If an assertion fails, or a repeat does not succeed. Standard error names the fault.
    pub fn run(mut self) {
        let (starts, points, outcome) = self.execute_without_faults();
        outcome.assert_done();
        (self.when_done)(&self.host);
        let kinds = [Fault::KilledBefore, Fault::FailsOnce, Fault::KeepsFailing];
        self.for_each_fault(&points, &kinds, |search, fault, point, log| {
            search.inject_and_repeat(fault, point, &starts, log);
        });
    }

    /// Checks that the last step refuses to proceed, and that no failed call of it changes that.
    ///
    /// # Panics
    ///
    /// If an assertion fails, or the step succeeds. Standard error names the fault.
    pub fn run_refused(mut self) {
        let (starts, mut points, outcome) = self.execute_without_faults();
        outcome.assert_stopped("");
        points.retain(|point| point.step == self.steps.len() - 1);
        let kinds = [Fault::FailsOnce, Fault::KeepsFailing];
        self.for_each_fault(&points, &kinds, |search, fault, point, _| {
            search.host.restore(&starts[point.step]);
            search.execute_until_fault(fault, point).assert_stopped("");
            (search.always)(&search.host);
        });
    }

    /// Calls `test` for each selected fault, and prints the log of each one at which it panics.
    fn for_each_fault(
        &mut self,
        points: &[Point],
        kinds: &[Fault],
        test: impl Fn(&mut Self, Fault, &Point, &mut String),
    ) {
        assert!(!points.is_empty(), "the steps make no external call");
        let faults: Vec<_> = if let Some(words) = &self.selection {
            let is_selected = |point: &&Point| words == "all" || point.call.matches(words);
            let with_kinds = |point| kinds.iter().map(move |kind| (point, *kind));
            let selected = points.iter().filter(is_selected);
            selected.flat_map(with_kinds).collect()
        } else {
            let kinds = if self.is_slow { &kinds[..1] } else { kinds };
            let spaced = |(index, kind)| (&points[points.len() * index / (kinds.len() + 1)], kind);
            (1..).zip(kinds.iter().copied()).map(spaced).collect()
        };
        assert!(!faults.is_empty(), "POOLDECK_FAULTS matches no call");
        let mut failures = Vec::new();
        for (point, fault) in faults {
            if fault == Fault::KeepsFailing && self.selection.is_some() && !self.call_recurred {
                continue;
            }
            let mut log = String::new();
            if catch_unwind(AssertUnwindSafe(|| test(self, fault, point, &mut log))).is_err() {
                let (call, number) = (&point.call, point.occurrence + 1);
                let failure = format!("{fault:?} at call {number} of `{call}`");
                eprintln!("{log}=== {failure}");
                failures.push(failure);
            }
        }
        assert!(failures.is_empty(), "\n{}", failures.join("\n"));
    }

    /// Returns the state before each step, the external calls and the outcome of the last step.
    fn execute_without_faults(&mut self) -> (Vec<Snapshot>, Vec<Point>, Outcome) {
        let mut last: Option<Outcome> = None;
        let mut starts = Vec::new();
        let mut points: Vec<Point> = Vec::new();
        for (index, step) in self.steps.iter().enumerate() {
            last.inspect(Outcome::assert_done);
            starts.push(Snapshot::take(&self.host.system, self.host.root()));
            let mut record = |call: &Call, system: &_, root: &_| {
                if index >= self.faultless_steps && fakes::can_fail(call) {
                    let is_same =
                        |point: &&Point| point.step == index && call.is_repeat_of(&point.call);
                    points.push(Point {
                        step: index,
                        call: call.clone(),
                        occurrence: points.iter().filter(is_same).count(),
                        before: Snapshot::take(system, root),
                    });
                }
                None
            };
            last = Some(self.host.execute_with(step, &mut record, || false));
            (self.always)(&self.host);
        }
        (starts, points, last.unwrap())
    }

    fn inject_and_repeat(
        &mut self,
        fault: Fault,
        point: &Point,
        starts: &[Snapshot],
        log: &mut String,
    ) {
        let mut unfinished = point.step;
        if fault == Fault::KilledBefore {
            self.host.restore(&point.before);
        } else {
            self.host.restore(&starts[point.step]);
            let outcome = self.execute_until_fault(fault, point);
            *log += &outcome.output;
            unfinished += usize::from(outcome.is_done());
        }
        (self.always)(&self.host);
        if unfinished == self.steps.len() {
            (self.when_done)(&self.host);
            return;
        }

        let state = Snapshot::take(&self.host.system, self.host.root());
        let is_known = |(step, known): &(usize, Snapshot)| {
            *step == unfinished && are_equivalent(known, &state)
        };
        if self.repeated.iter().any(is_known) {
            return;
        }
        let same_run = self.steps[unfinished..].to_vec();
        let new_run = self.steps.iter().map(Step::in_new_run).collect();
        let mut repeats = vec![("the same run", same_run), ("a new run", new_run)];
        if !self.repeats_in_new_run {
            repeats.pop();
        } else if self.selection.is_none() {
            repeats.remove(self.repeated.len() % 2);
        }
        for (title, steps) in repeats {
            log.extend(["--- repeated in ", title, "\n"]);
            self.host.restore(&state);
            (self.before_repeat)(&mut self.host);
            for step in &steps {
                let outcome = self.host.execute(step);
                *log += &outcome.output;
                (self.always)(&self.host);
                assert!(outcome.is_done(), "`{}` cannot finish", step.name());
            }
            (self.when_done)(&self.host);
        }
        self.repeated.push((unfinished, state));
    }

    /// Executes the point's step up to the end of the attempt in which its call fails.
    fn execute_until_fault(&mut self, fault: Fault, point: &Point) -> Outcome {
        let seen = Cell::new(0);
        let mut fail = |call: &Call, _: &_, _: &_| {
            let is_same = call.is_repeat_of(&point.call);
            let occurrence = is_same.then(|| seen.replace(seen.get() + 1))?;
            let fails = occurrence == point.occurrence
                || (occurrence > point.occurrence && fault == Fault::KeepsFailing);
            fails.then(|| fakes::failure(call))
        };
        let has_failed = || seen.get() > point.occurrence;
        let outcome = (self.host).execute_with(&self.steps[point.step], &mut fail, has_failed);
        assert!(has_failed(), "the script did not make the call again");
        self.call_recurred = seen.get() > point.occurrence + 1;
        outcome
    }
}

/// Whether two states differ only in the time and in [`VOLATILE`] files.
fn are_equivalent(first: &Snapshot, second: &Snapshot) -> bool {
    let [first_files, second_files] = [first, second].map(|snapshot| {
        let files = snapshot.files.iter();
        files.filter(|(path, _)| {
            !VOLATILE
                .iter()
                .any(|suffix| Path::new(path).ends_with(suffix))
        })
    });
    let mut system = second.system.clone();
    system.clock = first.system.clock.clone();
    first.system == system && first_files.eq(second_files)
}
