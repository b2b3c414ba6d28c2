//! Opens the commands that hints suggest, with their arguments filled in.

use pooldeck_model::{Diagnostic, Hint, PoolName, RunId, ServerName, SuggestedCommand, suggest};
use pooldeck_state::{
    run::{Outcome, Run},
    status::{Alert, AlertTarget, runbook},
};

use crate::{
    actions::{Action, Target},
    context::Context,
    forms,
    keymap::Command,
    screens::picker::Picker,
};

/// How many remedies the action menu lists.
const MAX_LISTED: usize = 4;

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

fn hints(ctx: &Context, target: &Target) -> Vec<Hint> {
    match target {
        Target::Alert(id) => match ctx.status.alert(id) {
            // An alert about a symptom, such as a weak quorum, leaves the remedy to the alert about its cause.
            Some(alert) if alert.is_symptom() => {
                [vec![alert.hint.clone()], hints(ctx, &alert.into())].concat()
            }
            alert => alert.map(|alert| alert.hint.clone()).into_iter().collect(),
        },
        Target::Fleet => alert_hints(ctx, |alert| alert.target == AlertTarget::Fleet),
        Target::Servers(names) => names
            .iter()
            .filter(|_| names.len() == 1)
            .flat_map(|name| server_hints(ctx, name))
            .collect(),
        Target::Pool(name, server) => {
            let of_server = server.iter().flat_map(|server| server_hints(ctx, server));
            of_server.chain(pool_hints(ctx, name)).collect()
        }
        Target::Addon(pool, name) => alert_hints(ctx, |alert| {
            alert.subject == pool.as_str()
                && alert.kind == pooldeck_state::status::AlertKind::Addon(name.clone())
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

fn pool_hints(ctx: &Context, name: &PoolName) -> Vec<Hint> {
    alert_hints(ctx, |alert| {
        alert.acknowledged.is_none() && Target::from(alert).pool(&ctx.status).as_ref() == Some(name)
    })
}

fn run_hints(ctx: &Context, id: RunId) -> Vec<Hint> {
    let run = ctx.status.run(id);
    let error = run.and_then(|run| match run.outcome.as_ref()? {
        Outcome::Failed(error) | Outcome::Stuck(error) | Outcome::Degraded(error) => Some(error),
        _ => None,
    });
    let errors = error
        .into_iter()
        .chain(run.and_then(|run| run.proposed.as_ref()));
    let is_stopped =
        run.is_some_and(|run| run.is_open() && ctx.status.snapshot.stop_of(run).is_some());
    errors
        .filter_map(|error: &Diagnostic| error.hint.clone())
        .chain(is_stopped.then(|| suggest!("resume")))
        .chain(run.and_then(Run::follow_up))
        .chain(alert_hints(ctx, |alert| {
            alert.target == AlertTarget::Run(id)
        }))
        .collect()
}

/// Returns the menu entries for the remedies of `target`. The first has the key.
pub fn actions(ctx: &Context, target: &Target) -> Vec<Action> {
    let remedies = for_target(ctx, target)
        .into_iter()
        .filter(|_| !ctx.settings.read_only);
    let actions = remedies
        .filter_map(|remedy| action(ctx, &remedy))
        .take(MAX_LISTED);
    let label = |(index, action): (usize, Action)| Action {
        label: format!(
            "Fix: {}",
            pooldeck_state::status::format::cut(&action.label, 55)
        ),
        shortcut: (index == 0).then_some(Command::Fix),
        ..action
    };
    actions.enumerate().map(label).collect()
}

/// Returns the action that opens the command's review, or its form if a value is missing.
pub fn action(ctx: &Context, command: &SuggestedCommand) -> Option<Action> {
    if let ("pool resize", [name]) = (command.command.as_str(), &command.arguments[..])
        && let Some((name, _)) = ctx.status.snapshot.fleet.pools.get_key_value(name.as_str())
    {
        return Some(Action::new(
            command.to_string(),
            Picker::resize(&ctx.status, name, Vec::new()),
        ));
    }
    forms::suggested(ctx, command)
}
