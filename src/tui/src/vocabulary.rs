//! Matches a search with actions, by the words of their labels, of the CLI and of everyday speech.

use pooldeck_model::SuggestedCommand;
use pooldeck_state::{
    commands::{Spec, registry},
    status::FleetStatus,
};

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
    ("borrow loan", &["lend"]),
    ("users students class", &["fit pods"]),
    ("delete", &["destroy", "remove"]),
    ("create add", &["new pool"]),
    ("ssh terminal console login", &["open a shell"]),
    ("journal kubelet containerd tail", &["follow logs"]),
    ("heal", &["repair", "fix"]),
    ("backup snapshot", &["back up"]),
    ("schedule backups retention", &["configure"]),
    ("silence snooze mute", &["acknowledge"]),
    ("report chargeback billing", &["usage", "capacity"]),
    ("autoscale", &["autoscaling"]),
    ("set edit", &["configure", "settings"]),
    ("describe info", &["details"]),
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
        // The CLI has these before its verbs.
        let is_noun = has_several_words && matches!(word, "pool" | "server");
        worst = worst.max(if parts.any(|part| part.starts_with(word)) {
            Match::StartOfWord
        } else if is_noun || meanings(word).any(|phrase| label.contains(phrase)) {
            Match::Synonym
        } else {
            label.contains(word).then_some(Match::InsideWord)?
        });
    }
    Some(worst)
}

fn starts_a_word(word: &str, words: &str) -> bool {
    word.len() >= MIN_PREFIX
        && words
            .split([' ', '-'])
            .chain(words.split(' '))
            .any(|other| other.starts_with(word))
}

fn meanings(word: &str) -> impl Iterator<Item = &'static str> {
    let entries = SYNONYMS
        .iter()
        .filter(move |(words, _)| starts_a_word(word, words));
    entries.flat_map(|(_, phrases)| phrases.iter().copied())
}

/// Returns the commands of the CLI whose verb is in `query`, with the pool or server that it names.
pub fn commands(status: &FleetStatus, query: &str) -> Vec<SuggestedCommand> {
    let (fleet, words) = (&status.snapshot.fleet, || query.split_whitespace());
    let has_verb = |spec: &&Spec| {
        words().any(|word| starts_a_word(word, spec.path.rsplit(' ').next().unwrap_or_default()))
    };
    let with_subject = |spec: &Spec| {
        let subject = words().find(|word| match spec.path.split(' ').next() {
            Some("pool" | "addon") => fleet.pools.contains_key(*word),
            Some("server") => fleet.servers.contains_key(*word),
            Some("run") => word.parse::<u64>().is_ok(),
            _ => false,
        });
        SuggestedCommand {
            command: spec.path.to_owned(),
            arguments: subject.map(str::to_owned).into_iter().collect(),
        }
    };
    registry()
        .iter()
        .filter(has_verb)
        .map(with_subject)
        .collect()
}
