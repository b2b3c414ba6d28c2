//! `pool restore`: replaces a pool's etcd data with a backup, on its own control planes or on spares.
//!
//! Every new member restores the same snapshot, as in "Disaster recovery" in the etcd documentation.
//! The planner cannot read the archive, so the captain first adds its summary to the request.

mod old_cluster;
mod steps;

use std::{collections::BTreeSet, path::PathBuf};

use pooldeck_model::{
    ArchiveSummary, BackupLocation, Endpoint, ErrorKind, Pool, PoolName, Role, ServerName, hint,
    shell, suggest,
};
use serde::{Deserialize, Serialize};

use self::{
    old_cluster::{OldCluster, Shutdown},
    steps::Restoration,
};
use super::{Draft, Operation, backup};
use crate::plan::{
    OnCancel, PlanContext, PlanError, ServerGroup, WarningKind,
    command::CommandLine,
    config::{
        cidr,
        repos::{ResolvedRepos, parse_version},
    },
    format,
    policy::ArchiveSource,
    procedures::{control_planes, endpoint},
    sizing::{candidates, placement},
};

/// How many servers a message names before it abbreviates.
const LISTED_SERVERS: usize = 5;

/// Restores a pool from a backup, or only verifies the backup.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize, clap::Args)]
pub struct Restore {
    /// Pool name
    #[arg(value_name = "NAME")]
    pub pool: PoolName,
    /// A backup file or S3 object, a directory or S3 prefix (its newest backup), or server:NAME
    #[arg(long, value_name = "BACKUP", value_parser = BackupLocation::from_argument)]
    pub from: BackupLocation,
    /// File with the age private key, readable by the captain
    #[arg(long, value_name = "FILE", value_parser = |path: &str| std::path::absolute(path))]
    pub identity: Option<PathBuf>,
    /// Only test the backup in a temporary, isolated etcd on a control plane
    #[arg(long, conflicts_with_all = ["control_planes", "control_plane_servers"])]
    pub verify_only: bool,
    /// Number of control planes: 1, 3 or 5 [default: as before]
    #[arg(long, value_name = "N")]
    pub control_planes: Option<u8>,
    /// Use this spare as a control plane (repeatable)
    #[arg(long = "control-plane-server", value_name = "SERVER", num_args = 1..)]
    pub control_plane_servers: Vec<ServerName>,
    /// Set by the captain, which has then read and verified the archive.
    #[arg(skip)]
    pub archive: Option<Box<ArchiveSummary>>,
}

impl Operation for Restore {
    fn plan(&self, context: &PlanContext<'_>) -> Result<Draft, PlanError> {
        let archive = self.archive.as_deref().ok_or_else(|| {
            let hint = hint!("run {}", suggest!("pool restore"));
            PlanError::new(ErrorKind::Internal, "the backup was not inspected", hint)
        })?;
        if archive.pool.name != self.pool {
            return Err(PlanError::invalid(
                format!(
                    "the backup is of pool \"{}\", not \"{}\"",
                    archive.pool.name, self.pool
                ),
                "choose a backup of this pool",
            ));
        }

        // A restore can rebuild a pool that the store lacks, but a verification needs an existing
        // one.
        if self.verify_only {
            context.pool(&self.pool)?;
        }
        if let Some(pool) = context.fleet.pools.get(&self.pool) {
            pool.require_stacked_etcd()?;
        }

        let old = OldCluster::find(context, archive)?;
        let mut draft = if self.verify_only {
            self.plan_verification(context, archive, &old)?
        } else {
            self.plan_restoration(context, archive, &old)?
        };
        draft.policy.works_without_api = true;

        let taken_at = format_taken_at(archive);
        let version = &archive.pool.version;
        let note = format!(
            "the backup {} was taken at {taken_at} from Kubernetes {version}",
            self.from
        );
        // The age of the backup is a risk only if the cluster returns to it.
        if self.verify_only {
            draft.summary.effects.insert(0, note);
        } else {
            draft.summary.cautions.insert(0, note);
        }
        draft.summary.unknown.extend(old.doubt);
        Ok(draft)
    }

