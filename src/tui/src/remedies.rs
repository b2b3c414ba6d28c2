//! Opens the commands that hints suggest, with their arguments filled in.

use pooldeck_model::{
    Hint, PoolName, RunId, ServerName, SuggestedCommand,
    hint::{ShellArguments, Words},
    suggest,
};
use pooldeck_state::run::Outcome;
use pooldeck_status::{Alert, AlertKind, AlertTarget, format, runbook};

use crate::{
    actions::{Action, Target},
    context::Context,
    forms,
    keymap::Command,
    screens::picker::Picker,
};

/// How many remedies the action menu lists.
const MAX_LISTED: usize = 4;
/// The length at which a command is cut in the menu.
const MAX_COMMAND_WIDTH: usize = 55;

/// Returns the commands that the alerts and errors of `target` suggest, most urgent first and each once.
pub fn for_target(ctx: &Context, target: &Target) -> Vec<SuggestedCommand> {
    let mut remedies = Vec::new();
    for remedy in hints(ctx, target).iter().flat_map(Hint::remedies) {
        // Silencing an alert fixes nothing, and has a key of its own.
        if remedy.command != "alert ack" && !remedies.contains(remedy) {
            remedies.push(remedy.clone());
        }
    }
    remedies
}

/// Returns the remedies of `target` or, if it has none, of the worst unacknowledged alert that has any.
pub fn for_target_or_worst_alert(ctx: &Context, target: &Target) -> Vec<SuggestedCommand> {
    let own = for_target(ctx, target);
    if !own.is_empty() {
        return own;
    }

    // The alerts are sorted by severity.
    let alerts = ctx.status.alerts.iter();
    alerts
        .filter(|alert| alert.acknowledged.is_none())
        .map(|alert| for_target(ctx, &Target::Alert(alert.id.clone())))
        .find(|remedies| !remedies.is_empty())
        .unwrap_or_default()
}

/// Rewrites the commands in `hint` that the dashboard can open for `target`, so that they name their
/// key: `` `server repair s03` (press F) ``. Other commands are made to act on this fleet.
pub fn with_keys(ctx: &Context, target: &Target, hint: &Hint) -> String {
    let mut text = hint.as_str().to_owned();
    if ctx.settings.read_only {
        return ctx.hint(&text);
    }

    let remedies = for_target(ctx, target);
    let listed = remedies
        .iter()
        .filter(|remedy| action(ctx, remedy).is_some());
    for (index, remedy) in listed.take(MAX_LISTED).enumerate() {
        let key = ctx.key(if index == 0 {
            Command::Fix
        } else {
            Command::Actions
        });
        let arguments = Words::new(&remedy.arguments).to_shell();
        let command = Hint::command(&remedy.command, &arguments);
        text = text.replace(command.as_str(), &format!("`{remedy}` (press {key})"));
    }
    ctx.hint(&text)
}

/// Returns the hints of the alerts and errors that concern `target`, the most specific first.
fn hints(ctx: &Context, target: &Target) -> Vec<Hint> {
    match target {
        Target::Alert(id) => match ctx.status.alert(id) {
            // An alert about a symptom, such as a weak quorum, leaves the remedy to the alert about its cause.
            Some(alert) if alert.is_symptom() => {
                [vec![alert.hint.clone()], hints(ctx, &alert.into())].concat()
            }
            Some(alert) => vec![alert.hint.clone()],
            None => Vec::new(),
        },
        Target::Fleet => alert_hints(ctx, |alert| alert.target == AlertTarget::Fleet),
        Target::Servers(names) => match names.first() {
            Some(name) if names.len() == 1 => server_hints(ctx, name),
            _ => Vec::new(),
        },
        Target::Pool(name, server) => {
            let of_server = server.iter().flat_map(|server| server_hints(ctx, server));
            of_server.chain(pool_hints(ctx, name)).collect()
        }
        Target::Addon(pool, name) => alert_hints(ctx, |alert| {
            alert.subject == pool.as_str() && alert.kind == AlertKind::Addon(name.clone())
        }),
        Target::Run(id, _) => run_hints(ctx, *id),
    }
}

fn alert_hints(ctx: &Context, is_wanted: impl Fn(&Alert) -> bool) -> Vec<Hint> {
    let alerts = ctx.status.alerts.iter().filter(|alert| is_wanted(alert));
    alerts.map(|alert| alert.hint.clone()).collect()
}

fn server_hints(ctx: &Context, name: &ServerName) -> Vec<Hint> {
    let target = AlertTarget::Server(name.clone());
    [
        alert_hints(ctx, |alert| alert.target == target),
        runbook::for_server(&ctx.status, name),
    ]
    .concat()
}

/// Returns the hints of the unacknowledged alerts about a pool, its members and its runs.
fn pool_hints(ctx: &Context, name: &PoolName) -> Vec<Hint> {
    alert_hints(ctx, |alert| {
        alert.acknowledged.is_none() && Target::from(alert).pool(&ctx.status).as_ref() == Some(name)
    })
}

/// Returns the hints of a run's errors, of the emergency stop that holds it, and of its follow-up and alerts.
fn run_hints(ctx: &Context, id: RunId) -> Vec<Hint> {
    let mut hints = Vec::new();

    if let Some(run) = ctx.status.run(id) {
        if let Some(Outcome::Failed(error) | Outcome::Stuck(error) | Outcome::Degraded(error)) =
            &run.outcome
        {
            hints.extend(error.hint.clone());
        }
        if let Some(proposed) = &run.proposed {
            hints.extend(proposed.hint.clone());
        }
        if run.is_open() && ctx.status.snapshot.stop_of(run).is_some() {
            hints.push(suggest!("resume"));
        }
        hints.extend(run.follow_up());
    }

    let target = AlertTarget::Run(id);
    hints.extend(alert_hints(ctx, |alert| alert.target == target));
    hints
}

/// Returns the menu entries for the remedies of `target`. The first has the key.
pub fn actions(ctx: &Context, target: &Target) -> Vec<Action> {
    if ctx.settings.read_only {
        return Vec::new();
    }

    for_target(ctx, target)
        .iter()
        .filter_map(|remedy| action(ctx, remedy))
        .take(MAX_LISTED)
        .enumerate()
        .map(|(index, action)| Action {
            label: format!("Fix: {}", format::cut(&action.label, MAX_COMMAND_WIDTH)),
            shortcut: (index == 0).then_some(Command::Fix),
            ..action
        })
        .collect()
}

/// Returns the action that opens the command's review, or its form if a value is missing.
pub fn action(ctx: &Context, command: &SuggestedCommand) -> Option<Action> {
    // A resize that names only the pool leaves the size open, so it starts in the picker.
    if command.command == "pool resize"
        && let [name] = &command.arguments[..]
        && let Some((name, _)) = ctx.status.snapshot.fleet.pools.get_key_value(name.as_str())
    {
        return Some(Action::new(
            command.to_string(),
            Picker::resize(&ctx.status, name, Vec::new()),
        ));
    }

    forms::suggested(ctx, command)
}
