//! `addon enable`, `addon upgrade` and `addon disable`: change the add-ons of an existing pool.

mod disable;
mod enable;
mod upgrade;

use pooldeck_model::{
    Pool, PoolName, Role, ServerName, addon::AddonName, hint::Words, shell, suggest,
};

pub use self::{disable::DisableAddons, enable::EnableAddons, upgrade::UpgradeAddons};
use crate::{
    ops::{Draft, Request},
    plan::{
        Action, OnFailure, PlanContext, PlanError, StepId, WarningKind,
        addons::{Installation, Installations, steps},
        builder::StepBuilder,
        command::CommandLine,
        format,
        script::env::{self, Env},
    },
};

/// A plan that changes the add-ons of a pool whose API is reachable.
struct AddonChange<'a> {
    context: &'a PlanContext<'a>,
    stored: &'a Pool,
    /// The control plane under which the pool's steps are listed.
    coordinator: &'a ServerName,
    builder: StepBuilder,
    /// Members that need a change but cannot get it now.
    skipped: Vec<&'a ServerName>,
}

impl<'a> AddonChange<'a> {
    fn new(context: &'a PlanContext<'a>, name: &PoolName) -> Result<Self, PlanError> {
        let stored = context.pool(name)?;
        context.cluster(stored)?;

        let coordinator = stored
            .with_role(Role::ControlPlane)
            .map(|(name, _)| name)
            .find(|name| is_available(context, stored, name))
            .ok_or_else(|| {
                PlanError::precondition(
                    format!("no control plane of pool \"{name}\" is enabled and Ready"),
                    format!("see {}", shell!("pooldeck pool show {}", name)),
                )
            })?;

        Ok(Self {
            context,
            stored,
            coordinator,
            builder: StepBuilder::new(OnFailure::Stop),
            skipped: Vec::new(),
        })
    }

    /// Brings the named members in line with the add-ons of `pool`, in parallel.
    fn prepare_nodes(
        &mut self,
        pool: &Pool,
        names: impl IntoIterator<Item = &'a ServerName>,
        needs: &[StepId],
        extra: &Env,
    ) -> Vec<StepId> {
        let mut prepared = Vec::new();
        for name in names {
            if !is_available(self.context, self.stored, name) {
                self.skipped.push(name);
                continue;
            }

            let mut env = steps::node_env(pool, name);
            env.extend(extra.clone());
            prepared.push(self.builder.add(Action::PrepareAddons, name, needs, env));
        }
        prepared
    }

    /// Plans `installations`, which `pool` already includes.
    fn install(
        mut self,
        request: Request,
        pool: Pool,
        installations: &Installations,
    ) -> Result<Draft, PlanError> {
        let context = self.context;
        let name = pool.name.clone();
        if !installations.0.is_empty() && context.observed.awaits_cni(&pool) {
            return Err(PlanError::precondition(
                format!("pool \"{}\" has no CNI, so add-ons cannot start", pool.name),
                "install a CNI first",
            ));
        }

        let mut needs = Vec::new();
        let restarts_kubelets = self.changes_certificates(&pool);
        if installations.affects_nodes() || restarts_kubelets {
            let mut names: Vec<_> = self.stored.members.keys().collect();
            let checks = installations.export_checks();

            // One kubelet restarts first, so that a failure does not affect every node.
            let canary = names.iter().position(|name| {
                !pool.is_control_plane(name) && is_available(context, self.stored, name)
            });
            if restarts_kubelets && let Some(index) = canary {
                needs = self.prepare_nodes(&pool, [names.remove(index)], &[], &checks);
            }
            needs = self.prepare_nodes(&pool, names, &needs, &checks);
        }
        installations.add_steps(&mut self.builder, &pool, self.coordinator, &needs, None);

        let retry = suggest!(
            "addon enable",
            "{} {} --reinstall",
            pool.name,
            env::space_separated(installations.0.iter().map(Installation::name))
        );
        let mut draft = self.finish(
            request,
            pool,
            restarts_kubelets,
            &format!("run {retry} later"),
        );

        installations.describe(&mut draft, context);
        require_name_for_losses(&mut draft, &name);
        if !draft.steps.is_empty() {
            draft.note_rollback("a failure or cancellation reverts nothing; repeat the command, or disable the add-on");
        }
        Ok(draft)
    }

    /// Returns whether the add-ons of `new` need other kubelet serving certificates than the
    /// current ones.
    fn changes_certificates(&self, new: &Pool) -> bool {
        let old = self.stored.node_requirements();
        let new = new.node_requirements();
        old.serving_certificates != new.serving_certificates
    }

    /// Returns the draft. `pool` is the record during the run, and `remedy` says what to do about
    /// skipped nodes.
    fn finish(self, request: Request, pool: Pool, restarts_kubelets: bool, remedy: &str) -> Draft {
        let mut draft = Draft::for_pool(request, pool, self.builder.steps);
        draft.baseline(self.context, self.stored);
        draft.policy.must_be_enabled = draft.steps.iter().map(|step| step.target.clone()).collect();
        if draft
            .steps
            .iter()
            .any(|step| step.action == Action::PrepareAddons)
        {
            draft.allow_node_networks(self.context);
        }

        let summary = &mut draft.summary;
        if restarts_kubelets {
            let caution =
                "restarts each kubelet to change its serving certificate; pods keep running";
            summary.cautions.push(caution.to_owned());
        }
        if !self.skipped.is_empty() {
            let names = format::list(&self.skipped, usize::MAX);
            let message = format!("skips {names} (disabled, down or in maintenance); {remedy}");
            summary.warn(WarningKind::Disruption, &names, message);
        }
        draft
    }
}

/// Requires typed confirmation if the preview warns of lost service or data.
fn require_name_for_losses(draft: &mut Draft, pool: &PoolName) {
    for (kind, reason) in [
        (WarningKind::ServiceLoss, "workloads depend on the add-on"),
        (WarningKind::DataLoss, "an add-on loses its local data"),
    ] {
        if draft.summary.warnings_of(kind).next().is_some() {
            draft.require_name(pool, reason.to_owned());
        }
    }
}

fn is_available(context: &PlanContext<'_>, pool: &Pool, name: &ServerName) -> bool {
    context.can_change(name) && context.is_down(pool, name).is_ok_and(|is_down| !is_down)
}

fn require_enabled(pool: &Pool, names: &[AddonName]) -> Result<(), PlanError> {
    match names.iter().find(|name| !pool.addons.contains_key(*name)) {
        None => Ok(()),
        Some(name) => Err(PlanError::precondition(
            format!("add-on {name} is not enabled in pool \"{}\"", pool.name),
            format!("see {}", shell!("pooldeck addon list {}", pool.name)),
        )),
    }
}

fn command(subcommand: &str, pool: &PoolName, addons: &[AddonName]) -> CommandLine {
    let words = std::iter::once(pool.as_str()).chain(addons.iter().map(AddonName::as_str));
    CommandLine::new(subcommand, &Words::new(words))
}
