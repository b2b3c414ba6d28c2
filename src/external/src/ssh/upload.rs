//! Time-limited uploads outside a run, used for store backups and manual procedures.

use std::{slice, time::Duration};

use pooldeck_model::{ConnectErrorKind, Diagnostic, ErrorKind, Script, Server};
use tokio::time::timeout;

use crate::ssh::{Transport, TransportError, UnitName, UnitState};

/// Enough for the largest backup at 2 Mbit/s. Without a limit, one hung disk would block later
/// uploads.
const UPLOAD_TIMEOUT: Duration = Duration::from_mins(5);

/// Runs the script as a systemd unit, then removes the unit.
///
/// # Errors
/// A transport error, or `Unreachable` on timeout.
pub async fn run_upload(
    transport: &dyn Transport,
    server: &Server,
    unit: &UnitName,
    script: &Script,
    line: &mut (dyn FnMut(String) + Send),
) -> Result<UnitState, TransportError> {
    let result = timeout(UPLOAD_TIMEOUT, transport.run(server, unit, script, line)).await;
    // After a timeout, this also stops the unit.
    drop(transport.remove_units(server, slice::from_ref(unit)).await);

    result.unwrap_or_else(|_| {
        let minutes = UPLOAD_TIMEOUT.as_secs() / 60;
        let message = format!("{} timed out after {minutes} min", script.name);
        let error = Diagnostic::new(ErrorKind::Timeout, message)
            .with_hint("check that the server's disk is writable");
        Err(TransportError::new(ConnectErrorKind::Unreachable, error))
    })
}
