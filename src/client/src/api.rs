//! A blocking client for the captain's HTTP API.

use std::{
    env,
    net::IpAddr,
    path::{Path, PathBuf},
    sync::atomic::{AtomicUsize, Ordering},
    time::Duration,
};

use pooldeck_external::{http, secret};
use pooldeck_model::{
    Diagnostic, ErrorKind,
    auth::{credentials::PasswordSource, token::Token},
};
use reqwest::{Client, Method, Response, Url};
use secrecy::{ExposeSecret, SecretString};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use tokio::runtime::{Builder, Runtime};

/// Request header with the client's version. The endpoints under `/internal` require it to match
/// the captain's.
pub const VERSION_HEADER: &str = "pooldeck-version";

/// Response header that marks a captain that is not active, and has therefore done nothing.
pub const STANDBY_HEADER: &str = "pooldeck-standby";

const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);

/// Time limit for [`ApiClient::query`] at each captain. It is short, so that the client soon moves
/// on from a captain that lost power.
const READ_TIMEOUT: Duration = Duration::from_secs(10);

/// Time limit for [`ApiClient::call`] at each captain. It allows for SSH to several control planes,
/// and for planning on a busy captain.
const WRITE_TIMEOUT: Duration = Duration::from_mins(3);

/// Whether a request can be sent again when its outcome is unknown.
#[derive(Clone, Copy, PartialEq, Eq)]
enum RequestKind {
    Query,
    Change,
}

/// The API endpoint of one captain.
struct Captain {
    url: Url,
    client: Client,
}

impl Captain {
    fn new(url: &str, ca_file: Option<&Path>) -> Result<Self, Diagnostic> {
        let url = parse_url(url)?;
        let mut builder = http::client(&url, ca_file)
            .map_err(|error| error.with_hint("set POOLDECK_API_CA to a PEM file"))?;

        // A loopback URL may be plain HTTP, so a proxy could read the token.
        if is_loopback(&url) {
            builder = builder.no_proxy();
        }

        let client = builder
            .connect_timeout(CONNECT_TIMEOUT)
            .build()
            .map_err(http::error)?;
        Ok(Self { url, client })
    }
}

/// Sends each request to whichever of a fleet's captains is active.
pub struct ApiClient {
    captains: Vec<Captain>,
    /// Index of the captain that answered last.
    current: AtomicUsize,
    token: SecretString,
    runtime: Runtime,
}

impl ApiClient {
    /// Creates a client for comma-separated `urls`, without connecting.
    ///
    /// The token comes from `POOLDECK_TOKEN` or the file `POOLDECK_TOKEN_FILE`. The PEM file
    /// `POOLDECK_API_CA` replaces the system's root certificates.
    ///
    /// # Errors
    /// If a URL would expose the token, or the token or CA file is missing.
    pub fn from_env(urls: &str) -> Result<Self, Diagnostic> {
        let ca_file = variable("POOLDECK_API_CA");
        let runtime = Builder::new_current_thread().enable_all().build();
        Ok(Self {
            captains: urls
                .split(',')
                .map(|url| Captain::new(url, ca_file.as_deref()))
                .collect::<Result<_, Diagnostic>>()?,
            current: AtomicUsize::new(0),
            token: read_token()?,
            runtime: runtime.map_err(|error| {
                Diagnostic::new(ErrorKind::Io, "failed to start the HTTP client").with_cause(error)
            })?,
        })
    }

    /// Returns the URL of the captain that answered last.
    pub fn url(&self) -> &Url {
        &self.captains[self.current.load(Ordering::Relaxed)].url
    }

    /// Sends a request that may change something. `path` has no leading slash.
    ///
    /// # Errors
    /// The captain's own error, or `Unavailable` if there is no answer.
    pub fn call<T: DeserializeOwned>(
        &self,
        method: &Method,
        path: &str,
        body: Option<&impl Serialize>,
    ) -> Result<T, Diagnostic> {
        self.runtime
            .block_on(self.send(method, path, body, RequestKind::Change))
    }

    /// Posts a request that changes nothing, and can therefore be repeated at another captain.
    pub fn query<T: DeserializeOwned>(
        &self,
        path: &str,
        body: &impl Serialize,
    ) -> Result<T, Diagnostic> {
        self.runtime
            .block_on(self.send(&Method::POST, path, Some(body), RequestKind::Query))
    }

