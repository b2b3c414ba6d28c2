//! Simulated BMCs. The one at `https://NAME.bmc.invalid` controls the host `NAME`.

use std::time::Duration;

use pooldeck_external::power::{BmcConnector, BmcFuture, BmcSession, PowerSwitch, SwitchPosition};
use pooldeck_model::{
    Diagnostic, ErrorKind, ServerName,
    auth::credentials::{Credentials, PasswordSource},
    host::{
        bmc_health::{BmcHealth, BmcSeverity},
        power::{Bmc, PowerState},
    },
};

use crate::Simulator;

const LATENCY: Duration = Duration::from_millis(200);
/// RFC 2606 reserves `.invalid`, so the address cannot reach a real BMC.
const DOMAIN: &str = ".bmc.invalid";

/// Returns the inventory settings for a host's BMC.
pub fn settings(server: &ServerName) -> Bmc {
    Bmc {
        address: format!("https://{server}{DOMAIN}"),
        credentials: Credentials {
            username: "operator".to_owned(),
            password: PasswordSource::Env("BMC_PASSWORD".to_owned()),
        },
        ca_file: None,
        insecure: false,
        cipher_suite: None,
        ignore_uuid: false,
    }
}

struct SimSwitch {
    sim: Simulator,
    server: ServerName,
}

impl BmcConnector for Simulator {
    fn connect<'a>(&'a self, bmc: &'a Bmc) -> BmcFuture<'a, BmcSession> {
        Box::pin(async {
            let server = bmc
                .address
                .trim_start_matches("https://")
                .trim_end_matches(DOMAIN)
                .parse()?;
            let hardware = self.machine(&server, |host| host.hardware.id());
            let failed = self.machine(&server, |host| host.faults.failed_subsystem);
            let fault = failed
                .flatten()
                .map(|subsystem| (subsystem, BmcSeverity::Critical));

            let switch = Box::new(SimSwitch {
                sim: self.clone(),
                server,
            });
            Ok(BmcSession {
                hardware: hardware.unwrap_or_default(),
                power: switch.read().await?,
                health: BmcHealth::new(Some(BmcSeverity::Ok), fault),
                switch,
            })
        })
    }
}

impl PowerSwitch for SimSwitch {
    fn read(&self) -> BmcFuture<'_, PowerState> {
        Box::pin(async {
            tokio::time::sleep(LATENCY).await;
            let power = self.sim.machine(&self.server, |host| {
                if host.faults.bmc_unreachable {
                    None
                } else if host.power {
                    Some(PowerState::On)
                } else {
                    Some(PowerState::Off)
                }
            });
            power
                .flatten()
                .ok_or_else(|| Diagnostic::new(ErrorKind::Unavailable, "no route to host"))
        })
    }

    fn set(&self, position: SwitchPosition) -> BmcFuture<'_, ()> {
        Box::pin(async move {
            let is_broken = self.sim.machine(&self.server, |host| host.is_broken) == Some(true);
            match (self.read().await?, position) {
                (PowerState::Off, SwitchPosition::On) if !is_broken => {
                    self.sim.power_on(&self.server);
                    self.sim
                        .with(|world| world.bmc_starts.push(self.server.clone()));
                }
                (PowerState::On, SwitchPosition::Off) => self.sim.power_off(&self.server),
                _ => (),
            }
            Ok(())
        })
    }
}
