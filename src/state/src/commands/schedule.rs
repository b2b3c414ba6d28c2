//! `pool schedule`: its arguments, and the preview of a change to a pool's schedules.

use clap::{ArgGroup, Args};
use jiff::{SignedDuration, Timestamp};
use pooldeck_model::{
    AutomationMode, Bytes, Capacity, Diagnostic, Pool, PoolName, PoolUpdate, SizeChange,
    name::ScheduleName,
    pool::{schedule::Schedule, window::Window},
    units::Interval,
};
use pooldeck_planner::plan::{
    Confirmation, PlanContext, format,
    sizing::forecast::{self, Forecast},
};

use super::{
    Arguments, Intent, State,
    arguments::FitArgs,
    prepare::{Context, Preview},
};
use crate::store::command::CommandKind;

#[derive(Debug, Args)]
#[command(group = ArgGroup::new("removal").arg("remove").conflicts_with_all(["during", "from", "until", "lead", "fit", "min_cores", "min_memory", "min_gpus", "max_cores", "max_memory", "max_gpus"]))]
pub struct SetSchedule {
    /// Pool name
    #[arg(value_name = "POOL")]
    pool: PoolName,
    /// Schedule name; an existing schedule is replaced
    #[arg(value_name = "NAME")]
    name: ScheduleName,
    /// Weekly window, such as 'Mon-Fri 08:00-18:00 Europe/Berlin'
    #[arg(long, value_name = "WINDOW")]
    during: Option<Window>,
    /// Start, such as 2027-01-11 or "2027-01-11 08:00" [default: now]
    #[arg(long, value_name = "TIME")]
    from: Option<String>,
    /// End, such as 3d or "2027-01-11 08:00"; required without a window
    #[arg(long, value_name = "TIME")]
    until: Option<String>,
    #[command(flatten)]
    fit: FitArgs,
    /// Minimum worker cores, or an increase over the current size, such as +100
    #[arg(long, value_name = "N", allow_hyphen_values = true)]
    min_cores: Option<SizeChange<u32>>,
    /// Minimum worker memory, or an increase such as +256GiB
    #[arg(long, value_name = "SIZE", allow_hyphen_values = true)]
    min_memory: Option<SizeChange<Bytes>>,
    /// Minimum GPUs, or an increase such as +8
    #[arg(long, value_name = "N", allow_hyphen_values = true)]
    min_gpus: Option<SizeChange<u32>>,
    /// Maximum worker cores, or a decrease such as -64; workers above it are drained and become spares
    #[arg(long, value_name = "N", allow_hyphen_values = true)]
    max_cores: Option<SizeChange<u32>>,
    /// Maximum worker memory, or a decrease such as -256GiB
    #[arg(long, value_name = "SIZE", allow_hyphen_values = true)]
    max_memory: Option<SizeChange<Bytes>>,
    /// Maximum GPUs, or a decrease such as -8
    #[arg(long, value_name = "N", allow_hyphen_values = true)]
    max_gpus: Option<SizeChange<u32>>,
    /// How long before each start the servers are added [default: 30m]
    #[arg(long, value_name = "DURATION")]
    lead: Option<Interval>,
    /// Remove the schedule
    #[arg(long)]
    remove: bool,
}

impl Arguments for SetSchedule {
    fn resolve(&self, state: &State<'_>) -> Result<Intent, Diagnostic> {
        let pool = super::find_pool(state.snapshot, &self.pool)?;
        let mut update = PoolUpdate::new(self.pool.clone());
        if self.remove && !pool.schedules.contains_key(&self.name) {
            let hint = format!("`pooldeck pool show {}` lists the schedules", pool.name);
            return Err(Diagnostic::not_found("schedule", &self.name).with_hint(hint));
        }
        // Otherwise schedules that have ended would accumulate.
        let ended = pool
            .schedules
            .iter()
            .filter(|(_, schedule)| schedule.until.is_some_and(|until| until <= state.now));
        update
            .schedules
            .extend(ended.map(|(name, _)| (name.clone(), None)));
        let schedule = (!self.remove)
            .then(|| self.read(state, pool.capacity()))
            .transpose()?;
        update.schedules.insert(self.name.clone(), schedule);
        Ok(Intent::Command(CommandKind::SetPool(Box::new(update))))
    }
}

