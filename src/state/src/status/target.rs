//! Explains why a pool has its size.

use jiff::Timestamp;
use pooldeck_model::{AutomationMode, Fleet, Pool, pool::target::Target};
use pooldeck_planner::plan::format::{amount, count};
use schemars::JsonSchema;
use serde::Serialize;

use super::format::local_time;

/// Something that makes a pool's target differ from its desired size.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, JsonSchema)]
pub struct SizeReason {
    pub kind: SizeReasonKind,
    pub description: String,
    /// When it stops applying, if that is known.
    pub until: Option<Timestamp>,
}

/// What changes a pool's target.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum SizeReasonKind {
    Autoscale,
    Borrowed,
    Lent,
    Schedule,
}

impl SizeReason {
    /// Formats the description with its end in local time.
    pub fn describe(&self) -> String {
        match self.until {
            Some(until) => format!("{} until {}", self.description, local_time(until)),
            None => self.description.clone(),
        }
    }
}

/// Returns the reasons for the pool's target, in the order in which they are applied. They name no
/// other pool, because a scoped token may not see it.
pub fn reasons(fleet: &Fleet, pool: &Pool, now: Timestamp) -> Vec<SizeReason> {
    use SizeReasonKind::{Autoscale, Borrowed, Lent, Schedule};

    let target = Target::of(fleet, pool, now);
    let mut reasons = Vec::new();
    let mut add = |kind, description, until| {
        reasons.push(SizeReason {
            kind,
            description,
            until,
        });
    };

    if let Some(size) = pool.automatic_size.autoscaled {
        let text = match pool.automation.autoscale {
            AutomationMode::Auto => format!("autoscaling has set it to {}", amount(size)),
            _ => format!("autoscaling left it at {}", amount(size)),
        };
        add(Autoscale, text, None);
    }
    if let Some(size) = pool.automatic_size.before_schedule {
        add(
            Schedule,
            format!("it had {} before its schedule", amount(size)),
            None,
        );
    }

    if let Some(until) = pool.loans.values().map(|loan| loan.until).max() {
        let workers = count(pool.loans.len(), "worker");
        let size = amount(pool.borrowed_capacity());
        add(
            Borrowed,
            format!("it borrows {workers} with {size}"),
            Some(until),
        );
    }
    let lent = fleet.lent_workers(&pool.name);
    if let Some(until) = lent.iter().map(|worker| worker.until).max() {
        let workers = count(lent.len(), "worker");
        let size = amount(lent.iter().map(|worker| worker.capacity).sum());
        add(Lent, format!("it lends {workers} with {size}"), Some(until));
    }
    if let Some(size) = pool.automatic_size.lent_out_of_scope.format_nonzero() {
        add(Lent, format!("it lends {size} to other pools"), None);
    }

    if !target.unscheduled.covers(target.autoscale_min) {
        let minimum = amount(target.autoscale_min);
        add(
            Autoscale,
            format!("autoscaling keeps at least {minimum}"),
            None,
        );
    }

    let limits = &target.limits;
    for (name, schedule) in &pool.schedules {
        if limits.raised_by.contains(&name) || limits.lowered_by.contains(&name) {
            let text = format!("schedule {name} keeps {}", schedule.describe_limits());
            add(Schedule, text, schedule.next(now).map(|period| period.end));
        }
    }
    if pool.resized_by_schedule && limits.raised_by.is_empty() && limits.lowered_by.is_empty() {
        let size = amount(target.unscheduled);
        add(
            Schedule,
            format!("it is returning to {size} after a schedule"),
            None,
        );
    }
    reasons
}

/// Returns labelled lines with the desired size, and with the target if anything changes that.
pub fn fields(fleet: &Fleet, pool: &Pool, now: Timestamp) -> Vec<(&'static str, String)> {
    let mut fields = vec![("Desired", pool.desired.format_desired())];
    let reasons = reasons(fleet, pool, now);
    if reasons.is_empty() {
        return fields;
    }

    let target = Target::of(fleet, pool, now);
    let mut size = target.size.format_desired();
    if !target.limits.fits.is_empty() {
        size.push_str(", or what the scheduled pods need");
    }
    fields.push(("Target", size));
    fields.extend(
        reasons
            .iter()
            .map(|reason| ("  because", reason.describe())),
    );
    fields
}
