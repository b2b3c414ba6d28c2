//! Models `access.sh`, as far as the captain uses it.

use secrecy::SecretString;

use super::{ScriptCall, ScriptExit, node};
use crate::simulator::SimState;

/// Reports a result for each grant. The simulated clusters have no accounts to delete.
pub fn delete(world: &mut SimState, call: &ScriptCall) -> Result<SecretString, ScriptExit> {
    let protected = &node::cluster(world, call)?.protected_grants;
    let results: Vec<_> = call
        .env("POOLDECK_GRANT")
        .split_whitespace()
        .map(|id| {
            if protected.iter().any(|grant| grant == id) {
                format!("kept {id} denied by an admission policy")
            } else {
                format!("deleted {id}")
            }
        })
        .collect();
    Ok(results.join("\n").into())
}
