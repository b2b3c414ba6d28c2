//! Which text belongs to which action: files in `assets/by-hand/`, read into what is said and what is typed.
//! Must never leave an action, or the taking back of one, without its text.

use super::{Block, Task, values};
use crate::model::Diagnostic;
use crate::{
    model::{ScriptVerb, ServerName},
    plan::{Action, RunsOn, Step, script::RunEnv},
    run::{Run, StepState},
};

/// The texts of a step, one after the other.
pub type Recipe = &'static [&'static str];

macro_rules! text {
    ($name:literal) => {
        include_str!(concat!("../../../assets/by-hand/", $name, ".txt"))
    };
}

/// What does it.
pub(super) const fn apply(action: Action) -> Recipe {
    match action {
        Action::Claim => &[text!("claim")],
        Action::Preflight => &[text!("preflight")],
        Action::Prepare => &[text!("prepare")],
        Action::Network => &[text!("network")],
        Action::Routes => &[text!("routes"), text!("network")],
        Action::Init => &[text!("init")],
        Action::Join => &[text!("join")],
        Action::AwaitReady => &[text!("await-ready")],
        Action::Cordon => &[text!("cordon")],
        Action::Drain => &[text!("drain")],
        Action::Uncordon => &[text!("uncordon")],
        Action::StopKubelet => &[text!("stop-kubelet")],
        Action::RemoveNode => &[text!("remove-node")],
        Action::Reset => &[text!("reset"), text!("take-kubeadm")],
        Action::Clean => &[
            text!("clean"),
            text!("take-kubernetes"),
            text!("take-network"),
            text!("take-prepare"),
            text!("take-notes"),
        ],
        Action::ProveClean => &[text!("prove-clean")],
        Action::Release => &[text!("release")],
        Action::VerifyPool => &[text!("verify-pool")],
    }
}

/// What takes it back; none for what stays, or goes forward only.
pub(super) const fn undo(action: Action) -> Option<Recipe> {
    Some(match action {
        Action::Claim => &[text!("undo-claim")],
        Action::Prepare => &[text!("undo-prepare"), text!("take-prepare")],
        Action::Network => &[text!("undo-network"), text!("take-network")],
        Action::Init | Action::Join => &[
            text!("undo-kubernetes"),
            text!("take-kubeadm"),
            text!("take-kubernetes"),
        ],
        Action::AwaitReady => &[text!("undo-await-ready")],
        Action::Cordon => &[text!("undo-cordon")],
        Action::Preflight
        | Action::Routes
        | Action::Drain
        | Action::Uncordon
        | Action::StopKubelet
        | Action::RemoveNode
        | Action::Reset
        | Action::Clean
        | Action::ProveClean
        | Action::Release
        | Action::VerifyPool => return None,
    })
}

/// The same of one more control plane: etcd counts it.
fn of_control_plane(verb: ScriptVerb) -> Recipe {
    match verb {
        ScriptVerb::Undo => &[
            text!("undo-join-control-plane"),
            text!("undo-kubernetes"),
            text!("take-kubeadm"),
            text!("take-kubernetes"),
        ],
        _ => &[text!("join-control-plane")],
    }
}

/// The commands of a step of a run.
pub(super) fn task(run: &Run, step: &Step, verb: ScriptVerb, env: &RunEnv) -> Task {
    let recipe = match verb {
        _ if step.action == Action::Join && step.env.contains_key("POOLDECK_ETCD") => {
            of_control_plane(verb)
        }
        ScriptVerb::Undo => undo(step.action).unwrap_or_default(),
        _ => apply(step.action),
    };
    let values = values::values(run, step, verb, env);
    let api = api(run).unwrap_or(&step.target).clone();
    let on = match step.action.runs_on() {
        RunsOn::ControlPlane => api.clone(),
        RunsOn::Target => step.target.clone(),
    };
    let mut task = Task {
        step: Some(step.id),
        action: step.action,
        verb,
        stands: stands(run, step),
        why: String::new(),
        on: on.clone(),
        done_when: String::new(),
        blocks: Vec::new(),
    };
    for section in recipe.iter().flat_map(|text| sections(text)) {
        let (kind, rest) = section.head.split_once(' ').unwrap_or((section.head, ""));
        let body = values.fill(section.body.trim_end());
        let (needed, say) = match rest.strip_prefix("if ").and_then(|it| it.split_once(' ')) {
            Some((key, say)) => (values.has(key), say),
            None => (true, rest),
        };
        let block = |on: &ServerName| Block {
            on: on.clone(),
            say: values.fill(say),
            commands: body.clone(),
        };
        match kind {
            "why" if task.why.is_empty() => task.why = values.fill(say),
            "done" if task.done_when.is_empty() => task.done_when = body,
            "do" if needed => task.blocks.push(block(&on)),
            "api" if needed => task.blocks.push(block(&api)),
            _ => (),
        }
    }
    task
}

/// Where kubectl is.
fn api(run: &Run) -> Option<&ServerName> {
    run.plan().control_planes.first()
}

/// Where a step stands, for a person.
fn stands(run: &Run, step: &Step) -> String {
    let first = |reason: &Diagnostic| reason.message.lines().next().unwrap_or_default().to_owned();
    match run.progress_of(step.id).map(|progress| &progress.state) {
        None | Some(StepState::Pending) => "not begun".to_owned(),
        Some(StepState::Running) => "at work when this was written".to_owned(),
        Some(StepState::Retrying { reason, .. }) => format!("tried, not so yet: {}", first(reason)),
        Some(StepState::Verified) => "done, and proved".to_owned(),
        Some(StepState::Failed { reason }) => format!("failed: {}", first(reason)),
        Some(StepState::Undoing) => "being taken back when this was written".to_owned(),
        Some(StepState::UndoRetrying { reason, .. }) => {
            format!("not taken back yet: {}", first(reason))
        }
        Some(StepState::Undone) => "taken back".to_owned(),
        Some(StepState::UndoFailed { reason }) => {
            format!("could not be taken back: {}", first(reason))
        }
    }
}

struct Section<'a> {
    head: &'a str,
    body: &'a str,
}

/// `#: KIND SENTENCE` and the lines below it.
fn sections(text: &str) -> impl Iterator<Item = Section<'_>> {
    let text = text.strip_prefix("#: ").unwrap_or(text);
    text.split("\n#: ").map(|section| {
        let (head, body) = section.split_once('\n').unwrap_or((section, ""));
        Section { head, body }
    })
}
