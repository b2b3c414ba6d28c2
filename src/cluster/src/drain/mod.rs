//! Drains a node through the eviction API. This folder has the whole policy.
//!
//! A drain repeats one round until the node is empty. It reads the cluster again for each round.
//!
//! 1. `candidate`: which pods must leave, and what each of them loses. If any would lose data
//!    without the operator's consent, nothing is evicted.
//! 2. `replicas`: how many healthy pods each workload has, and how many it needs.
//! 3. `order`: which pods are evicted now, and which workloads the drain waits for. **Start here.**
//! 4. `record`: what the workloads had before, which is stored before their first eviction.
//! 5. `replace_first`: how a Deployment's last Ready pod keeps serving while its replacement starts.
//! 6. `eviction`: the requests, what holds a pod that stays, and what `force` does about it.
//!
//! An attempt ends after 20 seconds without progress, or after a minute. `waits` then decides whether
//! waiting longer is pointless. Once the node is empty, `finish` waits for its volumes to detach and,
//! before a removal, for the pool's own gates.
//!
//! The first three are pure functions. `settings` lists what the plan and the operator contribute.

mod candidate;
mod eviction;
mod finish;
mod order;
pub(crate) mod record;
mod replace_first;
mod replicas;
mod settings;
mod waits;

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use jiff::SignedDuration;
use pooldeck_model::cluster::{blocked_pod::BlockedPod, scheduling::Workload};

use self::{
    candidate::Candidate,
    order::Wait,
    record::{Record, StoredRecord},
    replicas::Workloads,
    settings::Settings,
};
pub(crate) use self::{finish::await_detach, replace_first::restore_pods};
use crate::{
    Check, StepError,
    api::{ApiResult, ClusterRead, PodQuery},
    context::Context,
    objects::{Budget, Job, Node, Pod, Volume},
    variables::Variables,
};

/// An attempt ends when no pod has left or changed for this long.
const IDLE_LIMIT: Duration = Duration::from_secs(20);

/// The captain journals what blocks a drain when an attempt ends, so changing pods must not prolong one.
const ATTEMPT_LIMIT: Duration = Duration::from_mins(1);

/// Most pods leave within this time, so the drain polls quickly, and does not log what is blocked.
const QUICK_PHASE: Duration = Duration::from_secs(3);
const QUICK_POLL: Duration = Duration::from_millis(250);
const SLOW_POLL: Duration = Duration::from_secs(1);

pub(crate) async fn check(
    api: &dyn ClusterRead,
    variables: Variables<'_>,
) -> Result<Check, StepError> {
    let settings = Settings::new(variables);
    let name = settings.node;

    let node = api.node(name).await?;
    if node.as_ref().is_some_and(|node| !node.unschedulable) {
        return Ok(Check::Unsatisfied(format!("node `{name}` is not cordoned")));
    }

    let pods = api.pods(PodQuery::on_node(name)).await?;
    let left = candidate::select(pods, node.as_ref(), &settings).len();
    if left > 0 {
        return Ok(Check::Unsatisfied(format!(
            "{left} pods remain on node `{name}`"
        )));
    }

    // Without a record, the run has evicted nothing.
    if settings.is_paced
        && Record::of_node(api, variables)
            .await?
            .is_some_and(|record| !record.is_done)
    {
        return Ok(Check::Unsatisfied(
            "the evicted workloads are not verified yet".to_owned(),
        ));
    }
    Ok(Check::SATISFIED)
}

pub(crate) async fn apply(context: &Context<'_>) -> Result<(), StepError> {
    let result = attempt(context).await;

    // The next attempt may be days away, and no rollout would update a released pod until then.
    if matches!(result, Err(StepError::Failed(_) | StepError::Transient(_))) {
        restore_pods(context, context.variables.node()).await?;
    }
    result
}

