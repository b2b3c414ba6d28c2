//! Dashboard state. `update` changes it and `view` reads it.

mod asked;
mod lists;
mod shown;
mod summoned;

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    sync::Arc,
};

use jiff::{Timestamp, tz::TimeZone};

pub use self::{
    asked::{CompletedCommand, PendingCommand},
    lists::{GroupBy, Home, ProblemKey, HomeSection, ServerList, SortBy},
};
use super::{
    command::{KeyMap, KeyContext},
    form::Form,
    list::List,
    menu::Menu,
    offer::{FragmentPreview, EnableForm},
    palette::Palette,
    preview::{DEAF, Preview},
    question::Prompt,
    trend::Trend,
    ui::Appearance,
    world::{HistoryKey, Problem, ProblemTarget, FleetStatus},
};
use crate::{
    fleet::{PoolName, RunId, ServerName},
    plan::{StepId, command::PROGRAM},
    store::record::OutputLine,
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
    pub mistakes: Vec<String>,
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
            mistakes: Vec::new(),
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
            Screen::Servers => self.servers.list.selected().cloned().map(ProblemTarget::Server),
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
}
