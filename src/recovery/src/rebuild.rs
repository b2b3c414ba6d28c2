//! Derives pools, members and pending cleanups from [`Evidence`], without I/O.
//!
//! A cluster's API server is the authority on its members, and each host's claim must agree.
//! The backup stands in only when the API server is unreachable. Cleanups run unattended, so a
//! server whose pool may still be running is left to the operator instead.
//!
//! Each pool that a claim names is handled on its own, with one of three results: it is rebuilt;
//! it no longer exists, and its hosts are cleaned or reported; or it is unrecoverable.
//!
//! Root on a host can forge its claim, its backup and its description of the cluster, so the
//! sources are checked against each other. See "What recovery trusts" in `docs/reference/recovery.md`.

use std::collections::{BTreeMap, BTreeSet};

use jiff::Timestamp;
use pooldeck_model::{
    AutomationMode, Cni, Endpoint, Epoch, Facts, Maintenance, Member, PendingCleanup, Pool,
    PoolName, Quarantine, Role, RunId, ServerName, Size,
    addon::{self, AddonCatalog, Addons},
    pool::{security::PoolSecurity, settings::PoolSettings},
    shell,
};
use pooldeck_planner::{ops::Create, plan::procedures::control_planes::CONTROL_PLANES};
use pooldeck_state::store::{Revision, record::EmergencyStop};
use schemars::JsonSchema;
use serde::Serialize;

use super::{
    SavedConfiguration,
    evidence::{
        ClaimedHost, ClusterDescription, ClusterSettings, Evidence, HostEvidence, NodeDescription,
    },
    saved_pool::BackupPool,
};

/// A step this recent suggests that the previous captain is still running.
const RECENT_ACTIVITY_SECS: u64 = 900;

const LEFT_TO_OPERATOR: &str = "not added to a pool or cleaned; inspect the server";

/// The rebuilt state and everything that the operator should review before it is written.
#[derive(Debug, Clone)]
pub struct Recovery {
    /// The next captain gets a higher epoch than this.
    pub epoch: Epoch,
    /// The next run gets a higher number than this.
    pub run: RunId,
    /// The next commit gets a higher revision than this. It also becomes the generation of every
    /// pool and server, which invalidates earlier plan IDs.
    pub revision: Revision,
    pub pools: BTreeMap<PoolName, RecoveredPool>,
    pub cleanups: BTreeMap<ServerName, PendingCleanup>,
    pub maintenance: BTreeMap<ServerName, Maintenance>,
    pub quarantined: BTreeMap<ServerName, Quarantine>,
    /// Set if the backup of any pool has it, so that no single backup can lift it.
    pub stop: Option<EmergencyStop>,
    /// Set by [`Recovery::configure`].
    pub saved: Option<SavedConfiguration>,
    pub conflicts: Vec<Conflict>,
    /// Pools that cannot be rebuilt now, with the reason.
    pub unrecoverable: BTreeMap<PoolName, String>,
    /// Servers that still run a step of the previous captain, with its unit name.
    pub busy: BTreeMap<ServerName, String>,
    /// Unreachable servers that are in no pool, with the connection error.
    pub unreachable: BTreeMap<ServerName, String>,
    /// Pool members that are missing from the inventory.
    pub unlisted: BTreeMap<ServerName, PoolName>,
    /// Servers claimed by another fleet, with a description of the claim.
    pub foreign: BTreeMap<ServerName, String>,
    /// Seconds since the last step, for each server that was changed recently.
    pub recent_activity: BTreeMap<ServerName, u64>,
}

/// A rebuilt pool and where its data came from.
#[derive(Debug, Clone)]
pub struct RecoveredPool {
    pub pool: Pool,
    /// The source of the version and CIDRs.
    pub source: EvidenceSource,
    /// No backup has the desired size, so it was set to the current capacity.
    pub size_inferred: bool,
    pub member_sources: BTreeMap<ServerName, Vec<EvidenceSource>>,
    /// Add-on records read from the cluster or its state backup. Anyone with root on a node can
    /// forge them, so validate them with [`addon::from_untrusted`] before storing them.
    untrusted_addons: Addons,
}

/// Where a recovered value came from.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, JsonSchema, strum::Display)]
#[serde(rename_all = "lowercase")]
#[strum(serialize_all = "lowercase")]
pub enum EvidenceSource {
    Cluster,
    Claim,
    Backup,
}

/// A disagreement between sources, and how it was handled.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, JsonSchema)]
pub struct Conflict {
    /// A server or pool name.
    pub subject: String,
    pub finding: String,
    pub resolution: String,
}

