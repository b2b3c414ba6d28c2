//! A fake server that executes steps as the captain does.

use std::{collections::BTreeMap, fmt::Write, rc::Rc};

use jiff::Timestamp;
use pooldeck_external::ssh::probe;
use pooldeck_model::{Facts, ScriptVerb, script::exit};

use super::{
    Call, Reply, Root, Step,
    root::Files,
    shell::{Output, Sandbox},
    step::{Outcome, Status},
};
use crate::fakes::{self, System};

/// How often [`Host::execute`] tries a step that asks to be retried.
const MAX_ATTEMPTS: usize = 4;

/// Ends a script that polls without a time limit.
const MAX_CALLS: usize = 2000;

/// The loops that `lib.sh` runs beside a slow program. With virtual time, they would spin.
const BACKGROUND_LOOPS: [&str; 1] = ["while sleep 1;"];

type Fake = dyn Fn(&Call, &mut System, &Root) -> Option<Reply>;

/// Sees each call before the fakes do, and may reply instead of them.
pub(super) type Interceptor<'a> = dyn FnMut(&Call, &System, &Root) -> Option<Reply> + 'a;

/// A claimed Debian server in a Kubernetes cluster; see [`System::install`].
pub struct Host {
    sandbox: Sandbox,
    /// The state behind the fake commands.
    pub system: System,
    /// The calls of the latest `execute`, `attempt`, `run` or `shell`.
    pub calls: Vec<Call>,
    /// Whether to keep the [`BACKGROUND_LOOPS`]. Use it with [`Reply::HangAfter`].
    pub runs_background_loops: bool,
    fakes: Vec<Rc<Fake>>,
    /// The results of [`Self::rewrite`], by script and [`Self::runs_background_loops`].
    rewritten: BTreeMap<(String, bool), Rc<str>>,
}

/// A copy of a host's files and system.
#[derive(Clone)]
pub(super) struct Snapshot {
    pub files: Files,
    pub system: System,
}

impl Host {
    pub fn new() -> Self {
        let sandbox = Sandbox::new();
        Self {
            system: System::install(&sandbox.root),
            sandbox,
            calls: Vec::new(),
            runs_background_loops: false,
            fakes: Vec::new(),
            rewritten: BTreeMap::new(),
        }
    }

