//! Why a pod is still on a node that is being drained.

use std::fmt;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// A pod that holds up a drain.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BlockedPod {
    /// `namespace/name`. It names the workload for a missing replacement, and the node for a closed gate.
    pub pod: String,
    /// The pod's controller, for example `StatefulSet pg`.
    pub owner: String,
    pub cause: BlockCause,
}

/// What holds a pod. PodDisruptionBudgets (PDBs) are named as `NAMESPACE/NAME`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema, strum::IntoStaticStr)]
#[serde(tag = "kind", rename_all = "kebab-case")]
#[strum(serialize_all = "kebab-case")]
pub enum BlockCause {
    /// Its PDB allows no disruption. The counts are of all pods that the PDB covers.
    Pdb {
        name: String,
        ready: u32,
        total: u32,
        /// The blocked pod itself is not Ready.
        #[serde(default)]
        unhealthy: bool,
    },
    /// The eviction API rejects any pod that has several PDBs.
    MultiplePdbs { names: Vec<String> },
    /// Its containers have stopped, but finalizers keep the object.
    Finalizers { names: Vec<String> },
    /// It is shutting down, with a longer grace period than the default of 30 seconds.
    GracePeriod { seconds: u64 },
    /// Its grace period is over, but the kubelet has not stopped it.
    StuckTerminating,
    /// No kubelet confirms that it has stopped.
    KubeletDown,
    /// An admission webhook denied the eviction or could not be called.
    Webhook { name: String, message: String },
    /// Evicting it would lose something that the preview did not list.
    DataLoss { loss: PodLoss },
    /// An annotation that the preview did not show asks that it is not evicted.
    Annotation,
    /// Its controller started it on the cordoned node, so evicting it achieves nothing.
    Recreated,
    /// The eviction failed for any other reason.
    ApiError { message: String },
    /// The API server refused what an earlier `force` requested.
    ForceRefused { message: String },
    /// An evicted pod of the workload has no Ready replacement.
    Replacement { message: String },
    /// It is its Deployment's last Ready pod, and keeps serving because no other has become Ready.
    LastReadyPod { message: String },
    /// One of the pool's own gates is closed after the evictions.
    ClosedGate { message: String },
}

/// What an eviction would lose.
#[derive(
    Debug,
    Clone,
    Copy,
    PartialEq,
    Eq,
    Serialize,
    Deserialize,
    JsonSchema,
    strum::Display,
    strum::EnumString,
)]
#[serde(rename_all = "lowercase")]
#[strum(serialize_all = "lowercase")]
pub enum PodLoss {
    /// A node-local PersistentVolume.
    Volume,
    /// The pod itself, which has no controller.
    Bare,
    /// An emptyDir, an ephemeral volume or a writable hostPath.
    Local,
}

impl BlockCause {
    pub fn kind(&self) -> &'static str {
        self.into()
    }

    /// Returns whether the cause is harm that evictions have done, as opposed to a pod that does not leave.
    pub const fn follows_eviction(&self) -> bool {
        matches!(self, Self::Replacement { .. } | Self::ClosedGate { .. })
    }

    /// Names the cause with a phrase that can follow `blocked by`.
    pub fn label(&self) -> String {
        match self {
            Self::Pdb { name, .. } => format!("PDB {name}"),
            Self::MultiplePdbs { names } => format!("overlapping PDBs {}", names.join(" and ")),
            Self::Finalizers { names } => format!("finalizer {}", names.join(" and ")),
            Self::GracePeriod { seconds } => format!("a {seconds}s grace period"),
            Self::StuckTerminating => "a pod stuck in Terminating".to_owned(),
            Self::KubeletDown => "an unresponsive kubelet".to_owned(),
            Self::Webhook { name, .. } => format!("admission webhook {name}"),
            Self::DataLoss { .. } => "unconfirmed data loss".to_owned(),
            Self::Annotation => "an annotation against evictions".to_owned(),
            Self::Recreated => "a recreated pod".to_owned(),
            Self::ApiError { .. } | Self::ForceRefused { .. } => "an API error".to_owned(),
            Self::Replacement { .. } => "a replacement pod that is not Ready".to_owned(),
            Self::LastReadyPod { .. } => "a Deployment's last Ready pod".to_owned(),
            Self::ClosedGate { .. } => "a closed gate".to_owned(),
        }
    }

    /// Describes what `force` does with the pod.
    pub const fn force_effect(&self) -> &'static str {
        match self {
            Self::Pdb { .. }
            | Self::MultiplePdbs { .. }
            | Self::Webhook { .. }
            | Self::ApiError { .. } => "deleted without eviction, ignoring any PDB",
            Self::Finalizers { .. } => "finalizers are removed, so their cleanup never runs",
            Self::GracePeriod { .. } | Self::StuckTerminating | Self::KubeletDown => {
                "deleted immediately; containers may keep running beside their replacements"
            }
            Self::DataLoss { .. } => "evicted, and the data is lost",
            Self::Annotation => "evicted despite the annotation",
            Self::Replacement { .. } => {
                "its remaining pods are evicted, and it may stay unavailable"
            }
            Self::LastReadyPod { .. } => {
                "evicted, and its Deployment is down until a new pod is Ready"
            }
            Self::ClosedGate { .. } => "the server is reset although the pool's gates are closed",
            Self::Recreated | Self::ForceRefused { .. } => {
                "left on the node, and killed when it is reset or rebooted"
            }
        }
    }
}