/// Rebuilds as much of the lost store as the evidence supports.
pub fn rebuild(evidence: &Evidence) -> Recovery {
    let mut recovery = Recovery {
        epoch: Epoch(skip_ahead(evidence.highest_epoch().0)),
        run: RunId(skip_ahead(evidence.highest_run())),
        revision: skip_ahead(evidence.highest_revision()),
        pools: BTreeMap::new(),
        cleanups: BTreeMap::new(),
        maintenance: BTreeMap::new(),
        quarantined: BTreeMap::new(),
        stop: None,
        saved: None,
        conflicts: Vec::new(),
        unrecoverable: BTreeMap::new(),
        busy: BTreeMap::new(),
        unreachable: BTreeMap::new(),
        unlisted: BTreeMap::new(),
        foreign: BTreeMap::new(),
        recent_activity: BTreeMap::new(),
    };

    let names: BTreeSet<PoolName> = evidence.claimed().map(|host| host.pool).collect();
    for name in &names {
        let pool = PoolEvidence {
            evidence,
            name,
            backup: evidence
                .backups
                .get(name)
                .map(|backup| &backup.file.state.pool),
            claimed: evidence
                .claimed()
                .filter(|host| host.pool == *name)
                .collect(),
        };
        if let Err(reason) = pool.rebuild(&mut recovery) {
            pool.leave_to_operator("cannot be recovered", &mut recovery);
            recovery.unrecoverable.insert(name.clone(), reason);
        }
    }

    // A host can put a member's name into its own claim, which must not get that member cleaned.
    for recovered in recovery.pools.values() {
        for name in recovered.pool.members.keys() {
            recovery.cleanups.remove(name);
        }
    }

    recovery.merge_holds(evidence);
    recovery.review_hosts(evidence);
    recovery
}

/// Rounds up to the next thousand, because the previous captain may still be counting.
const fn skip_ahead(counter: u64) -> u64 {
    (counter / 1000 + 1) * 1000
}

impl Recovery {
    /// Adds a decrypted configuration, and applies its settings to the rebuilt pools.
    pub fn configure(&mut self, saved: SavedConfiguration) {
        for (name, recovered) in &mut self.pools {
            if let Some(settings) = saved.configuration.pools.get(name) {
                settings.clone().apply_to(&mut recovered.pool);
            }

            // A quota that limited the pool may have been lost.
            let autoscale = &mut recovered.pool.settings.automation.autoscale;
            if saved.configuration.quotas.is_none() && *autoscale == AutomationMode::Auto {
                *autoscale = AutomationMode::Propose;
            }

            // Validate the add-ons again, now that the fleet's own definitions are known.
            recovered.pool.addons =
                addon::from_untrusted(&recovered.untrusted_addons, &saved.configuration.addons);
        }

        // A server that is down cannot show that it still has a pool's data and keys. When it
        // returns, the captain checks its machine ID and its claim before it cleans it.
        for (name, cleanup) in &saved.configuration.pending_cleanups {
            if self.unreachable.contains_key(name) {
                self.cleanups.insert(name.clone(), cleanup.clone());
            }
        }

        self.saved = Some(saved);
    }

    /// Adds an emergency stop to the recovered state, without weakening an existing one.
    ///
    /// The stricter stop applies: one with `all` set is stricter than one without, and any stop is
    /// stricter than `None`. If they are equally strict, `stop` replaces the existing one.
    pub fn add_stop(&mut self, stop: Option<&EmergencyStop>) {
        if self.stop.as_ref().map(|stop| stop.all) <= stop.map(|stop| stop.all) {
            self.stop = stop.cloned();
        }
    }

    pub fn pool_of(&self, server: &ServerName) -> Option<&Pool> {
        let mut pools = self.pools.values().map(|recovered| &recovered.pool);
        pools.find(|pool| pool.members.contains_key(server))
    }

    fn add_conflict(&mut self, subject: &impl ToString, finding: String, resolution: &str) {
        self.conflicts.push(Conflict {
            subject: subject.to_string(),
            finding,
            resolution: resolution.to_owned(),
        });
    }

    /// Restores maintenance windows, quarantines and the emergency stop from the backups.
    ///
    /// These records only hold work back, so any backup may supply them, except for a server of
    /// another pool.
    fn merge_holds(&mut self, evidence: &Evidence) {
        let claims = evidence.claimed().map(|host| (host.name, host.pool));
        let mut owners: BTreeMap<ServerName, PoolName> = claims.collect();
        for (name, recovered) in &self.pools {
            let members = recovered.pool.members.keys();
            owners.extend(members.map(|member| (member.clone(), name.clone())));
        }

        // Oldest first, so that newer records overwrite older ones.
        let mut backups: Vec<_> = evidence.backups.iter().collect();
        backups.sort_by_key(|(_, backup)| backup.revision);
        for (pool, backup) in backups {
            let state = &backup.file.state;
            let may_hold = |name: &ServerName| owners.get(name).is_none_or(|owner| owner == pool);

            for (name, window) in &state.maintenance {
                if may_hold(name) {
                    self.maintenance.insert(name.clone(), window.clone());
                }
            }

            for (name, quarantine) in &state.quarantined {
                // Auto-heal replaces a quarantine's missing capacity in the pool that it names, so
                // one pool's backup must not name another.
                let names_other_pool =
                    quarantine.pool != *pool && self.pools.contains_key(&quarantine.pool);
                if may_hold(name) && !names_other_pool {
                    self.quarantined.insert(name.clone(), quarantine.clone());
                }
            }

            // Of several, keep the one that halts the most.
            self.add_stop(state.stop.as_ref());
        }
    }

