//! Create and resize: a target size and a server picker, beside the effect of the selection.
//!
//! Typing a size lets the planner select the workers, among those that the filter shows. Picking a server clears the size.

use std::collections::BTreeSet;

use crossterm::event::{Event, KeyCode};
use pooldeck_model::{
    Bytes, Capacity, Cni, Diagnostic, ErrorKind, Pool, PoolName, Role, ServerName, SizeChange,
    SuggestedCommand,
    cluster::scheduling::HOSTNAME_LABEL,
    pool::labels::{LabelSelector, PoolScheduling},
    usage::{Resource, UsageScope},
};
use pooldeck_planner::{
    ops::{Create, Move, Plan, Request, Resize},
    plan::{
        MemberChange,
        pods::{Allocatable, risk::removal_risks},
        procedures::{control_planes::CONTROL_PLANES, endpoint::EndpointRequest},
        scheduler::Cluster,
    },
};
use pooldeck_state::status::{
    FleetStatus, Health, ServerRow, format,
    review::{Change, PlanReview},
};
use ratatui::{
    buffer::Buffer,
    layout::{Constraint, Layout, Position, Rect},
    style::Style,
    text::{Line, Span},
};

use super::{
    KeyHint, Screen, ScreenKind,
    addon_picker::AddonPicker,
    or_dash, pool,
    review::{Review, change_line},
    servers,
    usage::requested_percent,
};
use crate::{
    Msg, Subscription, Theme,
    actions::names,
    context::Context,
    forms,
    keymap::Command,
    planning::{PlanResult, Planning},
    widgets::{
        caption,
        choice::Choice,
        field::FieldNames,
        gauge,
        input::{Filter, TextInput, typed_char},
        panel, render_lines, render_panel,
        table::{Column, KeyedTable},
        take_bottom, take_top,
        text::Paragraphs,
    },
};

const GIB: u64 = 1 << 30;

/// Stands in for the name of a new pool until one is typed, so that the effect can be shown.
const PLACEHOLDER_NAME: &str = "new-pool";

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Focus {
    #[default]
    Name,
    Cores,
    Memory,
    Gpus,
    ControlPlanes,
    Endpoint,
    Cni,
    Addons,
    Selector,
    RunsWorkloads,
    Servers,
}

impl Focus {
    const fn label(self) -> &'static str {
        match self {
            Self::Name => "Name",
            Self::Cores => "Cores",
            Self::Memory => "Memory",
            Self::Gpus => "GPUs",
            Self::ControlPlanes => "Control planes",
            Self::Endpoint => "Endpoint",
            Self::Cni => "CNI",
            Self::Addons => "Add-ons",
            Self::Selector => "Selector",
            Self::RunsWorkloads => "Pods on control planes",
            Self::Servers => "Servers",
        }
    }

    const fn is_choice(self) -> bool {
        matches!(self, Self::ControlPlanes | Self::Cni | Self::RunsWorkloads)
    }
}

/// The invalid fields, in the order of the form.
type Errors = Vec<(Focus, Diagnostic)>;

#[derive(Default)]
#[expect(
    clippy::struct_excessive_bools,
    reason = "independent inputs of a form"
)]
pub struct Picker {
    /// `None` for a new pool.
    pool: Option<PoolName>,
    name: TextInput,
    /// The target cores: a total, or a change such as `+32`. `memory` and `gpus` have the same forms.
    cores: TextInput,
    /// In GiB.
    memory: TextInput,
    gpus: TextInput,
    control_plane_count: u8,
    /// A virtual IP, or `HOST:PORT` of a load balancer.
    endpoint: TextInput,
    cni: Cni,
    addons: AddonPicker,
    /// The label selector for workers.
    selector: TextInput,
    schedule_on_control_planes: bool,
    /// Control planes that the operator picked. The planner selects the rest.
    control_planes: BTreeSet<ServerName>,
    /// The pool's current workers.
    workers: BTreeSet<ServerName>,
    /// Workers to remove and spares to add, in the order of selection.
    changes: Vec<ServerName>,
    /// Preselected servers and those that the planner chose. They sort to the top.
    pinned: BTreeSet<ServerName>,
    /// The state before the last key, if that was `+` or `-`: the focused field, the sign and the three
    /// size texts. If a digit follows, the key is undone and starts a relative size such as `+32`.
    sign: Option<(Focus, char, [String; 3])>,
    accept_less: bool,
    focus: Focus,
    errors: Errors,
    /// Whether a review was requested. Until then, a missing name is not an error.
    submitted: bool,
    /// Whether the last key asked to leave a form that has input.
    is_discarding: bool,
    /// The filter as a selector for the planner, or why it has none.
    only: Option<Result<LabelSelector, Diagnostic>>,
    table: KeyedTable<ServerName>,
    filter: Filter,
    planning: Planning,
    /// The plan for the current input, once it has arrived.
    result: Option<PlanResult>,
    /// The workers that other pools can spare, if the result is a shortage.
    loan: Option<Move>,
}

impl Screen for Picker {
    fn title(&self) -> String {
        self.pool
            .as_ref()
            .map_or("New pool".to_owned(), |name| format!("Resize {name}"))
    }

    fn kind(&self) -> ScreenKind {
        ScreenKind::Form
    }

    fn hints(&self, _: &Context) -> Vec<KeyHint> {
        let mut hints = vec![(Command::Open, "review")];
        match self.focus {
            Focus::Name => {
                return vec![
                    (Command::Open, ""),
                    (Command::Next, "next field"),
                    (Command::Down, "pick servers"),
                ];
            }
            Focus::Addons => {
                hints.extend(self.addons.hints());
                hints.push((Command::Next, "next field"));
                return hints;
            }
            focus if focus.is_choice() => {
                hints.extend([
                    (Command::Mark, "change"),
                    (Command::Next, "next field"),
                    (Command::Down, "pick servers"),
                ]);
                return hints;
            }
            Focus::Endpoint | Focus::Selector => {
                hints.extend([
                    (Command::Next, "next field"),
                    (Command::Down, "pick servers"),
                ]);
                return hints;
            }
            Focus::Servers => {
                hints.push((Command::Mark, "toggle"));
                hints.extend(
                    self.pool
                        .is_none()
                        .then_some((Command::ControlPlane, "control plane")),
                );
            }
            _ => hints.push((Command::Down, "pick servers")),
        }
        hints.extend([(Command::Add, ""), (Command::Remove, "one server")]);
        hints.extend((self.focus == Focus::Servers).then_some((Command::BestFit, "best fit")));
        hints.extend([(Command::Filter, "filter"), (Command::Next, "next field")]);
        hints
    }

