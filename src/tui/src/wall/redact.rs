//! Removes addresses, user names, paths and keys from text shown on the wall.

use std::{collections::HashSet, net::IpAddr};

use pooldeck_model::{Facts, Repos, Server, ServerStatus};
use pooldeck_state::store::snapshot::Snapshot;

const PLACEHOLDER: &str = "…";

/// Shorter values would match ordinary words.
const MIN_LENGTH: usize = 3;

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
        if inside[..close].contains(char::is_whitespace) {
            let before = &text[..open];
            let clause = [", ", ": ", "; "].iter().filter_map(|it| before.rfind(it));
            return before[..clause.max().unwrap_or(open)].trim_end();
        }
        start = (open + close + 2).min(text.len());
    }
    text
}

fn looks_private(word: &str) -> bool {
    let address = |word: &str| word.parse::<IpAddr>().is_ok();
    let host = word.split('/').next().unwrap_or_default();
    let port_less = host.rsplit_once(':').map_or(host, |(host, _)| host);
    let number = word.chars().all(|c| c.is_ascii_digit() || "./".contains(c));
    let key = |c: char| c.is_ascii_hexdigit() || ".:".contains(c);
    address(host)
        || address(port_less)
        || word.contains('@')
        || word.contains("://")
        || word.starts_with(['/', '~'])
        || word.starts_with("SHA256:")
        || (word.contains('/') && word.contains('.') && !number)
        // Machine IDs, tokens and hashes.
        || (word.len() >= 16 && word.chars().all(key))
}

fn server_values(server: &Server) -> impl Iterator<Item = &str> {
    let access = &server.access;
    [
        Some(access.host.as_str()),
        access.user.as_deref(),
        access.key_file.as_ref().and_then(|file| file.to_str()),
        server.location.file.to_str(),
    ]
    .into_iter()
    .flatten()
    .chain(
        access
            .proxy_jump()
            .into_iter()
            .flat_map(|it| it.split([',', '@', ':'])),
    )
    .chain(repo_values(&server.repos))
}

fn repo_values(sources: &Repos) -> impl Iterator<Item = &str> {
    [
        sources.packages.as_deref(),
        sources.packages_key.as_deref(),
        sources.images.as_deref(),
        sources
            .proxy
            .as_ref()
            .and_then(|it| it.url.split(['/', ':']).nth(3)),
    ]
    .into_iter()
    .flatten()
    .chain(sources.registry_credentials.keys().map(String::as_str))
}

fn probe_values(observed: &ServerStatus) -> impl Iterator<Item = &str> {
    let facts = observed.facts.as_ref();
    let ids = facts.map(|facts| {
        let machine = facts.machine.as_ref().map(|it| it.0.as_str());
        let boot = facts.boot.as_ref().map(|it| it.0.as_str());
        [
            Some(facts.hostname.as_str()),
            machine,
            boot,
            facts.cluster.as_deref(),
        ]
    });
    let ids = ids.into_iter().flatten().flatten();
    let workloads = facts.into_iter().flat_map(Facts::foreign_listeners);
    observed
        .host_key
        .as_deref()
        .into_iter()
        .chain(ids)
        .chain(workloads)
}
