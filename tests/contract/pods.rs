//! Evictions, budgets and finalizers, and how controllers react to them.

use pooldeck_cluster::{
    api::{ApiError, ApiResult, NodeChange, PodQuery, RefusedBy, Write},
    objects::{JobState, Pod, PodRef, Release, release::TEMPLATE_HASH_LABEL},
};

use crate::{
    cluster::{App, Cluster, Kind},
    objects::OTHER_UID,
};

const FINALIZER: &str = "example.com/hold";

async fn evict(cluster: &Cluster, pod: &Pod) -> ApiResult<()> {
    cluster
        .api
        .write(&Write::EvictPod(pod.reference()))
        .await
        .map(drop)
}

fn refused_by(result: ApiResult<()>) -> RefusedBy {
    match result {
        Err(ApiError::Refused(refusal)) => refusal.by,
        other => panic!("not refused: {other:?}"),
    }
}

/// Returns a reference to an earlier pod with the same name.
fn predecessor(pod: &Pod) -> PodRef {
    PodRef {
        uid: OTHER_UID.to_owned(),
        ..pod.reference()
    }
}

async fn cordon(cluster: &Cluster, node: &str) {
    let change = NodeChange {
        unschedulable: Some(true),
        ..NodeChange::default()
    };
    cluster.update_node(node, change).await;
}

#[test]
fn pods_belong_to_their_deployment_and_not_to_its_replica_set() {
    Cluster::run("owners", async |cluster| {
        let (api, workload) = (&cluster.api, cluster.workload(Kind::Deployment));
        assert_eq!(api.wanted_pods(&workload).await, Ok(Some(0)));

        let pods = cluster.deploy(App::new(Kind::Deployment, 2)).await;
        assert!(
            pods.iter()
                .all(|pod| pod.workload == workload && pod.job.is_none())
        );
        assert!(
            pods.iter()
                .all(|pod| !pod.has_local_data && !pod.ignores_cordon && !pod.runs_to_completion)
        );
        assert_eq!(api.wanted_pods(&workload).await, Ok(Some(2)));

        cluster
            .wait_for("the status of the Deployment", async || {
                let controllers = api.controllers(Some(cluster.namespace)).await.unwrap();
                let counts = controllers
                    .iter()
                    .map(|found| (&found.workload, found.wanted, found.available));
                counts.eq([(&workload, 2, 2)])
            })
            .await;
    });
}

#[test]
fn query_selects_pods_by_node_name_and_labels() {
    Cluster::run("queries", async |cluster| {
        let pods = cluster.deploy(App::new(Kind::Deployment, 2)).await;
        let (pod, all) = (&pods[0], PodQuery::in_namespace(cluster.namespace));
        let count = async |query| cluster.api.pods(query).await.map(|pods| pods.len());

        let node = pod.node.as_deref().unwrap();
        let neighbours = pods.iter().filter(|other| other.is_on(node)).count();
        assert_eq!(
            count(PodQuery {
                node: Some(node),
                ..all
            })
            .await,
            Ok(neighbours)
        );
        assert_eq!(
            count(PodQuery {
                name: Some(&pod.name),
                ..all
            })
            .await,
            Ok(1)
        );
        assert_eq!(count(all.with_labels("app in (app,other)")).await, Ok(2));
        assert_eq!(count(all.with_labels("app!=app")).await, Ok(0));
        assert_eq!(
            refused_by(count(all.with_labels("app in (")).await.map(drop)),
            RefusedBy::Policy
        );
    });
}

#[test]
fn evicted_pod_is_replaced_on_a_node_that_is_not_cordoned() {
    Cluster::run("eviction", async |cluster| {
        let pod = cluster
            .deploy(App::new(Kind::Deployment, 1))
            .await
            .remove(0);
        let node = pod.node.as_deref().unwrap();
        cordon(&cluster, node).await;

        assert_eq!(evict(&cluster, &pod).await, Ok(()));
        let replacement = cluster.wait_for_ready(1).await.remove(0);
        assert!(!replacement.is_on(node));
        assert_eq!(replacement.workload, pod.workload);
        assert_eq!(evict(&cluster, &pod).await, Err(ApiError::NotFound));
    });
}