    fn subscription(&self, _: &Context) -> Subscription {
        Subscription::history(self.pool.clone().map(UsageScope::Pool))
    }

    fn filter(&mut self) -> Option<&mut Filter> {
        Some(&mut self.filter)
    }

    fn refresh(&mut self, ctx: &mut Context) {
        if let Some(name) = self.pool.clone()
            && self.workers != workers_of(&ctx.status, &name)
        {
            *self = Self::resize(&ctx.status, &name, Vec::new());
            ctx.warn(&format!(
                "The workers of {name} have changed, so the selection was reset."
            ));
        }
        if self.pool.is_none() && self.addons.is_empty() {
            self.addons = AddonPicker::new(&ctx.status, spare_subnet(&ctx.status).as_deref());
        }
        let is_gone = |name: &ServerName| {
            !self.workers.contains(name)
                && !ctx.status.server(name).is_some_and(ServerRow::is_spare)
        };
        let mut gone: Vec<_> = self.changes.extract_if(.., |name| is_gone(name)).collect();
        gone.extend(self.control_planes.extract_if(.., is_gone));
        if !gone.is_empty() {
            ctx.warn(&format!("No longer available: {}", names(&gone)));
        }
        self.list_servers(ctx);
        self.plan(ctx);
    }

    fn on_text(&mut self, ctx: &mut Context, event: &Event) -> bool {
        let digit = typed_char(event).and_then(|it| u8::try_from(it.to_digit(10)?).ok());
        if let (Some((focus, sign, sizes)), Some(_)) = (self.sign.take(), digit) {
            [self.cores, self.memory, self.gpus] = sizes.map(TextInput::new);
            self.focus = if matches!(focus, Focus::Memory | Focus::Gpus) {
                focus
            } else {
                Focus::Cores
            };
            self.changes.clear();
            if let Some(input) = self.size_input() {
                *input = TextInput::new(sign);
            }
        }
        if self.focus == Focus::Servers && digit.is_some() {
            ctx.warn(&format!(
                "To set a total, press {} and type it in Cores.",
                ctx.key(Command::Next)
            ));
            return true;
        }
        let had_target = self.has_target();
        let code = event.as_key_event().map(|it| it.code);
        let consumed = match (self.focus, digit) {
            (Focus::Name, _) => self.name.edit(event),
            (Focus::Endpoint, _) => self.endpoint.edit(event),
            (Focus::Addons, _) => self.addons.on_text(event),
            (Focus::Selector, _) => self.selector.edit(event),
            (Focus::ControlPlanes, Some(count)) if CONTROL_PLANES.contains(&count) => {
                self.control_plane_count = count;
                true
            }
            (focus, _)
                if focus.is_choice() && matches!(code, Some(KeyCode::Left | KeyCode::Right)) =>
            {
                self.change_choice(code == Some(KeyCode::Right));
                true
            }
            (focus, _) => self.size_input().is_some_and(|input| {
                input.edit_with(event, |it| {
                    it.is_ascii_digit() || it == '.' && focus == Focus::Memory
                })
            }),
        };
        if matches!(self.focus, Focus::Cores | Focus::Memory)
            && typed_char(event).is_some_and(char::is_uppercase)
        {
            ctx.warn("Type a number without a unit.");
        }
        if had_target && !self.has_target() {
            self.changes.clear();
        }
        if consumed {
            (self.accept_less, self.is_discarding) = (false, false);
            self.plan(ctx);
        }
        consumed
    }

    fn remedies(&self, _: &Context) -> Vec<SuggestedCommand> {
        // In these fields, the key is a letter.
        let is_typing = matches!(
            self.focus,
            Focus::Name | Focus::Endpoint | Focus::Selector | Focus::Addons
        );
        let error = self
            .result
            .as_ref()
            .and_then(|result| result.as_ref().err())
            .filter(|_| !is_typing);
        error.map(Diagnostic::remedies).unwrap_or_default().to_vec()
    }

    fn on_click(&mut self, _: &mut Context, position: Position) -> Option<Command> {
        let was_selected = (self.focus != Focus::Addons).then(|| self.table.click(position))??;
        self.focus = Focus::Servers;
        was_selected.then_some(Command::Mark)
    }

    fn on_command(&mut self, ctx: &mut Context, command: Command) -> bool {
        let was_discarding = std::mem::take(&mut self.is_discarding);
        match (command, self.focus) {
            (Command::Back | Command::Close, _)
                if !was_discarding && self.pool.is_none() && !self.name.value().is_empty() =>
            {
                self.is_discarding = true;
                ctx.warn(&format!(
                    "Press {} again to discard this pool.",
                    ctx.key(command)
                ));
            }
            (Command::Next, _) | (Command::Open, Focus::Name) => {
                self.cycle_focus(&ctx.status, true);
            }
            (Command::Previous, _) => self.cycle_focus(&ctx.status, false),
            (Command::Open, _) => self.review(ctx),
            (_, Focus::Addons) => {
                if !self.addons.on_command(command) {
                    return false;
                }
            }
            (Command::Add | Command::Remove | Command::Mark, focus) if focus.is_choice() => {
                self.change_choice(command != Command::Remove);
            }
            (Command::Add | Command::Remove, focus) => {
                let sizes = [&self.cores, &self.memory, &self.gpus].map(|it| it.value().to_owned());
                self.sign = Some((
                    focus,
                    if command == Command::Add { '+' } else { '-' },
                    sizes,
                ));
                self.step(ctx, command == Command::Add);
            }
            (Command::BestFit, _) => self.best_fit(&ctx.status),
            (Command::Mark, Focus::Servers) => self.pick(ctx, Role::Worker),
            (Command::ControlPlane, Focus::Servers) if self.pool.is_none() => {
                self.pick(ctx, Role::ControlPlane);
            }
            (Command::Up, Focus::Servers) if self.table.selected() == self.table.keys().first() => {
                self.focus = Focus::Cores;
            }
            (_, Focus::Servers) => return self.table.on_command(command),
            (Command::Down | Command::Mark | Command::Top | Command::PageDown, _) => {
                self.focus = Focus::Servers;
                self.table.on_command(Command::Top);
            }
            _ => return false,
        }
        self.plan(ctx);
        true
    }

