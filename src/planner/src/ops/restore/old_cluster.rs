//! What remains of the cluster that a backup replaces.

use std::collections::BTreeMap;

use pooldeck_model::{
    ArchiveSummary, ConnectErrorKind, Facts, Member, Pool, Role, ServerName,
    addon::{self, AddonCatalog},
    hint,
    host::power::{Fencing, fencing},
    pool::settings::PoolSettings,
    shell, suggest,
};

use crate::plan::{
    PlanContext, PlanError,
    config::{cidr, repos::parse_version},
};

/// How an old control plane is kept from running beside the restored ones.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Shutdown {
    /// It is reachable, so the run stops it. It may be restored in place.
    Stop,
    /// Like `Stop`, but only its own claim says that it is a control plane. Root on any server can
    /// write one, so it never receives the backup.
    StopUntrusted,
    /// The machine was reinstalled or replaced.
    Erased,
    /// Its BMC reports that it is off.
    PoweredOff,
    /// The operator has to confirm that it is off.
    Unverified,
}

/// A control plane of the cluster that is replaced.
pub(super) struct OldControlPlane {
    pub member: Member,
    pub shutdown: Shutdown,
}

/// The cluster as it is before the restore.
pub(super) struct OldCluster {
    /// The pool's record, rebuilt if the store has none, with the version that is restored.
    pub pool: Pool,
    /// Includes the backup's control planes if the pool has none.
    pub control_planes: BTreeMap<ServerName, OldControlPlane>,
    /// Set if no server can confirm that the backup is of this cluster.
    pub doubt: Option<String>,
}

impl OldCluster {
    /// Finds the pool of the backup, and decides how each of its control planes is kept from
    /// running.
    ///
    /// # Errors
    /// If the backup is of another cluster or an incompatible version.
    pub fn find(context: &PlanContext<'_>, archive: &ArchiveSummary) -> Result<Self, PlanError> {
        let is_stored = context.fleet.pools.contains_key(&archive.pool.name);
        let mut pool = if is_stored {
            context.pool(&archive.pool.name)?.clone()
        } else {
            rebuild(context, archive)?
        };
        let is_confirmed = confirm_identity(context, &pool, archive)?;
        pool.version = version(context, &pool, archive)?;

        let mut known: BTreeMap<_, _> = pool.with_role(Role::ControlPlane).collect();
        if !is_stored || known.is_empty() {
            for (name, member) in &archive.pool.members {
                if member.role == Role::ControlPlane {
                    known.entry(name).or_insert(member);
                }
            }
        }

        let mut control_planes = BTreeMap::new();
        for (name, member) in known {
            // A rebuilt record takes the roles from the servers' own claims, so the backup must
            // confirm them.
            let is_trusted = is_stored
                || archive.pool.members.get(name).is_some_and(|archived| {
                    archived.role == Role::ControlPlane && archived.machine == member.machine
                });
            let shutdown = match shutdown(context, &pool, name, member) {
                Shutdown::Stop if !is_trusted => Shutdown::StopUntrusted,
                shutdown => shutdown,
            };
            let member = member.clone();
            control_planes.insert(name.clone(), OldControlPlane { member, shutdown });
        }

        Ok(Self {
            control_planes,
            doubt: (!is_confirmed)
                .then(|| "no member has the cluster's CA, so the backup is matched only by its pool name and CIDRs".to_owned()),
            pool,
        })
    }

    /// Returns the control planes that are kept from running in this way.
    pub fn with(&self, shutdown: Shutdown) -> impl Iterator<Item = &ServerName> {
        self.control_planes
            .iter()
            .filter(move |(_, old)| old.shutdown == shutdown)
            .map(|(name, _)| name)
    }

    pub fn is(&self, name: &ServerName, shutdown: Shutdown) -> bool {
        self.control_planes
            .get(name)
            .is_some_and(|old| old.shutdown == shutdown)
    }

    /// Returns the control planes that can be restored in place.
    pub fn reusable(&self) -> impl Iterator<Item = &ServerName> {
        self.with(Shutdown::Stop)
    }

    /// Returns the control planes that the run stops.
    pub fn running(&self) -> impl Iterator<Item = &ServerName> {
        self.reusable().chain(self.with(Shutdown::StopUntrusted))
    }

    /// Says why an old control plane leaves the pool.
    pub fn describe(&self, name: &ServerName) -> &'static str {
        match self.control_planes.get(name).map(|old| old.shutdown) {
            Some(Shutdown::Stop) => "not needed; it is stopped, and cleaned at the end",
            Some(Shutdown::StopUntrusted) => {
                "not a control plane in the backup; it is stopped, and cleaned at the end"
            }
            Some(Shutdown::Erased) => "reinstalled",
            Some(Shutdown::PoweredOff) => "powered off",
            Some(Shutdown::Unverified) | None => "unreachable",
        }
    }
}