/// Releases the pod of a Deployment from its ReplicaSet.
async fn release(cluster: &Cluster, pod: &Pod) -> Release {
    let deployment = cluster.api.deployment(&pod.workload).await.unwrap();
    let release = Release {
        template_hash: pod.label(TEMPLATE_HASH_LABEL).unwrap().to_owned(),
        deployment: pod.workload.name.clone(),
        deployment_uid: deployment.unwrap().uid,
    };

    let stale = Write::ReleasePod(predecessor(pod), release.clone());
    assert_eq!(cluster.api.write(&stale).await, Err(ApiError::Conflict));
    let write = Write::ReleasePod(pod.reference(), release.clone());
    cluster.api.write(&write).await.unwrap();
    release
}

#[test]
fn released_pod_is_replaced_and_can_then_leave_despite_its_budget() {
    Cluster::run("release", async |cluster| {
        let app = App {
            budgets: 1,
            min_available: 1,
            ..App::new(Kind::Deployment, 1)
        };
        let pod = cluster.deploy(app).await.remove(0);
        assert_eq!(refused_by(evict(&cluster, &pod).await), RefusedBy::Budget);
        let budget = cluster.api.budgets(Some(cluster.namespace)).await.unwrap();
        assert!(budget[0].is_met_by_second_replica());

        let release = release(&cluster, &pod).await;
        cluster.wait_for_ready(2).await;
        let released = cluster.reread(&pod).await.unwrap();
        assert_eq!(released.release, Some(release));
        assert_eq!(released.workload, pod.workload);

        let is_evicted = async || evict(&cluster, &pod).await.is_ok();
        cluster.wait_for("the eviction", is_evicted).await;
        assert_ne!(cluster.wait_for_ready(1).await[0].uid, pod.uid);
        assert_eq!(cluster.api.wanted_pods(&pod.workload).await, Ok(Some(1)));
    });
}

#[test]
fn replica_set_adopts_a_restored_pod_and_deletes_its_pending_replacement() {
    Cluster::run("restore", async |cluster| {
        let pod = cluster
            .deploy(App::new(Kind::Deployment, 1))
            .await
            .remove(0);
        for node in &cluster.workers {
            cordon(&cluster, node).await;
        }

        let release = release(&cluster, &pod).await;
        let is_replaced = async || cluster.pods().await.len() == 2;
        cluster.wait_for("the replacement", is_replaced).await;

        let write = Write::RestorePod(pod.reference(), release);
        cluster.api.write(&write).await.unwrap();
        let restored = cluster.wait_for_ready(1).await.remove(0);
        assert_eq!((&restored.uid, &restored.release), (&pod.uid, &None));
        assert_eq!(
            (restored.workload, restored.labels),
            (pod.workload, pod.labels)
        );
    });
}

#[test]
fn replacement_is_unschedulable_if_every_node_is_cordoned() {
    Cluster::run("unschedulable", async |cluster| {
        let pod = cluster
            .deploy(App::new(Kind::Deployment, 1))
            .await
            .remove(0);
        for node in &cluster.workers {
            cordon(&cluster, node).await;
        }

        assert_eq!(evict(&cluster, &pod).await, Ok(()));
        cluster
            .wait_for("an unschedulable pod", async || {
                cluster
                    .pods()
                    .await
                    .iter()
                    .any(|pod| pod.is_unschedulable && pod.node.is_none())
            })
            .await;
    });
}

#[test]
fn write_for_an_earlier_pod_with_the_same_name_is_a_conflict() {
    Cluster::run("stateful-set", async |cluster| {
        let first = cluster
            .deploy(App::new(Kind::StatefulSet, 1))
            .await
            .remove(0);
        assert_eq!(first.workload, cluster.workload(Kind::StatefulSet));

        assert_eq!(evict(&cluster, &first).await, Ok(()));
        let second = cluster.wait_for_ready(1).await.remove(0);
        assert_eq!(second.name, first.name);
        assert_ne!(second.uid, first.uid);

        for write in [
            Write::EvictPod,
            Write::DeletePod,
            Write::DeletePodNow,
            Write::RemoveFinalizers,
        ] {
            let write = write(first.reference());
            assert_eq!(
                cluster.api.write(&write).await,
                Err(ApiError::Conflict),
                "{write:?}"
            );
        }
        assert!(cluster.reread(&second).await.unwrap().is_active());
    });
}