    fn command(&self) -> CommandLine {
        let identity = self.identity.iter();
        CommandLine::new("pool restore", &self.pool)
            .option("from", [&self.from])
            .option("identity", identity.map(|path| path.display().to_string()))
            .flag("verify-only", self.verify_only)
            .option("control-planes", self.control_planes)
            .option("control-plane-server", &self.control_plane_servers)
    }

    fn pool(&self) -> Option<&PoolName> {
        Some(&self.pool)
    }

    fn activity(&self) -> &'static str {
        if self.verify_only {
            "verifying"
        } else {
            "restoring"
        }
    }
}

impl Restore {
    fn source(&self, archive: &ArchiveSummary) -> ArchiveSource {
        ArchiveSource {
            location: self.from.clone(),
            identity: self.identity.clone(),
            sha256: archive.sha256.clone(),
        }
    }

    /// Plans a test of the backup on one control plane, which leaves the cluster unchanged.
    fn plan_verification(
        &self,
        context: &PlanContext<'_>,
        archive: &ArchiveSummary,
        old: &OldCluster,
    ) -> Result<Draft, PlanError> {
        let pool = context.pool(&self.pool)?;
        let server = backup::source(context, pool)?;
        let repos = ResolvedRepos::of(&pool.repos, &parse_version(&old.pool.version)?)?;

        let restoration = Restoration {
            context,
            pool: &old.pool,
            repos: &repos,
            archive,
            source: self.source(archive),
        };
        let steps = restoration.verify(server);

        let mut draft = Draft::for_pool(self.clone().into(), pool.clone(), steps);
        draft.control_planes = vec![server.clone()];
        draft.policy.must_be_enabled.insert(server.clone());
        draft.baseline(context, pool);
        draft.note_rollback("the cluster is not changed");

        draft.summary.title = format!(
            "verify the backup of {} from {}",
            pool.name,
            format_taken_at(archive)
        );
        draft.summary.effects.push(format!(
            "a second etcd, without network access, briefly uses memory and disk space on {server}"
        ));
        Ok(draft)
    }

