//! The theme of a simulation: the related commands that its operators prefer.
//!
//! Most defects need several features to meet in one pool, which uniform choices from all commands
//! would rarely cause. A theme sets only frequencies; the order and the timing are random.

use pooldeck_sim::prng::Prng;

use super::generators::{Weights, pick_weighted};

/// The choices that differ between simulations. Probabilities are in percent.
pub struct Theme {
    pub name: &'static str,
    /// The commands that operators usually choose from. Empty means all commands.
    pub commands: &'static Weights,
    /// The fewest and the most commands of the first operator.
    pub length: (u64, u64),
    /// Whether the main pool is backed up first.
    pub starts_with_backup: bool,
    /// The probability that an operator enters the next command without waiting for a run to end.
    pub overlap: u64,
    /// The probability that the fleet starts with two pools.
    pub second_pool: u64,
    /// The probability that a scoped token with a quota also sends commands.
    pub token: u64,
    /// The probability that the captain and all servers lose power.
    pub outage: u64,
    /// The probability that the inventory is invalid for a long time.
    pub invalid_inventory: u64,
}

pub const GENERAL: Theme = Theme {
    name: "general",
    commands: &[],
    length: (1, 2),
    starts_with_backup: false,
    overlap: 20,
    second_pool: 10,
    token: 15,
    outage: 4,
    invalid_inventory: 0,
};

const POWER: Theme = Theme {
    name: "power",
    commands: &[
        ("pool shutdown", 6),
        ("fleet shutdown", 4),
        ("pool start", 8),
        ("fleet start", 6),
        ("server shutdown", 1),
        ("server start", 1),
        ("server power", 1),
        ("pool reboot", 2),
        ("pool resize", 3),
        ("server maintain", 1),
        ("server move", 1),
    ],
    length: (2, 4),
    starts_with_backup: false,
    overlap: 50,
    second_pool: 25,
    token: 0,
    outage: 50,
    invalid_inventory: 15,
};

const RESTORE: Theme = Theme {
    name: "restore",
    commands: &[
        ("pool backup", 1),
        ("pool restore", 12),
        ("server power", 6),
        ("pool start", 4),
        ("fleet start", 2),
        ("server start", 1),
        ("pool shutdown", 1),
    ],
    length: (3, 5),
    starts_with_backup: true,
    overlap: 70,
    token: 0,
    outage: 10,
    ..GENERAL
};

const CAPACITY: Theme = Theme {
    name: "capacity",
    commands: &[
        ("pool schedule", 5),
        ("server move", 5),
        ("pool resize", 4),
        ("server replace", 2),
        ("pool create", 1),
        ("token revoke", 3),
        ("server release", 1),
        ("pool shutdown", 1),
    ],
    length: (2, 4),
    second_pool: 80,
    token: 60,
    ..GENERAL
};

pub const VMS: Theme = Theme {
    name: "VMs",
    commands: &[("vm create", 3), ("vm delete", 4), ("pool resize", 3)],
    length: (2, 4),
    ..GENERAL
};

const ADDONS: Theme = Theme {
    name: "add-ons",
    commands: &[
        ("addon enable", 4),
        ("addon disable", 4),
        ("addon upgrade", 1),
        ("addon set-defaults", 1),
        ("pool create", 1),
    ],
    length: (2, 3),
    ..GENERAL
};

const THEMES: [(&Theme, u64); 6] = [
    (&GENERAL, 56),
    (&POWER, 15),
    (&RESTORE, 10),
    (&CAPACITY, 11),
    (&VMS, 4),
    (&ADDONS, 4),
];

pub fn pick(prng: &mut Prng) -> &'static Theme {
    pick_weighted(&THEMES, prng)
}
