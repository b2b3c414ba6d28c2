//! Parses and validates `pooldeck_kubernetes`, which sets the package and image repositories.

use super::{
    InventoryError, nearest,
    value::{Errors, boolean, duplicate_key, entries, text},
    yaml::{Position, YamlNode},
};
use crate::model::Repos;

const KEYS: [&str; 7] = [
    "version",
    "packages",
    "packages_key",
    "packages_key_fingerprint",
    "allow_unsigned_packages",
    "images",
    "insecure_registry",
];

/// Returns `None` if the value is null or not a mapping.
pub(super) fn parse_repos(key: &str, node: &YamlNode, errors: &mut Errors) -> Option<Repos> {
    let mut repos = Repos::default();
    let mut seen = Vec::new();
    for (key, node) in entries(key, node, errors)? {
        if seen.contains(&key.text.as_str()) {
            errors.push(duplicate_key(key));
        }
        seen.push(&key.text);
        match key.text.as_str() {
            "version" => repos.version = version(node, errors),
            "packages" => repos.packages = text("packages", node, errors),
            "packages_key" => repos.packages_key = text("packages_key", node, errors),
            "images" => repos.images = text("images", node, errors),
            "packages_key_fingerprint" => {
                // `gpg --fingerprint` prints the digits in groups of four.
                repos.packages_key_fingerprint = text(&key.text, node, errors)
                    .map(|hex| hex.replace(' ', "").to_ascii_uppercase());
            }
            "allow_unsigned_packages" => {
                repos.allow_unsigned_packages = boolean(&key.text, node, errors).unwrap_or(false);
            }
            "insecure_registry" => {
                repos.insecure_registry = boolean(&key.text, node, errors).unwrap_or(false);
            }
            other => errors.push(InventoryError::new(
                &key.at,
                format!("unknown key `{other}` in `pooldeck_kubernetes`"),
                match nearest(other, KEYS) {
                    Some(suggestion) => format!("did you mean `{suggestion}`?"),
                    None => format!(
                        "valid keys are {}",
                        KEYS.map(|key| format!("`{key}`")).join(", ")
                    ),
                },
            )),
        }
    }
    validate_urls(&repos, &node.at, errors);
    reject_credentials(&repos, &node.at, errors);
    if let Err(error) = repos.check_signing() {
        errors.push(InventoryError::from_diagnostic(&node.at, error));
    }
    Some(repos)
}

/// Repository URLs are stored, displayed and copied to servers, so they must not contain secrets.
fn reject_credentials(repos: &Repos, at: &Position, errors: &mut Errors) {
    let all = [
        ("packages", &repos.packages),
        ("packages_key", &repos.packages_key),
        ("images", &repos.images),
    ];
    for (key, address) in all {
        let address = address.as_deref().unwrap_or_default();
        let host = address.split_once("://").map_or(address, |(_, rest)| rest);
        let host = host.split('/').next().unwrap_or_default();
        if host.contains('@') {
            errors.push(InventoryError::new(
                at,
                format!("`{key}` must not contain credentials"),
                "this value is stored and displayed; put apt credentials in /etc/apt/auth.conf.d on the servers",
            ));
        }
    }
}

/// Parses a full version and normalizes it to `v1.33.13`.
fn version(node: &YamlNode, errors: &mut Errors) -> Option<String> {
    let value = text("version", node, errors)?;
    let bare = value.strip_prefix('v').unwrap_or(&value);
    if semver::Version::parse(bare).is_ok() {
        return Some(format!("v{bare}"));
    }
    errors.push(InventoryError::new(
        &node.at,
        format!("invalid Kubernetes version `{value}`"),
        "use a full version, such as `v1.33.13`",
    ));
    None
}

fn validate_urls(repos: &Repos, at: &Position, errors: &mut Errors) {
    let urls = [
        ("packages", &repos.packages),
        ("packages_key", &repos.packages_key),
    ];
    for (key, url) in urls
        .into_iter()
        .filter_map(|(key, url)| Some((key, url.as_ref()?)))
    {
        let has_scheme = url.starts_with("https://") || url.starts_with("http://");
        if !has_scheme || url.contains(char::is_whitespace) {
            errors.push(InventoryError::new(
                at,
                format!("`{key}` is not a valid URL"),
                "use an `https://` or `http://` URL without spaces",
            ));
        }
    }
}