    /// Runs the following scripts with one of [`super::SHELLS`].
    pub fn use_shell(&mut self, shell: &'static [&'static str]) {
        self.sandbox.shell = shell;
    }

    pub fn root(&self) -> &Root {
        &self.sandbox.root
    }

    /// Adds a handler that sees every call before older handlers and [`crate::fakes`] do. It passes a
    /// call on by returning `None`, and must keep its state in the system or in files.
    pub fn fake(&mut self, fake: impl Fn(&Call, &mut System, &Root) -> Option<Reply> + 'static) {
        self.fakes.push(Rc::new(fake));
    }

    /// Gives a fixed reply to the calls that [match](Call::matches) `words`.
    pub fn reply(&mut self, words: &'static str, reply: Reply) {
        self.fake(move |call, _, _| call.matches(words).then(|| reply.clone()));
    }

    /// Whether one of the latest [`Self::calls`] [matches](Call::matches) `words`.
    pub fn called(&self, words: &str) -> bool {
        self.calls.iter().any(|call| call.matches(words))
    }

    /// Attempts a step until it is done or has failed, at most [`MAX_ATTEMPTS`] times.
    pub fn execute(&mut self, step: &Step) -> Outcome {
        self.calls.clear();
        self.execute_with(step, &mut |_, _, _| None, || false)
    }

    /// Runs `check` and, if the step is not done, `apply` and `check` again.
    ///
    /// A [rollback](Step::undo) is done if `undo` succeeds and `check` then does not.
    pub fn attempt(&mut self, step: &Step) -> Outcome {
        self.calls.clear();
        self.attempt_with(step, &mut |_, _, _| None)
    }

    /// Runs one verb of a step.
    pub fn run(&mut self, step: &Step, verb: ScriptVerb) -> Output {
        self.calls.clear();
        self.run_with(
            &step.render(),
            verb.as_str(),
            &step.stdin,
            &mut |_, _, _| None,
        )
    }

    /// Runs `commands` instead of `main`, to test a single function of a step or its libraries.
    pub fn shell(&mut self, step: &Step, commands: &str) -> Output {
        self.calls.clear();
        let script = step.render();
        // The last line calls `main`, or `probe`.
        let (functions, _) = script.trim_end().rsplit_once('\n').unwrap();
        let code = format!("{functions}\n{commands}\n");
        self.run_with(&code, "", &step.stdin, &mut |_, _, _| None)
    }

    /// Runs functions of the probe, and parses what they report.
    pub fn probe(&mut self, functions: &str) -> Facts {
        let lines = self.shell(&Step::new("probe"), functions).text;
        let text = format!("pooldeck-probe-1\n{lines}\npooldeck-probe-end\n");
        probe::parse(&text, Timestamp::UNIX_EPOCH).unwrap().0
    }

    /// Like [`Self::execute`], but also ends after an attempt if `stop` returns true.
    pub(super) fn execute_with(
        &mut self,
        step: &Step,
        interceptor: &mut Interceptor,
        stop: impl Fn() -> bool,
    ) -> Outcome {
        let mut outcome = self.attempt_with(step, interceptor);
        for _ in 1..MAX_ATTEMPTS {
            if outcome.status != Status::Retry || stop() {
                break;
            }
            let next = self.attempt_with(step, interceptor);
            outcome.status = next.status;
            outcome.output += &next.output;
        }
        outcome
    }

    fn attempt_with(&mut self, step: &Step, interceptor: &mut Interceptor) -> Outcome {
        let code = step.render();
        let mut output = String::new();
        let mut run = |verb: ScriptVerb| {
            let result = self.run_with(&code, verb.as_str(), &step.stdin, interceptor);
            let (name, verb) = (step.name(), verb.as_str());
            writeln!(
                output,
                "{}[{name} {verb} exited {}]",
                result.text, result.code
            )
            .unwrap();
            result.code
        };
        if step.is_undo() {
            let status = match run(ScriptVerb::Undo) {
                exit::OK if run(ScriptVerb::Check) != exit::OK => Status::Done,
                exit::OK | exit::RETRY => Status::Retry,
                _ => Status::Failed,
            };
            return Outcome { status, output };
        }
        let status = match run(ScriptVerb::Check) {
            exit::OK => Status::Done,
            exit::UNSATISFIED if step.has_upload && run(ScriptVerb::Fetch) != exit::OK => {
                Status::Failed
            }
            exit::UNSATISFIED => match (run(ScriptVerb::Apply), run(ScriptVerb::Check)) {
                (_, exit::OK) => Status::Done,
                (applied, exit::UNSATISFIED) if applied != exit::RETRY => Status::Failed,
                _ => Status::Retry,
            },
            _ => Status::Retry,
        };
        Outcome { status, output }
    }

    /// Adapts a script to the sandbox. The result is cached, because a test runs each script many times.
    fn rewrite(&mut self, code: &str) -> Rc<str> {
        let key = (code.to_owned(), self.runs_background_loops);
        let rewritten = self.rewritten.entry(key).or_insert_with(|| {
            let mut code = code.to_owned();
            if !self.runs_background_loops {
                for header in BACKGROUND_LOOPS {
                    code = code.replace(header, &header.replace("sleep", "false"));
                }
            }
            self.sandbox.root.add_prefix(&code).into()
        });
        Rc::clone(rewritten)
    }

    fn run_with(
        &mut self,
        code: &str,
        argument: &str,
        stdin: &[u8],
        interceptor: &mut Interceptor,
    ) -> Output {
        let code = self.rewrite(code);
        self.system.clock.start_script();
        let Self {
            sandbox,
            system,
            calls,
            fakes,
            ..
        } = self;
        let root = &sandbox.root;
        sandbox.run(&code, argument, stdin, |call| {
            assert!(calls.len() < MAX_CALLS, "the script keeps calling `{call}`");
            let reply = interceptor(&call, system, root)
                .or_else(|| (fakes.iter().rev()).find_map(|fake| fake(&call, system, root)))
                .or_else(|| fakes::reply(&call, system, root))
                .unwrap_or_else(|| panic!("no fake implements `{call}`"));
            calls.push(call);
            reply
        })
    }

    pub(super) fn restore(&mut self, snapshot: &Snapshot) {
        self.root().restore(&snapshot.files);
        self.system = snapshot.system.clone();
        self.calls.clear();
    }
}

impl Snapshot {
    pub fn take(system: &System, root: &Root) -> Self {
        Self {
            files: root.save(),
            system: system.clone(),
        }
    }
}
