
use jiff::Timestamp;

use super::{owner::Controller, room};
use crate::{
    cluster::ClusterApi, fleet::Bytes, plan::Site, ssh::Transport, store::record::ControllerStatus,
};

impl<T: Transport, C: ClusterApi> Controller<T, C> {
    /// The status that the controller publishes every second.
    pub(super) fn heartbeat(&self, now: Timestamp) -> ControllerStatus {
        let partition = self.partition.as_ref().map(|partition| partition.reason.clone());
        ControllerStatus {
            holder: self.options.holder.clone(),
            host: self.options.host.clone(),
            pid: std::process::id(),
            at: now,
            until_idle: self.options.until_idle,
            forwarded_agent: self.options.forwarded_agent,
            networks: self.options.networks.clone(),
            machine: self.options.machine.clone(),
            blocked_reason: partition.or_else(|| room::low_disk_warning(self.state.store.as_ref())),
            partition: self.partition.clone(),
            gateway: self.gateway,
            backup_error: self.backup.last_error(),
            store_free: self.state.store.free_bytes().map(Bytes),
        }
    }

    pub(super) fn is_low_on_disk(&self) -> bool {
        room::low_disk_warning(self.state.store.as_ref()).is_some()
    }

    /// Properties of the controller's host that constrain planning.
    pub(super) fn site(&self) -> Site {
        Site {
            machine: self.options.machine.clone(),
            networks: self.options.networks.clone(),
            forwarded_agent: self.options.forwarded_agent,
            ..Site::default()
        }
    }
}
