//! The preconditions of writes to Nodes and `ConfigMap`s.

use pooldeck_cluster::{
    api::{ApiError, NodeChange, Write},
    objects::{ConfigMap, NodeCondition},
};
use pooldeck_model::cluster::scheduling::Taint;

use crate::cluster::Cluster;

/// A UID that no object has.
pub const OTHER_UID: &str = "00000000-0000-0000-0000-000000000000";

fn set_label(value: Option<&str>) -> NodeChange {
    NodeChange {
        labels: [("example.com/rack".to_owned(), value.map(str::to_owned))].into(),
        ..NodeChange::default()
    }
}

#[test]
fn config_map_is_replaced_only_from_its_latest_version() {
    Cluster::run("config-map", async |cluster| {
        let api = &cluster.api;
        let save = async |map: &ConfigMap| api.write(&Write::SaveConfigMap(map.clone())).await;
        let mut map = ConfigMap::named("pooldeck-contract");
        map.labels
            .insert("pooldeck/contract".to_owned(), "r-1".to_owned());
        assert_eq!(api.config_map(&map.name).await, Ok(None));

        let first = save(&map).await.unwrap();
        assert_eq!(save(&map).await, Err(ApiError::Conflict));

        map.resource_version.clone_from(&first);
        map.set("key", "a\nb".to_owned());
        let second = save(&map).await.unwrap();
        assert_eq!(save(&map).await, Err(ApiError::Conflict));

        map.resource_version.clone_from(&second);
        assert_eq!(
            api.config_maps(Some("pooldeck/contract=r-1")).await,
            Ok(vec![map.clone()])
        );
        assert_eq!(
            api.config_maps(Some("pooldeck/contract=r-2")).await,
            Ok(vec![])
        );

        let delete = |version: &Option<String>| Write::DeleteConfigMap {
            name: map.name.clone(),
            resource_version: version.clone().unwrap(),
        };
        assert_eq!(api.write(&delete(&first)).await, Err(ApiError::Conflict));
        assert_eq!(api.write(&delete(&second)).await, Ok(None));
        assert_eq!(api.write(&delete(&second)).await, Err(ApiError::NotFound));
        assert_eq!(save(&map).await, Err(ApiError::NotFound));
    });
}

#[test]
fn node_update_changes_only_the_given_fields() {
    Cluster::run("node-fields", async |cluster| {
        let name = &cluster.workers[0];
        let before = cluster.node(name).await;
        assert_eq!(before.condition, NodeCondition::Ready);

        let taint = Taint::no_schedule("example.com/busy");
        let change = NodeChange {
            annotations: [("pooldeck/contract".to_owned(), Some("1".to_owned()))].into(),
            taints: Some(vec![taint.clone().into()]),
            ..set_label(Some("r1"))
        };
        cluster.update_node(name, change).await;
        cluster.update_node(name, set_label(None)).await;

        let after = cluster.node(name).await;
        assert_eq!(after.labels, before.labels);
        assert_eq!(after.annotation("pooldeck/contract"), Some("1"));
        assert!(after.taints.iter().map(|entry| &entry.taint).eq([&taint]));
        assert_eq!((after.uid, after.unschedulable), (before.uid, false));
    });
}

#[test]
fn node_update_from_an_old_version_is_a_conflict() {
    Cluster::run("node-conflict", async |cluster| {
        let name = &cluster.workers[0];
        let old = cluster.node(name).await;
        cluster.update_node(name, set_label(Some("r1"))).await;

        let result = cluster.update_version(&old, set_label(Some("r2"))).await;
        assert_eq!(result, Err(ApiError::Conflict));
        assert_eq!(cluster.node(name).await.labels["example.com/rack"], "r1");
    });
}

#[test]
fn node_is_deleted_only_with_its_uid() {
    Cluster::run("node-deletion", async |cluster| {
        let node = cluster.node(&cluster.workers[0]).await;
        let delete = |uid: &str| Write::DeleteNode {
            name: node.name.clone(),
            uid: uid.to_owned(),
        };

        assert_eq!(
            cluster.api.write(&delete(OTHER_UID)).await,
            Err(ApiError::Conflict)
        );
        assert_eq!(cluster.api.write(&delete(&node.uid)).await, Ok(None));
        assert_eq!(cluster.api.node(&node.name).await, Ok(None));
        assert_eq!(
            cluster.api.write(&delete(&node.uid)).await,
            Err(ApiError::NotFound)
        );
        assert_eq!(
            cluster.update_version(&node, set_label(None)).await,
            Err(ApiError::NotFound)
        );
    });
}
