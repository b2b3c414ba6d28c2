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
    preview::{INPUT_GUARD, Preview},
    prompt::Prompt,
    trend::Trend,
    ui::Appearance,
};
use crate::{
    model::{PoolName, Role, RunId, ServerName},
    plan::{StepId, command::PROGRAM},
    run::Run,
    status::{Alert, AlertTarget, FleetStatus, HistoryEntry, HistoryKey},
    store::{command::CommandKind, metadata::AlertId, record::OutputLine},
};

#[derive(Debug, Clone)]
pub struct Model {
    pub status: Arc<FleetStatus>,
    pub now: Timestamp,
    /// Time zone for display.
    pub zone: TimeZone,
    pub read_only: bool,
    pub appearance: Appearance,
    pub keys: KeyMap,
    pub config_errors: Vec<crate::model::Diagnostic>,
    /// Navigation stack, with the visible screen last. Never empty.
    pub stack: Vec<Screen>,
    pub home: Home,
    pub servers: ServerList,
    pub runs: List<RunId>,
    /// Filter or search text per screen. The server list stores its own.
    pub filters: HashMap<KeyContext, String>,
    /// The screen whose filter is being edited.
    pub typing: Option<KeyContext>,
    pub history: List<HistoryKey>,
    /// CPU usage sampled during this session.
    pub trends: BTreeMap<PoolName, Trend>,
    /// Whether mouse capture is on, which disables the terminal's text selection.
    pub mouse: bool,
    pub offer: EnableForm,
    /// Program name and fleet-selecting flags, for suggested commands.
    pub program: String,
    /// Footer message, cleared by the next key press.
    pub notice: Option<String>,
    pub waiting: Option<PendingCommand>,
    /// When the captain autostart began.
    pub autostarted: Option<Timestamp>,
    /// Current store write error.
    pub write_error: Option<String>,
    /// Since when the display has been up to date. `None` while a slow link delays a frame.
    pub shown: Option<Timestamp>,
    /// Current store read error.
    pub read_error: Option<String>,
    /// The run whose selection tracks the active step. Cleared when the user moves the cursor.
    pub follows: Option<RunId>,
    /// The last command, for undo.
    pub done: Option<CompletedCommand>,
    /// Latest output of the selected step.
    pub printed: Option<(RunId, StepId, Vec<OutputLine>)>,
    /// Terminal height, or 0 if the terminal is too small.
    pub rows: u16,
    /// Maximum scroll offset in the last frame.
    pub scrolls: Option<usize>,
    /// ID of the latest planner request.
    pub ticket: u64,
    /// Whether the link is slow, which hides the clock, bars and sparklines.
    pub slow: bool,
    /// Number of dropped frames.
    pub dropped: u64,
}

/// An entry in the navigation stack. Plain `usize` fields are scroll offsets.
#[derive(Debug, Clone)]
pub enum Screen {
    /// The home screen.
    Pools,
    Pool(PoolName, List<ServerName>),
    Servers,
    Server(ServerName, usize),
    Runs,
    Run(RunId, List<StepId>),
    /// Shares its selection with the home screen's alert list.
    Alerts,
    History,
    /// A step's output and the selected line, or `None` when following the end.
    Log(RunId, StepId, Option<usize>),
    Help(KeyContext, usize),
    Form(Box<Form>),
    Preview(Box<Preview>),
    Menu(Box<Menu>),
    Palette(Box<Palette>),
    Question(Box<Prompt>),
    Enable,
    SetupTasks(usize),
    Lines(Box<FragmentPreview>),
}

