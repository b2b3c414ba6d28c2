//! Validated names.
//!
//! pooldeck's own follow RFC 1123 because they are used in node names, file names and systemd unit
//! names. A [`RemoteName`] is one that a server or a cluster reports.

use std::{borrow::Borrow, cmp::Ordering, fmt, str::FromStr};

use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use crate::Diagnostic;

/// Maximum length of one label of a DNS name.
pub(crate) const MAX_DNS_LABEL_LEN: usize = 63;

/// Maximum length of a DNS name, including its dots.
pub(crate) const MAX_DNS_NAME_LEN: usize = 253;

/// Helm's limit for the name of a release.
const MAX_ADDON_NAME_LEN: usize = 53;

/// The length of the `-` and eight hex digits that [`ServerName::derive`] may append.
const HASH_SUFFIX_LEN: usize = 9;

/// Returns whether `text` is an RFC 1123 DNS label.
pub fn is_label(text: &str) -> bool {
    let allowed = |c: u8| c.is_ascii_lowercase() || c.is_ascii_digit() || c == b'-';
    (1..=MAX_DNS_LABEL_LEN).contains(&text.len())
        && text.bytes().all(allowed)
        && !text.starts_with('-')
        && !text.ends_with('-')
}

/// Defines a string type that is validated by `$check` whenever it is parsed or deserialized.
macro_rules! name {
    ($(#[$doc:meta])* $name:ident, $check:expr) => {
        $(#[$doc])*
        #[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
        #[serde(try_from = "String", into = "String")]
        pub struct $name(String);

        impl schemars::JsonSchema for $name {
            fn schema_name() -> std::borrow::Cow<'static, str> {
                stringify!($name).into()
            }

            fn json_schema(_: &mut schemars::SchemaGenerator) -> schemars::Schema {
                schemars::json_schema!({
                    "type": "string",
                    "pattern": "^[a-z0-9]([a-z0-9.-]*[a-z0-9])?$",
                })
            }
        }

        impl $name {
            #[must_use]
            pub fn as_str(&self) -> &str {
                &self.0
            }
        }

        impl FromStr for $name {
            type Err = Diagnostic;

            fn from_str(text: &str) -> Result<Self, Diagnostic> {
                $check(text)?;
                Ok(Self(text.to_owned()))
            }
        }

        impl TryFrom<String> for $name {
            type Error = Diagnostic;

            fn try_from(text: String) -> Result<Self, Diagnostic> {
                text.parse()
            }
        }

        impl From<$name> for String {
            fn from(name: $name) -> Self {
                name.0
            }
        }

        impl Borrow<str> for $name {
            fn borrow(&self) -> &str {
                &self.0
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.pad(&self.0)
            }
        }
    };
}

name!(
    /// A server's Kubernetes node name, derived from its inventory name.
    ServerName,
    validate_server_name
);

name!(
    /// A pool's name, also used as the first label of its API endpoint.
    PoolName,
    validate_pool_name
);

name!(
    /// An add-on's name, also used for its Helm release and in the labels of its objects.
    AddonName,
    validate_addon_name
);

name!(
    /// An API token's name, which identifies its holder in the audit log.
    TokenName,
    validate_label
);

name!(
    /// The name of one of a pool's schedules.
    ScheduleName,
    validate_label
);

/// A name or path that a server or cluster reports, such as that of a Node, pod, unit or disk.
///
/// A pool's users control both. The name therefore has a bounded length, no space, quote or control
/// character and nothing that a shell would run, and cannot be mistaken for an option.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct RemoteName(String);

impl RemoteName {
    /// Returns `None` unless `text` is a valid name.
    pub fn parse(text: &str) -> Option<Self> {
        let name = Self::sanitize(text);
        (name.0 == text).then_some(name)
    }

    /// Truncates `text`, and replaces each invalid character with `_`. Use it where dropping the
    /// object would hide a problem. No name that pooldeck assigns has a `_`, so the result cannot
    /// impersonate a member.
    pub fn sanitize(text: &str) -> Self {
        let characters = text.chars().take(MAX_DNS_NAME_LEN).enumerate();
        let replace = |(position, c): (usize, char)| match c {
            '-' | '~' if position == 0 => '_',
            _ if c.is_ascii_alphanumeric() || "-_./:,+@~".contains(c) => c,
            _ => '_',
        };
        Self(characters.map(replace).collect())
    }

    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl From<RemoteName> for String {
    fn from(name: RemoteName) -> Self {
        name.0
    }
}

impl fmt::Display for RemoteName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&self.0)
    }
}

impl ServerName {
    /// Returns the name of a node in any cluster, or `None` if Kubernetes would reject it.
    ///
    /// Unlike DNS, Kubernetes does not limit the length of each label, so the name may not parse again.
    pub fn of_node(name: &str) -> Option<Self> {
        let allowed = |c: u8| c.is_ascii_lowercase() || c.is_ascii_digit() || b"-.".contains(&c);
        let is_valid = name.len() <= MAX_DNS_NAME_LEN
            && name.starts_with(|c: char| c.is_ascii_alphanumeric())
            && name.bytes().all(allowed);
        is_valid.then(|| Self(name.to_owned()))
    }

