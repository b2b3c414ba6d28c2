//! What can be done with a pool, servers, a run or an alert.
//!
//! No action changes the fleet by itself. That takes the confirmation of the screen that it opens.

use std::collections::BTreeSet;

use pooldeck_model::{
    ConnectErrorKind, Hint, Pool, PoolName, PoolUpdate, Role, RunId, ServerName, ServerState,
    addon::AddonName, host::power::PowerAction, suggest,
};
use pooldeck_planner::ops::{
    Clean, Move, Prewarm, Return, ShutdownSpares, StartSpares, start::StartOptions,
};
use pooldeck_state::{
    run::{AnswerRequest, BlockedDrain, Reply, Run},
    store::{
        command::CommandKind,
        metadata::{AlertId, MetadataUpdate},
    },
};
use pooldeck_status::{Alert, AlertTarget, FleetStatus, ServerRow, onboarding::onboarding_row};

use crate::{
    Effect, access, addons, automation,
    context::Context,
    forms::{self, catalog},
    keymap::Command,
    screens::{
        Screen,
        addons::AddonsPage,
        dialog::Dialog,
        enable::{self, EnableReview},
        picker::Picker,
        pods::{PodScope, PodsPage},
        pool,
        pool_usage::PoolUsagePage,
        review::Review,
        run::RunPage,
        what_if::WhatIfPage,
    },
};

/// A heading of the action menu. Groups appear in this order.
///
/// Those from `Size` to `Delete` are the headings of `pool --help`, and parse from them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, strum::Display, strum::EnumString)]
pub enum Group {
    /// Responds to a run, an alert or a proposal.
    Respond,
    /// Acts on the node that is selected on a pool's page.
    Node,
    #[strum(to_string = "Size", serialize = "Create and resize")]
    Size,
    Inspect,
    Access,
    Maintain,
    #[strum(to_string = "Backups", serialize = "Back up and restore")]
    Backups,
    Configure,
    Troubleshoot,
    Power,
    Delete,
    Fleet,
    Commands,
    Runs,
}

impl Group {
    /// Returns the group under which `--help` lists the command at `path`.
    pub fn of_command(path: &str) -> Self {
        let (noun, verb) = path.split_once(' ').unwrap_or(("", path));
        let heading = pooldeck_commands::heading_of(pooldeck_commands::command_groups(noun), verb);
        heading
            .and_then(|heading| heading.parse().ok())
            .unwrap_or(Self::Commands)
    }

    /// Says what the group has in the menu of a pool.
    pub const fn summary(self) -> &'static str {
        match self {
            Self::Node => "actions on the selected server",
            Self::Size => "schedules, control planes, moves",
            Self::Inspect => "usage, pods, logs, what if",
            Self::Access => "issue and revoke kubeconfigs",
            Self::Maintain => "upgrade, patch, reboot, certificates",
            Self::Backups => "take, schedule, restore",
            Self::Configure => "auto-heal, autoscaling, add-ons",
            Self::Troubleshoot => "test, repair, drill, collect logs",
            Self::Power => "shut down, start",
            Self::Delete => "destroy the pool",
            Self::Fleet => "new pool, capacity, all commands",
            Self::Respond | Self::Commands | Self::Runs => "",
        }
    }

    /// Puts each of `actions` in this group.
    fn of(self, actions: impl IntoIterator<Item = Action>) -> impl Iterator<Item = Action> {
        actions.into_iter().map(move |action| action.group(self))
    }
}

/// What choosing an [`Action`] does.
pub enum Activation {
    /// Builds the action only when it is chosen, because a form can list thousands of servers.
    Lazy(Box<dyn FnOnce(&Context) -> Action>),
    Screen(Box<dyn Screen>),
    Effect(Effect),
    /// Explains why the action is not available here.
    Refusal(&'static str),
}

/// An entry of the action menu.
pub struct Action {
    pub label: String,
    /// Opens the screen without the menu.
    pub shortcut: Option<Command>,
    pub group: Option<Group>,
    pub activation: Activation,
}

impl Action {
    pub fn new(label: impl Into<String>, screen: impl Screen + 'static) -> Self {
        Self::with(label, Activation::Screen(Box::new(screen)))
    }

