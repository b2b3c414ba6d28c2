//! Amounts of CPU, memory and time, and how they are parsed and formatted.
//!
//! [`capacity`] has the sizes of servers and pools, and [`quantity`] parses Kubernetes' notation.
//! [`Memory`] and [`Interval`] wrap a value so that it keeps its unit in flags, the pools file and
//! stored commands.

pub mod capacity;
mod installed_memory;
pub mod quantity;

use std::{borrow::Cow, str::FromStr};

use jiff::SignedDuration;
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::{Deserialize, Serialize};

use crate::{Bytes, Diagnostic, pool::automation::parse_duration};

/// An amount of memory, such as `192GiB`. `0` needs no unit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Memory(pub Bytes);

impl FromStr for Memory {
    type Err = Diagnostic;

    fn from_str(text: &str) -> Result<Self, Diagnostic> {
        Ok(Self(if text == "0" { Bytes(0) } else { text.parse()? }))
    }
}

impl Serialize for Memory {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self.0 {
            Bytes(0) => serializer.serialize_u8(0),
            bytes => serializer.serialize_str(&bytes.exact()),
        }
    }
}

impl<'de> Deserialize<'de> for Memory {
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let value = serde_json::Value::deserialize(deserializer)?;
        let text = value
            .as_str()
            .map_or_else(|| value.to_string(), str::to_owned);
        text.parse().map_err(serde::de::Error::custom)
    }
}

impl JsonSchema for Memory {
    fn schema_name() -> Cow<'static, str> {
        "Memory".into()
    }

    fn json_schema(_: &mut SchemaGenerator) -> Schema {
        json_schema!({
            "description": "A number and a unit, such as 192GiB or 200GB, or 0.",
            "anyOf": [
                {"type": "string", "pattern": "^(0|[0-9.]+ ?([KMGT]i|[kKMGT])B?)$"},
                {"const": 0},
            ],
        })
    }
}

/// A number and a unit, such as 90s, 5m or 2h.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Deserialize, JsonSchema)]
#[schemars(rename = "Duration")]
pub struct Interval(#[schemars(with = "String")] pub SignedDuration);

impl FromStr for Interval {
    type Err = Diagnostic;

    fn from_str(text: &str) -> Result<Self, Diagnostic> {
        parse_duration(text).map(Self)
    }
}

impl Serialize for Interval {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&format!("{:#}", self.0))
    }
}

/// Parses a number of cores or GPUs, or a change of one.
pub fn parse_count<T: FromStr>(text: &str) -> Result<T, &'static str> {
    text.parse().map_err(|_| "use a whole number, such as 8")
}

/// Returns the duration that an update sets, or `old` if it sets none.
pub(crate) fn duration_or(new: Option<Interval>, old: SignedDuration) -> SignedDuration {
    new.map_or(old, |interval| interval.0)
}