impl Model {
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
            write_error: None,
            shown: Some(Timestamp::MIN),
            read_error: None,
            follows: None,
            done: None,
            printed: None,
            rows: 24,
            scrolls: None,
            ticket: 0,
            slow: false,
            dropped: 0,
        };
        super::update::apply_status(&mut model, status);
        model.home.pools.refocus(&model.pool_names());
        model.servers.list.refocus(&model.servers.shown);
        super::update::open_if_new_fleet(&mut model);
        model
    }

    pub fn screen(&self) -> &Screen {
        self.stack.last().unwrap_or(&Screen::Pools)
    }

    /// Returns whether the display has been up to date long enough to accept a confirmation.
    pub fn is_display_current(&self) -> bool {
        let since = self.shown.map(|at| self.now.duration_since(at));
        since.is_some_and(|since| since >= INPUT_GUARD)
    }

    /// Returns the active key context.
    pub fn place(&self) -> KeyContext {
        if self.is_typing() {
            KeyContext::Text
        } else {
            self.screen_context()
        }
    }

    /// Returns whether this screen's filter is being edited.
    pub fn is_typing(&self) -> bool {
        self.typing == Some(self.screen_context())
    }

    /// Returns the screen's key context, ignoring filter editing.
    fn screen_context(&self) -> KeyContext {
        match self.screen() {
            Screen::Pools => KeyContext::Pools,
            Screen::Pool(..) => KeyContext::Pool,
            Screen::Servers => KeyContext::Servers,
            Screen::Server(..) => KeyContext::Server,
            Screen::Runs => KeyContext::Runs,
            Screen::Run(..) => KeyContext::Run,
            Screen::Alerts => KeyContext::Alerts,
            Screen::History => KeyContext::History,
            Screen::Log(..) => KeyContext::Log,
            Screen::Help(..) => KeyContext::Help,
            Screen::Form(form) => form.place(),
            Screen::Preview(preview) => preview.place(),
            Screen::Menu(_) => KeyContext::Menu,
            Screen::Palette(_) => KeyContext::Palette,
            Screen::Question(question) => question.place(),
            Screen::Enable => KeyContext::Enable,
            Screen::SetupTasks(_) => KeyContext::SetupTasks,
            Screen::Lines(_) => KeyContext::Lines,
        }
    }

    /// Returns the object that actions apply to.
    pub fn target(&self) -> Option<AlertTarget> {
        match self.screen() {
            Screen::Pools => match self.home.section {
                HomeSection::Pools => self.home.pools.selected().cloned().map(AlertTarget::Pool),
                HomeSection::Alerts => self.alert().map(|it| it.target.clone()),
                HomeSection::Runs => self.home.runs.selected().copied().map(AlertTarget::Run),
            },
            Screen::Pool(name, _) => Some(AlertTarget::Pool(name.clone())),
            Screen::Servers => self
                .servers
                .list
                .selected()
                .cloned()
                .map(AlertTarget::Server),
            Screen::Server(name, _) => Some(AlertTarget::Server(name.clone())),
            Screen::Runs => self.runs.selected().copied().map(AlertTarget::Run),
            Screen::Run(id, _) => Some(AlertTarget::Run(*id)),
            Screen::Alerts => self.alert().map(|it| it.target.clone()),
            Screen::History => self.history.selected()?.run().map(AlertTarget::Run),
            _ => None,
        }
    }

    pub fn is_on_alert(&self) -> bool {
        let at_home =
            matches!(self.screen(), Screen::Pools) && self.home.section == HomeSection::Alerts;
        at_home || matches!(self.screen(), Screen::Alerts)
    }

    /// Returns the selected alert.
    pub fn alert(&self) -> Option<&Alert> {
        let (target, id) = self.home.alerts.selected()?;
        let mut alerts = self.status.alerts.iter();
        alerts.find(|it| it.target == *target && it.id == *id)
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

    /// Returns the alerts that match the filter, most severe first.
    pub fn alerts(&self) -> Vec<&Alert> {
        let matches_filter =
            |it: &&Alert| self.matches_filter(KeyContext::Alerts, &[&it.subject, &it.message]);
        self.status.alerts.iter().filter(matches_filter).collect()
    }

    pub fn alert_keys(&self) -> Vec<AlertKey> {
        let alerts = self.alerts().into_iter();
        alerts
            .map(|it| (it.target.clone(), it.id.clone()))
            .collect()
    }

    pub fn open_runs(&self) -> Vec<RunId> {
        self.status.open_runs().map(Run::id).collect()
    }

    /// Returns the history entries that match the filter, newest first.
    pub fn history_entries(&self) -> Vec<&HistoryEntry> {
        let matches_filter = |it: &&HistoryEntry| {
            self.matches_filter(KeyContext::History, &[&it.by, &it.description])
        };
        self.status.history.iter().filter(matches_filter).collect()
    }

    pub fn history_keys(&self) -> Vec<HistoryKey> {
        let history_entries = self.history_entries().into_iter();
        history_entries.map(|act| act.key.clone()).collect()
    }

    /// Returns the bindings of a context that match the help filter.
    pub fn entries(&self, place: KeyContext) -> impl Iterator<Item = &'static Binding> {
        let here = TABLE.iter().filter(move |entry| entry.on.contains(&place));
        here.filter(|entry| self.matches_filter(KeyContext::Help, &[entry.name, entry.help]))
    }

    /// Returns the runs that match the filter, open runs first.
    pub fn run_rows(&self) -> Vec<RunId> {
        let matches_filter = |id: &&RunId| {
            self.status.run(**id).is_none_or(|run| {
                let title = &run.plan().summary.title;
                self.matches_filter(KeyContext::Runs, &[&id.to_string(), title, &run.record.by])
            })
        };
        self.status
            .runs
            .iter()
            .filter(matches_filter)
            .copied()
            .collect()
    }

    pub fn filter(&self) -> &str {
        match self.screen_context() {
            KeyContext::Servers => &self.servers.filter,
            screen_context => self.filter_of(screen_context),
        }
    }

    pub fn filter_mut(&mut self) -> &mut String {
        match self.screen_context() {
            KeyContext::Servers => &mut self.servers.filter,
            screen_context => self.filters.entry(screen_context).or_default(),
        }
    }

    /// Returns `(matching, total)` row counts if a filter is active.
    pub fn filter_counts(&self) -> Option<(usize, usize)> {
        if self.filter().is_empty() {
            return None;
        }
        let (status, shown) = (&self.status, &self.servers.shown);
        Some(match self.screen() {
            Screen::Servers => (shown.len(), status.servers.len()),
            Screen::Enable => (self.offer.names.len(), self.offer.rows.len()),
            Screen::Runs => (self.run_rows().len(), status.runs.len()),
            Screen::Alerts => (self.alerts().len(), status.alerts.len()),
            Screen::History => (self.history_entries().len(), status.history.len()),
            Screen::Help(place, _) => {
                let all = TABLE.iter().filter(|entry| entry.on.contains(place));
                (self.entries(*place).count(), all.count())
            }
            _ => return None,
        })
    }

    pub fn filter_of(&self, place: KeyContext) -> &str {
        self.filters.get(&place).map_or("", String::as_str)
    }

    fn matches_filter(&self, place: KeyContext, texts: &[&str]) -> bool {
        let wanted = self.filter_of(place).to_lowercase();
        let mut texts = texts.iter();
        wanted.is_empty() || texts.any(|text| text.to_lowercase().contains(&wanted))
    }

    /// Returns whether an autostarted captain is still expected to send its first heartbeat.
    pub fn is_autostarting(&self) -> bool {
        let since = self.autostarted.map(|at| self.now.duration_since(at));
        since.is_some_and(|since| since < AUTOSTART_TIMEOUT)
            && self.status.no_captain_since(self.now).is_some()
    }
}

