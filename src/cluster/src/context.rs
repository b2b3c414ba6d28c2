//! What an attempt of a step works with: the cluster, its variables and its reports to the captain.

use std::{collections::BTreeMap, time::Duration};

use async_trait::async_trait;
use pooldeck_model::cluster::{blocked_pod::BlockedPod, unavailable_workload::GateFinding};

use crate::{
    StepError,
    api::{ApiError, ApiResult, ClusterRead, ClusterWrite, NodeChange, PodTest, TestResult, Write},
    objects::{ConfigMap, Node, PodRef},
    variables::Variables,
};

/// How often a Node is read again after another writer has changed it. Its kubelet and the node
/// controller both do so while it starts.
const MAX_CONFLICTS: usize = 5;

/// The captain's side of an attempt. It journals the latest reports when the attempt ends.
#[async_trait]
pub trait Reporter: Send + Sync {
    fn log(&self, line: &str);

    /// Replaces the list of what holds up a drain.
    fn report_blocked(&self, pods: Vec<BlockedPod>);

    /// Replaces the list of the workloads that a gate has found unavailable.
    fn report_findings(&self, findings: Vec<GateFinding>);

    /// Returns whether this captain is still the active one. It is asked before each write.
    async fn holds_lease(&self) -> bool;
}

pub struct Context<'a> {
    pub api: &'a dyn ClusterRead,
    pub variables: Variables<'a>,
    pub reporter: &'a dyn Reporter,
    /// Private, so that no write can skip the check of the lease.
    writer: &'a dyn ClusterWrite,
}

impl<'a> Context<'a> {
    pub fn new(
        api: &'a dyn ClusterWrite,
        variables: &'a BTreeMap<String, String>,
        reporter: &'a dyn Reporter,
    ) -> Self {
        Self {
            api,
            variables: Variables::new(variables),
            reporter,
            writer: api,
        }
    }

    pub fn log(&self, line: impl AsRef<str>) {
        self.reporter.log(line.as_ref());
    }

    /// Returns how much of the step's timeout all of its attempts have used.
    pub fn waited(&self) -> Duration {
        self.variables.waited_before() + self.api.elapsed()
    }

    /// Sends a write, and leaves its error to the caller.
    pub async fn try_write(&self, write: &Write) -> ApiResult<Option<String>> {
        if !self.reporter.holds_lease().await {
            return Err(ApiError::Superseded);
        }
        self.writer.write(write).await
    }

    /// Sends a write that the step needs. `action` completes the sentence `failed to ...`.
    pub async fn write(&self, action: &str, write: &Write) -> Result<Option<String>, StepError> {
        let result = self.try_write(write).await;
        result.map_err(|error| StepError::write_failed(action, error))
    }

    /// Sends a write that the step can do without, such as the deletion of a leftover. Returns whether
    /// it has succeeded.
    pub async fn write_optional(&self, write: &Write) -> bool {
        self.try_write(write).await.is_ok()
    }

    /// Like [`Self::write`], for a deletion. It also succeeds if the object is gone.
    pub async fn delete(&self, action: &str, write: &Write) -> Result<(), StepError> {
        match self.try_write(write).await {
            Ok(_) | Err(ApiError::NotFound) => Ok(()),
            Err(error) => Err(StepError::write_failed(action, error)),
        }
    }

    pub async fn test(&self, pod: &PodRef, test: &PodTest) -> ApiResult<TestResult> {
        self.writer.test(pod, test).await
    }

    /// Stores a `ConfigMap`, unless it has changed since it was read, and updates its version.
    pub async fn save(&self, action: &str, map: &mut ConfigMap) -> Result<(), StepError> {
        map.resource_version = self
            .write(action, &Write::SaveConfigMap(map.clone()))
            .await?;
        Ok(())
    }

    /// Deletes a `ConfigMap` that no step needs any more. Returns whether that has succeeded.
    pub async fn discard(&self, map: &ConfigMap) -> bool {
        let write = Write::DeleteConfigMap {
            name: map.name.clone(),
            resource_version: map.resource_version.clone().unwrap_or_default(),
        };
        matches!(
            self.try_write(&write).await,
            Ok(_) | Err(ApiError::NotFound)
        )
    }

    /// Reads the step's Node, if it exists.
    ///
    /// # Errors
    /// If another machine has taken its name.
    pub async fn own_node(&self) -> Result<Option<Node>, StepError> {
        let node = self.api.node(self.variables.node()).await?;
        if let Some(node) = &node {
            self.require_same_machine(node)?;
        }
        Ok(node)
    }

    fn require_same_machine(&self, node: &Node) -> Result<(), StepError> {
        // Only the steps of one server have a machine ID. A Node has none until its kubelet reports.
        let planned = self.variables.text("MACHINE_ID");
        if planned.is_empty() || node.machine.is_empty() || node.machine == planned {
            return Ok(());
        }
        Err(StepError::failed(
            format!(
                "node `{}` has a different machine ID ({})",
                node.name, node.machine
            ),
            "the node was replaced outside pooldeck; create a new plan",
        ))
    }

    /// Applies the change that `decide` derives from `node`. If the Node has changed since it was
    /// read, it is read again, and `decide` is asked again. A deleted Node needs no change.
    pub async fn update_node(
        &self,
        action: &str,
        mut node: Node,
        decide: impl Fn(&Node) -> Result<NodeChange, StepError> + Send + Sync,
    ) -> Result<(), StepError> {
        for _ in 0..MAX_CONFLICTS {
            self.require_same_machine(&node)?;
            let change = decide(&node)?;
            if change == NodeChange::default() {
                return Ok(());
            }

            let write = Write::UpdateNode {
                name: node.name.clone(),
                resource_version: node.resource_version,
                change,
            };
            match self.try_write(&write).await {
                Ok(_) | Err(ApiError::NotFound) => return Ok(()),
                Err(ApiError::Conflict) => (),
                Err(error) => return Err(StepError::write_failed(action, error)),
            }

            match self.api.node(&node.name).await? {
                Some(current) => node = current,
                None => return Ok(()),
            }
        }
        Err(StepError::write_failed(action, ApiError::Conflict))
    }
}
