//! What can be done with a pool, servers, a run or an alert.
//!
//! No action changes the fleet by itself. That takes the confirmation of the screen that it opens.

use std::collections::BTreeSet;

use pooldeck_model::{
    ConnectErrorKind, Hint, PoolName, PoolUpdate, Role, RunId, ServerName, ServerState,
    addon::AddonName, host::power::PowerAction, suggest,
};
use pooldeck_planner::ops::{
    Clean, Move, Prewarm, Return, ShutdownSpares, StartSpares, start::StartOptions,
};
use pooldeck_state::{
    commands,
    run::{AnswerRequest, BlockedDrain, Reply, Run},
    status::{Alert, AlertTarget, FleetStatus, Readiness, ServerRow, onboarding::onboarding_row},
    store::{
        command::CommandKind,
        metadata::{AlertId, MetadataUpdate},
    },
};

use crate::{
    Effect, access, addons, automation,
    context::Context,
    forms,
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
    },
};

/// A heading of the action menu. Groups appear in this order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, strum::Display)]
pub enum Group {
    /// Responds to a run, an alert or a proposal.
    Respond,
    Size,
    Software,
    Access,
    Inspect,
    Maintain,
    Power,
    Settings,
    Backups,
    /// Acts on the node that is selected on a pool's page.
    Node,
    Delete,
    Fleet,
    Commands,
    Runs,
}

impl Group {
    /// The length of the longest heading.
    pub const WIDTH: u16 = 8;

