//! `--keep-until`: adds a schedule that keeps automation from reversing a resize.
//!
//! The schedule sets a maximum if the pool loses cores, and a minimum otherwise.

use jiff::Timestamp;
use pooldeck_model::{
    AutomationMode, Bytes, Capacity, Diagnostic, Pool, hint, name::ScheduleName,
    pool::schedule::Schedule, suggest,
};

use super::resolution::Resolution;
use crate::plan::{PlanContext, PlanError, StateChange, Step, format};

/// Makes the last step record the schedule that `--keep-until` asks for. Returns its description
/// for the preview, or `None` without that option.
pub(super) fn add_schedule(
    context: &PlanContext<'_>,
    resolution: &Resolution<'_>,
    steps: &mut [Step],
) -> Result<Option<String>, PlanError> {
    let pool = resolution.pool;
    let Some(until) = resolution.request.keep_until else {
        return Ok(None);
    };
    if until <= context.now {
        return Err(PlanError::invalid(
            "`--keep-until` is in the past",
            "give a later time",
        ));
    }

    let Some(last) = steps.last_mut() else {
        let name = &pool.name;
        let cores = pool.capacity().cores;
        return Err(PlanError::precondition(
            format!("`--keep-until` has no resize to keep, because {name} already has that size"),
            hint!(
                "to keep its size, run {}",
                suggest!(
                    "pool schedule",
                    "{name} keep --min-cores {cores} --until {until:.0}"
                )
            ),
        ));
    };

    let size = resolution.installed_after();
    let schedule = Schedule::for_resize(pool.installed_capacity(), size, until);
    schedule.validate()?;
    check_autoscale_minimum(pool, &schedule, size)?;

    // Try the change on a copy, so that a conflict between schedules is found before the run.
    let mut pool = pool.clone();
    let replaced: Vec<_> = pool
        .remove_contradicted(&schedule)
        .into_iter()
        .filter(|(_, old)| old.next(context.now).is_some())
        .map(|(name, old)| format!("; it replaces {name} ({})", old.describe()))
        .collect();
    let name = unused_kept_name(&pool, context.now)?;
    pool.schedules.insert(name.clone(), schedule.clone());
    pool.validate_schedules(context.now)?;

    let effect = format!(
        "adds the schedule {name}: {}{}",
        schedule.describe(),
        replaced.concat()
    );
    last.policy
        .on_success
        .push(StateChange::KeepSize(name, Box::new(schedule)));
    Ok(Some(effect))
}

/// Fails if the maximum of `schedule`, which keeps the pool at `size`, is below autoscaling's
/// minimum.
fn check_autoscale_minimum(
    pool: &Pool,
    schedule: &Schedule,
    size: Capacity,
) -> Result<(), PlanError> {
    let settings = &pool.settings.automation;
    if settings.autoscale == AutomationMode::Off || schedule.max.or_unlimited().covers(settings.min)
    {
        return Ok(());
    }

    let mut options = Vec::new();
    if size.cores < settings.min.cores {
        options.push(format!(" --min-cores {}", size.cores));
    }
    if size.memory < settings.min.memory {
        let whole_gib = size.memory.0 / Bytes::gib(1).0;
        options.push(format!(" --min-memory {whole_gib}GiB"));
    }
    if size.gpus < settings.min.gpus {
        options.push(format!(" --min-gpus {}", size.gpus));
    }
    let options = options.concat();

    let name = &pool.name;
    Err(PlanError::precondition(
        format!(
            "cannot keep {name} at {}, because autoscaling keeps at least {}",
            format::size(size),
            settings.min.format_nonzero().unwrap_or_default()
        ),
        hint!(
            "first lower that minimum with {}",
            suggest!("pool set", "{name}{options}")
        ),
    ))
}

/// Returns a name for the schedule of `--keep-until` that no current schedule has, so that earlier ones still apply.
fn unused_kept_name(pool: &Pool, now: Timestamp) -> Result<ScheduleName, Diagnostic> {
    // There is one more name than there are schedules, so one of them is free.
    let numbered =
        (2..=pool.schedules.len() + 1).map(|number| format!("{}-{number}", Schedule::KEPT_RESIZE));
    let mut names = [Schedule::KEPT_RESIZE.to_owned()]
        .into_iter()
        .chain(numbered);

    let is_used = |name: &String| {
        pool.schedules
            .iter()
            .any(|(used, schedule)| used.as_str() == name && schedule.next(now).is_some())
    };
    names
        .find(|name| !is_used(name))
        .unwrap_or_default()
        .parse()
}
