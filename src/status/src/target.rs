//! Explains why a pool has its size.

use jiff::Timestamp;
use pooldeck_model::{AutomationMode, Pool, pool::target::Target};
use pooldeck_planner::plan::format::amount;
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

/// Returns the reasons for the pool's target, in the order in which they are applied.
pub fn reasons(pool: &Pool, now: Timestamp) -> Vec<SizeReason> {
    use SizeReasonKind::{Autoscale, Schedule};

    let target = Target::of(pool, now);
    let mut reasons = Vec::new();
    let mut add = |kind, description, until| {
        reasons.push(SizeReason {
            kind,
            description,
            until,
        });
    };

    let base = pool.base_size();
    let size = amount(base.minimum());
    if pool.is_resized_by_schedule() {
        if base != pool.desired {
            add(Schedule, format!("it had {size} before its schedule"), None);
        }
    } else if pool.adjustment.is_some() {
        let text = match pool.settings.automation.autoscale {
            AutomationMode::Auto => format!("autoscaling has set it to {size}"),
            _ => format!("autoscaling left it at {size}"),
        };
        add(Autoscale, text, None);
    }

    if !base.minimum().covers(target.autoscale_min) {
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
    if pool.is_resized_by_schedule() && limits.raised_by.is_empty() && limits.lowered_by.is_empty()
    {
        add(
            Schedule,
            format!("it is returning to {size} after a schedule"),
            None,
        );
    }
    reasons
}

/// Returns labelled lines with the desired size, and with the target if anything changes that.
pub fn fields(pool: &Pool, now: Timestamp) -> Vec<(&'static str, String)> {
    let mut fields = vec![("Desired", pool.desired.to_string())];
    let reasons = reasons(pool, now);
    if reasons.is_empty() {
        return fields;
    }

    let target = Target::of(pool, now);
    let mut size = target.size.to_string();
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
