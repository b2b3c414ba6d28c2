//! `pool repair`: restores the virtual IP and Flannel, and repairs etcd after a backup.

use pooldeck_model::{
    Hint, Pool, PoolName, Role, ServerName,
    cluster::etcd::{EtcdMember, EtcdStatus},
    fleet::open_run::NewRun,
    health::{ETCD_SIZE_WARNING_PERCENT, FaultKind, Remedy},
    shell,
};
use serde::{Deserialize, Serialize};

use super::{Draft, Operation};
use crate::plan::{
    Action, OnFailure, PlanContext, PlanError, StepId, UndoRule, WarningKind,
    builder::StepBuilder,
    command::CommandLine,
    format,
    procedures::{backup, endpoint},
    script::env::{self, Env},
};

/// Repairs the parts of a pool that belong to no single node.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize, clap::Args)]
pub struct RepairPool {
    /// Pool name
    #[arg(value_name = "NAME")]
    pub pool: PoolName,
    /// Do not remove stale etcd members
    #[arg(long)]
    pub keep_members: bool,
}

impl Operation for RepairPool {
    fn plan(&self, context: &PlanContext<'_>) -> Result<Draft, PlanError> {
        let pool = context.pool_for(&self.pool, NewRun::Repair)?;
        let mut faults = context.health(pool).pool_faults();
        faults.retain(|fault| matches!(fault.remedy, Remedy::Pool(_)));
        let has = |kind| faults.iter().any(|fault| fault.kind == kind);
        let repairs_vip = has(FaultKind::ApiEndpoint) || has(FaultKind::VipFailover);
        let repairs_cni = has(FaultKind::CniMissing);

        // While the virtual IP or the CNI is broken, etcd is left alone unless it has an alarm, so
        // that its maintenance cannot block their repair.
        let repairs_etcd = !(repairs_vip || repairs_cni) || has(FaultKind::EtcdAlarm);
        let etcd = if repairs_etcd {
            // Defragmentation needs every other member to be up. Skip it if the only job is to
            // remove a stale member.
            let only_members =
                !self.keep_members && faults.len() == 1 && has(FaultKind::EtcdExtraMember);
            let defragments = !only_members;
            Some(EtcdRepair::new(
                context,
                pool,
                self.keep_members,
                defragments,
            )?)
        } else {
            None
        };

        let mut builder = StepBuilder::new(OnFailure::RollBack);
        let mut needs = Vec::new();
        let mut parts = Vec::new();
        if repairs_vip {
            let control_planes = pool.with_role(Role::ControlPlane).map(|(name, _)| name);
            for name in control_planes.filter(|name| context.can_change(name)) {
                let variables = endpoint::load_balancer_env(pool, name);
                needs = builder.chain(name, &needs, [(Action::LoadBalancer, variables)]);
            }
            parts.push("virtual IP");
        }
        if let Some(etcd) = &etcd {
            needs = etcd.add_steps(&mut builder, &needs);
            parts.push("etcd");
        }

        let coordinator = super::backup::source(context, pool)?;
        if repairs_cni {
            needs = vec![builder.add(Action::Network, coordinator, &needs, Env::new())];
            parts.push("Flannel");
        }
        if repairs_vip || repairs_cni {
            // Proves that the endpoint works and that the nodes have recovered.
            let unavailable = context.unavailable(pool, &[]);
            builder.add(
                Action::VerifyPool,
                coordinator,
                &needs,
                env::verify(pool, unavailable.iter()),
            );
        }
        for step in &mut builder.steps {
            step.policy.undo = UndoRule::Never;
        }

        let mut draft = Draft::for_pool(self.clone().into(), pool.clone(), builder.steps);
        draft.policy.must_be_enabled = draft.steps.iter().map(|step| step.target.clone()).collect();
        draft.policy.works_without_api = true;
        draft.baseline(context, pool);
        draft.note_rollback("the run ends at the first failure, and undoes nothing");

        draft.summary.title = format!("repair {}: {}", pool.name, parts.join(", "));
        draft
            .summary
            .cautions
            .extend(faults.into_iter().map(|fault| fault.cause));
        if repairs_vip {
            draft.allow_node_networks(context);
        }
        if let Some(etcd) = &etcd {
            etcd.describe(&mut draft);
        }
        Ok(draft)
    }

    fn command(&self) -> CommandLine {
        CommandLine::new("pool repair", &self.pool).flag("keep-members", self.keep_members)
    }

    fn pool(&self) -> Option<&PoolName> {
        Some(&self.pool)
    }

    fn activity(&self) -> &'static str {
        "repairing"
    }
}

