//! Converts the memory that a kernel reports into the memory that is installed.
//!
//! A server with 128 GiB of modules reports a `MemTotal` of about 125.5 GiB. People state sizes by the
//! first figure, so a requested size or minimum is compared with *installed* memory. Pods can only use
//! the second, so usage, `--fit`, maximums and quotas are compared with *usable* memory.

use super::capacity::{Bytes, Capacity};

/// The largest share of usable memory that is taken to be hidden, as a divisor. The kernel's page
/// descriptors alone take 64 bytes of each 4 KiB page, which is 1/64.
const HIDDEN_SHARE: u64 = 30;

/// What the firmware, the kernel's image and a crash kernel may hide in addition.
const HIDDEN_FIXED: Bytes = Bytes(768 << 20);

/// A small server is never taken to hide more than this share, as a divisor.
const MAX_HIDDEN_SHARE: u64 = 5;

impl Capacity {
    /// Returns the capacity of one server, with its installed memory in place of the usable memory.
    ///
    /// Do not call it on a total: convert each server, then add them up.
    #[must_use]
    pub fn installed(self) -> Self {
        Self {
            memory: installed_memory(self.memory),
            ..self
        }
    }
}

/// Returns the roundest number of GiB that could be reported as `usable`, or `usable` if there is none.
///
/// The firmware's list of modules is not used, because it includes mirrored and disabled modules,
/// which no workload can use.
fn installed_memory(usable: Bytes) -> Bytes {
    let max_hidden = (usable.0 / HIDDEN_SHARE + HIDDEN_FIXED.0).min(usable.0 / MAX_HIDDEN_SHARE);
    (0..=10)
        .rev()
        .filter_map(|power| usable.0.checked_next_multiple_of(Bytes::gib(1 << power).0))
        .find(|installed| installed - usable.0 <= max_hidden)
        .map_or(usable, Bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn recognizes_usual_sizes() {
        // Typical `MemTotal` values in kB, with and without a crash kernel.
        for (reported, gib) in [
            (2_014_464, 2),
            (3_743_108, 4),
            (7_869_560, 8),
            (15_842_304, 16),
            (24_607_712, 24),
            (32_331_264, 32),
            (49_283_072, 48),
            (65_282_048, 64),
            (98_304_000, 96),
            (103_018_496, 100),
            (131_072_512, 128),
            (196_483_072, 192),
            (263_520_256, 256),
            (394_805_248, 384),
            (527_745_024, 512),
            (791_003_136, 768),
            (1_056_309_248, 1024),
            (1_559_000_000, 1536),
            (2_113_060_864, 2048),
        ] {
            assert_eq!(installed_memory(Bytes(reported << 10)), Bytes::gib(gib));
        }
    }

    #[test]
    fn failed_module_is_not_counted() {
        // 15 of 16 modules of 16 GiB.
        assert_eq!(installed_memory(Bytes(247_050_240 << 10)), Bytes::gib(240));
    }

    #[test]
    fn keeps_sizes_that_are_far_from_a_round_one() {
        for usable in [Bytes(0), Bytes(1536 << 20), Bytes::gib(48), Bytes(u64::MAX)] {
            assert_eq!(installed_memory(usable), usable);
        }
    }
}
