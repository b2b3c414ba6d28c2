//! Create and resize: a target size and a server picker, beside the effect of the selection.
//!
//! The form has two modes. Typing a size lets the planner select the workers, among those that the
//! filter shows. Picking a server clears the size, and the request then names its servers.
//!
//! Each edit requests a plan in the background. The form applies nothing: it opens a [`Review`].
//!
//! This module holds the state and handles input. [`selection`] lists and picks servers, [`request`]
//! converts the input for the planner, [`view`] draws the fields and the table, and [`effect`]
//! describes the result.

mod effect;
mod request;
mod selection;
mod view;

use std::collections::BTreeSet;

use crossterm::event::{Event, KeyCode};
use pooldeck_model::{
    Capacity, Cni, Diagnostic, Pool, PoolName, Role, ServerName, SuggestedCommand,
    pool::labels::LabelSelector, usage::UsageScope,
};
use pooldeck_planner::{
    ops::{Move, Plan},
    plan::{MemberChange, procedures::control_planes::CONTROL_PLANES},
};
use pooldeck_status::{FleetStatus, server_query::ServerSort};
use ratatui::{
    buffer::Buffer,
    layout::{Position, Rect},
};

use self::{request::size_text, view::SORT_COLUMNS};
use super::{KeyHint, Screen, ScreenKind, addon_picker::AddonPicker, review::Review, servers};
use crate::{
    Msg, Subscription,
    context::Context,
    keymap::Command,
    planning::{PlanResult, Planning},
    widgets::{
        Direction,
        field::FieldNames,
        input::{Filter, TextInput, typed_char},
        table::KeyedTable,
        text::ScrollView,
    },
};

const GIB: u64 = 1 << 30;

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
    Effect,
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
            Self::Effect => "Effect",
        }
    }

    const fn is_size(self) -> bool {
        matches!(self, Self::Cores | Self::Memory | Self::Gpus)
    }

    const fn is_choice(self) -> bool {
        matches!(self, Self::ControlPlanes | Self::Cni | Self::RunsWorkloads)
    }
}

struct FieldError {
    field: Focus,
    error: Diagnostic,
}

/// The state of the form before `+` or `-` added or removed a worker.
struct PendingSign {
    sign: char,
    focus: Focus,
    cores: String,
    memory: String,
    gpus: String,
}

