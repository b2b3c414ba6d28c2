//! Dashboard state. `update` changes it and `view` reads it.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    sync::Arc,
};

use jiff::{SignedDuration, Timestamp, tz::TimeZone};

use super::{
    enable::{EnableForm, FragmentPreview},
    form::Form,
    keymap::{Binding, KeyContext, KeyMap, TABLE},
    list::List,
    menu::Menu,
    palette::Palette,
    preview::{DEAF, Preview},
    prompt::Prompt,
    trend::Trend,
    ui::Appearance,
};
use crate::{
    model::{PoolName, Role, RunId, ServerName},
    plan::{StepId, command::PROGRAM},
    run::Run,
    status::{FleetStatus, HistoryEntry, HistoryKey, Problem, ProblemTarget},
    store::{command::CommandKind, metadata::ProblemId, record::OutputLine},
};

/// The deck at one moment.
#[derive(Debug, Clone)]
pub struct Model {
    /// What the store said last.
    pub status: Arc<FleetStatus>,
    /// The clock.
    pub now: Timestamp,
    /// In which the clock is shown.
    pub zone: TimeZone,
    /// Nothing can be asked of the captain.
    pub read_only: bool,
    /// Colours and symbols.
    pub appearance: Appearance,
    /// Which keys mean what.
    pub keys: KeyMap,
    /// What is wrong in the person's own files.
    pub config_errors: Vec<crate::model::Diagnostic>,
    /// Where the person is; the last is shown. Never empty.
    pub stack: Vec<Screen>,
    /// Home's lists.
    pub home: Home,
    /// The servers' list, its filter and its marks.
    pub servers: ServerList,
    /// The runs' list.
    pub runs: List<RunId>,
    /// What the rows of a list other than the servers' must hold; in a log, what is looked for.
    pub filters: HashMap<KeyContext, String>,
    /// Where such a text is being typed.
    pub typing: Option<KeyContext>,
    /// The list of who did what.
    pub history: List<HistoryKey>,
    /// How each pool's CPUs were used while this deck looked.
    pub trends: BTreeMap<PoolName, Trend>,
    /// The mouse is the deck's: the wheel moves the cursor. Else the terminal's: it marks and copies.
    pub mouse: bool,
    /// Which servers may be used.
    pub offer: EnableForm,
    /// How this program is called, with the flags that say which fleet is meant.
    pub program: String,
    /// A sentence for the person, until the next key.
    pub notice: Option<String>,
    /// What was asked and not answered yet.
    pub waiting: Option<PendingCommand>,
    /// Since when a captain is being started.
    pub autostarted: Option<Timestamp>,
    /// Why the store cannot be written now.
    pub unsaid: Option<String>,
    /// Since when the terminal shows what keys act on; none while a slow link holds a picture up.
    pub shown: Option<Timestamp>,
    /// Why the store cannot be read now.
    pub trouble: Option<String>,
    /// The run whose screen goes with the step that is at work; none once somebody moved there.
    pub follows: Option<RunId>,
    /// What the captain did last on this deck's word, while it can be taken back by a key.
    pub done: Option<CompletedCommand>,
    /// The newest output of the step that is looked at.
    pub printed: Option<(RunId, StepId, Vec<OutputLine>)>,
    /// Rows that are drawn, for moves by pages; none where the terminal is too small to show anything.
    pub rows: u16,
    /// How far the text on the screen can be scrolled, as its last picture had it.
    pub scrolls: Option<usize>,
    /// The newest question to the planner.
    pub ticket: u64,
    /// The link is slow: nothing is drawn that would only move.
    pub slow: bool,
    /// Frames that a slow link cost.
    pub dropped: u64,
}

/// One level of where the person is.
#[derive(Debug, Clone)]
pub enum Screen {
    /// Home.
    Pools,
    /// One pool, and which of its members is looked at.
    Pool(PoolName, List<ServerName>),
    /// All servers.
    Servers,
    /// One server; scrolled so far.
    Server(ServerName, usize),
    /// All runs.
    Runs,
    /// One run, and which of its steps is looked at.
    Run(RunId, List<StepId>),
    /// Everything that is wrong; the cursor is home's.
    Problems,
    /// Who did what.
    History,
    /// All that a step of a run printed; the line under the cursor, none while its end is followed.
    Log(RunId, StepId, Option<usize>),
    /// The keys of a place; scrolled so far.
    Help(KeyContext, usize),
    /// Another size, or a new pool.
    Form(Box<Form>),
    /// A plan before it is confirmed.
    Preview(Box<Preview>),
    /// The action menu.
    Menu(Box<Menu>),
    /// The palette, over the screen that it was opened on.
    Palette(Box<Palette>),
    /// A few words that an action wants.
    Question(Box<Prompt>),
    /// Which servers may be used.
    Offer,
    /// What is to be done by hand before more can be offered; scrolled so far.
    ToDo(usize),
    /// The lines that offer them.
    Lines(Box<FragmentPreview>),
}

impl Model {
    /// The deck as it opens.
    pub fn new(
        status: Arc<FleetStatus>,
        now: Timestamp,
        zone: TimeZone,
        read_only: bool,
        appearance: Appearance,
    ) -> Self {
        let mut model = Self {
            status: Arc::clone(&status),
            now,
            zone,
            read_only,
            appearance,
            keys: KeyMap::default(),
            config_errors: Vec::new(),
            stack: vec![Screen::Pools],
            home: Home::default(),
            servers: ServerList::default(),
            runs: List::default(),
            filters: HashMap::new(),
            typing: None,
            history: List::default(),
            trends: BTreeMap::new(),
            mouse: false,
            offer: EnableForm::default(),
            program: PROGRAM.to_owned(),
            notice: None,
            waiting: None,
            autostarted: None,
            unsaid: None,
            shown: Some(Timestamp::MIN),
            trouble: None,
            follows: None,
            done: None,
            printed: None,
            rows: 24,
            scrolls: None,
            ticket: 0,
            slow: false,
            dropped: 0,
        };
        super::update::arrive(&mut model, status);
        model.home.pools.refocus(&model.pool_names());
        model.servers.list.refocus(&model.servers.shown);
        super::update::greet(&mut model);
        model
    }

