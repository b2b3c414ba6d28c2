//! Parses and validates `pooldeck_kubernetes`: repositories, proxy, certificates and credentials.
//!
//! All values are stored, displayed and copied to servers, so they must not contain secrets.

use std::{
    collections::BTreeMap,
    fs::File,
    io::{self, Read},
    path::{self, PathBuf},
};

use base64::{Engine, prelude::BASE64_STANDARD};
use ipnet::Ipv4Net;

use super::{
    InventoryError, nearest,
    overrides::parse_overrides,
    value::{Errors, boolean, duplicate_key, entries, number, text},
    yaml::{YamlKey, YamlNode, YamlValue},
};
use crate::{
    Repos,
    auth::credentials::{Credentials, PasswordSource},
    pool::{
        release::{self, Release, Releases},
        repos::Proxy,
        security::{OidcProvider, POOL_PLACEHOLDER},
    },
};

const PLACEHOLDERS: [&str; 6] = [
    "{minor}",
    "{format}",
    "{distribution}",
    "{codename}",
    "{release}",
    "{arch}",
];
/// Certificates reach the scripts in one environment variable, which Linux limits to 128 KiB.
const MAX_CERTIFICATE_BYTES: u16 = 32 << 10;
/// How much of a PEM file is read.
const MAX_PEM_FILE_BYTES: u64 = 1 << 20;
const PEM_BEGIN: &str = "-----BEGIN CERTIFICATE-----";
const PEM_END: &str = "-----END CERTIFICATE-----";

/// Reads `pooldeck_kubernetes`. Returns `None` if the value is null or not a mapping.
pub(super) fn parse_repos(key: &str, node: &YamlNode, errors: &mut Errors) -> Option<Repos> {
    let errors_before = errors.len();
    let mut fields = Fields::new(key, node, errors)?;

    let repos = Repos {
        version: fields.get("version", version),
        releases: fields.get("releases", releases),
        packages: fields.get("packages", repository),
        packages_key: fields.get("packages_key", key_url),
        packages_key_fingerprint: fields.get("packages_key_fingerprint", fingerprint),
        containerd_packages: fields.get("containerd_packages", repository),
        containerd_packages_key: fields.get("containerd_packages_key", key_url),
        containerd_packages_key_fingerprint: fields
            .get("containerd_packages_key_fingerprint", fingerprint),
        allow_unsigned_packages: fields.get("allow_unsigned_packages", boolean) == Some(true),
        images: fields.get("images", image),
        flannel_image: fields.get("flannel_image", image_reference),
        flannel_cni_plugin_image: fields.get("flannel_cni_plugin_image", image_reference),
        smoke_image: fields.get("smoke_image", image_reference),
        addon_mirror: fields.get("addon_mirror", url_or_directory),
        drill_image: fields.get("drill_image", image_reference),
        insecure_registry: fields.get("insecure_registry", boolean) == Some(true),
        registry_mirrors: fields.get("registry_mirrors", |key, node, errors| {
            by_registry(key, node, errors, mirrors)
        }),
        registry_credentials: fields.get("registry_credentials", |key, node, errors| {
            by_registry(key, node, errors, registry_credentials)
        }),
        proxy: fields.get("proxy", proxy),
        ca_certificates: fields.get("ca_certificates", certificates),
        allow_cgroup_v1: fields.get("allow_cgroup_v1", boolean) == Some(true),
        node_networks: fields.get("node_networks", networks),
        flannel_direct_routing: fields.get("flannel_direct_routing", boolean) == Some(true),
        flannel_port: fields.get("flannel_port", number),
        cluster_configuration: fields.get("cluster_configuration", parse_overrides),
        kubelet_configuration: fields.get("kubelet_configuration", parse_overrides),
        kube_proxy_configuration: fields.get("kube_proxy_configuration", parse_overrides),
        oidc: fields.get("oidc", oidc),
    };
    fields.reject_unknown();

    // A key that is invalid would otherwise be reported as missing too.
    if errors.len() == errors_before
        && let Err(error) = repos.check_signing()
    {
        errors.push(InventoryError::from_diagnostic(&node.at, error));
    }
    Some(repos)
}