    pub(crate) fn with(label: impl Into<String>, activation: Activation) -> Self {
        Self {
            label: label.into(),
            shortcut: None,
            group: None,
            activation,
        }
    }

    /// Does what choosing the action stands for, such as opening its screen.
    pub fn activate(self, ctx: &mut Context) {
        match self.activation {
            Activation::Lazy(build) => build(ctx).activate(ctx),
            Activation::Screen(screen) => ctx.open(screen),
            Activation::Effect(effect) => _ = ctx.emit(effect),
            Activation::Refusal(reason) => ctx.warn(reason),
        }
    }

    /// In the demo, marks the action as unavailable, so that nobody fills in its form in vain.
    pub(crate) fn needing_real_servers(self, ctx: &Context) -> Self {
        if !ctx.settings.demo {
            return self;
        }

        Self {
            label: format!("{} (not in the demo)", self.label),
            activation: Activation::Refusal(
                "This needs real servers. Those of the demo are simulated.",
            ),
            ..self
        }
    }

    /// Returns an action that opens `dialog` and is labelled with its title.
    pub(crate) fn dialog(dialog: Dialog) -> Self {
        Self::new(dialog.title.clone(), dialog)
    }

    /// Returns an action that previews and submits `command`. `text` is shown above its preview.
    pub(crate) fn command(
        ctx: &Context,
        label: String,
        text: &'static str,
        command: CommandKind,
    ) -> Self {
        Self::dialog(Dialog::command(ctx, label, text, command))
    }

    /// Like [`Self::command`], but returns `None` if the command would be rejected now.
    pub(crate) fn if_allowed(ctx: &Context, label: String, command: CommandKind) -> Option<Self> {
        pooldeck_commands::preview(&ctx.status.snapshot, &command, ctx.now).ok()?;
        Some(Self::command(ctx, label, "", command))
    }

    pub fn group(self, group: Group) -> Self {
        Self {
            group: Some(group),
            ..self
        }
    }

    pub(crate) fn key(self, shortcut: Command) -> Self {
        Self {
            shortcut: Some(shortcut),
            ..self
        }
    }
}

/// The selection that actions apply to. A pool or run may have one of its servers selected too.
pub enum Target {
    Fleet,
    Pool(PoolName, Option<ServerName>),
    Addon(PoolName, AddonName),
    Servers(BTreeSet<ServerName>),
    Run(RunId, Option<ServerName>),
    Alert(AlertId),
}

impl From<&Alert> for Target {
    fn from(alert: &Alert) -> Self {
        match &alert.target {
            AlertTarget::Fleet => Self::Fleet,
            AlertTarget::Pool(name) => Self::Pool(name.clone(), None),
            AlertTarget::Server(name) => Self::server(name),
            AlertTarget::Run(id) => Self::Run(*id, None),
        }
    }
}

impl Target {
    pub fn server(name: &ServerName) -> Self {
        Self::Servers([name.clone()].into())
    }

    pub fn name(&self) -> String {
        match self {
            Self::Fleet => "fleet".to_owned(),
            Self::Pool(name, _) => name.to_string(),
            Self::Addon(_, name) => name.to_string(),
            Self::Servers(servers) => names(servers),
            Self::Run(id, _) => format!("run {id}"),
            Self::Alert(id) => id.to_string(),
        }
    }

    /// Returns the text that the copy key copies. Unlike [`Self::name`], it lists every server.
    pub fn clipboard_text(&self, ctx: &Context) -> String {
        match self {
            Self::Servers(servers) => servers
                .iter()
                .map(ServerName::as_str)
                .collect::<Vec<_>>()
                .join(" "),
            Self::Pool(_, Some(server)) => server.to_string(),
            Self::Alert(id) => match ctx.status.alert(id) {
                Some(alert) => {
                    let hint = ctx.hint(&alert.hint);
                    format!("{}: {}; {hint}", alert.subject, alert.message)
                }
                None => self.name(),
            },
            _ => self.name(),
        }
    }

