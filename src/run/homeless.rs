
use super::{BlockedDrain, BlockedPod};
use crate::fleet::ClusterStatus;

impl BlockedDrain<'_> {
    /// Explains a PDB that cannot recover because the replacement of an evicted pod is
    /// unschedulable.
        pub fn unschedulable_replacement(&self, cluster: &ClusterStatus) -> Option<String> {
        if cluster.pending == 0 {
            return None;
        }
        let warnings = cluster.warnings.iter().flatten();
        let mut unschedulable = warnings.filter(|it| it.reason == "FailedScheduling");
        let found = unschedulable.find(|it| self.pods.iter().any(|blocked| blocked.has_same_owner(&it.object)))?;
        let (object, reason) = (&found.object, &found.message);
        Some(format!("{object} finds no place: {reason}"))
    }
}

impl BlockedPod {
    /// Returns whether `object` (for example `pod db/pg-0`) is another pod of the same controller.
    fn has_same_owner(&self, object: &str) -> bool {
        let suffix = || {
            let (namespace, _) = self.pod.split_once('/')?;
            let (_, owner) = self.owner.split_once(' ')?;
            object.strip_prefix(&format!("pod {namespace}/{owner}-"))
        };
        suffix().is_some() && object.strip_prefix("pod ") != Some(&self.pod)
    }
}

#[cfg(test)]
mod tests {
    use jiff::Timestamp;

    use super::*;
    use crate::{
        fleet::cluster::WarningEvent,
        plan::{IfBlocked, StepId},
    };

    #[test]
    fn reports_unschedulable_replacement_pod() {
        let blocked = [BlockedPod {
            pod: "db/pg-1".to_owned(),
            owner: "StatefulSet pg".to_owned(),
            budget: "db/pg".to_owned(),
            ready: 1,
            all: 2,
        }];
        let server = "s11".parse().unwrap();
        let drain = BlockedDrain {
            step: StepId(0),
            server: &server,
            since: Timestamp::UNIX_EPOCH,
            pods: &blocked,
            until: None,
            on_timeout: IfBlocked::Back,
        };
        let cluster = |pending, object: &str, reason: &str| ClusterStatus {
            pending,
            warnings: Some(vec![WarningEvent {
                reason: reason.to_owned(),
                object: object.to_owned(),
                message: "0/3 nodes are available: 3 Insufficient cpu".to_owned(),
                count: 4,
                last: Timestamp::UNIX_EPOCH,
            }]),
            ..ClusterStatus::default()
        };
        let actual = drain.unschedulable_replacement(&cluster(1, "pod db/pg-0", "FailedScheduling"));
        let expected = "pod db/pg-0 finds no place: 0/3 nodes are available: 3 Insufficient cpu";
        assert_eq!(actual.as_deref(), Some(expected));
        // Already scheduled, another namespace, another owner, the blocked pod itself, an unrelated
        // warning.
        for (pending, object, reason) in [
            (0, "pod db/pg-0", "FailedScheduling"),
            (1, "pod web/pg-0", "FailedScheduling"),
            (1, "pod db/shop-0", "FailedScheduling"),
            (1, "pod db/pg-1", "FailedScheduling"),
            (1, "pod db/pg-0", "BackOff"),
        ] {
            assert_eq!(
                drain.unschedulable_replacement(&cluster(pending, object, reason)),
                None
            );
        }
    }
}
