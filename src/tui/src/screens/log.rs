//! Follows the log of a server's service, of a control-plane component or of a pod.

use std::{collections::VecDeque, time::Duration};

use jiff::{SignedDuration, Timestamp};
use pooldeck_model::{
    Diagnostic, Role, ServerName, SuggestedCommand,
    cluster::logs::{LogGap, LogLine, LogQuery, LogSource, LogTail},
    health::FaultKind,
};
use pooldeck_state::status::{Health, ServerRow, format};
use ratatui::{
    buffer::Buffer,
    layout::Rect,
    style::Style,
    text::{Line, Span},
};

use super::{KeyHint, Screen, ScreenKind};
use crate::{
    Effect, Msg,
    actions::Target,
    context::Context,
    keymap::Command,
    remedies,
    widgets::{
        caption, cells, input::Filter, panel, render_lines, render_panel, table::moved,
        take_bottom, take_top, text::Paragraphs,
    },
};

/// Older lines are dropped. With the limit on a line's length, the page holds at most 10 MB.
const MAX_ENTRIES: usize = 5000;
const INITIAL_LINES: usize = 1000;
/// ssh takes up to a minute to give up on a connection, during which the log would only look quiet.
const STALE_AFTER: SignedDuration = SignedDuration::from_secs(10);

enum Entry {
    Line(LogLine),
    Gap(LogGap),
}

impl Entry {
    fn matches(&self, filter: &Filter) -> bool {
        match self {
            Self::Line(line) => filter.matches(&[&line.text]),
            Self::Gap(_) => true,
        }
    }
}

/// The state of the next read.
enum Reading {
    /// It has not been requested.
    Idle,
    /// It was requested with this ticket, at this time.
    Pending(u64, Timestamp),
    /// It waits for the operator, because retrying a rejected login could get this host banned.
    Failed(Diagnostic),
}

pub struct LogPage {
    server: ServerName,
    /// The server's logs. Empty for a pod, whose page switches between `containers`.
    sources: Vec<LogSource>,
    containers: Vec<String>,
    query: LogQuery,
    reading: Reading,
    /// Whether the current log has been read once.
    is_loaded: bool,
    is_paused: bool,
    entries: VecDeque<Entry>,
    /// How many matching entries are below the view. At zero, the view follows new lines.
    below: usize,
    /// How many entries the last frame showed.
    page: usize,
    filter: Filter,
}

impl LogPage {
    /// Opens with the log that most likely explains the server's fault, or else with the kubelet's.
    pub fn of_server(ctx: &Context, row: &ServerRow) -> Self {
        let mut sources = LogSource::JOURNALS.to_vec();
        if row.role == Some(Role::ControlPlane) {
            let has_etcd = ctx
                .status
                .snapshot
                .fleet
                .pool_of(&row.name)
                .is_some_and(|pool| !pool.external_etcd);
            sources.extend(
                LogSource::COMPONENTS
                    .into_iter()
                    .filter(|source| has_etcd || *source != LogSource::Etcd),
            );
        }
        let of_symptom = match row.fault.as_ref().map(|fault| fault.kind) {
            Some(FaultKind::ApiServer) => LogSource::KubeApiserver,
            Some(FaultKind::EtcdMember) => LogSource::Etcd,
            Some(FaultKind::Hardware) => LogSource::Kernel,
            _ => LogSource::Kubelet,
        };
        let source = crate::logs::failed_component(ctx, row)
            .filter(|source| sources.contains(source))
            .unwrap_or(of_symptom);
        Self {
            sources,
            ..Self::new(
                row.name.clone(),
                LogQuery {
                    source,
                    ..LogQuery::default()
                },
            )
        }
    }

    /// `pod` is `NAMESPACE/NAME`.
    pub fn of_pod(server: ServerName, pod: String) -> Self {
        Self::new(
            server,
            LogQuery {
                pod: Some(pod),
                ..LogQuery::default()
            },
        )
    }

    fn new(server: ServerName, query: LogQuery) -> Self {
        Self {
            server,
            sources: Vec::new(),
            containers: Vec::new(),
            query: LogQuery {
                tail: INITIAL_LINES,
                ..query
            },
            reading: Reading::Idle,
            is_loaded: false,
            is_paused: false,
            entries: VecDeque::new(),
            below: 0,
            page: 1,
            filter: Filter::default(),
        }
    }

    fn read(&mut self, ctx: &mut Context, delay: Duration) {
        let (ticket, server, query) = (ctx.ticket(), self.server.clone(), self.query.clone());
        ctx.emit(Effect::ReadLog {
            ticket,
            server,
            query,
            delay,
        });
        self.reading = Reading::Pending(ticket, ctx.now);
    }

