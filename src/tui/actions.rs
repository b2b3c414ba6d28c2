//! What can be done with a pool, servers, a run or an alert.
//!
//! Every action opens a screen, and only that screen's confirmation changes anything.

use std::{collections::BTreeSet, num::NonZeroUsize};

use jiff::Timestamp;

use super::{
    access, addons, automation, backups,
    context::Context,
    drill,
    keymap::Command,
    screens::{
        Screen,
        addons::AddonsPage,
        dialog::{Dialog, Outcome},
        enable::{self, EnableReview},
        picker::Picker,
        pool_usage::PoolUsagePage,
        review::Review,
        run::RunPage,
    },
};
use crate::{
    model::{
        ConnectErrorKind, Diagnostic, FleetSettingsUpdate, Note, Pool, PoolName, Role, RunId,
        ServerName, ServerState,
        addon::AddonName,
        note::{EXPIRY_EXAMPLES, parse_expiry},
        power::PowerAction,
        release::{self, Release},
    },
    ops::{
        Adopt, Clean, Destroy, Maintain, Move, Prewarm, Reboot, Reconfigure, RenewCerts,
        RepairPool, ResizeControlPlanes, Return, SetEndpoint, SetSources, Upgrade,
    },
    plan::endpoint::EndpointRequest,
    run::{AnswerRequest, BlockedDrain, Reply, Run},
    status::{
        Alert, AlertTarget, FleetStatus, Readiness, ServerRow,
        onboarding::onboarding_row,
        power::{PowerPreview, describe_bmc},
    },
    store::{
        command::CommandKind,
        metadata::{AlertId, MetadataUpdate},
    },
};

/// An entry of the action menu.
pub struct Action {
    pub label: String,
    /// Opens the screen without the menu.
    pub shortcut: Option<Command>,
    pub screen: Box<dyn Screen>,
}

impl Action {
    pub fn new(label: impl Into<String>, screen: impl Screen + 'static) -> Self {
        Self {
            label: label.into(),
            shortcut: None,
            screen: Box::new(screen),
        }
    }

    pub(super) fn dialog(dialog: Dialog) -> Self {
        Self::new(dialog.title.clone(), dialog)
    }

    pub(super) fn command(label: String, explanation: &str, command: CommandKind) -> Self {
        Self::dialog(Dialog::command(label, explanation, command))
    }

