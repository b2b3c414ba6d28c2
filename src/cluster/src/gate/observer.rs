//! Counts the available pods of every workload for a gate, and finds out why some are missing.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use jiff::Timestamp;
use pooldeck_model::cluster::{scheduling::Workload, unavailable_workload::Replicas};

use super::{
    availability::{self, Shortfall},
    stability,
    state::{AvailablePods, GateState},
};
use crate::{
    api::{ApiResult, PodQuery},
    cause::{Cause, CauseKind},
    context::Context,
    drain::record::Record,
    objects::{Job, Pod},
    shutdown::stopped_pods,
};

/// How many workloads get a cause. Finding one takes several requests.
const MAX_DIAGNOSED: usize = 3;

/// How long a cause is reused.
const CAUSE_LIFETIME: Duration = Duration::from_secs(15);

#[derive(Debug, Default)]
pub struct Observation {
    pub counts: BTreeMap<Workload, Replicas>,
    /// Those with the fewest available pods come first.
    pub shortfalls: Vec<Shortfall>,
    /// See [`stability::last_start`]. Only an attempt's first observation covers all namespaces.
    pub last_start: Option<Timestamp>,
}

impl Observation {
    /// Returns the shortfalls whose cause was looked for, which omits what a shutdown has lost for good.
    pub fn diagnosed(&self) -> impl Iterator<Item = &Shortfall> {
        let open = self
            .shortfalls
            .iter()
            .filter(|shortfall| !is_settled(shortfall));
        open.take(MAX_DIAGNOSED)
    }

    pub fn ended_by_shutdown(&self) -> impl Iterator<Item = &Shortfall> {
        let settled = self
            .shortfalls
            .iter()
            .filter(|shortfall| is_settled(shortfall));
        settled.filter(|shortfall| shortfall.cause.kind == CauseKind::Ended)
    }
}

/// Returns whether the shortfall is a pod that a shutdown has stopped, and that will not start by itself.
fn is_settled(shortfall: &Shortfall) -> bool {
    shortfall.follows_shutdown && shortfall.cause.kind != CauseKind::Starting
}

pub struct Observer<'a> {
    context: &'a Context<'a>,
    state: &'a GateState,
    drains: &'a Record,
    /// The namespaces whose pods matter. It is `None` until all pods have been listed once.
    namespaces: Option<BTreeSet<String>>,
    /// Each with the time at which it was found.
    causes: BTreeMap<Workload, (Duration, Cause)>,
}

impl<'a> Observer<'a> {
    pub const fn new(context: &'a Context<'a>, state: &'a GateState, drains: &'a Record) -> Self {
        Self {
            context,
            state,
            drains,
            namespaces: None,
            causes: BTreeMap::new(),
        }
    }

    pub async fn observe(&mut self) -> ApiResult<Observation> {
        let Context { api, variables, .. } = *self.context;
        let is_final = variables.flag("FINAL");

        let mut counts = self.count_controllers().await?;
        let pods = self.list_pods().await?;
        counts.extend(self.count_by_pods(&pods).await);
        for budget in api.budgets(None).await? {
            counts.extend(
                availability::count_budget(&budget).map(|replicas| (budget.workload(), replicas)),
            );
        }
        let jobs = self.evicted_jobs().await?;
        for job in &jobs {
            counts.extend(
                self.drains
                    .job_progress(job, job.ready)
                    .map(|replicas| (job.workload.clone(), replicas)),
            );
        }
        self.discount_restarted(&mut counts, &pods);

        // The state is missing if it was deleted, or if every gate was skipped.
        let mut before = self.state.available.clone();
        if is_final && self.state.opened.is_none() {
            for (workload, replicas) in &counts {
                before.insert(workload.clone(), AvailablePods::always(replicas.wanted));
            }
        }

        let predicted = variables.pod_counts(&["PREDICTED_LOSSES"]);
        let mut shortfalls = availability::shortfalls(&counts, &before, &predicted);
        if is_final {
            let missing = stopped_pods::find_missing(api, &self.state.stopped, variables).await?;
            shortfalls.extend(missing.into_iter().map(|(workload, cause)| Shortfall {
                workload,
                available: 0,
                needed: 1,
                at_previous_gate: 1,
                cause,
                follows_shutdown: true,
            }));
        }
        shortfalls.sort_by_cached_key(|shortfall| (shortfall.available, shortfall.workload.key()));

        let open = shortfalls
            .iter_mut()
            .filter(|shortfall| !is_settled(shortfall));
        for shortfall in open.take(MAX_DIAGNOSED) {
            shortfall.cause = self.cause(&shortfall.workload, &jobs).await?;
        }

        let previous_gate = self.state.opened.as_ref().map(|opened| opened.at);
        Ok(Observation {
            counts,
            shortfalls,
            last_start: stability::last_start(
                &pods,
                self.drains,
                previous_gate.unwrap_or_default(),
            ),
        })
    }

