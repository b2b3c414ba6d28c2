//! Power control through baseboard management controllers (BMCs), with Redfish or IPMI.

mod ipmi;
mod pinning;
mod redfish;
mod redfish_health;

use std::time::Duration;

use futures::future::BoxFuture;
use jiff::Timestamp;
use pooldeck_model::{
    Diagnostic, ErrorKind, ServerName,
    host::{
        bmc_health::BmcHealth,
        hardware_id::{HardwareId, Ownership},
        power::{Bmc, BmcReading, BmcStatus, PowerAction, PowerState},
    },
};
use reqwest::Url;
use tokio::time::{sleep, timeout};

use crate::secret;

/// Time to connect, and time to reach each state. A cycle ends before its client stops waiting.
const TIMEOUT: Duration = Duration::from_secs(25);

const READ_BACK_INTERVAL: Duration = Duration::from_secs(1);

const CONNECT_HINT: &str =
    "check the BMC's network, and its address, credentials and TLS settings in `pooldeck_bmc`";

pub type BmcFuture<'a, T> = BoxFuture<'a, Result<T, Diagnostic>>;

/// Reaches BMCs. Implemented by [`NetworkBmcs`] and the simulator.
pub trait BmcConnector: Send + Sync {
    /// Logs in and reads the machine's identity, power state and health.
    fn connect<'a>(&'a self, bmc: &'a Bmc) -> BmcFuture<'a, BmcSession>;
}

/// A state that a [`PowerSwitch`] can be set to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SwitchPosition {
    On,
    Off,
}

/// The power switch of one machine.
pub trait PowerSwitch: Send + Sync {
    fn read(&self) -> BmcFuture<'_, PowerState>;

    /// Requests the change without waiting for it.
    fn set(&self, position: SwitchPosition) -> BmcFuture<'_, ()>;
}

/// A machine as its BMC has just reported it.
pub struct BmcSession {
    /// Without the values that another system of the same BMC has.
    pub hardware: HardwareId,
    pub power: PowerState,
    /// `None` if the BMC does not report it.
    pub health: Option<BmcHealth>,
    pub switch: Box<dyn PowerSwitch>,
}

impl BmcSession {
    /// Connects within 25 seconds.
    pub async fn open(connector: &dyn BmcConnector, bmc: &Bmc) -> Result<Self, Diagnostic> {
        let mut session = timeout(TIMEOUT, connector.connect(bmc))
            .await
            .unwrap_or_else(|_| Err(Diagnostic::new(ErrorKind::Timeout, "timed out")))
            .map_err(|mut error| {
                error.hint.get_or_insert_with(|| CONNECT_HINT.into());
                error.context(format!("cannot read BMC {}", bmc.address))
            })?;

        if bmc.ignore_uuid {
            session.hardware = session.hardware.without_uuid();
        }
        Ok(session)
    }

    /// Returns this reading of `bmc`, including whether it belongs to `server`. `fleet` has the
    /// identities of all servers.
    pub fn status(
        &self,
        server: &ServerName,
        bmc: &Bmc,
        fleet: &[(&ServerName, &HardwareId)],
        at: Timestamp,
    ) -> BmcStatus {
        let ownership = self.hardware.ownership(server, fleet);
        let is_foreign = matches!(ownership, Ownership::Mismatch(_));
        BmcStatus {
            address: bmc.address.clone(),
            at,
            reading: Ok(BmcReading {
                power: self.power,
                ownership,
            }),
            failures: 0,
            hardware: self.hardware.clone(),
            health: self.health.clone().filter(|_| !is_foreign),
        }
    }

    /// Requests each of the action's states once, and waits until the BMC reports it.
    pub async fn apply(&mut self, action: PowerAction) -> Result<(), Diagnostic> {
        for &state in action.states() {
            if self.power != state {
                // If the change fails or is cancelled, the machine could be in either state.
                self.power = PowerState::Unknown;
                self.reach(state).await?;
                self.power = state;
            }
        }
        Ok(())
    }

    /// Requests `state` once, then polls until the BMC reports it or the timeout expires.
    async fn reach(&self, state: PowerState) -> Result<(), Diagnostic> {
        let position = if state == PowerState::On {
            SwitchPosition::On
        } else {
            SwitchPosition::Off
        };

        let mut failure = None;
        let attempt = async {
            // A request whose response was lost may have worked, so only the reading decides.
            failure = self.switch.set(position).await.err();
            while self.switch.read().await != Ok(state) {
                sleep(READ_BACK_INTERVAL).await;
            }
        };
        if timeout(TIMEOUT, attempt).await.is_ok() {
            return Ok(());
        }

        let seconds = TIMEOUT.as_secs();
        let message = format!("the BMC did not report power {state} within {seconds}s");
        Err(Diagnostic {
            cause: failure.map(|error| error.summary()),
            ..Diagnostic::new(ErrorKind::Timeout, message)
        })
    }
}

/// Real BMCs, reached directly from this host.
pub struct NetworkBmcs;

impl BmcConnector for NetworkBmcs {
    fn connect<'a>(&'a self, bmc: &'a Bmc) -> BmcFuture<'a, BmcSession> {
        Box::pin(async move {
            let url = Url::parse(&bmc.address).map_err(|error| {
                Diagnostic::new(ErrorKind::InvalidInput, "invalid address").with_cause(error)
            })?;
            let password = secret::read(&bmc.credentials.password, "the password")?.into();

            match url.scheme() {
                "ipmi" => ipmi::connect(bmc, &url, password).await,
                _ => redfish::connect(bmc, url, password).await,
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    struct StuckOn;

    impl PowerSwitch for StuckOn {
        fn read(&self) -> BmcFuture<'_, PowerState> {
            Box::pin(async { Ok(PowerState::On) })
        }

        fn set(&self, _: SwitchPosition) -> BmcFuture<'_, ()> {
            Box::pin(async { Ok(()) })
        }
    }

    #[tokio::test(start_paused = true)]
    async fn accepted_request_without_effect_fails() {
        let mut session = BmcSession {
            hardware: HardwareId::default(),
            power: PowerState::On,
            health: None,
            switch: Box::new(StuckOn),
        };
        let error = session.apply(PowerAction::Cycle).await.unwrap_err();
        assert_eq!(
            (error.kind, session.power),
            (ErrorKind::Timeout, PowerState::Unknown)
        );
    }
}
