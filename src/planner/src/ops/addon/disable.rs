//! `addon disable`: removes add-ons after previewing what depends on them. Volume data is kept.

use pooldeck_model::{
    Pool, PoolName,
    addon::{AddonName, Capability, InstalledAddon},
    hint, suggest,
};
use serde::{Deserialize, Serialize};

use super::{AddonChange, require_enabled, require_name_for_losses};
use crate::{
    ops::{Draft, Operation},
    plan::{
        Action, PlanContext, PlanError, PlanSummary, StateChange, WarningKind,
        addons::{steps, warn_about_local_data},
        command::CommandLine,
        format,
        policy::Download,
        script::env::{self, Env},
    },
};

/// Removes add-ons from a pool.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize, clap::Args)]
pub struct DisableAddons {
    /// Pool name
    pub pool: PoolName,
    /// Add-on names
    #[arg(value_name = "ADDON", required = true)]
    pub addons: Vec<AddonName>,
}

impl Operation for DisableAddons {
    fn plan(&self, context: &PlanContext<'_>) -> Result<Draft, PlanError> {
        let mut change = AddonChange::new(context, &self.pool)?;
        let stored = change.stored;
        require_enabled(stored, &self.addons)?;

        let mut after = stored.clone();
        after.addons.retain(|name, _| !self.addons.contains(name));
        let removed = self.removal_order(stored);
        for (name, addon) in &removed {
            require_removable(&after, name, addon)?;
        }

        let hint = hint!(
            "run {} first",
            suggest!("pool reconfigure", "{} --hardened=false", self.pool)
        );
        crate::plan::config::security::require_network_policy(&after, hint)?;

        let mut needs = Vec::new();
        for (name, addon) in &removed {
            let env = env::env([("ADDON", name.to_string())]);
            let builder = &mut change.builder;
            let coordinator = change.coordinator;
            let step = steps::pool_step(builder, Action::RemoveAddon, coordinator, &needs, env);
            let files = if addon.uses_helm {
                vec![Download::Helm]
            } else {
                Vec::new()
            };
            builder.policy(step).transfer = steps::downloads(stored, files);
            needs = vec![step];
        }

        // Revert what the add-ons needed on the nodes: serving certificates and policy rules.
        let restarts = change.changes_certificates(&after);
        let enforced_policies = removed
            .iter()
            .any(|(_, addon)| addon.provides.contains(&Capability::NetworkPolicy));
        let mut node_env = Env::new();
        if enforced_policies {
            node_env = env::env([("REMOVE_POLICY_RULES", "1".to_owned())]);
        }
        if restarts || !node_env.is_empty() {
            // The coordinator goes last. The record stays until then, so a failed run can be repeated.
            let last = change.coordinator;
            let others = stored.members.keys().filter(|name| *name != last);
            needs.extend(change.prepare_nodes(&after, others, &needs, &node_env));
            needs = change.prepare_nodes(&after, [last], &needs, &node_env);
        }

        // The add-ons count as incomplete during the run, and the last step deletes their records.
        let mut during = stored.clone();
        for (name, _) in &removed {
            let forget = StateChange::SetAddon((*name).clone(), None);
            change.builder.policy(needs[0]).on_success.push(forget);
            during.addons.entry((*name).clone()).or_default().complete = false;
        }

        let remedy = "they keep their kubelet settings, and any policy rules until they reboot";
        let mut draft = change.finish(self.clone().into(), during, restarts, remedy);
        draft.note_rollback("a failure or cancellation reverts nothing; repeat the command, or enable the add-on again");

        let summary = &mut draft.summary;
        let names = format::list(removed.iter().map(|(name, _)| name), usize::MAX);
        summary.title = format!("disable {names} in {}", self.pool);

        let disruptions = summary.disruptions().len();
        for (name, addon) in &removed {
            warn_about_consumers(summary, context, stored, name, addon);
            if addon.local_data {
                warn_about_local_data(summary, name);
            }
        }
        let effect = "deletes the add-on's pods, but no PersistentVolume";
        summary.effects.push(effect.to_owned());

        // A new disruption warning means that the add-on's users are unknown.
        if summary.disruptions().len() > disruptions {
            draft.require_name(&self.pool, "workloads may depend on the add-on".to_owned());
        }
        require_name_for_losses(&mut draft, &self.pool);
        Ok(draft)
    }

