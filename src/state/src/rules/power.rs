//! The rules for controlling a server's power.

use std::sync::Arc;

use pooldeck_model::{
    Diagnostic, ErrorKind, ServerName,
    host::power::{Bmc, PowerAction},
};

use crate::{
    run::Run,
    store::{command::CommandKind, record::key, snapshot::Snapshot},
};

impl Snapshot {
    /// Returns the server's BMC, or why `action` is not allowed. Reading it is always allowed.
    pub fn bmc_for(&self, name: &ServerName, action: PowerAction) -> Result<&Arc<Bmc>, Diagnostic> {
        let refuse = |reason: &str, hint: &str| {
            Err(Diagnostic::new(
                ErrorKind::FailedPrecondition,
                format!("cannot control the power of {name}: {reason}"),
            )
            .with_hint(hint))
        };
        let Some(server) = self.fleet.servers.get(name) else {
            return Err(Diagnostic::not_found("server", name));
        };
        let Some(bmc) = &server.bmc else {
            return refuse("it has no BMC", "set `pooldeck_bmc` in the inventory");
        };
        if action == PowerAction::Status {
            Ok(bmc)
        } else if let Some(role) = self.host_role(name) {
            refuse(&format!("it runs {role}"), "use the BMC's own interface")
        } else if !self.is_enabled(name) {
            refuse("it is not enabled", "set `pooldeck_use: true` for it")
        } else if let Some(primary) = self.fleet.duplicates.get(name) {
            refuse(
                &format!("it is the same machine as {primary}"),
                "list each machine only once",
            )
        } else {
            Ok(bmc)
        }
    }

    /// Returns whether the command's external effect may have begun. See [`key::started`].
    pub fn has_started(&self, command_key: &str) -> bool {
        self.revisions.contains_key(&key::started(command_key))
    }

    /// Returns the servers whose power a command or a step is cutting now.
    pub fn losing_power(&self) -> Vec<&ServerName> {
        let started = self
            .commands
            .iter()
            .filter(|(key, _)| self.has_started(key));
        let servers = started.filter_map(|(_, command)| match &command.kind {
            CommandKind::Power { server, action } if action.cuts_power() => Some(server),
            _ => None,
        });
        let open = self.runs.values().filter(|run| run.is_open());
        let cuts = open
            .flat_map(Run::progress)
            .filter(|(step, progress)| step.policy.power_off_s.is_some() && progress.is_active());
        servers.chain(cuts.map(|(step, _)| &step.target)).collect()
    }
}
