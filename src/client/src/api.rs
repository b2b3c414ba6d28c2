//! A blocking client for the captain's HTTP API.

use std::{
    env,
    net::IpAddr,
    path::PathBuf,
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

/// Sends each request to whichever of a fleet's captains is active.
pub struct ApiClient {
    captains: Vec<(Url, Client)>,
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
        let connect = |text: &str| {
            let url = parse_url(text)?;
            let mut builder = http::client(&url, ca_file.as_deref())
                .map_err(|error| error.with_hint("set POOLDECK_API_CA to a PEM file"))?;
            if is_loopback(&url) {
                builder = builder.no_proxy();
            }
            let client = builder.connect_timeout(CONNECT_TIMEOUT).build();
            Ok((url, client.map_err(http::error)?))
        };
        let runtime = Builder::new_current_thread().enable_all().build();
        Ok(Self {
            captains: urls
                .split(',')
                .map(connect)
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
        &self.captains[self.current.load(Ordering::Relaxed)].0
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
        self.runtime.block_on(self.send(method, path, body, false))
    }

    /// Posts a request that changes nothing, and can therefore be repeated at another captain.
    pub fn query<T: DeserializeOwned>(
        &self,
        path: &str,
        body: &impl Serialize,
    ) -> Result<T, Diagnostic> {
        self.runtime
            .block_on(self.send(&Method::POST, path, Some(body), true))
    }

    /// Tries each captain in turn, starting with the one that answered last. Unless `is_query`, it
    /// moves on only after a connection error or a standby's response, so no change is sent twice.
    async fn send<T: DeserializeOwned>(
        &self,
        method: &Method,
        path: &str,
        body: Option<&impl Serialize>,
        is_query: bool,
    ) -> Result<T, Diagnostic> {
        let first = self.current.load(Ordering::Relaxed);
        let mut causes = Vec::new();
        for index in (first..self.captains.len()).chain(0..first) {
            let (url, client) = &self.captains[index];
            let mut request = client
                .request(method.clone(), format!("{url}{path}"))
                .bearer_auth(self.token.expose_secret())
                .header(VERSION_HEADER, env!("CARGO_PKG_VERSION"))
                .timeout(if is_query {
                    READ_TIMEOUT
                } else {
                    WRITE_TIMEOUT
                });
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
                Err(error) if is_query || error.is_connect() => http::error(error),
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
    let invalid = |cause: &str| {
        Diagnostic::invalid_input("invalid API URL", "use https://HOST:PORT").with_cause(cause)
    };
    let url = Url::parse(&format!("{}/", text.trim().trim_end_matches('/')))
        .map_err(|error| invalid(&error.to_string()))?;
    let has_login = !url.username().is_empty() || url.password().is_some();
    match url.scheme() {
        _ if has_login || url.query().is_some() || url.fragment().is_some() => {
            Err(invalid("it must not have a user, a password or a query"))
        }
        "https" => Ok(url),
        "http" if is_loopback(&url) => Ok(url),
        "http" => Err(invalid("plain HTTP would expose the token on the network")),
        _ => Err(invalid("the scheme is not https")),
    }
}

fn is_loopback(url: &Url) -> bool {
    let host = url.host_str().unwrap_or_default();
    let address = host.trim_matches(['[', ']']).parse::<IpAddr>();
    host == "localhost" || address.is_ok_and(|it| it.is_loopback())
}

fn read_token() -> Result<SecretString, Diagnostic> {
    const HINT: &str =
        "set POOLDECK_TOKEN, or POOLDECK_TOKEN_FILE, to the output of `pooldeck token create`";
    let source = match variable("POOLDECK_TOKEN_FILE") {
        Some(file) if variable("POOLDECK_TOKEN").is_none() => PasswordSource::File(file),
        _ => PasswordSource::Env("POOLDECK_TOKEN".to_owned()),
    };
    let text = secret::read(&source, "the API token").map_err(|error| error.with_hint(HINT))?;
    if Token::name_in(&text).is_none() || !text.bytes().all(|it| it.is_ascii_graphic()) {
        return Err(Diagnostic::invalid_input(
            "the API token is malformed",
            HINT,
        ));
    }
    Ok(text.into())
}

fn variable(name: &str) -> Option<PathBuf> {
    env::var_os(name)
        .filter(|it| !it.is_empty())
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