#[test]
fn budget_refuses_an_eviction_but_not_a_deletion() {
    Cluster::run("budget", async |cluster| {
        let app = App {
            budgets: 1,
            min_available: 2,
            ..App::new(Kind::Deployment, 2)
        };
        let pod = cluster.deploy(app).await.remove(0);

        let budget = cluster
            .api
            .budgets(Some(cluster.namespace))
            .await
            .unwrap()
            .remove(0);
        assert!(budget.selects(|key| pod.label(key)) && !budget.allows_disruption);
        assert_eq!(
            (
                budget.counts.ready,
                budget.counts.required,
                budget.counts.total
            ),
            (2, 2, 2)
        );

        assert_eq!(refused_by(evict(&cluster, &pod).await), RefusedBy::Budget);
        assert!(cluster.reread(&pod).await.unwrap().is_active());
        assert_eq!(
            cluster.api.write(&Write::DeletePod(pod.reference())).await,
            Ok(None)
        );
    });
}

#[test]
fn budget_allows_only_its_surplus_until_a_replacement_is_ready() {
    Cluster::run("surplus", async |cluster| {
        let app = App {
            budgets: 1,
            min_available: 1,
            ..App::new(Kind::Deployment, 2)
        };
        let pods = cluster.deploy(app).await;
        for node in &cluster.workers {
            cordon(&cluster, node).await;
        }

        assert_eq!(evict(&cluster, &pods[0]).await, Ok(()));
        assert_eq!(
            refused_by(evict(&cluster, &pods[1]).await),
            RefusedBy::Budget
        );
    });
}

#[test]
fn pod_with_two_budgets_cannot_be_evicted() {
    Cluster::run("two-budgets", async |cluster| {
        let app = App {
            budgets: 2,
            min_available: 1,
            ..App::new(Kind::Deployment, 2)
        };
        let pod = cluster.deploy(app).await.remove(0);

        assert_eq!(refused_by(evict(&cluster, &pod).await), RefusedBy::Server);
    });
}

#[test]
fn finalizer_keeps_an_evicted_pod_until_it_is_removed() {
    Cluster::run("finalizer", async |cluster| {
        let app = App {
            finalizer: Some(FINALIZER),
            ..App::new(Kind::Deployment, 1)
        };
        let pod = cluster.deploy(app).await.remove(0);

        assert_eq!(evict(&cluster, &pod).await, Ok(()));
        let deletion = async || cluster.reread(&pod).await.unwrap().deletion.unwrap();
        cluster
            .wait_for("the containers to stop", async || {
                deletion().await.is_held_by_finalizers()
            })
            .await;
        assert_eq!(deletion().await.finalizers, [FINALIZER]);

        // Neither a second eviction nor a forced deletion overrides a finalizer.
        assert_eq!(evict(&cluster, &pod).await, Ok(()));
        assert_eq!(
            cluster
                .api
                .write(&Write::DeletePodNow(pod.reference()))
                .await,
            Ok(None)
        );
        let result = cluster
            .api
            .write(&Write::RemoveFinalizers(predecessor(&pod)))
            .await;
        assert_eq!(result, Err(ApiError::Conflict));
        assert!(cluster.reread(&pod).await.is_some());

        assert_eq!(
            cluster
                .api
                .write(&Write::RemoveFinalizers(pod.reference()))
                .await,
            Ok(None)
        );
        cluster
            .wait_for("the pod to go", async || {
                cluster.reread(&pod).await.is_none()
            })
            .await;
    });
}

#[test]
fn job_counts_an_evicted_pod_as_failed_and_replaces_it() {
    Cluster::run("job", async |cluster| {
        let pod = cluster.deploy(App::new(Kind::Job, 1)).await.remove(0);
        assert_eq!(pod.replaced_by(), cluster.workload(Kind::Job));
        assert!(pod.runs_to_completion);

        assert_eq!(evict(&cluster, &pod).await, Ok(()));
        cluster
            .wait_for("the Job's counters", async || {
                let job = cluster
                    .api
                    .jobs(Some(cluster.namespace))
                    .await
                    .unwrap()
                    .remove(0);
                assert_eq!(job.state, JobState::Active);
                (job.wanted, job.ready, job.failed, job.succeeded) == (1, 1, 1, 0)
            })
            .await;
        assert_ne!(cluster.wait_for_ready(1).await[0].uid, pod.uid);
    });
}
