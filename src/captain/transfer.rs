//! The captain's part of a step that moves a backup, done before the step's script starts.

use jiff::Timestamp;

use crate::{
    backup,
    model::{Diagnostic, PoolName, Script, ScriptVerb, Server},
    plan::policy::Transfer,
    ssh::Transport,
};

/// Performs the transfer with the `fetch` verb of `script`, and gives `script` what it needs to
/// finish the step. Returns a line for the step's log.
pub async fn run<T: Transport>(
    transport: &T,
    transfer: &Transfer,
    (server, script): (&Server, &mut Script),
    (pool, now): (&PoolName, Timestamp),
) -> Result<String, Diagnostic> {
    let fetch = Script {
        verb: ScriptVerb::Fetch,
        ..script.clone()
    };
    match transfer {
        Transfer::Store(target) => {
            let receipt = backup::take(transport, server, &fetch, target, (pool, now)).await?;
            receipt.attach(script);
            let (location, size) = (receipt.backup.location, receipt.backup.size_bytes);
            Ok(format!("stored and verified {location} ({size} bytes)"))
        }
    }
}