    fn key(self, shortcut: Command) -> Self {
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

    /// Returns the actions that are possible now, most common first.
    pub fn actions(&self, ctx: &Context) -> Vec<Action> {
        let status = &ctx.status;
        let mut actions = automation::proposals(ctx, self);
        match self {
            Self::Fleet => (),
            Self::Addon(pool, name) => return addons::actions(ctx, pool, name),
            Self::Pool(name, server) => {
                actions.extend(for_pool(ctx, name));
                actions.extend(
                    server
                        .iter()
                        .flat_map(|it| for_servers(ctx, &[it.clone()].into(), Some(name))),
                );
            }
            Self::Servers(servers) => {
                actions.extend(for_servers(ctx, servers, self.pool(status).as_ref()));
            }
            Self::Run(id, server) => actions.extend(
                status
                    .run(*id)
                    .into_iter()
                    .flat_map(|run| for_run(ctx, run, server.as_ref())),
            ),
            Self::Alert(id) => {
                if let Some(alert) = status.alert(id) {
                    actions.push(acknowledgement(alert));
                    actions.extend(Self::from(alert).actions(ctx));
                }
            }
        }
        let general = self
            .pool(status)
            .map(|name| resize(status, &name))
            .into_iter();
        for action in general
            .chain([Action::new("New pool", Picker::create(Vec::new())).key(Command::NewPool)])
        {
            if actions.iter().all(|it| it.shortcut != action.shortcut) {
                actions.push(action);
            }
        }
        if matches!(self, Self::Fleet | Self::Pool(_, None)) {
            actions.push(fleet_settings(status));
            actions.extend(super::tokens::actions(status));
        }
        actions.extend(super::vms::actions(ctx, self));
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
}

fn for_pool(ctx: &Context, name: &PoolName) -> Vec<Action> {
    let status = &ctx.status;
    let Some(pool) = status.snapshot.fleet.pools.get(name) else {
        return Vec::new();
    };
    let mut actions = Vec::new();
    actions.extend(
        status
            .open_run_of(name)
            .map(|run| Action::new(format!("Follow run {}", run.id()), RunPage::new(run.id()))),
    );
    actions.push(resize(status, name));
    actions.push(Action::new(
        format!("Add-ons of {name}"),
        AddonsPage::new(name.clone()),
    ));
    actions.extend(backups::actions(pool));
    actions.extend(reboots(name, &[]));
    actions.push(Action::new(
        format!("Renew certificates of {name}"),
        Review::new(RenewCerts { pool: name.clone() }),
    ));
    let repair = RepairPool {
        pool: name.clone(),
        keep_members: false,
    };
    actions.push(Action::new(format!("Repair {name}"), Review::new(repair)));
    actions.extend(automation::settings(pool));
    actions.extend([control_planes(pool), endpoint(pool)]);
    actions.push(Action::new(
        format!("Set sources of {name}"),
        Review::new(SetSources { pool: name.clone() }),
    ));
    actions.extend([reconfigure(name), upgrade(name, &pool.version)]);
    let usage = PoolUsagePage::new(name.clone());
    actions.push(Action::new(format!("Show usage of {name}"), usage).key(Command::Usage));
    actions.push(super::logs::action(name));
    actions.push(drill::action(name));
    actions.extend(access::actions(name));

    let protect = |on: bool| CommandKind::Protect {
        pool: name.clone(),
        on,
        typed: (!on).then(|| name.to_string()),
    };
    actions.push(if pool.protected {
        let text =
            "Small removals that lose no data will no longer require typing the pool's name.";
        Action::dialog(
            Dialog::command(format!("Unprotect {name}"), text, protect(false))
                .typed_confirmation(name.to_string()),
        )
    } else {
        Action::command(
            format!("Protect {name}"),
            "Removing any server will require typing the pool's name.",
            protect(true),
        )
    });
    let destroy = |without_drain| {
        Review::new(Destroy {
            pool: name.clone(),
            without_drain,
        })
    };
    actions.push(Action::new(format!("Destroy {name}"), destroy(false)));
    actions.push(Action::new(
        format!("Destroy {name} without drain"),
        destroy(true),
    ));
    actions
}

fn control_planes(pool: &Pool) -> Action {
    let name = pool.name.clone();
    let text = format!(
        "Now: {}. Three survive one failure, and five survive two. You review the plan first.",
        pool.with_role(Role::ControlPlane).count()
    );
    let dialog = Dialog::new(
        format!("Change control planes of {name}"),
        &text,
        move |_, values| {
            let count = values[0].parse().map_err(|_| {
                Diagnostic::invalid_input("invalid number of control planes", "type 1, 3 or 5")
            })?;
            Ok(Outcome::Review(Box::new(
                ResizeControlPlanes::new(name.clone(), count).into(),
            )))
        },
    );
    Action::dialog(dialog.field("Control planes", "1, 3 or 5"))
}

fn endpoint(pool: &Pool) -> Action {
    let name = pool.name.clone();
    let text = format!(
        "Now: {} ({}). Type an unused address for a virtual IP, or HOST:PORT of your load balancer. You review the plan first.",
        pool.api(),
        pool.endpoint.label()
    );
    let dialog = Dialog::new(
        format!("Set API endpoint of {name}"),
        &text,
        move |_, values| {
            let to = EndpointRequest::from_field(values[0])?;
            Ok(Outcome::Review(Box::new(
                SetEndpoint {
                    pool: name.clone(),
                    to,
                }
                .into(),
            )))
        },
    );
    Action::dialog(dialog.field("Endpoint", "unchanged"))
}

fn fleet_settings(status: &FleetStatus) -> Action {
    let now = status.snapshot.fleet.settings;
    let text = format!(
        "Now: {} warm, {} in reserve for healing, {} repairs per hour, ready timeout {}.",
        now.warm_spares, now.reserve_spares, now.max_repairs_per_hour, now.ready_timeout
    );
    let dialog = Dialog::new("Fleet settings".to_owned(), &text, |_, values| {
        let invalid = || Diagnostic::invalid_input("expected a whole number", "type 0 or more");
        let number = |text: &str| {
            (!text.is_empty())
                .then(|| text.parse().map_err(|_| invalid()))
                .transpose()
        };
        let update = FleetSettingsUpdate {
            warm_spares: number(values[0])?,
            reserve_spares: number(values[1])?,
            max_repairs_per_hour: number(values[2])?,
            ready_timeout: (!values[3].is_empty())
                .then(|| values[3].parse())
                .transpose()?,
        };
        if update == FleetSettingsUpdate::default() {
            return Err(invalid());
        }
        Ok(CommandKind::SetFleet(update).into())
    });
    Action::dialog(
        dialog
            .field("Warm spares", "unchanged")
            .field("Reserve spares", "unchanged")
            .field("Repairs per hour", "unchanged")
            .field("Ready timeout", "unchanged"),
    )
}

/// Reboots `servers`, or the whole pool if there are none, without and with OS updates.
fn reboots(pool: &PoolName, servers: &[ServerName]) -> [Action; 2] {
    let subject = if servers.is_empty() {
        pool.to_string()
    } else {
        names(servers)
    };
    [("Reboot", false), ("Update OS and reboot", true)].map(|(verb, update_os)| {
        let label = format!("{verb} {subject}");
        let reboot = Reboot {
            pool: pool.clone(),
            max_unavailable: NonZeroUsize::MIN,
            update_os,
            servers: servers.to_vec(),
        };
        if servers.len() == 1 {
            return Action::new(label, Review::new(reboot));
        }
        let text = "Drains, reboots and uncordons the servers in turn. You review the plan first.";
        let dialog = Dialog::new(label, text, move |_, values| {
            let max_unavailable = batch_size(values[0])?;
            Ok(Outcome::Review(Box::new(
                Reboot {
                    max_unavailable,
                    ..reboot.clone()
                }
                .into(),
            )))
        });
        Action::dialog(dialog.field("Workers at a time", "1"))
    })
}

fn batch_size(text: &str) -> Result<NonZeroUsize, Diagnostic> {
    let invalid = |_| Diagnostic::invalid_input("invalid number of workers", "type 1 or more");
    match text {
        "" => Ok(NonZeroUsize::MIN),
        text => text.parse().map_err(invalid),
    }
}

fn reconfigure(name: &PoolName) -> Action {
    let pool = name.clone();
    let text = "Applies the inventory's kubeadm, kubelet, kube-proxy and containerd settings. You review the differences first.";
    let dialog = Dialog::new(format!("Reconfigure {name}"), text, move |_, values| {
        let request = Reconfigure {
            pool: pool.clone(),
            max_unavailable: batch_size(values[0])?,
        };
        Ok(Outcome::Review(Box::new(request.into())))
    });
    Action::dialog(dialog.field("Workers at a time", "1"))
}

fn upgrade(name: &PoolName, current: &str) -> Action {
    let pool = name.clone();
    let text = format!("The pool runs Kubernetes {current}. You review the plan first.");
    let dialog = Dialog::new(format!("Upgrade {name}"), &text, move |_, values| {
        release::parse_version(values[0])?;
        let surge = match values[2] {
            "" | "n" | "no" => false,
            "y" | "yes" => true,
            _ => {
                return Err(Diagnostic::invalid_input(
                    "invalid answer",
                    "type yes or no",
                ));
            }
        };
        let request = Upgrade {
            max_unavailable: batch_size(values[1])?,
            surge,
            ..Upgrade::new(pool.clone(), values[0])
        };
        Ok(Outcome::Review(Box::new(request.into())))
    });
    let next = release::parse_version(current).ok();
    let next = next.as_ref().and_then(Release::after);
    Action::dialog(
        dialog
            .field("Version", "a newer patch release or the next minor version")
            .value(next.map(|it| it.version.to_string()).unwrap_or_default())
            .field("Workers at a time", "1")
            .field("Borrow spares", "no"),
    )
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
    let mut actions = onboarding(ctx, &rows);
    if let Some(pool) = pool {
        if rows.iter().all(|row| row.role == Some(Role::Worker)) {
            actions.push(Action::new(
                format!("Remove {subject} from {pool}"),
                Picker::resize(status, pool, list.clone()),
            ));
        }
        actions.extend(reboots(pool, &list));
        if let [row] = rows[..]
            && row.role == Some(Role::Worker)
        {
            actions.extend(status.pools.iter().filter(|to| to.name != *pool).map(|to| {
                let request = Move {
                    server: row.name.clone(),
                    from: pool.clone(),
                    to: to.name.clone(),
                };
                Action::new(
                    format!("Move {subject} to {}", to.name),
                    Review::new(request),
                )
            }));
        }
    }
    if rows.iter().all(|row| row.is_spare()) {
        actions.push(
            Action::new(
                format!("New pool with {subject}"),
                Picker::create(list.clone()),
            )
            .key(Command::NewPool),
        );
        let add = |pool: &PoolName| {
            Action::new(
                format!("Add {subject} to {pool}"),
                Picker::resize(status, pool, list.clone()),
            )
        };
        actions.extend(status.pools.iter().map(|row| add(&row.name)));
        let pools = status.pools.iter().map(|row| Some(row.name.clone()));
        actions.extend(pools.chain([None]).map(|pool| {
            let label = format!(
                "Prewarm {subject} for {}",
                pool.as_ref().map_or("a new pool", PoolName::as_str)
            );
            Action::new(
                label,
                Review::new(Prewarm {
                    servers: list.clone(),
                    pool,
                }),
            )
        }));
    }
    if let [row] = rows[..] {
        actions.extend(adopt(status, row));
        actions.extend(maintenance(row));
        actions.extend(automation::for_server(ctx, row));
        actions.extend(repairs(status, row));
        let all = [
            PowerAction::Status,
            PowerAction::On,
            PowerAction::Cycle,
            PowerAction::Off,
        ];
        actions.extend(all.into_iter().filter_map(|it| power(ctx, &row.name, it)));
    }
    actions.push(Action::command(
        format!("Probe {subject} now"),
        "Connects over SSH and reads the current state.",
        CommandKind::Check(list),
    ));
    actions
}

/// Offers to adopt the cluster of an unclaimed control plane.
fn adopt(status: &FleetStatus, row: &ServerRow) -> Option<Action> {
    let facts = status
        .snapshot
        .observed
        .servers
        .get(&row.name)?
        .facts
        .as_ref()?;
    let is_foreign = matches!(row.state, ServerState::Foreign(_));
    (is_foreign && facts.claim.is_none() && facts.has_admin_kubeconfig()).then(|| {
        let from = row.name.clone();
        let label = format!("Adopt the cluster of {from}");
        let text =
            "Turns the cluster into a pool without restarting anything. You review the plan first.";
        let dialog = Dialog::new(label, text, move |_, values| {
            let (pool, from) = (values[0].parse()?, from.clone());
            Ok(Outcome::Review(Box::new(Adopt { pool, from }.into())))
        });
        Action::dialog(dialog.field("Pool name", "such as legacy"))
    })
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

/// Returns a dialog that asks for an end time and a reason.
fn until_and_reason(
    label: String,
    text: &str,
    complete: impl Fn(Timestamp, String) -> Outcome + 'static,
) -> Action {
    let dialog = Dialog::new(label, text, move |ctx, values| {
        let until = parse_expiry(values[0], ctx.now, &ctx.settings.zone)?;
        Ok(complete(
            until,
            Note::new("", ctx.now, until, values[1])?.reason,
        ))
    });
    Action::dialog(
        dialog
            .field("Until", EXPIRY_EXAMPLES)
            .field("Reason", "shown to other operators"),
    )
}

/// Workers need a plan to enter and leave maintenance; servers outside pools do not.
fn maintenance(row: &ServerRow) -> Vec<Action> {
    let name = &row.name;
    let window = |label: String, drain_from: Option<PoolName>| {
        let server = name.clone();
        let text = match drain_from {
            Some(_) => "The node is drained and stays in its pool. You review the plan first.",
            None => "Until then, the server raises no alerts and is not added to pools.",
        };
        until_and_reason(label, text, move |until, reason| {
            match (drain_from.clone(), server.clone()) {
                (Some(pool), server) => Outcome::Review(Box::new(
                    Maintain {
                        pool,
                        server,
                        until,
                        reason,
                    }
                    .into(),
                )),
                (None, server) => CommandKind::UpdateMetadata(MetadataUpdate::Maintain {
                    server,
                    until,
                    reason,
                })
                .into(),
            }
        })
    };
    if row.active_run().is_some() || !(row.is_free() || row.role == Some(Role::Worker)) {
        return Vec::new();
    }
    if row.maintenance.is_none() {
        return vec![window(
            format!("Start maintenance of {name}"),
            row.pool.clone(),
        )];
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
            label,
            "The server can be added to pools again.",
            CommandKind::UpdateMetadata(MetadataUpdate::EndMaintenance(name.clone())),
        ),
    };
    vec![end, window(format!("Extend maintenance of {name}"), None)]
}

fn repairs(status: &FleetStatus, row: &ServerRow) -> Vec<Action> {
    let name = &row.name;
    let mut actions = Vec::new();
    if matches!(row.state, ServerState::NeedsCleanup(_)) {
        actions.push(Action::new(
            format!("Clean {name}"),
            Review::new(Clean {
                server: name.clone(),
            }),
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
            format!("Reconnect to {name}"),
            &format!("Accept its host key first, with `pooldeck server trust {name}`."),
            CommandKind::Trust(name.clone()),
        )),
        Some(ConnectErrorKind::MachineIdMismatch) => actions.push(Action::command(
            format!("Forget the old machine ID of {name}"),
            "Do this only if the server was reinstalled or replaced.",
            CommandKind::Forget(name.clone()),
        )),
        _ => (),
    }
    actions
}

fn power(ctx: &Context, name: &ServerName, action: PowerAction) -> Option<Action> {
    let preview = PowerPreview::new(&ctx.status, name, action, ctx.now).ok()?;
    let typed = preview.risk.is_some().then_some(preview.confirm);
    let command = CommandKind::Power {
        server: name.clone(),
        action,
        typed: typed.clone(),
    };
    let name = name.clone();
    let dialog = Dialog::command(preview.title, "", command).describe(move |ctx| {
        let warnings = PowerPreview::new(&ctx.status, &name, action, ctx.now)
            .map_or_else(|error| vec![error.summary()], |it| it.warnings);
        let bmc = describe_bmc(&ctx.status.snapshot, &name, ctx.now).unwrap_or_default();
        let mut lines = vec![format!("BMC: {bmc}")];
        lines.extend(warnings.iter().map(|it| format!("Warning: {it}")));
        lines.join("\n")
    });
    Some(Action::dialog(match typed {
        Some(name) => dialog.typed_confirmation(name),
        None => dialog,
    }))
}

fn acknowledgement(alert: &Alert) -> Action {
    let (id, severity) = (alert.id.clone(), alert.severity());
    if alert.acknowledged.is_some() {
        return Action::command(
            format!("Unacknowledge {id}"),
            "The alert is shown again.",
            CommandKind::UpdateMetadata(MetadataUpdate::Unacknowledge(id)),
        );
    }
    until_and_reason(
        format!("Acknowledge {id}"),
        "Silences the alert, unless it becomes more severe.",
        move |until, reason| {
            CommandKind::UpdateMetadata(MetadataUpdate::Acknowledge {
                alert: id.clone(),
                severity,
                until,
                reason,
            })
            .into()
        },
    )
}

/// Returns the actions on an open run, starting with those for `server` or the first blocked one.
pub fn for_run(ctx: &Context, run: &Run, server: Option<&ServerName>) -> Vec<Action> {
    let (id, mut actions) = (run.id(), Vec::new());
    if !run.is_open() {
        return actions;
    }
    let server = server.or_else(|| {
        run.blocked_drains()
            .map(|it| it.server)
            .chain(run.waiting.keys())
            .next()
    });
    if let Some(drain) = server.and_then(|it| run.blocked_drain(it)) {
        actions.extend(for_blocked_drain(ctx, run, &drain));
    }

    if run.paused.is_some() || run.waiting.keys().any(|it| run.blocked_drain(it).is_none()) {
        let verb = if run.has_timed_out() {
            "Keep waiting in"
        } else if run.paused.is_some() && run.failure.is_none() {
            "Resume"
        } else {
            "Retry"
        };
        let dialog = Dialog::command(format!("{verb} run {id}"), "", CommandKind::Resume(id))
            .describe(move |ctx| {
                ctx.status
                    .run(id)
                    .map(|run| describe_resume(ctx, run))
                    .unwrap_or_default()
            });
        actions.push(Action::dialog(dialog).key(Command::Retry));
    }
    if let Some(server) = server.filter(|it| run.can_skip(it)) {
        let text = "Its changes are rolled back, and the run continues without it.";
        actions.push(
            Action::command(
                format!("Skip {server}"),
                text,
                answer(id, server, Reply::Skip, None),
            )
            .key(Command::Skip),
        );
    }
    if run.paused.is_none() {
        let text = "Steps in progress finish, and no new ones start.";
        actions.push(
            Action::command(format!("Pause run {id}"), text, CommandKind::Pause(id))
                .key(Command::Pause),
        );
    }
    if run.rollback.is_none() {
        actions.push(cancel(run).key(Command::Cancel));
    }
    actions
}

fn describe_resume(ctx: &Context, run: &Run) -> String {
    let snapshot = &ctx.status.snapshot;
    let preview = run.resume_preview(
        &snapshot.fleet,
        &snapshot.observed,
        &|name| snapshot.is_enabled(name),
        ctx.now,
    );
    let warnings = preview
        .blockers
        .iter()
        .chain(&preview.unknown)
        .map(|it| format!("Warning: {it}"));
    let remaining = preview
        .remaining
        .iter()
        .map(|(server, steps)| format!("{server}: {steps}"));
    warnings
        .chain(["These steps remain:".to_owned()])
        .chain(remaining)
        .collect::<Vec<_>>()
        .join("\n")
}

/// Requires the pool's name if the rollback resets nodes that already run pods.
fn cancel(run: &Run) -> Action {
    let id = run.id();
    let loses_pods = |run: &Run| !run.nodes_lost_on_rollback().is_empty();
    let dialog = Dialog::new(format!("Cancel run {id}"), "", move |ctx, typed| {
        if typed.is_empty() && ctx.status.run(id).is_some_and(loses_pods) {
            return Err(Diagnostic::invalid_input(
                "a node has joined in the meantime",
                "go back and cancel again to accept the loss",
            ));
        }
        Ok(CommandKind::Cancel(id).into())
    })
    .describe(move |ctx| ctx.status.run(id).map(describe_cancel).unwrap_or_default());
    Action::dialog(
        match run.plan().request.pool().filter(|_| loses_pods(run)) {
            Some(pool) => dialog.typed_confirmation(pool.to_string()),
            None => dialog,
        },
    )
}

fn describe_cancel(run: &Run) -> String {
    if run.halts_on_cancel() {
        return "Nothing is undone, so the pool may stay down until it is restored again."
            .to_owned();
    }
    let text = "Each server is rolled back, or completed if it is past its point of no return.";
    match run.nodes_lost_on_rollback()[..] {
        [] => text.to_owned(),
        ref nodes => format!(
            "Pods on {} are deleted with their local data.\n{text}",
            names(nodes.iter().copied())
        ),
    }
}

fn answer(run: RunId, server: &ServerName, reply: Reply, typed: Option<String>) -> CommandKind {
    CommandKind::Decide(AnswerRequest {
        run,
        server: server.clone(),
        reply,
        typed,
    })
}

fn for_blocked_drain(ctx: &Context, run: &Run, drain: &BlockedDrain<'_>) -> Vec<Action> {
    let server = drain.server;
    let reply =
        |label, text, reply| Action::command(label, text, answer(run.id(), server, reply, None));
    let mut actions = vec![
        reply(
            format!("Wait for {server}"),
            "Restarts the drain's timeout.",
            Reply::Wait,
        )
        .key(Command::Wait),
    ];
    if run.can_revert(server) {
        let text = "The node is uncordoned and stays in its pool.";
        actions.push(reply(format!("Skip {server}"), text, Reply::Skip).key(Command::Skip));
        if run.can_suggest_another() {
            actions.push(reply(
                format!("Skip {server} and suggest another server"),
                text,
                Reply::Suggest,
            ));
        }
    }
    let required = run.force_confirmation(server, ctx.status.snapshot.is_protected(run));
    let force = |label, overrides| {
        let preview = drain.force_preview(&overrides).join("\n");
        let command = answer(
            run.id(),
            server,
            Reply::Force(overrides),
            Some(required.clone()),
        );
        Action::dialog(
            Dialog::command(label, &preview, command).typed_confirmation(required.clone()),
        )
    };
    let all = drain.overrides();
    actions.push(force(format!("Force {server}"), all.clone()).key(Command::Force));
    if all.len() > 1 {
        actions.extend(all.iter().filter_map(|key| {
            let label = format!("Force only PDB {}", key.strip_prefix("pdb:")?);
            Some(force(label, [key.clone()].into()))
        }));
    }
    actions
}
