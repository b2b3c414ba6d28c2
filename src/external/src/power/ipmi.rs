//! IPMI 2.0 over LAN, through `ipmitool`. Section numbers refer to the IPMI 2.0 specification.
//!
//! Raw commands are used because the formatted output, notably of the GUID, varies by version.

use std::process::Stdio;

use pooldeck_model::{
    Diagnostic, ErrorKind,
    host::{
        hardware_id::HardwareId,
        power::{Bmc, PowerState},
    },
};
use reqwest::Url;
use secrecy::{ExposeSecret, SecretString};
use tokio::process::Command;

use super::{BmcFuture, BmcSession, PowerSwitch, SwitchPosition};

const DEFAULT_PORT: u16 = 623;

/// Section 22.14.
const GET_SYSTEM_GUID: &str = "raw 0x06 0x37";

/// Section 28.2. Bit 0 of the first byte is set while the power is on.
const GET_CHASSIS_STATUS: &str = "raw 0x00 0x01";

/// Chassis Control, section 28.3.
const POWER_DOWN: &str = "raw 0x00 0x02 0x00";
const POWER_UP: &str = "raw 0x00 0x02 0x01";

struct Ipmitool {
    options: Vec<(&'static str, String)>,
    password: SecretString,
}

/// Reads the machine's power state, system GUID and serial number.
pub(super) async fn connect(
    bmc: &Bmc,
    url: &Url,
    password: SecretString,
) -> Result<BmcSession, Diagnostic> {
    let host = url.host_str().unwrap_or_default().trim_matches(['[', ']']);
    let mut options = vec![
        ("-H", host.to_owned()),
        ("-p", url.port().unwrap_or(DEFAULT_PORT).to_string()),
        ("-U", bmc.credentials.username.clone()),
    ];
    if let Some(suite) = bmc.cipher_suite {
        options.push(("-C", suite.to_string()));
    }
    let tool = Ipmitool { options, password };

    let power = tool.read().await?;
    let uuid = if bmc.ignore_uuid {
        String::new()
    } else {
        let hint = "if the BMC has no system GUID, set `ignore_uuid: true` in `pooldeck_bmc`";
        tool.run(GET_SYSTEM_GUID)
            .await
            .map_err(|error| error.with_hint(hint))?
    };

    // Not every BMC has FRU data.
    let fru = tool.run("fru print 0").await.unwrap_or_default();
    let serial = fru
        .lines()
        .filter_map(|line| line.split_once(':'))
        .find(|(key, _)| key.trim() == "Product Serial")
        .map_or("", |(_, value)| value);

    Ok(BmcSession {
        hardware: HardwareId::new(&uuid, serial),
        power,
        switch: Box::new(tool),
    })
}

impl Ipmitool {
    /// Runs one `ipmitool` command and returns its stdout.
    async fn run(&self, command: &str) -> Result<String, Diagnostic> {
        let mut process = Command::new("ipmitool");
        // `-E` takes the password from the environment, which other users cannot read.
        process
            .args([
                "-I", "lanplus", "-L", "OPERATOR", "-N", "2", "-R", "2", "-E",
            ])
            .args(self.options.iter().flat_map(|(flag, value)| [*flag, value]))
            .args(command.split(' '))
            .env("IPMITOOL_PASSWORD", self.password.expose_secret())
            .stdin(Stdio::null())
            .kill_on_drop(true);

        let output = process.output().await.map_err(|error| {
            Diagnostic::new(ErrorKind::Io, "failed to run ipmitool")
                .with_cause(error)
                .with_hint("install ipmitool on the captain's host")
        })?;
        tracing::debug!("ipmitool {command}: {}", output.status);

        if !output.status.success() {
            return Err(Diagnostic::new(ErrorKind::Unavailable, "ipmitool failed")
                .with_cause(String::from_utf8_lossy(&output.stderr).trim())
                .with_hint("check the BMC's network, and its address, credentials and `cipher_suite` in `pooldeck_bmc`"));
        }
        Ok(String::from_utf8_lossy(&output.stdout).into_owned())
    }
}

impl PowerSwitch for Ipmitool {
    fn read(&self) -> BmcFuture<'_, PowerState> {
        Box::pin(async {
            let bytes = self.run(GET_CHASSIS_STATUS).await?;
            let first = bytes.split_whitespace().next().unwrap_or_default();
            Ok(match u8::from_str_radix(first, 16) {
                Ok(flags) if flags & 1 == 1 => PowerState::On,
                Ok(_) => PowerState::Off,
                Err(_) => PowerState::Unknown,
            })
        })
    }

    fn set(&self, position: SwitchPosition) -> BmcFuture<'_, ()> {
        let command = match position {
            SwitchPosition::On => POWER_UP,
            SwitchPosition::Off => POWER_DOWN,
        };
        Box::pin(async move { self.run(command).await.map(drop) })
    }
}