/// Returns the result of the server's latest SSH probe, or `None` if that probe failed. A changed
/// `/etc/machine-id`, as after a reinstall, does not count as a failure.
fn current_facts<'a>(context: &PlanContext<'a>, name: &ServerName) -> Option<&'a Facts> {
    let status = context.observed.servers.get(name)?;
    if let Some(error) = &status.error
        && error.kind != ConnectErrorKind::MachineIdMismatch
    {
        return None;
    }
    status.facts.as_ref()
}

fn is_claimed_for(context: &PlanContext<'_>, facts: &Facts, pool: &str) -> bool {
    let claim = facts.claim.as_ref();
    claim.is_some_and(|claim| claim.belongs_to(&context.fleet.id) && claim.pool == pool)
}

/// Decides how an old control plane is kept from running, from its last probe or else its BMC.
fn shutdown(
    context: &PlanContext<'_>,
    pool: &Pool,
    name: &ServerName,
    member: &Member,
) -> Shutdown {
    let Some(facts) = current_facts(context, name) else {
        return match fencing(context.fleet, context.observed, name, context.now) {
            Fencing::Off => Shutdown::PoweredOff,
            Fencing::On | Fencing::Unavailable(_) => Shutdown::Unverified,
        };
    };

    let is_same_machine = facts.machine.as_ref() == Some(&member.machine);
    let is_claimed = is_claimed_for(context, facts, pool.name.as_str());
    if is_same_machine && is_claimed && pool.is_control_plane(name) {
        // A disabled server is never changed, so the operator has to stop it.
        return if context.can_change(name) {
            Shutdown::Stop
        } else {
            Shutdown::Unverified
        };
    }

    // The run cannot stop this server. Any control-plane files on it may be the old cluster's,
    // unless it has joined another pool.
    let has_control_plane = facts
        .kubernetes
        .iter()
        .any(|mark| mark == "manifests" || mark == "etcd-data");
    let is_in_other_pool = context
        .fleet
        .pool_of(name)
        .is_some_and(|other| other.name != pool.name);
    if has_control_plane && !is_in_other_pool {
        Shutdown::Unverified
    } else {
        Shutdown::Erased
    }
}

/// Compares the backup with the pool. Returns whether a member's CA certificate confirms it.
fn confirm_identity(
    context: &PlanContext<'_>,
    pool: &Pool,
    archive: &ArchiveSummary,
) -> Result<bool, PlanError> {
    let authorities: Vec<(&ServerName, &String)> = pool
        .members
        .iter()
        .filter_map(|(name, member)| {
            let facts = context.facts(name)?;
            if facts.machine.as_ref() != Some(&member.machine) {
                return None;
            }
            Some((name, facts.cluster_ca.as_ref()?))
        })
        .collect();

    let is_confirmed = authorities.iter().any(|(_, ca)| **ca == archive.cluster_ca);
    // A single worker with another CA fails its own step, and does not reject the backup.
    let contradicts = |(name, ca): &&(&ServerName, &String)| {
        **ca != archive.cluster_ca && (!is_confirmed || pool.is_control_plane(name))
    };
    let difference = if let Some((name, _)) = authorities.iter().find(contradicts) {
        format!("its CA differs from the one on {name}")
    } else if (pool.pod_cidr, pool.service_cidr)
        != (archive.pool.pod_cidr, archive.pool.service_cidr)
    {
        "its CIDRs differ".to_owned()
    } else {
        return Ok(is_confirmed);
    };

    Err(PlanError::invalid(
        format!(
            "the backup is of another cluster named \"{}\": {difference}",
            pool.name
        ),
        format!(
            "choose a backup of this cluster; {} lists them",
            shell!("pooldeck pool list-backups {}", pool.name)
        ),
    ))
}

/// Returns the newest version in the pool, because a kubelet must not be newer than the API server.
///
/// An API server reads the data of the previous minor version, as it does after an upgrade.
fn version(
    context: &PlanContext<'_>,
    pool: &Pool,
    archive: &ArchiveSummary,
) -> Result<String, PlanError> {
    let archived = parse_version(&archive.pool.version)?;
    let kubelets = pool.members.keys().filter_map(|name| {
        let facts = context
            .facts(name)
            .filter(|facts| facts.cluster_ca.is_some())?;
        parse_version(facts.kubelet.as_ref()?).ok()
    });
    let version = kubelets.fold(parse_version(&pool.version)?, Ord::max);

    if (archived.minor..=archived.minor + 1).contains(&version.minor) {
        return Ok(format!("v{version}"));
    }
    Err(PlanError::precondition(
        format!("the backup is of Kubernetes v{archived}, but the pool runs v{version}"),
        "choose a backup of the same or the previous minor version",
    ))
}

