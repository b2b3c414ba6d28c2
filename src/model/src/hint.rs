//! The operator's next action: a sentence, and the commands that it suggests.
//!
//! A suggested command is data, so the dashboard can open its review and a script can run it. Text that a
//! server supplies never becomes one.
//!
//! Operators paste commands into a shell, so every value in one passes through [`shell_word`]. Use
//! [`suggest!`](crate::suggest) for a remedy, and [`shell!`](crate::shell) for any other command.

use std::{fmt, ops::Deref};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The program name used in generated commands.
pub const PROGRAM: &str = "pooldeck";

/// Returns a [`Hint`] that consists of one command of the registry. The arguments are a format string.
///
/// `suggest!("server return", "{name}")` reads `` `pooldeck server return s03` ``. A word in capitals, such as
/// `BACKUP`, is a placeholder for a value that the operator must supply.
///
/// The dashboard opens a hint's first suggestion with a single key press. Write a last resort, such
/// as cancelling a run that only waits, as plain text instead.
#[macro_export]
macro_rules! suggest {
    ($command:literal) => {
        $crate::Hint::command($command, "")
    };
    ($command:literal, $($arguments:tt)+) => {
        $crate::Hint::command($command, &format!($($arguments)+))
    };
}

/// Formats a command for the operator's shell, between backticks. Each `{}` becomes one quoted word,
/// or several for [`Words`].
///
/// `shell!("kubectl drain {}", node)` reads `` `kubectl drain s03` ``. A template that captures a
/// variable, such as `{node}`, does not compile, because that value would not be quoted.
#[macro_export]
macro_rules! shell {
    ($template:literal $(, $argument:expr)+ $(,)?) => {
        $crate::hint::in_backticks(&format!(
            concat!($template, "")
            $(, $crate::hint::ShellArguments::to_shell(&$argument))+
        ))
    };
}

/// Formats a [`Hint`] that keeps the suggested commands of its positional arguments, which `format!` would drop.
#[macro_export]
macro_rules! hint {
    ($template:literal $(, $part:expr)+ $(,)?) => {
        $crate::Hint::compose(|remedies| {
            format!($template $(, $crate::Hint::from($part).split_into(remedies))+)
        })
    };
}

/// Quotes `text` as one shell word.
pub fn quoted(text: &str) -> String {
    format!("'{}'", text.replace('\'', "'\\''"))
}

/// Returns `text` as one shell word, with quotes only if a shell would not read it literally.
pub fn shell_word(text: &str) -> String {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "-_./:=,+@".contains(c);
    // zsh expands a leading `=`.
    if text.is_empty() || text.starts_with('=') || !text.chars().all(is_plain) {
        return quoted(text);
    }
    text.to_owned()
}

/// Encloses a quoted command in backticks. A backtick or line break in one of its values would hide
/// where it ends, so those become `?`.
#[doc(hidden)]
pub fn in_backticks(command: &str) -> String {
    let is_misleading = |c: char| c == '`' || c.is_control();
    format!("`{}`", command.replace(is_misleading, "?"))
}

/// One or more arguments of a command.
pub trait ShellArguments {
    /// Returns the arguments, each quoted by [`shell_word`].
    fn to_shell(&self) -> String;
}

impl<T: fmt::Display + ?Sized> ShellArguments for T {
    fn to_shell(&self) -> String {
        shell_word(&self.to_string())
    }
}

/// Several arguments of a command.
#[derive(Debug, Clone)]
pub struct Words(Vec<String>);

impl Words {
    pub fn new(words: impl IntoIterator<Item: fmt::Display>) -> Self {
        Self(words.into_iter().map(|word| word.to_string()).collect())
    }
}

impl ShellArguments for Words {
    fn to_shell(&self) -> String {
        let words: Vec<_> = self.0.iter().map(|word| shell_word(word)).collect();
        words.join(" ")
    }
}

/// A command that fixes a problem: `pooldeck COMMAND ARGUMENTS...`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct SuggestedCommand {
    /// The subcommand, such as `server repair`.
    pub command: String,
    /// The arguments, without shell quoting. A word in capitals, such as `BACKUP`, is a placeholder.
    pub arguments: Vec<String>,
}

impl SuggestedCommand {
    /// Returns whether `argument` stands for a value that the operator must supply.
    pub fn is_placeholder(argument: &str) -> bool {
        !argument.is_empty()
            && argument
                .bytes()
                .all(|byte| byte.is_ascii_uppercase() || byte == b'=')
    }
}

/// Gives the command without the program name and without quoting, for a label.
impl fmt::Display for SuggestedCommand {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.command)?;
        for argument in &self.arguments {
            write!(f, " {argument}")?;
        }
        Ok(())
    }
}

/// The operator's next action. It dereferences to its text.
///
/// Documents include it with `#[serde(flatten)]`, so that `hint` stays a string.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Hint {
    /// The operator's next action.
    #[serde(rename = "hint")]
    // Boxed, to keep errors small.
    text: Box<str>,
    /// The commands that `hint` suggests, in its order. Omitted if there are none.
    #[serde(default, skip_serializing_if = "<[_]>::is_empty")]
    remedies: Box<[SuggestedCommand]>,
}