    /// Reports hosts that are renamed, recently changed, busy, unreachable or foreign.
    fn review_hosts(&mut self, evidence: &Evidence) {
        let mut valid_claims = BTreeSet::new();
        for claimed in evidence.claimed() {
            let listed = &claimed.host.server.name;
            valid_claims.insert(listed);
            if claimed.name != *listed {
                let finding = format!("named {listed} in the inventory");
                self.add_conflict(
                    &claimed.name,
                    finding,
                    "keeps its node name; the other name is shown as a duplicate",
                );
            }

            if let Some(idle) = idle_secs(&claimed, evidence.at)
                && idle < RECENT_ACTIVITY_SECS
            {
                self.recent_activity.insert(claimed.name, idle);
            }
        }

        let unit_prefix = format!("pooldeck-{}-", evidence.fleet);
        for (name, host) in &evidence.servers {
            let mut units = host.history.running_units.iter();
            if let Some(unit) = units.find(|unit| unit.starts_with(&unit_prefix)) {
                self.busy.insert(name.clone(), unit.clone());
            }

            if let Err(error) = &host.facts
                && self.pool_of(name).is_none()
            {
                self.unreachable.insert(name.clone(), error.clone());
            }

            let Some(claim) = host.claim() else { continue };
            if !claim.belongs_to(&evidence.fleet) {
                self.foreign.insert(name.clone(), claim.describe());
            } else if !valid_claims.contains(name) {
                let finding = format!("has an invalid claim for pool `{}`", claim.pool);
                self.add_conflict(name, finding, LEFT_TO_OPERATOR);
            }
        }
    }
}

/// Returns the seconds since the host's last step, or else since its claim was written.
fn idle_secs(claimed: &ClaimedHost<'_>, now: Timestamp) -> Option<u64> {
    if let Some(seconds) = claimed.host.history.idle_secs {
        return Some(seconds);
    }
    let claimed_at: Timestamp = claimed.claim.at.parse().ok()?;
    u64::try_from(now.duration_since(claimed_at).as_secs()).ok()
}

/// The evidence about one pool.
struct PoolEvidence<'a> {
    evidence: &'a Evidence,
    name: &'a PoolName,
    backup: Option<&'a BackupPool>,
    /// The reachable hosts whose claims name this pool.
    claimed: Vec<ClaimedHost<'a>>,
}

/// What the evidence says about a pool's control plane.
enum ControlPlaneState<'a> {
    Responding(&'a ClusterDescription),
    /// The API server was unreachable; contains the connection error.
    Unreachable(String),
    /// The hosts confirm that it no longer exists.
    Gone,
    /// It no longer exists, provided that the backup lists all of its hosts.
    GoneAccordingToBackup,
}

impl ControlPlaneState<'_> {
    fn on_unreachable_servers(names: &[&str]) -> Self {
        Self::Unreachable(format!(
            "its control plane may be on an unreachable server: {}",
            names.join(", ")
        ))
    }
}

/// A pool's members, and the sources that confirm each of them.
#[derive(Default)]
struct Members {
    records: BTreeMap<ServerName, Member>,
    sources: BTreeMap<ServerName, Vec<EvidenceSource>>,
}

impl Members {
    fn insert(&mut self, name: &ServerName, member: Member, sources: Vec<EvidenceSource>) {
        self.records.insert(name.clone(), member);
        self.sources.insert(name.clone(), sources);
    }

    fn control_planes(&self) -> impl Iterator<Item = (&ServerName, &Member)> {
        self.records
            .iter()
            .filter(|(_, member)| member.role == Role::ControlPlane)
    }
}

