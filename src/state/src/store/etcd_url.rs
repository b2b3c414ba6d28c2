//! Parses `etcd://HOST:PORT,HOST:PORT/PREFIX?cacert=FILE&cert=FILE&key=FILE&dir=DIR`.

use std::{collections::BTreeMap, fmt, net::IpAddr, path::PathBuf};

use super::StoreError;

pub const SCHEME: &str = "etcd://";
/// etcd's client port, as registered with IANA.
const DEFAULT_PORT: u16 = 2379;
/// Each query parameter, and the environment variable that provides its default.
const PARAMETERS: [(&str, &str); 4] = [
    ("cacert", "POOLDECK_ETCD_CACERT"),
    ("cert", "POOLDECK_ETCD_CERT"),
    ("key", "POOLDECK_ETCD_KEY"),
    ("dir", "POOLDECK_ETCD_DIR"),
];

/// The address of an etcd store. `Display` omits the parameters, which differ between hosts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EtcdUrl {
    /// `HOST:PORT` of each member. Not empty.
    pub endpoints: Vec<String>,
    /// The key prefix, without slashes. All keys are below `/PREFIX/`.
    pub prefix: String,
    /// The TLS files. `None` means plain text, which is allowed only if every endpoint is loopback.
    pub tls: Option<TlsFiles>,
    /// Overrides the directory of this host's cache, wall view and notification settings.
    pub dir: Option<PathBuf>,
}

/// Paths of PEM files.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TlsFiles {
    pub ca: PathBuf,
    /// The client certificate and its key.
    pub identity: Option<(PathBuf, PathBuf)>,
}

impl EtcdUrl {
    /// Parses the text after [`SCHEME`]. `env` looks up an environment variable.
    ///
    /// Errors never quote the text, which may contain a password by mistake.
    pub fn parse(text: &str, env: impl Fn(&str) -> Option<PathBuf>) -> Result<Self, StoreError> {
        let (address, query) = text.split_once('?').unwrap_or((text, ""));
        if address.contains('@') {
            return Err(invalid(
                "passwords are not supported; use a client certificate",
            ));
        }

        let (hosts, prefix) = address.split_once('/').unwrap_or((address, ""));
        let prefix = prefix.trim_end_matches('/');
        if prefix.is_empty() {
            return Err(invalid(
                "the key prefix is missing; append one such as `/pooldeck`",
            ));
        }
        if !is_name(prefix) {
            return Err(invalid(
                "PREFIX must consist of letters, digits, `.`, `_` and `-`",
            ));
        }

        let endpoints: Option<Vec<_>> = hosts.split(',').map(split_endpoint).collect();
        let endpoints = endpoints.ok_or_else(|| invalid("an endpoint is not HOST or HOST:PORT"))?;

        let mut paths = parse_parameters(query, env)?;

        let is_local = endpoints.iter().all(|(host, _)| is_loopback(host));
        let tls = match ["cacert", "cert", "key"].map(|name| paths.remove(name)) {
            [None, None, None] if is_local => None,
            [None, ..] => {
                return Err(StoreError::location(
                    "etcd's CA certificate is not set; only loopback endpoints work without TLS",
                    "set POOLDECK_ETCD_CACERT, POOLDECK_ETCD_CERT and POOLDECK_ETCD_KEY to the paths of PEM files",
                ));
            }
            [Some(ca), cert, key] if cert.is_some() == key.is_some() => Some(TlsFiles {
                ca,
                identity: cert.zip(key),
            }),
            _ => return Err(invalid("`cert` and `key` must be set together")),
        };

        Ok(Self {
            endpoints: endpoints
                .iter()
                .map(|(host, port)| format!("{host}:{port}"))
                .collect(),
            prefix: prefix.to_owned(),
            tls,
            dir: paths.remove("dir"),
        })
    }
}

impl fmt::Display for EtcdUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{SCHEME}{}/{}", self.endpoints.join(","), self.prefix)
    }
}

