
use super::yaml::YamlKey;

const BOOLEANS: [&str; 8] = ["y", "n", "yes", "no", "on", "off", "true", "false"];

/// Returns the type that YAML 1.1, which Ansible uses, gives this key, unless it is a string.
///
/// Booleans count even when quoted, because tools that rewrite the file tend to drop the quotes.
pub(super) fn implicit_type(key: &YamlKey) -> Option<&'static str> {
    let lower = key.text.to_ascii_lowercase();
    if BOOLEANS.contains(&lower.as_str()) {
        return Some("a boolean");
    }
    if !key.plain {
        return None;
    }
    if matches!(lower.as_str(), "" | "~" | "null") {
        return Some("nothing");
    }
    let number = lower.trim_start_matches(['-', '+']);
    let radix = number.starts_with("0x") && number[2..].bytes().all(|b| b.is_ascii_hexdigit());
    let digits = number.starts_with(|c: char| c.is_ascii_digit())
        && number
            .bytes()
            .all(|b| b.is_ascii_digit() || b"_.:".contains(&b))
        && number.bytes().filter(|b| *b == b'.').count() < 2;
    (radix || digits).then_some("a number")
}

#[cfg(test)]
mod tests {
    use std::{path::Path, sync::Arc};

    use super::{super::yaml::Position, *};

    fn key(text: &str, plain: bool) -> YamlKey {
        YamlKey {
            at: Position::file(&Arc::from(Path::new("x"))),
            text: text.to_owned(),
            plain,
        }
    }

    #[test]
    fn boolean_names_are_rejected_even_when_quoted() {
        for text in ["no", "NO", "y", "On", "off", "true"] {
            assert!(implicit_type(&key(text, true)).is_some(), "{text}");
            assert!(implicit_type(&key(text, false)).is_some(), "{text}");
        }
    }

    #[test]
    fn numeric_names_require_quotes() {
        for text in ["12", "1_000", "0x1f", "1.5", "~", "12:30", "-7"] {
            assert!(implicit_type(&key(text, true)).is_some(), "{text}");
            assert!(implicit_type(&key(text, false)).is_none(), "{text}");
        }
        for text in ["s01", "10.0.0.5", "nodes", "0xen", "1a"] {
            assert!(implicit_type(&key(text, true)).is_none(), "{text}");
        }
    }
}
