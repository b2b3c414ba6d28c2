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
    plan::{config::flannel, format},
};
use schemars::JsonSchema;
use semver::Version;
use serde::Serialize;

use super::format::exact_age;
use crate::store::snapshot::Snapshot;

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
        let note = self.note.map(|it| format!(" ({it})"));
        format!("{}{}", self.version, note.unwrap_or_default())
    }
}

impl AvailableUpgrades {
    pub fn new(snapshot: &Snapshot, pool: &Pool) -> Self {
        let control_planes = pool.with_role(Role::ControlPlane);
        let reports = control_planes.filter_map(|(name, _)| report(snapshot, name));
        let latest = reports.max_by_key(|it| (it.repository_error.is_none(), it.at));
        let mut components = vec![
            kubernetes(snapshot, pool, latest),
            containerd(snapshot, pool, latest),
        ];
        components.extend((pool.cni == Cni::Flannel).then(|| flannel(snapshot, pool)));
        let packages = DISTRIBUTION_PACKAGES.into_iter();
        components.extend(packages.filter_map(|it| distribution_package(snapshot, pool, it)));
        Self {
            checked_at: latest.map(|it| it.at),
            error: latest.and_then(|it| it.repository_error.clone()),
            components,
        }
    }
}

fn report<'a>(snapshot: &'a Snapshot, name: &ServerName) -> Option<&'a PackageReport> {
    snapshot.observed.servers.get(name)?.packages.as_deref()
}

fn texts<T: ToString>(all: &BTreeSet<T>) -> Vec<String> {
    all.iter().map(ToString::to_string).collect()
}

fn kubernetes(
    snapshot: &Snapshot,
    pool: &Pool,
    report: Option<&PackageReport>,
) -> ComponentUpgrades {
    let cluster = snapshot.observed.pools.get(&pool.name);
    let installed = BTreeSet::from_iter(super::pools::kubelet_versions(pool, cluster));
    let releases = &snapshot.fleet.inventory_repos(pool).releases;
    let choice = |version: &Version| UpgradeChoice {
        note: match releases.of(version) {
            None => Some("not in the release table"),
            Some(_) => pooldeck_planner::plan::config::repos::untested(version).map(|_| "untested"),
        },
        ..UpgradeChoice::new(pool, version, |it| it.version = Some(version.to_string()))
    };
    let is_reachable = |it: &&Version| {
        installed
            .first()
            .is_some_and(|oldest| *it > oldest && it.minor <= oldest.minor + 1)
            && installed.last() <= Some(*it)
    };
    let offered = report.map(|it| &it.kubernetes).filter(|it| !it.is_empty());
    ComponentUpgrades {
        name: "Kubernetes",
        installed: texts(&installed),
        available: offered.map(|all| all.iter().filter(is_reachable).map(choice).collect()),
    }
}

fn containerd(
    snapshot: &Snapshot,
    pool: &Pool,
    report: Option<&PackageReport>,
) -> ComponentUpgrades {
    let members = pool.members.keys();
    let installed: BTreeSet<_> = members
        .filter_map(|it| snapshot.observed.containerd(pool, it))
        .collect();
    let version = release::parse_version(&pool.version).ok();
    let minimum = version.map(|it| &pool.repos.releases.nearest(&it).containerd);
    let offered = report.map(|it| &it.containerd).filter(|it| !it.is_empty());
    let choices = offered.map(|all| {
        let newer = all.iter().filter(|it| {
            installed.first() < Some(*it)
                && installed.last() <= Some(*it)
                && minimum <= Some(&it.release)
        });
        newer.map(|version| {
            UpgradeChoice::new(pool, version, |it| it.containerd = Some(version.clone()))
        })
    });
    ComponentUpgrades {
        name: "containerd",
        installed: texts(&installed),
        available: choices.map(Iterator::collect),
    }
}

fn flannel(snapshot: &Snapshot, pool: &Pool) -> ComponentUpgrades {
    let current = flannel::images(&pool.repos, pool.flannel);
    let wanted = flannel::images(snapshot.fleet.inventory_repos(pool), FlannelRelease::LATEST);
    let choice = || UpgradeChoice::new(pool, &flannel::tag(wanted[0]), |it| it.flannel = true);
    ComponentUpgrades {
        name: "Flannel",
        installed: vec![flannel::tag(current[0]).to_owned()],
        available: Some((current != wanted).then(choice).into_iter().collect()),
    }
}

/// Returns the versions of a distribution package, or `None` if no member has it installed.
fn distribution_package(
    snapshot: &Snapshot,
    pool: &Pool,
    name: &'static str,
) -> Option<ComponentUpgrades> {
    let is_runc = name == "runc";
    let users = pool.members.keys();
    let users =
        users.filter(|it| is_runc || pool.endpoint.vip().is_some() && pool.is_control_plane(it));
    let reports: Vec<_> = users.filter_map(|it| report(snapshot, it)).collect();
    let packages = || reports.iter().filter_map(|it| it.installed.get(name));
    let installed: BTreeSet<_> = packages().map(|it| &it.version).collect();
    let newer = packages().filter(|it| it.candidate != it.version);
    let newer: BTreeSet<_> = newer.map(|it| &it.candidate).collect();
    let is_known = !newer.is_empty() || reports.iter().all(|it| it.updates.is_ok());
    let choice = |version| {
        UpgradeChoice::new(pool, version, |it| {
            (it.runc, it.load_balancer) = (is_runc, !is_runc);
        })
    };
    (!installed.is_empty()).then(|| ComponentUpgrades {
        name,
        installed: texts(&installed),
        available: is_known.then(|| newer.into_iter().map(choice).collect()),
    })
}

/// Formats a number of pending updates, and whether a reboot is required.
pub(super) fn updates_label(count: Option<usize>, reboot: bool) -> Option<String> {
    match (count, reboot) {
        (count, false) => count.map(|it| it.to_string()),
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
    let (mut due, mut unknown) = (Vec::new(), Vec::new());
    for name in pool.members.keys() {
        let status = snapshot.observed.servers.get(name);
        match status.and_then(|it| Some((it, it.needs_patching()?))) {
            Some((status, true)) => {
                let updates = status
                    .packages
                    .as_ref()
                    .and_then(|it| it.updates.as_ref().ok());
                let reboot = status.facts.as_ref().is_some_and(|it| it.reboot_required);
                let label = updates_label(updates.map(|it| it.count), reboot);
                due.extend(label.map(|it| format!("{name} ({it})")));
            }
            Some((_, false)) => (),
            None => unknown.push(name),
        }
    }
    match (format::list(due, 6), format::list(&unknown, 3)) {
        _ if unknown.len() == pool.members.len() => "unknown".to_owned(),
        (due, names) if due.is_empty() && names.is_empty() => "none".to_owned(),
        (due, names) if names.is_empty() => due,
        (due, names) if due.is_empty() => format!("unknown on {names}"),
        (due, names) => format!("{due}; unknown on {names}"),
    }
}
