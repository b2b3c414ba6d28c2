//! Parses and validates `keys.yaml`, which overrides the default key bindings.

use std::collections::HashMap;

use crossterm::event::KeyCode;

use super::{parse_settings, unknown};
use crate::{
    model::Diagnostic,
    tui::keymap::{Binding, Key, KeyContext, KeyMap, TABLE, UiCommand},
};

/// Bindings that cannot be removed or reassigned.
const RESERVED: [(&str, UiCommand); 4] = [
    ("esc", UiCommand::Back),
    ("q", UiCommand::Close),
    ("enter", UiCommand::Open),
    ("ctrl-c", UiCommand::Quit),
];

/// Letters that tmux, screen, zellij or the tty may intercept when pressed with Ctrl.
const INTERCEPTED: &str = "abgqsotpnhwz";

/// Parses a mapping of command names to keys.
///
/// # Errors
/// The first unknown name, conflict or unsafe binding.
pub fn parse_keys(text: &str) -> Result<KeyMap, Diagnostic> {
    let mut overrides = HashMap::new();
    let mut changed = Vec::new();
    for (name, values) in parse_settings(text)? {
        let binding = TABLE
            .iter()
            .find(|binding| binding.name == name)
            .ok_or_else(|| unknown("command", &name, TABLE.iter().map(|it| it.name)))?;
        let keys = parse_binding(binding, &values).map_err(|error| error.context(&name))?;
        overrides.insert(binding.command, keys);
        changed.push(binding);
    }
    let map = KeyMap::with(overrides);
    for binding in changed {
        for other in TABLE.iter().filter(|other| must_differ(binding, other)) {
            if let Some(key) = map.of(binding).iter().find(|it| map.of(other).contains(it)) {
                let (first, second) = (binding.name, other.name);
                let message = format!("`{first}` and `{second}` are both bound to {key}");
                return Err(Diagnostic::invalid_input(message, "rebind one of them"));
            }
        }
    }
    Ok(map)
}

/// Commands need different keys if they share a screen, or if a repeated key press could open a
/// dialog and then confirm it.
fn must_differ(a: &Binding, b: &Binding) -> bool {
    use UiCommand::{Actions, Agree, Confirm, Lines, Open, Resize};

    let opens_then_confirms =
        |pair| matches!(pair, (Open | Resize | Actions | Lines, Confirm | Agree));
    a.command != b.command
        && (a.on.iter().any(|context| b.on.contains(context))
            || opens_then_confirms((a.command, b.command))
            || opens_then_confirms((b.command, a.command)))
}

fn parse_binding(binding: &Binding, names: &[String]) -> Result<Vec<Key>, Diagnostic> {
    let keys = names.iter().map(|name| parse_key(binding, name));
    let mut keys = keys.collect::<Result<Vec<_>, _>>()?;
    let is_intercepted =
        |key: &Key| matches!(key.code, KeyCode::Char(c) if key.ctrl && INTERCEPTED.contains(c));
    if keys.iter().all(is_intercepted) {
        let message = "tmux, screen or the tty may intercept every key";
        return Err(Diagnostic::invalid_input(message, "add another key"));
    }
    let reserved = RESERVED.iter().find(|it| it.1 == binding.command);
    let reserved = reserved.and_then(|(name, _)| Key::named(name));
    keys.extend(reserved.filter(|key| !keys.contains(key)));
    Ok(keys)
}

fn parse_key(binding: &Binding, name: &str) -> Result<Key, Diagnostic> {
    let invalid = |problem: &str, hint: &str| {
        Err(Diagnostic::invalid_input(
            format!("`{name}` {problem}"),
            hint,
        ))
    };
    let Some(key) = Key::named(name) else {
        return invalid("is not a key", "examples: k, K, ctrl-r, space, pgup, f5");
    };
    let types =
        |class: fn(&char) -> bool| matches!(key.code, KeyCode::Char(c) if !key.ctrl && class(&c));
    let in_form =
        binding.on.contains(&KeyContext::Resize) || binding.on.contains(&KeyContext::Create);
    let reserved = RESERVED.iter().find(|it| Key::named(it.0) == Some(key));
    match binding.command {
        command if reserved.is_some_and(|it| it.1 != command) => {
            invalid("is reserved", "esc, q, enter and ctrl-c cannot be rebound")
        }
        // Typed confirmations are lower case, so typing one cannot press this key.
        UiCommand::Confirm if !types(char::is_ascii_uppercase) => {
            invalid("cannot confirm", "use a capital letter")
        }
        UiCommand::Agree if !types(char::is_ascii_alphabetic) => {
            invalid("cannot confirm", "use a letter")
        }
        _ if in_form && types(char::is_ascii_digit) => {
            invalid("is needed for numeric input", "use a letter or a symbol")
        }
        _ => Ok(key),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(text: &str) -> Result<KeyMap, String> {
        parse_keys(text).map_err(|error| error.to_string())
    }

    fn shown(keys: &KeyMap, command: UiCommand) -> String {
        let entry = TABLE.iter().find(|entry| entry.command == command).unwrap();
        let all: Vec<String> = keys.of(entry).iter().map(ToString::to_string).collect();
        all.join(" ")
    }

    #[test]
    fn overrides_keep_defaults_and_reserved_keys() {
        let map = read("up: [p, up]\nback: backspace\nconfirm: W\n").unwrap();
        assert_eq!(shown(&map, UiCommand::Up), "p ↑");
        assert_eq!(shown(&map, UiCommand::Back), "Backspace Esc");
        assert_eq!(shown(&map, UiCommand::Confirm), "W");
        assert_eq!(shown(&map, UiCommand::Down), "↓ j");
        assert_eq!(read(""), Ok(KeyMap::default()));
    }

    #[test]
    fn keys_conflict_only_on_the_same_screen() {
        let error = read("sort: v").unwrap_err();
        assert!(
            error.contains("`sort` and `group` are both bound to v"),
            "{error}"
        );
        assert!(
            read("sort: v\ngroup: s").is_ok(),
            "two keys may change places"
        );
        assert!(
            read("plan again: s").is_ok(),
            "`sort` is not on the preview"
        );
    }

    #[test]
    fn invalid_bindings_are_rejected() {
        for (text, expected) in [
            ("sort: q", "sort: `q` is reserved"),
            ("up: [k, enter]", "up: `enter` is reserved"),
            ("help: ctrl-c", "is reserved"),
            ("sort: ctrl-b", "may intercept every key"),
            ("sort: hyper-x", "is not a key"),
            ("more: '7'", "numeric input"),
            ("srt: x", "did you mean `sort`?"),
        ] {
            let error = read(text).unwrap_err();
            assert!(error.contains(expected), "{error}");
        }
        assert!(read("page up: [ctrl-b, pgup]").is_ok());
    }

    #[test]
    fn unsafe_confirmation_keys_are_rejected() {
        for bad in [
            "agree: A",
            "agree: R",
            "resize: Y",
            "actions: y",
            "confirm: R",
            "confirm: w",
            "confirm: ctrl-y",
            "agree: ctrl-y",
            "confirm: tab",
            "agree: space",
            "confirm: enter",
            "agree: enter",
            "confirm: '7'",
        ] {
            assert!(read(bad).is_err(), "{bad}");
        }
        assert!(read("agree: J\nconfirm: K").is_ok());
    }
}