/// Whether a mapping must have credentials.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Presence {
    Required,
    Optional,
}

/// A mapping whose valid keys are those that are read from it.
pub(super) struct Fields<'a> {
    name: &'a str,
    node: &'a YamlNode,
    entries: &'a [(YamlKey, YamlNode)],
    known: Vec<&'static str>,
    errors: &'a mut Errors,
}

impl<'a> Fields<'a> {
    pub(super) fn new(name: &'a str, node: &'a YamlNode, errors: &'a mut Errors) -> Option<Self> {
        let entries = unique_entries(name, node, errors)?;
        Some(Self {
            name,
            node,
            entries,
            known: Vec::new(),
            errors,
        })
    }

    /// Marks `key` as valid and converts its value with `read`. A missing key gives the default.
    pub(super) fn get<T: Default>(
        &mut self,
        key: &'static str,
        read: fn(&str, &YamlNode, &mut Errors) -> T,
    ) -> T {
        self.known.push(key);
        let entry = self.entries.iter().find(|(name, _)| name.text == key);
        entry.map_or_else(T::default, |(_, node)| read(key, node, self.errors))
    }

    /// Reads `username` together with exactly one of `password_file` and `password_env`.
    pub(super) fn credentials(&mut self, presence: Presence) -> Option<Credentials> {
        let username = self.get("username", text);
        let file = self.get("password_file", path).map(PasswordSource::File);
        let variable = self
            .get("password_env", variable_name)
            .map(PasswordSource::Env);

        match (username, file, variable) {
            (None, None, None) if presence == Presence::Optional => None,
            (Some(username), Some(password), None) | (Some(username), None, Some(password)) => {
                Some(Credentials { username, password })
            }
            _ => reject(
                self.node,
                self.errors,
                format!("incomplete credentials for `{}`", self.name),
                "set `username` and either `password_file` or `password_env`",
            ),
        }
    }

    /// Reports each key that has not been read.
    pub(super) fn reject_unknown(self) {
        for (key, _) in self.entries {
            let name = key.text.as_str();
            if self.known.contains(&name) {
                continue;
            }

            // An inline secret is not a typo, so its hint comes before the spelling suggestions.
            let hint = if name == "password" {
                "inventory values are stored; use `password_file` or `password_env`".to_owned()
            } else if name.starts_with("token") && self.known.contains(&"token_file") {
                "use `token_id`, and `token_file` or `token_env` for the secret".to_owned()
            } else if let Some(suggestion) = nearest(name, self.known.iter().copied()) {
                format!("did you mean `{suggestion}`?")
            } else {
                format!("valid keys are `{}`", self.known.join("`, `"))
            };

            let message = format!("unknown key `{name}` in `{}`", self.name);
            self.errors
                .push(InventoryError::new(&key.at, message, hint));
        }
    }
}

/// Reads a mapping and reports its duplicate keys.
pub(super) fn unique_entries<'n>(
    key: &str,
    node: &'n YamlNode,
    errors: &mut Errors,
) -> Option<&'n [(YamlKey, YamlNode)]> {
    let entries = entries(key, node, errors)?;
    for (index, (key, _)) in entries.iter().enumerate() {
        if entries[..index]
            .iter()
            .any(|(earlier, _)| earlier.text == key.text)
        {
            errors.push(duplicate_key(key));
        }
    }
    Some(entries)
}

/// Reads a list. A single value counts as a list of one.
pub(super) fn items<'n>(key: &str, node: &'n YamlNode, errors: &mut Errors) -> &'n [YamlNode] {
    match &node.value {
        YamlValue::List(items) => items,
        YamlValue::Map(_) => {
            let message = format!("`{key}` must be a list");
            reject(node, errors, message, "start each item with `- `").unwrap_or_default()
        }
        _ => std::slice::from_ref(node),
    }
}

