//! Starts the replacement of a Deployment's last Ready pod before that pod is evicted.
//!
//! The drain [releases](crate::objects::release) the pod from its ReplicaSet, which creates another.
//! [`order`](super::order) then holds the pod until that one is healthy. If the drain stops or is
//! cancelled before, [`restore_pods`] gives the pod back to its ReplicaSet.
//!
//! No workload's spec or replica count changes. The pod itself says that it is released, so a later
//! attempt or run finds it without a record.

use std::collections::{BTreeMap, btree_map::Entry};

use pooldeck_model::cluster::blocked_pod::{BlockCause, BlockedPod};

use super::{Drain, candidate::Candidate};
use crate::{
    StepError,
    api::{ApiError, PodQuery, Write},
    context::Context,
    objects::{
        Budget, Pod, Release, Service,
        release::{ReleaseFacts, TEMPLATE_HASH_LABEL},
    },
};

/// The Services of the namespaces that one round has asked about.
pub(super) type Services = BTreeMap<String, Vec<Service>>;

/// What becomes of a Deployment's last Ready pod in this round.
pub(super) enum Handling {
    Evict,
    /// It keeps serving while its replacement starts.
    Keep,
    /// It keeps serving, and the operator is told why.
    Blocked(BlockedPod),
}

impl Drain<'_> {
    /// Releases a Deployment's last Ready pod, unless something prevents that.
    pub(super) async fn release(
        &self,
        candidate: &Candidate,
        services: &mut Services,
    ) -> Result<Handling, StepError> {
        let (api, pod) = (self.context.api, &candidate.pod);
        let services = match services.entry(pod.namespace.clone()) {
            Entry::Occupied(entry) => entry.into_mut(),
            Entry::Vacant(entry) => entry.insert(api.services(&pod.namespace).await?),
        };
        let deployment = api.deployment(&pod.workload).await?;
        let identity = deployment.as_ref().zip(pod.label(TEMPLATE_HASH_LABEL));

        let facts = ReleaseFacts {
            deployment: identity.map(|(deployment, _)| deployment),
            has_exclusive_volume: pod.has_exclusive_volume(&self.volumes),
            ignores_cordon: pod.ignores_cordon,
            is_selected_by_hash: Some(services.iter().any(|service| {
                service.selects_template_hash() && service.selects(|key| pod.label(key))
            })),
            budgets: &candidate.budgets.iter().collect::<Vec<_>>(),
        };
        if let Some(obstacle) = facts.obstacle() {
            return Ok(self.without_release(candidate, &obstacle.to_string()));
        }
        let Some((deployment, template_hash)) = identity else {
            return Ok(Handling::Evict);
        };

        let release = Release {
            template_hash: template_hash.to_owned(),
            deployment: pod.workload.name.clone(),
            deployment_uid: deployment.uid.clone(),
        };
        let write = Write::ReleasePod(pod.reference(), release);
        match self.context.try_write(&write).await {
            Ok(_) => {
                let path = pod.path();
                self.context
                    .log(format!("{path} keeps serving until its new pod is Ready"));
                Ok(Handling::Keep)
            }
            Err(ApiError::NotFound | ApiError::Conflict) => Ok(Handling::Keep),
            Err(ApiError::Refused(refusal)) => {
                let reason = format!("its labels cannot be changed: {}", refusal.message);
                Ok(self.without_release(candidate, &reason))
            }
            Err(ApiError::Unavailable(message)) => {
                // This ends the attempt if the API server is down. Otherwise, one pod must not hold the rest.
                self.cordoned_node().await?;
                Ok(cannot_start_first(candidate, &message))
            }
            Err(ApiError::Superseded) => Err(StepError::Superseded),
        }
    }

    /// Decides about a last Ready pod that cannot be released for this `reason`.
    fn without_release(&self, candidate: &Candidate, reason: &str) -> Handling {
        // An outage that the preview has ruled out needs the operator's decision.
        if self.settings.is_promised(&candidate.pod.workload) {
            return cannot_start_first(candidate, reason);
        }
        Handling::Evict
    }

    /// Decides about a released pod whose replacement is healthy.
    pub(super) async fn end_release(&self, candidate: &Candidate) -> Result<Handling, StepError> {
        let pod = &candidate.pod;

        // The owner may ask for `minReadySeconds`, which only the Deployment's status reflects.
        let deployment = self.context.api.deployment(&pod.workload).await?;
        if deployment.is_some_and(|deployment| deployment.available == 0) {
            let message = "its new pod has not been Ready for minReadySeconds yet".to_owned();
            let report = candidate.blocked_by(BlockCause::LastReadyPod { message });
            return Ok(Handling::Blocked(report));
        }
        Ok(Handling::Evict)
    }

    /// Restores the released pods whose budget has come to forbid every disruption. Returns whether
    /// there was one.
    pub(super) async fn restore_protected(
        &self,
        candidates: &[Candidate],
    ) -> Result<bool, StepError> {
        let mut has_restored = false;
        for Candidate { pod, budgets, .. } in candidates {
            let Some(release) = pod.release.as_ref().filter(|_| pod.is_active()) else {
                continue;
            };

            if budgets.iter().any(Budget::forbids_every_disruption) {
                has_restored |= restore(self.context, pod, release).await?;
            }
        }
        Ok(has_restored)
    }
}