    /// Starts again with the log that the query selects now.
    fn restart(&mut self, ctx: &mut Context) {
        (self.query.cursor, self.query.tail) = (None, INITIAL_LINES);
        (self.is_loaded, self.is_paused, self.below) = (false, false, 0);
        self.entries.clear();
        self.read(ctx, Duration::ZERO);
    }

    /// Returns the names of the logs to switch between, and the position of the current one.
    fn tabs(&self) -> (Vec<String>, usize) {
        if self.query.pod.is_some() {
            let position = self
                .containers
                .iter()
                .position(|name| Some(name) == self.query.container.as_ref());
            return (self.containers.clone(), position.unwrap_or(0));
        }
        let names = self
            .sources
            .iter()
            .map(|source| source.to_string().replace("kube-", ""));
        (
            names.collect(),
            self.sources
                .iter()
                .position(|source| *source == self.query.source)
                .unwrap_or(0),
        )
    }

    fn switch(&mut self, ctx: &mut Context, forward: bool) {
        let (names, position) = self.tabs();
        if names.len() < 2 {
            return;
        }
        let next = (position + if forward { 1 } else { names.len() - 1 }) % names.len();
        self.query.source = self.sources.get(next).copied().unwrap_or_default();
        (self.query.container, self.query.previous) = (self.containers.get(next).cloned(), false);
        self.restart(ctx);
    }

    fn append(&mut self, tail: LogTail) {
        self.query.advance(&tail);
        if self.query.pod.is_some() {
            self.containers = tail.containers;
        }
        for entry in tail
            .gap
            .map(Entry::Gap)
            .into_iter()
            .chain(tail.lines.into_iter().map(Entry::Line))
        {
            self.below += usize::from(self.below > 0 && entry.matches(&self.filter));
            self.entries.push_back(entry);
        }
        self.entries
            .drain(..self.entries.len().saturating_sub(MAX_ENTRIES));
    }

    fn matching(&self) -> impl DoubleEndedIterator<Item = &Entry> {
        self.entries
            .iter()
            .filter(|entry| entry.matches(&self.filter))
    }

    fn state(&self, ctx: &Context) -> Span<'static> {
        let (health, label) = match self.reading {
            Reading::Failed(_) => (Health::Down, "stopped"),
            Reading::Pending(_, since) if ctx.now.duration_since(since) > STALE_AFTER => {
                (Health::Degraded, "not responding")
            }
            _ if !self.is_loaded => (Health::Changing, "connecting"),
            _ if self.query.previous => (Health::Maintenance, "previous container"),
            _ if self.is_paused => (Health::Maintenance, "paused"),
            _ => (Health::Ok, "following"),
        };
        ctx.theme().badge(health, label)
    }

    /// Wraps only the entries that fit above the scroll position, so that a long log costs no more to draw.
    fn visible_lines(&mut self, ctx: &Context, area: Rect) -> Vec<Line<'static>> {
        let (theme, mut lines, mut count) = (ctx.theme(), VecDeque::new(), 0_usize);
        let height = usize::from(area.height);
        let wrap = |entry: &Entry| {
            let mut text = Paragraphs::new(theme, area.width);
            match entry {
                Entry::Gap(gap) => text.styled(&format!("--- {gap} ---"), theme.degraded),
                Entry::Line(line) => {
                    let time = line
                        .at
                        .map(|at| format::clock(at, &ctx.settings.zone))
                        .unwrap_or_default();
                    text.hanging(theme.muted(format!("{time:8} ")), &line.text, Style::new());
                }
            }
            text.limit(height)
        };
        // At the top, the view is still filled.
        let mut rows = 0;
        let first_page = self.matching().take_while(|entry| {
            rows += wrap(entry).len();
            rows <= height
        });
        let below = self.below.min(
            self.matching()
                .count()
                .saturating_sub(first_page.count().max(1)),
        );
        for entry in self.matching().rev().skip(below) {
            if lines.len() >= height {
                break;
            }
            wrap(entry)
                .into_iter()
                .rev()
                .for_each(|line| lines.push_front(line));
            count += 1;
        }
        (self.below, self.page) = (below, count.saturating_sub(1).max(1));
        lines.split_off(lines.len().saturating_sub(height)).into()
    }
}

impl Screen for LogPage {
    fn title(&self) -> String {
        "Logs".to_owned()
    }

    fn kind(&self) -> ScreenKind {
        ScreenKind::Form
    }

    fn hints(&self, _: &Context) -> Vec<KeyHint> {
        let mut hints =
            Vec::from_iter((self.tabs().0.len() > 1).then_some((Command::Next, "next log")));
        hints.push((Command::Filter, "search"));
        match self.reading {
            Reading::Failed(_) => hints.push((Command::Retry, "retry")),
            _ if self.query.previous => (),
            _ => hints.push((
                Command::Pause,
                if self.is_paused { "resume" } else { "pause" },
            )),
        }
        let other = if self.query.previous {
            "current"
        } else {
            "previous"
        };
        hints.extend(
            self.query
                .is_container_log()
                .then_some((Command::PreviousContainer, other)),
        );
        hints.extend([
            (Command::Up, ""),
            (Command::Down, "scroll"),
            (Command::Copy, "copy"),
        ]);
        hints
    }

