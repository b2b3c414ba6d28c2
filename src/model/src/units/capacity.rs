//! CPU, memory and GPU quantities: arithmetic, parsing and formatting.

use std::{fmt, iter::Sum, ops::Add, str::FromStr};

use serde::{Deserialize, Serialize};

use crate::{
    Diagnostic,
    cluster::scheduling::is_default,
    text::{amount::amount, plural::count_formatted},
};

const GIB: u64 = 1 << 30;

const UNITS: [(&str, u64); 8] = [
    ("KiB", 1 << 10),
    ("MiB", 1 << 20),
    ("GiB", GIB),
    ("TiB", 1 << 40),
    ("kB", 1_000),
    ("MB", 1_000_000),
    ("GB", 1_000_000_000),
    ("TB", 1_000_000_000_000),
];

/// The most decimal places that an amount of bytes may be written with.
const MAX_DECIMALS: usize = 6;

/// Hardware capacity of one server or a group of servers.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Capacity {
    /// Logical CPUs, as Kubernetes counts them: sockets × cores × threads.
    pub cores: u32,
    /// `MemTotal` as reported by the kernel.
    pub memory: Bytes,
    /// Physical GPUs of any vendor.
    #[serde(default, skip_serializing_if = "is_default")]
    pub gpus: u32,
}

impl Capacity {
    pub const UNLIMITED: Self = Self::new(u32::MAX, Bytes(u64::MAX)).with_gpus(u32::MAX);

    /// Returns a capacity without GPUs.
    pub const fn new(cores: u32, memory: Bytes) -> Self {
        Self {
            cores,
            memory,
            gpus: 0,
        }
    }

    #[must_use]
    pub const fn with_gpus(self, gpus: u32) -> Self {
        Self { gpus, ..self }
    }

    /// Returns the lower value of each dimension.
    #[must_use]
    pub fn min(self, other: Self) -> Self {
        Self::new(self.cores.min(other.cores), self.memory.min(other.memory))
            .with_gpus(self.gpus.min(other.gpus))
    }

    /// Returns the higher value of each dimension.
    #[must_use]
    pub fn max(self, other: Self) -> Self {
        self + other.saturating_sub(self)
    }

    /// Returns this capacity without the resources that are zero in `other`.
    #[must_use]
    pub const fn only_resources_of(self, other: Self) -> Self {
        Self {
            cores: if other.cores > 0 { self.cores } else { 0 },
            memory: if other.memory.0 > 0 {
                self.memory
            } else {
                Bytes(0)
            },
            gpus: if other.gpus > 0 { self.gpus } else { 0 },
        }
    }

    /// Interprets this as a limit, and replaces each zero with the largest possible value.
    #[must_use]
    pub fn or_unlimited(self) -> Self {
        let (cores, memory) = self.constraints();
        Self {
            cores: cores.unwrap_or(u32::MAX),
            memory: memory.unwrap_or(Bytes(u64::MAX)),
            gpus: if self.gpus == 0 { u32::MAX } else { self.gpus },
        }
    }

    /// Formats the GPU count, such as `2 GPUs`, or returns `None` if it is zero.
    pub fn format_gpus(self) -> Option<String> {
        (self.gpus > 0).then(|| count_formatted(&self.gpus.to_string(), "GPU"))
    }

    /// Returns `, 2 GPUs` for the end of a list of sizes, or an empty string without GPUs.
    pub fn gpu_suffix(self) -> String {
        self.format_gpus()
            .map(|gpus| format!(", {gpus}"))
            .unwrap_or_default()
    }

    /// Formats the dimensions that are not zero: `8 cores and 2 GPUs`. `None` if all are zero.
    pub fn format_nonzero(self) -> Option<String> {
        let mut parts = Vec::new();
        if self.cores > 0 {
            parts.push(self.cpus());
        }
        if self.memory.0 > 0 {
            parts.push(self.memory.to_string());
        }
        if let Some(gpus) = self.format_gpus() {
            parts.push(gpus);
        }

        let last = parts.pop()?;
        Some(if parts.is_empty() {
            last
        } else {
            format!("{} and {last}", parts.join(", "))
        })
    }

    /// Formats the core count: `1 core`, `24 cores`.
    pub fn cpus(self) -> String {
        count_formatted(&self.cores.to_string(), "core")
    }

