//! Parses and validates `pooldeck_bmc`.

use std::sync::Arc;

use url::Url;

use super::{
    repos::{Fields, Presence, path, reject},
    value::{Errors, boolean, number, text},
    yaml::YamlNode,
};
use crate::host::power::Bmc;

const ADDRESS_HINT: &str =
    "use `address: https://HOST` for Redfish or `address: ipmi://HOST`, without credentials";

/// Reads the settings of a BMC, and rejects those that conflict or do not fit its protocol.
pub(super) fn parse_bmc(key: &str, node: &YamlNode, errors: &mut Errors) -> Option<Arc<Bmc>> {
    let errors_before = errors.len();
    let mut fields = Fields::new(key, node, errors)?;
    let url = fields.get("address", address);
    let credentials = fields.credentials(Presence::Required);
    let ca_file = fields.get("ca_file", path);
    let insecure = fields.get("insecure", boolean) == Some(true);
    let cipher_suite = fields.get("cipher_suite", number::<u8>);
    let ignore_uuid = fields.get("ignore_uuid", boolean) == Some(true);
    fields.reject_unknown();

    // An invalid address would otherwise be reported as missing too.
    if errors.len() > errors_before {
        return None;
    }
    let Some(url) = url else {
        return reject(
            node,
            errors,
            format!("`{key}` has no `address`"),
            ADDRESS_HINT,
        );
    };

    let (problem, hint) = match url.scheme() {
        "ipmi" if insecure || ca_file.is_some() => (
            "has TLS settings, which IPMI does not use",
            "remove `ca_file` and `insecure`",
        ),
        "http" | "https" if cipher_suite.is_some() => (
            "has a `cipher_suite`, which Redfish does not use",
            "remove it",
        ),
        "http" if !insecure => (
            "would send the password unencrypted",
            "use `https://`, or set `insecure: true`",
        ),
        _ if insecure && ca_file.is_some() => {
            ("has both `ca_file` and `insecure`", "remove one of them")
        }
        _ => {
            let address = url.as_str().trim_end_matches('/').to_owned();
            return Some(Arc::new(Bmc {
                address,
                credentials: credentials?,
                ca_file,
                insecure,
                cipher_suite,
                ignore_uuid,
            }));
        }
    };
    reject(node, errors, format!("`{key}` {problem}"), hint)
}

/// Reads the URL of a BMC. An invalid one may contain a password, so it is not echoed.
fn address(key: &str, node: &YamlNode, errors: &mut Errors) -> Option<Url> {
    let value = text(key, node, errors)?;
    if let Ok(url) = Url::parse(&value)
        && ["https", "http", "ipmi"].contains(&url.scheme())
        && url.has_host()
        && !value.contains(['@', '?', '#'])
    {
        return Some(url);
    }

    reject(node, errors, "invalid BMC address".to_owned(), ADDRESS_HINT)
}
