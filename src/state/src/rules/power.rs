//! The rules for controlling a server's power.

use std::sync::Arc;

use pooldeck_model::{
    Diagnostic, ErrorKind, ServerName,
    host::{
        hardware_id::HardwareId,
        power::{Bmc, BmcStatus, PowerAction},
    },
};

use crate::{
    run::Run,
    store::{command::CommandKind, record::key, snapshot::Snapshot},
};

fn refusal(name: &ServerName, reason: &str, hint: &str) -> Diagnostic {
    let message = format!("cannot control the power of {name}: {reason}");
    Diagnostic::new(ErrorKind::FailedPrecondition, message).with_hint(hint)
}

impl Snapshot {
    /// Returns the identities of the fleet's servers, with which to verify `bmc` as that of `server`.
    ///
    /// A server without a probed identity is represented by its BMC's last report, so that a serial
    /// number that it shares with `server` is not taken as unique.
    pub fn hardware_ids(&self, server: &ServerName, bmc: &Bmc) -> Vec<(&ServerName, &HardwareId)> {
        let unknown = HardwareId::default();
        let own = self
            .records
            .get(server)
            .map_or(&unknown, |record| &record.hardware);

        let mut ids = Vec::new();
        for name in self.fleet.servers.keys() {
            if let Some(record) = self.records.get(name)
                && record.hardware != unknown
            {
                ids.push((name, &record.hardware));
            } else if let Some(status) = BmcStatus::of(&self.fleet, &self.observed, name)
                && status.address != bmc.address
                && status.hardware.overlaps(own)
            {
                ids.push((name, &status.hardware));
            }
        }
        ids
    }

    /// Returns the server's BMC, or why `action` is not allowed. Reading it is always allowed.
    pub fn bmc_for(&self, name: &ServerName, action: PowerAction) -> Result<&Arc<Bmc>, Diagnostic> {
        let Some(server) = self.fleet.servers.get(name) else {
            return Err(Diagnostic::not_found("server", name));
        };
        let Some(bmc) = &server.bmc else {
            let hint = "set `pooldeck_bmc` in the inventory";
            return Err(refusal(name, "it has no BMC", hint));
        };
        if action == PowerAction::Status {
            return Ok(bmc);
        }

        if let Some(role) = self.host_role(name) {
            let reason = format!("it runs {role}");
            return Err(refusal(name, &reason, "use the BMC's own interface"));
        }
        if !self.is_enabled(name) {
            let hint = "set `pooldeck_use: true` for it";
            return Err(refusal(name, "it is not enabled", hint));
        }
        if let Some(primary) = self.fleet.duplicates.get(name) {
            let reason = format!("it is the same machine as {primary}");
            return Err(refusal(name, &reason, "list each machine only once"));
        }
        Ok(bmc)
    }

    /// Returns whether the command's external effect may have begun. See [`key::started`].
    pub fn has_started(&self, command_key: &str) -> bool {
        self.revisions.contains_key(&key::started(command_key))
    }

    /// Returns the servers whose power a command or a step is cutting now.
    pub fn losing_power(&self) -> Vec<&ServerName> {
        let mut servers = Vec::new();
        for (key, command) in &self.commands {
            if let CommandKind::Power { server, action } = &command.kind
                && action.cuts_power()
                && self.has_started(key)
            {
                servers.push(server);
            }
        }

        let open_runs = self.runs.values().filter(|run| run.is_open());
        for (step, progress) in open_runs.flat_map(Run::progress) {
            if step.policy.power_off_s.is_some() && progress.is_active() {
                servers.push(&step.target);
            }
        }
        servers
    }
}