/// The capacity of the pool's workers without and with the selection.
struct CapacityChange {
    before: Capacity,
    after: Capacity,
}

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
    /// In GiB, unless it has a unit.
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
    /// Set if the last key was `+` or `-`. If a digit follows, that key is undone and starts a
    /// relative size such as `+32`.
    pending_sign: Option<PendingSign>,
    /// Whether the planner may select up to 5% less than the typed size.
    accept_less: bool,
    focus: Focus,
    /// The invalid fields, in the order of the form.
    errors: Vec<FieldError>,
    /// Whether a review was requested. Until then, a missing name is not an error.
    submitted: bool,
    /// Whether the last key asked to leave a form that has input.
    is_discarding: bool,
    /// The filter as a selector for the planner, or why it has none. `None` if it hides no server.
    filter_selector: Option<Result<LabelSelector, Diagnostic>>,
    table: KeyedTable<ServerName>,
    sort: ServerSort,
    filter: Filter,
    effect_scroll: ScrollView,
    planning: Planning,
    /// The plan for the current input, once it has arrived.
    result: Option<PlanResult>,
    /// The workers that other pools can spare, if the result is a shortage.
    offer: Option<Move>,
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
        let review = (Command::Open, "review");
        let next_field = (Command::Next, "next field");
        let pick_servers = (Command::Down, "pick servers");
        let add = (Command::Add, "");
        let remove = (Command::Remove, "one server");
        let filter = (Command::Filter, "filter");
        let sort = (Command::Sort, "sort");

        match self.focus {
            Focus::Name => vec![(Command::Open, ""), next_field, pick_servers],
            Focus::Cores | Focus::Memory | Focus::Gpus => {
                vec![review, pick_servers, add, remove, filter, sort, next_field]
            }
            Focus::ControlPlanes | Focus::Cni | Focus::RunsWorkloads => {
                vec![review, (Command::Mark, "change"), next_field, pick_servers]
            }
            Focus::Endpoint | Focus::Selector => vec![review, next_field, pick_servers],
            Focus::Effect => vec![review, (Command::Down, "scroll"), next_field],
            Focus::Addons => [vec![review], self.addons.hints(), vec![next_field]].concat(),
            Focus::Servers => {
                let mut hints = vec![review, (Command::Mark, "toggle")];
                if self.pool.is_none() {
                    hints.push((Command::ControlPlane, "control plane"));
                }
                hints.extend([
                    add,
                    remove,
                    filter,
                    sort,
                    (Command::BestFit, "best fit"),
                    next_field,
                ]);
                hints
            }
        }
    }

    fn subscription(&self, _: &Context) -> Subscription {
        Subscription::history(self.pool.clone().map(UsageScope::Pool))
    }

    fn filter(&mut self) -> Option<&mut Filter> {
        Some(&mut self.filter)
    }

    fn refresh(&mut self, ctx: &mut Context) {
        // `changes` is relative to the workers: a selected spare that has joined the pool since
        // would turn into a removal.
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

        self.deselect_unavailable(ctx);
        self.list_servers(ctx);
        self.plan(ctx);
    }

    fn on_text(&mut self, ctx: &mut Context, event: &Event) -> bool {
        // Any key clears the pending sign, so only a digit or point directly after it starts a number.
        let is_digit = typed_digit(event).is_some();
        if let Some(pending) = self.pending_sign.take()
            && (is_digit || typed_char(event) == Some('.'))
        {
            self.start_relative_size(pending);
        }

        if matches!(self.focus, Focus::Servers | Focus::Effect) && is_digit {
            ctx.warn(&format!(
                "To set a total, press {} and type it in Cores.",
                ctx.key(Command::Next)
            ));
            return true;
        }

        let had_target = self.has_target();
        let consumed = self.edit_field(ctx, event);

        // The planner selected these servers for the size that was just erased.
        if had_target && !self.has_target() {
            self.changes.clear();
        }

        if consumed {
            self.accept_less = false;
            self.is_discarding = false;
            self.plan(ctx);
        }
        consumed
    }

    fn remedies(&self, _: &Context) -> Vec<SuggestedCommand> {
        // These fields take the key that opens a remedy as text.
        let is_typing = matches!(
            self.focus,
            Focus::Name | Focus::Endpoint | Focus::Selector | Focus::Addons
        );
        match &self.result {
            Some(Err(error)) if !is_typing => error.remedies().to_vec(),
            _ => Vec::new(),
        }
    }

    fn on_click(&mut self, _: &mut Context, position: Position) -> Option<Command> {
        // The add-ons are drawn in place of the table.
        if self.focus == Focus::Addons {
            return None;
        }

        let was_selected = self.table.click(position)?;
        self.focus = Focus::Servers;
        was_selected.then_some(Command::Mark)
    }

    fn on_command(&mut self, ctx: &mut Context, command: Command) -> bool {
        let was_discarding = std::mem::take(&mut self.is_discarding);
        match (command, self.focus) {
            // Leaving a new pool that has a name takes two presses in a row.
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
                self.cycle_focus(&ctx.status, Direction::Forward);
            }
            (Command::Previous, _) => self.cycle_focus(&ctx.status, Direction::Backward),
            (Command::Open, _) => self.review(ctx),

            // The add-ons hide the table, so the arms below must not act on it.
            (_, Focus::Addons) => {
                if !self.addons.on_command(command) {
                    return false;
                }
            }
            (Command::Add | Command::Mark, focus) if focus.is_choice() => {
                self.change_choice(Direction::Forward);
            }
            (Command::Remove, focus) if focus.is_choice() => {
                self.change_choice(Direction::Backward);
            }

            (Command::Add, _) => {
                self.remember_sign('+');
                self.add_one_worker(ctx);
            }
            (Command::Remove, _) => {
                self.remember_sign('-');
                self.remove_one_worker(ctx);
            }
            (Command::BestFit, _) => self.best_fit(&ctx.status),
            (Command::Sort, _) => {
                self.sort = SORT_COLUMNS.next(self.sort, &self.table);
                self.list_servers(ctx);
                self.table.on_command(Command::Top);
            }
            (Command::Mark, Focus::Servers) => self.pick(ctx, Role::Worker),
            (Command::ControlPlane, Focus::Servers) if self.pool.is_none() => {
                self.pick(ctx, Role::ControlPlane);
            }

            // Moving up from the first row leaves the table, and moving down from a field enters
            // it.
            (Command::Up, Focus::Servers) if self.table.selected() == self.table.keys().first() => {
                self.focus = Focus::Cores;
            }
            (_, Focus::Servers) => return self.table.on_command(command),
            (_, Focus::Effect) | (Command::PageUp | Command::PageDown, _) => {
                return self.effect_scroll.on_command(command);
            }
            (Command::Down | Command::Mark | Command::Top, _) => {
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
            self.select_planned(ctx, &result);
        }

        // Each status update repeats the plan, so look for an offer only if the error has changed.
        let has_same_error = self
            .result
            .as_ref()
            .is_some_and(|previous| previous.as_ref().err() == result.as_ref().err());
        if !has_same_error {
            self.offer = match self.request(&ctx.status) {
                Ok(Some(request)) if result.is_err() => {
                    pooldeck_client::suggest_move(&ctx.status.snapshot, &request, ctx.now)
                }
                _ => None,
            };
        }

        ctx.urgent |= self.result.is_none();
        self.result = Some(result);
    }

    fn view(&mut self, ctx: &Context, area: Rect, buf: &mut Buffer) {
        self.render(ctx, area, buf);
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

    /// Returns the pool that is being resized, if it still exists.
    fn record<'a>(&self, status: &'a FleetStatus) -> Option<&'a Pool> {
        status.snapshot.fleet.pools.get(self.pool.as_ref()?)
    }

    /// Returns whether a size is typed, in which case the planner selects the workers.
    fn has_target(&self) -> bool {
        [&self.cores, &self.memory, &self.gpus]
            .iter()
            .any(|input| size_text(input).is_some())
    }

    fn has_invalid_size(&self) -> bool {
        self.errors.iter().any(|invalid| invalid.field.is_size())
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

    /// Applies a key or pasted text to the focused field. Returns whether it was consumed.
    fn edit_field(&mut self, ctx: &Context, event: &Event) -> bool {
        if let Some(input) = self.size_input() {
            return !is_size_command(ctx, input, event) && input.edit(event);
        }

        if self.focus == Focus::ControlPlanes
            && let Some(count) = typed_digit(event)
            && CONTROL_PLANES.contains(&count)
        {
            self.control_plane_count = count;
            return true;
        }

        if self.focus.is_choice() {
            match event.as_key_event().map(|key| key.code) {
                Some(KeyCode::Left) => self.change_choice(Direction::Backward),
                Some(KeyCode::Right) => self.change_choice(Direction::Forward),
                _ => return false,
            }
            return true;
        }

        match self.focus {
            Focus::Name => self.name.edit(event),
            Focus::Endpoint => self.endpoint.edit(event),
            Focus::Addons => self.addons.on_text(event),
            Focus::Selector => self.selector.edit(event),
            _ => false,
        }
    }

    /// Saves the sizes and the focus, in case `sign` turns out to start a number.
    fn remember_sign(&mut self, sign: char) {
        self.pending_sign = Some(PendingSign {
            sign,
            focus: self.focus,
            cores: self.cores.value().to_owned(),
            memory: self.memory.value().to_owned(),
            gpus: self.gpus.value().to_owned(),
        });
    }

    /// Restores the sizes from before a `+` or `-`, and puts that sign in a size field instead.
    fn start_relative_size(&mut self, pending: PendingSign) {
        self.cores = TextInput::new(pending.cores);
        self.memory = TextInput::new(pending.memory);
        self.gpus = TextInput::new(pending.gpus);
        self.changes.clear();

        self.focus = match pending.focus {
            Focus::Memory | Focus::Gpus => pending.focus,
            _ => Focus::Cores,
        };
        if let Some(input) = self.size_input() {
            *input = TextInput::new(pending.sign);
        }
    }

    /// Selects the next or previous value of the focused field, wrapping around.
    fn change_choice(&mut self, direction: Direction) {
        match self.focus {
            Focus::ControlPlanes => {
                self.control_plane_count =
                    cycle(&CONTROL_PLANES, self.control_plane_count, direction);
            }
            Focus::Cni => {
                self.cni = cycle(
                    <Cni as clap::ValueEnum>::value_variants(),
                    self.cni,
                    direction,
                );
                self.addons.set_cni(self.cni);
            }
            _ => self.schedule_on_control_planes = !self.schedule_on_control_planes,
        }
    }

    /// Returns the labels of the fields by the CLI flags that the planner's hints name.
    ///
    /// `keep_until` follows the key for `--keep-until`, which works only in the review.
    fn field_names(&self, ctx: &Context, keep_until: &str) -> FieldNames {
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

        let mut names = Vec::new();
        if self.pool.is_none() {
            names.extend(flags.map(|(flag, field)| (flag, field.label())));
            names.extend(phrases);
        }

        let best_fit = format!("best fit ({})", ctx.key(Command::BestFit));
        let keep = format!("{} {keep_until}", ctx.key(Command::Fix));
        names.extend([
            ("--accept-less", best_fit.as_str()),
            ("--keep-until", keep.as_str()),
            ("pooldeck server list", "the list of servers"),
        ]);
        FieldNames::new(names)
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
            .filter(|member| member.role == Role::ControlPlane)
    }

    /// Returns the worker capacity before and after the change.
    fn capacity(&self, status: &FleetStatus) -> CapacityChange {
        let pool = self.record(status);
        let before = pool.map(Pool::capacity).unwrap_or_default();
        let removed = self
            .removed()
            .filter_map(|name| Some(pool?.members.get(name)?.capacity));

        let mut total = before + status.capacity(self.added());
        if self.schedule_on_control_planes {
            let shared = self
                .planned_control_planes()
                .map(|member| Role::ControlPlane.usable(status.capacity([&member.server])));
            total = total + shared.sum();
        }

        CapacityChange {
            before,
            after: total.saturating_sub(removed.sum()),
        }
    }

    /// Validates the input and requests its plan. Discards a result that was for other input.
    fn plan(&mut self, ctx: &mut Context) {
        self.errors.clear();
        let request = match self.request(&ctx.status) {
            Ok(request) => request,
            Err(errors) => {
                self.errors = errors;
                None
            }
        };

        // The selection is still that of the last valid size.
        if self.has_invalid_size() {
            self.changes.clear();
        }

        let is_idle = request.is_none();
        let has_changed = self.planning.request(ctx, request);
        if has_changed || is_idle {
            self.result = None;
            self.effect_scroll = ScrollView::default();
            self.offer = None;
        }
    }

    /// Opens the review, or moves the focus to the first invalid field.
    fn review(&mut self, ctx: &mut Context) {
        self.submitted = true;

        // A request that lacks spares has no plan to review, so offer to move workers instead.
        if let Some(offer) = &self.offer {
            return ctx.push(Review::new(offer.clone()));
        }

        match self.request(&ctx.status) {
            Ok(Some(request)) => {
                ctx.push(Review::new(request).naming(self.field_names(ctx, "(keep until)")));
            }
            Ok(None) => {
                self.focus = Focus::Cores;
                ctx.warn("Type a size or pick workers first.");
            }
            Err(errors) => {
                self.focus = errors.first().map_or(self.focus, |invalid| invalid.field);
                self.addons.select_error();
            }
        }
    }

    fn cycle_focus(&mut self, status: &FleetStatus, direction: Direction) {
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
        if !status.has_gpus() {
            order.retain(|field| *field != Focus::Gpus);
        }
        if self.effect_scroll.can_scroll() {
            order.push(Focus::Effect);
        }

        self.focus = cycle(&order, self.focus, direction);
    }
}