    /// Puts each of `actions` in this group.
    fn of(self, actions: impl IntoIterator<Item = Action>) -> impl Iterator<Item = Action> {
        actions.into_iter().map(move |it| it.group(self))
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
        commands::preview(&ctx.status.snapshot, &command, ctx.now).ok()?;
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

    pub fn clipboard_text(&self, ctx: &Context) -> String {
        match self {
            Self::Servers(servers) => servers
                .iter()
                .map(ServerName::as_str)
                .collect::<Vec<_>>()
                .join(" "),
            Self::Pool(_, Some(server)) => server.to_string(),
            Self::Alert(id) => {
                let alert = ctx.status.alert(id);
                alert.map_or_else(
                    || self.name(),
                    |it| format!("{}: {}; {}", it.subject, it.message, ctx.hint(&it.hint)),
                )
            }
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
                pools
                    .next()?
                    .filter(|first| pools.all(|it| it == Some(first)))?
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
        actions.sort_by_key(|it| it.group);
        actions
    }

    fn own_actions(&self, ctx: &Context) -> Vec<Action> {
        let status = &ctx.status;
        let mut actions: Vec<_> = Group::Respond
            .of(automation::proposals(ctx, self))
            .collect();
        match self {
            Self::Fleet => (),
            Self::Addon(pool, name) => {
                return Group::Software
                    .of(addons::actions(ctx, pool, name))
                    .collect();
            }
            Self::Pool(name, server) => {
                actions.extend(for_pool(ctx, name));
                let of_server =
                    |it: &ServerName| for_servers(ctx, &[it.clone()].into(), Some(name));
                actions.extend(Group::Node.of(server.iter().flat_map(of_server)));
            }
            Self::Servers(servers) => {
                actions.extend(for_servers(ctx, servers, self.pool(status).as_ref()));
            }
            Self::Run(id, server) => {
                let of_run = status
                    .run(*id)
                    .map(|run| for_run(ctx, run, server.as_ref()));
                actions.extend(Group::Respond.of(of_run.unwrap_or_default()));
            }
            Self::Alert(id) => {
                if let Some(alert) = status.alert(id) {
                    let action = acknowledgement(ctx, alert).map(|it| it.key(Command::Acknowledge));
                    actions.extend(Group::Respond.of(action));
                    actions.extend(Self::from(alert).own_actions(ctx));
                }
            }
        }
        let new_pool = Action::new("New pool", Picker::create(Vec::new()));
        let new_pool = new_pool.key(Command::NewPool).group(Group::Fleet);
        let general = self.pool(status).map(|name| resize(status, &name));
        for action in general.into_iter().chain([new_pool]) {
            if actions.iter().all(|it| it.shortcut != action.shortcut) {
                actions.push(action);
            }
        }
        if actions
            .iter()
            .all(|it| it.shortcut != Some(Command::WhatIf))
        {
            let failed = match self {
                Self::Servers(servers) => servers.iter().cloned().collect(),
                _ => Vec::new(),
            };
            let page = crate::screens::what_if::WhatIfPage::new(failed);
            actions.push(
                Action::new("What if a zone or server fails", page)
                    .key(Command::WhatIf)
                    .group(Group::Inspect),
            );
        }
        if matches!(self, Self::Fleet | Self::Pool(_, None)) {
            let fields = ["pool", "fit", "survive", "control_planes", "vip"];
            actions.extend(Group::Fleet.of(forms::named(
                ctx,
                "New pool to fit pods".to_owned(),
                "pool create",
                &[],
                &fields,
            )));
            let settings = forms::named(ctx, "Fleet settings".to_owned(), "fleet set", &[], &[]);
            actions.extend(Group::Fleet.of(settings));
            for (label, path) in [
                ("Shut down the fleet", "fleet shutdown"),
                ("Start the fleet", "fleet start"),
            ] {
                actions.extend(Group::Fleet.of(forms::named(
                    ctx,
                    label.to_owned(),
                    path,
                    &[],
                    &[],
                )));
            }
            // Its lower half has the usage of all pools.
            let shortcut = matches!(self, Self::Fleet).then_some(Command::Usage);
            actions.push(Action {
                shortcut,
                ..crate::capacity::action().group(Group::Fleet)
            });
            actions.push(crate::deadlines::action().group(Group::Fleet));
            actions.extend(Group::Fleet.of(crate::tokens::actions(ctx)));
        }
        if matches!(self, Self::Fleet | Self::Pool(_, None) | Self::Run(..)) {
            actions.push(crate::logs::support_bundle().group(Group::Fleet));
        }
        actions.extend(crate::vms::actions(ctx, self));
        actions
    }
}

/// Lists a few servers and counts the rest.
pub fn names<'a>(servers: impl IntoIterator<Item = &'a ServerName>) -> String {
    let mut servers = servers.into_iter();
    let listed: Vec<&str> = servers.by_ref().take(5).map(ServerName::as_str).collect();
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

fn for_pool(ctx: &Context, name: &PoolName) -> Vec<Action> {
    let status = &ctx.status;
    let Some(pool) = status.snapshot.fleet.pools.get(name) else {
        return Vec::new();
    };
    let mut actions = Vec::new();
    actions.extend(status.open_run_of(name).map(|run| {
        Action::new(format!("Follow run {}", run.id()), RunPage::new(run.id()))
            .group(Group::Respond)
    }));
    actions.push(resize(status, name));
    actions.extend(forms::for_pool(pool));
    let addons = Action::new(format!("Add-ons of {name}"), AddonsPage::new(name.clone()));
    actions.extend(Group::Software.of([
        crate::upgrades::action(ctx, pool),
        addons.key(Command::Addons),
    ]));
    actions.extend(Group::Software.of(patch(
        ctx,
        name.as_str(),
        &suggest!("pool reboot", "{name} --update-os --if-needed"),
    )));
    actions.extend(pool.backups.as_ref().and_then(|backups| {
        let from = backups.target.destination.to_string();
        let fixed = [
            ("pool", name.to_string()),
            ("from", from),
            ("verify_only", String::new()),
        ];
        let label = format!("Test the latest backup of {name}");
        forms::named(ctx, label, "pool restore", &fixed, &["identity"])
            .map(|it| it.group(Group::Backups))
    }));
    let (label, fixed) = (
        format!("Change control planes of {name}"),
        [("pool", name.to_string())],
    );
    actions.extend(Group::Size.of(forms::named(
        ctx,
        label,
        "pool resize",
        &fixed,
        &["control_planes"],
    )));
    for (label, shown) in [
        (
            format!("Resize {name} to fit pods"),
            ["fit", "survive", "shrink", "keep_until"],
        ),
        (
            format!("Resize {name} until a time"),
            ["cores", "memory", "gpus", "keep_until"],
        ),
    ] {
        actions.extend(Group::Size.of(forms::named(ctx, label, "pool resize", &fixed, &shown)));
    }
    if status.pools.len() > 1 {
        let label = format!("Lend workers of {name} until a date");
        actions.extend(Group::Size.of(forms::named(ctx, label, "server move", &fixed, &[])));
    }
    let (details, usage) = (
        pool::details_page(name.clone()),
        PoolUsagePage::new(name.clone()),
    );
    actions.extend(Group::Inspect.of([
        Action::new(format!("Show details and settings of {name}"), details).key(Command::Details),
        Action::new(format!("Show usage of {name}"), usage).key(Command::Usage),
        Action::new(
            format!("Show pods of {name}"),
            PodsPage::new(name.clone(), PodScope::All),
        ),
        crate::logs::action(name),
    ]));
    actions.extend(Group::Access.of(access::actions(ctx, name)));
    let (verb, text) = if pool.protected {
        ("Unprotect", "")
    } else {
        (
            "Protect",
            "Removing any server will require typing the pool's name.",
        )
    };
    let update = Box::new(PoolUpdate::protect(name.clone(), !pool.protected));
    actions.push(
        Action::command(
            ctx,
            format!("{verb} {name}"),
            text,
            CommandKind::SetPool(update),
        )
        .group(Group::Settings),
    );
    actions
}

/// `pool` is the pool that all of `servers` belong to.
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
    let (subject, list) = (names(servers), servers.iter().cloned().collect::<Vec<_>>());
    let mut actions: Vec<_> = Group::Respond.of(onboarding(ctx, &rows)).collect();
    actions.extend(Group::Size.of(membership(status, &rows, pool)));
    let mut upkeep = Vec::new();
    if let [row] = rows[..] {
        actions.extend(Group::Respond.of(adopt(ctx, row)));
        upkeep.extend(maintenance(ctx, row));
        upkeep.extend(automation::for_server(ctx, row));
        upkeep.extend(repairs(ctx, row));
        let all = [
            PowerAction::Status,
            PowerAction::On,
            PowerAction::Cycle,
            PowerAction::Off,
        ];
        actions.extend(Group::Power.of(all.into_iter().filter_map(|action| {
            let server = row.name.clone();
            Action::if_allowed(
                ctx,
                format!("Power {action} {server}"),
                CommandKind::Power { server, action },
            )
        })));
        actions.extend(Group::Inspect.of(pool.map(|pool| {
            let pods = PodsPage::new(pool.clone(), PodScope::Node(row.name.to_string()));
            Action::new(format!("Show pods on {subject}"), pods)
        })));
    }
    if let Some(pool) = pool {
        let names: Vec<_> = list.iter().map(ServerName::as_str).collect();
        let fixed = [("pool", pool.to_string()), ("servers", names.join(" "))];
        if status.pools.len() > 1 && rows.iter().all(|row| row.role == Some(Role::Worker)) {
            actions.extend(Group::Size.of(forms::named(
                ctx,
                format!("Lend {subject} until a date"),
                "server move",
                &fixed,
                &[],
            )));
        }
        upkeep.extend(patch(
            ctx,
            &subject,
            &suggest!(
                "pool reboot",
                "{pool} --update-os --server {}",
                names.join(" --server ")
            ),
        ));
        upkeep.extend(forms::named(
            ctx,
            format!("Reboot {subject}"),
            "pool reboot",
            &fixed,
            &[],
        ));
    }
    actions.extend(Group::Power.of(spare_power(&rows)));
    if rows.iter().all(|row| row.is_spare()) {
        let pools = status.pools.iter().map(|row| Some(row.name.clone()));
        upkeep.extend(pools.chain([None]).map(|pool| {
            let label = format!(
                "Prewarm {subject} for {}",
                pool.as_ref().map_or("a new pool", PoolName::as_str)
            );
            let servers = list.clone();
            Action::new(label, Review::new(Prewarm { servers, pool }))
        }));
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
    let action = |label, standby| {
        Action::new(
            label,
            Review::new(ShutdownSpares {
                servers: servers.clone(),
                standby,
                deadline: None,
            }),
        )
    };
    vec![
        action(format!("Shut down {subject}"), false),
        action(format!("Put {subject} into standby"), true),
    ]
}

/// Returns the actions that remove or move workers of `pool`, or add spares to a pool.
fn membership(status: &FleetStatus, rows: &[&ServerRow], pool: Option<&PoolName>) -> Vec<Action> {
    let list: Vec<_> = rows.iter().map(|row| row.name.clone()).collect();
    let (subject, mut actions) = (names(&list), Vec::new());
    let resize =
        |label, pool: &PoolName| Action::new(label, Picker::resize(status, pool, list.clone()));
    if let Some(pool) = pool
        && rows.iter().all(|row| row.role == Some(Role::Worker))
    {
        actions.push(resize(format!("Remove {subject} from {pool}"), pool).key(Command::Remove));
        for to in status
            .pools
            .iter()
            .map(|row| &row.name)
            .filter(|to| *to != pool)
        {
            let servers = list
                .iter()
                .map(|server| (server.clone(), pool.clone()))
                .collect();
            actions.push(Action::new(
                format!("Move {subject} to {to}"),
                Review::new(Move {
                    servers,
                    to: to.clone(),
                    until: None,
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
        let pools = status.pools.iter().map(|row| &row.name);
        actions.extend(pools.map(|pool| resize(format!("Add {subject} to {pool}"), pool)));
    }
    actions
}

/// Offers to adopt the cluster of an unclaimed control plane.
fn adopt(ctx: &Context, row: &ServerRow) -> Option<Action> {
    let facts = ctx
        .status
        .snapshot
        .observed
        .servers
        .get(&row.name)?
        .facts
        .as_ref()?;
    let is_foreign = matches!(row.state, ServerState::Foreign(_));
    if !is_foreign || facts.claim.is_some() || !facts.has_admin_kubeconfig() {
        return None;
    }
    let label = format!("Adopt the cluster of {}", row.name);
    forms::named(
        ctx,
        label,
        "pool adopt",
        &[("from", row.name.to_string())],
        &[],
    )
}

fn onboarding(ctx: &Context, rows: &[&ServerRow]) -> Vec<Action> {
    let disabled = rows.iter().filter(|row| row.state == ServerState::Disabled);
    let checks = disabled.map(|row| onboarding_row(&ctx.status, row, ctx.now));
    let (ready, others): (Vec<_>, Vec<_>) = checks.partition(|it| it.readiness == Readiness::Ready);
    let mut actions = Vec::new();
    if !ready.is_empty() {
        let ready: BTreeSet<ServerName> = ready.into_iter().map(|it| it.name).collect();
        let left_out = others
            .iter()
            .map(|it| format!("{} is left out: {}", it.name, it.readiness.label()))
            .collect();
        actions.push(
            Action::new(
                format!("Enable {}", names(&ready)),
                EnableReview::new(ready, left_out),
            )
            .key(Command::Enable),
        );
    }
    if others.iter().any(|it| it.readiness.needs_setup()) {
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
    let window = |verb| {
        let label = format!("{verb} maintenance of {name}");
        forms::named(
            ctx,
            label,
            "server maintain",
            &[("server", name.to_string())],
            &[],
        )
    };
    if row.active_run().is_some() || !(row.is_free() || row.role.is_some()) {
        return Vec::new();
    }
    if row.maintenance.is_none() {
        return Vec::from_iter(window("Start").map(|it| it.key(Command::Maintenance)));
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
    [end.key(Command::Maintenance)]
        .into_iter()
        .chain(window("Extend"))
        .collect()
}

fn repairs(ctx: &Context, row: &ServerRow) -> Vec<Action> {
    let (status, name) = (&ctx.status, &row.name);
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
    match status
        .snapshot
        .observed
        .servers
        .get(name)
        .and_then(|it| Some(it.error.as_ref()?.kind))
    {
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

fn acknowledgement(ctx: &Context, alert: &Alert) -> Option<Action> {
    let id = &alert.id;
    if alert.acknowledged.is_none() {
        return forms::named(
            ctx,
            format!("Acknowledge {id}"),
            "alert ack",
            &[("alert", id.to_string())],
            &[],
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
    let (id, mut actions) = (run.id(), Vec::new());
    if !run.is_open() {
        return actions;
    }
    let action = |label, command| Action::command(ctx, label, "", command);
    let server = server.or_else(|| {
        run.blocked_drains()
            .map(|it| it.server)
            .chain(run.waiting.keys())
            .chain(run.held_steps().map(|it| &it.step.target))
            .next()
    });
    if let Some(drain) = server.and_then(|it| run.blocked_drain(it)) {
        actions.extend(for_blocked_drain(ctx, run, &drain));
    }
    if let Some(held) = server.and_then(|it| run.held_step(it)) {
        let label = pooldeck_state::status::format::sentence(&held.describe_force());
        let label = label.trim_end_matches('.').to_owned();
        actions.push(answer(ctx, run, &held.step.target, label, held.force()).key(Command::Force));
    }

    if run.paused.is_some() || run.waiting.keys().any(|it| run.blocked_drain(it).is_none()) {
        let verb = if run.has_timed_out() {
            "Keep waiting in"
        } else if run.paused.is_some() && run.failure.is_none() {
            "Resume"
        } else {
            "Retry"
        };
        actions
            .push(action(format!("{verb} run {id}"), CommandKind::Resume(id)).key(Command::Retry));
    }
    if let Some(server) = server.filter(|name| {
        run.can_skip(name) || run.can_skip_member(name) && run.blocked_drain(name).is_none()
    }) {
        actions.push(
            answer(ctx, run, server, format!("Skip {server}"), Reply::Skip).key(Command::Skip),
        );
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
        actions
            .push(action(format!("Cancel run {id}"), CommandKind::Cancel(id)).key(Command::Cancel));
    }
    actions
}

fn answer(ctx: &Context, run: &Run, server: &ServerName, label: String, reply: Reply) -> Action {
    let (run, server) = (run.id(), server.clone());
    Action::command(
        ctx,
        label,
        "",
        CommandKind::Decide(AnswerRequest { run, server, reply }),
    )
}

fn for_blocked_drain(ctx: &Context, run: &Run, drain: &BlockedDrain<'_>) -> Vec<Action> {
    let server = drain.server;
    let reply = |label, reply| answer(ctx, run, server, label, reply);
    let mut actions = vec![reply(format!("Wait for {server}"), Reply::Wait).key(Command::Wait)];
    if run.can_revert(server) {
        actions.push(reply(format!("Skip {server}"), Reply::Skip).key(Command::Skip));
        if run.can_suggest_another() {
            actions.push(reply(
                format!("Skip {server} and suggest another server"),
                Reply::Suggest,
            ));
        }
    }
    let all = drain.overrides();
    actions.push(reply(format!("Force {server}"), Reply::Force(all.clone())).key(Command::Force));
    if all.len() > 1 {
        actions.extend(all.iter().filter_map(|key| {
            let label = format!("Force only PDB {}", key.strip_prefix("pdb:")?);
            Some(reply(label, Reply::Force([key.clone()].into())))
        }));
    }
    actions
}