    fn on_result(&mut self, ctx: &mut Context, msg: &Msg) {
        let Some(result) = self.planning.receive(ctx, msg) else {
            return;
        };
        if self.has_target() {
            let members = result
                .iter()
                .flat_map(|plan| plan.summary.incoming.iter().chain(&plan.summary.outgoing));
            self.changes = members
                .filter(|it| it.role == Role::Worker)
                .map(|it| it.server.clone())
                .collect();
            if self.focus != Focus::Servers {
                let members = result.iter().flat_map(|plan| &plan.summary.incoming);
                let chosen = members.map(|it| &it.server).chain(&self.changes);
                self.pinned = chosen.cloned().collect();
                self.list_servers(ctx);
                self.table.on_command(Command::Top);
            }
        }
        if self.result.as_ref().map(|old| old.as_ref().err()) != Some(result.as_ref().err()) {
            let request = self
                .request(&ctx.status)
                .ok()
                .flatten()
                .filter(|_| result.is_err());
            self.loan = request.and_then(|request| {
                pooldeck_client::suggest_move(&ctx.status.snapshot, &request, ctx.now)
            });
        }
        ctx.urgent |= self.result.replace(result).is_none();
    }

    fn view(&mut self, ctx: &Context, mut area: Rect, buf: &mut Buffer) {
        let theme = ctx.theme();
        let is_tall = area.height >= 36;
        self.render_target(
            ctx,
            take_top(&mut area, if self.pool.is_some() { 3 } else { 6 }),
            buf,
        );
        if let Some(row) = self
            .pool
            .as_ref()
            .and_then(|name| ctx.status.pool(name))
            .filter(|_| is_tall)
        {
            pool::charts(row, false).render(ctx, take_bottom(&mut area, 12), buf);
        }
        let effect_width = (area.width * 2 / 5).max(if area.width < 76 { 30 } else { 36 });
        let [left, right] = area.layout(&Layout::horizontal([
            Constraint::Fill(1),
            Constraint::Length(effect_width),
        ]));
        if self.focus == Focus::Addons {
            self.addons.render(theme, left, buf);
        } else {
            self.render_servers(ctx, left, buf);
        }
        let inner = render_panel(panel(theme, "Effect"), right, buf);
        render_lines(self.effect(ctx, inner), inner, buf);
    }
}

impl Picker {
    /// Opens with `workers` selected.
    pub fn create(workers: Vec<ServerName>) -> Self {
        Self {
            control_plane_count: 1,
            pinned: workers.iter().cloned().collect(),
            changes: workers,
            ..Self::default()
        }
    }

    /// Opens with the workers in `changes` removed and the spares in it added.
    pub fn resize(status: &FleetStatus, name: &PoolName, changes: Vec<ServerName>) -> Self {
        Self {
            pool: Some(name.clone()),
            workers: workers_of(status, name),
            pinned: changes.iter().cloned().collect(),
            changes,
            focus: Focus::Cores,
            ..Self::default()
        }
    }

