//! Parses and validates `keys.yaml`, which overrides the default key bindings.

use crossterm::event::KeyCode;
use pooldeck_model::Diagnostic;

use super::{parse_settings, unknown};
use crate::keymap::{Command, Key, KeyMap};

/// Commands that keep their default key, so that the dashboard can always be left.
const RESERVED: [Command; 4] = [Command::Back, Command::Close, Command::Open, Command::Quit];

/// Parses a mapping of command names to keys.
///
/// # Errors
/// The first unknown name, conflict or unsafe binding.
pub fn parse_keys(text: &str) -> Result<KeyMap, Diagnostic> {
    let mut map = KeyMap::default();
    let commands = || Command::ALL.iter().copied();

    for (name, keys) in parse_settings(text)? {
        let command = commands()
            .find(|command| command.name() == name)
            .ok_or_else(|| unknown("command", &name, commands().map(Command::name)))?;

        // The user's keys replace the defaults, or are added to those of a reserved command.
        map.0
            .retain(|(_, bound)| *bound != command || RESERVED.contains(bound));
        for key in keys {
            let key = parse_key(command, &key).map_err(|error| error.context(&name))?;
            map.0.push((key, command));
        }
    }

    // Conflicts are checked after all overrides, so that two commands can swap their keys.
    for &(key, command) in &map.0 {
        if let Some(other) = map.command(key).filter(|other| *other != command) {
            let message = format!(
                "`{}` and `{}` are both bound to {key}",
                command.name(),
                other.name()
            );
            return Err(Diagnostic::invalid_input(message, "rebind one of them"));
        }
    }
    Ok(map)
}

/// Parses a key name, and checks that it is safe to bind to `command`.
fn parse_key(command: Command, name: &str) -> Result<Key, Diagnostic> {
    let key = Key::named(name).ok_or_else(|| {
        Diagnostic::invalid_input(
            format!("`{name}` is not a key"),
            "examples: k, K, ctrl-r, space, pgup, f5",
        )
    })?;

    // Typed confirmations are lower case, so typing one cannot press this key.
    if command == Command::Confirm && !matches!(key.code, KeyCode::Char('A'..='Z')) {
        return Err(Diagnostic::invalid_input(
            format!("`{name}` cannot confirm"),
            "use a capital letter",
        ));
    }
    Ok(key)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn override_replaces_default_keys_unless_reserved() {
        let map = parse_keys("confirm: V\nback: h").unwrap();
        let command = |name| map.command(Key::named(name).unwrap());
        assert_eq!((command("V"), command("Y")), (Some(Command::Confirm), None));
        assert_eq!([command("h"), command("esc")], [Some(Command::Back); 2]);
    }

    #[test]
    fn invalid_bindings_are_rejected() {
        for (text, expected) in [
            ("confirm: y", "cannot confirm"),
            ("confirm: R", "both bound to R"),
            ("resize: esc", "both bound to Esc"),
            ("resise: Z", "did you mean `resize`"),
            ("resize: hyper-z", "is not a key"),
        ] {
            let error = parse_keys(text).unwrap_err().to_string();
            assert!(error.contains(expected), "{error}");
        }
    }
}
