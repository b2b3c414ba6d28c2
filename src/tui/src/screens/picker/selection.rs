//! Lists the servers that can be picked, and changes which of them are selected.

use std::{collections::BTreeSet, sync::LazyLock};

use pooldeck_model::{Capacity, Role, ServerName};
use pooldeck_planner::{
    ops::Plan,
    plan::{
        PlanContext, Site,
        pods::risk::RemovalCosts,
        procedures::control_planes::CONTROL_PLANES,
        sizing::workers::{addition_order, removal_order},
    },
};
use pooldeck_status::{FleetStatus, ServerRow};

use super::{Focus, GIB, Picker, request::selector_for};
use crate::{
    actions::names, context::Context, keymap::Command, planning::PlanResult, screens::servers,
    widgets::input::TextInput,
};

impl Picker {
    /// Fills the table with the workers and free servers that match the filter.
    pub(super) fn list_servers(&mut self, ctx: &Context) {
        let listed = ctx
            .status
            .servers
            .iter()
            .filter(|row| row.is_free() || self.workers.contains(&row.name));
        let (mut rows, hidden): (Vec<_>, Vec<_>) = listed
            .partition(|row| !self.filter.is_active() || servers::matches(ctx, &self.filter, row));
        self.filter_selector = (!hidden.is_empty())
            .then(|| selector_for(&ctx.status, self.filter.input.value(), &rows, &hidden));

        // In any order, pinned servers come first and those that cannot be picked last.
        self.sort.sort(&mut rows);
        rows.sort_by_cached_key(|row| {
            let is_unavailable = row.pool.is_none() && !row.is_spare();
            (!self.pinned.contains(&row.name), is_unavailable)
        });
        self.table
            .set_rows(rows.into_iter().map(|row| row.name.clone()));
    }

    /// Returns whether the filter lets a server through.
    pub(super) fn is_listed(&self, name: &ServerName) -> bool {
        self.filter_selector.is_none() || self.table.keys().contains(name)
    }

    /// Deselects the servers that are no longer spares, and tells the operator.
    pub(super) fn deselect_unavailable(&mut self, ctx: &mut Context) {
        let is_gone = |name: &ServerName| {
            !self.workers.contains(name)
                && !ctx.status.server(name).is_some_and(ServerRow::is_spare)
        };
        let mut gone: Vec<_> = self.changes.extract_if(.., |name| is_gone(name)).collect();
        gone.extend(self.control_planes.extract_if(.., is_gone));

        if !gone.is_empty() {
            ctx.warn(&format!("No longer available: {}", names(&gone)));
        }
    }

    /// Selects the workers that the planner chose for the typed size, or none if it failed.
    pub(super) fn select_planned(&mut self, ctx: &Context, result: &PlanResult) {
        let members = result
            .iter()
            .flat_map(|plan| plan.summary.incoming.iter().chain(&plan.summary.outgoing));
        self.changes = members
            .filter(|member| member.role == Role::Worker)
            .map(|member| member.server.clone())
            .collect();

        // The rows are not reordered while the operator moves through them. Typing a filter also
        // focuses the table, but leaves the cursor on the first row.
        if self.focus != Focus::Servers || self.table.selected() == self.table.keys().first() {
            let members = result.iter().flat_map(|plan| &plan.summary.incoming);
            let chosen = members.map(|member| &member.server).chain(&self.changes);
            self.pinned = chosen.cloned().collect();
            self.list_servers(ctx);
            self.table.on_command(Command::Top);
        }
    }