async fn attempt(context: &Context<'_>) -> Result<(), StepError> {
    let api = context.api;
    let settings = Settings::new(context.variables);
    let mut drain = Drain {
        context,
        stored: StoredRecord::load(context, settings.is_paced).await?,
        settings,
        volumes: Vec::new(),
        known_claims: BTreeSet::new(),
    };
    drain.outlast_cordon().await?;

    let mut idle_since = api.elapsed();
    let mut previous_pods = Vec::new();
    let mut logged = Vec::new();
    loop {
        let round = drain.round().await?;
        if round.remaining.is_empty() && round.waits.is_empty() {
            break;
        }

        if round.remaining != previous_pods {
            idle_since = api.elapsed();
            previous_pods.clone_from(&round.remaining);
        }
        let idle = api.elapsed().saturating_sub(idle_since);
        if idle >= IDLE_LIMIT || api.elapsed() >= ATTEMPT_LIMIT || drain.is_overdue() {
            return Err(drain.end_attempt(round).await?);
        }

        if idle >= QUICK_PHASE && round.blocked != logged {
            drain.report(round.remaining.len(), round.blocked.clone());
            logged = round.blocked;
        }
        api.sleep(if idle < QUICK_PHASE {
            QUICK_POLL
        } else {
            SLOW_POLL
        })
        .await;
    }

    drain.finish().await
}

/// One attempt of a drain.
struct Drain<'a> {
    context: &'a Context<'a>,
    settings: Settings<'a>,
    stored: StoredRecord,
    volumes: Vec<Volume>,
    /// The claims that the node's pods had when `volumes` was listed.
    known_claims: BTreeSet<String>,
}

/// The state after one round.
struct Round {
    /// The UID of each pod that has yet to leave, and whether it is terminating.
    remaining: Vec<(String, bool)>,
    blocked: Vec<BlockedPod>,
    waits: Vec<Wait>,
    observation: Observation,
}

/// The pods and Jobs of the namespaces that a paced drain affects.
#[derive(Default)]
struct Observation {
    pods: Vec<Pod>,
    jobs: BTreeMap<Workload, Job>,
    /// The records of the other drains whose evictions count together with these.
    peers: Vec<Record>,
}

