
use super::{Model, ProblemKey, Screen};
use crate::{
    deck::{
        command::{Binding, KeyContext, TABLE},
        world::{HistoryEntry, HistoryKey, Problem},
    },
    fleet::{PoolName, Role, RunId, ServerName},
    run::Run,
};

impl Model {
    /// Pools in the order in which home shows them.
        pub fn pool_names(&self) -> Vec<PoolName> {
        self.status
            .pools
            .iter()
            .map(|row| row.name.clone())
            .collect()
    }

    /// Members of a pool: control planes first, then by name.
        pub fn members(&self, pool: &PoolName) -> Vec<ServerName> {
        let pool = self.status.snapshot.fleet.pools.get(pool);
        let all = [Role::ControlPlane, Role::Worker];
        let names = |role| pool.into_iter().flat_map(move |pool| pool.with_role(role));
        let all = all.into_iter().flat_map(names);
        all.map(|(name, _)| name.clone()).collect()
    }

    /// Problems that are shown, worst first.
        pub fn problems(&self) -> Vec<&Problem> {
        let holds = |it: &&Problem| self.holds(KeyContext::Problems, &[&it.subject, &it.message]);
        self.status.problems.iter().filter(holds).collect()
    }

    /// By which they are known, in the same order.
        pub fn problem_keys(&self) -> Vec<ProblemKey> {
        let problems = self.problems().into_iter();
        problems
            .map(|it| (it.target.clone(), it.id.clone()))
            .collect()
    }

    /// Open runs, in the order in which home shows them.
        pub fn open_runs(&self) -> Vec<RunId> {
        self.status.open_runs().map(Run::id).collect()
    }

    /// Acts that are shown, the newest first.
        pub fn acts(&self) -> Vec<&HistoryEntry> {
        let holds = |it: &&HistoryEntry| self.holds(KeyContext::History, &[&it.by, &it.description]);
        self.status.history.iter().filter(holds).collect()
    }

    /// By which they are known, in the same order.
        pub fn act_keys(&self) -> Vec<HistoryKey> {
        let acts = self.acts().into_iter();
        acts.map(|act| act.key.clone()).collect()
    }

    /// Commands of a place that its help shows.
    pub fn entries(&self, place: KeyContext) -> impl Iterator<Item = &'static Binding> {
        let here = TABLE.iter().filter(move |entry| entry.on.contains(&place));
        here.filter(|entry| self.holds(KeyContext::Help, &[entry.name, entry.help]))
    }

    /// All runs that are shown, open ones first.
        pub fn run_rows(&self) -> Vec<RunId> {
        let holds = |id: &&RunId| {
            self.status.run(**id).is_none_or(|run| {
                let title = &run.plan().summary.title;
                self.holds(KeyContext::Runs, &[&id.to_string(), title, &run.record.by])
            })
        };
        self.status.runs.iter().filter(holds).copied().collect()
    }

    /// The text that the rows of this screen must hold; nothing where all are shown.
        pub fn filter(&self) -> &str {
        match self.there() {
            KeyContext::Servers => &self.servers.filter,
            there => self.filter_of(there),
        }
    }

    /// The same as it is typed.
    pub fn filter_mut(&mut self) -> &mut String {
        match self.there() {
            KeyContext::Servers => &mut self.servers.filter,
            there => self.filters.entry(there).or_default(),
        }
    }

    /// How many rows of how many the filter of this screen lets through; none where nothing is left out.
        pub fn let_through(&self) -> Option<(usize, usize)> {
        if self.filter().is_empty() {
            return None;
        }
        let (status, shown) = (&self.status, &self.servers.shown);
        Some(match self.screen() {
            Screen::Servers => (shown.len(), status.servers.len()),
            Screen::Offer => (self.offer.names.len(), self.offer.rows.len()),
            Screen::Runs => (self.run_rows().len(), status.runs.len()),
            Screen::Problems => (self.problems().len(), status.problems.len()),
            Screen::History => (self.acts().len(), status.history.len()),
            Screen::Help(place, _) => {
                let all = TABLE.iter().filter(|entry| entry.on.contains(place));
                (self.entries(*place).count(), all.count())
            }
            _ => return None,
        })
    }

    /// The same of a place that need not be looked at now.
        pub fn filter_of(&self, place: KeyContext) -> &str {
        self.filters.get(&place).map_or("", String::as_str)
    }

    fn holds(&self, place: KeyContext, texts: &[&str]) -> bool {
        let wanted = self.filter_of(place).to_lowercase();
        let mut texts = texts.iter();
        wanted.is_empty() || texts.any(|text| text.to_lowercase().contains(&wanted))
    }
}