/// Records an error at `node` and returns `None`.
pub(super) fn reject<T>(
    node: &YamlNode,
    errors: &mut Errors,
    message: String,
    hint: &str,
) -> Option<T> {
    errors.push(InventoryError::new(&node.at, message, hint));
    None
}

/// Returns whether `text` is not empty and has only letters, digits and `punctuation`.
pub(super) fn is_word(text: &str, punctuation: &str) -> bool {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || punctuation.contains(c);
    !text.is_empty() && text.chars().all(is_allowed)
}

/// Normalizes a version to `v1.37.3`.
fn version(key: &str, node: &YamlNode, errors: &mut Errors) -> Option<String> {
    match release::parse_version(&text(key, node, errors)?) {
        Ok(version) => Some(format!("v{version}")),
        Err(error) => {
            errors.push(InventoryError::from_diagnostic(&node.at, error));
            None
        }
    }
}

/// Reads a site's additions to the release table.
fn releases(key: &str, node: &YamlNode, errors: &mut Errors) -> Releases {
    let releases = items(key, node, errors)
        .iter()
        .filter_map(|item| release_entry(key, item, errors))
        .collect();
    Releases(releases)
}

fn release_entry(key: &str, node: &YamlNode, errors: &mut Errors) -> Option<Release> {
    let mut fields = Fields::new(key, node, errors)?;
    let raw = RawRelease {
        version: fields.get("version", text),
        end_of_life: fields.get("end_of_life", text),
        containerd: fields.get("containerd", text),
        containerd_series: fields.get("containerd_series", text),
    };
    fields.reject_unknown();

    raw.parse().or_else(|| {
        let message = format!("`{key}` has an invalid release");
        let hint = "write each as `{version: 1.39.0, end_of_life: 2028-06-28, containerd: 2.3.0}`";
        reject(node, errors, message, hint)
    })
}

/// An item of `releases`, as it is written.
struct RawRelease {
    version: Option<String>,
    end_of_life: Option<String>,
    containerd: Option<String>,
    containerd_series: Option<String>,
}

impl RawRelease {
    /// Returns `None` unless this is a final Kubernetes 1.x release with containerd 2 or later.
    fn parse(self) -> Option<Release> {
        let version = parse_semver(&self.version?)?;
        let containerd = parse_semver(&self.containerd?)?;
        if version.major != 1 || !version.pre.is_empty() || containerd.major < 2 {
            return None;
        }

        let containerd_series = match self.containerd_series {
            // An explicit series is `MAJOR.MINOR`.
            Some(series) if parse_semver(&format!("{series}.0")).is_some() => series,
            Some(_) => return None,
            None => containerd.major.to_string(),
        };

        Some(Release {
            version,
            end_of_life: self.end_of_life?.parse().ok()?,
            containerd_series,
            containerd,
            images: Vec::new(),
            removed_feature_gates: Vec::new(),
        })
    }
}

fn parse_semver(text: &str) -> Option<semver::Version> {
    semver::Version::parse(text.trim_start_matches('v')).ok()
}

/// Reads a key fingerprint, without the spaces that `gpg --fingerprint` prints.
fn fingerprint(key: &str, node: &YamlNode, errors: &mut Errors) -> Option<String> {
    text(key, node, errors).map(|hex| hex.replace(' ', "").to_ascii_uppercase())
}

/// Reads a URL or image reference that has no user information.
fn address(key: &str, node: &YamlNode, errors: &mut Errors) -> Option<String> {
    let value = text(key, node, errors)?;

    // The `@` of an image digest does not introduce a host.
    if value.replace("@sha256:", "").contains('@') {
        let hint = "this value is stored and displayed; use `username` and `password_file` under `proxy` or `registry_credentials`, or /etc/apt/auth.conf.d on the servers";
        return reject(
            node,
            errors,
            format!("`{key}` must not contain credentials"),
            hint,
        );
    }
    Some(value)
}

