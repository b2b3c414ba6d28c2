//! Decides whether each workload keeps a Ready pod throughout a drain, and each Service an endpoint.
//!
//! A workload does if it has a Ready pod on another node, if it has several that leave one at a time,
//! or if the replacement of its only one starts first. These are the rules of the drain's order.

use std::{
    cell::LazyCell,
    collections::{BTreeMap, BTreeSet},
};

use pooldeck_model::{
    ClusterStatus, NodeStatus,
    cluster::{
        replace_first::ReplaceFirstObstacle,
        replacement::ReplacementProblem,
        scheduling::{PodTemplate, TemplateId, Workload},
        service::{ServiceEndpoints, WebhookScope},
    },
};

use super::{Concern, WorkloadImpact, WorkloadResult};
use crate::plan::{
    format::list,
    kube_scheduler::{Cluster, DrainForecast, NodeFate, TemplatePrediction},
};

/// How many Services a workload's row names.
const NAMED_SERVICES: usize = 2;

/// How a workload fares while one batch of nodes is drained.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Continuity {
    /// It has a Ready pod on another node.
    ServesElsewhere,
    /// It has several Ready pods, which leave one at a time.
    Paced,
    /// The replacement of its last Ready pod starts first.
    ReplacedFirst,
    /// It is down until its new pod is Ready, for this reason.
    Interrupted(String),
    /// It may be, because of this missing observation.
    Unknown(String),
    /// Its pods find no other node, which their own concern reports.
    Stranded,
    /// It is a Job, has no Ready pod, or has no built-in controller.
    NotAssessed,
}

/// The pods that one workload has in a batch.
#[derive(Default)]
struct BatchPods {
    ready: u32,
    /// The template of one of the Ready pods.
    template: TemplateId,
    /// How many are not known to stay Pending.
    movable: u32,
    /// Some of them may stay Pending even once all have been evicted.
    may_be_unschedulable: bool,
}

/// The Ready pods of a cluster.
pub(super) struct Availability<'c, 'a> {
    cluster: &'c Cluster<'a>,
    /// The pool's setting.
    replaces_first: bool,
    ready: BTreeMap<&'a Workload, u32>,
}

impl<'c, 'a> Availability<'c, 'a> {
    pub fn new(cluster: &'c Cluster<'a>, replaces_first: bool) -> Self {
        let status = cluster.status;
        let mut counts = vec![0; status.templates.len()];
        for node in status.nodes.values() {
            for (id, pods) in ready_pods(status, node) {
                counts[id] += pods;
            }
        }

        let mut ready = BTreeMap::new();
        for (template, pods) in status.templates.iter().zip(counts) {
            *ready.entry(&template.workload).or_default() += pods;
        }
        Self {
            cluster,
            replaces_first,
            ready,
        }
    }

    /// Adds the outages of one batch to `workloads`. Returns a line for each Service that loses its
    /// last endpoint, but belongs to no evicted workload.
    pub fn assess(
        &self,
        nodes: &[&str],
        forecast: &DrainForecast,
        workloads: &mut BTreeMap<&'a Workload, WorkloadImpact>,
    ) -> Vec<String> {
        let status = self.cluster.status;
        let overlap = LazyCell::new(|| self.cluster.replace_first(nodes));

        let mut continuities = BTreeMap::new();
        for (workload, pods) in batch_pods(status, nodes, forecast) {
            let continuity = self.continuity(workload, &pods, || &overlap);
            let impact = workloads.entry(workload).or_default();
            self.record(impact, &continuity, &status.templates[pods.template]);
            continuities.insert(workload, continuity);
        }

        let mut lost = BTreeMap::<&Workload, Vec<&ServiceEndpoints>>::new();
        let mut others = Vec::new();
        for service in status.services.iter() {
            if !loses_last_endpoint(service, nodes, &continuities) {
                continue;
            }

            let backends = || service.backends.iter().map(|(workload, _)| workload);
            if let Some(evicted) = backends().find(|workload| continuities.contains_key(workload)) {
                lost.entry(evicted).or_default().push(service);
            } else if let Some(set) = backends().find(|workload| is_daemon_set(workload)) {
                others.push(describe_daemon_set(service, set));
            }
        }

        for (workload, services) in lost {
            let impact = workloads.entry(workload).or_default();
            record_services(impact, &continuities[workload], workload, &services);
        }
        others
    }

