//! Derives pools, members and pending cleanups from [`Evidence`], without I/O.
//!
//! A cluster's API server is the authority on its members, and each host's claim must agree.
//! The backup stands in only when the API server is unreachable. Cleanups run unattended, so a
//! server whose pool may still be running is left to the operator instead.

use std::collections::{BTreeMap, BTreeSet};

use jiff::Timestamp;
use pooldeck_model::{
    AutomationSettings, Capacity, Claim, Cni, Endpoint, Epoch, Facts, Maintenance, Member,
    PendingCleanup, Pool, PoolName, Quarantine, Role, RunId, ServerName,
    addon::{self, AddonCatalog, Addons},
};
use pooldeck_planner::{ops::Create, plan::procedures::control_planes::CONTROL_PLANES};
use pooldeck_state::store::{Revision, record::EmergencyStop};
use schemars::JsonSchema;
use serde::Serialize;

use super::{
    SavedConfiguration,
    evidence::{
        ClaimedHost, ClusterDescription, Evidence, HostEvidence, NodeDescription, PoolSettings,
    },
    pool_state::BackupPool,
};

/// A step this recent suggests that the previous controller is still running.
const RECENT_ACTIVITY_SECS: u64 = 900;

const LEFT_TO_OPERATOR: &str = "not added to a pool or cleaned; inspect the server";

/// The rebuilt state and everything that the operator should review before it is written.
#[derive(Debug, Clone)]
pub struct Recovery {
    /// The next controller gets a higher epoch than this.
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
    /// Servers that still run a step of the previous controller, with its unit name.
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
            backup: evidence.backups.get(name).map(|it| &it.file.state.pool),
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
    // A host can put a member's name into its own claim.
    for name in recovery
        .pools
        .values()
        .flat_map(|recovered| recovered.pool.members.keys())
    {
        recovery.cleanups.remove(name);
    }
    recovery.merge_holds(evidence);
    recovery.review_hosts(evidence);
    recovery
}