/// Reads an HTTP or HTTPS URL in which each of `extras` may also appear.
fn url(key: &str, node: &YamlNode, errors: &mut Errors, extras: &[&str]) -> Option<String> {
    let value = address(key, node, errors)?;

    // Validate a copy in which a letter stands in for each extra.
    let plain = extras
        .iter()
        .fold(value.clone(), |url, extra| url.replace(extra, "x"));
    match plain.split_once("://") {
        Some(("http" | "https", rest)) if is_word(rest, "-._~:/?[]$&+,=%") => Some(value),
        _ if plain.contains('{') && !extras.is_empty() => {
            let hint = format!("use {}", PLACEHOLDERS.join(", "));
            reject(
                node,
                errors,
                format!("unknown placeholder in `{key}`"),
                &hint,
            )
        }
        _ => {
            let hint = "use an `https://` or `http://` URL without spaces or quotes";
            reject(node, errors, format!("`{key}` is not a valid URL"), hint)
        }
    }
}

fn key_url(key: &str, node: &YamlNode, errors: &mut Errors) -> Option<String> {
    url(key, node, errors, &PLACEHOLDERS)
}

fn url_or_directory(key: &str, node: &YamlNode, errors: &mut Errors) -> Option<String> {
    if text(key, node, errors)?.contains("://") {
        url(key, node, errors, &[])
    } else {
        Some(path(key, node, errors)?.display().to_string())
    }
}

/// Reads `URL` or `URL SUITE COMPONENT...`.
fn repository(key: &str, node: &YamlNode, errors: &mut Errors) -> Option<String> {
    url(key, node, errors, &[&PLACEHOLDERS[..], &[" "]].concat())
}

fn networks(key: &str, node: &YamlNode, errors: &mut Errors) -> Vec<Ipv4Net> {
    let mut networks = Vec::new();
    for item in items(key, node, errors) {
        let Some(cidr) = text(key, item, errors) else {
            continue;
        };

        match cidr.parse::<Ipv4Net>() {
            Ok(network) => networks.push(network.trunc()),
            Err(_) => errors.push(InventoryError::new(
                &item.at,
                format!("`{key}` has an invalid IPv4 CIDR"),
                "write networks such as `10.0.0.0/24`",
            )),
        }
    }
    networks
}

fn mirrors(key: &str, node: &YamlNode, errors: &mut Errors) -> Option<Vec<String>> {
    let urls: Vec<_> = items(key, node, errors)
        .iter()
        .filter_map(|item| url(key, item, errors, &[]))
        .collect();
    (!urls.is_empty()).then_some(urls)
}

/// Reads an image or a prefix of images, as `HOST[:PORT]/PATH`.
fn image(key: &str, node: &YamlNode, errors: &mut Errors) -> Option<String> {
    let value = address(key, node, errors)?;
    if value.contains("//") || !is_word(&value, "-._:/@") {
        let hint = "write `HOST[:PORT]/PATH`, without `https://`";
        return reject(
            node,
            errors,
            format!("`{key}` is not a valid image location"),
            hint,
        );
    }
    Some(value.trim_end_matches('/').to_owned())
}

/// Reads an image with its registry and tag. containerd does not expand names such as `busybox`.
fn image_reference(key: &str, node: &YamlNode, errors: &mut Errors) -> Option<String> {
    let value = image(key, node, errors)?;
    let is_full = value.split_once('/').is_some_and(|(registry, path)| {
        (registry.contains(['.', ':']) || registry == "localhost") && path.contains(':')
    });
    if is_full {
        return Some(value);
    }

    let hint = "include the registry and the tag, as in `docker.io/library/busybox:1.36`";
    reject(
        node,
        errors,
        format!("`{key}` is not a full image reference"),
        hint,
    )
}

