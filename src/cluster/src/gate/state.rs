//! What a run's gates have seen, which is stored in the `ConfigMap` `kube-system/pooldeck-gate-run-ID`.
//!
//! | Key | Value |
//! |---|---|
//! | `opened` | `RUN STEP UNIX_TIME` of the gate that opened last |
//! | `available` | A line `WORKLOAD PREVIOUS MOST` for each workload |
//! | `idle` | `true` if the run's nodes ran only network daemons at its first gate |
//! | `stopped` | The pods that a shutdown has stopped |
//! | `result` | The findings of that gate, as JSON |

use std::collections::BTreeMap;

use jiff::Timestamp;
use pooldeck_model::cluster::{
    scheduling::Workload,
    unavailable_workload::{GateFinding, Replicas},
};

use crate::{
    StepError,
    api::{ApiResult, ClusterRead},
    context::Context,
    drain::record,
    objects::ConfigMap,
    shutdown::stopped_pods::StoppedPod,
    state_size::join_lines,
    variables::Variables,
};

const NAME_PREFIX: &str = "pooldeck-gate-run-";

#[derive(Debug, Clone)]
pub struct GateState {
    /// `None` until a gate of this run has opened. The other fields are then empty.
    pub opened: Option<Opening>,
    pub available: BTreeMap<Workload, AvailablePods>,
    /// See [`are_nodes_idle`](super::stability::are_nodes_idle).
    pub are_nodes_idle: bool,
    pub stopped: Vec<StoppedPod>,
    /// `None` if they cannot be read.
    pub findings: Option<Vec<GateFinding>>,
    map: ConfigMap,
}

#[derive(Debug, Clone)]
pub struct Opening {
    pub step: String,
    pub at: Timestamp,
}

/// The available pods of a workload at the run's gates.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct AvailablePods {
    /// When the latest gate opened.
    pub previous: u32,
    /// The most at any gate.
    pub most: u32,
}

impl AvailablePods {
    pub const fn always(pods: u32) -> Self {
        Self {
            previous: pods,
            most: pods,
        }
    }
}

impl GateState {
    pub async fn load(api: &dyn ClusterRead, variables: Variables<'_>) -> ApiResult<Self> {
        // Only a run from before store format 22 names its `ConfigMap`, which it shares with others.
        let name = match variables.text("GATE_STATE") {
            "" => format!("{NAME_PREFIX}{}", variables.run()),
            name => name.to_owned(),
        };
        let mut map = api
            .config_map(&name)
            .await?
            .unwrap_or_else(|| ConfigMap::named(&name));

        let opened = parse_opening(map.get("opened"), variables.run());
        if opened.is_none() {
            map.data.clear();
        }
        Ok(Self {
            opened,
            available: map
                .get("available")
                .lines()
                .filter_map(parse_available)
                .collect(),
            are_nodes_idle: map.get("idle") == "true",
            stopped: StoppedPod::parse_all(map.get("stopped")),
            findings: serde_json::from_str(map.get("result")).ok(),
            map,
        })
    }

    /// Records that the step's gate has opened, with the pods that each workload has now.
    pub async fn open(
        &mut self,
        context: &Context<'_>,
        counts: &BTreeMap<Workload, Replicas>,
        findings: Vec<GateFinding>,
    ) -> Result<(), StepError> {
        let earlier = std::mem::take(&mut self.available);
        for (workload, replicas) in counts {
            let most = earlier.get(workload).map_or(0, |pods| pods.most);
            let pods = AvailablePods {
                previous: replicas.available,
                most: most.max(replicas.available),
            };
            if pods.most > 0 || workload.is_job() {
                self.available.insert(workload.clone(), pods);
            }
        }

        self.findings = Some(findings);
        self.save(context, context.api.now()).await
    }

    /// Stores the state as that of the step's gate, which opened at `opened_at`.
    pub async fn save(
        &mut self,
        context: &Context<'_>,
        opened_at: Timestamp,
    ) -> Result<(), StepError> {
        let variables = context.variables;
        let opened = format!(
            "{} {} {}",
            variables.run(),
            variables.text("STEP"),
            opened_at.as_second()
        );
        let available = self.available.iter().map(|(workload, pods)| {
            let line = format!("{} {} {}", workload.key(), pods.previous, pods.most);
            (workload.namespace.as_str(), line)
        });

        self.map.set("opened", opened);
        self.map.set("available", join_lines(available));
        self.map.set("idle", self.are_nodes_idle.to_string());
        self.map.set("stopped", StoppedPod::to_text(&self.stopped));
        self.map
            .set("result", serde_json::json!(self.findings).to_string());
        context
            .save("record the state of the workloads", &mut self.map)
            .await
    }
}

/// Returns `None` unless a gate of `run` has written `text`.
fn parse_opening(text: &str, run: &str) -> Option<Opening> {
    let [owner, step, time] = text.split(' ').collect::<Vec<_>>()[..] else {
        return None;
    };
    let opening = Opening {
        step: step.to_owned(),
        at: Timestamp::from_second(time.parse().ok()?).ok()?,
    };
    (owner == run).then_some(opening)
}

fn parse_available(line: &str) -> Option<(Workload, AvailablePods)> {
    let [key, previous, most] = line.split(' ').collect::<Vec<_>>()[..] else {
        return None;
    };
    let previous = previous.parse().ok()?;
    let most = most.parse::<u32>().ok()?.max(previous);
    Some((Workload::from_key(key)?, AvailablePods { previous, most }))
}

/// Deletes the state of the earlier runs that have ended. If that fails, the next run tries again.
///
/// A run cannot delete its own, because its last check reads that. Later runs are left alone, because
/// one may have passed this run.
pub async fn delete_ended(context: &Context<'_>) {
    let variables = context.variables;
    let still_open = variables.words("PASSED_RUNS");

    for map in context.api.config_maps(None).await.unwrap_or_default() {
        let Some(run) = map.name.strip_prefix(NAME_PREFIX) else {
            continue;
        };
        let is_earlier = run
            .parse::<u64>()
            .is_ok_and(|id| id < variables.number("RUN"));
        if !is_earlier || still_open.contains(run) {
            continue;
        }

        // A cancelled run also leaves the records of its drains. They are deleted first, because a
        // later attempt finds the run by its gate state.
        if record::delete_all(context, run).await {
            context.discard(&map).await;
        }
    }
}
