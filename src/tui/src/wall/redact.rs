//! Removes addresses, user names, paths and keys from text shown on the wall.

use std::{collections::HashSet, net::IpAddr};

use pooldeck_model::{Repos, Server, ServerStatus};
use pooldeck_state::store::snapshot::Snapshot;

const PLACEHOLDER: &str = "…";

/// Shorter values would match ordinary words.
const MIN_LENGTH: usize = 3;

/// Hexadecimal words of at least this length are taken for machine IDs, tokens or hashes.
const MIN_KEY_LENGTH: usize = 16;

/// Redacts sensitive values known from the store, and anything shaped like one.
#[derive(Debug, Default)]
pub struct Redactor<'a>(HashSet<&'a str>);

impl<'a> Redactor<'a> {
    /// Collects addresses, users, paths, machine IDs, host keys and foreign workload names. Server
    /// and pool names stay visible.
    pub fn new(snapshot: &'a Snapshot) -> Self {
        let mut words = HashSet::new();

        let listed = snapshot.inventory.servers.values();
        let records = snapshot.records.values();
        let last = records.filter_map(|record| record.last_inventory_entry.as_ref());
        for server in snapshot.fleet.servers.values().chain(listed).chain(last) {
            words.extend(server_values(server));
        }
        words.extend(snapshot.observed.servers.values().flat_map(probe_values));
        let sources = snapshot.fleet.pools.values().map(|pool| &pool.repos);
        words.extend(sources.flat_map(repo_values));

        words.retain(|word| word.len() >= MIN_LENGTH);

        // A server's name is often also its address or host name, but the wall must show it.
        for name in snapshot.fleet.servers.keys() {
            words.remove(name.as_str());
        }
        for name in snapshot.fleet.pools.keys() {
            words.remove(name.as_str());
        }
        Self(words)
    }

    /// Replaces sensitive words with an ellipsis and drops any suggested command.
    pub fn redact(&self, text: &str) -> String {
        let text = without_command(text);
        let mut clean = String::with_capacity(text.len());
        let mut rest = text;

        while let Some(at) = rest.find(|c| !is_separator(c)) {
            clean.push_str(&rest[..at]);
            let word = &rest[at..];
            let end = word.find(is_separator).unwrap_or(word.len());
            let (word, after) = word.split_at(end);

            // Trailing punctuation belongs to the sentence, and would prevent a match.
            let bare = word.trim_end_matches(['.', ':', '!', '?']);
            clean.push_str(if self.is_sensitive(bare) {
                PLACEHOLDER
            } else {
                bare
            });
            clean.push_str(&word[bare.len()..]);
            rest = after;
        }

        clean.push_str(rest);
        clean
    }

    /// Returns whether `word`, or a part of it as in `host:port`, must be hidden.
    fn is_sensitive(&self, word: &str) -> bool {
        let known = |word: &str| self.0.contains(word);
        known(word) || word.split([':', '@', '/']).any(known) || looks_private(word)
    }
}

fn is_separator(c: char) -> bool {
    c.is_whitespace() || "`'\"()[]{}<>,;=".contains(c)
}

/// Truncates `text` before the first clause that contains a command in backticks.
fn without_command(text: &str) -> &str {
    let mut start = 0;
    while let Some(open) = text[start..].find('`').map(|at| start + at) {
        let inside = &text[open + 1..];
        let close = inside.find('`').unwrap_or(inside.len());

        // A single word in backticks is a name. Several words are a command.
        if inside[..close].contains(char::is_whitespace) {
            let before = &text[..open];
            let clause = [", ", ": ", "; "]
                .iter()
                .filter_map(|separator| before.rfind(separator));
            return before[..clause.max().unwrap_or(open)].trim_end();
        }

        // Continue after the closing backtick.
        start = (open + close + 2).min(text.len());
    }
    text
}

/// Returns whether `word` has the shape of an address, a login, a URL, a path or a key.
fn looks_private(word: &str) -> bool {
    // An address can have a prefix length or a port.
    let host = word.split('/').next().unwrap_or_default();
    let without_port = host.rsplit_once(':').map_or(host, |(host, _)| host);
    let is_address = host.parse::<IpAddr>().is_ok() || without_port.parse::<IpAddr>().is_ok();

    // A ratio such as `1.5/4` is not a relative path.
    let is_number = word.chars().all(|c| c.is_ascii_digit() || "./".contains(c));
    let is_path =
        word.starts_with(['/', '~']) || (word.contains('/') && word.contains('.') && !is_number);

    let is_hex = word
        .chars()
        .all(|c| c.is_ascii_hexdigit() || ".:".contains(c));
    let is_key = word.starts_with("SHA256:") || (is_hex && word.len() >= MIN_KEY_LENGTH);

    is_address || is_path || is_key || word.contains('@') || word.contains("://")
}

/// Returns the sensitive values of a server's inventory entry.
fn server_values(server: &Server) -> Vec<&str> {
    let access = &server.access;
    let mut values = vec![access.host.as_str()];
    values.extend(access.user.as_deref());
    values.extend(access.key_file.as_ref().and_then(|file| file.to_str()));
    values.extend(server.location.file.to_str());

    if let Some(jumps) = access.proxy_jump() {
        values.extend(jumps.split([',', '@', ':']));
    }
    values.extend(repo_values(&server.repos));
    values
}

/// Returns the locations of the repositories, the registries and the proxy.
fn repo_values(sources: &Repos) -> Vec<&str> {
    let mut values = Vec::new();
    values.extend(sources.packages.as_deref());
    values.extend(sources.packages_key.as_deref());
    values.extend(sources.images.as_deref());

    if let Some(proxy) = &sources.proxy {
        // `http://host:port` splits into `http`, two empty parts, the host and the port.
        values.extend(proxy.url.split(['/', ':']).nth(3));
    }
    values.extend(sources.registry_credentials.keys().map(String::as_str));
    values
}

/// Returns the sensitive values that a probe of the server found.
fn probe_values(observed: &ServerStatus) -> Vec<&str> {
    let mut values = Vec::new();
    values.extend(observed.host_key.as_deref());

    if let Some(facts) = &observed.facts {
        values.push(facts.hostname.as_str());
        values.extend(facts.machine.as_ref().map(|id| id.0.as_str()));
        values.extend(facts.boot.as_ref().map(|id| id.0.as_str()));
        values.extend(facts.cluster.as_deref());
        values.extend(facts.foreign_listeners());
    }
    values
}