    fn command(&self) -> CommandLine {
        super::command("addon disable", &self.pool, &self.addons)
    }

    fn pool(&self) -> Option<&PoolName> {
        Some(&self.pool)
    }

    fn activity(&self) -> &'static str {
        "updating"
    }
}

impl DisableAddons {
    /// Returns the add-ons to remove, each before those that it requires.
    fn removal_order<'a>(&self, pool: &'a Pool) -> Vec<(&'a AddonName, &'a InstalledAddon)> {
        let mut pending: Vec<_> = pool.addons.iter().collect();
        pending.retain(|(name, _)| self.addons.contains(name));

        let mut ordered = Vec::new();
        while !pending.is_empty() {
            let is_unused = |(name, addon): &(&AddonName, &InstalledAddon)| {
                let mut requirements = pending.iter().flat_map(|(_, other)| &other.requires);
                !requirements.any(|requirement| addon.meets(name, requirement))
            };
            let index = pending.iter().position(is_unused).unwrap_or(0);
            ordered.push(pending.remove(index));
        }
        ordered
    }
}

/// Fails if the add-on is the CNI, or if another still requires it. `after` is the pool without the
/// removed add-ons.
fn require_removable(
    after: &Pool,
    name: &AddonName,
    addon: &InstalledAddon,
) -> Result<(), PlanError> {
    if addon.provides.contains(&Capability::Cni) {
        return Err(PlanError::precondition(
            format!("{name} is the pod network of pool \"{}\"", after.name),
            "a pool's CNI cannot be removed or changed",
        ));
    }

    for (other, remaining) in &after.addons {
        let is_met = |requirement: &str| {
            let mut addons = after.addons.iter();
            addons.any(|(name, provider)| provider.meets(name, requirement))
        };
        let mut requirements = remaining.requires.iter();
        if requirements.any(|requirement| addon.meets(name, requirement) && !is_met(requirement)) {
            return Err(PlanError::precondition(
                format!("add-on {other} requires {name}"),
                hint!(
                    "disable both with {}",
                    suggest!("addon disable", "{} {other} {name}", after.name)
                ),
            ));
        }
    }
    Ok(())
}

/// Warns about the objects in the cluster that use each capability of a removed add-on.
fn warn_about_consumers(
    summary: &mut PlanSummary,
    context: &PlanContext<'_>,
    pool: &Pool,
    name: &AddonName,
    addon: &InstalledAddon,
) {
    let cluster = context.observed.pools.get(&pool.name);
    let observed = cluster.and_then(|cluster| cluster.addons.as_ref());

    for &capability in &addon.provides {
        let loss = match capability {
            Capability::LoadBalancer => "the addresses of the Services",
            Capability::Ingress => "access through the Ingresses",
            Capability::Storage => "access to the data, which is kept, of the claims",
            Capability::Metrics => "the metrics of the HorizontalPodAutoscalers",
            Capability::NetworkPolicy => "the enforcement of the NetworkPolicies",
            Capability::Gpu => {
                let message = format!("new pods cannot use GPUs without {name}");
                summary.warn(WarningKind::Disruption, name, message);
                continue;
            }
            Capability::Cni => continue,
        };

        let subject = format!("{name}/{capability}");
        match observed.and_then(|addons| addons.consumers_of(capability, addon.class.as_deref())) {
            Some(consumers) if consumers.count == 0 => {
                let note = format!("nothing in the cluster uses {name} for {capability}");
                summary.notes.push(note);
            }
            Some(consumers) => {
                let more = match consumers.count - consumers.names.len() {
                    0 => String::new(),
                    more => format!(" and {more} more"),
                };
                let names = consumers.names.join(", ");
                let message = format!("{loss} {names}{more} ({name})");
                summary.warn(WarningKind::ServiceLoss, &subject, message);
            }
            None => {
                let message = format!("cannot list what uses {name} for {capability}");
                summary.warn(WarningKind::Disruption, &subject, message);
            }
        }
    }
}
