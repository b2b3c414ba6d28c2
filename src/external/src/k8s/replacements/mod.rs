//! Asks the API server whether the pods of a workload would be replaced after an eviction.
//!
//! The captain sends a [`CheckRequest`] to a pool's watch, which publishes the results in its
//! snapshots. One pod stands for all that were created alike. For that pod, a check:
//!
//! 1. evicts it in a dry run (`api`);
//! 2. reads its controller, and builds the pod that the controller would create (`controller`, `job`);
//! 3. creates that pod in a dry run, in the controller's name (`api`, `quota`);
//! 4. compares it with the running pod, on which the scheduling prediction is based (`difference`); and
//! 5. looks up the objects that it refers to (`references`).
//!
//! A dry run passes through admission, but stores nothing.

mod api;
mod controller;
mod difference;
mod job;
mod queue;
mod quota;
mod references;
#[cfg(test)]
mod tests;

use std::{
    collections::{BTreeMap, BTreeSet},
    iter,
    sync::Arc,
    time::Duration,
};

use jiff::Timestamp;
use k8s_openapi::api::core::v1::Pod;
use kube::{Client, ResourceExt};
use pooldeck_model::cluster::{
    replacement::{ReplacementCheck, ReplacementFinding, ReplacementProblem},
    scheduling::Workload,
};
use serde_json::Value;
use tokio::{
    sync::Semaphore,
    task::JoinSet,
    time::{Instant, timeout},
};
use tracing::Instrument;

pub(super) use self::controller::revision;
pub use self::queue::{CheckQueue, CheckRequest, CheckRequests};
use self::{
    api::{Namespace, Response, if_permitted},
    controller::Controller,
};
use super::{
    pdb::{self, Eviction},
    snapshot::CachedObjects,
};

/// How many pods of a pool are checked at a time.
const CONCURRENT_PODS: usize = 8;

/// Exceeds the default `timeoutSeconds` of a webhook, so that the API server usually names it.
const POD_TIMEOUT: Duration = Duration::from_secs(15);

/// The Job controller removes this finalizer as soon as it has counted the pod.
const JOB_FINALIZER: &str = "batch.kubernetes.io/job-tracking";

/// A value, or the problem that ends the check of a pod.
type Checked<T> = Result<T, ReplacementProblem>;

/// Runs the checks of one watch.
pub(super) struct Checker {
    pub queue: CheckQueue,
    client: Client,
    slots: Arc<Semaphore>,
    /// Tasks, because the watch itself is busy for most of each second in a large cluster.
    running: JoinSet<ReplacementCheck>,
    /// When the checker last stopped being idle, and how many workloads it has finished since.
    busy_since: Instant,
    finished: usize,
}

/// The pods of a workload that were created alike.
struct PodGroup {
    /// The name of the pod that is checked.
    sample: String,
    /// A PodDisruptionBudget forbids the sample's eviction, which the snapshot already reports.
    is_blocked: bool,
    pods_by_node: BTreeMap<String, u32>,
}

/// How the API server admits a replacement.
enum Admission {
    /// Contains the pod as it would be created.
    Admitted(Value),
    /// The pod is admitted only once the running one has released its share of a quota.
    QuotaFull,
}

impl Checker {
    pub fn new(client: Client) -> Self {
        Self {
            queue: CheckQueue::default(),
            client,
            slots: Semaphore::new(CONCURRENT_PODS).into(),
            running: JoinSet::new(),
            busy_since: Instant::now(),
            finished: 0,
        }
    }

    pub fn is_idle(&self) -> bool {
        self.running.is_empty()
    }

    /// Starts the checks that the queue has ready.
    pub fn start_due(&mut self, objects: CachedObjects<'_>) {
        let due = self.queue.take_due();
        if due.is_empty() {
            return;
        }
        if self.is_idle() {
            self.busy_since = Instant::now();
            self.finished = 0;
        }

        let mut groups = group_pods(objects, &due.keys().collect());
        for (workload, at) in due {
            let groups = groups.remove(&workload).unwrap_or_default();
            let namespace = Namespace::new(self.client.clone(), &workload.namespace);
            let slots = Arc::clone(&self.slots);
            let check = async move {
                let groups = groups.into_values().collect();
                ReplacementCheck {
                    workload,
                    at,
                    findings: check_groups(&namespace, &slots, groups).await,
                }
            };
            self.running.spawn(check.in_current_span());
        }
    }

    /// Waits for a check, and records all that have finished. Returns `None` at once if none is running.
    pub async fn finish_next(&mut self) -> Option<()> {
        let first = self.running.join_next().await?;
        let others = iter::from_fn(|| self.running.try_join_next());
        for result in iter::once(first).chain(others) {
            match result {
                Ok(check) => self.queue.record(check),
                // Its workload stays unchecked until the watch restarts.
                Err(error) => tracing::warn!("the check of a workload failed: {error}"),
            }
            self.finished += 1;
        }

        if self.is_idle() {
            tracing::debug!(
                workloads = self.finished,
                elapsed_ms = self.busy_since.elapsed().as_millis(),
                "checked the replacements"
            );
        }
        Some(())
    }
}

