//! Builds the steps that install add-ons and prepare nodes for them.

use pooldeck_model::{
    Pool, ServerName,
    addon::{AddonName, InstalledAddon, NodeRequirements},
};
use serde_json::json;

use super::{Installation, Installations};
use crate::plan::{
    Action, OnFailure, StateChange, StepId, StepScope,
    builder::StepBuilder,
    policy::{Download, Downloads, Transfer},
    script::env::{self, Env, space_separated},
};

/// Returns the variables of [`Action::PrepareAddons`] for a member of `pool`.
pub(crate) fn node_env(pool: &Pool, name: &ServerName) -> Env {
    let nodes = pool.node_requirements();
    let mut variables = env::prepare(pool, &pool.members[name]);
    variables.extend(env::env([
        ("NODE", name.to_string()),
        ("ADDON_PACKAGES", space_separated(&nodes.deb_packages)),
        ("ADDON_PACKAGES_RPM", space_separated(&nodes.rpm_packages)),
        (
            "SERVING_CERTIFICATE",
            u8::from(nodes.serving_certificates).to_string(),
        ),
    ]));
    variables
}

/// Adds a step of the whole pool. Its failure ends the run and undoes nothing, so that it never
/// rolls back a new pool.
pub(crate) fn pool_step(
    builder: &mut StepBuilder,
    action: Action,
    coordinator: &ServerName,
    needs: &[StepId],
    env: Env,
) -> StepId {
    let step = builder.add(action, coordinator, needs, env);
    let policy = builder.policy(step);
    policy.scope = StepScope::Pool;
    policy.on_failure = OnFailure::Stop;
    step
}

/// Returns the transfer that gives a step the listed files, if there are any.
pub(crate) fn downloads(pool: &Pool, files: Vec<Download>) -> Option<Box<Transfer>> {
    if files.is_empty() {
        return None;
    }
    Some(Box::new(Transfer::Download(Downloads {
        files,
        mirror: pool.repos.addon_mirror.clone(),
        ca_certificates: pool.repos.ca_certificates.clone(),
    })))
}

impl Installation {
    /// Adds [`Action::InstallCni`], whose failure rolls back the new pool.
    pub fn install_cni(
        &self,
        builder: &mut StepBuilder,
        pool: &Pool,
        control_plane: &ServerName,
        needs: &[StepId],
    ) -> StepId {
        let step = builder.add(Action::InstallCni, control_plane, needs, self.install_env());
        builder.policy(step).transfer = downloads(pool, self.files());
        step
    }

    /// Returns the files that the captain uploads for the installation.
    fn files(&self) -> Vec<Download> {
        let manifests = self.definition.manifests.iter().cloned();
        let mut files: Vec<_> = manifests.map(Download::Manifest).collect();
        if let Some(helm) = &self.definition.helm {
            files.extend([Download::Helm, Download::Chart(helm.chart.clone())]);
        }
        files
    }

    fn install_env(&self) -> Env {
        let Self {
            definition,
            rendered,
        } = self;
        let manifests: Vec<_> = definition
            .manifests
            .iter()
            .map(|manifest| format!("{} {}", manifest.sha256, manifest.url))
            .collect();
        let helm = definition.helm.as_ref();

        let mut variables = env::env([
            ("ADDON", self.name().to_string()),
            ("ADDON_RECORD", json!(rendered.record).to_string()),
            ("MANIFESTS", manifests.join("\n")),
            ("TEMPLATE", rendered.template.clone()),
            ("PATCHES", json!(rendered.patches).to_string()),
            ("CONFIGURE", rendered.configure.clone()),
            (
                "HELM_NAMESPACE",
                helm.map(|helm| helm.namespace.clone()).unwrap_or_default(),
            ),
            ("HELM_VALUES", rendered.values.clone()),
        ]);
        variables.retain(|_, value| !value.is_empty());
        variables
    }

