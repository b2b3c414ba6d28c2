//! Bounds the text that a node or a namespace's user can write, before a step reports it.

use std::fmt::Write;

/// The longest name of most Kubernetes objects: a DNS subdomain.
pub const MAX_NAME_BYTES: usize = 253;

const MAX_LINE_CHARS: usize = 800;

/// Returns `text` as one line of at most 800 characters, without control characters.
pub fn one_line(text: &str) -> String {
    let words = text
        .split(|c: char| c.is_whitespace() || c.is_control())
        .filter(|word| !word.is_empty());
    let characters = words.flat_map(|word| " ".chars().chain(word.chars()));
    characters.skip(1).take(MAX_LINE_CHARS).collect()
}

/// Returns `name` as one word, by percent-encoding. A valid DNS subdomain is unchanged.
///
/// The name of a PodDisruptionBudget may contain anything but `/` and `%`, and has no length limit.
pub fn one_word(name: &str) -> String {
    let mut word = String::new();
    for byte in name.bytes().take(MAX_NAME_BYTES) {
        if byte.is_ascii_alphanumeric() || (b"-._".contains(&byte) && !word.is_empty()) {
            word.push(char::from(byte));
        } else {
            // Writing to a `String` cannot fail.
            write!(word, "%{byte:02X}").unwrap_or_default();
        }
    }
    word
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn line_has_no_breaks_or_escapes() {
        assert_eq!(one_line(" no\n::error::\t\u{1b}[2J "), "no ::error:: [2J");
        assert_eq!(one_line(&"é".repeat(5000)).chars().count(), MAX_LINE_CHARS);
    }

    #[test]
    fn word_has_no_spaces_or_quotes() {
        assert_eq!(one_word("redis-7.2"), "redis-7.2");
        assert_eq!(one_word("a b\"\n"), "a%20b%22%0A");
    }
}
