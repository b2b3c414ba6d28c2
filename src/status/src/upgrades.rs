//! The versions that a pool can be upgraded to, and the OS updates of its members.

use std::collections::BTreeSet;

use jiff::Timestamp;
use pooldeck_model::{
    Cni, FlannelRelease, Pool, Role, ServerName, ServerStatus,
    host::packages::{DISTRIBUTION_PACKAGES, PackageReport},
    pool::release,
};
use pooldeck_planner::{
    ops::Upgrade,
    plan::{
        config::{flannel, repos},
        format,
    },
};
use pooldeck_state::store::snapshot::Snapshot;
use schemars::JsonSchema;
use semver::Version;
use serde::Serialize;

use super::format::exact_age;

/// Output of `pool upgrade --list`.
#[derive(Debug, Clone, Serialize, JsonSchema)]
pub struct AvailableUpgrades {
    /// When the pool's repositories were read. `null` if they have not been.
    pub checked_at: Option<Timestamp>,
    /// Why the lists may be incomplete.
    pub error: Option<String>,
    pub components: Vec<ComponentUpgrades>,
}

/// The installed and available versions of one upgradable component.
#[derive(Debug, Clone, Serialize, JsonSchema)]
pub struct ComponentUpgrades {
    /// `Kubernetes`, `containerd`, `Flannel`, `runc`, `haproxy` or `keepalived`.
    pub name: &'static str,
    /// The distinct versions on the members.
    pub installed: Vec<String>,
    /// The versions that can be installed, oldest first. `null` if unknown.
    pub available: Option<Vec<UpgradeChoice>>,
}

/// A version that is newer than that of at least one member.
#[derive(Debug, Clone, Serialize, JsonSchema)]
pub struct UpgradeChoice {
    pub version: String,
    /// Why the version needs care, such as `untested`.
    pub note: Option<&'static str>,
    /// The command that installs it.
    #[schemars(with = "String")]
    #[serde(rename = "command", serialize_with = "as_command")]
    pub request: Upgrade,
}

fn as_command<S: serde::Serializer>(request: &Upgrade, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_str(&pooldeck_planner::ops::Request::from(request.clone()))
}

impl UpgradeChoice {
    /// Creates a choice whose request upgrades only what `set` selects.
    fn new(pool: &Pool, version: &impl ToString, set: impl FnOnce(&mut Upgrade)) -> Self {
        let mut request = Upgrade::nothing(pool.name.clone());
        set(&mut request);
        Self {
            version: version.to_string(),
            note: None,
            request,
        }
    }

    /// Formats the version with its note: `1.38.0 (untested)`.
    pub fn label(&self) -> String {
        let note = self.note.map(|note| format!(" ({note})"));
        format!("{}{}", self.version, note.unwrap_or_default())
    }
}

impl AvailableUpgrades {
    /// Lists the upgrades of each component, from the latest package report of a control plane.
    /// A report without a repository error is preferred.
    pub fn new(snapshot: &Snapshot, pool: &Pool) -> Self {
        let control_planes = pool.with_role(Role::ControlPlane);
        let reports = control_planes.filter_map(|(name, _)| report(snapshot, name));
        let latest = reports.max_by_key(|report| (report.repository_error.is_none(), report.at));

        let mut components = vec![
            kubernetes(snapshot, pool, latest),
            containerd(snapshot, pool, latest),
        ];
        if pool.cni == Cni::Flannel {
            components.push(flannel(snapshot, pool));
        }
        let packages = DISTRIBUTION_PACKAGES.into_iter();
        components.extend(packages.filter_map(|name| distribution_package(snapshot, pool, name)));

        Self {
            checked_at: latest.map(|report| report.at),
            error: latest.and_then(|report| report.repository_error.clone()),
            components,
        }
    }
}

fn report<'a>(snapshot: &'a Snapshot, name: &ServerName) -> Option<&'a PackageReport> {
    snapshot.observed.servers.get(name)?.packages.as_deref()
}

fn to_strings<T: ToString>(all: &BTreeSet<T>) -> Vec<String> {
    all.iter().map(ToString::to_string).collect()
}

/// Lists the Kubernetes versions in `report` that the pool can reach in one upgrade.
fn kubernetes(
    snapshot: &Snapshot,
    pool: &Pool,
    report: Option<&PackageReport>,
) -> ComponentUpgrades {
    let cluster = snapshot.observed.pools.get(&pool.name);
    let installed = BTreeSet::from_iter(super::pools::kubelet_versions(pool, cluster));
    let releases = &snapshot.fleet.inventory_repos(pool).releases;

    let mut available = None;
    if let Some(report) = report
        && !report.kubernetes.is_empty()
    {
        let mut choices = Vec::new();
        for version in &report.kubernetes {
            if !is_kubernetes_upgrade(&installed, version) {
                continue;
            }

            let mut choice = UpgradeChoice::new(pool, version, |request| {
                request.version = Some(version.to_string());
            });
            choice.note = match releases.of(version) {
                None => Some("not in the release table"),
                Some(_) => repos::untested(version).map(|_| "untested"),
            };
            choices.push(choice);
        }
        available = Some(choices);
    }

    ComponentUpgrades {
        name: "Kubernetes",
        installed: to_strings(&installed),
        available,
    }
}

/// Returns whether `version` upgrades at least one node, downgrades none and skips no minor release.
fn is_kubernetes_upgrade(installed: &BTreeSet<Version>, version: &Version) -> bool {
    let Some((oldest, newest)) = installed.first().zip(installed.last()) else {
        return false;
    };
    version > oldest && version >= newest && version.minor <= oldest.minor + 1
}

