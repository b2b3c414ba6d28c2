//! The action menu for the selected pool, server, run or problem.

mod back;
mod run;
mod server;
mod words;

use std::collections::BTreeSet;

use jiff::Timestamp;

pub use self::words::maintenance;
use self::{
    run::run,
    server::servers,
    words::{FEW, names},
};
use super::{
    model::{Model, Screen},
    preview::DEAF,
    question::PromptTopic,
    world::{ProblemTarget, FleetStatus},
};
use crate::{
    fleet::{PoolName, RunId, ServerName},
    plan::{Destroy, Request},
    store::record::CommandKind,
};

/// The menu.
#[derive(Debug, Clone)]
pub struct Menu {
    /// What it is about.
    pub title: String,
    /// Whose that is.
    pub pool: Option<PoolName>,
    /// The servers that it is about, where the title does not name them all.
    pub named: Vec<ServerName>,
    /// What can be done.
    pub items: Vec<MenuItem>,
    /// Which is chosen; none where it can no longer be done, until somebody moves again.
    pub cursor: Option<usize>,
    /// When something else came to stand in it: keys that were on their way then are no answer to it.
    pub changed: Timestamp,
    /// It was chosen with Enter and waits for its `y`.
    pub armed: bool,
    /// What can be done follows the world: it is worked out again at each reading.
    pub follows: bool,
}

/// One thing that can be done.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MenuItem {
    /// Verb, object.
    pub label: String,
    /// What happens.
    pub does: MenuAction,
}

impl MenuItem {
    /// The same thing to do: what is wrong may be said with another number by now.
    fn is(&self, other: &Self) -> bool {
        let problem = |item: &Self| match &item.does {
            MenuAction::Question(PromptTopic::Acknowledge { problem, .. }) => Some(problem.clone()),
            _ => None,
        };
        self.does == other.does || problem(self).is_some_and(|it| problem(other) == Some(it))
    }
}

/// What an item does.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum MenuAction {
    /// Opens the resize dialog, with servers chosen by hand.
    Resize(PoolName, BTreeSet<ServerName>),
    /// Opens the dialog for a new pool, with servers chosen by hand.
    Create(BTreeSet<ServerName>),
    /// Opens the preview of a request.
    Preview(Box<Request>),
    /// Asks the captain, after a `y`.
    Ask(CommandKind),
    /// Opens the question for a few words.
    Question(PromptTopic),
}

fn item(label: impl Into<String>, does: MenuAction) -> MenuItem {
    MenuItem {
        label: label.into(),
        does,
    }
}

impl Menu {
    /// The menu of what is under the cursor.
        pub fn of(model: &Model) -> Self {
        let status = &model.status;
        let (title, mut items) = match model.target() {
            _ if matches!(model.screen(), Screen::Servers) => of_servers(model),
            _ if model.is_on_problem() => words::problem(model),
            Some(ProblemTarget::Pool(name)) => of_pool(model, &name),
            Some(ProblemTarget::Server(name)) => {
                (name.to_string(), servers(status, &BTreeSet::from([name])))
            }
            Some(ProblemTarget::Run(id)) => {
                let looked_at = looked_at(model, id);
                (run::title(status, id, looked_at), run(status, id, looked_at))
            }
            Some(ProblemTarget::Fleet) | None => ("fleet".to_owned(), Vec::new()),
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

    /// The same menu on a newer reading: the cursor stays on its item, and what was chosen with Enter stays
    /// chosen only while it can still be done. True when that went away.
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

    /// The item that is chosen.
        pub fn chosen(&self) -> Option<&MenuItem> {
        self.items.get(self.cursor?)
    }

    /// True when keys are not an answer yet.
        pub fn is_deaf(&self, now: Timestamp) -> bool {
        now.duration_since(self.changed) < DEAF
    }

    /// To which pool do these spare servers go?
        pub fn where_to(status: &FleetStatus, chosen: &BTreeSet<ServerName>) -> Self {
        let pools = status.pools.iter().map(|row| {
            item(
                format!("add to {} …", row.name),
                MenuAction::Resize(row.name.clone(), chosen.clone()),
            )
        });
        let new = item("new pool of these …", MenuAction::Create(chosen.clone()));
        Self::titled(names(chosen), pools.chain([new]).collect()).naming(chosen)
    }

    /// Says all of them by name, however many they are.
    fn naming(mut self, chosen: &BTreeSet<ServerName>) -> Self {
        if chosen.len() > FEW {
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
            // What a person has just opened is what that person meant.
            changed: Timestamp::UNIX_EPOCH,
            armed: false,
            follows: false,
        }
    }
}

fn of_servers(model: &Model) -> (String, Vec<MenuItem>) {
    let chosen = super::update::chosen(model);
    (names(&chosen), servers(&model.status, &chosen))
}

fn of_pool(model: &Model, name: &PoolName) -> (String, Vec<MenuItem>) {
    let title = format!("pool {name}");
    // A pool that ended has no actions, and those of another one are not its own.
    if model.status.pool(name).is_none() {
        return (title, Vec::new());
    }
    let mut items = pool(&model.status, name);
    // On its own page one of its servers is under the cursor.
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
    items.extend(words::known(status, &ProblemTarget::Pool(name.clone())));
    items.push(words::protection(status, name));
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

/// The server whose step is looked at on a run's own screen.
fn looked_at(model: &Model, id: RunId) -> Option<&ServerName> {
    let Screen::Run(_, steps) = model.screen() else {
        return None;
    };
    let step = steps.selected()?;
    Some(&model.status.run(id)?.plan().step(*step)?.target)
}
