//! Command palette: searches commands, pools, servers and runs.

use super::{
    keymap::{KeyContext, TABLE, UiCommand},
    menu,
    menu::{Menu, MenuAction},
    model::Model,
};
use crate::{
    model::{PoolName, RunId, ServerName},
    plan::Request,
    status::FleetStatus,
};

/// More than a screen of suggestions helps nobody; another letter does.
const MOST: usize = 100;

/// What people call the end of a pool.
const END: &str = "destroy delete";

/// What is typed and what it may mean.
#[derive(Debug, Clone)]
pub struct Palette {
    /// What was typed so far.
    pub typed: String,
    /// Where it was opened: its commands are meant.
    pub below: KeyContext,
    /// What was typed may mean these, the likeliest first.
    pub found: Vec<Suggestion>,
    /// Which of them is chosen.
    pub cursor: usize,
    /// What can be done where it was opened: commands and the items of the menu.
    here: Vec<Suggestion>,
}

/// One thing that what was typed may mean.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Suggestion {
    /// Its words.
    pub label: String,
    /// Further words by which it is found.
    pub also: &'static str,
    /// What happens, or its key.
    pub note: String,
    /// Where it leads.
    pub leads: PaletteTarget,
}

/// Where a suggestion leads.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PaletteTarget {
    /// The same as its key.
    Command(UiCommand),
    /// The action menu, at the item with this label.
    Item(String),
    /// A pool's screen.
    Pool(PoolName),
    /// The preview of a pool's end.
    End(PoolName),
    /// A server's screen.
    Server(ServerName),
    /// The menu of a server, at the item with this label.
    Of(ServerName, String),
    /// A run's screen.
    Run(RunId),
}

impl PaletteTarget {
    /// True for what every finger knows a key for: it is found by its name, but not offered before.
    const fn moves(&self) -> bool {
        use UiCommand as C;
        matches!(
            self,
            Self::Command(
                C::Open
                    | C::Up
                    | C::Down
                    | C::PageUp
                    | C::PageDown
                    | C::Top
                    | C::Bottom
                    | C::Next
                    | C::Previous
                    | C::Back
            )
        )
    }
}

impl Suggestion {
    /// How far it is from what was typed, in small letters: called so, beginning so, its thing's name beginning so, only holding it.
    fn distance(&self, typed: &str) -> u8 {
        let label = self.label.to_lowercase();
        let name = match self.leads {
            PaletteTarget::Pool(_) | PaletteTarget::Server(_) | PaletteTarget::Run(_) => {
                label.split_once(' ')
            }
            _ => None,
        };
        let name = name.map_or(&*label, |(_, name)| name);
        if name == typed || label == typed {
            0
        } else if label.starts_with(typed) {
            1
        } else if name.starts_with(typed) {
            2
        } else {
            3
        }
    }
}

impl Palette {
    /// Opens on what is shown.
    pub fn on(model: &Model) -> Self {
        let below = model.place();
        let commands = TABLE
            .iter()
            .filter(|entry| entry.on.contains(&below) && entry.command != UiCommand::Palette)
            .map(|entry| Suggestion {
                label: entry.name.to_owned(),
                also: entry.also,
                note: model.keys.of(entry).first().map_or_else(
                    || entry.help.to_owned(),
                    |key| format!("{key}  {}", entry.help),
                ),
                leads: PaletteTarget::Command(entry.command),
            });
        let acts = TABLE
            .iter()
            .any(|entry| entry.command == UiCommand::Actions && entry.on.contains(&below));
        let items = acts.then(|| Menu::of(model).items).into_iter().flatten();
        let items = items.map(|item| Suggestion {
            note: "A  in the action menu".to_owned(),
            also: match &item.does {
                MenuAction::Preview(request) if matches!(**request, Request::Destroy(_)) => END,
                _ => "",
            },
            leads: PaletteTarget::Item(item.label.clone()),
            label: item.label,
        });
        let mut palette = Self {
            typed: String::new(),
            below,
            found: Vec::new(),
            cursor: 0,
            here: commands.chain(items).collect(),
        };
        palette.search(&model.status);
        palette
    }

    /// Finds anew what is meant.
    pub fn search(&mut self, status: &FleetStatus) {
        let typed = self.typed.to_lowercase();
        let words: Vec<&str> = typed.split_whitespace().collect();
        let means = |it: &Suggestion| {
            let label = it.label.to_lowercase();
            let also = |word| it.also.split(' ').any(|also| also.starts_with(word));
            let mut words = words.iter();
            words.all(|word| label.contains(word) || also(*word))
        };
        let mut found: Vec<Suggestion> = self.here.clone();
        if words.is_empty() {
            found.retain(|it| !it.leads.moves());
        } else {
            let offered = |it: &Suggestion| self.here.iter().any(|here| here.label == it.label);
            found.extend(named(status).filter(|it| !offered(it)));
        }
        found.retain(means);
        found.sort_by_key(|it| it.distance(typed.trim()));
        found.truncate(MOST);
        self.found = found;
        self.cursor = 0;
    }

    /// What Enter does.
    pub fn chosen(&self) -> Option<&Suggestion> {
        self.found.get(self.cursor)
    }
}

/// Everything that has a name.
fn named(status: &FleetStatus) -> impl Iterator<Item = Suggestion> {
    let pools = status.pools.iter().map(|row| Suggestion {
        label: format!("pool {}", row.name),
        also: "",
        note: row.state.to_string(),
        leads: PaletteTarget::Pool(row.name.clone()),
    });
    let servers = status.servers.iter().map(|row| Suggestion {
        label: format!("server {}", row.name),
        also: "",
        note: row.condition.to_string(),
        leads: PaletteTarget::Server(row.name.clone()),
    });
    let runs = status.runs.iter().filter_map(|id| status.run(*id));
    let runs = runs.map(|run| Suggestion {
        label: format!("run {}", run.id()),
        also: "",
        note: run.plan().summary.title.clone(),
        leads: PaletteTarget::Run(run.id()),
    });
    let ends = status.pools.iter().map(|row| Suggestion {
        label: format!("destroy {} …", row.name),
        also: END,
        note: "opens a preview first".to_owned(),
        leads: PaletteTarget::End(row.name.clone()),
    });
    let maintenance = status.servers.iter().flat_map(|row| {
        menu::maintenance(row).into_iter().map(|item| Suggestion {
            also: "",
            note: "in the server's action menu".to_owned(),
            leads: PaletteTarget::Of(row.name.clone(), item.label.clone()),
            label: item.label,
        })
    });
    pools
        .chain(servers)
        .chain(runs)
        .chain(ends)
        .chain(maintenance)
}
