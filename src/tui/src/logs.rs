//! The actions that follow a server's logs, open a shell on it, and collect a pool's logs or a support bundle.

use std::path::Path;

use pooldeck_model::{
    PoolName,
    cluster::logs::{LogManifest, LogRequest, LogSource, MissingLog},
    health::PoolHealth,
    pool::automation::parse_duration,
};
use pooldeck_state::store::command::CommandKind;
use pooldeck_status::{ServerRow, format};

use crate::{
    Effect,
    actions::{Action, Activation, Target},
    context::Context,
    keymap::Command,
    screens::{
        dialog::{Dialog, Outcome},
        log::LogPage,
    },
    widgets::{choice::Choice, field::Field},
};

/// Returns the first failed component of a pool member, in dependency order: containerd, kubelet, etcd, API
/// server, controller manager, scheduler.
pub fn failed_component(ctx: &Context, row: &ServerRow) -> Option<LogSource> {
    use LogSource::{
        Containerd, Etcd, KubeApiserver, KubeControllerManager, KubeScheduler, Kubelet,
    };

    let fleet = &ctx.status.snapshot.fleet;
    let observed = &ctx.status.snapshot.observed;
    let evidence =
        PoolHealth::new(fleet, observed, fleet.pool_of(&row.name)?, ctx.now).evidence(&row.name)?;

    let components = [
        Containerd,
        Kubelet,
        Etcd,
        KubeApiserver,
        KubeControllerManager,
        KubeScheduler,
    ];
    components
        .into_iter()
        .find(|source| evidence.failure(&source.to_string()).is_some())
}

/// Returns the server whose logs explain the state of `target`. For a pool, that is a member with a fault, or
/// else a control plane.
pub fn subject<'a>(ctx: &'a Context, target: &Target) -> Option<&'a ServerRow> {
    let status = &ctx.status;
    match target {
        Target::Servers(names) if names.len() == 1 => status.server(names.first()?),
        Target::Pool(_, Some(name)) | Target::Run(_, Some(name)) => status.server(name),
        Target::Pool(name, None) => {
            let pool = status.snapshot.fleet.pools.get(name)?;
            let members = pool.members.keys().filter_map(|name| status.server(name));

            // `false` sorts before `true`, and control planes before workers.
            members.min_by_key(|row| {
                (
                    failed_component(ctx, row).is_none(),
                    row.fault.is_none(),
                    row.role,
                )
            })
        }
        Target::Alert(id) => subject(ctx, &status.alert(id)?.into()),
        _ => None,
    }
}

/// Returns the actions that follow the logs of the target's server, and open a shell on it.
pub fn for_target(ctx: &Context, target: &Target) -> Vec<Action> {
    if ctx.settings.read_only {
        return Vec::new();
    }
    let Some(row) = subject(ctx, target) else {
        return Vec::new();
    };
    let name = &row.name;

    let mut logs = Action::new(
        format!("Follow logs of {name}"),
        LogPage::of_server(ctx, row),
    );
    // On a run's page, the key opens the run's own log.
    if !matches!(target, Target::Run(..)) {
        logs = logs.key(Command::Log);
    }
    let mut actions = vec![logs];

    // A pool alone does not say on which server a shell would open.
    if !ctx.settings.remote && !matches!(target, Target::Pool(_, None)) {
        let shell = Action::with(
            format!("Open a shell on {name}"),
            Activation::Effect(Effect::Shell(name.clone())),
        );
        actions.push(shell.key(Command::Shell).needing_real_servers(ctx));
    }
    actions
}

/// Returns the action that collects the pool's logs into an archive.
pub fn action(pool: &PoolName) -> Action {
    const DEFAULT_SINCE: &str = "1h";

    let name = pool.clone();
    let text = "Writes the kubelet, containerd and control-plane logs and the events to an archive in the current directory. Changes nothing on the servers.";
    let dialog = Dialog::new(format!("Collect logs of {pool}"), text, move |_, values| {
        let since = match values[0] {
            "" => DEFAULT_SINCE,
            text => text,
        };
        let request = LogRequest::new(name.clone(), parse_duration(since)?);
        request.validate()?;
        Ok(CommandKind::CollectLogs(request).into())
    });

    Action::dialog(dialog.field(Field::text("Since", DEFAULT_SINCE).checked(parse_duration)))
}

/// Returns the action that writes a support bundle. It masks names and addresses by default.
pub fn support_bundle() -> Action {
    const MASK: &str = "mask";

    let text = "Writes versions, settings, alerts, runs and logs to an archive in the current directory, for a bug report. Secrets are always masked.";
    let dialog = Dialog::new("Make a support bundle".to_owned(), text, |_, values| {
        let masks_names = values[0] == MASK;
        Ok(Outcome::Apply(Effect::SupportBundle { masks_names }))
    });

    let names = Field::choice("Names, addresses", "", Choice::one([MASK, "keep"]));
    Action::dialog(dialog.field(names.with_value(MASK)))
}

/// Returns the notice for a saved archive.
pub fn describe(file: &Path, manifest: &LogManifest) -> String {
    let written = format!("Wrote {}: {}", file.display(), manifest.summary());
    let missing: Vec<_> = manifest.missing.iter().map(MissingLog::subject).collect();
    if missing.is_empty() {
        return format!("{written}.");
    }

    let missing = format::listed(&missing, missing.len(), 60);
    format!("{written} ({missing}). See manifest.json in the archive.")
}