    fn record<'a>(&self, status: &'a FleetStatus) -> Option<&'a Pool> {
        status.snapshot.fleet.pools.get(self.pool.as_ref()?)
    }

    fn has_target(&self) -> bool {
        [&self.cores, &self.memory, &self.gpus]
            .iter()
            .any(|it| size_text(it).is_some())
    }

    /// Returns the focused field, if it is one of the sizes.
    const fn size_input(&mut self) -> Option<&mut TextInput> {
        match self.focus {
            Focus::Cores => Some(&mut self.cores),
            Focus::Memory => Some(&mut self.memory),
            Focus::Gpus => Some(&mut self.gpus),
            _ => None,
        }
    }

    /// Selects the next or previous value of the focused field, wrapping around.
    fn change_choice(&mut self, forward: bool) {
        fn next<T: Copy + PartialEq>(all: &[T], current: T, forward: bool) -> T {
            let index = all.iter().position(|it| *it == current).unwrap_or(0);
            all[(index + if forward { 1 } else { all.len() - 1 }) % all.len()]
        }
        match self.focus {
            Focus::ControlPlanes => {
                self.control_plane_count = next(&CONTROL_PLANES, self.control_plane_count, forward);
            }
            Focus::Cni => {
                self.cni = next(
                    <Cni as clap::ValueEnum>::value_variants(),
                    self.cni,
                    forward,
                );
                self.addons.set_cni(self.cni);
            }
            _ => self.schedule_on_control_planes ^= true,
        }
    }

    fn list_servers(&mut self, ctx: &Context) {
        let listed = ctx.status.servers.iter();
        let listed = listed.filter(|row| row.is_free() || self.workers.contains(&row.name));
        let (mut rows, hidden): (Vec<_>, Vec<_>) = listed
            .partition(|row| !self.filter.is_active() || servers::matches(ctx, &self.filter, row));
        self.only = (!hidden.is_empty())
            .then(|| selector_for(&ctx.status, self.filter.input.value(), &rows, &hidden));
        servers::sort_by_name(&mut rows);
        rows.sort_by_cached_key(|row| {
            (
                !self.pinned.contains(&row.name),
                row.pool.is_none(),
                !row.is_spare(),
            )
        });
        self.table
            .set_rows(rows.into_iter().map(|row| row.name.clone()));
    }

    /// Returns the labels of the fields by the CLI flags that the planner's hints name.
    fn field_names(&self, ctx: &Context) -> FieldNames {
        let flags = [
            ("--cores", Focus::Cores),
            ("--memory", Focus::Memory),
            ("--server", Focus::Servers),
            ("--control-planes", Focus::ControlPlanes),
            ("--vip", Focus::Endpoint),
            ("--addon", Focus::Addons),
            ("--schedule-on-control-planes", Focus::RunsWorkloads),
        ];
        let phrases = [
            ("--endpoint", "Endpoint as HOST:PORT"),
            ("--no-default-addons", "unchecking the default add-ons"),
        ];
        let of_new_pool = flags
            .map(|(flag, it)| (flag, it.label()))
            .into_iter()
            .chain(phrases);
        let best_fit = format!("best fit ({})", ctx.key(Command::BestFit));
        let names = of_new_pool.filter(|_| self.pool.is_none());
        let keep = format!("{} in the review", ctx.key(Command::Fix));
        FieldNames::new(names.chain([
            ("--accept-less", best_fit.as_str()),
            ("--keep-until", keep.as_str()),
        ]))
    }

    fn added(&self) -> impl DoubleEndedIterator<Item = &ServerName> {
        self.changes
            .iter()
            .filter(|name| !self.workers.contains(*name))
    }

    fn removed(&self) -> impl DoubleEndedIterator<Item = &ServerName> {
        self.changes
            .iter()
            .filter(|name| self.workers.contains(*name))
    }

    fn planned(&self) -> Option<&Plan> {
        self.result.as_ref()?.as_deref().ok()
    }

    fn planned_control_planes(&self) -> impl Iterator<Item = &MemberChange> {
        self.planned()
            .into_iter()
            .flat_map(|plan| &plan.summary.incoming)
            .filter(|it| it.role == Role::ControlPlane)
    }

    /// Returns the worker capacity before and after the change.
    fn capacity(&self, status: &FleetStatus) -> [Capacity; 2] {
        let pool = self.record(status);
        let before = pool.map(Pool::capacity).unwrap_or_default();
        let removed = self
            .removed()
            .filter_map(|name| Some(pool?.members.get(name)?.capacity));
        let control_planes = self
            .planned_control_planes()
            .filter(|_| self.schedule_on_control_planes);
        let shared =
            control_planes.map(|it| Role::ControlPlane.usable(status.capacity([&it.server])));
        [
            before,
            (before + status.capacity(self.added()) + shared.sum()).saturating_sub(removed.sum()),
        ]
    }

    /// Returns `None` while the input asks for no change.
    fn request(&self, status: &FleetStatus) -> Result<Option<Request>, Errors> {
        let current = self.record(status).map(Pool::capacity).unwrap_or_default();
        let mut errors = Errors::new();
        let name = match self.name.value() {
            "" if self.submitted && self.pool.is_none() => Err(Diagnostic::new(
                ErrorKind::InvalidInput,
                "a value is required",
            )),
            "" => PLACEHOLDER_NAME.parse::<PoolName>(),
            name => name.parse(),
        };
        let name = keep(&mut errors, Focus::Name, name);
        let cores = keep(&mut errors, Focus::Cores, count(&self.cores, current.cores)).flatten();
        let memory = size_text(&self.memory).map(|it| {
            let change: SizeChange<Bytes> = format!("{}GiB", it.trim_end_matches('.')).parse()?;
            Ok(Bytes(change.total(current.memory.0)))
        });
        let memory = keep(&mut errors, Focus::Memory, memory.transpose()).flatten();
        let gpus = keep(&mut errors, Focus::Gpus, count(&self.gpus, current.gpus)).flatten();
        let endpoint = EndpointRequest::from_field(self.endpoint.value());
        let endpoint = keep(&mut errors, Focus::Endpoint, endpoint);
        errors.extend(
            self.addons
                .errors()
                .into_iter()
                .map(|it| (Focus::Addons, it)),
        );
        let selector = keep(&mut errors, Focus::Selector, self.selector.value().parse());
        // Servers that are picked by name need no selector.
        let only = self.only.clone().filter(|_| self.has_target());
        let only = keep(&mut errors, Focus::Servers, only.transpose())
            .flatten()
            .unwrap_or_default();
        let (Some(name), true) = (name, errors.is_empty()) else {
            return Err(errors);
        };
        let picked = |names: &mut dyn Iterator<Item = &ServerName>| {
            names.filter(|_| !self.has_target()).cloned().collect()
        };
        let request = if let Some(name) = &self.pool {
            let mut resize = Resize {
                add: picked(&mut self.added()),
                remove: picked(&mut self.removed()),
                accept_less: self.accept_less,
                only,
                ..Resize::unchanged(name.clone())
            };
            if let Some(pool) = self.record(status) {
                set_size(&mut resize, pool, cores, memory);
                self.keep_relative_growth(&mut resize, current);
                resize.gpus = gpus.map(SizeChange::To);
                resize.shrink |= gpus.is_some_and(|it| it < pool.capacity().gpus);
            }
            resize.into()
        } else {
            Create {
                pool: name,
                desired: Capacity::new(cores.unwrap_or(0), memory.unwrap_or_default())
                    .with_gpus(gpus.unwrap_or(0)),
                fit: None,
                control_planes: self.control_plane_count,
                control_plane_servers: self.control_planes.clone(),
                servers: picked(&mut self.added()),
                accept_less: self.accept_less,
                only,
                version: None,
                pod_cidr: None,
                service_cidr: None,
                cni: self.cni,
                endpoint: endpoint.unwrap_or_default(),
                addons: self.addons.selection(),
                scheduling: PoolScheduling {
                    selector: selector.unwrap_or_default(),
                    schedule_on_control_planes: self.schedule_on_control_planes,
                    ..PoolScheduling::default()
                },
                sources: None,
                security: pooldeck_model::pool::security::SecurityRequest::default(),
            }
            .into()
        };
        let is_change =
            self.has_target() || !self.changes.is_empty() || self.schedule_on_control_planes;
        Ok(is_change.then_some(request))
    }

    /// Makes a size that was typed as `+N` relative again, so that best fit tolerates 5% of the change and not of
    /// the total.
    fn keep_relative_growth(&self, resize: &mut Resize, current: Capacity) {
        if let (Some(SizeChange::To(total)), true) =
            (resize.cores, self.cores.value().starts_with('+'))
        {
            resize.cores = Some(SizeChange::More(total.saturating_sub(current.cores)));
        }
        if let (Some(SizeChange::To(total)), true) =
            (resize.memory, self.memory.value().starts_with('+'))
        {
            resize.memory = Some(SizeChange::More(Bytes(
                total.0.saturating_sub(current.memory.floor_mib().0),
            )));
        }
    }

    fn is_listed(&self, name: &ServerName) -> bool {
        self.only.is_none() || self.table.keys().contains(name)
    }

    fn plan(&mut self, ctx: &mut Context) {
        let request;
        (request, self.errors) = match self.request(&ctx.status) {
            Ok(request) => (request, Errors::new()),
            Err(errors) => (None, errors),
        };
        let is_idle = request.is_none();
        if self.planning.request(ctx, request) || is_idle {
            (self.result, self.loan) = (None, None);
        }
    }

    /// Opens the review, or moves the focus to the first invalid field.
    fn review(&mut self, ctx: &mut Context) {
        self.submitted = true;
        if let Some(loan) = &self.loan {
            let servers = loan
                .servers
                .keys()
                .map(ToString::to_string)
                .collect::<Vec<_>>()
                .join(" ");
            let (title, fixed) = (
                format!("Borrow {} for {}", names(loan.servers.keys()), loan.to),
                [("servers", servers), ("to", loan.to.to_string())],
            );
            if let Some(dialog) = forms::dialog(ctx, title, "server move", &fixed) {
                return ctx.push(dialog);
            }
        }
        match self.request(&ctx.status) {
            Ok(Some(request)) => ctx.push(Review::new(request).naming(self.field_names(ctx))),
            Ok(None) => {
                self.focus = Focus::Cores;
                ctx.warn("Type a size or pick workers first.");
            }
            Err(errors) => {
                self.focus = errors.first().map_or(self.focus, |it| it.0);
                self.addons.select_error();
            }
        }
    }

    fn cycle_focus(&mut self, status: &FleetStatus, forward: bool) {
        let mut order = match self.pool {
            Some(_) => vec![Focus::Cores, Focus::Memory, Focus::Gpus, Focus::Servers],
            None => vec![
                Focus::Name,
                Focus::Cores,
                Focus::Memory,
                Focus::Gpus,
                Focus::ControlPlanes,
                Focus::Endpoint,
                Focus::Cni,
                Focus::Addons,
                Focus::Selector,
                Focus::RunsWorkloads,
                Focus::Servers,
            ],
        };
        order.retain(|it| *it != Focus::Gpus || status.has_gpus());
        let index = order.iter().position(|it| *it == self.focus).unwrap_or(0);
        self.focus = order[(index + if forward { 1 } else { order.len() - 1 }) % order.len()];
    }

    /// Toggles the server under the cursor.
    fn pick(&mut self, ctx: &mut Context, role: Role) {
        let Some(row) = self
            .table
            .selected()
            .and_then(|name| ctx.status.server(name))
        else {
            return;
        };
        let name = row.name.clone();
        if !row.is_spare() && !self.workers.contains(&name) {
            return ctx.warn(&format!("{name} is unavailable: {}", row.state));
        }
        let was_control_plane = self.control_planes.remove(&name);
        if role == Role::Worker {
            self.toggle_worker(name);
        } else if !was_control_plane {
            let Some(count) = CONTROL_PLANES
                .into_iter()
                .find(|it| usize::from(*it) > self.control_planes.len())
            else {
                return ctx.warn("A pool has at most 5 control planes.");
            };
            self.control_plane_count = self.control_plane_count.max(count);
            self.changes.retain(|it| *it != name);
            self.control_planes.insert(name);
        }
    }

    fn toggle_worker(&mut self, name: ServerName) {
        (self.cores, self.memory, self.gpus, self.accept_less) = Default::default();
        self.focus = Focus::Servers;
        self.table.select(&name);
        match self.changes.iter().position(|it| *it == name) {
            Some(index) => drop(self.changes.remove(index)),
            None => self.changes.push(name),
        }
    }

    /// Adds or removes exactly one worker, first undoing a change in the other direction.
    fn step(&mut self, ctx: &mut Context, grow: bool) {
        let name = if grow {
            self.removed()
                .next_back()
                .or_else(|| self.best_addition(&ctx.status))
        } else {
            self.added().next_back().or_else(|| self.best_removal(ctx))
        };
        match name.cloned() {
            Some(name) => self.toggle_worker(name),
            None if self.only.is_some() => ctx.warn("No other server matches the filter."),
            None if grow => ctx.warn(if self.pool.is_some() {
                "No spare is left. Type a size to see what other pools can lend."
            } else {
                "There are no more spare servers."
            }),
            None => ctx.warn("A pool needs at least one worker."),
        }
    }

    /// Prefers the zone with the fewest workers, then a size like theirs.
    fn best_addition<'a>(&self, status: &'a FleetStatus) -> Option<&'a ServerName> {
        let zones = status.zones(self.workers.iter().chain(self.added()));
        let typical =
            self.capacity(status)[1].cores as usize / zones.values().sum::<usize>().max(1);
        let mut taken: BTreeSet<_> = self.changes.iter().chain(&self.control_planes).collect();
        taken.extend(self.planned_control_planes().map(|it| &it.server));
        taken.extend(
            self.planned()
                .into_iter()
                .flat_map(|plan| &plan.summary.excluded)
                .map(|it| &it.server),
        );
        let best = status
            .spares()
            .filter(|row| {
                !taken.contains(&row.name) && row.gpus().is_none() && self.is_listed(&row.name)
            })
            .min_by_key(|row| {
                let cores = row.capacity.unwrap_or_default().cores as usize;
                (
                    zones.get(row.zone.as_deref().unwrap_or_default()),
                    cores.abs_diff(typical),
                )
            });
        best.map(|row| &row.name)
    }

    /// Prefers a worker that is down, then one without pods at risk, then the smallest.
    fn best_removal<'a>(&self, ctx: &'a Context) -> Option<&'a ServerName> {
        let removed: BTreeSet<_> = self.removed().collect();
        let staying = self
            .workers
            .iter()
            .filter(|name| !removed.contains(name) && self.is_listed(name));
        let cluster = self
            .pool
            .as_ref()
            .and_then(|it| ctx.status.snapshot.observed.pools.get(it));
        let risks = cluster
            .map(|it| removal_risks(&Cluster::new(it, &[])))
            .unwrap_or_default();
        let best = staying
            .filter_map(|name| ctx.status.server(name))
            .min_by_key(|row| {
                let node = ctx.status.node(row, ctx.now);
                let at_risk = node
                    .and(risks.get(row.name.as_str()))
                    .map_or(usize::MAX, |it| *it);
                (
                    row.health != Health::Down,
                    at_risk,
                    row.capacity.map(|it| it.cores),
                    node.map(|it| it.pods),
                )
            });
        best.filter(|_| self.workers.len() > removed.len() + 1)
            .map(|row| &row.name)
    }

    /// Takes the safer removal, lets the planner choose servers for the picked size, or toggles a
    /// slightly smaller match.
    fn best_fit(&mut self, status: &FleetStatus) {
        if self.has_target() {
            self.accept_less = !self.accept_less;
        } else if let Some(safer) = self
            .planned()
            .and_then(|it| it.summary.pods.safer_removal.clone())
        {
            self.changes.clear();
            self.toggle_worker(safer);
        } else if !self.changes.is_empty() {
            let [_, after] = self.capacity(status);
            self.cores = TextInput::new(after.cores.to_string());
            self.memory = TextInput::new((after.memory.0 / GIB).to_string());
            if after.gpus > 0 {
                self.gpus = TextInput::new(after.gpus.to_string());
            }
        }
    }

    /// Returns a field's label, marked if the field is invalid, and its input.
    fn labelled(
        &self,
        theme: &Theme,
        focus: Focus,
        label: &str,
        input: impl Fn(bool) -> Line<'static>,
    ) -> Vec<Span<'static>> {
        let focused = self.focus == focus && !self.filter.editing;
        let style = match (self.errors.iter().any(|it| it.0 == focus), focused) {
            (true, _) => theme.down,
            (false, true) => theme.accent,
            (false, false) => Style::new(),
        };
        let mut spans = vec![Span::styled(format!("{label} "), style)];
        spans.extend(input(focused));
        spans.push("  ".into());
        spans
    }

    fn render_target(&self, ctx: &Context, area: Rect, buf: &mut Buffer) {
        let theme = ctx.theme();
        let [before, after] = self.capacity(&ctx.status);
        let is_narrow = area.width < 80;
        let field = |focus, label: &str, input: &TextInput, width, placeholder: &str| {
            self.labelled(theme, focus, label, |focused| {
                input.line(theme, width, focused, placeholder)
            })
        };
        let choice = |focus, label: &str, value: &str| {
            self.labelled(theme, focus, label, |focused| {
                Choice::one([value]).line(theme, focused, "none")
            })
        };
        let (cores, memory) = match after.cores {
            0 => Default::default(),
            cores => (cores.to_string(), format::amount(after.memory.0, GIB)),
        };
        let label = if is_narrow { "GiB" } else { "Memory GiB" };
        let mut size = [
            field(Focus::Cores, "Cores", &self.cores, 5, &cores),
            field(Focus::Memory, label, &self.memory, 5, &memory),
        ]
        .concat();
        if ctx.status.has_gpus() {
            size.extend(field(
                Focus::Gpus,
                "GPUs",
                &self.gpus,
                3,
                &after.gpus.to_string(),
            ));
        }
        let lines = if self.pool.is_some() {
            let now = theme.muted(format!("now {}", servers::size(before)));
            vec![[size, vec![now]].concat()]
        } else {
            let (label, width) = if is_narrow {
                ("CPs", 16)
            } else {
                ("Control planes", 21)
            };
            let cluster = [
                choice(
                    Focus::ControlPlanes,
                    label,
                    &self.control_plane_count.to_string(),
                ),
                field(
                    Focus::Endpoint,
                    "Endpoint",
                    &self.endpoint,
                    width,
                    "VIP or HOST:PORT",
                ),
                choice(Focus::Cni, "CNI", &self.cni.to_string()),
            ];
            let width = usize::from(area.width).saturating_sub(17).min(100);
            let answer = if self.schedule_on_control_planes {
                "yes"
            } else {
                "no"
            };
            let label = if is_narrow {
                "Pods on CPs"
            } else {
                "Pods on control planes"
            };
            let scheduling = [
                field(
                    Focus::Selector,
                    "Selector",
                    &self.selector,
                    width.saturating_sub(label.len() + 11),
                    "KEY=VALUE,...",
                ),
                choice(Focus::RunsWorkloads, label, answer),
            ];
            vec![
                [field(Focus::Name, "Name", &self.name, 16, ""), size].concat(),
                cluster.concat(),
                choice(Focus::Addons, "Add-ons", &self.addons.summary()),
                scheduling.concat(),
            ]
        };
        let mut title = Line::from("Target");
        title.extend(pool::env_tag(ctx, self.pool.as_ref()));
        let help = match self.focus {
            Focus::Cores | Focus::Memory if self.pool.is_some() => {
                Some("Type a total, or a change such as +32 or -16.".to_owned())
            }
            Focus::Endpoint => spare_subnet(&ctx.status)
                .map(|it| format!("{it} A VIP is an unused address there.")),
            _ => None,
        };
        let block =
            panel(theme, title).title_bottom(caption(theme.muted(help.unwrap_or_default())));
        let inner = render_panel(block, area, buf);
        render_lines(lines.into_iter().map(Line::from), inner, buf);
    }

    fn render_servers(&mut self, ctx: &Context, area: Rect, buf: &mut Buffer) {
        let (theme, status) = (ctx.theme(), &ctx.status);
        let zone_width = status.zone_width;
        let columns = [
            Column::text("    NAME", status.name_width + 4),
            Column::number("CPU", 3),
            Column::number("GiB", 4).from(1),
            Column::number("GPU", 3).only_if(status.has_gpus()),
            Column::text("ZONE", crate::widgets::cells(zone_width).clamp(4, 8))
                .only_if(zone_width > 0),
            Column::text("", 9).grow(15),
            Column::text(" CPU USED", 12).grow(20).from(64),
            Column::text(" MEMORY", 12).grow(20).from(80),
        ];
        self.table.focused = self.focus == Focus::Servers;
        let selected = self
            .table
            .selected()
            .and_then(|name| status.server(name))
            .filter(|_| self.table.focused);
        let note =
            selected.map(|row| format::cut(&servers::note(ctx, row), usize::from(area.width) - 4));
        let hidden = self
            .changes
            .iter()
            .chain(&self.control_planes)
            .filter(|name| !self.is_listed(name))
            .count();
        let block = panel(theme, "Servers").title_bottom(caption(match hidden {
            0 => theme.muted(note.unwrap_or_default()),
            _ => Span::styled(
                format!("{hidden} selected but hidden by the filter"),
                theme.degraded,
            ),
        }));
        let automatic: Vec<ServerName> = self
            .planned_control_planes()
            .map(|it| it.server.clone())
            .collect();
        self.table
            .render(theme, block, &columns, area, buf, |name, widths| {
                let row = status.server(name)?;
                let (mark, label) = match (self.workers.contains(name), self.changes.contains(name))
                {
                    _ if self.control_planes.contains(name) => {
                        ("[C]", Span::styled("+ control", theme.changing))
                    }
                    _ if automatic.contains(name) => {
                        ("(C)", Span::styled("control", theme.changing))
                    }
                    (true, true) => ("[ ]", Span::styled("- remove", theme.down)),
                    (false, true) => ("[x]", Span::styled("+ add", theme.ok)),
                    (true, false) if row.health == Health::Ok => (
                        "[x]",
                        or_dash(
                            status
                                .node(row, ctx.now)
                                .map(|it| format::count(it.pods as usize, "pod")),
                        )
                        .into(),
                    ),
                    (true, false) => ("[x]", servers::badge(ctx, row)),
                    (false, false) if row.is_spare() => ("[ ]", theme.muted("spare")),
                    (false, false) => ("   ", theme.muted(row.condition.label())),
                };
                let [cores, memory, gpus] = servers::size_cells(row);
                let line = [
                    format!("{mark} {name}").into(),
                    cores,
                    memory,
                    gpus,
                    or_dash(row.zone.as_ref()).into(),
                    label.into(),
                    servers::usage(ctx, row, Resource::Cpu, widths[6]),
                    servers::usage(ctx, row, Resource::Memory, widths[7]),
                ];
                let style = if row.pool.is_some() || row.is_spare() {
                    Style::new()
                } else {
                    theme.dim
                };
                Some(line.map(|cell| cell.style(style)).into())
            });
    }

    /// The totals follow the selection at once. The rest follows when the plan arrives.
    fn effect(&self, ctx: &Context, area: Rect) -> Vec<Line<'static>> {
        let theme = ctx.theme();
        let mut text = Paragraphs::new(theme, area.width);
        let [before, after] = self.capacity(&ctx.status);
        let workers = self.workers.len() + self.added().count() - self.removed().count();
        let gpus = Change::count("GPUs", before.gpus as usize, after.gpus as usize);
        let changes = [
            Some(Change::count(
                "Cores",
                before.cores as usize,
                after.cores as usize,
            )),
            Some(Change::memory(before.memory, after.memory)),
            (before.gpus + after.gpus > 0).then_some(gpus),
            Some(Change::count("Workers", self.workers.len(), workers)),
        ];
        for mut change in changes.into_iter().flatten() {
            if area.width < 30 {
                change.delta.clear();
            }
            text.line(change_line(theme, &change, 8));
        }
        if !self.errors.is_empty() {
            text.gap();
            for (focus, error) in &self.errors {
                text.error(Health::Down, &error.clone().context(focus.label()));
            }
            return text.limit(area.height.into());
        }
        let names = self.field_names(ctx);
        let review = self
            .planned()
            .map(|plan| PlanReview::new(plan, &ctx.status.step_times));
        let row = self.pool.as_ref().and_then(|name| ctx.status.pool(name));
        if let Some(row) = row.filter(|_| area.height >= 15 && !matches!(self.result, Some(Err(_))))
        {
            text.gap();
            for (index, label) in ["CPU requested", "Memory requested"]
                .into_iter()
                .enumerate()
            {
                let current = requested_percent(&pool::totals(row)[index]);
                let planned = review
                    .as_ref()
                    .and_then(|it| it.requested)
                    .map(|it| it[index]);
                let (now, after) =
                    planned.unwrap_or((current, current.filter(|_| self.changes.is_empty())));
                text.line(label);
                for (label, percent) in [(" now   ", now), (" after ", after)] {
                    text.line(
                        [theme.muted(label)]
                            .into_iter()
                            .chain(gauge::percent(theme, percent, area.width - 7))
                            .collect::<Line>(),
                    );
                }
            }
        }
        text.gap();
        match &self.result {
            Some(Err(error)) => match &self.loan {
                Some(loan) => {
                    let key = Span::styled(ctx.key(Command::Open) + " ", theme.accent);
                    text.hanging(
                        key,
                        &format!("borrow {}", crate::actions::names(loan.servers.keys())),
                        Style::new(),
                    );
                    text.error(
                        Health::Down,
                        &Diagnostic {
                            hint: None,
                            ..error.clone()
                        },
                    );
                }
                None => text.error(Health::Down, &names.error(error)),
            },
            Some(Ok(plan)) => self.describe_plan(ctx, plan, &mut text),
            None if self.has_target() || !self.changes.is_empty() => {
                text.styled("Checking…", theme.dim);
            }
            None => self.describe_start(ctx, &mut text),
        }
        for risk in review.iter().flat_map(|it| &it.risks) {
            text.finding(risk.health, &names.text(&risk.text));
            for detail in risk.details.iter().take(3) {
                text.hanging("  ".into(), detail, theme.dim);
            }
        }
        // Passed checks and background are shown only where they fit.
        let checks = review
            .iter()
            .flat_map(|it| &it.checks)
            .map(|it| (Span::styled("✓ ", theme.ok), &it.text, Style::new()));
        let notes = self
            .planned()
            .into_iter()
            .flat_map(|it| &it.summary.notes)
            .map(|it| (theme.muted("· "), it, theme.dim));
        let allocatable = self.planned().and_then(|plan| plan.summary.allocatable);
        let allocatable: Vec<_> = allocatable.iter().flat_map(Allocatable::describe).collect();
        let allocatable = allocatable
            .iter()
            .map(|line| (theme.muted("· "), line, theme.dim));
        for (symbol, line, style) in checks
            .chain(allocatable)
            .chain(notes.filter(|_| area.width >= 50))
        {
            let length = text.lines.len();
            text.hanging(symbol, line, style);
            if text.lines.len() > area.height.into() {
                text.lines.truncate(length);
                break;
            }
        }
        text.limit(area.height.into())
    }

    /// Adds the instructions that are shown before a size or server is chosen.
    fn describe_start(&self, ctx: &Context, text: &mut Paragraphs) {
        let [add, remove, mark] =
            [Command::Add, Command::Remove, Command::Mark].map(|it| ctx.key(it));
        text.styled(
            &format!("Type a size, press {add} or {remove}, or pick servers with {mark}."),
            ctx.theme().dim,
        );
        let (back, find) = (ctx.key(Command::Back), ctx.key(Command::Find));
        text.styled(
            &format!("To size by pods or users, press {back} and search for `{find}fit`."),
            ctx.theme().dim,
        );
        if let Some(run) = self
            .pool
            .as_ref()
            .and_then(|name| ctx.status.open_run_of(name))
        {
            text.finding(
                Health::Degraded,
                &format!("Run {} must finish first.", run.id()),
            );
        }
    }

    fn describe_plan(&self, ctx: &Context, plan: &Plan, text: &mut Paragraphs) {
        let key = || Span::styled(ctx.key(Command::BestFit) + " ", ctx.theme().accent);
        if let Some(reason) = &plan.summary.cannot_shrink {
            text.error(Health::Degraded, reason);
        }
        if self.pool.is_none() {
            let servers: Vec<_> = self
                .planned_control_planes()
                .map(|it| it.server.clone())
                .collect();
            text.hanging(
                ctx.theme().muted("Control plane "),
                &names(&servers),
                Style::new(),
            );
            text.hanging(
                ctx.theme().muted("Worker zones  "),
                &ctx.status.describe_zones(self.added()),
                Style::new(),
            );
            text.gap();
        }
        if let Some(server) = &plan.summary.pods.safer_removal {
            text.hanging(
                key(),
                &format!("remove {server} instead: no risk"),
                Style::new(),
            );
        }
        if self.accept_less {
            text.hanging(key(), "Accepting up to 5% less", Style::new());
        } else if let Some(near) = &plan.summary.near_match {
            text.hanging(key(), &near.text, Style::new());
        }
    }
}