    /// Returns the existing pool that the whole selection belongs to.
    pub fn pool(&self, status: &FleetStatus) -> Option<PoolName> {
        let name = match self {
            Self::Fleet => return None,
            Self::Pool(name, _) | Self::Addon(name, _) => name,
            Self::Servers(servers) => {
                let mut pools = servers
                    .iter()
                    .map(|name| status.server(name)?.pool.as_ref());
                let first = pools.next().flatten()?;
                if pools.any(|pool| pool != Some(first)) {
                    return None;
                }
                first
            }
            Self::Run(id, _) => status.run(*id)?.plan().request.pool()?,
            Self::Alert(id) => return Self::from(status.alert(id)?).pool(status),
        };

        status.pool(name).map(|row| row.name.clone())
    }

    /// Returns the actions that are possible now, by group.
    pub fn actions(&self, ctx: &Context) -> Vec<Action> {
        let mut actions: Vec<_> = Group::Respond
            .of(crate::remedies::actions(ctx, self))
            .collect();
        actions.extend(self.own_actions(ctx));
        actions.extend(Group::Inspect.of(crate::logs::for_target(ctx, self)));
        actions.push(forms::all_commands(ctx, self).group(Group::Fleet));

        // The common actions are those with a key. The sort is stable, so the others keep the order in
        // which they were added, and so do responses, whose order is their urgency.
        actions.sort_by_key(|action| {
            let is_rare = action.shortcut.is_none() && action.group != Some(Group::Respond);
            (action.group, is_rare)
        });
        actions
    }

    /// Returns the actions other than remedies, logs and "All commands". An alert inherits these
    /// from its subject.
    fn own_actions(&self, ctx: &Context) -> Vec<Action> {
        let status = &ctx.status;
        let mut actions: Vec<_> = Group::Respond
            .of(automation::proposals(ctx, self))
            .collect();

        match self {
            Self::Fleet => (),
            Self::Addon(pool, name) => {
                return Group::Maintain
                    .of(addons::actions(ctx, pool, name))
                    .collect();
            }
            Self::Pool(name, server) => {
                actions.extend(for_pool(ctx, name));
                if let Some(server) = server {
                    let selected = BTreeSet::from([server.clone()]);
                    actions.extend(Group::Node.of(for_servers(ctx, &selected, Some(name))));
                }
            }
            Self::Servers(servers) => {
                actions.extend(for_servers(ctx, servers, self.pool(status).as_ref()));
            }
            Self::Run(id, server) => {
                if let Some(run) = status.run(*id) {
                    actions.extend(Group::Respond.of(for_run(ctx, run, server.as_ref())));
                }
            }
            Self::Alert(id) => {
                if let Some(alert) = status.alert(id) {
                    if let Some(action) = acknowledgement(ctx, alert) {
                        actions.push(action.key(Command::Acknowledge).group(Group::Respond));
                    }
                    actions.extend(Self::from(alert).own_actions(ctx));
                }
            }
        }

        self.add_default_shortcuts(status, &mut actions);

        if matches!(self, Self::Fleet | Self::Pool(_, None)) {
            actions.extend(Group::Fleet.of(self.fleet_actions(ctx)));
        }
        if matches!(self, Self::Fleet | Self::Pool(_, None) | Self::Run(..)) {
            actions.push(crate::logs::support_bundle().group(Group::Fleet));
        }
        actions.extend(crate::vms::actions(ctx, self));
        actions
    }

    /// Adds "Resize", "New pool" and "What if", unless another action already has that key.
    fn add_default_shortcuts(&self, status: &FleetStatus, actions: &mut Vec<Action>) {
        if let Some(pool) = self.pool(status)
            && !has_shortcut(actions, Command::Resize)
        {
            actions.push(resize(status, &pool));
        }

        if !has_shortcut(actions, Command::NewPool) {
            let new_pool = Action::new("New pool", Picker::create(Vec::new()));
            actions.push(new_pool.key(Command::NewPool).group(Group::Fleet));
        }

        if !has_shortcut(actions, Command::WhatIf) {
            let failed = match self {
                Self::Servers(servers) => servers.iter().cloned().collect(),
                _ => Vec::new(),
            };
            let what_if = Action::new("What if a zone or server fails", WhatIfPage::new(failed));
            actions.push(what_if.key(Command::WhatIf).group(Group::Inspect));
        }
    }