/// A submitted command awaiting its result.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PendingCommand {
    /// Store key, set once the command is written.
    pub key: Option<String>,
    /// Whether the user left the dialog. The command is withdrawn as soon as it has a key.
    pub left: bool,
    pub since: Timestamp,
    /// Where the command was submitted. The result changes screens only if the user is still there.
    pub from: KeyContext,
    /// Description for the result notice.
    pub about: String,
    pub what: CommandKind,
}

/// A completed command that may be undone.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CompletedCommand {
    pub what: CommandKind,
    pub at: Timestamp,
    /// Whether the result notice and its undo hint are still visible.
    pub notice_visible: bool,
}

#[derive(Debug, Clone, Default)]
pub struct Home {
    pub section: HomeSection,
    pub pools: List<PoolName>,
    pub alerts: List<AlertKey>,
    pub runs: List<RunId>,
}

pub type AlertKey = (AlertTarget, AlertId);

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum HomeSection {
    #[default]
    Pools,
    Alerts,
    Runs,
}

#[derive(Debug, Clone, Default)]
pub struct ServerList {
    pub list: List<ServerName>,
    /// Filtered and sorted rows, cached between changes.
    pub shown: Vec<ServerName>,
    /// Start index and heading of each group in `shown`.
    pub heads: Vec<(usize, String)>,
    pub filter: String,
    pub sort: SortBy,
    pub reversed: bool,
    /// Whether the user has frozen the row order.
    pub held: bool,
    pub group: GroupBy,
    pub marks: BTreeSet<ServerName>,
    /// Anchor for range marking.
    pub last_mark: Option<ServerName>,
    /// Whether the frozen order differs from the sorted order.
    pub resort_due: bool,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum SortBy {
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

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum GroupBy {
    #[default]
    Pool,
    Zone,
    None,
}

/// The autostart timeout for acquiring the lease, plus time for the first heartbeat.
const AUTOSTART_TIMEOUT: SignedDuration = SignedDuration::from_secs(20);
