//! Follows the log of a server's service, of a control-plane component or of a pod.
//!
//! The page polls: each result requests the next read, which continues from the query's cursor.
//! Only the result with the latest ticket is used, so pausing or switching logs cancels nothing.

use std::{collections::VecDeque, time::Duration};

use jiff::{SignedDuration, Timestamp};
use pooldeck_model::{
    Diagnostic, Role, ServerName, SuggestedCommand,
    cluster::logs::{LogGap, LogLine, LogQuery, LogSource, LogTail},
    health::FaultKind,
};
use pooldeck_status::{Health, ServerRow, format};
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
        Direction, caption, cells, input::Filter, panel, render_lines, render_panel, table::moved,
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

    /// Wraps the entry to the width of `area`, and limits it to its height.
    fn lines(&self, ctx: &Context, area: Rect) -> Vec<Line<'static>> {
        let theme = ctx.theme();
        let mut text = Paragraphs::new(theme, area.width);
        match self {
            Self::Gap(gap) => text.styled(&format!("--- {gap} ---"), theme.degraded),
            Self::Line(line) => {
                let time = line
                    .at
                    .map(|at| format::clock(at, &ctx.settings.zone))
                    .unwrap_or_default();
                text.hanging(theme.muted(format!("{time:8} ")), &line.text, Style::new());
            }
        }
        text.limit(area.height.into())
    }

    fn clipboard_text(&self) -> String {
        match self {
            Self::Line(LogLine { at: Some(at), text }) => format!("{at:.0} {text}"),
            Self::Line(line) => line.text.clone(),
            Self::Gap(gap) => format!("--- {gap} ---"),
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

/// The logs that a page switches between.
struct Tabs {
    names: Vec<String>,
    /// An index into `names`.
    current: usize,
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

        let fault = row.fault.as_ref().map(|fault| fault.kind);
        let failed = crate::logs::failed_component(ctx, row);
        let source = log_with_cause(fault, failed.filter(|source| sources.contains(source)));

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

    /// Requests the next lines after `delay`. The result of any earlier request is then ignored.
    fn read(&mut self, ctx: &mut Context, delay: Duration) {
        let ticket = ctx.ticket();
        ctx.emit(Effect::ReadLog {
            ticket,
            server: self.server.clone(),
            query: self.query.clone(),
            delay,
        });
        self.reading = Reading::Pending(ticket, ctx.now);
    }

    /// Starts again with the log that the query selects now.
    fn restart(&mut self, ctx: &mut Context) {
        self.query.cursor = None;
        self.query.tail = INITIAL_LINES;
        self.is_loaded = false;
        self.is_paused = false;
        self.below = 0;
        self.entries.clear();
        self.read(ctx, Duration::ZERO);
    }

    /// Returns the containers of a pod, or the logs of a server.
    fn tabs(&self) -> Tabs {
        if self.query.pod.is_some() {
            let position = self
                .containers
                .iter()
                .position(|name| Some(name) == self.query.container.as_ref());
            return Tabs {
                names: self.containers.clone(),
                current: position.unwrap_or(0),
            };
        }

        let names = self
            .sources
            .iter()
            .map(|source| source.to_string().replace("kube-", ""));
        let position = self
            .sources
            .iter()
            .position(|source| *source == self.query.source);
        Tabs {
            names: names.collect(),
            current: position.unwrap_or(0),
        }
    }

    fn switch(&mut self, ctx: &mut Context, direction: Direction) {
        let Tabs { names, current } = self.tabs();
        if names.len() < 2 {
            return;
        }

        // A page has either sources or containers, so only one of the lookups succeeds.
        let next = direction.step(current, names.len());
        self.query.source = self.sources.get(next).copied().unwrap_or_default();
        self.query.container = self.containers.get(next).cloned();
        self.query.previous = false;
        self.restart(ctx);
    }

    fn append(&mut self, tail: LogTail) {
        self.query.advance(&tail);
        if self.query.pod.is_some() {
            self.containers = tail.containers;
        }

        let gap = tail.gap.map(Entry::Gap);
        let lines = tail.lines.into_iter().map(Entry::Line);
        for entry in gap.into_iter().chain(lines) {
            // A view that is scrolled up stays on the same entries.
            if self.below > 0 && entry.matches(&self.filter) {
                self.below += 1;
            }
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

    /// Returns how many of the oldest matching entries fit in `area`.
    fn first_page_len(&self, ctx: &Context, area: Rect) -> usize {
        let mut rows = 0;
        self.matching()
            .take_while(|entry| {
                rows += entry.lines(ctx, area).len();
                rows <= usize::from(area.height)
            })
            .count()
    }

    /// Wraps only the entries that fit above the scroll position, so that a long log costs no more to draw.
    fn visible_lines(&mut self, ctx: &Context, area: Rect) -> Vec<Line<'static>> {
        // Scrolling up stops at the first page, so that the view stays filled.
        let first_page = self.first_page_len(ctx, area).max(1);
        let max_below = self.matching().count().saturating_sub(first_page);
        self.below = self.below.min(max_below);

        let height = usize::from(area.height);
        let mut lines = VecDeque::new();
        let mut shown = 0_usize;
        for entry in self.matching().rev().skip(self.below) {
            if lines.len() >= height {
                break;
            }
            for line in entry.lines(ctx, area).into_iter().rev() {
                lines.push_front(line);
            }
            shown += 1;
        }

        // The top entry may be cut off, so it does not count towards a page.
        self.page = shown.saturating_sub(1).max(1);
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
        let mut hints = Vec::new();
        if self.tabs().names.len() > 1 {
            hints.push((Command::Next, "next log"));
        }
        hints.push((Command::Filter, "search"));

        match self.reading {
            Reading::Failed(_) => hints.push((Command::Retry, "retry")),
            _ if self.query.previous => (),
            _ => hints.push((
                Command::Pause,
                if self.is_paused { "resume" } else { "pause" },
            )),
        }
        if self.query.is_container_log() {
            let other = if self.query.previous {
                "current"
            } else {
                "previous"
            };
            hints.push((Command::PreviousContainer, other));
        }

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
                self.reading = Reading::Idle;
                self.is_loaded = true;

                // A previous container has exited, so its log does not grow.
                if !self.query.previous {
                    self.read(ctx, LogQuery::POLL_INTERVAL);
                }
            }
        }
    }

    fn on_command(&mut self, ctx: &mut Context, command: Command) -> bool {
        match command {
            Command::Next => self.switch(ctx, Direction::Forward),
            Command::Previous => self.switch(ctx, Direction::Backward),
            Command::PreviousContainer if self.query.is_container_log() => {
                self.query.previous = !self.query.previous;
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
                self.is_paused = true;
                self.reading = Reading::Idle;
            }

            Command::Copy => {
                let texts: Vec<_> = self.matching().map(Entry::clipboard_text).collect();
                ctx.emit(Effect::Copy(texts.join("\n")));
            }
            // A new search shows its latest matches.
            Command::Top if self.filter.editing => self.below = 0,
            _ => {
                // `moved` counts from the top, and `below` from the bottom.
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
        let theme = ctx.theme();
        let Tabs { names, current } = self.tabs();
        let tabs = names.iter().enumerate().map(|(index, name)| {
            let style = if index == current {
                theme.cursor
            } else {
                theme.dim
            };
            Span::styled(format!(" {name} "), style)
        });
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
            let note = if self.entries.is_empty() {
                "The log is empty."
            } else {
                "No line matches."
            };
            lines.push(theme.muted(note).into());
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

/// Returns the log that most likely explains a server's `fault`, given its first `failed` component.
fn log_with_cause(fault: Option<FaultKind>, failed: Option<LogSource>) -> LogSource {
    let of_fault = match fault {
        Some(FaultKind::ApiServer) => LogSource::KubeApiserver,
        Some(FaultKind::EtcdMember) => LogSource::Etcd,
        Some(FaultKind::Hardware) => LogSource::Kernel,
        _ => LogSource::Kubelet,
    };

    // These two exit when they lose the API server. They can be the only failed components for a
    // moment, while a crashing API server or etcd is being restarted.
    let is_consequence = matches!(fault, Some(FaultKind::ApiServer | FaultKind::EtcdMember))
        && matches!(
            failed,
            Some(LogSource::KubeControllerManager | LogSource::KubeScheduler)
        );
    if is_consequence {
        return of_fault;
    }

    failed.unwrap_or(of_fault)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failed_api_server_outranks_only_the_components_that_depend_on_it() {
        let log = |failed| log_with_cause(Some(FaultKind::ApiServer), Some(failed));
        assert_eq!(
            log(LogSource::KubeControllerManager),
            LogSource::KubeApiserver
        );
        assert_eq!(log(LogSource::Etcd), LogSource::Etcd);
    }
}
