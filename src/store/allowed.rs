
use jiff::Timestamp;

use super::{record::EmergencyStop, snapshot::Snapshot};
use crate::{fleet::ServerName, run::Run};

impl Snapshot {
    /// Returns the emergency stop if it also halts open runs.
        pub fn stopped(&self) -> Option<&EmergencyStop> {
        self.stop.as_ref().filter(|stop| stop.all)
    }

    /// Returns whether the controller may start background work on the server: it is enabled,
    /// reachable and not in maintenance.
        pub fn allows_background_work(&self, server: &ServerName, now: Timestamp) -> bool {
        let status = self.observed.servers.get(server);
        self.is_enabled(server)
            && self.fleet.maintenance(server, now).is_none()
            && status.is_some_and(|status| status.error.is_none())
    }

    /// Describes what an open run does once the operator stops following it. The text follows `run
    /// 7`.
        pub fn detached_status(&self, run: &Run) -> &'static str {
        let lease = self.lease.as_ref();
        let has_controller = lease.is_some_and(|lease| lease.age <= super::LEASE_TTL);
        match () {
            () if self.stopped().is_some() => "stands still until `pooldeck stop --clear`",
            () if !has_controller => "stands still until there is a captain",
            () if run.is_stuck() => "waits for a person",
            () => "goes on",
        }
    }
}
