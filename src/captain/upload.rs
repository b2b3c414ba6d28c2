//! Time-limited uploads outside a run, used for store backups and manual procedures.

use std::{slice, time::Duration};

use tokio::time::timeout;

use crate::{
    model::{ConnectErrorKind, Script, Server},
    ssh::{Transport, TransportError, UnitName, UnitState},
};

/// Enough for the largest backup at 2 Mbit/s. Without a limit, one hung disk would block later
/// uploads.
const UPLOAD_TIMEOUT: Duration = Duration::from_mins(5);

/// Runs the script as a systemd unit, then removes the unit.
///
/// # Errors
/// A transport error, or `Unreachable` on timeout.
pub async fn run_upload<T: Transport>(
    transport: &T,
    server: &Server,
    unit: &UnitName,
    script: &Script,
    line: &mut (dyn FnMut(String) + Send),
) -> Result<UnitState, TransportError> {
    let result = timeout(UPLOAD_TIMEOUT, transport.run(server, unit, script, line)).await;
    drop(transport.remove_units(server, slice::from_ref(unit)).await);
    result.unwrap_or_else(|_| {
        let minutes = UPLOAD_TIMEOUT.as_secs() / 60;
        Err(TransportError {
            kind: ConnectErrorKind::Unreachable,
            text: format!(
                "it has not taken {} within {minutes} min\nhint: log in and look whether its disk still writes",
                script.name
            ),
        })
    })
}