/// Groups the scheduled pods of each of `workloads` by their [`revision`].
fn group_pods<'a>(
    objects: CachedObjects<'a>,
    workloads: &BTreeSet<&Workload>,
) -> BTreeMap<&'a Workload, BTreeMap<u64, PodGroup>> {
    let mut groups: BTreeMap<_, BTreeMap<_, _>> = BTreeMap::new();
    for (path, pod) in objects.pods {
        let workload = &pod.template.workload;
        let (Some(node), Some(info)) = (&pod.node, &pod.eviction) else {
            continue;
        };
        if !workloads.contains(workload) {
            continue;
        }

        let revisions = groups.entry(workload).or_default();
        let group = revisions.entry(info.revision).or_insert_with(|| {
            let eviction = objects
                .budgets
                .map(|budgets| pdb::predict(path, pod, budgets, Timestamp::now()));
            let (_, name) = path.split_once('/').unwrap_or_default();
            PodGroup {
                sample: name.to_owned(),
                is_blocked: matches!(eviction, Some(Eviction::Blocked(_))),
                pods_by_node: BTreeMap::new(),
            }
        });
        *group.pods_by_node.entry(node.clone()).or_default() += 1;
    }
    groups
}

/// Checks all groups of one workload, and returns one finding for each distinct problem.
async fn check_groups(
    namespace: &Namespace,
    slots: &Semaphore,
    groups: Vec<PodGroup>,
) -> Vec<ReplacementFinding> {
    let checks = groups
        .iter()
        .map(|group| check_group(namespace, slots, group));
    let results = futures::future::join_all(checks).await;

    let mut findings: Vec<ReplacementFinding> = Vec::new();
    for problem in results.iter().flatten() {
        if findings.iter().any(|finding| finding.problem == *problem) {
            continue;
        }

        let mut pods = BTreeMap::new();
        let mut is_common = true;
        for (group, problems) in groups.iter().zip(&results) {
            if !problems.contains(problem) {
                is_common = false;
                continue;
            }
            for (node, count) in &group.pods_by_node {
                *pods.entry(node.clone()).or_default() += count;
            }
        }

        findings.push(ReplacementFinding {
            problem: problem.clone(),
            // A problem of all pods stays true when they move.
            pods: (!is_common).then_some(pods),
        });
    }
    findings
}

/// Checks the group's sample once a slot is free. A failed check keeps what it has found so far.
async fn check_group(
    namespace: &Namespace,
    slots: &Semaphore,
    group: &PodGroup,
) -> Vec<ReplacementProblem> {
    let _slot = slots.acquire().await;

    let mut problems = Vec::new();
    match timeout(POD_TIMEOUT, check_pod(namespace, group, &mut problems)).await {
        Ok(Ok(())) => (),
        Ok(Err(problem)) => problems.push(problem),
        Err(_) => problems.push(api::not_checked("the API server did not respond in time")),
    }
    problems
}

/// Adds the problems of the group's sample to `problems`, until one makes the rest irrelevant.
async fn check_pod(
    namespace: &Namespace,
    group: &PodGroup,
    problems: &mut Vec<ReplacementProblem>,
) -> Checked<()> {
    let Some(running_json) = namespace.get("v1", "pods", &group.sample).await? else {
        return Err(api::not_checked("its pods changed during the check"));
    };
    let running: Pod = api::decode(&running_json)?;

    let controller = Controller::of(namespace, &running).await?;
    problems.extend(controller.problem(&running));

    // A drain waits until the pod is gone, and a dry run cannot show whether a finalizer is removed.
    if let Some(finalizer) = running
        .finalizers()
        .iter()
        .find(|name| *name != JOB_FINALIZER)
    {
        problems.push(api::uncertain(&format!(
            "the finalizer {finalizer} may delay the eviction"
        )));
    }

    // The dry run finds webhooks and policies that refuse evictions. A blocking budget is already known.
    if !group.is_blocked {
        let response = namespace.try_eviction(&group.sample).await;
        if let Some(Response::Refused(refusal)) = if_permitted(response, problems)? {
            problems.push(ReplacementProblem::EvictionRefused(refusal.reason()));
        }
    }

    // Admission can add containers and volumes, so the later checks prefer the admitted pod.
    let submitted = controller.replacement(namespace, &running).await?;
    let admission = admit(namespace, &controller, &submitted, &running).await;
    let admission = if_permitted(admission, problems)?;
    let admitted = match &admission {
        Some(Admission::Admitted(pod)) => Some(pod),
        Some(Admission::QuotaFull) | None => None,
    };
    let replacement: Pod = api::decode(admitted.unwrap_or(&submitted))?;

    // With a full quota, or for a template that is edited in place, only the template itself shows a
    // change.
    let compares_template =
        matches!(admission, Some(Admission::QuotaFull)) || controller.is_edited_in_place();
    let has_new_template = controller.has_new_revision(&running)
        || (compares_template && !difference::is_subset(&submitted["spec"], &running_json["spec"]));
    if has_new_template {
        problems.push(api::uncertain(
            "its template has changed since this pod started",
        ));
    } else if admitted.is_some()
        && let Some(difference) = difference::between(&running, &replacement)
    {
        problems.push(api::uncertain(&format!(
            "a new pod would have {difference}"
        )));
    }

    let spec = replacement.spec.unwrap_or_default();
    references::check(namespace, &spec, problems).await
}

/// Creates `pod` in a dry run, as the replacement of `running`. Fails if it is rejected.
async fn admit(
    namespace: &Namespace,
    controller: &Controller,
    pod: &Value,
    running: &Pod,
) -> Checked<Admission> {
    let refusal = match namespace.try_creation(pod, &controller.user()).await? {
        Response::Accepted(admitted) => return Ok(Admission::Admitted(admitted)),
        Response::Refused(refusal) => refusal,
    };

    // ResourceQuota is the last admission plugin, so the pod has passed all others.
    let Some(excess) = quota::Excess::parse(&refusal) else {
        return Err(ReplacementProblem::Rejected(refusal.reason()));
    };
    let quotas = namespace.list("resourcequotas").await?;
    excess.check_without(running, &quotas)?;
    Ok(Admission::QuotaFull)
}