    /// The screen that is shown.
    pub fn screen(&self) -> &Screen {
        self.stack.last().unwrap_or(&Screen::Pools)
    }

    /// True when the person could have read what is shown: not while a picture is held up, nor right after it.
    pub fn is_seen(&self) -> bool {
        let since = self.shown.map(|at| self.now.duration_since(at));
        since.is_some_and(|since| since >= DEAF)
    }

    /// Where keys go now.
    pub fn place(&self) -> KeyContext {
        if self.is_typing() {
            KeyContext::Text
        } else {
            self.there()
        }
    }

    /// True while a text is typed that this screen's rows must hold.
    pub fn is_typing(&self) -> bool {
        self.typing == Some(self.there())
    }

    /// Where the person is, whether something is typed there or not.
    fn there(&self) -> KeyContext {
        match self.screen() {
            Screen::Pools => KeyContext::Pools,
            Screen::Pool(..) => KeyContext::Pool,
            Screen::Servers => KeyContext::Servers,
            Screen::Server(..) => KeyContext::Server,
            Screen::Runs => KeyContext::Runs,
            Screen::Run(..) => KeyContext::Run,
            Screen::Problems => KeyContext::Problems,
            Screen::History => KeyContext::History,
            Screen::Log(..) => KeyContext::Log,
            Screen::Help(..) => KeyContext::Help,
            Screen::Form(form) => form.place(),
            Screen::Preview(preview) => preview.place(),
            Screen::Menu(_) => KeyContext::Menu,
            Screen::Palette(_) => KeyContext::Palette,
            Screen::Question(question) => question.place(),
            Screen::Offer => KeyContext::Offer,
            Screen::ToDo(_) => KeyContext::ToDo,
            Screen::Lines(_) => KeyContext::Lines,
        }
    }

    /// What the cursor stands on: what keys are about, by name.
    pub fn target(&self) -> Option<ProblemTarget> {
        match self.screen() {
            Screen::Pools => match self.home.section {
                HomeSection::Pools => self.home.pools.selected().cloned().map(ProblemTarget::Pool),
                HomeSection::Problems => self.problem().map(|it| it.target.clone()),
                HomeSection::Runs => self.home.runs.selected().copied().map(ProblemTarget::Run),
            },
            Screen::Pool(name, _) => Some(ProblemTarget::Pool(name.clone())),
            Screen::Servers => self
                .servers
                .list
                .selected()
                .cloned()
                .map(ProblemTarget::Server),
            Screen::Server(name, _) => Some(ProblemTarget::Server(name.clone())),
            Screen::Runs => self.runs.selected().copied().map(ProblemTarget::Run),
            Screen::Run(id, _) => Some(ProblemTarget::Run(*id)),
            Screen::Problems => self.problem().map(|it| it.target.clone()),
            Screen::History => self.history.selected()?.run().map(ProblemTarget::Run),
            _ => None,
        }
    }

    /// True when the cursor stands on a problem, here or at home.
    pub fn is_on_problem(&self) -> bool {
        let at_home =
            matches!(self.screen(), Screen::Pools) && self.home.section == HomeSection::Problems;
        at_home || matches!(self.screen(), Screen::Problems)
    }

    /// The problem under the cursor.
    pub fn problem(&self) -> Option<&Problem> {
        let (target, id) = self.home.problems.selected()?;
        let mut problems = self.status.problems.iter();
        problems.find(|it| it.target == *target && it.id == *id)
    }

    /// Marked servers that the filter hides.
    pub fn hidden_marks(&self) -> Vec<&ServerName> {
        if self.servers.marks.is_empty() || self.servers.filter.is_empty() {
            return Vec::new();
        }
        let shown: BTreeSet<&ServerName> = self.servers.shown.iter().collect();
        let marks = self.servers.marks.iter();
        marks.filter(|mark| !shown.contains(mark)).collect()
    }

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
        let holds =
            |it: &&HistoryEntry| self.holds(KeyContext::History, &[&it.by, &it.description]);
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

    /// True while a captain is being started that has not spoken yet; one that takes too long for that is none.
    pub fn is_summoning(&self) -> bool {
        let since = self.autostarted.map(|at| self.now.duration_since(at));
        since.is_some_and(|since| since < LONGEST)
            && self.status.no_captain_since(self.now).is_some()
    }
}

/// A question to the captain that stands in the store.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PendingCommand {
    /// Its key, once it is written.
    pub key: Option<String>,
    /// The person turned away before it was written: it is taken back as soon as it is.
    pub left: bool,
    /// Since when.
    pub since: Timestamp,
    /// Where: whoever has gone on from there is not taken away by the answer.
    pub from: KeyContext,
    /// What it is about, for the answer's sentence.
    pub about: String,
    /// What was asked.
    pub what: CommandKind,
}

/// Something that was done and can be taken back.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CompletedCommand {
    /// What.
    pub what: CommandKind,
    /// When.
    pub at: Timestamp,
    /// The sentence about it is still in sight, and names the key.
    pub is_said: bool,
}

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

/// As long as a captain may take to its lease (`cli::summon`), and a little to its first word.
const LONGEST: SignedDuration = SignedDuration::from_secs(20);
