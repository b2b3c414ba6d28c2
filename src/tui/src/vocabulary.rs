//! Matches a search against actions: by their labels, by CLI verbs and by common synonyms.

use std::collections::BTreeSet;

use pooldeck_commands::{Spec, registry};
use pooldeck_model::{SuggestedCommand, inventory::nearest};
use pooldeck_status::FleetStatus;

/// Words that users search for, and the parts of the labels of the actions that they mean.
#[rustfmt::skip]
const SYNONYMS: &[(&str, &[&str])] = &[
    ("return uncordon undrain unquarantine", &["end maintenance", "end quarantine"]),
    ("drain cordon maintain", &["start maintenance"]),
    ("update", &["patch", "upgrade"]),
    ("security cve", &["patch"]),
    ("grant access permission credentials login user", &["kubeconfig", "revoke access"]),
    ("stop halt poweroff shutdown off", &["shut down", "power off"]),
    ("emergency", &["stop"]),
    ("boot poweron wake", &["start", "power on"]),
    ("restart", &["reboot", "power cycle"]),
    ("scale grow shrink expand", &["resize"]),
    ("borrow lend loan", &["move"]),
    ("users students class", &["fit pods"]),
    ("delete", &["destroy", "remove"]),
    ("create add", &["new pool"]),
    ("ssh terminal console login", &["open a shell"]),
    ("journal kubelet containerd tail", &["follow logs"]),
    ("heal", &["repair", "fix"]),
    ("backup snapshot", &["back up"]),
    ("configure retention", &["schedule backups"]),
    ("etcd quorum master", &["control planes"]),
    ("silence snooze mute", &["acknowledge"]),
    ("report chargeback billing", &["usage", "capacity"]),
    ("autoscale", &["autoscaling"]),
    ("set edit", &["configure", "settings"]),
    ("describe info", &["details"]),
    ("hosts machines register", &["add servers"]),
    ("kiosk noc monitor", &["wall display"]),
    ("check", &["probe"]),
    ("simulate what-if", &["what if"]),
];

/// A shorter word would be the start of too many others.
const MIN_PREFIX: usize = 3;

/// How well an action matches a search. The best is first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Match {
    StartOfWord,
    Synonym,
    /// Such as `lab` in "Available".
    InsideWord,
}

/// Returns the worst match of the words of `query`, which is in lower case, or `None` if one does not match.
pub fn matches(label: &str, query: &str) -> Option<Match> {
    let label = label.to_lowercase();
    let has_several_words = query.split_whitespace().nth(1).is_some();

    let mut worst = Match::StartOfWord;
    for word in query.split_whitespace() {
        let mut parts = label.split([' ', '-']).chain(label.split(' '));
        // CLI commands start with these nouns, as in "pool resize", but most labels omit them.
        let is_noun = has_several_words && matches!(word, "pool" | "server");

        let quality = if parts.any(|part| part.starts_with(word)) {
            Match::StartOfWord
        } else if is_noun || meanings(word).any(|phrase| label.contains(phrase)) {
            Match::Synonym
        } else if label.contains(word) {
            Match::InsideWord
        } else {
            return None;
        };
        worst = worst.max(quality);
    }
    Some(worst)
}

/// Replaces each word of `query` that matches none of `labels` with a similar word of theirs. Both
/// are in lower case.
///
/// A word with a digit stays, because a similar one names another server or run.
pub fn correct(query: &str, labels: &[String]) -> String {
    let known: BTreeSet<_> = labels.iter().flat_map(|label| label.split(' ')).collect();
    let words = query.split_whitespace().map(|word| {
        let has_digit = word.contains(|character: char| character.is_ascii_digit());
        if has_digit || labels.iter().any(|label| matches(label, word).is_some()) {
            return word;
        }
        nearest(word, known.iter().copied()).unwrap_or(word)
    });
    words.collect::<Vec<_>>().join(" ")
}

/// Returns whether `word` is a prefix of one of `words`, or of a part of a hyphenated one.
fn starts_a_word(word: &str, words: &str) -> bool {
    word.len() >= MIN_PREFIX
        && words
            .split([' ', '-'])
            .chain(words.split(' '))
            .any(|other| other.starts_with(word))
}

/// Returns the parts of labels that `word` is a synonym for.
fn meanings(word: &str) -> impl Iterator<Item = &'static str> {
    let entries = SYNONYMS
        .iter()
        .filter(move |(words, _)| starts_a_word(word, words));
    entries.flat_map(|(_, phrases)| phrases.iter().copied())
}

/// Returns the commands of the CLI whose verb is in `query`, with the pool or server that it names.
pub fn commands(status: &FleetStatus, query: &str) -> Vec<SuggestedCommand> {
    registry()
        .iter()
        .filter(|spec| mentions_verb(spec, query))
        .map(|spec| SuggestedCommand {
            command: spec.path.to_owned(),
            arguments: Vec::from_iter(find_subject(status, spec, query)),
        })
        .collect()
}

/// Returns whether `query` has the start of the command's last word.
fn mentions_verb(spec: &Spec, query: &str) -> bool {
    let verb = spec.path.rsplit(' ').next().unwrap_or_default();
    query
        .split_whitespace()
        .any(|word| starts_a_word(word, verb))
}

/// Returns the first word of `query` that names a pool, server or run that the command can take.
fn find_subject(status: &FleetStatus, spec: &Spec, query: &str) -> Option<String> {
    let fleet = &status.snapshot.fleet;
    let noun = spec.path.split(' ').next()?;

    query
        .split_whitespace()
        .find(|word| match noun {
            "pool" | "addon" => fleet.pools.contains_key(*word),
            "server" => fleet.servers.contains_key(*word),
            "run" => word.parse::<u64>().is_ok(),
            _ => false,
        })
        .map(str::to_owned)
}