fn cannot_start_first(candidate: &Candidate, reason: &str) -> Handling {
    let message = format!("its new pod cannot start first, because {reason}");
    Handling::Blocked(candidate.blocked_by(BlockCause::LastReadyPod { message }))
}

/// Gives the released pods on `node` back to their ReplicaSets.
///
/// # Errors
/// If the API server does not answer. A refusal is only logged, because one namespace must not keep a
/// node cordoned. An alert names each pod that stays released.
pub async fn restore_pods(context: &Context<'_>, node: &str) -> Result<(), StepError> {
    for pod in context.api.pods(PodQuery::on_node(node)).await? {
        let Some(release) = pod.release.as_ref().filter(|_| pod.is_active()) else {
            continue;
        };

        let eviction = Write::EvictPod(pod.reference());
        if is_superseded(context, &pod, release).await? && context.write_optional(&eviction).await {
            context.log(format!("{} evicted", pod.path()));
            continue;
        }
        restore(context, &pod, release).await?;
    }
    Ok(())
}

/// Returns whether a rollout has replaced the revision of a released pod. Its ReplicaSet may then be
/// deleted, so that nothing would adopt the pod.
async fn is_superseded(
    context: &Context<'_>,
    pod: &Pod,
    release: &Release,
) -> Result<bool, StepError> {
    let mut siblings = context
        .api
        .pods(PodQuery::in_namespace(&pod.namespace))
        .await?;
    siblings.retain(|other| {
        other.workload == pod.workload && other.release.is_none() && other.is_active()
    });

    let has_same_revision = siblings
        .iter()
        .any(|other| other.label(TEMPLATE_HASH_LABEL) == Some(&release.template_hash));
    Ok(!has_same_revision && siblings.iter().any(Pod::is_ready))
}

/// Gives one pod back to its ReplicaSet. Returns whether that has changed it.
async fn restore(context: &Context<'_>, pod: &Pod, release: &Release) -> Result<bool, StepError> {
    let path = pod.path();
    let write = Write::RestorePod(pod.reference(), release.clone());
    match context.try_write(&write).await {
        Ok(_) => {
            context.log(format!("{path} belongs to its ReplicaSet again"));
            Ok(true)
        }
        Err(ApiError::NotFound | ApiError::Conflict) => Ok(false),
        Err(ApiError::Refused(refusal)) => {
            context.log(format!("{path} stays released: {}", refusal.message));
            Ok(false)
        }
        Err(error) => Err(StepError::write_failed(
            &format!("restore pod {path}"),
            error,
        )),
    }
}
