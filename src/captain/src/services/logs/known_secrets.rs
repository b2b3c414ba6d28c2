//! Gathers the secrets that this process can read, so that they can be removed from any text.

use std::{collections::BTreeSet, env, fs, path::Path};

use base64::{Engine, prelude::BASE64_STANDARD};
use pooldeck_external::{secret, ssh::secrets::percent_encode};
use pooldeck_model::{
    Repos, Server, SudoPassword,
    auth::credentials::{Credentials, PasswordSource},
};
use secrecy::ExposeSecret;
use serde_yaml::Value;

/// Removing a shorter text would garble the logs, and reveal it by where it is missing.
const MIN_SECRET_BYTES: usize = 4;

/// Secrets, each also in the encodings in which tools print it. Unreadable ones are skipped.
#[derive(Default)]
pub struct KnownSecrets {
    texts: BTreeSet<String>,
    /// What has been read, with its user name. Most servers share their settings.
    sources: BTreeSet<(PasswordSource, String)>,
}

impl KnownSecrets {
    /// Adds the passwords of the proxy and the registries, and the queries of URLs, which can be signatures.
    pub fn add_sources(&mut self, repos: &Repos) {
        let proxy = repos.proxy.iter().flat_map(|proxy| &proxy.credentials);
        for credentials in proxy.chain(repos.registry_credentials.values()) {
            self.add_credentials(credentials);
        }

        for value in repos.settings().values() {
            let urls = value
                .split([' ', '"', '`'])
                .filter(|word| word.contains("://"));
            for (_, query) in urls.filter_map(|url| url.split_once('?')) {
                self.add_text(query);
            }
        }
    }

    /// Adds the passwords of a server's sources, BMC and sudo.
    pub fn add_server(&mut self, server: &Server) {
        self.add_sources(&server.repos);
        if let Some(bmc) = &server.bmc {
            self.add_credentials(&bmc.credentials);
        }
        match SudoPassword::of(&server.access) {
            Ok(SudoPassword::Literal(password)) => self.add_text(password.expose_secret()),
            Ok(SudoPassword::Source(source)) => self.add_source(&source),
            Err(_) => (),
        }
    }

    pub fn add_source(&mut self, source: &PasswordSource) {
        self.add_login(source, "");
    }

    /// Adds the receivers' URLs in `notifications.yaml`, and the secrets that it refers to.
    pub fn add_notifications(&mut self, file: &Path) {
        let text = fs::read_to_string(file).unwrap_or_default();
        if let Ok(settings) = serde_yaml::from_str(&text) {
            self.add_settings("", &settings);
        }
    }

    /// Adds the environment variables whose names suggest a secret, such as `AWS_SECRET_ACCESS_KEY`.
    pub fn add_environment(&mut self) {
        for (name, value) in env::vars_os() {
            let name = name.to_string_lossy();
            let value = value.to_string_lossy();

            let words = ["PASSWORD", "SECRET", "TOKEN", "ACCESS_KEY"];
            // A variable such as `POOLDECK_TOKEN_FILE` has a path, and others have a flag.
            if words.iter().any(|word| name.contains(word))
                && !name.ends_with("_FILE")
                && value.len() > "false".len()
            {
                self.add_text(&value);
            }
        }
    }

    pub(super) fn into_texts(self) -> Vec<String> {
        self.texts.into_iter().collect()
    }

    /// Adds the secrets in the YAML `value` of `key`, and in all mappings below it.
    fn add_settings(&mut self, key: &str, value: &Value) {
        match value {
            Value::Mapping(entries) => {
                for (key, value) in entries {
                    self.add_settings(key.as_str().unwrap_or_default(), value);
                }
            }
            Value::String(url) if key == "url" => self.add_text(url),
            Value::String(name) if key.ends_with("_env") => {
                self.add_source(&PasswordSource::Env(name.clone()));
            }
            Value::String(path) if key.ends_with("_file") => {
                self.add_source(&PasswordSource::File(path.into()));
            }
            _ => (),
        }
    }

    fn add_credentials(&mut self, credentials: &Credentials) {
        self.add_login(&credentials.password, &credentials.username);
    }

    /// Adds a password, and its encoding for HTTP Basic authentication as `user`.
    fn add_login(&mut self, source: &PasswordSource, user: &str) {
        let is_new = self.sources.insert((source.clone(), user.to_owned()));
        if is_new && let Ok(password) = secret::read(source, "a secret") {
            self.add_text(&password);
            self.add_text(&BASE64_STANDARD.encode(format!("{user}:{password}")));
        }
    }

    /// Adds a secret as it is, escaped for JSON, and percent-encoded.
    pub(super) fn add_text(&mut self, secret: &str) {
        if secret.len() < MIN_SECRET_BYTES {
            return;
        }

        let quoted = serde_json::Value::from(secret).to_string();
        let escaped = quoted[1..quoted.len() - 1].to_owned();
        self.texts
            .extend([secret.to_owned(), escaped, percent_encode(secret)]);
    }
}