    /// Counts the Deployments, `StatefulSet`s and `DaemonSet`s.
    async fn count_controllers(&self) -> ApiResult<BTreeMap<Workload, Replicas>> {
        let Context { api, variables, .. } = *self.context;

        let mut down_on_skipped = BTreeMap::<Workload, u32>::new();
        for node in variables.words("SKIPPED") {
            for pod in api.pods(PodQuery::on_node(node)).await? {
                if pod.workload.is_node_bound() && !pod.readiness.is_ready() {
                    *down_on_skipped.entry(pod.workload).or_default() += 1;
                }
            }
        }

        let mut counts = BTreeMap::new();
        for controller in api.controllers(None).await? {
            // A pod that does not tolerate its dead node's taints is misscheduled, and so already not wanted.
            let down = down_on_skipped
                .get(&controller.workload)
                .copied()
                .unwrap_or(0);
            let excused = down.saturating_sub(controller.misscheduled);
            let replicas = Replicas {
                wanted: controller.wanted.saturating_sub(excused),
                available: controller.available,
            };
            counts.insert(controller.workload, replicas);
        }
        Ok(counts)
    }

    /// Lists at least the pods of the workloads that were evicted, or are counted by their pods.
    ///
    /// No selector can find the latter, because operators copy the labels of the built-in controllers.
    /// All pods are therefore listed once, and after that only those namespaces.
    async fn list_pods(&mut self) -> ApiResult<Vec<Pod>> {
        let api = self.context.api;
        if let Some(namespaces) = &self.namespaces {
            let mut pods = Vec::new();
            for namespace in namespaces {
                pods.extend(api.pods(PodQuery::in_namespace(namespace)).await?);
            }
            return Ok(pods);
        }

        let pods = api.pods(PodQuery::default()).await?;
        let workloads = pods
            .iter()
            .map(Pod::replaced_by)
            .chain(self.state.available.keys().cloned());
        let mut followed: Vec<_> = workloads.filter(availability::is_counted_by_pods).collect();
        followed.extend(self.drains.evicted.keys().cloned());
        self.namespaces = Some(
            followed
                .into_iter()
                .map(|workload| workload.namespace)
                .collect(),
        );
        Ok(pods)
    }

    /// Counts the controllers that have no standard status.
    async fn count_by_pods(&self, pods: &[Pod]) -> Vec<(Workload, Replicas)> {
        let known = self.state.available.keys();
        let mut ready: BTreeMap<Workload, u32> =
            known.map(|workload| (workload.clone(), 0)).collect();
        for pod in pods.iter().filter(|pod| pod.is_ready()) {
            *ready.entry(pod.replaced_by()).or_default() += 1;
        }
        ready.retain(|workload, _| availability::is_counted_by_pods(workload));

        let mut counts = Vec::new();
        for (workload, available) in ready {
            let most = self
                .state
                .available
                .get(&workload)
                .map_or(0, |pods| pods.most);
            let mut wanted = most.max(available);

            // A controller that cannot be read, or does not say, is assumed to want its pods.
            if available < most
                && let Ok(Some(pods)) = self.context.api.wanted_pods(&workload).await
            {
                wanted = pods;
            }
            if wanted > 0 {
                counts.push((workload, Replicas { wanted, available }));
            }
        }
        counts
    }

    /// Reads the Jobs that the run's drains have evicted, unless they were deleted since.
    async fn evicted_jobs(&self) -> ApiResult<Vec<Job>> {
        let evicted = self
            .drains
            .evicted
            .keys()
            .filter(|workload| workload.is_job());
        let namespaces: BTreeSet<_> = evicted.map(|job| &job.namespace).collect();

        let mut jobs = Vec::new();
        for namespace in namespaces {
            jobs.extend(self.context.api.jobs(Some(namespace)).await?);
        }
        jobs.retain(|job| self.drains.evicted.contains_key(&job.workload));
        Ok(jobs)
    }

    /// Subtracts the replacements that are Ready, but may only be between two crashes.
    fn discount_restarted(&self, counts: &mut BTreeMap<Workload, Replicas>, pods: &[Pod]) {
        let now = self.context.api.now();
        let restarted = pods
            .iter()
            .filter(|pod| pod.is_ready() && !pod.is_healthy(now));

        for pod in restarted {
            // A pod that was crashing before the run may have been counted then too.
            let workload = pod.replaced_by();
            let before = self.drains.evicted.get(&workload);
            let is_replacement = before.is_some_and(|before| before.healthy > 0)
                && self
                    .drains
                    .started
                    .is_some_and(|started| pod.created_at >= started);
            if is_replacement && let Some(replicas) = counts.get_mut(&workload) {
                replicas.available = replicas.available.saturating_sub(1);
            }
        }
    }

    async fn cause(&mut self, workload: &Workload, evicted_jobs: &[Job]) -> ApiResult<Cause> {
        let api = self.context.api;
        let job = evicted_jobs.iter().find(|job| job.workload == *workload);
        let is_interrupted = self.drains.interrupted.contains(workload);
        if let Some(cause) = job.and_then(|job| Cause::of_job(job, is_interrupted)) {
            return Ok(cause);
        }

        if let Some((found_at, cause)) = self.causes.get(workload)
            && api.elapsed().saturating_sub(*found_at) < CAUSE_LIFETIME
        {
            return Ok(cause.clone());
        }

        let pods = api
            .pods(PodQuery::in_namespace(&workload.namespace))
            .await?;
        let cause = Cause::find(api, workload, &pods).await?;
        self.causes
            .insert(workload.clone(), (api.elapsed(), cause.clone()));
        Ok(cause)
    }
}
