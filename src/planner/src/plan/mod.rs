//! Plans, and the building blocks that operations use to create them.
//!
//! Planning is pure: the same fleet, observations and request give the same plan. It reads no
//! clock, file or network.
//!
//! An operation in [`crate::ops`] reads a [`PlanContext`], builds its steps with [`builder`], and
//! collects them in a [`Draft`] with a [`policy`] for the engine and a [`summary`] for the operator.
//! The checks that all operations share then turn the draft into an immutable [`Plan`]. Before the
//! captain starts a run, it plans again and passes the result through [`compare`] and [`lint`].
//!
//! | Folder | Contents |
//! |---|---|
//! | [`addons`] | Selecting, validating and installing add-ons |
//! | [`checks`] | Checks that reject a request or add warnings to its preview |
//! | [`config`] | Generated configuration: kubeadm, Flannel, CIDRs, repositories and security |
//! | [`pods`] | The impact of a drain on pods: data loss, blocked evictions and rescheduling |
//! | [`procedures`] | Sequences of steps that several operations share |
//! | [`kube_scheduler`] | Predictions of what kube-scheduler does with evicted and Pending pods |
//! | [`script`] | The variables that a step's script receives, and the results that it reports |
//! | [`sizing`] | Selecting the servers that give a pool its requested capacity |

pub mod addons;
pub mod builder;
pub mod checks;
pub mod command;
pub mod compare;
pub mod config;
pub mod context;
pub mod draft;
pub mod error;
pub mod format;
pub mod kube_scheduler;
pub mod lint;
pub mod pods;
pub mod policy;
pub mod procedures;
pub mod script;
pub mod site;
pub mod sizing;
pub mod step;
pub mod summary;

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
};

use pooldeck_model::{Member, PlanId, Pool, ServerName};
use serde::{Deserialize, Serialize};

use self::{
    checks::{availability, health, local_volumes, next_boot, preflight, removal, stored_data},
    draft::Draft,
    procedures::{gates, gpus, power, reuse, succession},
    script::env,
};
pub use self::{
    context::{ControlPlaneCount, PlanContext},
    error::PlanError,
    policy::{
        IfBlocked, OnCancel, OnFailure, RunPolicy, ServerGroup, StateChange, StepPolicy, StepScope,
        UndoRule,
    },
    site::Site,
    step::{Step, StepId},
    summary::{
        Confirmation, ExcludedServer, MemberChange, NearMatch, PlanSummary, Quorum, Warning,
        WarningKind,
    },
};
pub use crate::steps::{Action, Phase, RunsOn, Undo};

/// What plans need to know about the request that they fulfil. The text is its command line.
///
/// The building blocks and the linter see only this trait, so they cannot depend on the operation.
pub trait PlanRequest: Clone + PartialEq + fmt::Display + Serialize {
    /// Returns the only server that the run may change, if it is limited to one.
    fn server(&self) -> Option<&ServerName>;
}

/// Applies the checks and warnings that every operation shares, and returns the finished plan.
pub(crate) fn complete<R: PlanRequest>(
    mut draft: Draft<R>,
    context: &PlanContext<'_>,
) -> Result<Plan<R>, PlanError> {
    power::wake_spares(&mut draft, context);
    reuse::reboot_before_release(&mut draft, context);
    succession::hand_over(&mut draft, context);

    availability::check_idle_runs(&draft, context)?;
    availability::check_host_keys(&draft, context)?;
    gpus::require_device_plugin(&draft, context)?;

    health::check_quorum(&mut draft, context)?;
    stored_data::describe(&mut draft, context);
    local_volumes::confirm_deletion(&mut draft, context);
    health::account_for_faults(&mut draft, context)?;
    next_boot::describe(&mut draft, context);
    next_boot::note_node_names(&mut draft);
    availability::warn_unavailable(&mut draft, context);
    preflight::add_cautions(&mut draft, context);
    removal::warn_held_pods(&mut draft, context);
    pods::lost_roles::describe(&mut draft, context);
    draft.note_node_test();
    gates::evaluate(&mut draft, context)?;
    gates::describe(&mut draft, context);

    if context.site.forwarded_agent {
        let note = "the captain uses a forwarded SSH agent; if you log out, the run waits until an agent is available";
        draft.summary.cautions.push(note.to_owned());
    }

    Ok(draft.finish(context.fleet))
}