    /// Tries each captain in turn, starting with the one that answered last. For a change, it
    /// moves on only after a connection error or a standby's response, so no change is sent twice.
    async fn send<T: DeserializeOwned>(
        &self,
        method: &Method,
        path: &str,
        body: Option<&impl Serialize>,
        kind: RequestKind,
    ) -> Result<T, Diagnostic> {
        let timeout = match kind {
            RequestKind::Query => READ_TIMEOUT,
            RequestKind::Change => WRITE_TIMEOUT,
        };
        let first = self.current.load(Ordering::Relaxed);
        let mut causes = Vec::new();

        for index in (first..self.captains.len()).chain(0..first) {
            let Captain { url, client } = &self.captains[index];
            let mut request = client
                .request(method.clone(), format!("{url}{path}"))
                .bearer_auth(self.token.expose_secret())
                .header(VERSION_HEADER, env!("CARGO_PKG_VERSION"))
                .timeout(timeout);
            if let Some(body) = body {
                request = request.json(body);
            }

            let error = match request.send().await {
                Ok(response) if response.headers().contains_key(STANDBY_HEADER) => {
                    rejection(response).await
                }
                Ok(response) => {
                    self.current.store(index, Ordering::Relaxed);
                    if !response.status().is_success() {
                        return Err(rejection(response).await);
                    }
                    return response.json().await.map_err(http::error);
                }
                Err(error) if kind == RequestKind::Query || error.is_connect() => {
                    http::error(error)
                }
                // The captain may have received the change and acted on it.
                Err(error) => {
                    return Err(http::error(error)
                        .context(url)
                        .with_hint("the outcome is unknown; check `pooldeck timeline`"));
                }
            };
            causes.push(format!("{url}: {}", error.cause.unwrap_or(error.message)));
        }

        Err(
            Diagnostic::new(ErrorKind::Unavailable, "cannot reach an active captain")
                .with_cause(causes.join("; "))
                .with_hint("check the URL and the captain; for a private CA, set POOLDECK_API_CA"),
        )
    }
}

/// Returns the captain's error, or the HTTP status if something else answered.
async fn rejection(response: Response) -> Diagnostic {
    #[derive(Deserialize)]
    struct Body {
        errors: [Diagnostic; 1],
    }

    let status = response.status();
    match response.json().await {
        Ok(Body { errors: [error] }) => error,
        Err(_) => Diagnostic::new(ErrorKind::Unavailable, format!("HTTP {status}"))
            .with_hint("check that `--api` is the address of a captain"),
    }
}

/// Parses a captain's base URL, which must be HTTPS, or HTTP on a loopback address. The result ends
/// in `/`. Errors do not quote `text`, which may contain a password.
fn parse_url(text: &str) -> Result<Url, Diagnostic> {
    let url = Url::parse(&format!("{}/", text.trim().trim_end_matches('/')))
        .map_err(|error| invalid_url(&error.to_string()))?;

    let has_login = !url.username().is_empty() || url.password().is_some();
    if has_login || url.query().is_some() || url.fragment().is_some() {
        return Err(invalid_url(
            "it must not have a user, a password or a query",
        ));
    }

    match url.scheme() {
        "https" => Ok(url),
        "http" if is_loopback(&url) => Ok(url),
        "http" => Err(invalid_url(
            "plain HTTP would expose the token on the network",
        )),
        _ => Err(invalid_url("the scheme is not https")),
    }
}

fn invalid_url(cause: &str) -> Diagnostic {
    Diagnostic::invalid_input("invalid API URL", "use https://HOST:PORT").with_cause(cause)
}

fn is_loopback(url: &Url) -> bool {
    let host = url.host_str().unwrap_or_default();
    let address = host.trim_matches(['[', ']']).parse::<IpAddr>();
    host == "localhost" || address.is_ok_and(|address| address.is_loopback())
}

/// Reads the API token. `POOLDECK_TOKEN` takes precedence over `POOLDECK_TOKEN_FILE`.
fn read_token() -> Result<SecretString, Diagnostic> {
    const HINT: &str =
        "set POOLDECK_TOKEN, or POOLDECK_TOKEN_FILE, to the output of `pooldeck token create`";

    let source = match variable("POOLDECK_TOKEN_FILE") {
        Some(file) if variable("POOLDECK_TOKEN").is_none() => PasswordSource::File(file),
        _ => PasswordSource::Env("POOLDECK_TOKEN".to_owned()),
    };
    let text = secret::read(&source, "the API token").map_err(|error| error.with_hint(HINT))?;

    if Token::name_in(&text).is_none() || !text.bytes().all(|byte| byte.is_ascii_graphic()) {
        return Err(Diagnostic::invalid_input(
            "the API token is malformed",
            HINT,
        ));
    }
    Ok(text.into())
}

/// Returns an environment variable, unless it is unset or empty.
fn variable(name: &str) -> Option<PathBuf> {
    env::var_os(name)
        .filter(|value| !value.is_empty())
        .map(Into::into)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn urls_that_would_expose_a_secret_are_rejected() {
        for valid in ["https://a:7443", "http://127.0.0.1:1/", "http://[::1]:1/x"] {
            assert!(parse_url(valid).unwrap().path().ends_with('/'));
        }
        for invalid in [
            "http://10.0.0.1",
            "http://localhost.example",
            "https://u:canary@a",
            "https://a?token=canary",
            "a:7443",
            "",
        ] {
            let error = parse_url(invalid).unwrap_err().to_string();
            assert!(!error.contains("canary"), "{error}");
        }
    }
}
