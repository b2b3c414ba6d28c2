//! The manual procedure: the remaining steps of a run, exported as a standalone shell script.
//!
//! The script embeds the real step scripts and their variables, so a new script needs no code here.
//! The steps that run in the captain become [kubectl commands](super::manual_kubectl).
//! The procedure never contains a secret. See "The manual procedure" in `docs/reference/runs.md`.

use std::collections::{BTreeMap, BTreeSet};

use pooldeck_model::{Epoch, Fleet, RunId, Script, ScriptVerb, ServerName, hint::quoted};
use pooldeck_planner::{
    ops::clean,
    plan::{StateChange, Step, UndoRule, script},
    steps::{self, Action, ClusterStep, NodeEffect, RunsOn, Undo},
};
use schemars::JsonSchema;
use serde::Serialize;

use super::{
    Direction, Event, EventKind, Outcome, RollbackCause, Run, StepState,
    manual_kubectl::KubectlCommands,
};

const RUNNER: &str = include_str!("../../../../assets/manual-runner.sh");

/// Above this many steps, most servers store only their own. Otherwise the total upload would grow
/// at least quadratically with the pool.
const MAX_SHARED_STEPS: usize = 100;

/// Minimum number of servers that store the whole procedure, so that two can be lost.
const FULL_COPIES: usize = 3;

const INSTRUCTIONS: &str = "\
Stop the captain first (`pooldeck stop --all`) and copy manual.sh to each server.
`pooldeck run manual ID --script` prints that file.
It runs as root, so use only a copy from a host that you trust.

Run the commands of one section in order, as root, on the server shown. Continue
only after each one succeeds. Pipe the output of `token` into the `apply` that
follows it. If pooldeck will resume or cancel the run afterwards, skip `release`
and `undo claim`.

A step that lists kubectl commands runs those, and checks less than pooldeck does.
Read its notes first. Every other step verifies its result.";

/// The steps that an operator can run to complete a run without pooldeck.
#[derive(Debug, Clone, Serialize, JsonSchema)]
pub struct ManualProcedure<'a> {
    #[schemars(with = "u64")]
    pub run: RunId,
    pub title: &'a str,
    /// Empty if nothing is left to do.
    pub sections: Vec<ManualSection>,
    #[serde(skip)]
    source: &'a Run,
    #[serde(skip)]
    fleet: &'a Fleet,
}

/// The steps that reach one goal, in execution order.
#[derive(Debug, Clone, Serialize, JsonSchema)]
pub struct ManualSection {
    pub goal: ManualGoal,
    pub steps: Vec<ManualStep>,
}

/// What a section of the procedure achieves.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum ManualGoal {
    Finish,
    /// The same as cancelling: servers past their point of no return are finished instead.
    RollBack,
    /// Clean the servers that the run left pending cleanup.
    CleanUp,
}

/// One invocation of `manual.sh`.
#[derive(Debug, Clone, Serialize, JsonSchema)]
pub struct ManualStep {
    /// The step's number in the plan, or `c1`, `c2`, ... for a cleanup step.
    pub id: String,
    pub action: Action,
    /// Whether the command is `undo` rather than `apply`.
    pub undo: bool,
    /// The server that the step changes.
    #[schemars(with = "String")]
    pub target: ServerName,
    /// The server to run the command on.
    #[schemars(with = "String")]
    pub host: ServerName,
    /// The control plane to run `token` on first, if the step needs a join token.
    #[schemars(with = "Option<String>")]
    pub token_host: Option<ServerName>,
    /// What the command runs, for a step that has no script.
    pub kubectl: Option<KubectlCommands>,
    #[serde(skip)]
    step: Step,
}