impl SetSchedule {
    fn read(&self, state: &State<'_>, current: Capacity) -> Result<Schedule, Diagnostic> {
        let count = |change: Option<SizeChange<u32>>, current: u32| {
            change.map(|change| u32::try_from(change.total(current.into())).unwrap_or(u32::MAX))
        };
        let size = |cores, memory: Option<SizeChange<Bytes>>, gpus| {
            let memory = memory.map(|change| Bytes(change.total(current.memory.0)).floor_mib());
            let (cores, gpus) = (count(cores, current.cores), count(gpus, current.gpus));
            if cores == Some(0) || memory == Some(Bytes(0)) || gpus == Some(0) {
                return Err(Diagnostic::invalid_input(
                    "a scheduled limit cannot be zero",
                    "omit it, or keep at least one worker",
                ));
            }
            Ok(
                Capacity::new(cores.unwrap_or(0), memory.unwrap_or_default())
                    .with_gpus(gpus.unwrap_or(0)),
            )
        };
        let schedule = Schedule {
            during: self.during.clone(),
            from: state.moment(self.from.as_deref())?,
            until: state.moment(self.until.as_deref())?,
            lead: self.lead.map_or(Schedule::default().lead, |lead| lead.0),
            min: size(self.min_cores, self.min_memory, self.min_gpus)?,
            max: size(self.max_cores, self.max_memory, self.max_gpus)?,
            fit: self.fit.read(),
        };
        schedule.validate()?;
        if schedule.next(state.now).is_none() {
            return Err(Diagnostic::invalid_input(
                "the schedule has already ended",
                "give a later `--until`",
            ));
        }
        Ok(schedule)
    }
}

/// Checks the schedules of `pool`, which has `update` applied, and describes what they will do.
pub(super) fn preview(
    context: &Context<'_>,
    pool: &Pool,
    update: &PoolUpdate,
    preview: &mut Preview,
) -> Result<(), Diagnostic> {
    let (snapshot, now) = (context.snapshot, context.now);
    if update.automation != pooldeck_model::pool::pool_update::AutomationUpdate::default()
        || update.schedules.values().any(Option::is_some)
    {
        pool.validate_schedules(now)?;
    }
    if update.schedules.is_empty() {
        return Ok(());
    }
    preview.confirm.get_or_insert(Confirmation::Yes);
    let mut fleet = snapshot.fleet.clone();
    fleet.pools.insert(pool.name.clone(), pool.clone());
    let planning = PlanContext {
        fleet: &fleet,
        observed: &snapshot.observed,
        now,
        site: context.site,
        simulates_drains: true,
    };
    let forecast = Forecast::new(&planning, snapshot.tokens.values());
    for (name, schedule) in &update.schedules {
        let Some(schedule) = schedule else {
            preview.explain(&format!("Removes schedule {name}."));
            continue;
        };
        preview.explain(&format!("Schedule {name}: {}.", schedule.describe()));
        if let Some(period) = schedule.next(now) {
            describe(&forecast, pool, schedule, period.start.max(now), preview);
        }
    }
    preview.explain(&match pool.automation.autoscale {
        AutomationMode::Auto => "Outside its schedules, autoscaling sizes the pool.".to_owned(),
        _ if pool.resized_by_schedule => format!(
            "Outside its schedules, the pool returns to {}.",
            pool.desired.format_desired()
        ),
        _ => "Outside its schedules, the pool returns to its current size.".to_owned(),
    });
    Ok(())
}

/// Describes the first period of `schedule`, which begins at `start`, and any shortage in the week that follows.
fn describe(
    forecast: &Forecast<'_>,
    pool: &Pool,
    schedule: &Schedule,
    start: Timestamp,
    preview: &mut Preview,
) {
    let fleet = forecast.context.fleet;
    let prediction = forecast.at(start);
    let own = &prediction.pools[&pool.name];
    let workers = format::count(own.workers.len(), "node");
    preview.explain(&format!(
        "On {}, {} has {workers} with {}, without confirmation.",
        start.strftime("%a %F %R UTC"),
        pool.name,
        format::size(own.capacity())
    ));
    if schedule.max != Capacity::default() {
        preview.explain("Evicted pods may stay Pending. A worker whose drain would lose data or violate a PodDisruptionBudget stays, with an alert.");
    }
    let from = start
        .saturating_sub(schedule.lead.max(SignedDuration::ZERO))
        .unwrap_or(start)
        .max(forecast.context.now);
    let week = forecast.periods(from..from + forecast::WEEK);
    // Other pools are not named, because a scoped token may not see them.
    let short = week.iter().find_map(|(period, prediction)| {
        let (name, short) = prediction
            .pools
            .iter()
            .find_map(|(name, pool)| Some((name, pool.shortfall.as_ref()?)))?;
        let subject = if **name == pool.name {
            name.as_str()
        } else {
            "another pool"
        };
        Some(format!(
            "overbooked from {}: {subject} {short}; see `pooldeck fleet capacity`",
            period.start.strftime("%a %F %R UTC")
        ))
    });
    preview.warnings.extend(short);
    let cluster = forecast.context.observed.reachable_cluster(&pool.name);
    if let (Some(fit), Some(cluster), None) = (schedule.fit, cluster, &own.shortfall) {
        let pod_capacity =
            pooldeck_planner::plan::pods::PodCapacity::of(&forecast.context, pool, cluster);
        preview
            .warnings
            .extend(pod_capacity.crowding(fit, &own.workers));
    }
    let added = own.workers.iter().filter(|(name, _)| {
        !pool.members.contains_key(*name) && !fleet.tenancies.contains_key(*name)
    });
    if let (Some(scope), count @ 1..) = (fleet.scopes_of(&pool.name).first(), added.count()) {
        let servers = format::count(count, "more server");
        preview.warnings.push(format!("restricts {servers} to the pools of {scope}; other pools can use them only after a reinstallation"));
    }
}