    /// Derives the node name from an inventory name, such as `web-01` from `Web_01`.
    ///
    /// The result has at most 63 characters, because the kubelet copies it to the
    /// `kubernetes.io/hostname` label. Deriving it again does not change it.
    pub fn derive(host: &str) -> Self {
        let replaced = host
            .to_ascii_lowercase()
            .replace(|c: char| !c.is_ascii_alphanumeric() && c != '.', "-");
        let labels = replaced.split('.').map(|label| label.trim_matches('-'));
        let mut name = labels
            .filter(|label| !label.is_empty())
            .collect::<Vec<_>>()
            .join(".");
        if host.is_ascii() && (1..=MAX_DNS_LABEL_LEN).contains(&name.len()) {
            return Self(name);
        }

        // A hash keeps names distinct when letters are lost.
        let hash = Sha256::digest(host);
        let hash = u32::from_be_bytes([hash[0], hash[1], hash[2], hash[3]]);
        name.truncate(MAX_DNS_LABEL_LEN - HASH_SUFFIX_LEN);
        match name.trim_end_matches(['-', '.']) {
            "" => Self(format!("host-{hash:08x}")),
            stem => Self(format!("{stem}-{hash:08x}")),
        }
    }
}

/// Lets every command accept the inventory's spelling of a server.
impl clap::builder::ValueParserFactory for ServerName {
    type Parser = fn(&str) -> Result<Self, &'static str>;

    fn value_parser() -> Self::Parser {
        |text| {
            if text.is_empty() || text.contains([',', '*']) {
                return Err("expected the name of one server");
            }
            Ok(Self::derive(text))
        }
    }
}

/// Accepts dot-separated labels of up to 253 characters in total.
fn validate_server_name(text: &str) -> Result<(), Diagnostic> {
    if text.len() <= MAX_DNS_NAME_LEN && text.split('.').all(is_label) {
        Ok(())
    } else {
        Err(invalid_name(text))
    }
}

fn validate_pool_name(text: &str) -> Result<(), Diagnostic> {
    match text {
        // These would collide with groups in the exported Ansible inventory.
        "spare" | "all" | "ungrouped" => Err(Diagnostic::invalid_input(
            format!("pool name `{text}` is reserved"),
            "choose another name",
        )),
        _ if is_label(text) => Ok(()),
        _ => Err(invalid_name(text)),
    }
}

fn validate_label(text: &str) -> Result<(), Diagnostic> {
    if is_label(text) {
        Ok(())
    } else {
        Err(invalid_name(text))
    }
}

fn validate_addon_name(text: &str) -> Result<(), Diagnostic> {
    if is_label(text) && text.len() <= MAX_ADDON_NAME_LEN && text != "none" {
        return Ok(());
    }
    Err(Diagnostic::invalid_input(
        format!("invalid add-on name `{}`", text.escape_debug()),
        "use up to 53 lowercase letters, digits and `-`; `pooldeck addon list` shows the add-ons",
    ))
}

fn invalid_name(text: &str) -> Diagnostic {
    Diagnostic::invalid_input(
        format!("invalid name `{text}`"),
        "use 1 to 63 lowercase letters, digits and `-`, with a letter or digit at both ends (RFC 1123)",
    )
}

/// Compares two names with their digits as numbers, so that `r2` comes before `r10`.
pub fn natural_cmp(a: &str, b: &str) -> Ordering {
    // Names that differ only in leading zeros have equal keys.
    natural_key(a).cmp(natural_key(b)).then_with(|| a.cmp(b))
}

/// Splits `text` into runs of digits and of other characters, and returns a sort key for each.
///
/// A number sorts by the count of its significant digits and then by those digits, so it can have
/// any size. Other text sorts after all numbers.
fn natural_key(text: &str) -> impl Iterator<Item = (usize, &[u8])> {
    text.as_bytes()
        .chunk_by(|a, b| a.is_ascii_digit() == b.is_ascii_digit())
        .map(|part| {
            if !part.iter().all(u8::is_ascii_digit) {
                return (usize::MAX, part);
            }

            let zeros = part.iter().take_while(|digit| **digit == b'0').count();
            let significant = &part[zeros..];
            (significant.len(), significant)
        })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn natural_order_compares_numbers_by_value() {
        let sorted = ["db", "r02", "r2", "r2-9", "r2-10", "r10", "web"];
        let mut names = sorted;
        names.reverse();
        names.sort_by(|a, b| natural_cmp(a, b));
        assert_eq!(names, sorted);
    }

    #[test]
    fn remote_name_is_neither_shell_code_nor_an_option() {
        for good in [
            "s01.example",
            "system:node",
            "/dev/bus/0:megaraid,4",
            "etcd.yaml~",
        ] {
            assert_eq!(RemoteName::parse(good).unwrap().as_str(), good);
        }
        for (bad, sanitized) in [
            ("x$(id>a)", "x__id_a_"),
            ("--all", "_-all"),
            ("a b\n`", "a_b__"),
        ] {
            assert_eq!(RemoteName::parse(bad), None);
            assert_eq!(RemoteName::sanitize(bad).as_str(), sanitized);
        }
        assert_eq!(RemoteName::parse(&"x".repeat(254)), None);
    }

    #[test]
    fn pool_name_is_an_unreserved_dns_label() {
        for good in ["web", "a", "lab-2", "0x"] {
            assert!(good.parse::<PoolName>().is_ok(), "{good}");
        }
        for bad in [
            "",
            "Web",
            "-a",
            "a-",
            "a.b",
            "spare",
            "all",
            "a_b",
            &"x".repeat(64),
        ] {
            assert!(bad.parse::<PoolName>().is_err(), "{bad}");
        }
    }

    #[test]
    fn server_name_accepts_fqdn_and_rejects_ssh_options() {
        assert!("s01.room7.example".parse::<ServerName>().is_ok());
        for bad in ["-oProxyCommand=x", "s01.", "a..b", "S01", "a b"] {
            assert!(bad.parse::<ServerName>().is_err(), "{bad}");
        }
    }
}