    /// Returns the actions on the fleet as a whole.
    fn fleet_actions(&self, ctx: &Context) -> Vec<Action> {
        let mut actions = Vec::new();

        actions.extend(forms::action(ctx, &catalog::CREATE_TO_FIT, &[]));

        // With no pool selected, the usage key opens this page, which has the usage of all pools.
        let mut capacity = crate::capacity::action();
        if matches!(self, Self::Fleet) {
            capacity = capacity.key(Command::Usage);
        }
        actions.push(capacity);

        actions.push(crate::deadlines::action());
        actions.push(crate::add_servers::action(ctx));
        actions.extend(crate::tokens::actions(ctx));

        for (label, path) in [
            ("Fleet settings", "fleet set"),
            ("Shut down the fleet", "fleet shutdown"),
            ("Start the fleet", "fleet start"),
        ] {
            actions.extend(forms::named(ctx, label.to_owned(), path, &[]));
        }
        actions
    }
}

fn has_shortcut(actions: &[Action], shortcut: Command) -> bool {
    actions
        .iter()
        .any(|action| action.shortcut == Some(shortcut))
}

/// Lists a few servers and counts the rest.
pub fn names<'a>(servers: impl IntoIterator<Item = &'a ServerName>) -> String {
    const MAX_LISTED: usize = 5;

    let mut servers = servers.into_iter();
    let listed: Vec<&str> = servers
        .by_ref()
        .take(MAX_LISTED)
        .map(ServerName::as_str)
        .collect();
    match servers.count() {
        0 => listed.join(", "),
        more => format!("{} and {more} more", listed.join(", ")),
    }
}

fn resize(status: &FleetStatus, name: &PoolName) -> Action {
    Action::new(
        format!("Resize {name}"),
        Picker::resize(status, name, Vec::new()),
    )
    .key(Command::Resize)
    .group(Group::Size)
}

/// Returns the action that reviews `reboot`, which installs the OS updates of `subject`.
fn patch(ctx: &Context, subject: &str, reboot: &Hint) -> Option<Action> {
    let action = crate::remedies::action(ctx, reboot.remedies().first()?)?;
    Some(Action {
        label: format!("Patch {subject} (OS updates)"),
        ..action
    })
}

/// Returns the actions on a pool, or none if it does not exist.
fn for_pool(ctx: &Context, name: &PoolName) -> Vec<Action> {
    let status = &ctx.status;
    let Some(pool) = status.snapshot.fleet.pools.get(name) else {
        return Vec::new();
    };
    let mut actions = Vec::new();

    if let Some(run) = status.open_run_of(name) {
        let follow = Action::new(format!("Follow run {}", run.id()), RunPage::new(run.id()));
        actions.push(follow.group(Group::Respond));
    }
    actions.push(resize(status, name));
    actions.extend(forms::for_pool(pool));

    let addons = Action::new(format!("Add-ons of {name}"), AddonsPage::new(name.clone()));
    actions.push(addons.key(Command::Addons).group(Group::Configure));
    actions.push(crate::upgrades::action(ctx, pool).group(Group::Maintain));
    let reboot = suggest!("pool reboot", "{name} --update-os --if-needed");
    actions.extend(Group::Maintain.of(patch(ctx, name.as_str(), &reboot)));

    actions.extend(Group::Backups.of(test_backup(ctx, pool)));
    actions.extend(Group::Size.of(move_workers(ctx, name)));
    actions.extend(Group::Inspect.of(inspect_pool(name)));
    actions.push(crate::logs::action(name).group(Group::Troubleshoot));
    actions.extend(Group::Access.of(access::actions(ctx, name)));
    actions.push(toggle_protection(ctx, pool).group(Group::Configure));
    actions
}

/// Returns the form that verifies the latest backup, if the pool has a backup schedule.
fn test_backup(ctx: &Context, pool: &Pool) -> Option<Action> {
    let backups = pool.settings.backups.as_ref()?;
    let fixed = [
        ("pool", pool.name.to_string()),
        ("from", backups.target.destination.to_string()),
        ("verify_only", String::new()),
    ];
    forms::action(ctx, &catalog::TEST_BACKUP, &fixed)
}

/// Returns the form that moves workers, if there is another pool.
fn move_workers(ctx: &Context, name: &PoolName) -> Option<Action> {
    if ctx.status.pools.len() < 2 {
        return None;
    }

    let label = format!("Move workers of {name} to another pool");
    forms::named(ctx, label, "server move", &[("pool", name.to_string())])
}