/// Converts the picker's filter to a label selector that matches the `shown` servers and no `hidden` one.
///
/// Uses `query` if it is a label selector with that result. Otherwise it selects by the hostname label.
fn selector_for(
    status: &FleetStatus,
    query: &str,
    shown: &[&ServerRow],
    hidden: &[&ServerRow],
) -> Result<LabelSelector, Diagnostic> {
    let snapshot = &status.snapshot;
    let is_exact = |selector: &LabelSelector| {
        let matches = |row: &&ServerRow| {
            selector
                .mismatch_reason(
                    &snapshot.fleet.servers[&row.name],
                    snapshot.observed.facts(&row.name),
                )
                .is_none()
        };
        shown.iter().all(matches) && !hidden.iter().any(matches)
    };
    if shown.is_empty() {
        return Err(Diagnostic::invalid_input(
            "none matches the filter",
            "change or clear the filter",
        ));
    }
    let typed = query.parse().or_else(|_| {
        query
            .split_whitespace()
            .collect::<Vec<_>>()
            .join(",")
            .parse()
    });
    typed.ok().filter(is_exact).map_or_else(
        || {
            let (operator, rows) = if shown.len() <= hidden.len() {
                ("in", shown)
            } else {
                ("notin", hidden)
            };
            let names: Vec<_> = rows.iter().map(|row| row.name.as_str()).collect();
            let listed = format!("{HOSTNAME_LABEL} {operator} ({})", names.join(",")).parse();
            listed.map_err(|_| {
                Diagnostic::invalid_input(
                    "too many match this text to list them",
                    "filter by label, such as zone=r1",
                )
            })
        },
        Ok,
    )
}

