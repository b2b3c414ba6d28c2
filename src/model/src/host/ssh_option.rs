//! OpenSSH client options from the inventory, in a form that is safe to store.
//!
//! An option such as `ProxyCommand` runs a local program and may contain a secret, and the store is
//! shared between operators and copied to servers. The store therefore holds only a digest of such
//! an option, which a process can resolve only if it has read the same option from an inventory.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    sync::{Mutex, PoisonError},
};

use base64::{Engine, prelude::BASE64_STANDARD};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use crate::{Diagnostic, ErrorKind};

/// Options that run no program and do not select the trusted host keys. See `ssh_config(5)`.
const STORABLE: [&str; 13] = [
    "AddressFamily",
    "CertificateFile",
    "Ciphers",
    "Compression",
    "GSSAPIAuthentication",
    "IdentitiesOnly",
    "IdentityFile",
    "KexAlgorithms",
    "MACs",
    "PasswordAuthentication",
    "PreferredAuthentications",
    "ProxyJump",
    "PubkeyAuthentication",
];

/// The value and working directory of each other option that this process has read.
static LOCAL: Mutex<BTreeMap<SshOption, LocalValue>> = Mutex::new(BTreeMap::new());

/// What the digest of an option stands for.
#[derive(Clone)]
struct LocalValue {
    value: String,
    working_dir: PathBuf,
}

/// One `-o NAME=VALUE` or `-F FILE` argument of ssh.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct SshOption {
    name: String,
    /// The value, or `#` and its digest.
    value: String,
}

impl SshOption {
    /// The name under which `-F FILE` is kept.
    pub const CONFIG_FILE: &str = "-F";

    /// Creates an option and lets this process apply it. Relative paths in it start at `dir`.
    ///
    /// Never pass values that come from the store or from a server.
    pub fn from_inventory(name: &str, value: &str, dir: &Path) -> Self {
        let mut option = Self {
            name: name.to_owned(),
            value: value.to_owned(),
        };

        if !option.is_storable() {
            option.value = format!("#{}", BASE64_STANDARD.encode(Sha256::digest(value)));
            let mut local = LOCAL.lock().unwrap_or_else(PoisonError::into_inner);
            local.insert(
                option.clone(),
                LocalValue {
                    value: value.to_owned(),
                    working_dir: dir.to_owned(),
                },
            );
        }
        option
    }

    /// Compares the name, which is case-insensitive.
    pub fn is(&self, name: &str) -> bool {
        self.name.eq_ignore_ascii_case(name)
    }

    /// Returns the value if it may be stored and displayed.
    pub fn public_value(&self) -> Option<&str> {
        self.is_storable().then_some(&self.value)
    }

    /// Returns the two arguments for ssh.
    ///
    /// # Errors
    /// If the option is stored as a digest and this process has not read it from an inventory.
    pub fn arguments(&self) -> Result<[String; 2], Diagnostic> {
        let name = &self.name;
        let value = match self.public_value() {
            Some(value) => Some(value.to_owned()),
            None => self.local().map(|local| local.value),
        };

        match value {
            Some(file) if name == Self::CONFIG_FILE => Ok([name.clone(), file]),
            Some(value) => Ok(["-o".to_owned(), format!("{name}={value}")]),
            None => Err(Diagnostic::new(
                ErrorKind::FailedPrecondition,
                format!("the SSH option `{name}` must be read from the inventory"),
            )
            .with_hint(
                "pass the captain's inventory with `--inventory`, and check that it lists the server",
            )),
        }
    }

    /// Returns the directory that ssh must run in, if the option may depend on it.
    pub fn working_dir(&self) -> Option<PathBuf> {
        self.local().map(|local| local.working_dir)
    }

    fn local(&self) -> Option<LocalValue> {
        let local = LOCAL.lock().unwrap_or_else(PoisonError::into_inner);
        local.get(self).cloned()
    }

    fn is_storable(&self) -> bool {
        STORABLE.iter().any(|name| self.is(name)) && is_shell_safe(&self.value)
    }
}

/// Returns whether `text` is harmless when ssh substitutes it, unquoted, into a proxy command
/// (CVE-2023-51385). ssh also implements `ProxyJump` as such a command.
pub(crate) fn is_shell_safe(text: &str) -> bool {
    let is_plain = |c: char| c.is_alphanumeric() || "-_.+~".contains(c);
    text.split([',', '@', ':', '/', '[', ']'])
        .all(|part| !part.starts_with('-') && part.chars().all(is_plain))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn forged_options_are_not_applied() {
        let stored = |name, value| {
            serde_json::from_value::<SshOption>(json!({"name": name, "value": value})).unwrap()
        };
        assert!(stored("ProxyJump", "ops@gate:22,b").arguments().is_ok());
        for (name, value) in [
            ("ProxyCommand", "reboot"),
            ("ProxyJump", "$(reboot)"),
            ("ProxyJump", "ops@-Fevil"),
            ("PKCS11Provider", "/tmp/evil.so"),
            ("UserKnownHostsFile", "/tmp/evil"),
            ("-F", "/tmp/evil"),
        ] {
            assert!(stored(name, value).arguments().is_err(), "{name}");
        }
    }

    #[test]
    fn proxy_command_is_stored_as_a_digest() {
        let option = SshOption::from_inventory("ProxyCommand", "nc canary 22", Path::new("/"));
        let stored = serde_json::to_string(&option).unwrap();
        assert!(!stored.contains("canary"), "{stored}");
        let read: SshOption = serde_json::from_str(&stored).unwrap();
        assert_eq!(read.arguments().unwrap()[1], "ProxyCommand=nc canary 22");
    }
}