/// Builds the record of a pool that is not in the store, from the backup and the servers' claims.
fn rebuild(context: &PlanContext<'_>, archive: &ArchiveSummary) -> Result<Pool, PlanError> {
    let fleet = context.fleet;
    let archived = &archive.pool;

    let mut members = BTreeMap::new();
    for name in fleet.servers.keys() {
        let is_taken = fleet.pool_of(name).is_some()
            || fleet.busy.contains_key(name)
            || fleet.pending_cleanups.contains_key(name)
            || fleet.duplicates.contains_key(name);
        if let Some(member) = find_member(context, archive, name)?
            && !is_taken
        {
            members.insert(name.clone(), member);
        }
    }

    // As in a recovery, the sources are those of the inventory.
    let mut by_role: Vec<_> = archived.members.iter().chain(&members).collect();
    by_role.sort_by_key(|(_, member)| member.role);
    let listed = by_role
        .iter()
        .find_map(|(name, _)| fleet.servers.get(*name));
    let server = listed.or_else(|| fleet.servers.values().find(|server| server.enabled));

    let pool = Pool {
        name: archived.name.clone(),
        desired: archived.desired,
        control_planes: archived.control_planes,
        endpoint: archived.endpoint.clone(),
        adopted: archived.adopted,
        external_etcd: false,
        version: archived.version.clone(),
        pod_cidr: archived.pod_cidr,
        service_cidr: archived.service_cidr,
        cni: archived.cni,
        flannel: archived.flannel,
        addons: addon::from_untrusted(&archived.addons, &AddonCatalog::default()),
        repos: server
            .map(|server| server.repos.clone())
            .unwrap_or_default(),
        settings: PoolSettings::initial(archived.adopted),
        scheduling: archived.scheduling.clone(),
        schedules: BTreeMap::new(),
        adjustment: None,
        security: pooldeck_model::pool::security::PoolSecurity::UNKNOWN,
        generation: 0,
        members,
    };

    if let Some(other) = fleet.pools.values().find(|other| other.api() == pool.api()) {
        return Err(PlanError::precondition(
            format!(
                "the backup's endpoint {} now belongs to pool \"{}\"",
                pool.api(),
                other.name
            ),
            hint!(
                "move that pool with {}",
                suggest!("pool set-endpoint", "{}", other.name)
            ),
        ));
    }

    let expected = format!("https://{}", pool.api());
    for (name, _) in pool.with_role(Role::Worker) {
        let used = current_facts(context, name).and_then(|facts| facts.cluster.as_ref());
        if let Some(used) = used
            && *used != expected
        {
            return Err(PlanError::precondition(
                format!("{name} uses the endpoint {used}, but the backup has {expected}"),
                "choose a backup that was taken after the endpoint changed",
            ));
        }
    }

    cidr::check_capacity(&pool)?;
    Ok(pool)
}

/// Returns the server as a member if its claim says so. An unreachable worker of the backup is
/// assumed to be one still.
fn find_member(
    context: &PlanContext<'_>,
    archive: &ArchiveSummary,
    name: &ServerName,
) -> Result<Option<Member>, PlanError> {
    let pool = &archive.pool.name;
    let archived = archive.pool.members.get(name);
    let Some(facts) = current_facts(context, name) else {
        return Ok(archived
            .filter(|member| member.role == Role::Worker)
            .cloned());
    };
    let Some(claim) = &facts.claim else {
        return Ok(None);
    };

    let is_same_cluster = facts.cluster_ca.as_ref() == Some(&archive.cluster_ca);
    if is_same_cluster && !claim.belongs_to(&context.fleet.id) {
        return Err(PlanError::precondition(
            format!(
                "{name} is a node of this cluster, but is {}",
                claim.describe()
            ),
            "if that fleet's store is lost, stop this captain and run `pooldeck recover --from-servers` first",
        ));
    }
    if !is_claimed_for(context, facts, pool.as_str()) || facts.cluster_ca.is_none() {
        return Ok(None);
    }

    let same = archived.filter(|member| facts.machine.as_ref() == Some(&member.machine));
    let address = same
        .map(|member| member.address)
        .or(context.server(name)?.node_address)
        .or(facts.ssh_address);
    let (Some(machine), Some(address)) = (facts.machine.clone(), address) else {
        return Ok(None);
    };

    Ok(Some(Member {
        role: if claim.role == Role::ControlPlane.as_str() {
            Role::ControlPlane
        } else {
            Role::Worker
        },
        machine,
        address,
        capacity: facts.capacity,
    }))
}