/// The part of a repair that concerns etcd.
struct EtcdRepair<'a> {
    pool: &'a Pool,
    status: &'a EtcdStatus,
    /// Control planes with a healthy member. The leader is last, which avoids a second election.
    servers: Vec<&'a ServerName>,
    /// Members to remove: they are down, and belong to no control plane.
    stale: Vec<&'a EtcdMember>,
    defragments: bool,
}

impl<'a> EtcdRepair<'a> {
    /// Selects the members to work on. Fails if etcd's state is unknown or needs a manual repair.
    fn new(
        context: &PlanContext<'a>,
        pool: &'a Pool,
        keep_members: bool,
        defragments: bool,
    ) -> Result<Self, PlanError> {
        pool.require_stacked_etcd()?;
        let health = context.health(pool);
        let show = format!("see {}", shell!("pooldeck pool show {}", pool.name));
        let reject = |reason: &str, hint: Hint| {
            PlanError::precondition(
                format!("cannot repair pool \"{}\": {reason}", pool.name),
                hint,
            )
        };

        let status = health
            .etcd()
            .and_then(|etcd| etcd.ok_or("it is external"))
            .map_err(|cause| {
                reject(
                    &format!("the state of etcd is unknown: {cause}"),
                    show.clone().into(),
                )
            })?;

        let manual_fault = health.pool_faults().into_iter().find(|fault| {
            matches!(fault.kind, FaultKind::EtcdQuorum | FaultKind::EtcdAlarm)
                && matches!(fault.remedy, Remedy::Manual(_))
        });
        if let Some(fault) = manual_fault {
            return Err(reject(&fault.cause, fault.hint()));
        }

        let control_planes = pool.with_role(Role::ControlPlane).map(|(name, _)| name);
        let member = |name| status.member_on(pool, name);
        let mut servers: Vec<_> = control_planes
            .filter(|name| {
                context.can_change(name) && member(name).is_some_and(EtcdMember::is_healthy)
            })
            .collect();
        servers.sort_by_key(|name| member(name).is_some_and(EtcdMember::is_leader));
        if servers.is_empty() {
            return Err(reject(
                "no control plane is enabled, reachable and healthy",
                show.into(),
            ));
        }

        let stale = if keep_members {
            Vec::new()
        } else {
            status
                .extra_members(pool)
                .filter(|member| member.status.is_err())
                .collect()
        };
        Ok(Self {
            pool,
            status,
            servers,
            stale,
            defragments,
        })
    }

    /// Adds a backup, the removal of stale members, the defragmentation and the clearing of alarms.
    /// Returns the dependencies for whatever follows.
    fn add_steps(&self, builder: &mut StepBuilder, needs: &[StepId]) -> Vec<StepId> {
        let first = self.servers[0];
        let mut needs = vec![backup::step(builder, self.pool, first, needs)];

        let removals = self.stale.iter().map(|member| {
            let variables = [
                ("MEMBER", member.id.to_string()),
                ("MEMBER_HOST", member.host.clone()),
            ];
            (Action::RemoveStaleMember, env::env(variables))
        });
        needs = builder.chain(first, &needs, removals);

        if !self.defragments {
            return needs;
        }
        for name in &self.servers {
            needs = builder.chain(name, &needs, [(Action::DefragmentEtcd, Env::new())]);
        }

        let addresses = self
            .servers
            .iter()
            .map(|name| self.pool.members[*name].address);
        let quotas = self
            .status
            .members
            .iter()
            .filter_map(|member| member.status.as_ref().ok());
        let variables = env::env([
            ("ETCD", env::space_separated(addresses)),
            (
                "QUOTA",
                quotas
                    .map(|status| status.quota.0)
                    .min()
                    .unwrap_or(1)
                    .to_string(),
            ),
            ("PERCENT", ETCD_SIZE_WARNING_PERCENT.to_string()),
        ]);
        builder.chain(first, &needs, [(Action::ClearEtcdAlarms, variables)])
    }

    fn describe(&self, draft: &mut Draft) {
        let pool = self.pool;
        let summary = &mut draft.summary;
        for member in &self.stale {
            let message =
                format!("removes the etcd member {member}, which is down; it can never rejoin");
            summary.warn(WarningKind::Disruption, member, message);
        }

        backup::preview(summary, pool, self.servers[0]);
        if self.defragments {
            summary.cautions.push(format!(
                "discards etcd's history, then defragments one member at a time: {}",
                format::list(&self.servers, usize::MAX)
            ));
            for (name, _) in pool.with_role(Role::ControlPlane) {
                if !self.servers.contains(&name) {
                    summary.cautions.push(format!(
                        "{name} is unhealthy, disabled or unreachable, and is skipped"
                    ));
                }
            }
        }

        if !self.stale.is_empty() {
            draft.require_name(&pool.name, "an etcd member is removed".to_owned());
        }
    }
}