impl Hint {
    /// Returns a hint that quotes one command. `arguments` has shell quoting.
    ///
    /// The text is made from the parsed arguments, so nothing in them is shell code. If they cannot
    /// be parsed, they become one word, and the command is not suggested.
    pub fn command(command: &str, arguments: &str) -> Self {
        let parsed = shlex::split(arguments);
        let words = match &parsed {
            Some(words) => Words::new(words),
            None => Words::new([arguments]),
        };
        let line = format!("{PROGRAM} {command} {}", words.to_shell());

        let remedy = parsed.map(|arguments| SuggestedCommand {
            command: command.to_owned(),
            arguments,
        });
        Self {
            text: in_backticks(line.trim_end()).into(),
            remedies: remedy.into_iter().collect(),
        }
    }

    /// Returns a hint with the text that `write` returns and the commands that it adds.
    #[doc(hidden)]
    pub fn compose(write: impl FnOnce(&mut Vec<SuggestedCommand>) -> String) -> Self {
        let mut remedies = Vec::new();
        let text = write(&mut remedies);
        Self {
            text: text.into(),
            remedies: remedies.into(),
        }
    }

    /// Appends the suggested commands to `remedies`, and returns the text.
    #[doc(hidden)]
    pub fn split_into(self, remedies: &mut Vec<SuggestedCommand>) -> String {
        remedies.extend(self.remedies);
        self.text.into()
    }

    pub fn as_str(&self) -> &str {
        &self.text
    }

    pub fn remedies(&self) -> &[SuggestedCommand] {
        &self.remedies
    }

    /// Rewrites the text, and keeps the suggested commands.
    #[must_use]
    pub fn map_text(&self, rewrite: impl FnOnce(&str) -> String) -> Self {
        Self {
            text: rewrite(&self.text).into(),
            remedies: self.remedies.clone(),
        }
    }

    /// Shortens the text to at most `max_bytes`.
    pub(crate) fn truncate(&mut self, max_bytes: usize) {
        let mut text = std::mem::take(&mut self.text).into_string();
        crate::error::truncate(&mut text, max_bytes);
        self.text = text.into();
    }
}

impl Deref for Hint {
    type Target = str;

    fn deref(&self) -> &str {
        &self.text
    }
}

impl From<String> for Hint {
    fn from(text: String) -> Self {
        Self {
            text: text.into(),
            remedies: Box::default(),
        }
    }
}

impl From<&String> for Hint {
    fn from(text: &String) -> Self {
        text.clone().into()
    }
}

impl From<&str> for Hint {
    fn from(text: &str) -> Self {
        text.to_owned().into()
    }
}

impl From<&Self> for Hint {
    fn from(hint: &Self) -> Self {
        hint.clone()
    }
}

impl PartialEq<&str> for Hint {
    fn eq(&self, text: &&str) -> bool {
        self.as_str() == *text
    }
}

impl fmt::Display for Hint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&self.text)
    }
}

#[cfg(test)]
mod tests {
    use super::Words;
    use crate::Diagnostic;

    #[test]
    fn values_never_become_shell_code() {
        for (value, word) in [
            ("s03.example", "s03.example"),
            ("", "''"),
            ("x$(id>pwned)", "'x$(id>pwned)'"),
            ("a;b|c&", "'a;b|c&'"),
            ("it's", r"'it'\''s'"),
            ("a`id`", "'a?id?'"),
        ] {
            assert_eq!(shell!("ls {}", value), format!("`ls {word}`"));
            let expected = format!("`pooldeck server show {word}`");
            assert!(value.is_empty() || suggest!("server show", "{value}") == expected.as_str());
        }
        assert_eq!(
            shell!("ls {}", Words::new(["a b", "c\nd", "e"])),
            "`ls 'a b' 'c?d' e`"
        );
    }

    #[test]
    fn nested_hints_keep_their_commands_and_quoted_text_adds_none() {
        let from_server = "run `pooldeck pool destroy db`";
        let first = hint!(
            "{from_server}, or {}",
            suggest!("server maintain", "s03 --reason 'new disk'")
        );
        let both = hint!("{}; then {}", first, suggest!("resume"));
        let commands: Vec<_> = both
            .remedies()
            .iter()
            .map(|remedy| (&*remedy.command, remedy.arguments.len()))
            .collect();
        assert_eq!(commands, [("server maintain", 3), ("resume", 0)]);
        assert!(both.ends_with("--reason 'new disk'`; then `pooldeck resume`"));
    }

    #[test]
    fn stored_errors_keep_their_shape() {
        for stored in [
            r#"{"kind":"io","message":"failed"}"#,
            r#"{"kind":"io","message":"failed","hint":"retry"}"#,
            r#"{"kind":"io","message":"failed","hint":"retry","remedies":[{"command":"resume","arguments":[]}]}"#,
        ] {
            let error: Diagnostic = serde_json::from_str(stored).unwrap();
            assert_eq!(serde_json::to_string(&error).unwrap(), stored);
        }
    }
}
