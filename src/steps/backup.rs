//! Steps that back up a pool and restore it.

use super::{Phase, RunsOn, StepSpec, Undo};

pub(super) const BACKUP: StepSpec = StepSpec {
    description: "Back up etcd, the certificates and the cluster configuration",
    label: "backing up",
    hint: "check etcd, the server's free disk space and the backup destination",
    // Includes the transfer of an 8 GB etcd database.
    timeout_s: 3600,
    variables: &["ARCHIVED_POOL"],
    ..StepSpec::new(
        script!("backup"),
        RunsOn::Target,
        Undo::NotNeeded,
        Phase::Backup,
    )
};