    /// Returns the outages that removing one node causes, by workload.
    pub fn outages_without(&self, node: &str) -> Vec<(&'a Workload, Concern)> {
        self.outages(node, &self.cluster.drain_bounds(&[node], NodeFate::Deleted))
    }

    /// Like [`Self::outages_without`], but assumes that each pod finds a node, which is much quicker.
    pub fn outages_if_pods_fit(&self, node: &str) -> Vec<(&'a Workload, Concern)> {
        let placed = self.cluster.status.nodes.get(node).map(|node| &node.placed);
        let predictions = placed.into_iter().flatten().map(|&(id, pods)| {
            let prediction = TemplatePrediction {
                pods,
                rescheduled: pods,
                unschedulable: 0,
                reason: None,
            };
            (id, prediction)
        });
        let forecast = DrainForecast {
            predictions: predictions.collect(),
            min_pending: 0,
        };
        self.outages(node, &forecast)
    }

    fn outages(&self, node: &str, forecast: &DrainForecast) -> Vec<(&'a Workload, Concern)> {
        let mut workloads = BTreeMap::new();
        self.assess(&[node], forecast, &mut workloads);

        let mut outages = Vec::new();
        for (workload, impact) in workloads {
            let concerns = impact.outage_concerns().into_iter();
            outages.extend(concerns.map(|concern| (workload, concern)));
        }
        outages
    }

    fn continuity<'f>(
        &self,
        workload: &Workload,
        pods: &BatchPods,
        overlap: impl FnOnce() -> &'f DrainForecast,
    ) -> Continuity {
        let status = self.cluster.status;
        let ready = self.ready.get(workload).copied().unwrap_or(0);
        if ready > pods.ready {
            return Continuity::ServesElsewhere;
        }
        if pods.ready == 0 || workload.is_job() || !workload.has_built_in_controller() {
            return Continuity::NotAssessed;
        }
        if pods.movable == 0 {
            return Continuity::Stranded;
        }

        // Replicas that share such a volume can only move together.
        let template = &status.templates[pods.template];
        if pods.ready > 1 && template.replace_first_obstacle != Some(ReplaceFirstObstacle::Volume) {
            return Continuity::Paced;
        }

        if workload.kind == "ReplicaSet" && status.owners_unknown {
            return Continuity::Unknown(ReplaceFirstObstacle::UnknownDeployment.to_string());
        }
        if !workload.is_deployment() {
            let reason = format!("a {} cannot start an extra pod", workload.kind);
            return Continuity::Interrupted(reason);
        }
        if !self.replaces_first {
            return Continuity::Interrupted("the pool has `--replace-first false`".to_owned());
        }

        match template.replace_first_obstacle {
            Some(obstacle) if obstacle.is_unknown() => {
                return Continuity::Unknown(obstacle.to_string());
            }
            Some(obstacle) => return Continuity::Interrupted(obstacle.to_string()),
            None => (),
        }
        if let Some(reason) = refusal(status, workload) {
            return Continuity::Interrupted(reason.clone());
        }

        // The old pod is on a cordoned node, so only these constraints can make it an obstacle.
        if template.topology_keys().next().is_some()
            && let Some(prediction) = overlap().predictions.get(&pods.template)
        {
            if prediction.unschedulable > 0
                && let Some(reason) = &prediction.reason
            {
                return Continuity::Interrupted(format!("while the old pod runs, {reason}"));
            }

            // Pods that require each other as neighbours are not proven unschedulable, but none can go first.
            if prediction.rescheduled == 0
                && !pods.may_be_unschedulable
                && !template.affinity.is_empty()
            {
                let reason = "pod affinity ties it to the old pods on its node";
                return Continuity::Interrupted(reason.to_owned());
            }
        }
        Continuity::ReplacedFirst
    }

    fn record(&self, impact: &mut WorkloadImpact, continuity: &Continuity, template: &PodTemplate) {
        impact.has_no_other_replica |= *continuity != Continuity::ServesElsewhere;

        match continuity {
            Continuity::ReplacedFirst => impact.is_replaced_first = true,
            Continuity::Unknown(reason) => {
                let reason = format!("may be down until its new pod is Ready: {reason}");
                impact.add_concern(WorkloadResult::Uncertain, reason);
            }
            Continuity::Interrupted(reason) => impact.interruption = Some(reason.clone()),
            _ => (),
        }

        // The watch reports no block if the objects allow the replacement to start first, but it cannot.
        let was_expected_to = self.replaces_first
            && template.workload.is_deployment()
            && template.replace_first_obstacle.is_none()
            && matches!(
                continuity,
                Continuity::Interrupted(_) | Continuity::Stranded
            );
        if was_expected_to
            && let Some(budget) = &template.budget
            && let Some(counts) = self
                .cluster
                .status
                .budgets
                .as_ref()
                .and_then(|all| all.get(budget))
            && counts.ready <= counts.required
        {
            impact.add_concern(WorkloadResult::Blocked, format!("blocked by PDB {budget}"));
        }
    }
}