/// Returns the value of a valid field, or adds its error to `errors`.
fn keep<T>(errors: &mut Errors, focus: Focus, result: Result<T, Diagnostic>) -> Option<T> {
    result.map_err(|error| errors.push((focus, error))).ok()
}

/// Returns the text of a size field, unless it is empty or only a sign.
fn size_text(input: &TextInput) -> Option<&str> {
    Some(input.value()).filter(|it| !matches!(*it, "" | "+" | "-"))
}

/// Returns the total that a field of cores or GPUs asks for, given the `current` one.
fn count(input: &TextInput, current: u32) -> Result<Option<u32>, Diagnostic> {
    let total = size_text(input).map(|text| {
        let change = text.parse::<SizeChange<u32>>().ok();
        let total = change.and_then(|it| u32::try_from(it.total(current.into())).ok());
        total.ok_or_else(|| {
            Diagnostic::invalid_input(
                "invalid number",
                "type a smaller total, or a change such as +32",
            )
        })
    });
    total.transpose()
}

fn spare_subnet(status: &FleetStatus) -> Option<String> {
    servers::subnet(status, status.spares().map(|it| &it.name))
}

fn workers_of(status: &FleetStatus, name: &PoolName) -> BTreeSet<ServerName> {
    let pool = status.snapshot.fleet.pools.get(name);
    pool.into_iter()
        .flat_map(|it| it.with_role(Role::Worker))
        .map(|(name, _)| name.clone())
        .collect()
}

