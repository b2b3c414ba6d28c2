//! The automation settings and decisions in the output of `pool show`.

use std::collections::BTreeMap;

use jiff::Timestamp;
use pooldeck_model::{
    Automation, AutomationMode, Hint, Pool, SuggestedCommand, pool::schedule::ScheduleSpec,
};
use pooldeck_state::store::{
    decision::{Decision, DecisionState},
    snapshot::Snapshot,
};
use pooldeck_status::automation::{decisions, explain};
use schemars::JsonSchema;
use serde::Serialize;

/// The settings of `pool set`. A limit that is not set is `null`.
#[derive(Serialize, JsonSchema)]
pub struct AutomationJson {
    auto_heal: AutomationMode,
    heal_after_seconds: i64,
    autoscale: AutomationMode,
    min_cores: Option<u32>,
    max_cores: Option<u32>,
    min_memory_bytes: Option<u64>,
    max_memory_bytes: Option<u64>,
    headroom_percent: u8,
    scale_down_utilization_percent: u8,
    scale_down_unneeded_seconds: i64,
    scale_down_delay_after_add_seconds: i64,
    priority: i32,
    renew_certs: AutomationMode,
    /// By name, in the format of the pools file.
    schedules: BTreeMap<String, ScheduleSpec>,
    /// Empty if no captain is running.
    decisions: Vec<DecisionJson>,
}

#[derive(Serialize, JsonSchema)]
struct DecisionJson {
    automation: Automation,
    /// The failed worker that the decision concerns.
    server: Option<String>,
    state: DecisionState,
    reason: String,
    /// When a grace period or cooldown ends.
    due: Option<Timestamp>,
    hint: Option<String>,
    /// The commands that `hint` suggests.
    remedies: Vec<SuggestedCommand>,
    /// The equivalent of the proposed or starting run.
    command: Option<String>,
}

impl DecisionJson {
    fn new(decision: &Decision, now: Timestamp) -> Self {
        let verdict = &decision.verdict;
        Self {
            automation: decision.automation,
            server: decision.server.as_ref().map(ToString::to_string),
            state: verdict.state,
            reason: explain(verdict, now),
            due: verdict.due,
            hint: verdict.hint.as_deref().map(str::to_owned),
            remedies: verdict
                .hint
                .iter()
                .flat_map(Hint::remedies)
                .cloned()
                .collect(),
            command: verdict.request().map(ToString::to_string),
        }
    }
}

impl AutomationJson {
    /// Combines a pool's automation settings with the captain's current decisions about it.
    pub fn new(snapshot: &Snapshot, pool: &Pool, now: Timestamp) -> Self {
        let settings = &pool.settings.automation;
        let (min_cores, min_memory) = settings.min.constraints();
        let (max_cores, max_memory) = settings.max.constraints();

        let schedules = pool
            .schedules
            .iter()
            .map(|(name, schedule)| (name.to_string(), schedule.into()));
        let decisions = decisions(snapshot, now)
            .iter()
            .filter(|decision| decision.pool == pool.name)
            .map(|decision| DecisionJson::new(decision, now));

        Self {
            auto_heal: settings.auto_heal,
            heal_after_seconds: settings.heal_after.as_secs(),
            autoscale: settings.autoscale,
            min_cores,
            max_cores,
            min_memory_bytes: min_memory.map(Into::into),
            max_memory_bytes: max_memory.map(Into::into),
            headroom_percent: settings.headroom,
            scale_down_utilization_percent: settings.scale_down_utilization,
            scale_down_unneeded_seconds: settings.scale_down_unneeded_time.as_secs(),
            scale_down_delay_after_add_seconds: settings.scale_down_delay_after_add.as_secs(),
            priority: settings.priority,
            renew_certs: settings.renew_certs,
            schedules: schedules.collect(),
            decisions: decisions.collect(),
        }
    }
}
