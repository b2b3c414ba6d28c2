//! The part of an inspection that reads Kubernetes objects: the pool's gates, and the workloads that a
//! run has left unavailable. It uses the functions of the run's own gates.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use jiff::Timestamp;
use pooldeck_cluster::gate::{pool_gates, recovery};
use pooldeck_external::k8s::{ClusterApi, SessionError};
use pooldeck_model::{
    Pool, RunId, Script, ScriptVerb, Server,
    cluster::{
        control_plane::{ControlPlaneStatus, MAX_WORKLOADS},
        scheduling::Workload,
        unavailable_workload::Replicas,
    },
    pool::gate::{Gate, GateState},
    script::script_output,
};
use pooldeck_planner::plan::RunsOn;
use tokio::time::timeout;

use crate::captain_state::CaptainState;

/// The name of the session, which is no step.
const SESSION: &str = "inspect-objects";

/// The report on etcd waits for this inspection, so it must be short.
const TIME_LIMIT: Duration = Duration::from_secs(10);

pub struct ObjectInspection {
    api: Arc<dyn ClusterApi>,
    /// The control planes to try, each with the call that opens its session.
    control_planes: Vec<(Server, Script)>,
    gates: Vec<Gate>,
    workloads: Vec<Workload>,
}

/// What an [`ObjectInspection`] has found. It has a state for every gate, but omits a workload that it
/// could not count.
pub struct Objects {
    gates: BTreeMap<String, GateState>,
    workloads: BTreeMap<String, Replicas>,
}

impl ObjectInspection {
    pub fn new<'a>(
        state: &CaptainState,
        pool: &Pool,
        control_planes: impl Iterator<Item = &'a Server>,
        api: Arc<dyn ClusterApi>,
    ) -> Self {
        let env = state.env(RunId(0), Some(pool.name.clone()), "", Timestamp::UNIX_EPOCH);
        let control_planes = control_planes.map(|server| {
            let call = env.script(
                SESSION,
                ScriptVerb::Check,
                &server.name,
                RunsOn::ControlPlane,
            );
            (server.clone(), state.bind_to_machine(call, &server.name))
        });

        let disruptions = state.snapshot.disruptions(&pool.name);
        let keys = disruptions
            .iter()
            .map(|disruption| &disruption.workload.workload);
        Self {
            api,
            control_planes: control_planes.collect(),
            gates: pool.settings.patching.gates.clone(),
            workloads: keys
                .filter_map(|key| Workload::from_key(key))
                .take(MAX_WORKLOADS)
                .collect(),
        }
    }

    pub async fn run(self) -> Objects {
        let mut objects = Objects {
            gates: BTreeMap::new(),
            workloads: BTreeMap::new(),
        };
        if self.gates.is_empty() && self.workloads.is_empty() {
            return objects;
        }

        let outcome = timeout(TIME_LIMIT, self.read(&mut objects)).await;
        if let Err(error) = outcome.unwrap_or_else(|_| Err("timed out".to_owned())) {
            for gate in &self.gates {
                let unknown = || GateState::Unknown(error.clone());
                objects
                    .gates
                    .entry(gate.to_string())
                    .or_insert_with(unknown);
            }
        }
        objects
    }

    /// Fills `objects` through the first control plane that opens a session.
    async fn read(&self, objects: &mut Objects) -> Result<(), String> {
        let mut last_error = "no control plane is reachable over SSH".to_owned();
        for (server, call) in &self.control_planes {
            let session = match self.api.open_session(server, call).await {
                Ok(session) => session,
                Err(error) => {
                    last_error = match error {
                        SessionError::Transport(error) => error.summary(),
                        SessionError::Refused(refusal) => {
                            script_output::diagnose(&refusal.output).message
                        }
                    };
                    continue;
                }
            };

            // Gates come last, because a slow one would leave no time for the workloads.
            for workload in &self.workloads {
                if let Ok(replicas) = recovery::count(&*session, workload).await {
                    objects.workloads.insert(workload.key(), replicas);
                }
            }
            for gate in &self.gates {
                objects
                    .gates
                    .insert(gate.to_string(), pool_gates::state(&*session, gate).await);
            }
            return Ok(());
        }
        Err(last_error)
    }
}

impl Objects {
    pub fn add_to(self, status: ControlPlaneStatus) -> ControlPlaneStatus {
        ControlPlaneStatus {
            gates: self.gates,
            workloads: self.workloads,
            ..status
        }
    }
}