/// Returns the path of each parameter that the query or else the environment sets.
fn parse_parameters(
    query: &str,
    env: impl Fn(&str) -> Option<PathBuf>,
) -> Result<BTreeMap<&str, PathBuf>, StoreError> {
    let mut paths: BTreeMap<_, _> = PARAMETERS
        .iter()
        .filter_map(|(name, variable)| Some((*name, env(variable)?)))
        .collect();

    for pair in query.split('&').filter(|pair| !pair.is_empty()) {
        match pair.split_once('=') {
            Some((name, path)) if PARAMETERS.iter().any(|(known, _)| *known == name) => {
                paths.insert(name, PathBuf::from(path));
            }
            _ => {
                return Err(invalid(
                    "the parameters are `cacert`, `cert`, `key` and `dir`",
                ));
            }
        }
    }

    // An empty value counts as unset, so `cert=` cancels the environment's default.
    paths.retain(|_, path| !path.as_os_str().is_empty());
    Ok(paths)
}

fn invalid(reason: &str) -> StoreError {
    StoreError::location(
        format!("invalid etcd URL: {reason}"),
        "use `etcd://HOST:2379,HOST:2379/PREFIX?cacert=FILE&cert=FILE&key=FILE`",
    )
}

fn is_name(text: &str) -> bool {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || "._-".contains(c);
    !text.is_empty() && text.chars().all(is_allowed)
}

/// Splits `HOST[:PORT]`. An IPv6 address keeps its brackets.
fn split_endpoint(text: &str) -> Option<(&str, u16)> {
    let (host, port) = match text.rsplit_once(':') {
        Some((host, port)) if !text.ends_with(']') => (host, port.parse().ok()?),
        _ => (text, DEFAULT_PORT),
    };

    let is_valid = is_name(host) || (host.starts_with('[') && address(host).is_some());
    is_valid.then_some((host, port))
}

/// Parses an IP address, with or without brackets.
fn address(host: &str) -> Option<IpAddr> {
    let bracketed = host
        .strip_prefix('[')
        .and_then(|rest| rest.strip_suffix(']'));
    bracketed.unwrap_or(host).parse().ok()
}

fn is_loopback(host: &str) -> bool {
    host == "localhost" || address(host).is_some_and(|ip| ip.is_loopback())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(text: &str) -> Result<EtcdUrl, StoreError> {
        EtcdUrl::parse(text, |_| None)
    }

    #[test]
    fn parameters_override_the_environment_and_are_not_displayed() {
        let env = |name: &str| Some(PathBuf::from(name));
        let url = EtcdUrl::parse("a,b:1,[fd00::1]/prod/?cacert=/ca.crt&dir=", env).unwrap();
        assert_eq!(url.to_string(), "etcd://a:2379,b:1,[fd00::1]:2379/prod");
        assert_eq!(url.dir, None);
        let tls = url.tls.unwrap();
        assert_eq!(tls.ca, PathBuf::from("/ca.crt"));
        assert_eq!(tls.identity.unwrap().1, PathBuf::from("POOLDECK_ETCD_KEY"));
    }

    #[test]
    fn plain_text_is_allowed_only_on_loopback() {
        assert_eq!(parse("127.0.0.1:1,localhost,[::1]:2/x").unwrap().tls, None);
        for remote in ["10.0.0.1/x", "localhost,etcd1/x", "127.0.0.1.example.com/x"] {
            let error = parse(remote).unwrap_err().to_string();
            assert!(error.contains("POOLDECK_ETCD_CACERT"), "{error}");
        }
    }

    #[test]
    fn invalid_urls_are_rejected_without_being_quoted() {
        for invalid in [
            "localhost",
            "localhost/a/canary",
            "/canary",
            "localhost:canary/x",
            "root:canary@localhost/x",
            "localhost/x?password=canary",
            "localhost/x?cacert=a&key=canary",
        ] {
            let error = parse(invalid).unwrap_err().to_string();
            assert!(
                error.contains("invalid etcd URL") && !error.contains("canary"),
                "{error}"
            );
        }
    }
}
