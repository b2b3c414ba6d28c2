//! The interface between pooldeck and the shell scripts that it runs on servers.
//!
//! A [`Script`] names a file under `assets/steps`, the function to call and its variables. The
//! script answers with one of the codes in [`exit`], and with the tagged lines that
//! [`script_output`] parses. Other crates embed the scripts and run them.

pub mod script_output;

use std::collections::BTreeMap;

use secrecy::SecretString;
use serde::{Deserialize, Serialize};

/// The entry point to call in a step script.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ScriptVerb {
    /// Read-only test. Exits 0 if satisfied, 1 if unsatisfied; any other code means unknown.
    Check,
    /// Makes the change. Idempotent.
    Apply,
    /// Reverts `Apply`.
    Undo,
    /// Prints or receives a secret, which is never logged or stored.
    Fetch,
}

impl ScriptVerb {
    /// Returns the name of the shell function.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Check => "check",
            Self::Apply => "apply",
            Self::Undo => "undo",
            Self::Fetch => "fetch",
        }
    }
}

/// An invocation of a script in `assets/steps/`. `Debug` redacts the secret.
#[derive(Debug, Clone)]
pub struct Script {
    /// File name without `.sh`.
    pub name: &'static str,
    pub verb: ScriptVerb,
    /// `POOLDECK_*` variables. They are embedded in the script text, so they must not hold secrets.
    pub env: BTreeMap<String, String>,
    /// Passed on standard input.
    pub secret: Option<SecretString>,
}

impl Script {
    pub fn new(name: &'static str, verb: ScriptVerb) -> Self {
        Self {
            name,
            verb,
            env: BTreeMap::new(),
            secret: None,
        }
    }

    /// Adds an environment variable.
    pub fn with(mut self, key: &str, value: &impl ToString) -> Self {
        self.env.insert(key.to_owned(), value.to_string());
        self
    }
}

/// Script exit codes. After an apply, only the following check decides whether the step succeeded.
pub mod exit {
    /// The check is satisfied, or the apply completed.
    pub const OK: i32 = 0;
    pub const UNSATISFIED: i32 = 1;
    /// Temporary failure (`EX_TEMPFAIL` in sysexits.h).
    pub const RETRY: i32 = 75;
    /// A different machine is at this address. Nothing was checked or changed.
    pub const MACHINE_ID_MISMATCH: i32 = 77;
    /// Another fleet has claimed the server. The step fails and there is nothing to undo.
    pub const FOREIGN_CLAIM: i32 = 78;
    /// The claim has a newer epoch. The captain exits if the store confirms that epoch; otherwise
    /// the server waits for an operator.
    pub const FENCED: i32 = 79;
    /// From `api-session.sh`: the cluster that the run destroys was already wiped manually.
    pub const CLUSTER_GONE: i32 = 80;
}