impl<'a> ManualProcedure<'a> {
    /// Lists the steps that finish `run`, those that roll it back, and those that clean up after it.
    pub fn new(run: &'a Run, fleet: &'a Fleet) -> Self {
        let mut procedure = Self {
            run: run.id(),
            title: &run.plan().summary.title,
            sections: Vec::new(),
            source: run,
            fleet,
        };
        let cleanup = if run.is_open() {
            Vec::new()
        } else {
            procedure.cleanup_steps()
        };

        // Only an open or a stuck run has steps left. A server's cleanup replaces its steps.
        if matches!(run.outcome, None | Some(Outcome::Stuck(_))) {
            let mut steps = procedure.remaining_steps(run);
            steps.retain(|step| cleanup.iter().all(|other| other.target != step.target));
            let goal = match run.rollback {
                None => ManualGoal::Finish,
                Some(_) => ManualGoal::RollBack,
            };
            procedure.add_section(goal, steps);
        }

        // Offer a rollback as the alternative, unless it would undo nothing.
        if let Some(cancelled) = cancelled(run) {
            let steps = procedure.remaining_steps(&cancelled);
            if steps.iter().any(|step| step.undo) {
                procedure.add_section(ManualGoal::RollBack, steps);
            }
        }

        procedure.add_section(ManualGoal::CleanUp, cleanup);
        procedure
    }

    /// Returns the instructions and commands for a person to read, one line per element.
    pub fn checklist(&self) -> Vec<String> {
        self.checklist_for(None)
    }

    /// Returns the complete `manual.sh`.
    pub fn script(&self) -> String {
        self.render(None)
    }

    /// Returns the `manual.sh` to store on `server`. In a large run it may have only that server's
    /// steps.
    pub fn script_for(&self, server: &ServerName) -> String {
        let is_partial = self.source.is_open()
            && self.steps().count() > MAX_SHARED_STEPS
            && !self.full_copy_hosts().contains(server);
        self.render(is_partial.then_some(server))
    }

    fn add_section(&mut self, goal: ManualGoal, steps: Vec<ManualStep>) {
        if !steps.is_empty() {
            self.sections.push(ManualSection { goal, steps });
        }
    }

    fn steps(&self) -> impl Iterator<Item = &ManualStep> {
        self.sections.iter().flat_map(|section| &section.steps)
    }

    /// Returns the steps to undo, followed by those to apply. Unlike the engine's view, this
    /// includes steps that are running, failed or were skipped.
    fn remaining_steps(&self, run: &Run) -> Vec<ManualStep> {
        let mut to_undo = Vec::new();
        let mut to_apply = Vec::new();
        for (step, progress) in run.progress() {
            if run.left.contains(&step.target) {
                continue;
            }
            if run.step_direction(step) != Direction::Back {
                if progress.state != StepState::Verified {
                    to_apply.push(step);
                }
            } else if run.has_undo_work(step) && progress.state != StepState::Undone {
                to_undo.push(step);
            }
        }

        let mut ordered = Vec::new();
        while !to_undo.is_empty() {
            // The undo order has no cycles, so there is always a next step.
            let next = to_undo
                .iter()
                .rposition(|step| !to_undo.iter().any(|other| run.undoes_before(other, step)))
                .unwrap_or(0);
            let step = to_undo.remove(next);
            ordered.push(self.manual_step(step.id.0.to_string(), step.clone(), ScriptVerb::Undo));
        }

        // A plan lists each step after the steps it needs.
        for step in to_apply {
            ordered.push(self.manual_step(step.id.0.to_string(), step.clone(), ScriptVerb::Apply));
        }
        ordered
    }

    /// Returns the steps that clean the servers which this run has left pending cleanup.
    fn cleanup_steps(&self) -> Vec<ManualStep> {
        let pool = self.source.plan().pool.as_ref();
        self.fleet
            .pending_cleanups
            .iter()
            .filter(|(_, cleanup)| cleanup.run == self.run)
            .flat_map(|(server, cleanup)| {
                let member = pool.and_then(|pool| pool.members.get(server));
                clean::cleanup_steps(server, cleanup, member, self.fleet.pools.get(&cleanup.pool))
            })
            .zip(1..)
            .map(|(step, number)| self.manual_step(format!("c{number}"), step, ScriptVerb::Apply))
            .collect()
    }

