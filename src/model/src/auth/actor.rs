//! Who submits a command or starts a run.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::{Automation, name::TokenName};

/// The author of a command. It determines the authorization and the holds that apply.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Actor {
    /// A client of the HTTP API.
    Token(TokenName),
    Automation(Automation),
    Housekeeping(Housekeeping),
    /// A user with write access to the store, such as `ops1@jump1`.
    #[serde(untagged)]
    Operator(String),
}

/// Work on servers outside pools that the captain starts by itself.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, strum::Display)]
#[serde(rename_all = "kebab-case")]
pub enum Housekeeping {
    #[strum(to_string = "pending cleanup")]
    Cleanup,
    #[strum(to_string = "warm spares")]
    WarmSpares,
    #[strum(to_string = "standby")]
    Standby,
}

impl Actor {
    /// Returns whether the captain acts without an operator's confirmation.
    pub const fn is_automatic(&self) -> bool {
        matches!(self, Self::Automation(_) | Self::Housekeeping(_))
    }

    pub const fn automation(&self) -> Option<Automation> {
        match self {
            Self::Automation(automation) => Some(*automation),
            _ => None,
        }
    }

    pub const fn token(&self) -> Option<&TokenName> {
        match self {
            Self::Token(name) => Some(name),
            _ => None,
        }
    }
}

impl From<&str> for Actor {
    fn from(operator: &str) -> Self {
        Self::Operator(operator.to_owned())
    }
}

impl fmt::Display for Actor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Token(name) => write!(f, "token:{name}"),
            Self::Automation(automation) => write!(f, "captain ({automation})"),
            Self::Housekeeping(task) => write!(f, "captain ({task})"),
            Self::Operator(name) => f.write_str(name),
        }
    }
}
