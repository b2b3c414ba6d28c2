
use super::{MenuAction, MenuItem, item, names};
use crate::{
    deck::{question::PromptTopic, world::FleetStatus},
    fleet::{RunId, ServerName, ConnectErrorKind},
    run::{BlockedDrain, Reply, Run, StepState, AnswerRequest, block::budgets},
    store::record::CommandKind,
};

/// What the menu of a run is about.
pub fn title(status: &FleetStatus, id: RunId, looked_at: Option<&ServerName>) -> String {
    let run = status.run(id);
    let waits = run.and_then(|run| blockade(run, looked_at));
    waits.map_or_else(
        || format!("run {id}"),
        |it| format!("run {id}: what becomes of {}?", it.server),
    )
}

/// The drain that is answered: of the server that is looked at, else the first.
fn blockade<'a>(run: &'a Run, looked_at: Option<&ServerName>) -> Option<BlockedDrain<'a>> {
    let blockade = looked_at.and_then(|server| run.blocked_drain(server));
    blockade.or_else(|| run.blocked_drains().next())
}

/// The menu of a run. Where more than one drain waits, the answers are about the server that is looked at, else about the first.
pub fn run(status: &FleetStatus, id: RunId, looked_at: Option<&ServerName>) -> Vec<MenuItem> {
    let Some(run) = status.run(id).filter(|run| run.is_open()) else {
        return Vec::new();
    };
    let mut items = blockade(run, looked_at).map_or_else(Vec::new, |it| answers(run, &it));
    let stuck = run.plan().targets().into_iter();
    items.extend(stuck.filter_map(|server| without(status, run, server)));
    if run.paused.is_some() || !run.waiting.is_empty() {
        items.push(item(
            format!("resume run {id}: {}", ahead(run)),
            MenuAction::Ask(CommandKind::Resume(id)),
        ));
    }
    if run.paused.is_none() {
        items.push(item(
            format!("pause run {id}: start nothing new"),
            MenuAction::Ask(CommandKind::Pause(id)),
        ));
    }
    if run.rollback.is_none() {
        let what = match run.nodes_lost_on_rollback()[..] {
            [] => "undo each server, or finish it where it is too late for that".to_owned(),
            [one] => format!("undo each server; pods on {one} end, with their data"),
            [one, ref more @ ..] => {
                let more = more.len();
                format!("undo each server; pods on {one} and {more} more end, with their data")
            }
        };
        items.push(item(
            format!("cancel run {id}: {what}"),
            MenuAction::Ask(CommandKind::Cancel(id)),
        ));
        // Nothing undoes what is past its line.
        if !run.any_irreversible() {
            items.push(item(
                format!("roll run {id} back: undo what it changed"),
                MenuAction::Ask(CommandKind::Rollback(id)),
            ));
        }
    }
    items
}

fn answer(run: &Run, server: &ServerName, reply: Reply) -> MenuAction {
    MenuAction::Ask(CommandKind::Decide(AnswerRequest {
        run: run.id(),
        server: server.clone(),
        reply,
        typed: None,
    }))
}

/// What a drain that waits can be answered.
fn answers(run: &Run, it: &BlockedDrain<'_>) -> Vec<MenuItem> {
    let server = it.server;
    let mut items = vec![item(
        format!("keep waiting for {server}: its whole time again, then for you"),
        answer(run, server, Reply::Wait),
    )];
    if run.can_revert(server) {
        items.push(item(
            format!("put {server} back: uncordon it, the rest goes on"),
            answer(run, server, Reply::Back),
        ));
    }
    if run.can_revert(server) && run.can_suggest_another() {
        items.push(item(
            format!("put {server} back; at its end the run names another that would do"),
            answer(run, server, Reply::Another),
        ));
    }
    for budget in budgets(it.pods) {
        let topic = PromptTopic::Force {
            run: run.id(),
            server: server.clone(),
            budget: budget.to_owned(),
        };
        items.push(item(
            format!("evict by force what {budget} keeps on {server} …"),
            MenuAction::Question(topic),
        ));
    }
    items
}

/// Going on without a newcomer that is waited for.
fn without(status: &FleetStatus, run: &Run, server: &ServerName) -> Option<MenuItem> {
    let seen = status.snapshot.observed.servers.get(server);
    let away = seen.and_then(|seen| seen.error.as_ref());
    let tried = |(step, progress): (&crate::plan::Step, &crate::run::StepProgress)| {
        step.target == *server && matches!(progress.state, StepState::Retrying { .. })
    };
    let waited_for = run.waiting.contains_key(server)
        || away.is_some_and(|it| it.kind != ConnectErrorKind::InvalidResponse)
        || run.progress().any(tried);
    (waited_for && run.can_skip(server)).then(|| {
        item(
            format!("go on without {server}: what was begun on it is taken back"),
            answer(run, server, Reply::Without),
        )
    })
}

/// What a run would go on with, in a few words.
fn ahead(run: &Run) -> String {
    let servers = run.remaining_steps().into_iter().map(|(server, _)| server).collect();
    format!("steps of {} are ahead", names(&servers))
}