    /// Returns whether every dimension is at least `required`.
    pub fn covers(self, required: Self) -> bool {
        required.cores <= self.cores && required.memory <= self.memory && required.gpus <= self.gpus
    }

    /// Interprets this as a limit, in which zero means that there is none.
    pub fn constraints(self) -> (Option<u32>, Option<Bytes>) {
        let cores = (self.cores > 0).then_some(self.cores);
        let memory = (self.memory.0 > 0).then_some(self.memory);
        (cores, memory)
    }

    pub fn saturating_sub(self, other: Self) -> Self {
        Self {
            cores: self.cores.saturating_sub(other.cores),
            memory: Bytes(self.memory.0.saturating_sub(other.memory.0)),
            gpus: self.gpus.saturating_sub(other.gpus),
        }
    }
}

impl Add for Capacity {
    type Output = Self;

    fn add(self, other: Self) -> Self {
        Self {
            cores: self.cores.saturating_add(other.cores),
            memory: Bytes(self.memory.0.saturating_add(other.memory.0)),
            gpus: self.gpus.saturating_add(other.gpus),
        }
    }
}

impl Sum for Capacity {
    fn sum<I: Iterator<Item = Self>>(iter: I) -> Self {
        iter.fold(Self::default(), Add::add)
    }
}

/// An amount of memory or disk space. Parsing requires a unit: `48GiB`, `48GB`.
#[derive(
    Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
#[serde(transparent)]
pub struct Bytes(pub u64);

impl Bytes {
    /// `n` GiB (2³⁰ bytes each).
    pub const fn gib(n: u64) -> Self {
        Self(n * GIB)
    }

    /// The amount in GiB, for display only.
    #[expect(
        clippy::cast_precision_loss,
        reason = "a display value; 2⁵³ bytes is 8 PiB"
    )]
    pub fn as_gib(self) -> f64 {
        self.0 as f64 / GIB as f64
    }

    /// Rounds down to a whole number of MiB.
    pub const fn floor_mib(self) -> Self {
        Self(self.0 >> 20 << 20)
    }

    /// Formats without rounding, in the largest unit that divides the value: `128GB`, `48GiB`.
    pub fn exact(self) -> String {
        let largest_unit = UNITS
            .into_iter()
            .filter(|(_, unit)| self.0.is_multiple_of(*unit))
            .max_by_key(|(_, unit)| *unit);
        match largest_unit {
            Some((name, unit)) => format!("{}{name}", self.0 / unit),
            None => format!("{}.{:03}kB", self.0 / 1000, self.0 % 1000),
        }
    }
}

impl fmt::Display for Bytes {
    /// Formats as GiB, rounded by [`amount`]: `251 GiB`, `7.5 GiB`. Values from 1 to 51 MiB are
    /// formatted in MiB.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if (1 << 20..GIB / 20).contains(&self.0) {
            write!(f, "{} MiB", self.0 >> 20)
        } else {
            write!(f, "{} GiB", amount(self.0, GIB))
        }
    }
}

impl FromStr for Bytes {
    type Err = Diagnostic;

    fn from_str(text: &str) -> Result<Self, Diagnostic> {
        let text = text.trim();
        let end = text
            .find(|c: char| !c.is_ascii_digit() && c != '.')
            .unwrap_or(text.len());
        let (number, unit) = text.split_at(end);

        let factor: u64 = match unit.trim() {
            "Ki" | "KiB" => 1 << 10,
            "Mi" | "MiB" => 1 << 20,
            "Gi" | "GiB" => GIB,
            "Ti" | "TiB" => 1 << 40,
            "k" | "K" | "kB" | "KB" => 1_000,
            "M" | "MB" => 1_000_000,
            "G" | "GB" => 1_000_000_000,
            "T" | "TB" => 1_000_000_000_000,
            _ if number.is_empty() => return Err(malformed_quantity(text)),
            _ => {
                return Err(Diagnostic::invalid_input(
                    format!("missing or unknown unit in `{text}`"),
                    "use MiB, GiB or TiB (binary), or MB, GB or TB (decimal)",
                ));
            }
        };

        if let Some(bytes) = scale_decimal(number, factor) {
            return Ok(Self(bytes));
        }

        // `scale_decimal` does not say why it failed.
        if number.matches('.').count() > 1 || number.starts_with('.') {
            return Err(malformed_quantity(text));
        }
        Err(Diagnostic::invalid_input(
            format!("quantity `{text}` is out of range"),
            "use less than 8 EiB and at most six decimals",
        ))
    }
}

