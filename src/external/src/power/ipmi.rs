//! IPMI 2.0 over LAN, through `ipmitool`. Section numbers refer to the IPMI 2.0 specification.
//!
//! Raw commands are used because the formatted output, notably of the GUID, varies by version.

use std::{io, process::Stdio};

use pooldeck_model::{
    Diagnostic, ErrorKind,
    host::{
        bmc_health::{BmcHealth, BmcSeverity, Subsystem},
        hardware_id::HardwareId,
        power::{Bmc, PowerState},
    },
};
use reqwest::Url;
use secrecy::{ExposeSecret, SecretString};
use tokio::{
    io::{AsyncRead, AsyncReadExt},
    process::Command,
};

use super::{BmcFuture, BmcSession, PowerSwitch, SwitchPosition};

const DEFAULT_PORT: u16 = 623;

/// Section 22.14.
const GET_SYSTEM_GUID: &str = "raw 0x06 0x37";

/// Section 28.2. Bit 0 of the first byte is set while the power is on.
const GET_CHASSIS_STATUS: &str = "raw 0x00 0x01";

/// The faults in the chassis status, each with the index of its byte and its bits.
const CHASSIS_FAULTS: [(usize, u8, Subsystem); 4] = [
    // Power overload, main power fault and power control fault.
    (0, 0b1_1010, Subsystem::PowerSupply),
    (2, 0b0001, Subsystem::ChassisIntrusion),
    (2, 0b0100, Subsystem::Storage),
    (2, 0b1000, Subsystem::Fans),
];

/// ipmitool prints what the BMC sends. The FRU data has about 1 KiB.
const MAX_OUTPUT_BYTES: u64 = 64 << 10;
const MAX_CAUSE_CHARS: usize = 300;

/// Chassis Control, section 28.3.
const POWER_DOWN: &str = "raw 0x00 0x02 0x00";
const POWER_UP: &str = "raw 0x00 0x02 0x01";

struct Ipmitool {
    options: Vec<(&'static str, String)>,
    password: SecretString,
}

/// Reads the machine's chassis status, system GUID and serial number.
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

    let status = tool.chassis_status().await?;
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
        power: power_state(&status),
        health: health(&status),
        switch: Box::new(tool),
    })
}

/// Parses the hexadecimal bytes that `ipmitool raw` prints, up to the first invalid one.
fn parse_bytes(text: &str) -> Vec<u8> {
    text.split_whitespace()
        .map_while(|byte| u8::from_str_radix(byte, 16).ok())
        .collect()
}

fn power_state(status: &[u8]) -> PowerState {
    match status.first() {
        Some(flags) if flags & 1 == 1 => PowerState::On,
        Some(_) => PowerState::Off,
        None => PowerState::Unknown,
    }
}

/// Returns the faults in the chassis status. Without one the health is unknown, because many BMCs
/// never set these bits. Reading the sensors instead would take many seconds.
fn health(status: &[u8]) -> Option<BmcHealth> {
    let faults = CHASSIS_FAULTS
        .into_iter()
        .filter(|(index, bits, _)| status.get(*index).is_some_and(|byte| byte & bits != 0))
        .map(|(_, _, subsystem)| (subsystem, BmcSeverity::Warning));
    BmcHealth::new(None, faults)
}

/// Reads at most [`MAX_OUTPUT_BYTES`] and closes the pipe, which ends a process that writes more.
async fn read_output(pipe: Option<impl AsyncRead + Unpin>) -> io::Result<String> {
    let mut bytes = Vec::new();
    if let Some(pipe) = pipe {
        pipe.take(MAX_OUTPUT_BYTES).read_to_end(&mut bytes).await?;
    }
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

impl Ipmitool {
    async fn chassis_status(&self) -> Result<Vec<u8>, Diagnostic> {
        Ok(parse_bytes(&self.run(GET_CHASSIS_STATUS).await?))
    }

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
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .kill_on_drop(true);

        let failed = |error: io::Error| {
            Diagnostic::new(ErrorKind::Io, "failed to run ipmitool")
                .with_cause(error)
                .with_hint("install ipmitool on the captain's host")
        };
        let mut child = process.spawn().map_err(failed)?;
        let stdout = read_output(child.stdout.take());
        let stderr = read_output(child.stderr.take());
        let (stdout, stderr, status) =
            tokio::try_join!(stdout, stderr, child.wait()).map_err(failed)?;
        tracing::debug!("ipmitool {command}: {status}");

        if !status.success() {
            let cause: String = stderr.trim().chars().take(MAX_CAUSE_CHARS).collect();
            return Err(Diagnostic::new(ErrorKind::Unavailable, "ipmitool failed")
                .with_cause(cause)
                .with_hint("check the BMC's network, and its address, credentials and `cipher_suite` in `pooldeck_bmc`"));
        }
        Ok(stdout)
    }
}

impl PowerSwitch for Ipmitool {
    fn read(&self) -> BmcFuture<'_, PowerState> {
        Box::pin(async { Ok(power_state(&self.chassis_status().await?)) })
    }

    fn set(&self, position: SwitchPosition) -> BmcFuture<'_, ()> {
        let command = match position {
            SwitchPosition::On => POWER_UP,
            SwitchPosition::Off => POWER_DOWN,
        };
        Box::pin(async move { self.run(command).await.map(drop) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn chassis_status_gives_the_power_state_and_faults() {
        use PowerState::{Off, On, Unknown};
        for (output, power, faults) in [
            (" 21 10 40 70\n", On, None),
            // Neither a past power failure nor an opened chassis is a fault.
            (" 41 09 41\n", On, None),
            (" 08 00 00\n", Off, Some("warning (power supply)")),
            (" 01 00 0c\n", On, Some("warning (storage, fans)")),
            ("Unable to send RAW command", Unknown, None),
        ] {
            let status = parse_bytes(output);
            let found = health(&status).map(|health| health.to_string());
            assert_eq!(
                (power_state(&status), found.as_deref()),
                (power, faults),
                "{output}"
            );
        }
    }

    #[tokio::test]
    async fn endless_output_is_cut_off() {
        let output = read_output(Some(tokio::io::repeat(b'x'))).await.unwrap();
        assert_eq!(output.len() as u64, MAX_OUTPUT_BYTES);
    }
}
