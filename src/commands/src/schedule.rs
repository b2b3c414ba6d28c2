//! `pool schedule`: its arguments, and the preview of a change to a pool's schedules.

use std::collections::{BTreeMap, BTreeSet};

use clap::{ArgGroup, Args};
use jiff::Timestamp;
use pooldeck_model::{
    AutomationMode, Bytes, Capacity, Diagnostic, Fleet, Pool, PoolName, PoolUpdate, SizeChange,
    name::ScheduleName,
    pool::{pool_update::AutomationUpdate, schedule::Schedule, window::Window},
    shell,
    units::{Interval, parse_count},
};
use pooldeck_planner::{
    ops::replace,
    plan::{
        Confirmation, PlanContext, format,
        pods::PodCapacity,
        sizing::forecast::{self, CapacityForecast},
    },
};
use pooldeck_state::store::command::CommandKind;
use pooldeck_status::capacity::overlap;

use super::{
    Arguments, Intent, State,
    arguments::FitArgs,
    prepare::{Context, Preview},
};

#[derive(Debug, Args)]
#[command(group = ArgGroup::new("removal").arg("remove").conflicts_with_all(["during", "from", "until", "lead", "fit", "min_cores", "min_memory", "min_gpus", "max_cores", "max_memory", "max_gpus"]))]
pub struct SetSchedule {
    /// Pool name
    #[arg(value_name = "POOL")]
    pool: PoolName,
    /// Schedule name; an existing schedule is replaced
    #[arg(value_name = "NAME")]
    name: ScheduleName,
    /// Weekly window, such as 'Mon-Fri 08:00-18:00' (local time) or 'Sat 08:00-12:00 Europe/Berlin'
    #[arg(long, value_name = "WINDOW", value_parser = Window::check_argument)]
    during: Option<String>,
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
    #[arg(value_parser = parse_count::<SizeChange<u32>>)]
    min_cores: Option<SizeChange<u32>>,
    /// Minimum worker memory, or an increase such as +256GiB
    #[arg(long, value_name = "SIZE", allow_hyphen_values = true)]
    min_memory: Option<SizeChange<Bytes>>,
    /// Minimum GPUs, or an increase such as +8
    #[arg(long, value_name = "N", allow_hyphen_values = true)]
    #[arg(value_parser = parse_count::<SizeChange<u32>>)]
    min_gpus: Option<SizeChange<u32>>,
    /// Maximum worker cores, or a decrease such as -64; workers above it are drained and become spares
    #[arg(long, value_name = "N", allow_hyphen_values = true)]
    #[arg(value_parser = parse_count::<SizeChange<u32>>)]
    max_cores: Option<SizeChange<u32>>,
    /// Maximum worker memory, or a decrease such as -256GiB
    #[arg(long, value_name = "SIZE", allow_hyphen_values = true)]
    max_memory: Option<SizeChange<Bytes>>,
    /// Maximum GPUs, or a decrease such as -8
    #[arg(long, value_name = "N", allow_hyphen_values = true)]
    #[arg(value_parser = parse_count::<SizeChange<u32>>)]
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
        if self.remove && !pool.schedules.contains_key(&self.name) {
            let hint = format!(
                "{} lists the schedules",
                shell!("pooldeck pool show {}", pool.name)
            );
            return Err(Diagnostic::not_found("schedule", &self.name).with_hint(hint));
        }

        // Also remove the schedules that have ended, which would otherwise accumulate.
        let mut update = PoolUpdate::new(self.pool.clone());
        for (name, schedule) in &pool.schedules {
            if schedule.until.is_some_and(|until| until <= state.now) {
                update.schedules.insert(name.clone(), None);
            }
        }

        let schedule = if self.remove {
            None
        } else {
            Some(self.read(state, pool)?)
        };
        update.schedules.insert(self.name.clone(), schedule);
        Ok(Intent::Command(CommandKind::SetPool(Box::new(update))))
    }
}