/// Appends `GiB` to a number without a unit, for input beside a label or column that names that unit.
pub fn with_default_gib(text: &str) -> String {
    if text.ends_with(|last: char| last.is_ascii_digit() || last == '.') {
        format!("{text}GiB")
    } else {
        text.to_owned()
    }
}

fn malformed_quantity(text: &str) -> Diagnostic {
    Diagnostic::invalid_input(
        format!("invalid quantity `{text}`"),
        "use a number and a unit, such as `48GiB` or `48GB`",
    )
}

/// Computes `number` × `factor` in integer arithmetic. Returns `None` if `number` is malformed or
/// the result exceeds `i64::MAX`.
fn scale_decimal(number: &str, factor: u64) -> Option<u64> {
    let (integer, fraction) = number.split_once('.').unwrap_or((number, ""));
    if fraction.len() > MAX_DECIMALS || fraction.contains('.') {
        return None;
    }

    let integer = integer.parse::<u64>().ok()?.checked_mul(factor)?;
    let scale = 10_u64.pow(u32::try_from(fraction.len()).ok()?);
    let fraction = if fraction.is_empty() {
        0
    } else {
        fraction.parse::<u64>().ok()?
    };
    let part = u128::from(fraction) * u128::from(factor) / u128::from(scale);

    let total = integer.checked_add(u64::try_from(part).ok()?)?;
    i64::try_from(total).ok()?;
    Some(total)
}

/// A requested total, either absolute (`24`) or relative (`+8`, `-8`).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum SizeChange<T> {
    To(T),
    More(T),
    Less(T),
}

impl<T: FromStr> FromStr for SizeChange<T> {
    type Err = T::Err;

    fn from_str(text: &str) -> Result<Self, T::Err> {
        match text.as_bytes().first() {
            Some(b'+') => text[1..].parse().map(Self::More),
            Some(b'-') => text[1..].parse().map(Self::Less),
            _ => text.parse().map(Self::To),
        }
    }
}

impl<T: Copy + Into<u64>> SizeChange<T> {
    /// Applies the change to `current`, saturating at zero.
    pub fn total(self, current: u64) -> u64 {
        match self {
            Self::To(n) => n.into(),
            Self::More(n) => current.saturating_add(n.into()),
            Self::Less(n) => current.saturating_sub(n.into()),
        }
    }
}

impl From<Bytes> for u64 {
    fn from(bytes: Bytes) -> Self {
        bytes.0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_binary_and_decimal_units() {
        for (text, bytes) in [
            ("48GiB", 48 * GIB),
            ("48Gi", 48 * GIB),
            ("48GB", 48_000_000_000),
            ("48G", 48_000_000_000),
            ("1.5 TiB", 3 << 39),
            ("512Mi", 512 << 20),
        ] {
            assert_eq!(text.parse::<Bytes>(), Ok(Bytes(bytes)), "{text}");
        }
    }

    #[test]
    fn exact_format_round_trips() {
        for (bytes, text) in [
            (128_000_000_000, "128GB"),
            (48 * GIB, "48GiB"),
            (3 << 39, "1536GiB"),
            (1_234_567, "1234.567kB"),
        ] {
            assert_eq!(Bytes(bytes).exact(), text);
            assert_eq!(text.parse(), Ok(Bytes(bytes)));
        }
        assert_eq!(Bytes(8_452_495_360).floor_mib().exact(), "8060MiB");
    }

    #[test]
    fn rejects_malformed_quantities() {
        for bad in [
            "48",
            "48 GG",
            "",
            "GiB",
            "1.2.3GiB",
            "-4GiB",
            "99999999999TiB",
        ] {
            assert!(bad.parse::<Bytes>().is_err(), "{bad}");
        }
    }

    #[test]
    fn signed_change_is_relative_and_saturates() {
        assert_eq!("+8".parse::<SizeChange<u32>>(), Ok(SizeChange::More(8)));
        assert_eq!(
            "-16GiB".parse::<SizeChange<Bytes>>(),
            Ok(SizeChange::Less(Bytes::gib(16)))
        );
        assert_eq!(SizeChange::Less(Bytes(9)).total(4), 0);
        assert_eq!(SizeChange::To(7_u32).total(100), 7);
    }
}
