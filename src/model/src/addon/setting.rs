//! The settings of an add-on, and the `--set` arguments that change them.

use std::{fmt, net::Ipv4Addr, str::FromStr};

use regex::Regex;
use schemars::JsonSchema;
use serde::{Deserialize, Deserializer, Serialize, de::Error as _};
use serde_json::{Value, json};

use super::{AddonName, AddressRange};
use crate::Diagnostic;

/// Declares one setting of an add-on.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct SettingSpec {
    pub description: String,
    #[serde(rename = "type", default)]
    pub kind: SettingType,
    /// As it would be typed. A setting without a default is required.
    #[serde(
        default,
        deserialize_with = "scalar",
        skip_serializing_if = "Option::is_none"
    )]
    #[schemars(with = "Option<String>")]
    pub default: Option<String>,
    /// If not empty, the only allowed values.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub choices: Vec<String>,
    /// A regular expression that the whole value must match.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pattern: Option<String>,
    /// The setting cannot be changed while the add-on is installed.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub immutable: bool,
}

/// How a setting is parsed.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum SettingType {
    #[default]
    String,
    /// Zero or more.
    Integer,
    Boolean,
    /// One of the pool's load-balancer addresses, or empty.
    Address,
    /// Comma-separated ranges, which are reserved for the pool.
    AddressRanges,
}

/// Reads `2` and `true` as if they were quoted.
fn scalar<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<String>, D::Error> {
    match Value::deserialize(deserializer)? {
        Value::Null => Ok(None),
        Value::String(text) => Ok(Some(text)),
        value @ (Value::Bool(_) | Value::Number(_)) => Ok(Some(value.to_string())),
        _ => Err(D::Error::custom("expected a string, number or boolean")),
    }
}

impl SettingSpec {
    /// Compiles `pattern`, anchored so that it must match the whole value.
    pub(super) fn regex(&self) -> Result<Option<Regex>, Diagnostic> {
        let Some(pattern) = &self.pattern else {
            return Ok(None);
        };

        Regex::new(&format!("^(?:{pattern})$"))
            .map(Some)
            .map_err(|error| {
                Diagnostic::invalid_input("invalid `pattern`", "write classes as [0-9] or [a-z]")
                    .with_cause(error)
            })
    }

    /// Returns the default as templates see it, or else an arbitrary value of the setting's type.
    pub(super) fn example(&self) -> Result<Value, Diagnostic> {
        if let Some(text) = self.default.as_ref().or(self.choices.first()) {
            return self.parse(text);
        }

        Ok(match self.kind {
            // With a tag, in case it is used as an image.
            SettingType::String => json!("example:1"),
            SettingType::Integer => json!(1),
            SettingType::Boolean => json!(true),
            SettingType::Address => json!("192.0.2.1"),
            SettingType::AddressRanges => json!(["192.0.2.1-192.0.2.9"]),
        })
    }

    /// Returns the value that templates see. Address ranges become a list of strings.
    ///
    /// # Errors
    /// If `text` does not have the setting's type.
    pub fn parse(&self, text: &str) -> Result<Value, Diagnostic> {
        let invalid =
            |hint: &str| Diagnostic::invalid_input(format!("invalid value `{text}`"), hint);
        if !self.choices.is_empty() && !self.choices.iter().any(|choice| choice == text) {
            return Err(invalid(&format!("use one of {}", self.choices.join(", "))));
        }
        if self.regex()?.is_some_and(|regex| !regex.is_match(text)) {
            return Err(invalid(&format!("expected: {}", self.description)));
        }

        match self.kind {
            SettingType::String => Ok(json!(text)),
            SettingType::Integer => text
                .parse::<u32>()
                .map(Value::from)
                .map_err(|_| invalid("use a whole number")),
            SettingType::Boolean => text
                .parse()
                .map(Value::Bool)
                .map_err(|_| invalid("use true or false")),
            SettingType::Address if text.is_empty() || text.parse::<Ipv4Addr>().is_ok() => {
                Ok(json!(text))
            }
            SettingType::Address => Err(invalid("use an IPv4 address")),
            SettingType::AddressRanges => Ok(json!(ranges(text)?)),
        }
    }
}

/// Parses comma-separated address ranges.
pub(super) fn ranges(text: &str) -> Result<Vec<AddressRange>, Diagnostic> {
    text.split(',')
        .map(str::trim)
        .filter(|part| !part.is_empty())
        .map(str::parse)
        .collect()
}

/// `[ADDON.]KEY=VALUE`. An empty value restores the default.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Assignment {
    /// May be omitted if a command names only one add-on.
    pub addon: Option<AddonName>,
    pub key: String,
    pub value: String,
}

impl FromStr for Assignment {
    type Err = Diagnostic;

    fn from_str(text: &str) -> Result<Self, Diagnostic> {
        let (name, value) = match text.split_once('=') {
            Some(parts) if !text.contains(char::is_control) => parts,
            _ => {
                return Err(Diagnostic::invalid_input(
                    format!("invalid setting `{}`", text.escape_debug()),
                    "write ADDON.KEY=VALUE on one line, such as traefik.replicas=3",
                ));
            }
        };

        let (addon, key) = match name.split_once('.') {
            Some((addon, key)) => (Some(addon.parse()?), key),
            None => (None, name),
        };
        Ok(Self {
            addon,
            key: key.to_owned(),
            value: value.to_owned(),
        })
    }
}

impl TryFrom<String> for Assignment {
    type Error = Diagnostic;

    fn try_from(text: String) -> Result<Self, Diagnostic> {
        text.parse()
    }
}

impl From<Assignment> for String {
    fn from(assignment: Assignment) -> Self {
        assignment.to_string()
    }
}

impl fmt::Display for Assignment {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(addon) = &self.addon {
            write!(f, "{addon}.")?;
        }
        write!(f, "{}={}", self.key, self.value)
    }
}