/// Returns the actions that show a pool's details, usage and pods.
fn inspect_pool(name: &PoolName) -> [Action; 3] {
    let details = pool::details_page(name.clone());
    let usage = PoolUsagePage::new(name.clone());

    [
        Action::new(format!("Show details and settings of {name}"), details).key(Command::Details),
        Action::new(format!("Show usage of {name}"), usage).key(Command::Usage),
        Action::new(
            format!("Show pods of {name}"),
            PodsPage::new(name.clone(), PodScope::All),
        ),
    ]
}

fn toggle_protection(ctx: &Context, pool: &Pool) -> Action {
    let name = &pool.name;
    let (verb, text) = if pool.settings.protected {
        ("Unprotect", "")
    } else {
        (
            "Protect",
            "Removing any server will require typing the pool's name.",
        )
    };

    let update = Box::new(PoolUpdate::protect(name.clone(), !pool.settings.protected));
    let command = CommandKind::SetPool(update);
    Action::command(ctx, format!("{verb} {name}"), text, command)
}

/// Returns the actions on the selected servers. `pool` is the pool that all of them belong to.
fn for_servers(
    ctx: &Context,
    servers: &BTreeSet<ServerName>,
    pool: Option<&PoolName>,
) -> Vec<Action> {
    let status = &ctx.status;
    let rows: Vec<&ServerRow> = servers
        .iter()
        .filter_map(|name| status.server(name))
        .collect();
    if rows.is_empty() {
        return Vec::new();
    }

    let subject = names(servers);
    let list: Vec<_> = servers.iter().cloned().collect();
    let mut actions: Vec<_> = Group::Respond.of(onboarding(ctx, &rows)).collect();
    actions.extend(Group::Size.of(membership(status, &rows, pool)));
    let mut upkeep = Vec::new();

    // These actions take exactly one server.
    if let [row] = rows[..] {
        actions.extend(Group::Respond.of(adopt(ctx, row)));
        upkeep.extend(maintenance(ctx, row));
        upkeep.extend(automation::for_server(ctx, row));
        upkeep.extend(repairs(ctx, row));
        actions.extend(Group::Power.of(bmc_power(ctx, &row.name)));

        if let Some(pool) = pool {
            let pods = PodsPage::new(pool.clone(), PodScope::Node(row.name.to_string()));
            actions
                .push(Action::new(format!("Show pods on {subject}"), pods).group(Group::Inspect));
        }
    }

    // These take any number of members of one pool.
    if let Some(pool) = pool {
        let names: Vec<_> = list.iter().map(ServerName::as_str).collect();
        let reboot = suggest!(
            "pool reboot",
            "{pool} --update-os --server {}",
            names.join(" --server ")
        );
        upkeep.extend(patch(ctx, &subject, &reboot));

        let label = format!("Reboot {subject}");
        let fixed = [("pool", pool.to_string()), ("servers", names.join(" "))];
        upkeep.extend(forms::named(ctx, label, "pool reboot", &fixed));
    }

    actions.extend(Group::Power.of(spare_power(&rows)));
    if rows.iter().all(|row| row.is_spare()) {
        for pool in &status.pools {
            upkeep.push(prewarm(&list, Some(pool.name.clone())));
        }
        upkeep.push(prewarm(&list, None));
    }
    actions.extend(Group::Maintain.of(upkeep));

    actions.push(
        Action::command(
            ctx,
            format!("Probe {subject} now"),
            "Reads the current state over SSH. On spares, also verifies the repositories and images.",
            CommandKind::CheckSources(list),
        )
        .group(Group::Inspect),
    );
    actions
}

/// Returns the action that prewarms spares for `pool`, or for a new pool if that is `None`.
fn prewarm(servers: &[ServerName], pool: Option<PoolName>) -> Action {
    let destination = pool.as_ref().map_or("a new pool", PoolName::as_str);
    let label = format!("Prewarm {} for {destination}", names(servers));
    let servers = servers.to_vec();
    Action::new(label, Review::new(Prewarm { servers, pool }))
}