/// Reads a mapping from registry hosts to values that `read` converts.
fn by_registry<T>(
    key: &str,
    node: &YamlNode,
    errors: &mut Errors,
    read: fn(&str, &YamlNode, &mut Errors) -> Option<T>,
) -> BTreeMap<String, T> {
    let mut values = BTreeMap::new();
    for (host, node) in unique_entries(key, node, errors).unwrap_or_default() {
        // The host becomes a directory name on the servers.
        if is_word(&host.text, "-._:") && !host.text.starts_with(['.', '-']) {
            if let Some(value) = read(&host.text, node, errors) {
                values.insert(host.text.clone(), value);
            }
        } else {
            errors.push(InventoryError::new(
                &host.at,
                format!("invalid registry in `{key}`"),
                "use a host with an optional port, such as `docker.io`",
            ));
        }
    }
    values
}

fn registry_credentials(key: &str, node: &YamlNode, errors: &mut Errors) -> Option<Credentials> {
    let mut fields = Fields::new(key, node, errors)?;
    let credentials = fields.credentials(Presence::Required);
    fields.reject_unknown();
    credentials
}

fn proxy(key: &str, node: &YamlNode, errors: &mut Errors) -> Option<Proxy> {
    let errors_before = errors.len();
    let mut fields = Fields::new(key, node, errors)?;
    let url = fields.get("url", |key, node, errors| url(key, node, errors, &[]));
    let no_proxy = fields.get("no_proxy", no_proxy);
    let credentials = fields.credentials(Presence::Optional);
    fields.reject_unknown();

    // An invalid URL has already been reported, and is not also missing.
    if url.is_none() && errors.len() == errors_before {
        let hint = "add `url: http://HOST:PORT`";
        return reject(node, errors, format!("`{key}` has no `url`"), hint);
    }

    Some(Proxy {
        url: url?,
        no_proxy,
        credentials,
    })
}

fn oidc(key: &str, node: &YamlNode, errors: &mut Errors) -> Option<OidcProvider> {
    let errors_before = errors.len();
    let mut fields = Fields::new(key, node, errors)?;
    let issuer = fields.get("issuer", oidc_issuer);
    let client_id = fields.get("client_id", oidc_name);
    let username_claim = fields.get("username_claim", oidc_name);
    let groups_claim = fields.get("groups_claim", oidc_name);
    let scopes = fields.get("scopes", |key, node, errors| {
        let scopes = items(key, node, errors)
            .iter()
            .filter_map(|item| oidc_name(key, item, errors))
            .collect();
        Some(scopes)
    });
    let ca_certificates = fields.get("ca_certificates", certificates);
    fields.reject_unknown();

    // An invalid value has already been reported, and is not also missing.
    if (issuer.is_none() || client_id.is_none()) && errors.len() == errors_before {
        let hint = "add `issuer: https://HOST/PATH` and `client_id: NAME`";
        return reject(node, errors, format!("`{key}` is incomplete"), hint);
    }

    Some(OidcProvider {
        issuer: issuer?,
        client_id: client_id?,
        username_claim: username_claim.unwrap_or_else(|| "email".to_owned()),
        groups_claim: groups_claim.unwrap_or_else(|| "groups".to_owned()),
        scopes: scopes.unwrap_or_else(|| vec!["email".to_owned()]),
        ca_certificates,
    })
}

fn oidc_issuer(key: &str, node: &YamlNode, errors: &mut Errors) -> Option<String> {
    let issuer = url(key, node, errors, &[])?;
    if issuer.starts_with("https://") && !issuer.contains('?') {
        return Some(issuer);
    }

    let message = format!("`{key}` must be an HTTPS URL without a query");
    let hint = "copy `issuer` from the provider's /.well-known/openid-configuration";
    reject(node, errors, message, hint)
}