    /// Chooses the servers on which the operator runs `step` and fetches its token.
    fn manual_step(&self, id: String, step: Step, verb: ScriptVerb) -> ManualStep {
        let undo = verb == ScriptVerb::Undo;
        let token_host = if !undo && step.action.spec().needs_token {
            let control_plane = self.source.plan().control_planes.first();
            step.policy.secret_source.as_ref().or(control_plane)
        } else {
            None
        };

        // An etcd member cannot remove itself.
        let host = self
            .hosts(&step)
            .iter()
            .find(|host| step.effect() != NodeEffect::LeavesEtcd || **host != step.target)
            .unwrap_or(&step.target);

        let kubectl = step.action.cluster_step().map(|cluster_step| {
            let env = self.source.env(&self.fleet.id);
            let call = script::script(&step, verb, &env, self.source.plan());
            KubectlCommands::new(cluster_step, verb, &call.env)
        });

        ManualStep {
            id,
            action: step.action,
            undo,
            target: step.target.clone(),
            host: host.clone(),
            token_host: token_host.cloned(),
            kubectl,
            step,
        }
    }

    /// Returns the servers that can execute `step`.
    fn hosts<'s>(&'s self, step: &'s Step) -> &'s [ServerName] {
        match step.action.runs_on() {
            RunsOn::Target => std::slice::from_ref(&step.target),
            RunsOn::ControlPlane => &self.source.plan().control_planes,
        }
    }

    /// Returns the servers that store the whole procedure: the claimed control planes, and as many
    /// others as it takes to reach [`FULL_COPIES`].
    fn full_copy_hosts(&self) -> Vec<ServerName> {
        let control_planes = &self.source.plan().control_planes;
        let (mut hosts, others): (Vec<_>, Vec<_>) = claimed_servers(self.source)
            .into_iter()
            .partition(|server| control_planes.contains(server));
        let missing = FULL_COPIES.saturating_sub(hosts.len());
        hosts.extend(others.into_iter().take(missing));
        hosts
    }

    /// Returns the checklist. With `only`, it has just the steps that change that server.
    fn checklist_for(&self, only: Option<&ServerName>) -> Vec<String> {
        let updated = self.source.last_event_at.strftime("%Y-%m-%d %H:%M:%S UTC");
        let mut lines = vec![
            format!("Run {}: {} (as of {updated})", self.run, self.title),
            String::new(),
        ];
        if self.sections.is_empty() {
            lines.push("No steps remain.".to_owned());
            return lines;
        }

        lines.extend(INSTRUCTIONS.lines().map(str::to_owned));
        if let Some(server) = only {
            let hosts = join(self.full_copy_hosts(), ", ");
            lines.push(format!(
                "This copy covers only {server}. The full procedure is on {hosts}."
            ));
        }

        for section in &self.sections {
            let heading = match section.goal {
                ManualGoal::Finish => "To finish the run:",
                ManualGoal::RollBack => "To roll back the run:",
                ManualGoal::CleanUp => "To clean up servers:",
            };
            lines.extend([String::new(), heading.to_owned()]);
            for step in section.steps.iter().filter(|step| step.is_selected(only)) {
                lines.extend(step.token_line());
                lines.push(step.command_line());
                let details = step.kubectl.iter().flat_map(KubectlCommands::describe);
                lines.extend(details.map(|line| format!("      {line}")));
            }
        }
        lines
    }

    /// Renders `manual.sh`: the checklist as a comment, the runner, and the functions that it calls.
    fn render(&self, only: Option<&ServerName>) -> String {
        // probe.sh reads the version from the first line.
        let mut parts = vec![format!(
            "# pooldeck manual procedure ({})",
            version(self.source)
        )];
        for line in self.checklist_for(only) {
            // A line break in a title would end the comment.
            let line = format!("# {}", line.replace(char::is_control, " "));
            parts.push(line.trim_end().to_owned());
        }

        parts.push(format!("\n{RUNNER}"));
        parts.extend(self.shell_functions(only));
        parts.push("manual_main \"$@\"\n".to_owned());
        parts.join("\n")
    }