/// Returns the BMC power actions that are allowed on `server` now.
fn bmc_power(ctx: &Context, server: &ServerName) -> Vec<Action> {
    [
        PowerAction::Status,
        PowerAction::On,
        PowerAction::Cycle,
        PowerAction::Off,
    ]
    .into_iter()
    .filter_map(|action| {
        let label = format!("Power {action} {server}");
        let server = server.clone();
        Action::if_allowed(ctx, label, CommandKind::Power { server, action })
    })
    .collect()
}

/// Returns the actions that power servers outside pools off and on.
fn spare_power(rows: &[&ServerRow]) -> Vec<Action> {
    let servers: Vec<_> = rows.iter().map(|row| row.name.clone()).collect();
    let subject = names(&servers);

    if rows
        .iter()
        .all(|row| matches!(row.state, ServerState::Standby | ServerState::ShutDown))
    {
        let request = StartSpares {
            servers,
            options: StartOptions::default(),
        };
        return vec![Action::new(
            format!("Start {subject}"),
            Review::new(request),
        )];
    }

    if rows.iter().any(|row| row.state != ServerState::Spare) {
        return Vec::new();
    }

    let shutdown = ShutdownSpares {
        servers,
        standby: false,
        deadline: None,
    };
    let standby = ShutdownSpares {
        standby: true,
        ..shutdown.clone()
    };
    vec![
        Action::new(format!("Shut down {subject}"), Review::new(shutdown)),
        Action::new(format!("Put {subject} into standby"), Review::new(standby)),
    ]
}

/// Returns the actions that remove or move workers of `pool`, or add spares to a pool.
fn membership(status: &FleetStatus, rows: &[&ServerRow], pool: Option<&PoolName>) -> Vec<Action> {
    let list: Vec<_> = rows.iter().map(|row| row.name.clone()).collect();
    let subject = names(&list);
    let mut actions = Vec::new();

    if let Some(pool) = pool
        && rows.iter().all(|row| row.role == Some(Role::Worker))
    {
        let picker = Picker::resize(status, pool, list.clone());
        actions.push(
            Action::new(format!("Remove {subject} from {pool}"), picker).key(Command::Remove),
        );

        let pools = status.pools.iter().map(|row| &row.name);
        for to in pools.filter(|to| *to != pool) {
            let servers = list
                .iter()
                .map(|server| (server.clone(), pool.clone()))
                .collect();
            actions.push(Action::new(
                format!("Move {subject} to {to}"),
                Review::new(Move {
                    servers,
                    to: to.clone(),
                }),
            ));
        }
    }

    if rows.iter().all(|row| row.is_spare()) {
        let create = Action::new(
            format!("New pool with {subject}"),
            Picker::create(list.clone()),
        );
        actions.push(create.key(Command::NewPool));

        for pool in status.pools.iter().map(|row| &row.name) {
            let picker = Picker::resize(status, pool, list.clone());
            actions.push(Action::new(format!("Add {subject} to {pool}"), picker));
        }
    }
    actions
}

/// Offers to adopt the cluster of an unclaimed control plane.
fn adopt(ctx: &Context, row: &ServerRow) -> Option<Action> {
    let observed = ctx.status.snapshot.observed.servers.get(&row.name)?;
    let facts = observed.facts.as_ref()?;
    let is_foreign = matches!(row.state, ServerState::Foreign(_));
    if !is_foreign || facts.claim.is_some() || !facts.has_admin_kubeconfig() {
        return None;
    }

    let label = format!("Adopt the cluster of {}", row.name);
    forms::named(ctx, label, "pool adopt", &[("from", row.name.to_string())])
}

/// Returns the actions that enable the disabled servers among `rows`, or show what prevents that.
fn onboarding(ctx: &Context, rows: &[&ServerRow]) -> Vec<Action> {
    let disabled = rows.iter().filter(|row| row.state == ServerState::Disabled);
    let checks = disabled.map(|row| onboarding_row(&ctx.status, row, ctx.now));
    let (ready, others): (Vec<_>, Vec<_>) =
        checks.partition(|check| check.readiness.allows_enabling());

    let mut actions = Vec::new();
    if !ready.is_empty() {
        let ready: BTreeSet<ServerName> = ready.into_iter().map(|check| check.name).collect();
        let left_out = others
            .iter()
            .map(|check| format!("{} is left out: {}", check.name, check.readiness.label()))
            .collect();
        actions.push(
            Action::new(
                format!("Enable {}", names(&ready)),
                EnableReview::new(ready, left_out),
            )
            .key(Command::Enable),
        );
    }

    if others.iter().any(|check| check.readiness.needs_setup()) {
        // If no server can be enabled, the key shows why.
        let shortcut = actions.is_empty().then_some(Command::Enable);
        actions.push(Action {
            shortcut,
            ..Action::new("Show access problems", enable::setup_tasks())
        });
    }
    actions
}