/// Reads a client ID, a claim or a scope.
fn oidc_name(key: &str, node: &YamlNode, errors: &mut Errors) -> Option<String> {
    let name = text(key, node, errors)?;
    if is_word(&name.replace(POOL_PLACEHOLDER, "x"), "-._:/@") {
        return Some(name);
    }

    reject(
        node,
        errors,
        format!("invalid `{key}`"),
        "use letters, digits and `-._:/@`",
    )
}

/// Reads the hosts that bypass the proxy. An item may be a comma-separated list itself.
fn no_proxy(key: &str, node: &YamlNode, errors: &mut Errors) -> Vec<String> {
    let hosts = items(key, node, errors).iter().filter_map(|item| {
        let host = text(key, item, errors)?.replace(", ", ",");
        if is_word(&host, "-._:/*,") {
            return Some(host);
        }
        let hint = "use a host, a domain such as `.example.org`, or a CIDR";
        reject(item, errors, format!("invalid entry in `{key}`"), hint)
    });
    hosts.collect()
}

/// Reads the name of an environment variable.
pub(super) fn variable_name(key: &str, node: &YamlNode, errors: &mut Errors) -> Option<String> {
    let name = text(key, node, errors)?;
    if is_word(&name, "_") {
        return Some(name);
    }

    let hint = "use a name such as `REGISTRY_PASSWORD`, without `$`";
    reject(
        node,
        errors,
        format!("`{key}` must name an environment variable"),
        hint,
    )
}

/// Resolves a path relative to the file that contains it.
pub(super) fn path(key: &str, node: &YamlNode, errors: &mut Errors) -> Option<PathBuf> {
    let path = node
        .at
        .location()
        .file
        .with_file_name(text(key, node, errors)?);
    Some(path::absolute(&path).unwrap_or(path))
}

/// Reads PEM files or inline PEM text, and returns one block per certificate.
fn certificates(key: &str, node: &YamlNode, errors: &mut Errors) -> Vec<String> {
    let blocks: Vec<_> = items(key, node, errors)
        .iter()
        .filter_map(|item| pem_blocks(key, item, errors))
        .flatten()
        .collect();

    if blocks.concat().len() > MAX_CERTIFICATE_BYTES.into() {
        let message = format!("`{key}` exceeds {} KiB", MAX_CERTIFICATE_BYTES >> 10);
        let hint = "list only your own CAs, not the system's bundle";
        errors.push(InventoryError::new(&node.at, message, hint));
    }
    blocks
}

/// Reads inline PEM text or a PEM file. Keeps only the certificates, so that a private key in the
/// same file is never stored.
fn pem_blocks(key: &str, node: &YamlNode, errors: &mut Errors) -> Option<Vec<String>> {
    let hint = "use a PEM file; a relative path starts at this file's directory";
    let mut pem = text(key, node, errors)?;
    if !pem.contains("-----") {
        let path = path(key, node, errors)?;
        match File::open(path).and_then(|file| io::read_to_string(file.take(MAX_PEM_FILE_BYTES))) {
            Ok(content) => pem = content,
            Err(error) => return reject(node, errors, format!("cannot read {pem}: {error}"), hint),
        }
    }

    let blocks = pem.split(PEM_BEGIN).skip(1).map(|rest| {
        let (body, _) = rest.split_once(PEM_END)?;
        let lines: Vec<_> = body.split_whitespace().collect();
        BASE64_STANDARD.decode(lines.concat()).ok()?;
        Some(format!("{PEM_BEGIN}\n{}\n{PEM_END}", lines.join("\n")))
    });
    match blocks.collect::<Option<Vec<_>>>() {
        Some(blocks) if !blocks.is_empty() => Some(blocks),
        _ => reject(
            node,
            errors,
            format!("invalid certificate in `{key}`"),
            hint,
        ),
    }
}
