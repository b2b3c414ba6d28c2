//! Asks the API server whether the pods of a workload would be replaced after an eviction.
//!
//! The captain sends a [`CheckRequest`] to a pool's watch, which publishes the results in its
//! snapshots. One pod stands for all that were created alike. For that pod, a check:
//!
//! 1. evicts it in a dry run (`api`);
//! 2. reads its controller, and builds the pod that the controller would create (`controller`, `job`);
//! 3. creates that pod in a dry run, in the controller's name (`api`, `quota`);
//! 4. compares it with the running pod, on which the scheduling prediction is based (`difference`);
//! 5. asks whether it could run beside the old one, if that is a Deployment's last Ready pod; and
//! 6. looks up the objects that it refers to (`references`).
//!
//! A dry run passes through admission, but stores nothing. An operator's pod gets only the first step.
//!
//! Checks that start together share their reads (`batch`, `memo`), so that most need only the request
//! of step 3. Each namespace has a limited `allowance`.

mod allowance;
mod api;
mod batch;
mod controller;
mod difference;
mod groups;
mod job;
mod memo;
mod queue;
mod quota;
mod references;
#[cfg(test)]
mod request_tests;
#[cfg(test)]
mod tests;

use std::{
    collections::{BTreeMap, BTreeSet},
    iter,
    sync::Arc,
    time::Duration,
};

use k8s_openapi::api::core::v1::Pod;
use kube::{Client, ResourceExt};
use pooldeck_model::cluster::{
    replacement::{CheckPurpose, ReplacementCheck, ReplacementFinding, ReplacementProblem},
    scheduling::Workload,
};
use serde_json::Value;
use tokio::{
    task::JoinSet,
    time::{Instant, timeout},
};
use tracing::Instrument;

pub(super) use self::controller::revision;
pub use self::queue::{CheckQueue, CheckRequest, CheckRequests};
use self::{
    allowance::Allowances,
    api::{Namespace, Response, if_permitted},
    batch::{Batch, Lister, Source},
    controller::Controller,
    groups::PodGroup,
};
use super::snapshot::CachedObjects;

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
    lister: Lister,
    allowances: Allowances,
    /// The revisions that the latest check of each workload covers.
    revisions: BTreeMap<Workload, BTreeSet<u64>>,
    /// Tasks, because the watch itself is busy for most of each second in a large cluster.
    running: JoinSet<ReplacementCheck>,
    /// When the checker last stopped being idle, and how many workloads it has finished since.
    busy_since: Instant,
    finished: usize,
}

/// Which steps the check of a workload has.
#[derive(Clone, Copy)]
struct Scope {
    evicts: bool,
    /// The controller is built in, so that the pod that it would create is known.
    replaces: bool,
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
            lister: Lister::new(client.clone()),
            client,
            allowances: Allowances::new(),
            revisions: BTreeMap::new(),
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

        let mut batch = Batch::new(self.lister.clone());
        let mut groups = groups::group_pods(objects, &due.keys().collect(), &mut batch);
        let batch = Arc::new(batch);

