//! A step's access to the BMC of its target.

use std::sync::Arc;

use jiff::Timestamp;
use pooldeck_external::power::{BmcConnector, BmcSession};
use pooldeck_model::{
    Diagnostic, ErrorKind, ServerName,
    host::{
        hardware_id::HardwareId,
        power::{Bmc, BmcStatus, PowerAction},
    },
};

use crate::captain_state::CaptainState;

/// The settings of a server's BMC, and what is needed to verify that it belongs to that server.
pub struct StepBmc {
    connector: Arc<dyn BmcConnector>,
    pub server: ServerName,
    settings: Option<Arc<Bmc>>,
    /// The hardware IDs of the fleet's servers.
    hardware: Vec<(ServerName, HardwareId)>,
    created_at: Timestamp,
    /// Set if the BMC rejected the latest login.
    pub login_failure: Option<Diagnostic>,
}

impl StepBmc {
    pub fn new(
        connector: &Arc<dyn BmcConnector>,
        state: &CaptainState,
        server: &ServerName,
        now: Timestamp,
    ) -> Self {
        let snapshot = &state.snapshot;
        let settings = snapshot.bmc_for(server, PowerAction::Status).ok();
        let ids = settings.map(|bmc| snapshot.hardware_ids(server, bmc));
        Self {
            connector: Arc::clone(connector),
            server: server.clone(),
            settings: settings.cloned(),
            hardware: (ids.into_iter().flatten())
                .map(|(name, id)| (name.clone(), id.clone()))
                .collect(),
            created_at: now,
            login_failure: BmcStatus::of(&snapshot.fleet, &snapshot.observed, server)
                .and_then(|status| status.reading.clone().err())
                .filter(|error| error.kind == ErrorKind::PermissionDenied),
        }
    }

    pub const fn is_configured(&self) -> bool {
        self.settings.is_some()
    }

    /// Connects to the BMC, and fails unless its identity permits `action`.
    pub async fn open(&self, action: PowerAction) -> Result<BmcSession, Diagnostic> {
        let bmc = self.settings.as_ref().ok_or_else(|| {
            Diagnostic::new(ErrorKind::FailedPrecondition, "no BMC is configured")
        })?;
        let session = BmcSession::open(&*self.connector, bmc).await?;

        // A wrong address in the inventory could otherwise switch another server's power.
        let fleet: Vec<_> = self.hardware.iter().map(|(name, id)| (name, id)).collect();
        let status = session.status(&self.server, bmc, &fleet, self.created_at);
        status.permit(&self.server, action)?;
        Ok(session)
    }
}
