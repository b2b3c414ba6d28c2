//! The action menu for the selected pool, server, run or alert.

use std::collections::BTreeSet;

use jiff::Timestamp;

use super::{
    model::{Model, Screen},
    preview::INPUT_GUARD,
    prompt::PromptTopic,
};
use crate::{
    model::{ConnectErrorKind, PoolName, Role, RunId, ServerName, ServerState},
    plan::{Clean, Destroy, Request, Return},
    run::{AnswerRequest, BlockedDrain, Reply, Run, StepState, drain::budgets},
    status::{Alert, AlertTarget, FleetStatus, ServerRow},
    store::{command::CommandKind, metadata::MetadataUpdate},
};

#[derive(Debug, Clone)]
pub struct Menu {
    pub title: String,
    pub pool: Option<PoolName>,
    /// Target servers, if there are too many for the title.
    pub named: Vec<ServerName>,
    pub items: Vec<MenuItem>,
    /// `None` from when the selected item disappears until the next move.
    pub cursor: Option<usize>,
    /// When the content last changed, for the type-ahead guard.
    pub changed: Timestamp,
    /// Whether the selected item is awaiting confirmation.
    pub armed: bool,
    /// Whether the items are rebuilt on each status update.
    pub follows: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MenuItem {
    pub label: String,
    pub does: MenuAction,
}

impl MenuItem {
    /// Compares actions, ignoring changes to an alert's message or severity.
    fn is(&self, other: &Self) -> bool {
        let alert = |item: &Self| match &item.does {
            MenuAction::Question(PromptTopic::Acknowledge { alert, .. }) => Some(alert.clone()),
            _ => None,
        };
        self.does == other.does || alert(self).is_some_and(|it| alert(other) == Some(it))
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum MenuAction {
    /// Opens the resize dialog with these servers toggled.
    Resize(PoolName, BTreeSet<ServerName>),
    /// Opens the create dialog with these servers selected.
    Create(BTreeSet<ServerName>),
    Preview(Box<Request>),
    /// Submits a command after confirmation.
    Ask(CommandKind),
    Question(PromptTopic),
}

fn item(label: impl Into<String>, does: MenuAction) -> MenuItem {
    MenuItem {
        label: label.into(),
        does,
    }
}

impl Menu {
    /// Builds the menu for the current selection.
    pub fn of(model: &Model) -> Self {
        let status = &model.status;
        let (title, mut items) = match model.target() {
            _ if matches!(model.screen(), Screen::Servers) => of_servers(model),
            _ if model.is_on_alert() => self::alert(model),
            Some(AlertTarget::Pool(name)) => of_pool(model, &name),
            Some(AlertTarget::Server(name)) => {
                (name.to_string(), servers(status, &BTreeSet::from([name])))
            }
            Some(AlertTarget::Run(id)) => {
                let selected_server = selected_server(model, id);
                (
                    self::title(status, id, selected_server),
                    run(status, id, selected_server),
                )
            }
            Some(AlertTarget::Fleet) | None => ("fleet".to_owned(), Vec::new()),
        };
        if !items
            .iter()
            .any(|item| matches!(item.does, MenuAction::Create(_)))
        {
            items.push(item("new pool …", MenuAction::Create(BTreeSet::new())));
        }
        Self {
            follows: true,
            pool: super::update::pool(model),
            ..Self::titled(title, items)
        }
        .naming(&super::update::chosen(model))
    }

    /// Carries the selection over to `fresh`. The flag is `true` if the selected item disappeared.
    pub fn renewed(&self, fresh: Self, now: Timestamp) -> (Self, bool) {
        let chosen = self.chosen();
        let same = |item: &MenuItem| chosen.is_some_and(|it| it.is(item));
        let at = fresh.items.iter().position(same);
        let lost = chosen.is_some() && at.is_none();
        let moved = self.items.len() != fresh.items.len()
            || self
                .items
                .iter()
                .zip(&fresh.items)
                .any(|(old, new)| !old.is(new));
        let menu = Self {
            cursor: at,
            armed: self.armed && at.is_some(),
            changed: if moved { now } else { self.changed },
            ..fresh
        };
        (menu, lost)
    }

    pub fn chosen(&self) -> Option<&MenuItem> {
        self.items.get(self.cursor?)
    }

    pub fn ignores_input(&self, now: Timestamp) -> bool {
        now.duration_since(self.changed) < INPUT_GUARD
    }

    /// Builds a menu of destination pools for spare servers.
    pub fn choose_pool(status: &FleetStatus, chosen: &BTreeSet<ServerName>) -> Self {
        let pools = status.pools.iter().map(|row| {
            item(
                format!("add to {} …", row.name),
                MenuAction::Resize(row.name.clone(), chosen.clone()),
            )
        });
        let new = item(
            "new pool from selection …",
            MenuAction::Create(chosen.clone()),
        );
        Self::titled(names(chosen), pools.chain([new]).collect()).naming(chosen)
    }

    /// Lists the servers above the items if the title only counts them.
    fn naming(mut self, chosen: &BTreeSet<ServerName>) -> Self {
        if chosen.len() > MAX_TITLE_NAMES {
            self.named = chosen.iter().cloned().collect();
        }
        self
    }

    const fn titled(title: String, items: Vec<MenuItem>) -> Self {
        Self {
            title,
            pool: None,
            named: Vec::new(),
            items,
            cursor: Some(0),
            // The user opened the menu, so the type-ahead guard does not apply.
            changed: Timestamp::UNIX_EPOCH,
            armed: false,
            follows: false,
        }
    }

    /// Builds a single-item menu that undoes `what`, if that is still possible.
    pub fn back(status: &FleetStatus, what: &CommandKind) -> Option<Self> {
        let (item, pool) = match what {
            CommandKind::Protect { pool, .. } => {
                status.pool(pool)?;
                (protection(status, pool), Some(pool.clone()))
            }
            CommandKind::UpdateMetadata(
                MetadataUpdate::Acknowledge { alert, .. } | MetadataUpdate::Unacknowledge(alert),
            ) => (acknowledgement(status.alert(alert)?), None),
            // Pool members need a plan and cannot be undone here. Nor can `Maintain`: undoing an
            // extension would end a maintenance window that is still in use.
            CommandKind::UpdateMetadata(MetadataUpdate::EndMaintenance(server)) => {
                let row = status.server(server).filter(|row| row.pool.is_none())?;
                (maintenance(row).pop()?, None)
            }
            CommandKind::Pause(id) | CommandKind::Resume(id) => {
                let pauses = matches!(what, CommandKind::Pause(_));
                let reverse = |item: &MenuItem| match item.does {
                    MenuAction::Ask(CommandKind::Resume(_)) => pauses,
                    MenuAction::Ask(CommandKind::Pause(_)) => !pauses,
                    _ => false,
                };
                let pool = status.run(*id)?.plan().request.pool().cloned();
                (run(status, *id, None).into_iter().find(reverse)?, pool)
            }
            _ => return None,
        };
        let same = item.does == MenuAction::Ask(what.clone());
        (!same).then(|| Self {
            pool,
            ..Self::titled("revert".to_owned(), vec![item])
        })
    }
}

fn of_servers(model: &Model) -> (String, Vec<MenuItem>) {
    let chosen = super::update::chosen(model);
    (names(&chosen), servers(&model.status, &chosen))
}

fn of_pool(model: &Model, name: &PoolName) -> (String, Vec<MenuItem>) {
    let title = format!("pool {name}");
    // The pool was destroyed. Do not fall back to another pool's actions.
    if model.status.pool(name).is_none() {
        return (title, Vec::new());
    }
    let mut items = pool(&model.status, name);
    // The pool screen also has a selected member.
    if let Screen::Pool(_, members) = model.screen()
        && let Some(server) = members.selected()
    {
        items.extend(servers(&model.status, &BTreeSet::from([server.clone()])));
    }
    (title, items)
}

fn pool(status: &FleetStatus, name: &PoolName) -> Vec<MenuItem> {
    let mut items = Vec::new();
    items.push(item(
        format!("resize {name} …"),
        MenuAction::Resize(name.clone(), BTreeSet::new()),
    ));
    items.push(item("new pool …", MenuAction::Create(BTreeSet::new())));
    if let Some(open) = status.open_run_of(name) {
        items.extend(run(status, open.id(), None));
    }
    items.extend(acknowledgements(status, &AlertTarget::Pool(name.clone())));
    items.push(protection(status, name));
    let destroy = |without_drain| {
        let pool = name.clone();
        MenuAction::Preview(Box::new(Request::Destroy(Destroy {
            pool,
            without_drain,
        })))
    };
    items.push(item(format!("destroy {name} …"), destroy(false)));
    let cluster = status.snapshot.observed.pools.get(name);
    if cluster.is_some_and(|cluster| cluster.error.is_some()) {
        items.push(item(
            format!("destroy {name} without drain …"),
            destroy(true),
        ));
    }
    items
}

/// Returns the target of the step selected on the run screen.
fn selected_server(model: &Model, id: RunId) -> Option<&ServerName> {
    let Screen::Run(_, steps) = model.screen() else {
        return None;
    };
    let step = steps.selected()?;
    Some(&model.status.run(id)?.plan().step(*step)?.target)
}

pub fn title(status: &FleetStatus, id: RunId, selected_server: Option<&ServerName>) -> String {
    let run = status.run(id);
    let waits = run.and_then(|run| blocked_drain(run, selected_server));
    waits.map_or_else(
        || format!("run {id}"),
        |it| format!("run {id}: resolve {}", it.server),
    )
}

/// Returns the selected server's blocked drain, or else the first one.
fn blocked_drain<'a>(
    run: &'a Run,
    selected_server: Option<&ServerName>,
) -> Option<BlockedDrain<'a>> {
    let blocked_drain = selected_server.and_then(|server| run.blocked_drain(server));
    blocked_drain.or_else(|| run.blocked_drains().next())
}

/// Returns a run's actions, including resolutions for one blocked drain.
pub fn run(status: &FleetStatus, id: RunId, selected_server: Option<&ServerName>) -> Vec<MenuItem> {
    let Some(run) = status.run(id).filter(|run| run.is_open()) else {
        return Vec::new();
    };
    let mut items =
        blocked_drain(run, selected_server).map_or_else(Vec::new, |it| answers(run, &it));
    let stuck = run.plan().targets().into_iter();
    items.extend(stuck.filter_map(|server| skip_item(status, run, server)));
    if run.paused.is_some() || !run.waiting.is_empty() {
        items.push(item(
            format!("resume run {id}: {}", remaining_summary(run)),
            MenuAction::Ask(CommandKind::Resume(id)),
        ));
    }
    if run.paused.is_none() {
        items.push(item(
            format!("pause run {id}: start no new steps"),
            MenuAction::Ask(CommandKind::Pause(id)),
        ));
    }
    if run.rollback.is_none() {
        let what = match run.nodes_lost_on_rollback()[..] {
            [] => "roll back each server, or finish it if irreversible".to_owned(),
            [one] => format!("roll back; deletes pods and their data on {one}"),
            [one, ref more @ ..] => {
                let more = more.len();
                format!("roll back; deletes pods and their data on {one} and {more} more")
            }
        };
        items.push(item(
            format!("cancel run {id}: {what}"),
            MenuAction::Ask(CommandKind::Cancel(id)),
        ));
        // A run cannot be rolled back past the point of no return.
        if !run.any_irreversible() {
            items.push(item(
                format!("roll back run {id}: undo its changes"),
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

/// Returns the possible resolutions of a blocked drain.
fn answers(run: &Run, it: &BlockedDrain<'_>) -> Vec<MenuItem> {
    let server = it.server;
    let mut items = vec![item(
        format!("keep waiting for {server}: restart the drain timeout"),
        answer(run, server, Reply::Wait),
    )];
    if run.can_revert(server) {
        items.push(item(
            format!("revert {server}: uncordon it and continue the run"),
            answer(run, server, Reply::Revert),
        ));
    }
    if run.can_revert(server) && run.can_suggest_another() {
        items.push(item(
            format!("revert {server} and suggest another server to remove"),
            answer(run, server, Reply::Suggest),
        ));
    }
    for budget in budgets(it.pods) {
        let topic = PromptTopic::Force {
            run: run.id(),
            server: server.clone(),
            budget: budget.to_owned(),
        };
        items.push(item(
            format!("force-evict pods of PDB {budget} on {server} …"),
            MenuAction::Question(topic),
        ));
    }
    items
}

/// Returns an item that skips a joining server, if it is delaying the run.
fn skip_item(status: &FleetStatus, run: &Run, server: &ServerName) -> Option<MenuItem> {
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
            format!("skip {server}: roll back its changes and continue"),
            answer(run, server, Reply::Skip),
        )
    })
}

/// Summarizes the remaining steps.
fn remaining_summary(run: &Run) -> String {
    let servers = run
        .remaining_steps()
        .into_iter()
        .map(|(server, _)| server)
        .collect();
    format!("steps remain on {}", names(&servers))
}

fn servers(status: &FleetStatus, chosen: &BTreeSet<ServerName>) -> Vec<MenuItem> {
    let rows: Vec<&ServerRow> = chosen
        .iter()
        .filter_map(|name| status.server(name))
        .collect();
    let mut items = Vec::new();
    if !rows.is_empty() {
        let these = names(chosen);
        let all = chosen.iter().cloned().collect();
        items.push(item(
            format!("probe {these} now"),
            MenuAction::Ask(CommandKind::Check(all)),
        ));
    }
    let pools: BTreeSet<&PoolName> = rows.iter().filter_map(|row| row.pool.as_ref()).collect();
    let workers = rows.iter().all(|row| row.role == Some(Role::Worker));
    if let ([pool], true) = (&pools.into_iter().collect::<Vec<_>>()[..], workers) {
        items.push(item(
            format!("remove {} from {pool} …", names(chosen)),
            MenuAction::Resize((*pool).clone(), chosen.clone()),
        ));
    }
    if !rows.is_empty() && rows.iter().all(|row| row.is_spare()) {
        items.push(item(
            "new pool from selection …",
            MenuAction::Create(chosen.clone()),
        ));
    }
    if let [row] = rows[..] {
        items.extend(one_server(status, row));
    }
    items
}

fn one_server(status: &FleetStatus, row: &ServerRow) -> Vec<MenuItem> {
    let name = &row.name;
    let mut items = maintenance(row);
    items.extend(acknowledgements(status, &AlertTarget::Server(name.clone())));
    if matches!(row.state, ServerState::NeedsCleanup(_)) {
        let clean = Request::Clean(Clean {
            server: name.clone(),
        });
        items.push(item(
            format!("clean {name} …"),
            MenuAction::Preview(Box::new(clean)),
        ));
    }
    let error = status.snapshot.observed.servers.get(name);
    let Some(error) = error.and_then(|seen| seen.error.as_ref()) else {
        return items;
    };
    match error.kind {
        ConnectErrorKind::HostKeyUnknown => {
            items.push(item(
                format!("probe {name} again after `pooldeck server trust {name}`"),
                MenuAction::Ask(CommandKind::Trust(name.clone())),
            ));
        }
        ConnectErrorKind::MachineIdMismatch => items.push(item(
            format!("forget the old machine ID of {name}"),
            MenuAction::Ask(CommandKind::Forget(name.clone())),
        )),
        _ => (),
    }
    items
}

/// Maximum number of server names in a title or label.
const MAX_TITLE_NAMES: usize = 6;

fn names(chosen: &BTreeSet<ServerName>) -> String {
    let names: Vec<&str> = chosen.iter().map(ServerName::as_str).collect();
    match names.len() {
        0..=MAX_TITLE_NAMES => names.join(" "),
        n => format!("these {n} servers"),
    }
}

/// Returns the protection toggle. Unprotecting requires typing the pool name.
fn protection(status: &FleetStatus, name: &PoolName) -> MenuItem {
    let pool = status.snapshot.fleet.pools.get(name);
    if pool.is_some_and(|pool| pool.protected) {
        return item(
            format!("unprotect {name} …"),
            MenuAction::Question(PromptTopic::Unprotect(name.clone())),
        );
    }
    let on = CommandKind::Protect {
        pool: name.clone(),
        on: true,
        typed: None,
    };
    item(
        format!("protect {name}: require its name to remove servers"),
        MenuAction::Ask(on),
    )
}

/// Returns the title and actions for the selected alert and its target.
fn alert(model: &Model) -> (String, Vec<MenuItem>) {
    let status = &model.status;
    let selected = model.home.alerts.selected();
    let Some(alert) = selected.and_then(|(_, id)| status.alert(id)) else {
        return ("alerts".to_owned(), Vec::new());
    };
    let id = &alert.id;
    let mut items = match &alert.target {
        AlertTarget::Fleet => Vec::new(),
        AlertTarget::Pool(name) => pool(status, name),
        AlertTarget::Server(name) => servers(status, &BTreeSet::from([name.clone()])),
        AlertTarget::Run(id) => run(status, *id, None),
    };
    // List the selected alert first.
    let own = acknowledgement(alert);
    items.retain(|item| *item != own);
    items.insert(0, own);
    (format!("alert {id}"), items)
}

/// Returns an acknowledgement toggle for each alert of `target`.
fn acknowledgements(status: &FleetStatus, target: &AlertTarget) -> Vec<MenuItem> {
    let alerts = status.alerts.iter().filter(|it| it.target == *target);
    alerts.map(acknowledgement).collect()
}

fn acknowledgement(alert: &Alert) -> MenuItem {
    let id = &alert.id;
    if alert.acknowledged.is_some() {
        return item(
            format!("unacknowledge {id}"),
            MenuAction::Ask(CommandKind::UpdateMetadata(MetadataUpdate::Unacknowledge(
                id.clone(),
            ))),
        );
    }
    item(
        format!("acknowledge {id} …"),
        MenuAction::Question(PromptTopic::Acknowledge {
            alert: id.clone(),
            severity: alert.severity(),
            text: alert.message.clone(),
        }),
    )
}

/// Returns maintenance actions. Workers need a plan; unassigned servers need only a metadata
/// update.
pub fn maintenance(row: &ServerRow) -> Vec<MenuItem> {
    let name = &row.name;
    let begin = |label, topic| item(label, MenuAction::Question(topic));
    let prolong = || {
        let label = format!("extend maintenance of {name} …");
        begin(label, PromptTopic::Maintain(name.clone()))
    };
    let label = format!("put {name} into maintenance …");
    let end = || {
        item(
            format!("end maintenance of {name}: make it available"),
            MenuAction::Ask(CommandKind::UpdateMetadata(MetadataUpdate::EndMaintenance(
                name.clone(),
            ))),
        )
    };
    let give_back = |pool: &PoolName| {
        let request = Return {
            pool: pool.clone(),
            server: name.clone(),
        };
        item(
            format!("return {name} to {pool} …"),
            MenuAction::Preview(Box::new(Request::Return(request))),
        )
    };
    if row.active_run().is_some() {
        return Vec::new();
    }
    match (&row.pool, row.role, &row.maintenance) {
        (Some(pool), Some(Role::Worker), Some(_)) => vec![give_back(pool), prolong()],
        (Some(pool), Some(Role::Worker), None) => {
            vec![begin(label, PromptTopic::Empty(pool.clone(), name.clone()))]
        }
        (None, _, Some(_)) if row.is_free() => vec![prolong(), end()],
        (None, _, None) if row.is_free() => vec![begin(label, PromptTopic::Maintain(name.clone()))],
        _ => Vec::new(),
    }
}
