//! `pooldeck alert list`.
//!
//! The list can serve as a monitoring check, so it reports a missing captain instead of starting one.

use clap::Args;
use jiff::Timestamp;
use pooldeck_model::{Diagnostic, PoolName};
use pooldeck_state::store::metadata::Severity;
use pooldeck_status::{
    Alert, AlertKind, AlertTarget, FleetStatus,
    format::{exact_age, first_line, local_time},
};

use super::{
    CliContext, CliError, CliExit, CliResult, pool, run, session,
    table::{
        Align::{self, Left, Right},
        or_dash, table,
    },
};
use crate::json::AlertListJson;

const NAGIOS_OK: u8 = 0;
const NAGIOS_WARNING: u8 = 1;
const NAGIOS_CRITICAL: u8 = 2;
const NAGIOS_UNKNOWN: u8 = 3;

const HEADING: [(&str, Align); 4] = [
    ("SEVERITY", Left),
    ("ALERT", Left),
    ("AGE", Right),
    ("MESSAGE", Left),
];

/// Arguments of `pooldeck alert list`.
#[derive(Debug, Args)]
pub struct AlertListArgs {
    /// Show only the alerts of this pool, its servers and its runs
    #[arg(long, value_name = "NAME")]
    pool: Option<PoolName>,
    /// Exit like a Nagios check: 0 OK, 1 warning, 2 critical, 3 unknown
    #[arg(long)]
    check: bool,
}

pub fn list(ctx: &mut CliContext<'_>, args: &AlertListArgs) -> CliResult {
    let result = print(ctx, args.pool.as_ref());
    check_exit(ctx, result, args.check)
}

/// Converts `result`, which holds a Nagios exit code, into the result of the command.
///
/// With `is_check`, an error becomes the Nagios state "unknown". Without it, alerts do not affect
/// the exit status.
pub fn check_exit(ctx: &mut CliContext<'_>, result: CliResult, is_check: bool) -> CliResult {
    if !is_check {
        return result.map(|_| CliExit::Success);
    }

    match result {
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
    Ok(CliExit::Check(NAGIOS_UNKNOWN))
}

/// Returns the alerts of a pool, of its members and of its runs.
pub fn of_pool<'s>(status: &'s FleetStatus, pool: &'s PoolName) -> impl Iterator<Item = &'s Alert> {
    status.alerts.iter().filter(move |alert| {
        let owner = match &alert.target {
            AlertTarget::Fleet => None,
            AlertTarget::Pool(name) => Some(name),
            AlertTarget::Server(name) => status.server(name).and_then(|row| row.pool.as_ref()),
            AlertTarget::Run(id) => status.run(*id).and_then(|run| run.plan().request.pool()),
        };
        owner == Some(pool)
    })
}

/// Renders alerts without their hints.
pub fn summary_table<'a>(alerts: impl Iterator<Item = &'a Alert>, now: Timestamp) -> Vec<String> {
    let rows = alerts.map(|alert| {
        let [severity, id, age, _] = cells(alert, now);
        [severity, id, age, first_line(&alert.message).to_owned()]
    });
    table(HEADING, &rows.collect::<Vec<_>>())
}

/// Prints the alerts, and returns the Nagios result for them.
fn print(ctx: &mut CliContext<'_>, pool: Option<&PoolName>) -> CliResult {
    let opened = session::open(ctx)?;
    let status = opened.status()?;

    let mut alerts = match pool {
        Some(name) => {
            pool::find(&status.snapshot.fleet, name)?;
            of_pool(&status, name).cloned().collect()
        }
        None => status.alerts.clone(),
    };
    if let Some(alert) = no_captain(&opened, &status)? {
        alerts.insert(0, alert);
    }

    if ctx.flags.json {
        ctx.print_json(&AlertListJson {
            alerts: Some(alerts.iter().map(Into::into).collect()),
            error: None,
        })?;
    } else if alerts.is_empty() {
        ctx.print("no alerts")?;
    } else {
        let rows: Vec<_> = alerts.iter().map(|alert| cells(alert, ctx.now())).collect();
        ctx.print_all(table(HEADING, &rows))?;

        for run in status.snapshot.runs.values() {
            let target = AlertTarget::Run(run.id());
            if run.is_stuck() && alerts.iter().any(|alert| alert.target == target) {
                ctx.hint(run::manual_hint(run.id()))?;
            }
        }
    }

    Ok(nagios_result(&alerts))
}

/// Returns the alert for a store that no captain is using.
pub fn no_captain(
    opened: &pooldeck_client::OpenStore,
    status: &FleetStatus,
) -> CliResult<Option<Alert>> {
    if pooldeck_client::has_captain(&*opened.store)? {
        return Ok(None);
    }

    let alert = Alert::new(
        AlertTarget::Fleet,
        AlertKind::NoCaptain,
        "no captain is running: servers are not monitored and runs cannot progress",
        "start one with `pooldeck captain`",
    );
    let last_heartbeat = status.snapshot.captain.as_ref().map(|captain| captain.at);
    Ok(Some(alert.critical().since(last_heartbeat)))
}

/// Returns the exit code of a Nagios check for the most severe unacknowledged alert.
pub fn nagios_result<'a>(alerts: impl IntoIterator<Item = &'a Alert>) -> CliExit {
    let active = alerts
        .into_iter()
        .filter(|alert| alert.acknowledged.is_none());
    CliExit::Check(match active.map(Alert::severity).max() {
        None => NAGIOS_OK,
        Some(Severity::Warning) => NAGIOS_WARNING,
        Some(Severity::Critical) => NAGIOS_CRITICAL,
    })
}

fn cells(alert: &Alert, now: Timestamp) -> [String; 4] {
    let (severity, suffix) = match &alert.acknowledged {
        Some(ack) => {
            let user = ack.user();
            let until = local_time(ack.until);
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