    /// Adds the step that waits for the add-on's conditions, and then records it as complete.
    fn await_ready(
        &self,
        builder: &mut StepBuilder,
        coordinator: &ServerName,
        needs: &[StepId],
    ) -> StepId {
        let conditions = self.rendered.wait.iter().map(|wait| {
            let namespace = wait.namespace.as_deref().unwrap_or("default");
            format!("{namespace} {} {}", wait.resource, wait.condition)
        });
        let env = env::env([
            ("ADDON", self.name().to_string()),
            ("CONFIGURE", self.rendered.configure.clone()),
            ("DEADLINE", self.definition.timeout_seconds.to_string()),
            ("CONDITIONS", conditions.collect::<Vec<_>>().join("\n")),
        ]);

        let step = pool_step(builder, Action::AwaitAddon, coordinator, needs, env);
        builder.steps[step.index()].timeout_s += u32::from(self.definition.timeout_seconds);

        let complete = InstalledAddon {
            complete: true,
            ..self.rendered.record.clone()
        };
        let change = StateChange::SetAddon(self.name().clone(), Some(Box::new(complete)));
        builder.policy(step).on_success.push(change);
        step
    }
}

impl Installations {
    pub fn cni(&self) -> Option<&Installation> {
        self.0.iter().find(|addon| addon.is_cni())
    }

    /// Returns whether existing nodes must be changed or checked first.
    pub fn affects_nodes(&self) -> bool {
        self.0.iter().any(|addon| {
            addon.definition.nodes != NodeRequirements::default()
                || addon.rendered.nfs_export.is_some()
        })
    }

    /// Returns the variable that makes [`Action::PrepareAddons`] test the NFS exports.
    ///
    /// Nodes that join later do not get it: an outage of the NFS server must not stop auto-heal.
    pub fn export_checks(&self) -> Env {
        let exports = self.0.iter().flat_map(|addon| &addon.rendered.nfs_export);
        env::env([("NFS_EXPORTS", space_separated(exports))])
    }

    /// Makes the servers of a new pool test the NFS exports before they join.
    pub fn check_exports(&self, builder: &mut StepBuilder) {
        let steps = builder.steps.iter_mut();
        for step in steps.filter(|step| step.action == Action::PrepareAddons) {
            step.env.extend(self.export_checks());
        }
    }

    /// Adds the steps that install the add-ons after `needs`, except for one that is `installed`.
    ///
    /// Applying objects takes seconds, whereas pods may take minutes. Every add-on whose
    /// requirements are ready is therefore applied before the next wait, and they start in parallel.
    pub fn add_steps(
        &self,
        builder: &mut StepBuilder,
        pool: &Pool,
        coordinator: &ServerName,
        needs: &[StepId],
        installed: Option<&AddonName>,
    ) {
        let mut needs = needs.to_vec();
        // `starting` are applied but not yet awaited, and `pending` are not yet applied.
        let (mut starting, mut pending): (Vec<_>, Vec<_>) = self
            .0
            .iter()
            .partition(|addon| Some(addon.name()) == installed);

        while !pending.is_empty() || !starting.is_empty() {
            let next = pending.iter().position(|addon| {
                let mut unready = starting.iter().chain(&pending);
                !unready.any(|other| addon.requires(other))
            });
            let step = if let Some(index) = next {
                let addon = pending.remove(index);
                starting.push(addon);
                let env = addon.install_env();
                let step = pool_step(builder, Action::InstallAddon, coordinator, &needs, env);
                builder.policy(step).transfer = downloads(pool, addon.files());
                step
            } else {
                // Nothing can be applied, so wait, preferably for an add-on that another requires.
                let index = starting
                    .iter()
                    .position(|addon| pending.iter().any(|other| other.requires(addon)))
                    .unwrap_or(0);
                starting
                    .remove(index)
                    .await_ready(builder, coordinator, &needs)
            };
            needs = vec![step];
        }
    }
}