/// Returns how many pods of each template are certain to be Ready on a node, except those that serve
/// only that node.
fn ready_pods<'a>(
    status: &'a ClusterStatus,
    node: &'a NodeStatus,
) -> impl Iterator<Item = (TemplateId, u32)> {
    let placed = node.placed.iter().filter(|_| node.ready);
    placed.filter_map(|&(id, pods)| {
        let template = &status.templates[id];
        let evictable = node.evictable.as_ref();

        // A status names the nodes that have an unready pod, but counts those pods only in total.
        let mut unready = 0;
        if evictable.is_some_and(|pods| pods.unready.contains(&template.workload)) {
            unready = status.unready_pods.get(&id).copied().unwrap_or(0).max(1);
        }
        (template.is_evictable() && !template.belongs_to_node)
            .then_some((id, pods.saturating_sub(unready)))
    })
}

fn batch_pods<'a>(
    status: &'a ClusterStatus,
    nodes: &[&str],
    forecast: &DrainForecast,
) -> BTreeMap<&'a Workload, BatchPods> {
    let mut workloads = BTreeMap::<_, BatchPods>::new();
    for node in nodes.iter().filter_map(|name| status.nodes.get(*name)) {
        for (id, ready) in ready_pods(status, node) {
            let pods = workloads.entry(&status.templates[id].workload).or_default();
            if ready > 0 {
                pods.ready += ready;
                pods.template = id;
            }
        }
    }

    for (id, prediction) in &forecast.predictions {
        if let Some(pods) = workloads.get_mut(&status.templates[*id].workload) {
            pods.movable += prediction.pods - prediction.unschedulable;
            pods.may_be_unschedulable |= prediction.rescheduled < prediction.pods;
        }
    }
    workloads
}

/// Returns why the API server would not let the workload's new pod start beside the old one.
fn refusal<'a>(status: &'a ClusterStatus, workload: &Workload) -> Option<&'a String> {
    let mut findings = status.replacement_check(workload)?.findings.iter();
    findings.find_map(|finding| match &finding.problem {
        ReplacementProblem::CannotReplaceFirst(reason) => Some(reason),
        _ => None,
    })
}

/// Returns whether a Service has no endpoint at some time while `nodes` are drained and stopped.
fn loses_last_endpoint(
    service: &ServiceEndpoints,
    nodes: &[&str],
    continuities: &BTreeMap<&Workload, Continuity>,
) -> bool {
    let mut hosts = service.nodes.iter();
    if !hosts.all(|host| nodes.contains(&host.as_str())) {
        return false;
    }

    // A Service can select a single pod of several, such as a database's primary.
    let keeps_endpoint = |(workload, pods): &(Workload, u32)| match continuities.get(workload) {
        Some(Continuity::ReplacedFirst) => true,
        Some(Continuity::Paced | Continuity::NotAssessed) => *pods > 1 && !workload.is_job(),
        _ => false,
    };
    let is_batch_work = |(workload, _): &(Workload, u32)| workload.is_job();
    !service.backends.iter().any(keeps_endpoint) && !service.backends.iter().all(is_batch_work)
}

