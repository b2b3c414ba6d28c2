//! The sudo passwords that this process has read from an inventory.
//!
//! The store records only that a server has one. It gets neither the password nor its location, so
//! a forged record cannot send a password, or any other local file, to another host.

use std::{
    collections::BTreeMap,
    sync::{Mutex, PoisonError},
};

use secrecy::SecretString;

use crate::{Diagnostic, ErrorKind, SshAccess, SshOption, auth::credentials::PasswordSource};

/// sudo 1.9.13 reads at most 255 bytes, including the newline (`SUDO_CONV_REPL_MAX`).
const MAX_BYTES: usize = 254;

/// The settings that decide which machine and account a login reaches.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Destination {
    host: String,
    port: Option<u16>,
    user: Option<String>,
    options: Vec<SshOption>,
    host_key: Option<String>,
}

static LOCAL: Mutex<BTreeMap<Destination, SudoPassword>> = Mutex::new(BTreeMap::new());

/// A server's sudo password, or where to read it.
#[derive(Debug, Clone)]
pub enum SudoPassword {
    /// `pooldeck_become_password_file` or `pooldeck_become_password_env`.
    Source(PasswordSource),
    /// `ansible_become_password`.
    Literal(SecretString),
}

impl SudoPassword {
    /// Lets this process use the password for `access`.
    ///
    /// Never pass values that come from the store or from a server.
    pub fn register(self, access: &SshAccess) {
        let mut local = LOCAL.lock().unwrap_or_else(PoisonError::into_inner);
        local.insert(destination(access), self);
    }

    /// Returns the password that was last registered for `access`.
    ///
    /// # Errors
    /// If this process has not read one from an inventory.
    pub fn of(access: &SshAccess) -> Result<Self, Diagnostic> {
        let local = LOCAL.lock().unwrap_or_else(PoisonError::into_inner);
        local.get(&destination(access)).cloned().ok_or_else(|| {
            Diagnostic::new(
                ErrorKind::FailedPrecondition,
                "the sudo password must be read from the inventory",
            )
            .with_hint(
                "pass the captain's inventory with `--inventory`, and check that it lists the server",
            )
        })
    }

    /// Checks that sudo reads `text` as one line. It would take any remainder for a second attempt.
    pub fn validate(text: &str) -> Result<(), Diagnostic> {
        if text.len() <= MAX_BYTES && !text.contains(['\n', '\r', '\0']) {
            return Ok(());
        }
        Err(Diagnostic::invalid_input(
            format!("the sudo password must be one line of at most {MAX_BYTES} bytes"),
            "remove everything but the password",
        ))
    }
}

fn destination(access: &SshAccess) -> Destination {
    Destination {
        host: access.host.clone(),
        port: access.port,
        user: access.user.clone(),
        options: access.options.clone(),
        host_key: access.host_key.clone(),
    }
}
