//! `pooldeck alert list`.
//!
//! The list is a monitoring check with Nagios exit codes. It reports a missing captain instead of
//! starting one.

use jiff::Timestamp;

use super::{
    CliContext, CliError, CliExit, CliResult, run, session,
    table::{
        Align::{Left, Right},
        or_dash, table,
    },
};
use crate::{
    client,
    json::AlertListJson,
    model::Diagnostic,
    run::Run,
    status::{
        Alert, AlertKind, AlertTarget,
        format::{exact_age, first_line, local_time},
    },
    store::metadata::Severity,
};

pub fn check(ctx: &mut CliContext<'_>) -> CliResult {
    match list(ctx) {
        Err(CliError::Failed(error) | CliError::Usage(error)) => report_unknown(ctx, error),
        result => result,
    }
}

fn report_unknown(ctx: &mut CliContext<'_>, error: Diagnostic) -> CliResult {
    if ctx.flags.json {
        ctx.print_json(&AlertListJson {
            alerts: None,
            error: Some(error),
        })?;
    } else {
        ctx.print(format!("unknown: {error}"))?;
    }
    Ok(CliExit::Check(3))
}

fn list(ctx: &mut CliContext<'_>) -> CliResult {
    let opened = session::open(ctx)?;
    let status = opened.status()?;
    let mut alerts = status.alerts;
    if !client::has_captain(&*opened.store)? {
        let alert = Alert::new(
            AlertTarget::Fleet,
            AlertKind::NoCaptain,
            "no captain is running: servers are not monitored and runs cannot progress",
            "start one with `pooldeck captain`",
        );
        let last_heartbeat = status.snapshot.captain.as_ref().map(|captain| captain.at);
        alerts.insert(0, alert.critical().since(last_heartbeat));
    }
    if ctx.flags.json {
        ctx.print_json(&AlertListJson {
            alerts: Some(alerts.iter().map(Into::into).collect()),
            error: None,
        })?;
    } else if alerts.is_empty() {
        ctx.print("no alerts")?;
    } else {
        let heading = [
            ("SEVERITY", Left),
            ("ALERT", Left),
            ("AGE", Right),
            ("MESSAGE", Left),
        ];
        let rows: Vec<_> = alerts.iter().map(|alert| cells(alert, ctx.now())).collect();
        ctx.print_all(table(heading, &rows))?;
        for id in status
            .snapshot
            .runs
            .values()
            .filter(|run| run.is_stuck())
            .map(Run::id)
        {
            if alerts.iter().any(|it| it.target == AlertTarget::Run(id)) {
                ctx.hint(run::manual_hint(id))?;
            }
        }
    }
    let active = alerts.iter().filter(|it| it.acknowledged.is_none());
    Ok(CliExit::Check(match active.map(Alert::severity).max() {
        None => 0,
        Some(Severity::Warning) => 1,
        Some(Severity::Critical) => 2,
    }))
}

fn cells(alert: &Alert, now: Timestamp) -> [String; 4] {
    let (severity, suffix) = match &alert.acknowledged {
        Some(ack) => {
            let (user, until) = (ack.user(), local_time(ack.until));
            (
                "acknowledged",
                format!("  (by {user} until {until}: {})", ack.reason),
            )
        }
        None => (alert.severity().as_str(), String::new()),
    };
    [
        severity.to_owned(),
        alert.id.to_string(),
        or_dash(alert.since.map(|since| exact_age(since, now))),
        format!(
            "{}{}{suffix}",
            first_line(&alert.message),
            alert.hint_suffix()
        ),
    ]
}
