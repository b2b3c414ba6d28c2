//! The claim file, which records on a server which fleet and pool own it.
//!
//! Claims hold enough information to rebuild pool membership after the store is lost.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::id::{FleetId, RunId};

/// Contents of `/var/lib/pooldeck/claim`, written by `claim.sh` as `key=value` lines.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Claim {
    /// ID of the owning fleet.
    pub fleet: String,
    /// Epoch of the last captain that wrote the file.
    pub epoch: u64,
    /// Location of the fleet's store. Informational.
    pub store: String,
    /// User and host of the captain: `ops1 on jump1`.
    pub holder: String,
    pub pool: String,
    /// `control-plane` or `worker`.
    pub role: String,
    /// ID of the run that claimed the server.
    pub run: String,
    /// The server's inventory name in that fleet.
    pub server: String,
    /// RFC 3339 timestamp.
    pub at: String,
    /// All other keys, kept for recovery.
    pub extra: BTreeMap<String, String>,
}

impl Claim {
    /// Parses `key=value` lines.
    ///
    /// Never fails: a malformed claim matches no fleet, and a malformed epoch is newer than any
    /// other, so the server is left untouched.
    pub fn parse<'a>(lines: impl IntoIterator<Item = &'a str>) -> Self {
        let mut claim = Self::default();
        for line in lines {
            let Some((key, value)) = line.split_once('=') else {
                continue;
            };

            let value = value.to_owned();
            match key {
                "fleet" => claim.fleet = value,
                "epoch" => claim.epoch = value.parse().unwrap_or(u64::MAX),
                "store" => claim.store = value,
                "holder" => claim.holder = value,
                "pool" => claim.pool = value,
                "role" => claim.role = value,
                "run" => claim.run = value,
                "server" => claim.server = value,
                "at" => claim.at = value,
                _ => {
                    claim.extra.insert(key.to_owned(), value);
                }
            }
        }
        claim
    }

    pub fn belongs_to(&self, fleet: &FleetId) -> bool {
        self.fleet == fleet.0
    }

    /// Returns whether the server was already a node when `pool adopt` claimed it.
    pub fn is_adopted(&self) -> bool {
        self.extra
            .get("origin")
            .is_some_and(|origin| origin == "adopted")
    }

    /// Returns whether a run newer than `run` claimed the server. Always false for run 0, which
    /// means unknown.
    pub fn is_later_than(&self, run: RunId) -> bool {
        run != RunId(0)
            && self
                .run
                .parse()
                .is_ok_and(|claimed_by| run < RunId(claimed_by))
    }

    /// Describes the owner: `claimed by fleet 91c2, ops1 on jump1, 12:40`.
    pub fn describe(&self) -> String {
        let fleet = self.fleet.get(..4).unwrap_or(&self.fleet);
        let holder = if self.holder.is_empty() {
            "holder unknown"
        } else {
            &self.holder
        };
        // `HH:MM` of `YYYY-MM-DDTHH:MM:SS`.
        let time = self.at.get(11..16).unwrap_or("time unknown");
        format!("claimed by fleet {fleet}, {holder}, {time}")
    }
}