    /// Plans the restore. The new control planes are the named servers, then the old ones that can
    /// be reused, then further spares.
    fn plan_restoration(
        &self,
        context: &PlanContext<'_>,
        archive: &ArchiveSummary,
        old: &OldCluster,
    ) -> Result<Draft, PlanError> {
        let count = self.control_planes.unwrap_or(old.pool.control_planes);
        control_planes::require_valid_count(count)?;
        let named: BTreeSet<ServerName> = self.control_plane_servers.iter().cloned().collect();
        let room = usize::from(count).checked_sub(named.len()).ok_or_else(|| {
            let planes = format::count(count.into(), "control plane");
            let message = format!("{} servers are named for {planes}", named.len());
            PlanError::invalid(message, "name fewer servers, or pass `--control-planes`")
        })?;

        // A cancelled restore has made its spares members, and the same command must finish it.
        let (named_members, named): (BTreeSet<_>, BTreeSet<_>) = named
            .into_iter()
            .partition(|name| old.is(name, Shutdown::Stop));
        let others = old.reusable().filter(|name| !named_members.contains(*name));
        let reused: Vec<ServerName> = named_members
            .iter()
            .chain(others.take(room))
            .cloned()
            .collect();

        // A control plane that was erased is as good as any spare.
        let mut fleet = context.fleet.clone();
        if let Some(pool) = fleet.pools.get_mut(&self.pool) {
            pool.members
                .retain(|name, _| !old.is(name, Shutdown::Erased));
        }
        let mut survey = candidates::survey(&fleet, context.observed, context.now, context.site);
        placement::retain_compatible_with(context, &old.pool, &named, &mut survey);
        for name in &named {
            context.require_compatible_spare(&survey, name)?;
        }

        let needed = usize::from(count) - reused.len();
        let spares = control_planes::select(
            context,
            &old.pool,
            &reused,
            &survey.candidates,
            &named,
            needed,
        )
        .map_err(|error| suggest_fewer(error, count))?;

        // During the run, the record has both the old and the new control planes.
        let incoming: Vec<ServerName> = spares.iter().map(|spare| spare.name().clone()).collect();
        let mut during = old.pool.clone();
        let new_members = spares
            .iter()
            .map(|spare| spare.to_member(Role::ControlPlane));
        during
            .members
            .extend(incoming.iter().cloned().zip(new_members));
        cidr::check_capacity(&during)?;

        let previous = old.pool.with_role(Role::ControlPlane).map(|(name, _)| name);
        let outgoing: Vec<ServerName> = previous
            .filter(|name| !reused.contains(name) && !incoming.contains(name))
            .cloned()
            .collect();
        let mut after = Pool {
            control_planes: count,
            ..during.clone()
        };
        after.members.retain(|name, _| !outgoing.contains(name));
        require_direct_endpoint(&after)?;

        let repos = ResolvedRepos::of(&after.repos, &parse_version(&after.version)?)?;
        let restoration = Restoration {
            context,
            pool: &after,
            repos: &repos,
            archive,
            source: self.source(archive),
        };
        let steps = restoration.restore(old, &incoming, &outgoing);

        let mut draft = Draft::for_pool(self.clone().into(), during, steps);
        draft.control_planes.retain(|name| !outgoing.contains(name));
        // Once the restore is under way, any server may hold the only copy of the data, so a
        // cancellation must wipe none.
        draft.policy.on_cancel = OnCancel::Halt;
        // Each member of the restored etcd is configured with all the others.
        draft.policy.groups = vec![ServerGroup::at_least(incoming.len(), &incoming)];
        draft.policy.awaits_cni = context.observed.awaits_cni(&old.pool);
        draft.policy.must_be_enabled = draft
            .steps
            .iter()
            .map(|step| &step.target)
            .filter(|name| !incoming.contains(name) && context.can_change(name))
            .cloned()
            .collect();

        draft.incoming(&incoming, |name, _| {
            if named.contains(name) {
                "requested by name".to_owned()
            } else {
                let storage = placement::storage_reason(context, name);
                format!("smallest eligible server{storage} across zones")
            }
        });
        draft.outgoing(&outgoing, |name, _| old.describe(name).to_owned());
        draft.baseline(context, &old.pool);

        // Control planes count if they run workloads. A reinstalled one joins again.
        draft.summary.before = old
            .pool
            .workload_nodes()
            .filter(|(name, _)| !incoming.contains(name))
            .map(|(_, capacity)| capacity)
            .sum();
        draft.summary.after = after.capacity();

        describe(&mut draft, &restoration, old);
        draft.describe_joining(context, &survey, &repos);
        confirm(&mut draft, old);
        Ok(draft)
    }
}

fn format_taken_at(archive: &ArchiveSummary) -> String {
    archive.taken_at.strftime("%Y-%m-%d %H:%M UTC").to_string()
}

/// Extends the hint of a failed selection with the option to restore a single control plane.
fn suggest_fewer(error: PlanError, count: u8) -> PlanError {
    match error {
        PlanError::Rejected(error) if count > 1 && error.kind == ErrorKind::FailedPrecondition => {
            let hint = error.hint.clone().unwrap_or_else(|| "add spares".into());
            let hint = hint!(
                "{}; or pass `--control-planes 1` and resize the pool later",
                hint
            );
            error.with_hint(hint).into()
        }
        error => error,
    }
}

/// Fails if the workers could not find the restored control plane. Without a
/// `controlPlaneEndpoint`, the workers only know the address of the one control plane.
fn require_direct_endpoint(pool: &Pool) -> Result<(), PlanError> {
    let Endpoint::Direct(address) = pool.endpoint else {
        return Ok(());
    };
    let addresses = pool
        .with_role(Role::ControlPlane)
        .map(|(_, member)| member.address);
    if addresses.eq([address]) {
        return Ok(());
    }

    Err(PlanError::precondition(
        format!(
            "pool \"{}\" has no controlPlaneEndpoint, so its only control plane must have the address {address}",
            pool.name
        ),
        "give a spare that address, and pass it with `--control-plane-server`",
    ))
}