impl<'a> PoolEvidence<'a> {
    /// Adds the pool, or what remains of it, to `recovery`. Returns the reason if it cannot.
    fn rebuild(&self, recovery: &mut Recovery) -> Result<(), String> {
        self.require_unique_claims()?;

        match self.control_plane()? {
            ControlPlaneState::Responding(cluster) => {
                self.rebuild_from_cluster(cluster, recovery)?;
            }
            ControlPlaneState::Unreachable(reason) => {
                let backup = self.backup.ok_or(reason)?;
                self.rebuild_from_backup(backup, recovery)?;
            }
            // Cleaning these nodes would stop the pods that a restore can still take over.
            ControlPlaneState::Gone
                if self.claimed.iter().any(|host| host.facts.runs_kubelet()) =>
            {
                let finding = format!(
                    "has no control plane left (see {})",
                    shell!("pooldeck pool restore {}", self.name)
                );
                self.leave_to_operator(&finding, recovery);
            }
            ControlPlaneState::Gone => self.dissolve(recovery),
            // A backup can be forged, so it must not cause a cleanup.
            ControlPlaneState::GoneAccordingToBackup => {
                self.leave_to_operator("has no known control plane", recovery);
            }
        }
        Ok(())
    }

    /// Rebuilds the pool from its API server's description, or dissolves it if it never ran.
    fn rebuild_from_cluster(
        &self,
        cluster: &ClusterDescription,
        recovery: &mut Recovery,
    ) -> Result<(), String> {
        self.require_complete_adoption(cluster)?;
        let mut joined = cluster
            .nodes
            .iter()
            .filter(|node| self.has_joined(cluster, node))
            .peekable();

        // If no node has joined, the create never finished and no workload can have run. Believe
        // that only if every installed control plane has answered, and any backup shows an open run.
        if joined.peek().is_none()
            && self.unresponsive_control_planes().next().is_none()
            && self.backup.is_none_or(|backup| !backup.changing.is_empty())
        {
            self.dissolve(recovery);
            return Ok(());
        }
        if !joined.any(|node| node.role == Role::ControlPlane) {
            return Err("no control-plane node has finished joining".to_owned());
        }

        let members = self.members_from_cluster(cluster, recovery);
        self.add_pool(
            EvidenceSource::Cluster,
            &cluster.settings,
            members,
            recovery,
        )
    }

    /// Rebuilds a pool whose API server is unreachable.
    fn rebuild_from_backup(
        &self,
        backup: &BackupPool,
        recovery: &mut Recovery,
    ) -> Result<(), String> {
        // An adoption claims the control planes last, and it may be the run that was open.
        if backup.settings.adopted
            && !self.claimed.iter().any(ClaimedHost::is_control_plane)
            && !backup.changing.is_empty()
        {
            return Err(
                "its adoption may not have finished: no control plane has a claim".to_owned(),
            );
        }

        self.report_stopped_control_plane(recovery);
        let members = self.members_from_backup(backup, recovery);
        self.add_pool(EvidenceSource::Backup, &backup.settings, members, recovery)
    }

    /// Builds the pool's record from the `settings` and `members` that `source` gave, and adds it to
    /// `recovery`.
    ///
    /// The pool is protected and has default settings until [`Recovery::configure`] restores them.
    fn add_pool(
        &self,
        source: EvidenceSource,
        settings: &ClusterSettings,
        members: Members,
        recovery: &mut Recovery,
    ) -> Result<(), String> {
        let control_plane = members
            .control_planes()
            .find_map(|(name, member)| {
                self.evidence
                    .host_of(&member.machine)
                    .or_else(|| self.evidence.servers.get(name))
            })
            .ok_or("none of its control planes was found")?;

        let adopted = self.is_adopted(settings);
        let mut pool = Pool {
            name: self.name.clone(),
            desired: Size::default(),
            control_planes: self.desired_control_planes(&members),
            scheduling: self
                .backup
                .map(|backup| backup.scheduling.clone())
                .unwrap_or_default(),
            endpoint: settings.endpoint.clone(),
            adopted,
            external_etcd: settings.external_etcd,
            version: settings.version.clone(),
            pod_cidr: settings.pod_cidr,
            service_cidr: settings.service_cidr,
            // pooldeck never manages the CNI of an adopted cluster, whatever its labels say.
            cni: if adopted { Cni::None } else { settings.cni },
            flannel: settings.flannel,
            addons: addon::from_untrusted(&settings.addons, &AddonCatalog::default()),
            // Packages run as root on every server that joins later, so the repository settings
            // must come from the inventory.
            repos: control_plane.server.repos.clone(),
            settings: PoolSettings {
                env: self.backup.and_then(|backup| backup.env.clone()),
                ..PoolSettings::initial(adopted)
            },
            schedules: BTreeMap::new(),
            adjustment: None,
            security: PoolSecurity::UNKNOWN,
            generation: recovery.revision,
            members: members.records,
        };

        if source == EvidenceSource::Backup {
            self.require_confirmed_endpoint(&pool)?;
        }
        pool.desired = match self.backup {
            Some(backup) => backup.desired,
            None => pool.installed_capacity().into(),
        };

        let recovered = RecoveredPool {
            pool,
            source,
            size_inferred: self.backup.is_none(),
            member_sources: members.sources,
            untrusted_addons: settings.addons.clone(),
        };
        recovery.pools.insert(self.name.clone(), recovered);
        Ok(())
    }

