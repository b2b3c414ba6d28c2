//! The HTTP client for BMCs and notifications. URLs may be secret, so errors never contain them.

use std::{error::Error, fs, iter, path::Path, time::Duration};

use pooldeck_model::{Diagnostic, ErrorKind};
use reqwest::{
    Certificate, Client, ClientBuilder, RequestBuilder, Response, StatusCode, Url, redirect::Policy,
};
use serde_json::Value;

const TIMEOUT: Duration = Duration::from_secs(15);
const MAX_REDIRECTS: usize = 3;

/// Configures a client for `url`. The certificates in `ca_file` replace the system's roots.
pub fn client(url: &Url, ca_file: Option<&Path>) -> Result<ClientBuilder, Diagnostic> {
    // Fails only if a provider is already installed.
    drop(rustls::crypto::ring::default_provider().install_default());

    let origin = url.origin();
    // Other redirects would leak credentials, or turn a POST into a GET that seems to succeed.
    let redirects = Policy::custom(move |attempt| {
        let keeps_method = matches!(
            attempt.status(),
            StatusCode::TEMPORARY_REDIRECT | StatusCode::PERMANENT_REDIRECT
        );
        if keeps_method
            && attempt.url().origin() == origin
            && attempt.previous().len() <= MAX_REDIRECTS
        {
            attempt.follow()
        } else {
            attempt.stop()
        }
    });

    let builder = Client::builder()
        .user_agent(concat!("pooldeck/", env!("CARGO_PKG_VERSION")))
        .timeout(TIMEOUT)
        .redirect(redirects);
    Ok(match ca_file {
        Some(path) => builder
            .tls_certs_only(Certificate::from_pem_bundle(&read_ca_file(path)?).map_err(error)?),
        // Plain HTTP must work on a host without root certificates.
        None if url.scheme() == "http" => builder.tls_certs_only([]),
        None => builder,
    })
}

/// Reads a PEM file that has at least one certificate.
pub fn read_ca_file(path: &Path) -> Result<Vec<u8>, Diagnostic> {
    let invalid = Diagnostic::invalid_input(
        format!("cannot read certificates from {}", path.display()),
        "set `ca_file` to a PEM file that the captain can read",
    );
    match fs::read(path) {
        Ok(pem) if Certificate::from_pem_bundle(&pem).is_ok_and(|roots| !roots.is_empty()) => {
            Ok(pem)
        }
        Ok(_) => Err(invalid),
        Err(error) => Err(invalid.with_cause(error)),
    }
}

/// Sends a request and requires a 2xx status.
///
/// # Errors
/// `PermissionDenied` for 401 and 403, `InvalidInput` for other 4xx statuses except 429, and
/// otherwise `Unavailable`. The response body is not quoted, because it may echo the request.
pub async fn send(request: RequestBuilder) -> Result<Response, Diagnostic> {
    let response = request.send().await.map_err(error)?;
    // The path of a webhook's URL is a secret.
    let host = response.url().host_str().unwrap_or_default();
    tracing::debug!("request to {host}: {}", response.status());

    let kind = match response.status() {
        status if status.is_success() => return Ok(response),
        StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN => ErrorKind::PermissionDenied,
        status if status.is_client_error() && status != StatusCode::TOO_MANY_REQUESTS => {
            ErrorKind::InvalidInput
        }
        _ => ErrorKind::Unavailable,
    };
    Err(Diagnostic::new(kind, format!("HTTP {}", response.status())))
}

/// Reads a body of at most `max_bytes`, which is a whole number of MiB.
///
/// # Errors
/// `InvalidInput` if it is larger, and `Unavailable` if the transfer fails.
pub async fn read_body(mut response: Response, max_bytes: usize) -> Result<Vec<u8>, Diagnostic> {
    let mut body = Vec::new();
    while let Some(chunk) = response.chunk().await.map_err(error)? {
        body.extend_from_slice(&chunk);
        if body.len() > max_bytes {
            let message = format!("the response is larger than {} MiB", max_bytes >> 20);
            return Err(Diagnostic::new(ErrorKind::InvalidInput, message));
        }
    }
    Ok(body)
}

/// Parses a JSON body of at most `max_bytes`.
///
/// # Errors
/// `Unavailable` if the body cannot be read, is too large or is not JSON.
pub async fn read_json(response: Response, max_bytes: usize) -> Result<Value, Diagnostic> {
    let body = read_body(response, max_bytes).await;
    let body = body.map_err(|error| Diagnostic {
        kind: ErrorKind::Unavailable,
        ..error
    })?;
    serde_json::from_slice(&body).map_err(|error| {
        Diagnostic::new(ErrorKind::Unavailable, "the response is not JSON").with_cause(error)
    })
}

/// Converts an error, keeping only its root cause.
pub fn error(error: reqwest::Error) -> Diagnostic {
    let error: &dyn Error = &error.without_url();
    let root = iter::successors(Some(error), |&error| error.source()).last();
    Diagnostic::new(ErrorKind::Unavailable, "HTTP request failed").with_cause(root.unwrap_or(error))
}
