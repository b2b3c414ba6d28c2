//! Parses and validates `pooldeck_kubernetes`, which sets the package and image repositories.

use super::{
    InventoryError, nearest,
    value::{Errors, boolean, duplicate_key, entries, text},
    yaml::{Position, YamlNode},
};
use crate::model::Repos;

const KEYS: [&str; 5] = [
    "version",
    "packages",
    "packages_key",
    "images",
    "plain_http",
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
            "plain_http" => repos.plain_http = boolean("plain_http", node, errors).unwrap_or(false),
            other => errors.push(InventoryError::new(
                &key.at,
                format!("`pooldeck_kubernetes` has no `{other}`"),
                match nearest(other, KEYS) {
                    Some(suggestion) => format!("did you mean `{suggestion}`?"),
                    None => format!("it has {}", KEYS.map(|key| format!("`{key}`")).join(", ")),
                },
            )),
        }
    }
    validate_urls(&repos, &node.at, errors);
    reject_credentials(&repos, &node.at, errors);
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
                format!("`{key}` has a login in it, which would be stored and shown"),
                "leave it out here; apt takes logins from /etc/apt/auth.conf.d on the servers",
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
        format!("`{value}` is not a version of Kubernetes"),
        "write it whole, such as `v1.33.13`",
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
        let plain = url.starts_with("http://");
        if plain && !repos.plain_http {
            errors.push(InventoryError::new(
                at,
                format!("`{key}` is plain http: `{url}`"),
                "use https, or allow it with `plain_http: true`",
            ));
        } else if !plain && !url.starts_with("https://") || url.contains(char::is_whitespace) {
            errors.push(InventoryError::new(
                at,
                format!("`{key}` is not a URL: `{url}`"),
                "write it with `https://` in front",
            ));
        }
    }
}