    /// Toggles the server under the cursor.
    pub(super) fn pick(&mut self, ctx: &mut Context, role: Role) {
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
            // Raise the number of control planes to the smallest valid one that includes this
            // server.
            let Some(count) = CONTROL_PLANES
                .into_iter()
                .find(|count| usize::from(*count) > self.control_planes.len())
            else {
                return ctx.warn("A pool has at most 5 control planes.");
            };

            self.control_plane_count = self.control_plane_count.max(count);
            self.changes.retain(|other| *other != name);
            self.control_planes.insert(name);
        }
    }

    /// Toggles a worker, and clears the typed size so that the request names its servers.
    fn toggle_worker(&mut self, name: ServerName) {
        self.cores = TextInput::default();
        self.memory = TextInput::default();
        self.gpus = TextInput::default();
        self.accept_less = false;

        self.focus = Focus::Servers;
        self.table.select(&name);

        match self.changes.iter().position(|other| *other == name) {
            Some(index) => drop(self.changes.remove(index)),
            None => self.changes.push(name),
        }
    }

    /// Undoes the latest removal, or else adds the best spare.
    pub(super) fn add_one_worker(&mut self, ctx: &mut Context) {
        let name = self
            .removed()
            .next_back()
            .or_else(|| self.best_addition(ctx));

        match name.cloned() {
            Some(name) => self.toggle_worker(name),
            None if self.filter_selector.is_some() => {
                ctx.warn("No other server matches the filter.");
            }
            None if self.pool.is_some() => {
                ctx.warn("No spare is left. Type a size to see what other pools can spare.");
            }
            None => ctx.warn("There are no more spare servers."),
        }
    }

    /// Undoes the latest addition, or else removes the worker that is safest to remove.
    pub(super) fn remove_one_worker(&mut self, ctx: &mut Context) {
        let name = self.added().next_back().or_else(|| self.best_removal(ctx));

        match name.cloned() {
            Some(name) => self.toggle_worker(name),
            None if self.filter_selector.is_some() => {
                ctx.warn("No other server matches the filter.");
            }
            None => ctx.warn("A pool needs at least one worker."),
        }
    }

    /// Returns the spare to add, among the listed ones without GPUs.
    ///
    /// Prefers a spare without leftover data, and then the planner's choice.
    fn best_addition<'a>(&self, ctx: &'a Context) -> Option<&'a ServerName> {
        let status = &ctx.status;
        let mut taken: BTreeSet<_> = self.changes.iter().chain(&self.control_planes).collect();
        taken.extend(self.planned_control_planes().map(|member| &member.server));
        taken.extend(
            self.planned()
                .into_iter()
                .flat_map(|plan| &plan.summary.excluded)
                .map(|exclusion| &exclusion.server),
        );

        let worker = |row: &'a ServerRow| Some((&row.name, row.capacity?));
        let spares: Vec<_> = status
            .spares()
            .filter(|row| {
                !taken.contains(&row.name) && row.gpus().is_none() && self.is_listed(&row.name)
            })
            .filter_map(worker)
            .collect();
        let names = self.workers.iter().chain(self.added());
        let workers: Vec<_> = names
            .filter_map(|name| worker(status.server(name)?))
            .collect();

        let context = plan_context(ctx);
        let pool = self
            .pool
            .as_ref()
            .and_then(|name| context.fleet.pools.get(name));
        addition_order(&context, pool, &workers, &spares)
            .into_iter()
            .min_by_key(|name| !context.fleet.leftovers(name).is_empty())
    }

    /// Returns the worker to remove, unless it is the last.
    ///
    /// Prefers a worker without storage replicas, and then the planner's choice.
    fn best_removal<'a>(&self, ctx: &'a Context) -> Option<&'a ServerName> {
        let removed: BTreeSet<_> = self.removed().collect();
        if self.workers.len() <= removed.len() + 1 {
            return None;
        }

        let context = plan_context(ctx);
        let pool = context.fleet.pools.get(self.pool.as_ref()?)?;
        let mut staying: Vec<_> = pool.with_role(Role::Worker).map(|(name, _)| name).collect();
        staying.retain(|name| !removed.contains(name) && self.is_listed(name));
        staying.reverse();

        let costs = RemovalCosts::of(&context, pool);
        removal_order(&context, pool, &costs, Capacity::default(), &staying)
            .into_iter()
            .min_by_key(|name| context.holds_replicas(name))
    }

    /// Takes the safer size or removal, lets the planner choose servers for the picked size, or
    /// toggles a slightly smaller match.
    pub(super) fn best_fit(&mut self, status: &FleetStatus) {
        let certain_size = self
            .planned()
            .and_then(|plan| plan.summary.pods.certain_size.as_ref());
        if let Some(decrease) = certain_size.map(|size| size.decrease) {
            let field = |amount: u64| match amount {
                0 => TextInput::default(),
                _ => TextInput::new(format!("-{amount}")),
            };
            self.cores = field(decrease.cores.into());
            self.memory = field(decrease.memory.0 / GIB);
            self.gpus = field(decrease.gpus.into());
            self.accept_less = false;
        } else if self.has_target() {
            self.accept_less = !self.accept_less;
        } else if let Some(safer) = self
            .planned()
            .and_then(|plan| plan.summary.pods.safer_removal.clone())
        {
            self.changes.clear();
            self.toggle_worker(safer);
        } else if !self.changes.is_empty() {
            let after = match self.planned().and_then(Plan::pool_after) {
                Some(pool) => pool.installed_capacity(),
                None => self.capacity(status).after,
            };
            self.cores = TextInput::new(after.cores.to_string());
            self.memory = TextInput::new((after.memory.0 / GIB).to_string());
            if after.gpus > 0 {
                self.gpus = TextInput::new(after.gpus.to_string());
            }
        }
    }
}

/// Returns the planner's view of the fleet. The order of servers does not depend on the captain's site.
fn plan_context(ctx: &Context) -> PlanContext<'_> {
    static SITE: LazyLock<Site> = LazyLock::new(Site::default);

    PlanContext {
        fleet: &ctx.status.snapshot.fleet,
        observed: &ctx.status.snapshot.observed,
        now: ctx.now,
        site: &SITE,
        simulates_drains: false,
    }
}
