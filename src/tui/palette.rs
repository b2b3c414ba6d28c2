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

/// Maximum number of results.
const MAX_RESULTS: usize = 100;

/// Search aliases for destroying a pool.
const DESTROY_ALIASES: &str = "destroy delete";

#[derive(Debug, Clone)]
pub struct Palette {
    pub typed: String,
    /// The context that the palette was opened from.
    pub below: KeyContext,
    /// Matches, best first.
    pub found: Vec<Suggestion>,
    pub cursor: usize,
    /// Commands and menu items available in that context.
    here: Vec<Suggestion>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Suggestion {
    pub label: String,
    /// Space-separated search aliases.
    pub also: &'static str,
    pub note: String,
    pub leads: PaletteTarget,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PaletteTarget {
    Command(UiCommand),
    /// The action menu, at the item with this label.
    Item(String),
    Pool(PoolName),
    End(PoolName),
    Server(ServerName),
    /// A server's action menu, at the item with this label.
    Of(ServerName, String),
    Run(RunId),
}

impl PaletteTarget {
    /// Returns whether this is basic navigation, which is hidden while the query is empty.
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
    /// Ranks a match for a lowercase query: exact, label prefix, name prefix, then any other.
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
        let has_menu = TABLE
            .iter()
            .any(|entry| entry.command == UiCommand::Actions && entry.on.contains(&below));
        let items = has_menu
            .then(|| Menu::of(model).items)
            .into_iter()
            .flatten();
        let items = items.map(|item| Suggestion {
            note: "A  in the action menu".to_owned(),
            also: match &item.does {
                MenuAction::Preview(request) if matches!(**request, Request::Destroy(_)) => {
                    DESTROY_ALIASES
                }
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
        found.truncate(MAX_RESULTS);
        self.found = found;
        self.cursor = 0;
    }

    pub fn chosen(&self) -> Option<&Suggestion> {
        self.found.get(self.cursor)
    }
}

/// Returns suggestions for every pool, server and run.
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
        also: DESTROY_ALIASES,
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
