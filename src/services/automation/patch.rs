//! Decides when to install OS updates and reboot.

use super::scan::Scan;
use crate::{
    model::{Automation, AutomationMode, Pool, Role},
    ops::{self, Reboot, Request},
    plan::format,
    run::{Outcome, Run},
    store::decision::Verdict,
};

pub(super) fn decide<'a>(scan: &Scan<'a>, pool: &'a Pool) -> Verdict {
    verdict(scan, pool).unwrap_or_else(|waiting| waiting)
}

fn verdict<'a>(scan: &Scan<'a>, pool: &'a Pool) -> Result<Verdict, Verdict> {
    let (context, settings) = (&scan.context, &pool.patching);
    let cluster = scan.cluster(pool)?;
    scan.await_run(pool, cluster)?;
    let in_service = pool.members.keys().filter(|name| {
        !context.fleet.maintenance_windows.contains_key(*name)
            && cluster
                .nodes
                .get(name.as_str())
                .is_none_or(|it| !it.cordoned)
    });
    let (mut needing, mut unknown) = (Vec::new(), Vec::new());
    for name in in_service {
        match context.needs_patching(name) {
            Some(true) => needing.push(name),
            Some(false) => (),
            None => unknown.push(name),
        }
    }
    if needing.is_empty() {
        return Ok(match format::list(unknown, 3) {
            names if names.is_empty() => Verdict::idle("no server needs updates or a reboot"),
            names => Verdict::waiting(format!("the updates of {names} are unknown"), None),
        });
    }
    let reason = format!(
        "updates or a reboot are due on {}",
        format::list(needing, 3)
    );
    let request = |in_window| Reboot {
        update_os: true,
        if_needed: true,
        in_window,
        ..Reboot::new(pool.name.clone())
    };
    let window = settings.window.as_ref();
    let Some(window) = window.filter(|_| settings.auto_patch == AutomationMode::Auto) else {
        return Ok(Verdict::run(false, reason, request(false)));
    };
    // What the failed run disrupted may still be down, and a new run's gates would accept that state.
    let mut reboots = scan
        .runs(pool)
        .filter(|it| matches!(it.plan().request, Request::Reboot(_)))
        .filter(|it| !matches!(it.outcome, Some(Outcome::Cancelled | Outcome::RolledBack)));
    let has_failed = |it: &&Run| matches!(it.outcome, Some(Outcome::Failed(_) | Outcome::Stuck(_)));
    if let Some(run) = reboots.next().filter(has_failed) {
        let reason = format!(
            "{reason}; run {} failed, so the next one needs confirmation",
            run.id()
        );
        return Ok(Verdict::run(false, reason, request(false)));
    }
    let next = |after| {
        let found = window.next(after);
        found.map_err(|error| Verdict::blocked(error.message, error.hint.unwrap_or_default()))
    };
    let mut current = next(scan.now)?;
    // One run per window: a server that it could not patch would fail in the same way again.
    let mut runs = scan
        .runs(pool)
        .filter(|it| it.automation() == Some(Automation::AutoPatch));
    if runs.any(|it| current.contains(&it.record.accepted)) {
        current = next(current.end)?;
    }
    if scan.now < current.start {
        let reason = format!("{reason}; the next window opens");
        return Ok(Verdict::waiting(reason, Some(current.start)));
    }
    let mut failed = [Role::ControlPlane, Role::Worker]
        .into_iter()
        .flat_map(|role| scan.failed_members(pool, cluster, role));
    if let Some(name) = failed.next() {
        return Ok(Verdict::blocked(
            format!("{reason}, but {name} is NotReady"),
            format!("repair or replace {name}; patching then starts"),
        ));
    }
    // Nobody reads the preview of an automatic run.
    let plan = ops::plan(
        context.fleet,
        context.observed,
        &request(true).into(),
        scan.now,
        context.site,
    );
    if plan.is_ok_and(|it| it.summary.pods_may_not_start) {
        return Ok(Verdict::blocked(
            format!("{reason}, but evicted pods might not start again"),
            format!("repair the faults in `pooldeck pool show {}`", pool.name),
        ));
    }
    Ok(Verdict::run(true, reason, request(true)))
}