/// Lists the containerd versions in `report` that upgrade at least one member, downgrade none and
/// meet the minimum of the pool's Kubernetes release.
fn containerd(
    snapshot: &Snapshot,
    pool: &Pool,
    report: Option<&PackageReport>,
) -> ComponentUpgrades {
    let members = pool.members.keys();
    let installed: BTreeSet<_> = members
        .filter_map(|name| snapshot.observed.containerd(pool, name))
        .collect();
    let version = release::parse_version(&pool.version).ok();
    let minimum = version.map(|version| &pool.repos.releases.nearest(&version).containerd);

    let mut available = None;
    if let Some(report) = report
        && !report.containerd.is_empty()
    {
        let mut choices = Vec::new();
        for version in &report.containerd {
            if installed.first() < Some(version)
                && installed.last() <= Some(version)
                && minimum <= Some(&version.release)
            {
                choices.push(UpgradeChoice::new(pool, version, |request| {
                    request.containerd = Some(version.clone());
                }));
            }
        }
        available = Some(choices);
    }

    ComponentUpgrades {
        name: "containerd",
        installed: to_strings(&installed),
        available,
    }
}

/// Offers the latest Flannel release if its images differ from the pool's.
fn flannel(snapshot: &Snapshot, pool: &Pool) -> ComponentUpgrades {
    let current = flannel::images(&pool.repos, pool.flannel);
    let wanted = flannel::images(snapshot.fleet.inventory_repos(pool), FlannelRelease::LATEST);

    let mut choices = Vec::new();
    if current != wanted {
        let tag = flannel::tag(wanted[0]);
        choices.push(UpgradeChoice::new(pool, &tag, |request| {
            request.flannel = true;
        }));
    }

    ComponentUpgrades {
        name: "Flannel",
        installed: vec![flannel::tag(current[0]).to_owned()],
        available: Some(choices),
    }
}

/// Returns the versions of a distribution package, or `None` if no member has it installed.
fn distribution_package(
    snapshot: &Snapshot,
    pool: &Pool,
    name: &'static str,
) -> Option<ComponentUpgrades> {
    // Every member uses runc. The other packages serve the virtual IP, on the control planes.
    let is_runc = name == "runc";
    let reports: Vec<_> = pool
        .members
        .keys()
        .filter(|member| {
            is_runc || (pool.endpoint.vip().is_some() && pool.is_control_plane(member))
        })
        .filter_map(|member| report(snapshot, member))
        .collect();

    let mut installed = BTreeSet::new();
    let mut newer = BTreeSet::new();
    for package in reports
        .iter()
        .filter_map(|report| report.installed.get(name))
    {
        installed.insert(&package.version);
        if package.candidate != package.version {
            newer.insert(&package.candidate);
        }
    }
    if installed.is_empty() {
        return None;
    }

    // An empty list means "up to date" only if no report failed to list its updates.
    let is_known = !newer.is_empty() || reports.iter().all(|report| report.updates.is_ok());
    let choices = newer.into_iter().map(|version| {
        UpgradeChoice::new(pool, version, |request| {
            request.runc = is_runc;
            request.load_balancer = !is_runc;
        })
    });

    Some(ComponentUpgrades {
        name,
        installed: to_strings(&installed),
        available: is_known.then(|| choices.collect()),
    })
}

/// Formats a number of pending updates, and whether a reboot is required.
pub(super) fn updates_label(count: Option<usize>, reboot: bool) -> Option<String> {
    match (count, reboot) {
        (count, false) => count.map(|count| count.to_string()),
        (None | Some(0), true) => Some("reboot".to_owned()),
        (Some(count), true) => Some(format!("{count}, reboot")),
    }
}

/// Describes a server's OS updates, or returns `None` if they have not been checked.
pub fn describe_updates(status: &ServerStatus, now: Timestamp) -> Option<String> {
    let report = status.packages.as_ref()?;
    let text = match &report.updates {
        Err(reason) => format!("unknown: {reason}"),
        Ok(updates) if updates.count == 0 => "none".to_owned(),
        Ok(updates) => {
            let more = if updates.count > updates.names.len() {
                ", ..."
            } else {
                ""
            };
            format!(
                "{} ({}{more})",
                format::count(updates.count, "package"),
                updates.names.join(", ")
            )
        }
    };

    Some(format!("{text}; checked {} ago", exact_age(report.at, now)))
}

/// Summarizes the OS updates of a pool's members: `s01 (12), s02 (reboot); unknown on s03`.
pub fn summarize_updates(snapshot: &Snapshot, pool: &Pool) -> String {
    let mut due = Vec::new();
    let mut unknown = Vec::new();
    for name in pool.members.keys() {
        let status = snapshot.observed.servers.get(name);
        match status.and_then(|status| Some((status, status.needs_patching()?))) {
            Some((status, true)) => {
                let updates = status
                    .packages
                    .as_ref()
                    .and_then(|report| report.updates.as_ref().ok());
                let reboot = status
                    .facts
                    .as_ref()
                    .is_some_and(|facts| facts.reboot_required);
                let label = updates_label(updates.map(|updates| updates.count), reboot);
                due.extend(label.map(|label| format!("{name} ({label})")));
            }
            Some((_, false)) => (),
            None => unknown.push(name),
        }
    }

    if unknown.len() == pool.members.len() {
        return "unknown".to_owned();
    }
    match (format::list(due, 6), format::list(&unknown, 3)) {
        (due, names) if due.is_empty() && names.is_empty() => "none".to_owned(),
        (due, names) if names.is_empty() => due,
        (due, names) if due.is_empty() => format!("unknown on {names}"),
        (due, names) => format!("{due}; unknown on {names}"),
    }
}