impl SetSchedule {
    /// Builds and validates the schedule. Sizes such as `+100` are relative to the pool's current one.
    fn read(&self, state: &State<'_>, pool: &Pool) -> Result<Schedule, Diagnostic> {
        let current = pool.installed_capacity();
        let max_memory = self.max_memory.map(|change| usable_maximum(pool, change));
        let schedule = Schedule {
            during: state.window(self.during.as_deref())?,
            from: state.moment(self.from.as_deref())?,
            until: state.moment(self.until.as_deref())?,
            lead: self.lead.map_or(Schedule::default().lead, |lead| lead.0),
            min: resolve_limit(current, self.min_cores, self.min_memory, self.min_gpus)?,
            max: resolve_limit(current, self.max_cores, max_memory, self.max_gpus)?,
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

/// Converts a decrease of installed memory into a maximum of usable memory, so that `-128GiB` is met
/// by removing one server that reports 125 GiB.
fn usable_maximum(pool: &Pool, change: SizeChange<Bytes>) -> SizeChange<Bytes> {
    let SizeChange::Less(decrease) = change else {
        return change;
    };
    let decrease = Capacity::new(0, decrease);
    let installed = pool.installed_capacity().saturating_sub(decrease);
    let usable = pool
        .capacity()
        .saturating_sub(replace::sufficient(decrease));
    SizeChange::To(installed.min(usable).memory)
}

/// Resolves a scheduled minimum or maximum against the pool's `current` size.
///
/// Zero stands for a resource without a limit, so an explicit zero is rejected.
fn resolve_limit(
    current: Capacity,
    cores: Option<SizeChange<u32>>,
    memory: Option<SizeChange<Bytes>>,
    gpus: Option<SizeChange<u32>>,
) -> Result<Capacity, Diagnostic> {
    let cores = cores.map(|change| saturating_total(change, current.cores));
    let memory = memory.map(|change| Bytes(change.total(current.memory.0)).floor_mib());
    let gpus = gpus.map(|change| saturating_total(change, current.gpus));

    if cores == Some(0) || memory == Some(Bytes(0)) || gpus == Some(0) {
        return Err(Diagnostic::invalid_input(
            "a scheduled limit cannot be zero",
            "omit it, or keep at least one worker",
        ));
    }
    Ok(Capacity::new(cores.unwrap_or(0), memory.unwrap_or_default()).with_gpus(gpus.unwrap_or(0)))
}

fn saturating_total(change: SizeChange<u32>, current: u32) -> u32 {
    u32::try_from(change.total(current.into())).unwrap_or(u32::MAX)
}

/// Checks the schedules of `pool`, which has `update` applied, and describes what they will do.
pub(super) fn preview(
    context: &Context<'_>,
    pool: &Pool,
    update: &PoolUpdate,
    preview: &mut Preview,
) -> Result<(), Diagnostic> {
    let Context { snapshot, now, .. } = *context;

    // Removing a schedule, or changing an unrelated setting, needs no validation.
    if update.automation != AutomationUpdate::default()
        || update.schedules.values().any(Option::is_some)
    {
        pool.validate_schedules(now)?;
    }
    if update.schedules.is_empty() {
        return Ok(());
    }

    // Keep a typed confirmation that another part of the update requires.
    preview.confirm.get_or_insert(Confirmation::Yes);

    // Pools compete for spares, so the forecast covers the whole fleet with the updated pool.
    let mut fleet = snapshot.fleet.clone();
    fleet.pools.insert(pool.name.clone(), pool.clone());
    let planning = PlanContext {
        fleet: &fleet,
        observed: &snapshot.observed,
        now,
        site: context.site,
        simulates_drains: true,
    };
    let forecast = CapacityForecast::new(&planning);
    let unchanged = PlanContext {
        fleet: &snapshot.fleet,
        ..planning
    };
    let baseline = CapacityForecast::new(&unchanged);

    let mut effective_from = BTreeSet::new();
    for (name, schedule) in &update.schedules {
        let Some(schedule) = schedule else {
            preview.explain(&format!("Removes schedule {name}."));
            effective_from.insert(now);
            continue;
        };
        preview.explain(&format!("Schedule {name}: {}.", schedule.describe()));
        if let Some(period) = schedule.next(now) {
            describe(&forecast, pool, schedule, period.start.max(now), preview);
            let lead_start = period.start.saturating_sub(schedule.lead);
            effective_from.insert(lead_start.unwrap_or(now).max(now));
        }
    }
    preview.warnings.extend(overbooking_warnings(
        &forecast,
        &baseline,
        pool,
        &effective_from,
    ));

    preview.explain(&match pool.settings.automation.autoscale {
        AutomationMode::Auto => "Outside its schedules, autoscaling sizes the pool.".to_owned(),
        _ if pool.is_resized_by_schedule() => format!(
            "Outside its schedules, the pool returns to {}.",
            pool.base_size()
        ),
        _ => "Outside its schedules, the pool returns to its current size.".to_owned(),
    });
    Ok(())
}

/// Describes the first period of `schedule`, which begins at `start`.
fn describe(
    forecast: &CapacityForecast<'_>,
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

    if let Some(fit) = schedule.fit
        && own.shortfall.is_none()
        && let Some(cluster) = forecast.context.observed.reachable_cluster(&pool.name)
    {
        let pod_capacity = PodCapacity::of(&forecast.context, pool, cluster);
        let workers: Vec<_> = own
            .workers
            .iter()
            .map(|(name, capacity)| (name, *capacity))
            .collect();
        preview
            .warnings
            .extend(pod_capacity.crowding(fit, &workers));
    }

    // A scoped token has root on the servers that join its pool, which restricts their later use.
    let added = own
        .workers
        .keys()
        .filter(|name| !pool.members.contains_key(*name) && !fleet.tenancies.contains_key(*name));
    let count = added.count();
    if count > 0
        && let Some(scope) = fleet.scopes_of(&pool.name).first()
    {
        let servers = format::count(count, "more server");
        preview.warnings.push(format!("restricts {servers} to the pools of {scope}; other pools can use them only after a reinstallation"));
    }
}

/// Describes the first shortfall of each pool in the weeks from `starts`. A shortfall that the change to
/// `pool` causes or worsens takes precedence over one that `baseline` has too.
fn overbooking_warnings(
    forecast: &CapacityForecast<'_>,
    baseline: &CapacityForecast<'_>,
    pool: &Pool,
    starts: &BTreeSet<Timestamp>,
) -> Vec<String> {
    let weeks = || starts.iter().map(|start| *start..*start + forecast::WEEK);
    let before: Vec<_> = weeks().flat_map(|week| baseline.periods(week)).collect();

    let mut warnings = BTreeMap::new();
    let mut harms = BTreeMap::new();
    for (period, prediction) in weeks().flat_map(|week| forecast.periods(week)) {
        for (name, predicted) in prediction.pools {
            let Some(shortfall) = &predicted.shortfall else {
                continue;
            };
            let time = period.start.strftime("%a %F %R UTC");
            let subject = visible_name(forecast.context.fleet, &pool.name, &name);

            let was_larger = before
                .iter()
                .filter(|(other, _)| overlap(other, &period))
                .filter_map(|(_, earlier)| earlier.pools.get(&name))
                .any(|earlier| !predicted.capacity().covers(earlier.capacity()));
            if was_larger && name != pool.name {
                let text = format!(
                    "overbooked from {time}: because of this change, {subject} {shortfall}"
                );
                harms.entry(name).or_insert(text);
            } else {
                let text = format!("overbooked from {time}: {subject} {shortfall}");
                warnings.entry(name).or_insert(text);
            }
        }
    }

    warnings.extend(harms);
    let own = warnings.remove(&pool.name);
    let mut warnings: Vec<_> = own.into_iter().chain(warnings.into_values()).collect();
    if let Some(last) = warnings.last_mut() {
        last.push_str("; see `pooldeck fleet capacity`");
    }
    warnings
}

/// Returns the name of `other`, unless a token that can see the preview for `pool` may not see it.
fn visible_name<'a>(fleet: &Fleet, pool: &PoolName, other: &'a PoolName) -> &'a str {
    let mut scopes = fleet.read_scopes.iter();
    if scopes.any(|scope| scope.covers(pool) && !scope.covers(other)) {
        "another pool"
    } else {
        other.as_str()
    }
}