impl fmt::Display for BlockCause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let label = self.label();

        match self {
            Self::Pdb {
                ready,
                total,
                unhealthy,
                ..
            } => {
                write!(f, "{label} allows no disruption ({ready} of {total} ready)")?;
                if *unhealthy {
                    f.write_str("; the pod is unhealthy, so waiting will not help")?;
                }
                Ok(())
            }
            Self::MultiplePdbs { .. } => write!(f, "{label} prevent any eviction"),
            Self::Finalizers { .. } => write!(f, "stopped, but held by {label}"),
            Self::GracePeriod { .. } => write!(f, "terminating with {label}"),
            Self::StuckTerminating => f.write_str("still terminating after its grace period"),
            Self::KubeletDown => f.write_str("terminating, but the kubelet is not responding"),
            Self::Webhook { message, .. } => write!(f, "{label}: {message}"),
            Self::DataLoss { loss } => {
                let reason = match loss {
                    PodLoss::Volume => "it uses a node-local PersistentVolume",
                    PodLoss::Bare => "it has no controller and would not be recreated",
                    PodLoss::Local => "it has local data (emptyDir, ephemeral or hostPath)",
                };
                write!(f, "{label}: {reason}")
            }
            Self::Annotation => f.write_str("annotated safe-to-evict=false or do-not-disrupt"),
            Self::Recreated => {
                f.write_str("recreated on the cordoned node (nodeName or a toleration)")
            }
            Self::ApiError { message } => write!(f, "eviction failed: {message}"),
            Self::ForceRefused { message } => write!(f, "force failed: {message}"),
            Self::Replacement { message } => f.write_str(message),
            Self::LastReadyPod { message } => write!(f, "its last Ready pod is kept: {message}"),
            Self::ClosedGate { message } => write!(f, "closed gate: {message}"),
        }
    }
}

impl BlockedPod {
    /// Returns the word in `POOLDECK_OVERRIDE` that forces this pod: `CAUSE:POD`, except that a PDB
    /// is overridden as a whole, and a recreated pod or a replacement by its workload.
    pub fn override_key(&self) -> String {
        let workload = || format!("{}/{}", self.namespace(), self.owner.replacen(' ', "/", 1));
        let subject = match &self.cause {
            BlockCause::Pdb { name, .. } => name.clone(),
            BlockCause::Recreated | BlockCause::Replacement { .. } => workload(),
            // An operator who gives up the last pod is not asked again about its replacement.
            BlockCause::LastReadyPod { .. } => return format!("replacement:{}", workload()),
            _ => self.pod.clone(),
        };
        format!("{}:{subject}", self.cause.kind())
    }

    /// Returns whether `object` (for example `pod db/pg-0`) is another pod of the same controller.
    pub fn has_same_owner(&self, object: &str) -> bool {
        let Some((kind, owner_name)) = self.owner.split_once(' ') else {
            return false;
        };

        // Controllers name their pods `OWNER-SUFFIX`.
        let prefix = format!("pod {}/{owner_name}-", self.namespace());
        let Some(suffix) = object.strip_prefix(&prefix) else {
            return false;
        };
        if object.strip_prefix("pod ") == Some(&self.pod) {
            return false;
        }

        // The prefix of `pg` also matches the pods of `pg-backup`. A StatefulSet appends only an
        // ordinal, and a Deployment `HASH-RANDOM`, where `RANDOM` has five characters.
        match kind {
            "StatefulSet" => suffix.parse::<u32>().is_ok(),
            "Deployment" => {
                let random = suffix
                    .split_once('-')
                    .map_or(suffix, |(_hash, random)| random);
                !random.contains('-') && random.len() >= 5
            }
            _ => true,
        }
    }

    fn namespace(&self) -> &str {
        self.pod.split('/').next().unwrap_or_default()
    }
}

impl fmt::Display for BlockedPod {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.pod, self.cause)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn workload_with_a_longer_name_is_another_owner() {
        for (owner, object, expected) in [
            ("StatefulSet/pg", "pod db/pg-0", true),
            ("StatefulSet/pg", "pod db/pg-backup-0", false),
            ("Deployment/pg", "pod db/pg-backup-0", false),
            ("Deployment/pg", "pod db/pg-5d8f7c-x2x9k", true),
            ("Deployment/pg", "pod db/pg-backup-5d8f7c-x2x9k", false),
        ] {
            let blocked = BlockedPod {
                pod: "db/pg-1".to_owned(),
                owner: owner.replace('/', " "),
                cause: BlockCause::StuckTerminating,
            };
            assert_eq!(blocked.has_same_owner(object), expected, "{object}");
        }
    }
}