    /// Returns the shell functions `step_ID` and `token_ID`, which set the variables of a step, and
    /// `source_NAME`, which prints a script or a library.
    fn shell_functions(&self, only: Option<&ServerName>) -> Vec<String> {
        let plan = self.source.plan();
        let env = self.source.env(&self.fleet.id);
        // Keyed by ID, because a step can be in several sections.
        let selected: BTreeMap<_, _> = self
            .steps()
            .filter(|step| step.is_selected(only))
            .map(|step| (&step.id, &step.step))
            .collect();

        // A run repeats a few scripts for each server, so resolve the includes of each only once.
        let mut scripts = BTreeMap::new();
        let mut parts = Vec::new();
        for (id, step) in selected {
            let description = step.action.spec().description;
            parts.push(format!("# {}: {description}", step.target));

            let mut call =
                script::script(step, ScriptVerb::Apply, &env, plan).with("POOLDECK_STEP", id);
            if let Some(cluster_step) = step.action.cluster_step() {
                call = with_kubectl(call, cluster_step);
            }
            let sources = scripts
                .entry(call.name)
                .or_insert_with(|| script_parts(&call));
            let hosts = self.hosts(step);
            let reversible =
                step.action.undo() == Undo::Reversible && step.policy.undo != UndoRule::Never;
            parts.push(self.define(&format!("step_{id}"), &call, sources, hosts, reversible));

            if let Some(token) = script::secret(step, &env) {
                let sources = scripts
                    .entry(token.name)
                    .or_insert_with(|| script_parts(&token));
                let hosts = &plan.control_planes;
                let reversible = false;
                parts.push(self.define(&format!("token_{id}"), &token, sources, hosts, reversible));
            }
        }

        // Keyed by name, so that a library that several scripts include is embedded once.
        let sources: BTreeMap<_, _> = scripts.into_values().flatten().collect();
        parts.extend(sources.into_iter().map(|(name, code)| {
            format!("source_{name}() {{\n    cat <<'POOLDECK_EOF'\n{code}POOLDECK_EOF\n}}\n")
        }));
        parts
    }

    /// Returns a shell function that sets the variables which the runner needs for `call`.
    ///
    /// `sources` lists `(name, shell code)` pairs: the step's script and the shell libraries that it includes.
    fn define(
        &self,
        function: &str,
        call: &Script,
        sources: &[(String, String)],
        hosts: &[ServerName],
        reversible: bool,
    ) -> String {
        let pool = self.source.plan().pool.as_ref();
        let machines = hosts.iter().filter_map(|host| {
            let planned = pool.and_then(|pool| Some(&pool.members.get(host)?.machine));
            planned.or_else(|| self.fleet.machines.get(host))
        });
        let mut lines = vec![format!(
            "step_sources={} step_reversible={reversible} step_hosts={} step_machines={}",
            quoted(&join(sources.iter().map(|(name, _)| name), " ")),
            quoted(&join(hosts, " or ")),
            quoted(&join(machines, " ")),
        )];

        // Names cannot be quoted, so accept only those that the SSH transport would send.
        let variables = call.env.iter().filter(|(name, _)| {
            name.starts_with("POOLDECK_")
                && name.bytes().all(|c| c.is_ascii_alphanumeric() || c == b'_')
        });
        lines.extend(variables.map(|(name, value)| format!("export {name}={}", quoted(value))));

        format!("{function}() {{\n    {}\n}}\n", lines.join("\n    "))
    }
}

impl ManualStep {
    fn is_selected(&self, only: Option<&ServerName>) -> bool {
        only.is_none_or(|server| *server == self.target)
    }