/// Returns the actions that start, extend and end maintenance. Members need a plan to enter
/// and leave maintenance; servers outside pools do not.
fn maintenance(ctx: &Context, row: &ServerRow) -> Vec<Action> {
    let name = &row.name;
    if row.active_run().is_some() || !(row.is_free() || row.role.is_some()) {
        return Vec::new();
    }

    if row.maintenance.is_none() {
        let start = maintenance_form(ctx, "Start", name);
        return Vec::from_iter(start.map(|action| action.key(Command::Maintenance)));
    }

    let label = format!("End maintenance of {name}");
    let end = match row.pool.clone() {
        Some(pool) => Action::new(
            label,
            Review::new(Return {
                pool,
                server: name.clone(),
            }),
        ),
        None => Action::command(
            ctx,
            label,
            "The server can be added to pools again.",
            CommandKind::UpdateMetadata(MetadataUpdate::EndMaintenance(name.clone())),
        ),
    };

    let mut actions = vec![end.key(Command::Maintenance)];
    actions.extend(maintenance_form(ctx, "Extend", name));
    actions
}

/// Returns the form of `server maintain`, which both starts and extends maintenance.
fn maintenance_form(ctx: &Context, verb: &str, name: &ServerName) -> Option<Action> {
    let label = format!("{verb} maintenance of {name}");
    let fixed = [("server", name.to_string())];
    forms::named(ctx, label, "server maintain", &fixed)
}

/// Returns the actions that release or clean a server, or resolve an error about its identity.
fn repairs(ctx: &Context, row: &ServerRow) -> Vec<Action> {
    let name = &row.name;
    let mut actions = Vec::new();

    actions.extend(Action::if_allowed(
        ctx,
        format!("Release {name}"),
        CommandKind::Release(name.clone()),
    ));
    if matches!(row.state, ServerState::NeedsCleanup(_)) {
        actions.push(Action::new(
            format!("Clean {name}"),
            Review::new(Clean::new(name.clone())),
        ));
    }

    let observed = ctx.status.snapshot.observed.servers.get(name);
    let connect_error = observed.and_then(|server| server.error.as_ref());
    match connect_error.map(|error| error.kind) {
        Some(ConnectErrorKind::HostKeyUnknown) => actions.push(Action::command(
            ctx,
            format!("Reconnect to {name}"),
            "Accept its host key first, with `pooldeck server trust`.",
            CommandKind::Trust(name.clone()),
        )),
        Some(ConnectErrorKind::MachineIdMismatch) => actions.push(Action::command(
            ctx,
            format!("Forget the old machine ID of {name}"),
            "",
            CommandKind::Forget(name.clone()),
        )),
        _ => (),
    }
    actions
}

/// Returns the action that acknowledges the alert, or undoes that if it is already acknowledged.
fn acknowledgement(ctx: &Context, alert: &Alert) -> Option<Action> {
    let id = &alert.id;
    if alert.acknowledged.is_none() {
        return forms::named(
            ctx,
            format!("Acknowledge {id}"),
            "alert ack",
            &[("alert", id.to_string())],
        );
    }

    let command = CommandKind::UpdateMetadata(MetadataUpdate::Unacknowledge(id.clone()));
    Some(Action::command(
        ctx,
        format!("Unacknowledge {id}"),
        "The alert is shown again.",
        command,
    ))
}

