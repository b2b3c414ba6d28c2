//! Parses and validates `theme.yaml`, which maps style roles to colours and attributes.

use pooldeck_model::Diagnostic;
use ratatui::style::{Color, Modifier, Style};

use super::{parse_settings, unknown};
use crate::Theme;

const COLOURS: [(&str, Color); 17] = [
    ("default", Color::Reset),
    ("black", Color::Black),
    ("red", Color::Red),
    ("green", Color::Green),
    ("yellow", Color::Yellow),
    ("blue", Color::Blue),
    ("magenta", Color::Magenta),
    ("cyan", Color::Cyan),
    ("white", Color::Gray),
    ("bright-black", Color::DarkGray),
    ("bright-red", Color::LightRed),
    ("bright-green", Color::LightGreen),
    ("bright-yellow", Color::LightYellow),
    ("bright-blue", Color::LightBlue),
    ("bright-magenta", Color::LightMagenta),
    ("bright-cyan", Color::LightCyan),
    ("bright-white", Color::White),
];

const ATTRIBUTES: [(&str, Modifier); 6] = [
    ("plain", Modifier::empty()),
    ("bold", Modifier::BOLD),
    ("dim", Modifier::DIM),
    ("italic", Modifier::ITALIC),
    ("underline", Modifier::UNDERLINED),
    ("reverse", Modifier::REVERSED),
];

/// Parses overrides of `default`, or of the built-in theme that the `base` entry names.
///
/// # Errors
/// The first unknown name, or a style that would make text or the cursor invisible.
pub fn parse_theme(text: &str, default: Theme) -> Result<Theme, Diagnostic> {
    reject_unquoted_colours(text)?;
    let mut settings = parse_settings(text)?;

    // `base` replaces the whole theme, so it must be applied before the overrides.
    settings.sort_by_key(|(name, _)| name != "base");

    let mut theme = default;
    for (name, values) in settings {
        let value = values.join(" ");
        if name == "base" {
            theme = Theme::named(&value)?;
            continue;
        }

        let known = theme.roles().map(|(role, _)| role);
        let (_, style) = theme
            .roles()
            .into_iter()
            .find(|(role, _)| *role == name)
            .ok_or_else(|| unknown("role", &name, known))?;
        *style = parse_style(&value).map_err(|error| error.context(&name))?;
    }

    if !has_distinct_cursor(theme) {
        return Err(Diagnostic::invalid_input(
            "the cursor row would not stand out",
            "give `cursor` a unique style: `reverse`, `underline` or `black on yellow`",
        ));
    }
    Ok(theme)
}

/// Parses a style such as `bold red on #202020`.
fn parse_style(text: &str) -> Result<Style, Diagnostic> {
    let mut style = Style::new();
    let mut background = false;

    for word in text.split_whitespace() {
        if word == "on" {
            background = true;
        } else if let Some((_, modifier)) = ATTRIBUTES.iter().find(|(name, _)| *name == word) {
            style = style.add_modifier(*modifier);
        } else if let Some(colour) = parse_colour(word) {
            style = if background {
                style.bg(colour)
            } else {
                style.fg(colour)
            };
        } else {
            let colours = COLOURS.iter().map(|(name, _)| *name);
            let attributes = ATTRIBUTES.map(|(name, _)| name);
            return Err(unknown("style", word, colours.chain(attributes)));
        }
    }

    if style.fg.is_some() && style.fg == style.bg {
        let message = "text and background have the same colour";
        return Err(Diagnostic::invalid_input(message, "change one of them"));
    }
    Ok(style)
}

/// Parses an ANSI colour name, an index from 0 to 255, or `#rrggbb`.
fn parse_colour(word: &str) -> Option<Color> {
    if let Some(hex) = word.strip_prefix('#').filter(|hex| hex.len() == 6) {
        return u32::from_str_radix(hex, 16).ok().map(Color::from_u32);
    }
    if let Some((_, colour)) = COLOURS.iter().find(|(name, _)| *name == word) {
        return Some(*colour);
    }
    word.parse().ok().map(Color::Indexed)
}

/// Returns whether the cursor row is legible and differs from every other style. Keys act on that
/// row, so the user must be able to find it.
fn has_distinct_cursor(mut theme: Theme) -> bool {
    let cursor = theme.cursor;
    let is_set = |colour: Option<Color>| colour.is_some_and(|colour| colour != Color::Reset);
    let visible = if is_set(cursor.bg) {
        is_set(cursor.fg)
    } else {
        cursor
            .add_modifier
            .intersects(Modifier::REVERSED | Modifier::UNDERLINED)
    };

    // The cursor is itself one of the roles.
    let roles = theme.roles();
    let is_unique = roles.iter().filter(|(_, style)| **style == cursor).count() == 1;
    visible && is_unique
}

/// Rejects an unquoted `#rrggbb`. YAML reads it as a comment, which would silently drop the colour.
fn reject_unquoted_colours(text: &str) -> Result<(), Diagnostic> {
    let unquoted = text.lines().filter(|line| !line.contains(['"', '\'']));
    let mut comments =
        unquoted.filter_map(|line| line.split(' ').find(|word| word.starts_with('#')));
    match comments.find(|word| parse_colour(word).is_some()) {
        Some(word) => Err(Diagnostic::invalid_input(
            format!("`{word}` starts a YAML comment"),
            "put the value in quotes",
        )),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(text: &str) -> Result<Theme, Diagnostic> {
        parse_theme(text, Theme::PALETTE)
    }

    fn error(text: &str) -> String {
        read(text).unwrap_err().to_string()
    }

    #[test]
    fn overrides_keep_other_roles() {
        let theme =
            read("base: dark\nok: bold 28\ndown: [\"#ff5f5f\", on, bright-white]\n").unwrap();
        let expected = Theme {
            ok: Style::new().fg(Color::Indexed(28)).bold(),
            down: Style::new().fg(Color::Rgb(255, 95, 95)).bg(Color::White),
            ..Theme::DARK
        };
        assert_eq!(theme, expected);
        for (_, theme) in Theme::NAMED {
            assert_eq!(parse_theme("", theme), Ok(theme));
        }
    }

    #[test]
    fn errors_suggest_the_closest_name() {
        assert_eq!(
            error("ok: gren"),
            "ok: unknown style `gren`\nhint: did you mean `green`?"
        );
        assert!(error("dawn: red").contains("did you mean `down`?"));
        assert!(error("base: darc").contains("did you mean `dark`?"));
        assert!(error("ok: 256").contains("unknown style `256`"));
        assert!(error("down: red on red").contains("same colour"));
    }

    #[test]
    fn unquoted_hex_colour_is_rejected() {
        assert!(error("ok: bold #00ff00").contains("`#00ff00` starts a YAML comment"));
        assert!(error("ok: #00ff00").contains("in quotes"));
        assert!(read("ok: \"bold #00ff00\"").is_ok());
    }

    #[test]
    fn indistinct_cursor_is_rejected() {
        for bad in [
            "cursor: plain",
            "cursor: bold",
            "cursor: yellow",
            "cursor: on yellow",
            "cursor: on default",
            "cursor: black on default",
            "cursor: reverse\nok: reverse",
        ] {
            assert!(error(bad).contains("cursor row"), "{bad}");
        }
        for good in [
            "cursor: reverse",
            "cursor: black on yellow",
            "cursor: underline bold",
        ] {
            assert!(read(good).is_ok(), "{good}");
        }
    }
}
