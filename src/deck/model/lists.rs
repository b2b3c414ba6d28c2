
use std::collections::BTreeSet;

use crate::{
    deck::{list::List, world::ProblemTarget},
    fleet::{PoolName, RunId, ServerName},
    store::note::ProblemId,
};

/// Home's lists and which of them has the focus.
#[derive(Debug, Clone, Default)]
pub struct Home {
    /// Which list.
    pub section: HomeSection,
    /// Pools.
    pub pools: List<PoolName>,
    /// Problems, by what they are about.
    pub problems: List<ProblemKey>,
    /// Open runs.
    pub runs: List<RunId>,
}

/// A problem is known by what it is about and by its name.
pub type ProblemKey = (ProblemTarget, ProblemId);

/// Home's lists, from top to bottom.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum HomeSection {
    /// Pools.
    #[default]
    Pools,
    /// Problems.
    Problems,
    /// Runs.
    Runs,
}

/// The servers' list.
#[derive(Debug, Clone, Default)]
pub struct ServerList {
    /// The cursor.
    pub list: List<ServerName>,
    /// What is shown, in order: the filter and the sort are worked out when something changes, not at each draw.
    pub shown: Vec<ServerName>,
    /// Where in it a group begins, each with its name; empty where there are no groups.
    pub heads: Vec<(usize, String)>,
    /// Only what holds this text.
    pub filter: String,
    /// In which order.
    pub sort: SortBy,
    /// The other way round: the smallest first.
    pub reversed: bool,
    /// Rows stay where they are, until somebody lets them go.
    pub held: bool,
    /// Grouped how.
    pub group: GroupBy,
    /// Marked servers, by name.
    pub marks: BTreeSet<ServerName>,
    /// The one that was marked last: a range begins there.
    pub last_mark: Option<ServerName>,
    /// The order is frozen and another one would be right.
    pub resort_due: bool,
}

/// Orders of the servers' list.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum SortBy {
    /// By name.
    #[default]
    Name,
    /// Worst first.
    State,
    /// Most CPUs first.
    Cpus,
    /// Most memory first.
    Memory,
    /// Highest load first.
    Load,
}

/// Groups of the servers' list.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum GroupBy {
    /// Pools by name, then what is in no pool.
    #[default]
    Pool,
    /// Zones by name.
    Zone,
    /// None.
    None,
}