/// Writes the preview: what is lost, and how the restored pool differs from the backup.
fn describe(draft: &mut Draft, restoration: &Restoration<'_>, old: &OldCluster) {
    let Restoration {
        context,
        pool,
        archive,
        ..
    } = *restoration;
    let name = &pool.name;
    let count = pool.control_planes;

    draft.note_rollback("nothing is changed until the backup is verified on every control plane");
    draft.note_rollback(
        "after that, a failure pauses the run, and cancelling leaves all servers as they are",
    );
    draft.note_rollback("the old etcd data is kept until the restored pool is verified");

    let summary = &mut draft.summary;
    let onto = format::list(&draft.control_planes, LISTED_SERVERS);
    summary.title = format!("restore {name} to {} on {onto}", format_taken_at(archive));
    summary.quorum.lowest = (0, count);
    summary.quorum.after = (count, count);

    // The last status of a cluster briefly outlasts its destroyed pool.
    if context.fleet.pools.contains_key(name) && context.cluster(&old.pool).is_ok() {
        summary
            .cautions
            .push("the pool's API is responding; a failed control plane needs only `pooldeck server replace`".to_owned());
    } else {
        summary.quorum.before.0 = 0;
        if let Some(server) = old.reusable().next() {
            summary.cautions.push(format!(
                "etcd on {server} may have newer data; if it still runs, first try {}",
                shell!("pooldeck pool backup {}", name)
            ));
        }
    }

    let lost = format!(
        "all changes to the objects in {name} since {}; newer pods are stopped",
        format_taken_at(archive)
    );
    summary.warn(WarningKind::DataLoss, name, lost);
    summary.warn(
        WarningKind::Disruption,
        name,
        "the API is down until the control planes are restored",
    );
    summary.notes.push("volume data is not restored".to_owned());
    summary
        .cautions
        .push("every grant is revoked, so issue kubeconfigs again afterwards".to_owned());

    let changed: Vec<_> = pool
        .with_role(Role::Worker)
        .filter(|(name, _)| restoration.joined_later(name))
        .map(|(name, _)| name)
        .collect();
    if !changed.is_empty() {
        let names = format::list(changed, LISTED_SERVERS);
        summary.notes.push(format!(
            "joined after the backup, and register again: {names}"
        ));
    }

    let left: Vec<_> = archive
        .pool
        .members
        .keys()
        .filter(|name| !pool.members.contains_key(*name))
        .collect();
    if !left.is_empty() {
        let names = format::list(left, LISTED_SERVERS);
        summary.notes.push(format!(
            "no longer members, so their Nodes are deleted: {names}"
        ));
    }

    if archive.pool.version != pool.version {
        summary.cautions.push(format!(
            "the upgrade is not undone: the control planes run {} and its etcd, like the pool's nodes",
            pool.version
        ));
    }
    if !context.fleet.pools.contains_key(name) {
        summary
            .cautions
            .push("this store has no record of the pool, so it is rebuilt from the backup and the servers' claims; schedule its backups again afterwards".to_owned());
    }
    if pool.workload_nodes().next().is_none() {
        summary.cautions.push(format!(
            "no worker was found; add some with {}",
            shell!("pooldeck pool resize {}", name)
        ));
    }

    endpoint::describe(draft, context, pool);
    control_planes::note_fault_tolerance(draft, context, pool);
}

/// Asks for the pool's name or, if some old control planes may still run, for their names. A script
/// that passes the pool's name then cannot accept that risk unnoticed.
fn confirm(draft: &mut Draft, old: &OldCluster) {
    let name = &old.pool.name;
    draft.require_name(name, format!("the data of pool \"{name}\" is replaced"));

    let unverified: Vec<&str> = old
        .with(Shutdown::Unverified)
        .map(ServerName::as_str)
        .collect();
    for server in &unverified {
        let message = format!(
            "{server} is unreachable and not known to be off; if it runs, the nodes may use two different clusters"
        );
        draft.summary.warn(WarningKind::Disruption, server, message);
    }
    if !unverified.is_empty() {
        let reason = "you confirm that these control planes are off and stay off until they are erased, or pooldeck can clean them";
        draft.require_name(&unverified.join(","), reason.to_owned());
    }
}
