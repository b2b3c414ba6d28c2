//! Reasons for rejecting a request. Risks that do not prevent a plan belong in its summary instead.

use super::format;
use crate::model::{Capacity, PoolName, RunId, ServerName};

/// Why a request cannot be fulfilled. Nothing was changed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum PlanError {
    #[error("there is no pool `{0}`\nhint: `pooldeck pool list` shows every pool")]
    NoSuchPool(PoolName),
    #[error("there is no server `{0}`\nhint: `pooldeck server list` shows every server")]
    NoSuchServer(ServerName),
    #[error("the name `{0}` is taken by a pool\nhint: choose another name, or resize the pool")]
    NameTaken(PoolName),
    #[error("a pool without workers runs nothing\nhint: {hint}")]
    NoWorkers { hint: String },
    #[error(
        "`{0}` control planes cannot be made: they work as long as more than half of them do, so an even number bears no more losses than one fewer, and above five each change is slow\nhint: choose 1, 3 or 5"
    )]
    ControlPlanes(u8),
    #[error("{0}")]
    Shortage(Box<Shortage>),
    #[error("`{server}` cannot be {what}: {reason}\nhint: {hint}")]
    NotUsable {
        server: ServerName,
        what: &'static str,
        reason: String,
        hint: String,
    },
    #[error("`{server}` cannot be removed from `{pool}`: {reason}")]
    NotRemovable {
        server: ServerName,
        pool: PoolName,
        reason: String,
    },
    #[error("{}\nhint: `--shrink` allows it; `+N` and `-N` are steps", .0.join("; "))]
    WouldShrink(Vec<String>),
    #[error(
        "run {run} is open on `{pool}`\nhint: wait for it (`pooldeck run show {run}`), or cancel it (`pooldeck run cancel {run}`)"
    )]
    RunOpen { pool: PoolName, run: RunId },
    #[error(
        "the API of `{pool}` cannot be reached: {reason}\nhint: look at `systemctl status kubelet` and `crictl ps -a` on `{control_plane}`; `pooldeck pool destroy {pool} --without-drain` needs no API and loses everything in it"
    )]
    Unreachable {
        pool: PoolName,
        reason: String,
        control_plane: String,
    },
    #[error("{0}")]
    Setting(String),
}

/// The spare servers cannot provide the requested capacity.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Shortage {
    pub desired: Capacity,
    /// Number of spare servers that could be workers.
    pub servers: usize,
    /// Their capacity plus that of the pool's current workers.
    pub available: Capacity,
    /// Excluded servers, each with its reason.
    pub excluded: Vec<String>,
    pub qualifier: &'static str,
    pub near_match: Option<String>,
}

impl std::fmt::Display for Shortage {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(
            f,
            "asked for {}, {}{} {} {}",
            format::amount(self.desired),
            format::count(self.servers, "spare server"),
            self.qualifier,
            if self.servers == 1 { "has" } else { "have" },
            format::amount(self.available),
        )?;
        if !self.excluded.is_empty() {
            write!(f, " (left out: {})", format::list(&self.excluded, 4))?;
        }
        if let Some(near_match) = &self.near_match {
            write!(f, "\nhint: {near_match}: `--accept-less` takes that")
        } else if self.available == Capacity::default() {
            write!(
                f,
                "\nhint: offer more servers with `pooldeck_use: true`; `pooldeck server list` says why each one is not spare"
            )
        } else {
            write!(
                f,
                // Exact, so that the figure can be pasted: a rounded-up value would be rejected
                // again.
                "\nhint: {} and {} would fit; `pooldeck server list` says why the others are not spare",
                format::cpus(self.available.cores),
                self.available.memory.floor_mib().exact()
            )
        }
    }
}