/// Returns whether a key acts on the form, although the size field `input` has the focus.
///
/// Any other character is entered, even an invalid one. Dropping it would turn `1.5` into 15.
fn is_size_command(ctx: &Context, input: &TextInput, event: &Event) -> bool {
    let key = event.as_key_event();
    match key.and_then(|key| ctx.settings.keys.command(key.into())) {
        Some(
            Command::Add
            | Command::Remove
            | Command::BestFit
            | Command::Filter
            | Command::Sort
            | Command::Help
            | Command::Close,
        ) => true,
        Some(Command::Down | Command::Mark) => input.value().is_empty(),
        _ => false,
    }
}

/// Returns the neighbour of `current` in `all`, wrapping around.
fn cycle<T: Copy + PartialEq>(all: &[T], current: T, direction: Direction) -> T {
    let index = all.iter().position(|item| *item == current).unwrap_or(0);
    all[direction.step(index, all.len())]
}

fn typed_digit(event: &Event) -> Option<u8> {
    typed_char(event)?.to_digit(10)?.try_into().ok()
}

fn spare_subnet(status: &FleetStatus) -> Option<String> {
    servers::subnet(status, status.spares().map(|row| &row.name))
}

fn workers_of(status: &FleetStatus, name: &PoolName) -> BTreeSet<ServerName> {
    let pool = status.snapshot.fleet.pools.get(name);
    pool.into_iter()
        .flat_map(|pool| pool.with_role(Role::Worker))
        .map(|(name, _)| name.clone())
        .collect()
}