        self.allowances.prune();
        let mut namespaces = BTreeMap::new();
        for (workload, demand) in due {
            let groups = groups.remove(&workload).unwrap_or_default();
            self.revisions
                .insert(workload.clone(), groups.keys().copied().collect());

            let name = &workload.namespace;
            let namespace = namespaces.entry(name.clone()).or_insert_with(|| {
                let allowance = self.allowances.of(name);
                Arc::new(Namespace::new(
                    self.client.clone(),
                    name,
                    Arc::clone(&batch),
                    allowance,
                ))
            });
            let namespace = Arc::clone(namespace);

            let scope = Scope {
                evicts: demand.purpose != CheckPurpose::Failure,
                replaces: workload.has_built_in_controller(),
            };
            let check = async move {
                let groups = groups.into_values().collect();
                ReplacementCheck {
                    findings: check_groups(&namespace, scope, groups).await,
                    skips_eviction: !scope.evicts,
                    ..ReplacementCheck::passed(workload, demand.since)
                }
            };
            self.running.spawn(check.in_current_span());
        }
    }

    /// Returns the results, after marking those whose workload has a pod of a new revision.
    pub fn results(&mut self, objects: CachedObjects<'_>) -> Arc<Vec<ReplacementCheck>> {
        if self.is_idle() {
            self.revisions
                .retain(|workload, _| self.queue.has_result(workload));
        }

        for pod in groups::evictable(objects) {
            if let Some(revisions) = self.revisions.get(pod.workload)
                && !revisions.contains(&pod.revision)
            {
                self.queue.record_new_revision(pod.workload);
            }
        }
        self.queue.results()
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

/// Checks all groups of one workload, and returns one finding for each distinct problem.
async fn check_groups(
    namespace: &Namespace,
    scope: Scope,
    groups: Vec<PodGroup>,
) -> Vec<ReplacementFinding> {
    let checks = groups
        .iter()
        .map(|group| check_group(namespace, scope, group));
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
    scope: Scope,
    group: &PodGroup,
) -> Vec<ReplacementProblem> {
    let _slot = namespace.allowance.slot().await;

    let mut problems = Vec::new();
    let check = async {
        if scope.evicts {
            problems.extend(check_eviction(namespace, scope, group).await);
        }
        if scope.replaces {
            check_pod(namespace, scope, group, &mut problems).await?;
        }
        Checked::Ok(())
    };

    match timeout(POD_TIMEOUT, Box::pin(check)).await {
        Ok(Ok(())) => (),
        Ok(Err(problem)) => problems.push(problem),
        Err(_) => {
            namespace.allowance.exhaust();
            problems.push(api::not_checked("the API server did not respond in time"));
        }
    }
    problems
}

/// Returns how a webhook or a policy refuses the eviction of the group's sample. Budgets are already known.
async fn check_eviction(
    namespace: &Namespace,
    scope: Scope,
    group: &PodGroup,
) -> Option<ReplacementProblem> {
    // A blocking budget settles the verdict, unless an operator may release it.
    if (group.is_blocked && scope.replaces) || !namespace.batch.admission_covers_evictions().await {
        return None;
    }

    match namespace.try_eviction(&group.sample).await {
        Ok(Response::Accepted(_)) => None,
        Ok(Response::Refused(refusal)) if refusal.is_temporary() => {
            Some(ReplacementProblem::EvictionDeferred(refusal.reason()))
        }
        Ok(Response::Refused(refusal)) => {
            Some(ReplacementProblem::EvictionRefused(refusal.reason()))
        }
        // Admission comes first, so this is the budget's answer.
        Err(ReplacementProblem::Uncertain(_)) if group.is_blocked => None,
        Err(problem) => Some(problem),
    }
}

/// Adds the problems of replacing the group's sample to `problems`, until one makes the rest irrelevant.
async fn check_pod(
    namespace: &Namespace,
    scope: Scope,
    group: &PodGroup,
    problems: &mut Vec<ReplacementProblem>,
) -> Checked<()> {
    let source = Source::PodsOn(group.sample_node.clone());
    let Some(running_json) = namespace.get_listed(&source, &group.sample).await? else {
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

    if scope.evicts && group.has_last_ready_pod {
        if matches!(admission, Some(Admission::QuotaFull)) {
            let reason = "its quota has no room for an extra pod".to_owned();
            problems.push(ReplacementProblem::CannotReplaceFirst(reason));
        } else {
            let refusal = check_release(namespace, &controller, &running).await;
            let refusal = if_permitted(refusal, problems)?;
            problems.extend(refusal.flatten());
        }
    }

    let spec = replacement.spec.unwrap_or_default();
    references::check(namespace, &spec, problems).await
}

/// Returns how a webhook or a policy refuses the release of a pod from its ReplicaSet.
async fn check_release(
    namespace: &Namespace,
    controller: &Controller,
    pod: &Pod,
) -> Checked<Option<ReplacementProblem>> {
    let Some(release) = controller.release(pod) else {
        return Ok(None);
    };
    if !namespace.batch.admission_covers_pod_updates().await {
        return Ok(None);
    }

    let Response::Refused(refusal) = namespace.try_release(&pod.name_any(), &release).await? else {
        return Ok(None);
    };
    let reason = format!("its labels cannot be changed: {}", refusal.reason());
    Ok(Some(ReplacementProblem::CannotReplaceFirst(reason)))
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