/// The steps that fulfil a request, with a summary for the operator. Immutable once created.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Plan<R> {
    /// A fingerprint of the content.
    pub id: PlanId,
    pub request: R,
    pub summary: PlanSummary,
    /// In dependency order, indexed by [`StepId`].
    pub steps: Vec<Step>,
    pub policy: RunPolicy,
    /// A plan for another pool that is previewed and confirmed with this one. Its servers and its
    /// pool are reserved from the start, and its run is created by the commit in which this one succeeds.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub next: Option<Box<Self>>,
    pub generations: Generations,
    /// The pool record during the run, including joining and leaving members. `None` if the request
    /// concerns no pool.
    pub pool: Option<Pool>,
    /// Servers on which kubectl may run.
    pub control_planes: Vec<ServerName>,
}

/// Change counters at planning time, used to detect a stale plan.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Generations {
    /// 0 for a pool that does not exist yet.
    pub pool: u64,
    /// One entry for each server that a step targets.
    pub servers: BTreeMap<ServerName, u64>,
}

impl<R: PlanRequest> Plan<R> {
    /// Returns whether there is nothing to do.
    pub const fn is_empty(&self) -> bool {
        self.steps.is_empty()
    }

    /// Returns the servers that must be enabled in the inventory for the run to change them.
    pub fn must_be_enabled(&self) -> impl Iterator<Item = &ServerName> {
        self.policy.joining.union(&self.policy.must_be_enabled)
    }

    /// Returns the prediction for the evicted pods, if there are any.
    pub fn rescheduling(&self) -> Option<&pods::Rescheduling> {
        self.summary
            .pods
            .rescheduling
            .as_ref()
            .filter(|rescheduling| !rescheduling.workloads.is_empty())
    }

    /// Returns the servers whose pods this plan or a following one expects to be replaced.
    pub fn vacated(&self) -> BTreeSet<&ServerName> {
        if self.destroys_pool() {
            return BTreeSet::new();
        }

        let drains = self.steps.iter().filter(|step| step.evicts());
        let mut servers: BTreeSet<_> = drains.map(|step| &step.target).collect();
        servers.extend(self.summary.outgoing.iter().map(|change| &change.server));
        servers.extend(self.next.iter().flat_map(|next| next.vacated()));
        servers
    }

    /// Returns the add-on files that the steps need.
    pub fn downloads(&self) -> impl Iterator<Item = &policy::Downloads> {
        self.steps
            .iter()
            .filter_map(|step| match step.policy.transfer.as_deref()? {
                policy::Transfer::Download(downloads) => Some(downloads),
                _ => None,
            })
    }

    pub fn step(&self, id: StepId) -> Option<&Step> {
        self.steps.get(id.index())
    }

    /// Returns the servers that the steps change.
    pub fn targets(&self) -> BTreeSet<&ServerName> {
        self.steps.iter().map(|step| &step.target).collect()
    }

    /// Returns the servers that no other run may use: the targets, and those of the next plan.
    pub fn reserved(&self) -> BTreeSet<&ServerName> {
        let mut servers = self.targets();
        servers.extend(self.next.iter().flat_map(|next| next.reserved()));
        servers
    }

    /// Returns the pool records that the run and its successors write when they start.
    pub fn pools(&self) -> impl Iterator<Item = &Pool> {
        let plans = std::iter::successors(Some(self), |plan| plan.next.as_deref());
        plans.filter_map(|plan| plan.pool.as_ref())
    }

    /// Returns whether this plan, which must be the `next` of another, returns the spares of a surge.
    ///
    /// A surge upgrade ends with a removal, whereas a move ends with an addition.
    pub fn returns_borrowed_servers(&self) -> bool {
        !self.policy.leaving.is_empty() && self.next.is_none()
    }

