//! CPU and memory quantities: arithmetic, parsing and formatting.

use std::{iter::Sum, ops::Add};

use serde::{Deserialize, Serialize};

use super::{quantity::Bytes, words::count_formatted};

/// Hardware capacity of one server or a group of servers.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Capacity {
    /// Logical CPUs, as Kubernetes counts them: sockets × cores × threads.
    pub cores: u32,
    /// `MemTotal` as reported by the kernel.
    pub memory: Bytes,
}

impl Capacity {
        pub const fn new(cores: u32, memory: Bytes) -> Self {
        Self { cores, memory }
    }

    /// Formats the core count: `1 CPU`, `24 CPUs`.
        pub fn cpus(self) -> String {
        count_formatted(&self.cores.to_string(), "CPU")
    }

    /// Returns whether both cores and memory are at least `required`.
        pub fn covers(self, required: Self) -> bool {
        required.cores <= self.cores && required.memory <= self.memory
    }

    /// Interprets this as a desired size, in which zero means unconstrained (`None`).
        pub fn constraints(self) -> (Option<u32>, Option<Bytes>) {
        let cores = Some(self.cores).filter(|cores| *cores > 0);
        (cores, Some(self.memory).filter(|memory| memory.0 > 0))
    }

    /// Formats a desired size: `24 CPUs, any memory`.
        pub fn format_desired(self) -> String {
        let (cores, memory) = self.constraints();
        let cores = cores.map_or_else(|| "any CPUs".to_owned(), |_| self.cpus());
        let memory = memory.map_or_else(|| "any memory".to_owned(), |memory| memory.to_string());
        format!("{cores}, {memory}")
    }

        pub fn saturating_sub(self, other: Self) -> Self {
        Self {
            cores: self.cores.saturating_sub(other.cores),
            memory: Bytes(self.memory.0.saturating_sub(other.memory.0)),
        }
    }
}

impl Add for Capacity {
    type Output = Self;
    fn add(self, other: Self) -> Self {
        Self {
            cores: self.cores.saturating_add(other.cores),
            memory: Bytes(self.memory.0.saturating_add(other.memory.0)),
        }
    }
}

impl Sum for Capacity {
    fn sum<I: Iterator<Item = Self>>(iter: I) -> Self {
        iter.fold(Self::default(), Add::add)
    }
}