    /// Returns whether the settings or any claim mark the pool as adopted.
    ///
    /// A forged claim can only turn this on, which makes recovery and automation more cautious.
    fn is_adopted(&self, settings: &ClusterSettings) -> bool {
        settings.adopted || self.claimed.iter().any(|host| host.claim.is_adopted())
    }

    /// Returns the backup's number of control planes, or else the smallest valid one that includes
    /// every member.
    fn desired_control_planes(&self, members: &Members) -> u8 {
        if let Some(backup) = self.backup
            && CONTROL_PLANES.contains(&backup.control_planes)
        {
            return backup.control_planes;
        }
        Create::control_planes_for(members.control_planes().count())
    }

    /// Fails unless a member's kubeconfig has the endpoint, because nodes may later be pointed at it.
    fn require_confirmed_endpoint(&self, pool: &Pool) -> Result<(), String> {
        let url = format!("https://{}", pool.api());
        let uses_it = |host: &ClaimedHost<'_>| host.facts.cluster.as_ref() == Some(&url);
        if pool.endpoint == Endpoint::Hosts || self.claimed.iter().any(uses_it) {
            return Ok(());
        }
        Err(format!(
            "its API server is unreachable, and no member uses the backup's endpoint {url}"
        ))
    }

    /// Fails if an adoption was interrupted. It claims the control planes last, so it is complete if
    /// they all have a claim.
    fn require_complete_adoption(&self, cluster: &ClusterDescription) -> Result<(), String> {
        if !self.is_adopted(&cluster.settings) {
            return Ok(());
        }

        for node in &cluster.nodes {
            if node.role == Role::ControlPlane
                && let Some(host) = self.evidence.host_of(&node.machine)
                && host.claim().is_none()
            {
                return Err(format!(
                    "its adoption did not finish: control plane {} has no claim",
                    node.name
                ));
            }
        }
        Ok(())
    }

    /// Returns whether the node has finished joining the cluster.
    fn has_joined(&self, cluster: &ClusterDescription, node: &NodeDescription) -> bool {
        if node.joined {
            return true;
        }
        if node.role != Role::ControlPlane {
            return false;
        }

        // An adopted control plane lacks the annotation that pooldeck's own joins end with.
        let host = self.evidence.host_of(&node.machine);
        match host.and_then(HostEvidence::claim) {
            Some(claim) => claim.is_adopted(),
            None => self.is_adopted(&cluster.settings),
        }
    }

    /// Fails if a claimed host may be using the name or machine ID of another host.
    fn require_unique_claims(&self) -> Result<(), String> {
        let all: Vec<_> = self.evidence.claimed().collect();
        for host in &self.claimed {
            let listed = &host.host.server.name;
            let name = &host.name;
            if let Some(other) = all.iter().find(|other| host.collides_with(other)) {
                let other = &other.host.server.name;
                return Err(format!(
                    "{listed} and {other} report the same node name or machine ID"
                ));
            }

            // An unreachable server cannot dispute a claim to its name.
            let entry = self.evidence.servers.get(name);
            if entry.is_some_and(|entry| entry.facts.is_err()) {
                return Err(format!(
                    "{listed} reports the name of unreachable server {name}"
                ));
            }
        }
        Ok(())
    }

