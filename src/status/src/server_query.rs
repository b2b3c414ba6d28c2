//! How lists of servers are sorted and filtered, in the CLI and in the dashboard.

use std::{
    cmp::{Ordering, Reverse},
    str::FromStr,
};

use pooldeck_model::{
    Bytes, Capacity, Diagnostic,
    cluster::scheduling::Labels,
    name::natural_cmp,
    pool::labels::{LabelSelector, split_requirements},
    units::capacity::with_default_gib,
    units::parse_count,
    usage::{Ratio, Resource},
};

use super::{FleetStatus, Health, ServerRow};

/// The order of a list of servers. Amounts are sorted largest first, and unknown ones last.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, clap::ValueEnum, strum::Display)]
#[strum(serialize_all = "lowercase")]
pub enum ServerSort {
    // Failures first, then by pool.
    #[default]
    Status,
    Name,
    Zone,
    Cores,
    Memory,
    #[strum(to_string = "GPUs")]
    Gpus,
    #[strum(to_string = "CPU used")]
    CpuUsed,
    #[strum(to_string = "memory used")]
    MemoryUsed,
    #[strum(to_string = "disk used")]
    DiskUsed,
}

impl ServerSort {
    /// Sorts `rows` by this key, and equal ones by name.
    pub fn sort(self, rows: &mut [&ServerRow]) {
        rows.sort_by(|a, b| natural_cmp(a.name.as_str(), b.name.as_str()));

        let size = |resource: Size| {
            move |row: &&ServerRow| Reverse(row.capacity.map(|capacity| resource.of(capacity)))
        };
        let load =
            |resource| move |row: &&ServerRow| Reverse(row.usage.get(resource).map(Ratio::percent));
        match self {
            Self::Status => rows.sort_by_cached_key(|&row| {
                let group = (
                    row.health == Health::Disabled,
                    row.pool.is_none(),
                    !row.is_spare(),
                );
                (
                    // Only degraded and down servers rank above the others.
                    Reverse(row.health.max(Health::Unknown)),
                    group,
                    row.pool.as_ref(),
                    row.role,
                )
            }),
            Self::Name => (),
            Self::Zone => rows.sort_by(|a, b| natural_cmp(a.zone_label(), b.zone_label())),
            Self::Cores => rows.sort_by_cached_key(size(Size::Cores)),
            Self::Memory => rows.sort_by_cached_key(size(Size::Memory)),
            Self::Gpus => rows.sort_by_cached_key(size(Size::Gpus)),
            Self::CpuUsed => rows.sort_by_cached_key(load(Resource::Cpu)),
            Self::MemoryUsed => rows.sort_by_cached_key(load(Resource::Memory)),
            Self::DiskUsed => rows.sort_by_cached_key(load(Resource::Disk)),
        }
    }

    pub const fn is_ascending(self) -> bool {
        matches!(self, Self::Name | Self::Zone)
    }
}

/// A dimension of a server's capacity.
#[derive(Debug, Clone, Copy, strum::EnumString)]
#[strum(serialize_all = "lowercase")]
enum Size {
    Cores,
    Memory,
    Gpus,
}

impl Size {
    fn of(self, capacity: Capacity) -> u64 {
        match self {
            Self::Cores => capacity.cores.into(),
            Self::Memory => capacity.memory.0,
            Self::Gpus => capacity.gpus.into(),
        }
    }

    fn parse_amount(self, text: &str) -> Result<u64, Diagnostic> {
        match self {
            Self::Memory => with_default_gib(text).parse::<Bytes>().map(u64::from),
            Self::Cores | Self::Gpus => parse_count(text).map_err(|hint| {
                Diagnostic::invalid_input(format!("invalid number `{text}`"), hint)
            }),
        }
    }
}

/// Each operator and the orderings that satisfy it. An operator precedes its own prefix.
const OPERATORS: [(&str, &[Ordering]); 7] = [
    (">=", &[Ordering::Greater, Ordering::Equal]),
    ("<=", &[Ordering::Less, Ordering::Equal]),
    ("!=", &[Ordering::Less, Ordering::Greater]),
    ("==", &[Ordering::Equal]),
    ("=", &[Ordering::Equal]),
    (">", &[Ordering::Greater]),
    ("<", &[Ordering::Less]),
];

/// A term such as `cores>16`.
#[derive(Debug, Clone)]
struct SizeTerm {
    size: Size,
    accepted: &'static [Ordering],
    amount: u64,
}

impl SizeTerm {
    /// Returns `None` if `text` is not about a size, and an error if its amount is invalid.
    fn parse(text: &str) -> Option<Result<Self, Diagnostic>> {
        let (key, rest) = text.split_at(text.find(['<', '>', '=', '!'])?);
        let size: Size = key.trim().parse().ok()?;
        let (accepted, value) = OPERATORS
            .into_iter()
            .find_map(|(symbol, accepted)| Some((accepted, rest.strip_prefix(symbol)?.trim())))?;

        // The inventory may have a label such as `memory=high`.
        if value.starts_with(char::is_alphabetic) {
            return None;
        }
        Some(size.parse_amount(value).map(|amount| Self {
            size,
            accepted,
            amount,
        }))
    }

    /// Compares installed memory, as `--memory` does, so that a server with 128 GiB of modules
    /// matches `memory>=128GiB`. A server of unknown size never matches.
    fn matches(&self, row: &ServerRow) -> bool {
        row.capacity.is_some_and(|capacity| {
            let ordering = self.size.of(capacity.installed()).cmp(&self.amount);
            self.accepted.contains(&ordering)
        })
    }
}

/// A label selector that can also compare `cores`, `memory` and `gpus`: `zone=r1,memory>=128GiB`.
///
/// Besides a server's labels, it sees its `zone`, `pool` and `role`.
#[derive(Debug, Clone)]
pub struct ServerSelector {
    sizes: Vec<SizeTerm>,
    labels: LabelSelector,
}

impl FromStr for ServerSelector {
    type Err = Diagnostic;

    fn from_str(text: &str) -> Result<Self, Diagnostic> {
        let mut sizes = Vec::new();
        let mut labels = Vec::new();
        for requirement in split_requirements(text) {
            match SizeTerm::parse(requirement) {
                Some(term) => sizes.push(term?),
                None => labels.push(requirement),
            }
        }

        Ok(Self {
            sizes,
            labels: labels.join(",").parse()?,
        })
    }
}

impl ServerSelector {
    pub fn matches(&self, status: &FleetStatus, row: &ServerRow) -> bool {
        if !self.sizes.iter().all(|term| term.matches(row)) {
            return false;
        }

        let labels = labels(status, row);
        self.labels
            .matches_with(|key| labels.get(key).map(String::as_str))
    }
}

/// Returns a server's labels, and its zone, pool and role unless it has a label with that key.
fn labels(status: &FleetStatus, row: &ServerRow) -> Labels {
    let mut labels = Labels::new();
    for (key, value) in [
        ("zone", row.zone_label()),
        ("pool", row.pool_label()),
        ("role", row.role_label()),
    ] {
        if !value.is_empty() {
            labels.insert(key.to_owned(), value.to_owned());
        }
    }

    let snapshot = &status.snapshot;
    if let Some(server) = snapshot.fleet.servers.get(&row.name) {
        labels.extend(server.all_labels(snapshot.observed.facts(&row.name)));
    }
    labels
}