    fn remedies(&self, ctx: &Context) -> Vec<SuggestedCommand> {
        match &self.reading {
            Reading::Failed(error) if !error.remedies().is_empty() => error.remedies().to_vec(),
            _ => remedies::for_target(ctx, &Target::server(&self.server)),
        }
    }

    fn filter(&mut self) -> Option<&mut Filter> {
        Some(&mut self.filter)
    }

    fn refresh(&mut self, ctx: &mut Context) {
        if matches!(self.reading, Reading::Idle) && !self.is_loaded {
            self.read(ctx, Duration::ZERO);
        }
    }

    fn on_result(&mut self, ctx: &mut Context, msg: &Msg) {
        let result = match (msg, &self.reading) {
            (Msg::LogRead(ticket, result), Reading::Pending(pending, _)) if ticket == pending => {
                result
            }
            _ => return,
        };
        ctx.urgent |= !self.is_loaded || result.is_err();
        match result {
            Err(error) => self.reading = Reading::Failed(error.clone()),
            Ok(tail) => {
                self.append(tail.clone());
                (self.reading, self.is_loaded) = (Reading::Idle, true);
                if !self.query.previous {
                    self.read(ctx, LogQuery::POLL_INTERVAL);
                }
            }
        }
    }

    fn on_command(&mut self, ctx: &mut Context, command: Command) -> bool {
        match command {
            Command::Next | Command::Previous => self.switch(ctx, command == Command::Next),
            Command::PreviousContainer if self.query.is_container_log() => {
                self.query.previous ^= true;
                self.restart(ctx);
            }
            Command::PreviousContainer => ctx.warn("Only a container has a previous log."),
            Command::Pause | Command::Retry
                if self.is_paused || matches!(self.reading, Reading::Failed(_)) =>
            {
                self.is_paused = false;
                self.read(ctx, Duration::ZERO);
            }
            // The read in progress is ignored, and repeated from the same cursor later.
            Command::Pause if self.is_loaded && !self.query.previous => {
                (self.is_paused, self.reading) = (true, Reading::Idle);
            }
            Command::Copy => {
                let texts = self.matching().map(|entry| match entry {
                    Entry::Line(LogLine { at: Some(at), text }) => format!("{at:.0} {text}"),
                    Entry::Line(line) => line.text.clone(),
                    Entry::Gap(gap) => format!("--- {gap} ---"),
                });
                ctx.emit(Effect::Copy(texts.collect::<Vec<_>>().join("\n")));
            }
            // A new search shows its latest matches.
            Command::Top if self.filter.editing => self.below = 0,
            _ => {
                let count = self.matching().count();
                let Some(position) =
                    moved(command, count.saturating_sub(self.below), count, self.page)
                else {
                    return false;
                };
                self.below = count - position;
            }
        }
        true
    }

    fn view(&mut self, ctx: &Context, mut area: Rect, buf: &mut Buffer) {
        let (theme, (names, current)) = (ctx.theme(), self.tabs());
        let style = |index| {
            if index == current {
                theme.cursor
            } else {
                theme.dim
            }
        };
        let tabs = names
            .iter()
            .enumerate()
            .map(|(index, name)| Span::styled(format!(" {name} "), style(index)));
        render_lines([tabs.collect()], take_top(&mut area, 1), buf);
        if let Reading::Failed(error) = &self.reading {
            let mut text = Paragraphs::new(theme, area.width);
            text.error(Health::Down, error);
            let lines = text.limit(6);
            let below = take_bottom(&mut area, cells(lines.len()));
            render_lines(lines, below, buf);
        }
        let subject = self
            .query
            .pod
            .clone()
            .unwrap_or_else(|| self.query.source.to_string());
        let mut block = panel(
            theme,
            format!("{} on {}", format::short(&subject, 36), self.server),
        )
        .title(caption(self.state(ctx)).right_aligned());
        let mut lines = self.visible_lines(ctx, block.inner(area));
        if lines.is_empty() && self.is_loaded {
            lines.push(
                theme
                    .muted(if self.entries.is_empty() {
                        "The log is empty."
                    } else {
                        "No line matches."
                    })
                    .into(),
            );
        }
        if self.below > 0 {
            let more = format!(
                "↓ {} more; {} follows",
                self.below,
                ctx.key(Command::Bottom)
            );
            block = block.title_bottom(caption(Span::styled(more, theme.accent)).right_aligned());
        }
        render_lines(lines, render_panel(block, area, buf), buf);
    }
}