/// Copies the cores and memory that the operator typed into the resize request.
///
/// If one is lowered and the other left blank, both are lowered in proportion. Otherwise the planner
/// would still have to meet the old target for the blank one, and might remove no worker.
fn set_size(resize: &mut Resize, pool: &Pool, cores: Option<u32>, memory: Option<Bytes>) {
    let current = pool.capacity();
    let scale = |whole: u64, part: u64, total: u64| {
        u128::from(whole) * u128::from(part) / u128::from(total.max(1))
    };
    // Typing the rounded figure on the screen means "unchanged".
    let memory = memory.map(|it| {
        if format::amount(it.0, GIB) == format::amount(current.memory.0, GIB) {
            current.memory
        } else {
            it
        }
    });
    let implied_cores = memory
        .and_then(|it| u32::try_from(scale(current.cores.into(), it.0, current.memory.0)).ok());
    let implied_memory = cores.and_then(|it| {
        u64::try_from(scale(current.memory.0, it.into(), current.cores.into())).ok()
    });
    let cores = cores.or(implied_cores.filter(|it| *it < current.cores.min(pool.desired.cores)));
    let memory = memory.or(implied_memory
        .filter(|it| *it < current.memory.min(pool.desired.memory).0)
        .map(|it| Bytes(it / GIB * GIB)));
    resize.cores = cores.map(|it| {
        if it < current.cores {
            SizeChange::Less(current.cores - it)
        } else {
            SizeChange::To(it)
        }
    });
    resize.memory = memory.map(|it| {
        if it < current.memory {
            SizeChange::Less(Bytes(current.memory.0 - it.0).floor_mib())
        } else {
            SizeChange::To(it.floor_mib())
        }
    });
}