impl Drain<'_> {
    /// Waits a second if a pod's replacement could otherwise not be told from the pod. A replacement is
    /// newer than the cordon, but timestamps have a resolution of one second.
    async fn outlast_cordon(&self) -> Result<(), StepError> {
        let api = self.context.api;
        let cordoned_at = self
            .cordoned_node()
            .await?
            .and_then(|node| node.cordoned_at());
        if cordoned_at
            .is_some_and(|at| api.now().duration_since(at) >= SignedDuration::from_secs(1))
        {
            return Ok(());
        }

        let pods = api.pods(PodQuery::on_node(self.settings.node)).await?;
        if pods
            .iter()
            .any(|pod| pod.ignores_cordon && !pod.workload.is_node_bound())
        {
            api.sleep(Duration::from_secs(1)).await;
        }
        Ok(())
    }

    /// Observes the cluster, and evicts the pods whose turn it is.
    async fn round(&mut self) -> Result<Round, StepError> {
        let node = self.cordoned_node().await?;
        let candidates = self.candidates(node.as_ref()).await?;
        let mut round = Round {
            remaining: candidates.iter().map(Candidate::progress).collect(),
            blocked: candidate::without_consent(&candidates, &self.settings),
            waits: Vec::new(),
            observation: Observation::default(),
        };
        if !round.blocked.is_empty() || self.restore_protected(&candidates).await? {
            return Ok(round);
        }

        round.observation = self.observe(&candidates).await?;
        let Observation { pods, jobs, peers } = &round.observation;
        let now = self.context.api.now();
        let record = &mut self.stored.record;
        record.note_interrupted_jobs(jobs, pods, self.settings.node);

        let workloads = Workloads::count(pods, jobs, record, peers, &self.settings, now);
        let decision = order::decide(&candidates, &workloads, &self.settings, now);
        round.blocked = self
            .carry_out(&decision, &workloads, &round.observation)
            .await?;
        round
            .blocked
            .extend(self.explain_terminating(&candidates, node.as_ref()).await?);
        round.waits = decision.waits;
        Ok(round)
    }

    /// Reads the Node. Without its cordon, evicted pods could return to it.
    async fn cordoned_node(&self) -> Result<Option<Node>, StepError> {
        match self.context.own_node().await? {
            Some(node) if !node.unschedulable => Err(StepError::transient(
                format!("node `{}` was uncordoned outside pooldeck", node.name),
                "cordon it again to continue the drain",
            )),
            node => Ok(node),
        }
    }

    /// Returns the pods that must leave, with their volumes and budgets.
    async fn candidates(&mut self, node: Option<&Node>) -> ApiResult<Vec<Candidate>> {
        let api = self.context.api;
        let pods = api.pods(PodQuery::on_node(self.settings.node)).await?;
        let mut candidates = candidate::select(pods, node, &self.settings);
        let active = || {
            candidates
                .iter()
                .map(|candidate| &candidate.pod)
                .filter(|pod| pod.is_active())
        };

        // A pool can have many thousands of volumes, and a bound claim keeps its volume.
        let claims: BTreeSet<_> = active()
            .flat_map(|pod| pod.claims.iter().cloned())
            .collect();
        if !claims.is_subset(&self.known_claims) {
            self.volumes = api.volumes().await?;
            self.known_claims = claims;
        }

        let namespaces: BTreeSet<_> = active().map(|pod| pod.namespace.clone()).collect();
        let mut budgets = Vec::<Budget>::new();
        for namespace in &namespaces {
            budgets.extend(api.budgets(Some(namespace)).await?);
        }

        for candidate in &mut candidates {
            candidate.add_details(&self.volumes, &budgets, self.settings.node);
        }
        Ok(candidates)
    }

    /// Reads the workloads that have a pod on the node, or had one that this drain has evicted.
    async fn observe(&self, candidates: &[Candidate]) -> ApiResult<Observation> {
        let api = self.context.api;
        let mut observation = Observation::default();
        if !self.settings.is_paced {
            return Ok(observation);
        }

        let mut workloads: BTreeSet<_> = self.stored.record.evicted.keys().cloned().collect();
        workloads.extend(
            candidates
                .iter()
                .map(|candidate| candidate.pod.replaced_by()),
        );
        let namespaces: BTreeSet<_> = workloads
            .iter()
            .map(|workload| &workload.namespace)
            .collect();

        for namespace in namespaces {
            // Jobs are read before pods, so that each success that a Job has counted is visible in its pod.
            if workloads
                .iter()
                .any(|workload| workload.namespace == *namespace && workload.is_job())
            {
                let jobs = api.jobs(Some(namespace)).await?;
                observation
                    .jobs
                    .extend(jobs.into_iter().map(|job| (job.workload.clone(), job)));
            }
            observation
                .pods
                .extend(api.pods(PodQuery::in_namespace(namespace)).await?);
        }

        // Another drain writes its record before it evicts, so this order cannot miss a pod that it took.
        // The predicted losses of a removal cover all its drains, so they count from the first one.
        if self.settings.removes_node || self.settings.batch.len() > 1 {
            let records = Record::of_run(api, self.context.variables.run()).await?;
            observation.peers = records
                .into_iter()
                .filter(|(node, _)| {
                    self.settings.removes_node || self.settings.batch.contains(node.as_str())
                })
                .map(|(_, record)| record)
                .collect();
        }
        Ok(observation)
    }

    fn is_overdue(&self) -> bool {
        self.context.waited() >= self.settings.deadline
    }

    /// Logs what holds up the drain, and tells the captain.
    fn report(&self, remaining: usize, blocked: Vec<BlockedPod>) {
        self.context.log(format!("pods remaining: {remaining}"));
        for pod in &blocked {
            self.context.log(pod.to_string());
        }
        self.context.reporter.report_blocked(blocked);
    }

    async fn save(&mut self) -> Result<(), StepError> {
        self.stored.save(self.context).await
    }
}
