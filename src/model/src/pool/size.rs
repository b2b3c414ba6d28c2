//! A requested size, which names only the resources that matter to whoever asked for it.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::{Bytes, Capacity};

/// The least capacity that a pool should have, with [installed](Capacity::installed) memory.
///
/// `None` accepts any amount of that resource. The stored form is that of [`Self::minimum`].
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(from = "Capacity", into = "Capacity")]
pub struct Size {
    pub cores: Option<u32>,
    pub memory: Option<Bytes>,
    pub gpus: Option<u32>,
}

impl Size {
    /// Returns the smallest capacity that has this size.
    pub fn minimum(self) -> Capacity {
        let cores = self.cores.unwrap_or_default();
        Capacity::new(cores, self.memory.unwrap_or_default())
            .with_gpus(self.gpus.unwrap_or_default())
    }

    pub fn is_met_by(self, capacity: Capacity) -> bool {
        capacity.covers(self.minimum())
    }

    /// Returns a size that names the same resources, with the amounts of `capacity`.
    #[must_use]
    pub fn with_amounts_of(self, capacity: Capacity) -> Self {
        capacity.only_resources_of(self.minimum()).into()
    }
}

impl From<Capacity> for Size {
    /// Names each resource that `capacity` has.
    fn from(capacity: Capacity) -> Self {
        let (cores, memory) = capacity.constraints();
        Self {
            cores,
            memory,
            gpus: (capacity.gpus > 0).then_some(capacity.gpus),
        }
    }
}

impl From<Size> for Capacity {
    fn from(size: Size) -> Self {
        size.minimum()
    }
}

impl fmt::Display for Size {
    /// Formats as `24 cores, any memory`.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let minimum = self.minimum();
        match self.cores {
            Some(_) => write!(f, "{}, ", minimum.cpus())?,
            None => f.write_str("any cores, ")?,
        }
        match self.memory {
            Some(memory) => write!(f, "{memory}")?,
            None => f.write_str("any memory")?,
        }
        f.write_str(&minimum.gpu_suffix())
    }
}
