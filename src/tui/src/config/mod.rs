//! The user's `theme.yaml` and `keys.yaml`, read once at startup.
//!
//! An invalid file is reported and ignored, so it never prevents the dashboard from starting.

mod keys;
mod theme;

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use pooldeck_model::{Diagnostic, ErrorKind, inventory::nearest};
use serde_yaml::{Mapping, Value};

pub use self::{keys::parse_keys, theme::parse_theme};
use crate::{Theme, keymap::KeyMap};

const MAX_FILE_BYTES: u64 = 64 << 10;

/// The theme and key map in effect.
#[derive(Debug, Clone)]
pub struct UserConfig {
    pub theme: Theme,
    pub keys: KeyMap,
    /// One error per file that was ignored.
    pub errors: Vec<Diagnostic>,
}

impl UserConfig {
    /// Loads the files from `$XDG_CONFIG_HOME/pooldeck` or `~/.config/pooldeck`.
    ///
    /// `selected`, or else `POOLDECK_THEME`, names a built-in theme or a file to use instead of
    /// `theme.yaml`. A monochrome `default`, which `NO_COLOR` sets, also disables `theme.yaml`.
    pub fn load(
        default: Theme,
        selected: Option<&str>,
        env: impl Fn(&str) -> Option<String>,
    ) -> Self {
        let var = |name: &str| env(name).filter(|value| !value.is_empty());
        let dir = var("XDG_CONFIG_HOME")
            .map(PathBuf::from)
            .filter(|path| path.is_absolute())
            .or_else(|| var("HOME").map(|home| Path::new(&home).join(".config")));

        let load_theme = |path: &Path| load_file(path, |text| parse_theme(text, default));
        let selected = selected
            .map(str::to_owned)
            .or_else(|| var("POOLDECK_THEME"));
        let theme = if let Some(name) = selected {
            match Theme::from_flag(&name) {
                Ok(Some(built_in)) => Ok(built_in),
                Ok(None) => load_theme(Path::new(&name)),
                Err(error) => Err(error),
            }
        } else if default != Theme::MONO
            && let Some(path) = existing_file(dir.as_deref(), "theme.yaml")
        {
            load_theme(&path)
        } else {
            Ok(default)
        };

        let keys = match existing_file(dir.as_deref(), "keys.yaml") {
            Some(path) => load_file(&path, parse_keys),
            None => Ok(KeyMap::default()),
        };

        let mut errors = Vec::new();
        if let Err(error) = &theme {
            errors.push(error.clone());
        }
        if let Err(error) = &keys {
            errors.push(error.clone());
        }

        Self {
            errors,
            theme: theme.unwrap_or(default),
            keys: keys.unwrap_or_default(),
        }
    }
}

/// Returns the path of one of pooldeck's configuration files, if it exists.
fn existing_file(config_home: Option<&Path>, name: &str) -> Option<PathBuf> {
    let path = config_home?.join("pooldeck").join(name);
    path.exists().then_some(path)
}

/// Reads and parses a file, and names it in any error.
fn load_file<T>(
    path: &Path,
    parse: impl Fn(&str) -> Result<T, Diagnostic>,
) -> Result<T, Diagnostic> {
    let text = read_small_file(path).map_err(|error| {
        Diagnostic::new(ErrorKind::Io, format!("failed to read {}", path.display()))
            .with_cause(error)
    })?;

    let name = path.file_name().unwrap_or_default().to_string_lossy();
    parse(&text).map_err(|error| error.context(name))
}

/// Reads a file of at most [`MAX_FILE_BYTES`]. Rejects special files, since a FIFO would block forever.
fn read_small_file(path: &Path) -> io::Result<String> {
    let metadata = fs::metadata(path)?;
    if !metadata.is_file() || MAX_FILE_BYTES < metadata.len() {
        return Err(io::Error::other("not a regular file of at most 64 KiB"));
    }
    fs::read_to_string(path)
}