    /// Returns whether both plans reserve one pool.
    pub fn shares_pool_with(&self, other: &Self) -> bool {
        let is_shared = |pool: &Pool| other.pools().any(|theirs| theirs.name == pool.name);
        self.pools().any(is_shared)
    }

    /// Makes the plan describe its pool after other runs have removed and added members.
    pub fn follow_members(
        &mut self,
        left: &BTreeSet<ServerName>,
        joined: &BTreeMap<ServerName, Member>,
    ) {
        let Some(pool) = &mut self.pool else { return };

        let etcd_before = env::control_plane_addresses(pool);
        pool.members.retain(|name, _| !left.contains(name));
        pool.members.extend(joined.clone());

        self.policy
            .must_be_enabled
            .retain(|name| !left.contains(name));
        self.control_planes.retain(|name| !left.contains(name));
        self.control_planes.extend(
            joined
                .keys()
                .filter(|name| pool.is_control_plane(name))
                .cloned(),
        );

        // Only a list of all former etcd members is updated. Any other list is specific to its step.
        for step in &mut self.steps {
            if let Some(etcd) = step.env.get_mut(env::ETCD)
                && *etcd == etcd_before
            {
                *etcd = env::control_plane_addresses(pool);
            }
        }
    }

    /// Returns the phases of the steps, in the order in which a server passes through them.
    pub fn phases(&self) -> Vec<Phase> {
        let phases: BTreeSet<_> = self.steps.iter().map(|step| step.action.phase()).collect();
        phases.into_iter().collect()
    }

    /// Returns whether every member joins the pool.
    pub fn creates_pool(&self) -> bool {
        let joining = self.policy.joining.len();
        self.pool
            .as_ref()
            .is_some_and(|pool| pool.members.len() == joining)
    }

    /// Returns whether every member leaves the pool.
    pub fn destroys_pool(&self) -> bool {
        let leaving = self.policy.leaving.len();
        self.pool
            .as_ref()
            .is_some_and(|pool| pool.members.len() == leaving)
    }

    /// Returns the plan with only its request, title, and added and removed servers.
    #[must_use]
    pub fn pruned(&self) -> Self {
        Self {
            id: self.id.clone(),
            request: self.request.clone(),
            summary: PlanSummary {
                title: self.summary.title.clone(),
                incoming: without_reasons(&self.summary.incoming),
                outgoing: without_reasons(&self.summary.outgoing),
                ..PlanSummary::default()
            },
            steps: Vec::new(),
            policy: RunPolicy {
                joining: self.policy.joining.clone(),
                awaits_cni: self.policy.awaits_cni,
                rolling: self.policy.rolling,
                omitted: self.policy.omitted.clone(),
                ..RunPolicy::default()
            },
            next: None,
            generations: Generations::default(),
            pool: None,
            control_planes: Vec::new(),
        }
    }

    /// Returns the pool record with the changes that the steps record when they succeed.
    pub fn target_pool(&self) -> Option<Pool> {
        let mut pool = self.pool.clone()?;
        for change in self.steps.iter().flat_map(|step| &step.policy.on_success) {
            change.apply_to(&mut pool);
        }
        Some(pool)
    }

    /// Returns the pool record after a successful run, or `None` if no member remains.
    pub fn pool_after(&self) -> Option<Pool> {
        let mut pool = self.pool.clone()?;
        for leaving in &self.policy.leaving {
            pool.members.remove(leaving);
        }
        (!pool.members.is_empty()).then_some(pool)
    }

    /// Returns whether the run leaves the pool with less than the requested size.
    pub fn falls_short(&self) -> bool {
        self.pool_after()
            .is_some_and(|pool| !pool.installed_capacity().covers(self.summary.desired))
    }
}

fn without_reasons(changes: &[MemberChange]) -> Vec<MemberChange> {
    changes
        .iter()
        .map(|change| MemberChange {
            reason: String::new(),
            ..change.clone()
        })
        .collect()
}
