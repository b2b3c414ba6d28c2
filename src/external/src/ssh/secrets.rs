//! Reads registry and proxy passwords, and passes them to a script on stdin.
//!
//! The script receives one line of words: `proxy=USER:PASSWORD` with both parts percent-encoded,
//! and `registry=HOST=BASE64` for each registry. `load_sources` parses it on the server.

use std::collections::BTreeMap;

use base64::{Engine, prelude::BASE64_STANDARD};
use pooldeck_model::{
    Diagnostic, ErrorKind, Script, ScriptVerb,
    auth::credentials::{Credentials, PROXY_CREDENTIALS, PasswordSource, REGISTRY_CREDENTIALS},
};
use secrecy::ExposeSecret;
use serde::de::DeserializeOwned;

/// Sets the script's secret to the passwords that its variables refer to, if there are any.
///
/// # Errors
/// If a password is unreadable or empty.
pub fn attach(script: &mut Script) -> Result<(), Diagnostic> {
    let mut words = Vec::new();
    if let Some(proxy) = variable::<Credentials>(script, PROXY_CREDENTIALS)? {
        let password = percent_encode(&read(&proxy.password, "the proxy")?);
        words.push(format!(
            "proxy={}:{password}",
            percent_encode(&proxy.username)
        ));
    }

    let registries = variable::<BTreeMap<String, Credentials>>(script, REGISTRY_CREDENTIALS)?;
    for (host, credentials) in registries.into_iter().flatten() {
        // A check does not need the password, but reading it reveals a missing one early.
        let password = read(&credentials.password, &host)?;
        if matches!(script.verb, ScriptVerb::Apply | ScriptVerb::Fetch) {
            let auth = BASE64_STANDARD.encode(format!("{}:{password}", credentials.username));
            words.push(format!("registry={host}={auth}"));
        }
    }

    if !words.is_empty() {
        script.secret = Some(words.join(" ").into());
    }
    Ok(())
}

/// Removes the attached passwords from the script's output. Tools quote proxy URLs and
/// configuration lines in their errors.
pub fn redact(script: &Script, mut output: String) -> String {
    let Some(secret) = &script.secret else {
        return output;
    };

    for login in secret.expose_secret().split(' ').filter_map(login_in) {
        output = output.replace(login, "(redacted)");
    }
    output
}

/// Returns the encoded user and password in one of the words that [`attach`] writes.
fn login_in(word: &str) -> Option<&str> {
    match word.split_once('=')? {
        ("proxy", login) => Some(login),
        ("registry", rest) => rest.split_once('=').map(|(_host, login)| login),
        _ => None,
    }
}

/// Parses the script's variable `name` as JSON, if it is set.
fn variable<T: DeserializeOwned>(script: &Script, name: &str) -> Result<Option<T>, Diagnostic> {
    let parsed = script.env.get(name).map(|text| serde_json::from_str(text));
    parsed.transpose().map_err(|error| {
        Diagnostic::new(
            ErrorKind::Internal,
            format!("internal error: invalid {name}"),
        )
        .with_cause(error)
    })
}

fn read(source: &PasswordSource, service: &str) -> Result<String, Diagnostic> {
    crate::secret::read(source, &format!("the password for {service}"))
}

/// Encodes everything but letters and digits (RFC 3986, section 2.1).
pub fn percent_encode(text: &str) -> String {
    text.bytes()
        .map(|byte| {
            if byte.is_ascii_alphanumeric() {
                char::from(byte).to_string()
            } else {
                format!("%{byte:02X}")
            }
        })
        .collect()
}
