//! The definition of a healthy pod.

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::{ContainerStatus, PodStatus};

/// Minimum run time of a container that is not crash-looping.
const STABLE_AFTER: SignedDuration = SignedDuration::from_mins(1);

/// Whether a pod is Ready, and whether it has crashed lately.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Readiness {
    /// `None` unless the pod is Ready.
    pub ready_since: Option<Timestamp>,
    /// When a container was last restarted after a run of less than a minute.
    pub restarted_at: Option<Timestamp>,
}

impl Readiness {
    pub fn of(status: &PodStatus) -> Self {
        let mut conditions = status.conditions.iter().flatten();
        let ready =
            conditions.find(|condition| condition.type_ == "Ready" && condition.status == "True");
        let containers = status.container_statuses.iter().flatten();

        Self {
            ready_since: ready.map(|ready| match &ready.last_transition_time {
                Some(time) => time.0,
                None => Timestamp::UNIX_EPOCH,
            }),
            restarted_at: containers.filter_map(restart_after_crash).max(),
        }
    }

    pub const fn is_ready(&self) -> bool {
        self.ready_since.is_some()
    }

    /// Returns whether the pod is Ready and likely to stay so. Without a readiness probe, a
    /// crash-looping pod is Ready for a moment after each restart, and a drain outlasts that.
    pub fn is_healthy(&self, now: Timestamp) -> bool {
        self.is_ready()
            && self
                .restarted_at
                .is_none_or(|at| STABLE_AFTER <= now.duration_since(at))
    }
}

/// Returns when a running container started, if its previous run was shorter than [`STABLE_AFTER`].
fn restart_after_crash(container: &ContainerStatus) -> Option<Timestamp> {
    let last = container.last_state.as_ref()?.terminated.as_ref()?;
    let started = last.started_at.as_ref()?.0;
    let finished = last.finished_at.as_ref()?.0;
    if finished.duration_since(started) >= STABLE_AFTER {
        return None;
    }

    let running = container.state.as_ref()?.running.as_ref()?;
    Some(running.started_at.as_ref()?.0)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn restart_counts_only_after_a_short_run() {
        let now = "2026-01-01T12:00:30Z".parse().unwrap();
        for (first_start, is_healthy) in [("11:58:00", true), ("11:59:50", false)] {
            let last = json!({"exitCode": 1, "startedAt": format!("2026-01-01T{first_start}Z"), "finishedAt": "2026-01-01T12:00:00Z"});
            let status = json!({
                "conditions": [{"type": "Ready", "status": "True"}],
                "containerStatuses": [{
                    "restartCount": 1,
                    "state": {"running": {"startedAt": "2026-01-01T12:00:00Z"}},
                    "lastState": {"terminated": last},
                }],
            });
            let readiness = Readiness::of(&serde_json::from_value(status).unwrap());
            assert_eq!(readiness.is_healthy(now), is_healthy, "{first_start}");
        }
    }
}