/// Parses `NAME: VALUE` and `NAME: [VALUE, ...]` entries, each with at least one value.
fn parse_settings(text: &str) -> Result<Vec<(String, Vec<String>)>, Diagnostic> {
    const HINT: &str = "write `NAME: VALUE` or `NAME: [VALUE, VALUE]`, and quote values with `#`";

    let mapping: Option<Mapping> = serde_yaml::from_str(text)
        .map_err(|error| Diagnostic::invalid_input("invalid YAML", HINT).with_cause(error))?;

    let mut settings = Vec::new();
    for (name, value) in mapping.unwrap_or_default() {
        let name = scalar(&name).unwrap_or_default();
        let values = match &value {
            Value::Sequence(items) if !items.is_empty() => items.iter().map(scalar).collect(),
            single => scalar(single).map(|value| vec![value]),
        };
        let values = values
            .ok_or_else(|| Diagnostic::invalid_input(format!("`{name}` has no value"), HINT))?;
        settings.push((name, values));
    }
    Ok(settings)
}

/// Returns the text of a YAML string or number.
fn scalar(value: &Value) -> Option<String> {
    match value {
        Value::String(text) => Some(text.clone()),
        Value::Number(number) => Some(number.to_string()),
        _ => None,
    }
}

/// Reports an unknown `name` and suggests the closest of `known`.
pub(crate) fn unknown(
    what: &str,
    name: &str,
    known: impl IntoIterator<Item = &'static str>,
) -> Diagnostic {
    let known: Vec<&str> = known.into_iter().collect();
    let hint = nearest(name, known.iter().copied()).map_or_else(
        || format!("expected one of: {}", known.join(", ")),
        |near| format!("did you mean `{near}`?"),
    );
    Diagnostic::invalid_input(format!("unknown {what} `{name}`"), hint)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Appearance;

    fn load(files: &[(&str, &str)], selected: Option<&str>, vars: &[(&str, &str)]) -> UserConfig {
        let home = tempfile::tempdir().unwrap();
        let dir = home.path().join("pooldeck");
        fs::create_dir(&dir).unwrap();
        for (name, text) in files {
            fs::write(dir.join(name), text).unwrap();
        }
        let vars = [vars, &[("XDG_CONFIG_HOME", home.path().to_str().unwrap())]].concat();
        let env = |name: &str| Some(vars.iter().find(|var| var.0 == name)?.1.to_owned());
        UserConfig::load(Appearance::detect(env).theme, selected, env)
    }

    #[test]
    fn flag_overrides_environment_which_overrides_file() {
        let files = [("theme.yaml", "base: dark")];
        let light = [("POOLDECK_THEME", "light"), ("NO_COLOR", "1")];
        assert_eq!(load(&files, None, &[]).theme, Theme::DARK);
        assert_eq!(load(&files, None, &[("NO_COLOR", "1")]).theme, Theme::MONO);
        assert_eq!(load(&files, None, &light).theme, Theme::LIGHT);
        assert_eq!(load(&files, Some("palette"), &light).theme, Theme::PALETTE);
    }

    #[test]
    fn invalid_theme_does_not_affect_key_map() {
        let files = [("theme.yaml", "ok: gren"), ("keys.yaml", "confirm: V")];
        let config = load(&files, None, &[]);
        assert_eq!(config.theme, Theme::PALETTE);
        assert_ne!(config.keys, KeyMap::default());
        assert!(config.errors[0].message.starts_with("theme.yaml: "));
    }

    #[test]
    fn selected_theme_must_exist() {
        let error = |name| load(&[], Some(name), &[]).errors[0].to_string();
        assert!(error("/nowhere/mine.yaml").starts_with("failed to read /nowhere/mine.yaml"));
        assert!(error("darc").contains("did you mean `dark`"));
    }

    #[test]
    fn malformed_settings_are_rejected() {
        for text in ["a: 1\na: 2", "a: {b: c}", "a: []", "a:", "- a", "a: ["] {
            assert!(parse_settings(text).is_err(), "{text}");
        }
        assert_eq!(parse_settings("# only a comment\n"), Ok(Vec::new()));
    }

    #[test]
    fn special_and_oversized_files_are_rejected() {
        let dir = tempfile::tempdir().unwrap();
        let (fifo, large) = (dir.path().join("fifo"), dir.path().join("large"));
        let mkfifo = std::process::Command::new("mkfifo").arg(&fifo).status();
        assert!(mkfifo.unwrap().success());
        fs::write(&large, vec![b'#'; 70_000]).unwrap();
        for path in [dir.path(), &fifo, &large] {
            let error = read_small_file(path).unwrap_err().to_string();
            assert!(error.contains("at most 64 KiB"), "{error}");
        }
    }
}