    /// Returns the checklist line that fetches the step's join token or secret, if it needs one.
    fn token_line(&self) -> Option<String> {
        let Self { id, target, .. } = self;
        let host = self.token_host.as_ref()?;
        let secret = if self.step.policy.secret_source.is_some() {
            "secret"
        } else {
            "join token"
        };
        Some(format!(
            "  on {host}: sh manual.sh token {id:<3} # {secret} for {target}"
        ))
    }

    /// Returns the checklist line that applies or undoes the step.
    fn command_line(&self) -> String {
        let Self {
            id, target, host, ..
        } = self;
        let action = self.action.name();
        let verb = if self.undo { "undo" } else { "apply" };
        let prefix = if self.undo { "undo " } else { "" };
        format!("  on {host}: sh manual.sh {verb:<5} {id:<3} # {prefix}{action} {target}")
    }
}

/// Identifies the state of `run` that a procedure was generated from, as `run 7, event 12`.
pub fn version(run: &Run) -> String {
    format!("run {}, event {}", run.id(), run.events)
}

/// Returns the run's targets and control planes that currently have a claim. These servers store
/// its procedure.
pub fn claimed_servers(run: &Run) -> BTreeSet<ServerName> {
    let plan = run.plan();
    let mut servers: BTreeSet<_> = plan
        .targets()
        .into_iter()
        .chain(&plan.control_planes)
        .filter(|name| !run.left.contains(*name))
        .cloned()
        .collect();

    // Remove the servers that the run has already released, or has yet to claim.
    for (step, progress) in run.progress() {
        let changes = match progress.state {
            StepState::Verified => &step.policy.on_success,
            // The step whose undo releases a server is the one that claims it.
            StepState::Pending | StepState::Running | StepState::Undone => &step.policy.on_undo,
            _ => continue,
        };
        if changes.contains(&StateChange::Release) {
            servers.remove(&step.target);
        }
    }
    servers
}

/// Returns the run as a cancel would leave it, or `None` if it has ended or is rolling back.
fn cancelled(run: &Run) -> Option<Run> {
    if !run.is_open() || run.rollback.is_some() {
        return None;
    }

    let cancel = EventKind::RollingBack {
        by: String::new(),
        cause: RollbackCause::Cancel,
    };
    let mut cancelled = run.clone();
    for kind in [cancel].into_iter().chain(run.after_rollback_started()) {
        let event = Event {
            at: run.last_event_at,
            epoch: Epoch(0),
            kind,
        };
        cancelled.apply(&event).ok()?;
    }
    Some(cancelled)
}

/// Turns the call of a step that has no script into one of `manual-kubectl.sh`.
fn with_kubectl(mut call: Script, step: ClusterStep) -> Script {
    let apply = KubectlCommands::new(step, ScriptVerb::Apply, &call.env);
    let undo = KubectlCommands::new(step, ScriptVerb::Undo, &call.env);
    let condition = |kubectl: &KubectlCommands| kubectl.only_if.map_or("", <&str>::from);

    call.name = "manual-kubectl";
    call.with("POOLDECK_NOTES", &apply.notes.join("\n"))
        .with("POOLDECK_APPLY_IF", &condition(&apply))
        .with("POOLDECK_APPLY_COMMANDS", &apply.commands.join("\n"))
        .with("POOLDECK_UNDO_IF", &condition(&undo))
        .with("POOLDECK_UNDO_COMMANDS", &undo.commands.join("\n"))
}

/// Returns the code of a script and its includes, each with a name that is valid in a POSIX function name.
fn script_parts(call: &Script) -> Vec<(String, String)> {
    let parts = steps::parts(steps::source, call.name).into_iter().flatten();
    parts
        .map(|part| (part.name.replace(['-', '.'], "_"), part.code))
        .collect()
}

fn join(items: impl IntoIterator<Item = impl ToString>, separator: &str) -> String {
    let items: Vec<String> = items.into_iter().map(|item| item.to_string()).collect();
    items.join(separator)
}