    /// Returns the installed control planes that did not describe their cluster. While there is
    /// one, the host that did describe it may be an impostor.
    fn unresponsive_control_planes(&self) -> impl Iterator<Item = &ClaimedHost<'a>> {
        self.claimed
            .iter()
            .filter(|host| host.is_control_plane() && self.may_hold_unknown_cluster(host))
    }

    /// Returns whether the host has control-plane files but gave no description of its cluster.
    fn may_hold_unknown_cluster(&self, host: &ClaimedHost<'_>) -> bool {
        let description = self.evidence.clusters.get(&host.host.server.name);
        has_control_plane_files(host.facts) && description.is_none_or(Result::is_err)
    }

    /// Fails if the description repeats a node name or omits an unresponsive control plane.
    fn verify_cluster(
        &self,
        source: &ServerName,
        cluster: &ClusterDescription,
    ) -> Result<(), String> {
        let mut names = BTreeSet::new();
        if let Some(node) = cluster.nodes.iter().find(|node| !names.insert(&node.name)) {
            return Err(format!("{source} lists node {} twice", node.name));
        }

        for host in self.unresponsive_control_planes() {
            let name = &host.name;
            if cluster
                .node_of(host.machine)
                .is_none_or(|node| node.name != *name)
            {
                return Err(format!(
                    "control plane {name} is missing from the cluster that {source} describes"
                ));
            }
        }
        Ok(())
    }

    /// Determines the state of the pool's control plane from the hosts that are claimed as one. If
    /// none has one, it looks at the other servers too, because `Gone` can lead to cleanups.
    ///
    /// Fails if the hosts that are claimed as control planes contradict each other.
    fn control_plane(&self) -> Result<ControlPlaneState<'a>, String> {
        let mut responding: Option<(&ServerName, &ClusterDescription)> = None;
        let mut failure = None;
        let mut installed = false;
        for claimed in self.claimed.iter().filter(|host| host.is_control_plane()) {
            let name = &claimed.host.server.name;
            installed |= has_control_plane_files(claimed.facts);
            match self.evidence.clusters.get(name) {
                Some(Ok(cluster)) => {
                    let (first, expected) = *responding.get_or_insert((name, cluster));
                    if cluster != expected {
                        return Err(format!(
                            "control planes {first} and {name} describe different clusters"
                        ));
                    }
                }
                Some(Err(error)) => {
                    failure = Some(format!("failed to query the API server on {name}: {error}"));
                }
                None => failure = Some(format!("the API server on {name} was not queried")),
            }
        }

        if let Some((source, cluster)) = responding {
            self.verify_cluster(source, cluster)?;
            return Ok(ControlPlaneState::Responding(cluster));
        }

        // No API server responded. A claimed control plane without its files was reset or never
        // initialized, so then only another one can be left.
        let missing = self.missing_control_planes();
        match failure {
            Some(reason) if installed => return Ok(ControlPlaneState::Unreachable(reason)),
            Some(_) if !missing.is_empty() => {
                return Ok(ControlPlaneState::on_unreachable_servers(&missing));
            }
            _ => (),
        }

        // No claimed host has a control plane, so look for one among the others.
        if let Some(name) = self.unclaimed_control_plane() {
            let reason = format!("{name} has its control-plane files but no matching claim");
            return Ok(ControlPlaneState::Unreachable(reason));
        }
        if !missing.is_empty() {
            return Ok(ControlPlaneState::on_unreachable_servers(&missing));
        }

        // Any offline server could be the control plane, unless the backup says otherwise.
        let offline: Vec<_> = self
            .evidence
            .servers
            .iter()
            .filter(|(_, host)| host.facts.is_err())
            .map(|(name, _)| name.as_str())
            .collect();
        if offline.is_empty() {
            Ok(ControlPlaneState::Gone)
        } else if self.backup.is_some() {
            Ok(ControlPlaneState::GoneAccordingToBackup)
        } else {
            Ok(ControlPlaneState::on_unreachable_servers(&offline))
        }
    }

    /// Returns the backup's control planes whose machines are not among the reachable hosts.
    fn missing_control_planes(&self) -> Vec<&'a str> {
        let Some(backup) = self.backup else {
            return Vec::new();
        };
        backup
            .members
            .iter()
            .filter(|(_, member)| {
                member.role == Role::ControlPlane
                    && self.evidence.host_of(&member.machine).is_none()
            })
            .map(|(name, _)| name.as_str())
            .collect()
    }

    /// Finds a host with control-plane files that uses the pool's API endpoint, whatever its claim.
    fn unclaimed_control_plane(&self) -> Option<&ServerName> {
        for (name, host) in &self.evidence.servers {
            if let Ok(facts) = &host.facts
                && has_control_plane_files(facts)
                && let Some(url) = &facts.cluster
                && self.is_own_endpoint(url)
            {
                return Some(name);
            }
        }
        None
    }

    /// Returns whether `url` has the pool's internal name, or one of its claimed hosts uses it.
    fn is_own_endpoint(&self, url: &str) -> bool {
        url.starts_with(&format!("https://{}.pooldeck.internal:", self.name))
            || self
                .claimed
                .iter()
                .any(|host| host.facts.cluster.as_deref() == Some(url))
    }

    /// Reports a conflict if the kubelet is stopped on all claimed control planes.
    ///
    /// A destroy stops the kubelets, and the backup may predate it.
    fn report_stopped_control_plane(&self, recovery: &mut Recovery) {
        let mut hosts = self
            .claimed
            .iter()
            .filter(|host| host.is_control_plane())
            .peekable();
        if hosts.peek().is_some() && !hosts.any(|host| host.facts.runs_kubelet()) {
            let resolution = format!(
                "kept; run `systemctl enable --now kubelet` there, or {}",
                shell!("pooldeck pool destroy {} --without-drain", self.name)
            );
            recovery.add_conflict(
                self.name,
                "the kubelet is stopped on its control plane".to_owned(),
                &resolution,
            );
        }
    }

    /// Returns the cluster's verified nodes as members. Hosts that were left half joined or half
    /// removed get a cleanup, or a conflict if that is unsafe.
    fn members_from_cluster(
        &self,
        cluster: &ClusterDescription,
        recovery: &mut Recovery,
    ) -> Members {
        let pool = self.name;

        let mut members = Members::default();
        for node in &cluster.nodes {
            let Some(sources) = self.verify_node(node, recovery) else {
                continue;
            };
            if let Some(member) = self.member(cluster, node) {
                members.insert(&node.name, member, sources);
            } else if let Some(host) = self
                .claimed
                .iter()
                .find(|host| *host.machine == node.machine)
            {
                self.schedule_cleanup(host, "its join did not finish", recovery);
            } else {
                recovery.add_conflict(
                    &node.name,
                    format!("node of pool {pool} that did not finish joining"),
                    LEFT_TO_OPERATOR,
                );
            }
        }

        // A claimed host without a Node is cleaned, unless it may run pods or a node has its name.
        for host in &self.claimed {
            if cluster.node_of(host.machine).is_some() {
                continue;
            }
            if host.facts.runs_kubelet() {
                let finding =
                    format!("claimed for pool {pool} and running a kubelet, but not a node of it");
                recovery.add_conflict(&host.name, finding, LEFT_TO_OPERATOR);
            } else if cluster.nodes.iter().all(|node| node.name != host.name) {
                self.schedule_cleanup(host, "claimed but not a node", recovery);
            }
        }

        members
    }

    /// Checks a node against its host's claim and the other clusters. Returns the sources that
    /// confirm its membership, or `None` after reporting why it is rejected.
    fn verify_node(
        &self,
        node: &NodeDescription,
        recovery: &mut Recovery,
    ) -> Option<Vec<EvidenceSource>> {
        let evidence = self.evidence;
        let name = &node.name;
        let finding = |detail: &str| format!("node of pool {}, but {detail}", self.name);
        let host = evidence.host_of(&node.machine);

        if let Some(objection) = self.membership_objection(node, host, recovery) {
            recovery.add_conflict(name, finding(&objection), LEFT_TO_OPERATOR);
            return None;
        }
        if host.and_then(HostEvidence::claim).is_some() {
            return Some(vec![EvidenceSource::Cluster, EvidenceSource::Claim]);
        }

        // No claim confirms the node. The cluster alone is enough if the inventory has the server.
        let kept = "kept as a member; steps on it fail until this is fixed";
        match (host, evidence.servers.get(name)) {
            (Some(_), _) => recovery.add_conflict(name, finding("it has no claim"), kept),
            (None, Some(listed)) if listed.facts.is_ok() => {
                recovery.add_conflict(name, finding("its machine ID has changed"), kept);
            }
            // The server is unreachable, so it contradicts nothing.
            (None, Some(_)) => (),
            (None, None) => {
                recovery.unlisted.insert(name.clone(), self.name.clone());
                return None;
            }
        }
        Some(vec![EvidenceSource::Cluster])
    }

    /// Returns why the node may belong to another fleet, pool or machine. `host` is the reachable
    /// host with its machine ID.
    fn membership_objection(
        &self,
        node: &NodeDescription,
        host: Option<&HostEvidence>,
        recovery: &Recovery,
    ) -> Option<String> {
        let evidence = self.evidence;

        // The host's own claim decides between clusters that both list it.
        if let Some(claim) = host.and_then(HostEvidence::claim) {
            if !claim.belongs_to(&evidence.fleet) {
                return Some(claim.describe());
            }
            if claim.pool != self.name.as_str() {
                return Some(format!("claimed for pool `{}`", claim.pool));
            }
        } else if let Some(other) = evidence.other_pool_with(self.name, &node.name, &node.machine) {
            return Some(format!("also of pool {other}"));
        }

        if let Some(mismatch) = evidence.name_mismatch(node) {
            return Some(mismatch);
        }

        let other = recovery.pool_of(&node.name)?;
        Some(format!("also of pool {}", other.name))
    }

    /// Returns whether the backup lists the node's machine as a member that no run was changing.
    fn was_settled_member(&self, node: &NodeDescription) -> bool {
        let Some(backup) = self.backup else {
            return false;
        };
        let member = backup.members.get(&node.name);
        !backup.changing.contains(&node.name)
            && member.is_some_and(|member| member.machine == node.machine)
    }

    /// Builds the member record of a node. Returns `None` if it did not finish joining.
    fn member(&self, cluster: &ClusterDescription, node: &NodeDescription) -> Option<Member> {
        // A worker whose kubelet recreated its Node has the startup taint again.
        let had_joined = node.role == Role::Worker && self.was_settled_member(node);
        if !self.has_joined(cluster, node) && !had_joined {
            return None;
        }

        let host = self.evidence.host_of(&node.machine);
        let probed = host.and_then(|host| Some(host.facts.as_ref().ok()?.capacity));
        Some(Member {
            role: node.role,
            machine: node.machine.clone(),
            address: node.address,
            capacity: probed
                .filter(|size| size.cores > 0 && size.memory.0 > 0)
                .unwrap_or(node.capacity),
        })
    }

    /// Takes the backup's members, except those that a host or another cluster contradicts.
    fn members_from_backup(&self, backup: &BackupPool, recovery: &mut Recovery) -> Members {
        let mut members = Members::default();
        for (name, member) in &backup.members {
            if recovery.pool_of(name).is_some() {
                continue;
            }

            let mut sources = vec![EvidenceSource::Backup];
            if self.claimed.iter().any(|host| host.confirms(name, member)) {
                sources.push(EvidenceSource::Claim);
            } else if self.is_contradicted(name, member) {
                continue;
            } else if !self.evidence.servers.contains_key(name) {
                recovery.unlisted.insert(name.clone(), self.name.clone());
                continue;
            }
            members.insert(name, member.clone(), sources);
        }

        // A backup cannot cause a cleanup, so the hosts that it omits are only reported.
        for host in &self.claimed {
            if members.records.contains_key(&host.name) {
                continue;
            }
            let finding = format!(
                "claimed for pool {}, but the backup disagrees and the API server is unreachable",
                self.name
            );
            recovery.add_conflict(&host.name, finding, LEFT_TO_OPERATOR);
        }

        members
    }

    /// Returns whether the evidence speaks against a member of the backup that no claim confirms:
    /// its host is reachable and would have confirmed it, or another cluster lists it.
    fn is_contradicted(&self, name: &ServerName, member: &Member) -> bool {
        let evidence = self.evidence;
        let is_reachable = evidence.host_of(&member.machine).is_some()
            || evidence
                .servers
                .get(name)
                .is_some_and(|host| host.facts.is_ok());
        is_reachable
            || evidence
                .other_pool_with(self.name, name, &member.machine)
                .is_some()
    }

    /// Handles the hosts left by an interrupted create or destroy.
    fn dissolve(&self, recovery: &mut Recovery) {
        for host in &self.claimed {
            // Such a worker may have pods that were never drained.
            if host.facts.runs_kubelet() && !host.is_control_plane() {
                let finding = format!(
                    "runs a kubelet, but pool {} has no control plane",
                    self.name
                );
                recovery.add_conflict(&host.name, finding, LEFT_TO_OPERATOR);
            } else {
                self.schedule_cleanup(host, "its pool has no control plane", recovery);
            }
        }
    }

    /// Reports every claimed host as a conflict, and withdraws any cleanup that it already has.
    fn leave_to_operator(&self, pool_state: &str, recovery: &mut Recovery) {
        for host in &self.claimed {
            recovery.cleanups.remove(&host.name);
            let finding = format!("claimed for pool {}, which {pool_state}", self.name);
            recovery.add_conflict(&host.name, finding, LEFT_TO_OPERATOR);
        }
    }

    /// Returns why a cleanup could rest on forged evidence or reach a different host.
    fn cleanup_objection(&self, host: &ClaimedHost<'_>) -> Option<String> {
        // An interrupted adoption leaves such a claim on a node of a running cluster.
        if host.claim.is_adopted() {
            return Some("it was adopted".to_owned());
        }

        if self.may_hold_unknown_cluster(host) {
            return Some("it has control-plane files".to_owned());
        }
        if let Some(other) = self.unresponsive_control_planes().next() {
            return Some(format!("control plane {} did not confirm this", other.name));
        }

        let (other, _) = self.evidence.servers.iter().find(|(name, other)| {
            **name != host.host.server.name
                && (**name == host.name || other.machine() == Some(host.machine))
        })?;
        Some(format!("it has the name or machine ID of {other}"))
    }

    /// Adds a pending cleanup, or reports a conflict if that is not safe to run unattended.
    fn schedule_cleanup(&self, host: &ClaimedHost<'_>, reason: &str, recovery: &mut Recovery) {
        if let Some(objection) = self.cleanup_objection(host) {
            let finding = format!("{reason}; however, {objection}");
            recovery.add_conflict(&host.host.server.name, finding, LEFT_TO_OPERATOR);
            return;
        }

        let cleanup = PendingCleanup {
            pool: self.name.clone(),
            machine: host.machine.clone(),
            run: RunId(host.claim.run.parse().unwrap_or(0)),
            since: self.evidence.at,
            reason: format!("{reason} (found by recovery)"),
        };
        recovery.cleanups.insert(host.name.clone(), cleanup);
    }
}

/// Returns whether an API server could start on the host.
fn has_control_plane_files(facts: &Facts) -> bool {
    facts
        .kubernetes
        .iter()
        .any(|mark| mark == "admin.conf" || mark == "manifests")
}