/// Returns the actions on an open run, starting with those for `server` or the first blocked one.
pub fn for_run(ctx: &Context, run: &Run, server: Option<&ServerName>) -> Vec<Action> {
    if !run.is_open() {
        return Vec::new();
    }

    let id = run.id();
    let action = |label, command| Action::command(ctx, label, "", command);
    let server = server.or_else(|| first_blocked_server(run));
    let mut actions = Vec::new();

    if let Some(server) = server {
        if let Some(drain) = run.blocked_drain(server) {
            actions.extend(for_blocked_drain(ctx, run, &drain));
        }
        if let Some(held) = run.held_step(server) {
            let sentence = pooldeck_status::format::sentence(&held.describe_force());
            let label = sentence.trim_end_matches('.').to_owned();
            let force = answer(ctx, run, &held.step.target, label, held.force());
            actions.push(force.key(Command::Force));
        }
    }

    // A blocked drain has its own replies, so it is no reason to offer a retry.
    let has_other_wait = run
        .waiting
        .keys()
        .any(|server| run.blocked_drain(server).is_none());
    if run.paused.is_some() || has_other_wait {
        let label = format!("{} run {id}", resume_verb(run));
        actions.push(action(label, CommandKind::Resume(id)).key(Command::Retry));
    }

    if let Some(server) = server
        && (run.can_skip(server)
            || (run.can_skip_member(server) && run.blocked_drain(server).is_none()))
    {
        let skip = answer(ctx, run, server, format!("Skip {server}"), Reply::Skip);
        actions.push(skip.key(Command::Skip));
    }

    if run.paused.is_none() {
        actions.push(action(format!("Pause run {id}"), CommandKind::Pause(id)).key(Command::Pause));
    }

    let current = run.current_servers();
    if run.rollback.is_none() && run.pause_requested.is_none() && !current.is_empty() {
        let label = format!(
            "Finish {}, then pause",
            pooldeck_planner::plan::format::list(current, 2)
        );
        actions.push(action(label, CommandKind::PauseAfterServer(id)));
    }

    if run.rollback.is_none() {
        let cancel = action(format!("Cancel run {id}"), CommandKind::Cancel(id));
        actions.push(cancel.key(Command::Cancel));
    }
    actions
}

/// Returns the first server with a blocked drain, or else one that is waiting or has a held step.
fn first_blocked_server(run: &Run) -> Option<&ServerName> {
    run.blocked_drains()
        .map(|drain| drain.server)
        .chain(run.waiting.keys())
        .chain(run.held_steps().map(|held| &held.step.target))
        .next()
}

/// Returns the words for what resuming `run` means in its current state.
fn resume_verb(run: &Run) -> &'static str {
    if run.has_timed_out() {
        "Keep waiting in"
    } else if run.paused.is_some() && run.failure.is_none() {
        "Resume"
    } else {
        "Retry"
    }
}

/// Returns the action that sends the operator's `reply` about one server of a run.
fn answer(ctx: &Context, run: &Run, server: &ServerName, label: String, reply: Reply) -> Action {
    let request = AnswerRequest {
        run: run.id(),
        server: server.clone(),
        reply,
    };
    Action::command(ctx, label, "", CommandKind::Decide(request))
}

/// Returns the replies to a blocked drain: wait, skip the server, or force the drain.
fn for_blocked_drain(ctx: &Context, run: &Run, drain: &BlockedDrain<'_>) -> Vec<Action> {
    let server = drain.server;
    let reply = |label, reply| answer(ctx, run, server, label, reply);
    let wait_label = if run.has_stopped_drain(server) {
        format!("Drain {server} again")
    } else {
        format!("Wait for {server}")
    };
    let mut actions = vec![reply(wait_label, Reply::Wait).key(Command::Wait)];

    if run.can_revert(server) {
        actions.push(reply(format!("Skip {server}"), Reply::Skip).key(Command::Skip));
        if run.can_suggest_another() {
            actions.push(reply(
                format!("Skip {server} and suggest another server"),
                Reply::Suggest,
            ));
        }
    }

    let blockers = drain.overrides();
    let force_all = Reply::Force(blockers.clone());
    actions.push(reply(format!("Force {server}"), force_all).key(Command::Force));

    // With a single blocker, forcing only that one would repeat the action above.
    if blockers.len() > 1 {
        for key in &blockers {
            if let Some(pdb) = key.strip_prefix("pdb:") {
                let label = format!("Force only PDB {pdb}");
                actions.push(reply(label, Reply::Force([key.clone()].into())));
            }
        }
    }
    actions
}
