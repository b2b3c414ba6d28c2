//! A step with its variables, and the result of executing it.

use pooldeck_external::ssh::scripts;
use pooldeck_model::{Script, ScriptVerb};
use pooldeck_planner::steps::Action;

use crate::fakes::{ADDRESS, FLEET, MACHINE_ID, NODE};

/// A script of `assets/steps` and its `POOLDECK_*` variables.
#[derive(Debug, Clone)]
pub struct Step {
    script: Script,
    /// The standard input of each verb.
    pub(super) stdin: Vec<u8>,
    /// Whether `fetch` precedes each `apply`.
    pub(super) has_upload: bool,
}

impl Step {
    /// Returns a step of run 7 in the pool `web`, whose target is the host itself.
    pub fn new(name: &'static str) -> Self {
        let runs_on = Action::from_script(name).map(Action::runs_on);
        let runs_on = serde_json::json!(runs_on);
        let step = Self {
            script: Script::new(name, ScriptVerb::Apply),
            stdin: Vec::new(),
            has_upload: false,
        };
        [
            ("FLEET", FLEET),
            ("EPOCH", "3"),
            ("STORE", "/var/lib/pooldeck/store.db"),
            ("HOLDER", "ada on captain"),
            ("POOL", "web"),
            ("RUN", "7"),
            ("STEP", "1"),
            ("ON", runs_on.as_str().unwrap_or("target")),
            ("SERVER", NODE),
            ("NODE", NODE),
            ("NODE_IP", ADDRESS),
            ("MACHINE_ID", MACHINE_ID),
            ("HOST_MACHINE", MACHINE_ID),
        ]
        .into_iter()
        .fold(step, |step, (name, value)| step.with(name, value))
    }

    /// Sets the variable `POOLDECK_NAME`.
    pub fn with(mut self, name: &str, value: &str) -> Self {
        self.script = self.script.with(&format!("POOLDECK_{name}"), &value);
        self
    }

    pub fn with_stdin(mut self, stdin: impl Into<Vec<u8>>) -> Self {
        self.stdin = stdin.into();
        self
    }

    /// Returns the rollback of this step.
    pub fn undo(mut self) -> Self {
        self.script.verb = ScriptVerb::Undo;
        self.with("UNDONE", "1")
    }

    pub(super) fn is_undo(&self) -> bool {
        self.script.verb == ScriptVerb::Undo
    }

    /// Sends `file` to the step's `fetch` before each `apply`, as the captain does for a transfer.
    pub fn with_upload(mut self, file: Vec<u8>) -> Self {
        self.has_upload = true;
        self.with_stdin(file)
    }

    pub(super) fn name(&self) -> &'static str {
        self.script.name
    }

    /// Returns the same step in the next run.
    pub fn in_new_run(&self) -> Self {
        let run: u64 = self.script.env["POOLDECK_RUN"].parse().unwrap();
        self.clone().with("RUN", &(run + 1).to_string())
    }

    /// Returns the text that the captain sends to the server.
    pub(super) fn render(&self) -> String {
        scripts::render(scripts::file, &self.script).unwrap()
    }
}

/// The result of `check`, `apply` and `check`, as the captain decides it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Status {
    Done,
    /// `apply` exited 75, or a check was inconclusive.
    Retry,
    Failed,
}

/// The status of a step, and everything that its scripts printed.
#[derive(Debug, Clone)]
pub struct Outcome {
    pub status: Status,
    pub output: String,
}

impl Outcome {
    pub fn is_done(&self) -> bool {
        self.status == Status::Done
    }

    #[track_caller]
    pub fn assert_done(&self) {
        assert!(self.is_done(), "{:?}:\n{}", self.status, self.output);
    }

    /// Asserts that the step is not done, and that it printed `text`.
    #[track_caller]
    pub fn assert_stopped(&self, text: &str) {
        assert!(
            !self.is_done() && self.output.contains(text),
            "expected the step to stop with `{text}`, but it is {:?}:\n{}",
            self.status,
            self.output
        );
    }
}