/// Rounds up to the next thousand, because the previous controller may still be counting.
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
            // Without the tokens, a quota that limited the pool would be lost.
            let autoscale = &mut recovered.pool.automation.autoscale;
            if saved.configuration.tokens.is_none()
                && *autoscale == pooldeck_model::AutomationMode::Auto
            {
                *autoscale = pooldeck_model::AutomationMode::Propose;
            }
            recovered.pool.addons =
                addon::from_untrusted(&recovered.untrusted_addons, &saved.configuration.addons);
        }
        self.saved = Some(saved);
    }

    /// Adds an emergency stop to the recovered state, without weakening an existing one.
    ///
    /// The stricter stop applies: one with `all` set is stricter than one without, and any stop is
    /// stricter than `None`. If they are equally strict, `stop` replaces the existing one.
    pub fn add_stop(&mut self, stop: Option<&EmergencyStop>) {
        if self.stop.as_ref().map(|it| it.all) <= stop.map(|it| it.all) {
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

    /// Takes the records that only hold work back from each backup, except those about a server of
    /// another pool.
    fn merge_holds(&mut self, evidence: &Evidence) {
        let claims = evidence.claimed().map(|host| (host.name, host.pool));
        let mut owners: BTreeMap<ServerName, PoolName> = claims.collect();
        for (name, recovered) in &self.pools {
            let members = recovered.pool.members.keys();
            owners.extend(members.map(|member| (member.clone(), name.clone())));
        }
        let mut backups: Vec<_> = evidence.backups.iter().collect();
        backups.sort_by_key(|(_, backup)| backup.revision);
        for (pool, backup) in backups {
            let state = &backup.file.state;
            let may_hold = |name: &ServerName| owners.get(name).is_none_or(|it| it == pool);
            for (name, window) in state.maintenance.iter().filter(|(it, _)| may_hold(it)) {
                self.maintenance.insert(name.clone(), window.clone());
            }
            for (name, quarantine) in state.quarantined.iter().filter(|(it, _)| may_hold(it)) {
                // Auto-heal replaces a quarantine's missing capacity in the pool that it names.
                if quarantine.pool == *pool || !self.pools.contains_key(&quarantine.pool) {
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
            let idle = claimed.host.history.idle_secs.or_else(|| {
                let at: Timestamp = claimed.claim.at.parse().ok()?;
                u64::try_from(evidence.at.duration_since(at).as_secs()).ok()
            });
            if let Some(idle) = idle.filter(|idle| *idle < RECENT_ACTIVITY_SECS) {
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

/// The evidence about one pool.
struct PoolEvidence<'a> {
    evidence: &'a Evidence,
    name: &'a PoolName,
    backup: Option<&'a BackupPool>,
    claimed: Vec<ClaimedHost<'a>>,
}

enum ControlPlaneState<'a> {
    Responding(&'a ClusterDescription),
    /// The API server was unreachable; contains the connection error.
    Unreachable(String),
    /// The hosts confirm that it no longer exists.
    Gone,
    /// It no longer exists, provided that the backup lists all of its hosts.
    GoneAccordingToBackup,
}

type Members = BTreeMap<ServerName, (Member, Vec<EvidenceSource>)>;

impl<'a> PoolEvidence<'a> {
    /// Adds the pool, or what remains of it, to `recovery`. Returns the reason if it cannot.
    fn rebuild(&self, recovery: &mut Recovery) -> Result<(), String> {
        self.require_unique_claims()?;
        let (source, settings, members) = match self.control_plane()? {
            ControlPlaneState::Responding(cluster) => {
                self.require_complete_adoption(cluster)?;
                let mut joined = cluster
                    .nodes
                    .iter()
                    .filter(|node| self.has_joined(cluster, node));
                // If no node has joined, the create never finished and no workload can have run.
                if joined.clone().next().is_none()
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
                (EvidenceSource::Cluster, &cluster.settings, members)
            }
            ControlPlaneState::Unreachable(reason) => {
                let backup = self.backup.ok_or(reason)?;
                if backup.settings.adopted
                    && !self.claimed.iter().any(ClaimedHost::is_control_plane)
                    && !backup.changing.is_empty()
                {
                    return Err(
                        "its adoption may not have finished: no control plane has a claim"
                            .to_owned(),
                    );
                }
                self.report_stopped_control_plane(recovery);
                let members = self.members_from_backup(backup, recovery);
                (EvidenceSource::Backup, &backup.settings, members)
            }
            // Cleaning these nodes would stop the pods that a restore can still take over.
            ControlPlaneState::Gone if self.claimed.iter().any(|it| it.facts.runs_kubelet()) => {
                let finding = format!(
                    "has no control plane left (see `pooldeck pool restore {}`)",
                    self.name
                );
                self.leave_to_operator(&finding, recovery);
                return Ok(());
            }
            ControlPlaneState::Gone => {
                self.dissolve(recovery);
                return Ok(());
            }
            ControlPlaneState::GoneAccordingToBackup => {
                self.leave_to_operator("has no known control plane", recovery);
                return Ok(());
            }
        };
        let control_plane = members
            .iter()
            .filter(|(_, (member, _))| member.role == Role::ControlPlane)
            .find_map(|(name, (member, _))| {
                self.evidence
                    .host_of(&member.machine)
                    .or_else(|| self.evidence.servers.get(name))
            })
            .ok_or("none of its control planes was found")?;
        let adopted = self.is_adopted(settings);
        let mut pool = Pool {
            name: self.name.clone(),
            desired: Capacity::default(),
            control_planes: self.desired_control_planes(&members),
            scheduling: self
                .backup
                .map(|it| it.scheduling.clone())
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
            // Whoever chooses the repositories gets root on every server that joins later.
            repos: control_plane.server.repos.clone(),
            env: self.backup.and_then(|backup| backup.env.clone()),
            protected: true,
            automation: AutomationSettings::initial(adopted),
            patching: pooldeck_model::pool::patching::PatchingSettings::default(),
            backups: None,
            usage_label: None,
            schedules: BTreeMap::new(),
            resized_by_schedule: false,
            loans: BTreeMap::new(),
            security: pooldeck_model::pool::security::PoolSecurity::UNKNOWN,
            generation: recovery.revision,
            members: BTreeMap::new(),
        };
        if source == EvidenceSource::Backup {
            self.require_confirmed_endpoint(&pool)?;
        }
        let mut member_sources = BTreeMap::new();
        for (name, (member, sources)) in members {
            member_sources.insert(name.clone(), sources);
            pool.members.insert(name, member);
        }
        pool.desired = self
            .backup
            .map_or_else(|| pool.capacity(), |backup| backup.desired);
        let recovered = RecoveredPool {
            pool,
            source,
            size_inferred: self.backup.is_none(),
            member_sources,
            untrusted_addons: settings.addons.clone(),
        };
        recovery.pools.insert(self.name.clone(), recovered);
        Ok(())
    }

    /// A forged claim can only turn this on, which makes recovery and automation more cautious.
    fn is_adopted(&self, settings: &PoolSettings) -> bool {
        settings.adopted || self.claimed.iter().any(|host| host.claim.is_adopted())
    }

    /// The backup's count, or else the smallest valid one that includes every member.
    fn desired_control_planes(&self, members: &Members) -> u8 {
        let present = members
            .values()
            .filter(|(it, _)| it.role == Role::ControlPlane);
        let desired = self.backup.map(|backup| backup.control_planes);
        desired
            .filter(|count| CONTROL_PLANES.contains(count))
            .unwrap_or_else(|| Create::control_planes_for(present.count()))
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

    /// An adoption claims the control planes last, so it is complete if they all have a claim.
    fn require_complete_adoption(&self, cluster: &ClusterDescription) -> Result<(), String> {
        let is_unclaimed = |node: &&NodeDescription| {
            let host = self.evidence.host_of(&node.machine);
            node.role == Role::ControlPlane && host.is_some_and(|host| host.claim().is_none())
        };
        match cluster.nodes.iter().find(is_unclaimed) {
            Some(node) if self.is_adopted(&cluster.settings) => Err(format!(
                "its adoption did not finish: control plane {} has no claim",
                node.name
            )),
            _ => Ok(()),
        }
    }

    /// An adopted control plane lacks the annotation that pooldeck's own joins end with.
    fn has_joined(&self, cluster: &ClusterDescription, node: &NodeDescription) -> bool {
        let claim = self
            .evidence
            .host_of(&node.machine)
            .and_then(HostEvidence::claim);
        node.joined
            || node.role == Role::ControlPlane
                && claim.map_or_else(|| self.is_adopted(&cluster.settings), Claim::is_adopted)
    }

    /// Fails if a claimed host may be using the name or machine ID of another host.
    fn require_unique_claims(&self) -> Result<(), String> {
        let all: Vec<_> = self.evidence.claimed().collect();
        for host in &self.claimed {
            let (listed, name) = (&host.host.server.name, &host.name);
            if let Some(other) = all.iter().find(|other| host.collides_with(other)) {
                let other = &other.host.server.name;
                return Err(format!(
                    "{listed} and {other} report the same node name or machine ID"
                ));
            }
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

    /// Fails if the hosts that are claimed as control planes contradict each other.
    fn control_plane(&self) -> Result<ControlPlaneState<'a>, String> {
        let mut responding: Option<(&ServerName, &ClusterDescription)> = None;
        let (mut failure, mut installed) = (None, false);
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
        let unreachable = |names: Vec<&str>| {
            let reason = format!(
                "its control plane may be on an unreachable server: {}",
                names.join(", ")
            );
            (!names.is_empty()).then_some(ControlPlaneState::Unreachable(reason))
        };
        let backed_up = self.backup.iter().flat_map(|backup| &backup.members);
        let missing = backed_up.filter(|(_, member)| {
            member.role == Role::ControlPlane && self.evidence.host_of(&member.machine).is_none()
        });
        let missing = unreachable(missing.map(|(name, _)| name.as_str()).collect());
        match failure {
            Some(reason) if installed => return Ok(ControlPlaneState::Unreachable(reason)),
            // A claimed control plane without its files was reset or never initialized.
            Some(_) => return Ok(missing.unwrap_or(ControlPlaneState::Gone)),
            None => (),
        }
        if let Some(name) = self.unclaimed_control_plane() {
            let reason = format!("{name} has its control-plane files but no matching claim");
            return Ok(ControlPlaneState::Unreachable(reason));
        }
        let offline = self
            .evidence
            .servers
            .iter()
            .filter(|(_, host)| host.facts.is_err());
        let offline = unreachable(offline.map(|(name, _)| name.as_str()).collect());
        Ok(match (missing, offline) {
            (None, None) => ControlPlaneState::Gone,
            (None, Some(_)) if self.backup.is_some() => ControlPlaneState::GoneAccordingToBackup,
            (Some(state), _) | (None, Some(state)) => state,
        })
    }

    fn unclaimed_control_plane(&self) -> Option<&ServerName> {
        let endpoint = format!("https://{}.pooldeck.internal:", self.name);
        let is_ours = |url: &String| {
            url.starts_with(&endpoint)
                || self
                    .claimed
                    .iter()
                    .any(|host| host.facts.cluster.as_ref() == Some(url))
        };
        self.evidence.servers.iter().find_map(|(name, host)| {
            let facts = host.facts.as_ref().ok()?;
            (has_control_plane_files(facts) && is_ours(facts.cluster.as_ref()?)).then_some(name)
        })
    }

    /// A destroy stops the kubelets, and the backup may predate it.
    fn report_stopped_control_plane(&self, recovery: &mut Recovery) {
        let mut hosts = self
            .claimed
            .iter()
            .filter(|host| host.is_control_plane())
            .peekable();
        if hosts.peek().is_some() && !hosts.any(|host| host.facts.runs_kubelet()) {
            let resolution = format!(
                "kept; run `systemctl enable --now kubelet` there, or `pooldeck pool destroy {} --without-drain`",
                self.name
            );
            recovery.add_conflict(
                self.name,
                "the kubelet is stopped on its control plane".to_owned(),
                &resolution,
            );
        }
    }

    fn members_from_cluster(
        &self,
        cluster: &ClusterDescription,
        recovery: &mut Recovery,
    ) -> Members {
        let pool = self.name;
        let mut members = Members::new();
        for node in &cluster.nodes {
            let Some(sources) = self.verify_node(node, recovery) else {
                continue;
            };
            if let Some(member) = self.member(cluster, node) {
                members.insert(node.name.clone(), (member, sources));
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
        for host in self
            .claimed
            .iter()
            .filter(|host| cluster.node_of(host.machine).is_none())
        {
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
        let (evidence, name) = (self.evidence, &node.name);
        let finding = |detail: &str| format!("node of pool {}, but {detail}", self.name);
        let host = evidence.host_of(&node.machine);
        let claim = host.and_then(HostEvidence::claim);
        let objection = match claim {
            Some(claim) if !claim.belongs_to(&evidence.fleet) => Some(claim.describe()),
            Some(claim) if claim.pool != self.name.as_str() => {
                Some(format!("claimed for pool `{}`", claim.pool))
            }
            Some(_) => None,
            None => evidence
                .other_pool_with(self.name, name, &node.machine)
                .map(|other| format!("also of pool {other}")),
        };
        let objection = objection
            .or_else(|| evidence.name_mismatch(node))
            .or_else(|| {
                recovery
                    .pool_of(name)
                    .map(|other| format!("also of pool {}", other.name))
            });
        if let Some(objection) = objection {
            recovery.add_conflict(name, finding(&objection), LEFT_TO_OPERATOR);
            return None;
        }
        if claim.is_some() {
            return Some(vec![EvidenceSource::Cluster, EvidenceSource::Claim]);
        }
        let kept = "kept as a member; steps on it fail until this is fixed";
        match (host, evidence.servers.get(name)) {
            (Some(_), _) => recovery.add_conflict(name, finding("it has no claim"), kept),
            (None, Some(listed)) if listed.facts.is_ok() => {
                recovery.add_conflict(name, finding("its machine ID has changed"), kept);
            }
            (None, Some(_)) => (),
            (None, None) => {
                recovery.unlisted.insert(name.clone(), self.name.clone());
                return None;
            }
        }
        Some(vec![EvidenceSource::Cluster])
    }

    /// Returns `None` for a node that did not finish joining.
    fn member(&self, cluster: &ClusterDescription, node: &NodeDescription) -> Option<Member> {
        let backup = self
            .backup
            .filter(|backup| !backup.changing.contains(&node.name));
        let previous = backup.and_then(|backup| backup.members.get(&node.name));
        let previous = previous.filter(|member| member.machine == node.machine);
        // A worker whose kubelet recreated its Node has the startup taint again.
        if !(self.has_joined(cluster, node) || node.role == Role::Worker && previous.is_some()) {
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
        let evidence = self.evidence;
        let mut members = Members::new();
        for (name, member) in &backup.members {
            let mut sources = vec![EvidenceSource::Backup];
            if recovery.pool_of(name).is_some() {
                continue;
            }
            if self.claimed.iter().any(|host| host.confirms(name, member)) {
                sources.push(EvidenceSource::Claim);
            } else if evidence.host_of(&member.machine).is_some()
                || evidence
                    .servers
                    .get(name)
                    .is_some_and(|host| host.facts.is_ok())
                || evidence
                    .other_pool_with(self.name, name, &member.machine)
                    .is_some()
            {
                continue;
            } else if !evidence.servers.contains_key(name) {
                recovery.unlisted.insert(name.clone(), self.name.clone());
                continue;
            }
            members.insert(name.clone(), (member.clone(), sources));
        }
        for host in self
            .claimed
            .iter()
            .filter(|host| !members.contains_key(&host.name))
        {
            let finding = format!(
                "claimed for pool {}, but the backup disagrees and the API server is unreachable",
                self.name
            );
            recovery.add_conflict(&host.name, finding, LEFT_TO_OPERATOR);
        }
        members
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

    /// Reports a conflict instead if the cleanup is not safe to run unattended.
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