/// Adds the Services that lose their last endpoint together with the workload's pods, and their webhooks.
fn record_services(
    impact: &mut WorkloadImpact,
    continuity: &Continuity,
    workload: &Workload,
    services: &[&ServiceEndpoints],
) {
    // An operator may move its pod without an outage, as KubeVirt's does.
    let has_operator = !workload.has_built_in_controller() && !workload.is_bare_pod();
    let is_certain = !has_operator && !matches!(continuity, Continuity::Unknown(_));
    let names: BTreeSet<_> = services.iter().map(|service| short_name(service)).collect();
    let (noun, verb) = match (names.len(), is_certain) {
        (1, true) => ("Service", "loses its"),
        (1, false) => ("Service", "may lose its"),
        (_, true) => ("Services", "lose their"),
        (_, false) => ("Services", "may lose their"),
    };
    let names = list(names, NAMED_SERVICES);
    let reason = format!("{noun} {names} {verb} last endpoint");
    impact.add_concern(WorkloadResult::Interrupted, reason);

    let webhooks = services
        .iter()
        .filter_map(|service| service.webhook.as_ref());
    let Some(webhook) = webhooks.max_by_key(|webhook| webhook.scope) else {
        return;
    };
    impact.serves_webhook = true;

    let name = &webhook.name;
    let (result, reason) = match webhook.scope {
        WebhookScope::OwnPods if is_certain => (
            WorkloadResult::Rejected,
            format!("its own webhook {name} is down, and fails closed"),
        ),
        WebhookScope::OwnPods | WebhookScope::PossiblyOwnPods => (
            WorkloadResult::Uncertain,
            format!("its own webhook {name} fails closed, and may reject its new pod"),
        ),
        scope => (
            WorkloadResult::Interrupted,
            format!("meanwhile, the webhook {name} rejects {}", rejected(scope)),
        ),
    };
    impact.add_concern(result, reason);
}

fn is_daemon_set(workload: &Workload) -> bool {
    // The Services of static pods exist for their metrics, and the control plane has its own warnings.
    workload.is_node_bound() && workload.kind != "Node"
}

fn describe_daemon_set(service: &ServiceEndpoints, daemon_set: &Workload) -> String {
    let mut text = format!(
        "Service {} loses its last endpoint when {} stops: DaemonSet {} has no Ready pod elsewhere",
        service.name,
        list(&service.nodes, 3),
        daemon_set.name
    );
    if let Some(webhook) = &service.webhook {
        let (name, requests) = (&webhook.name, rejected(webhook.scope));
        text = format!("{text}; the webhook {name} then rejects {requests}");
    }
    text
}

const fn rejected(scope: WebhookScope) -> &'static str {
    match scope {
        WebhookScope::OtherRequests => "its requests",
        _ => "new pods",
    }
}

/// Returns the name of a Service without its namespace, which is that of its pods.
fn short_name(service: &ServiceEndpoints) -> &str {
    let path = service.name.split_once('/');
    path.map_or(&service.name, |(_, name)| name)
}

impl WorkloadImpact {
    /// Returns the concerns that [`Availability::assess`] adds.
    fn outage_concerns(&self) -> Vec<Concern> {
        let mut concerns = self.other_concerns.clone();
        self.add_interruption(&mut concerns);
        concerns
    }

    /// Adds a concern about one pod, unless another batch has done so.
    fn add_concern(&mut self, result: WorkloadResult, reason: String) {
        let concern = Concern::new(result, 1, reason);
        if !self.other_concerns.contains(&concern) {
            self.other_concerns.push(concern);
        }
    }
}
