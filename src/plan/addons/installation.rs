//! The add-ons that one plan installs, rendered and checked against the rest of the pool.

use std::collections::BTreeMap;

use super::addresses;
use crate::{
    model::{
        Cni, Pool,
        addon::{AddonDefinition, AddonName, Assignment, Capability, RenderedAddon},
    },
    plan::{PlanContext, PlanError, draft::Draft, format},
};

/// An add-on with the settings that it gets.
pub(crate) struct Installation {
    pub definition: AddonDefinition,
    pub rendered: RenderedAddon,
}

impl Installation {
    pub fn name(&self) -> &AddonName {
        &self.definition.name
    }

    pub fn is_cni(&self) -> bool {
        self.definition.provides.contains(&Capability::Cni)
    }

    pub fn requires(&self, other: &Self) -> bool {
        let mut requirements = self.rendered.record.requires.iter();
        self.name() != other.name()
            && requirements.any(|it| other.rendered.record.meets(other.name(), it))
    }
}

/// Each add-on comes after those that it requires.
#[derive(Default)]
pub(crate) struct Installations(pub Vec<Installation>);

impl Installations {
    /// Renders the named add-ons and records them in `pool` as incomplete. `set` changes the settings
    /// that they already have there, and each of its entries must name its add-on.
    pub fn resolve(
        context: &PlanContext<'_>,
        pool: &mut Pool,
        names: &[AddonName],
        set: &[Assignment],
    ) -> Result<Self, PlanError> {
        let mut owners = set.iter().filter_map(|it| it.addon.as_ref());
        if let Some(other) = owners.find(|it| !names.contains(it)) {
            return Err(PlanError::invalid(
                format!("a setting is for {other}, which this command does not install"),
                format!("name {other} too, or remove the setting"),
            ));
        }
        let mut all: Vec<Installation> = Vec::new();
        for name in names {
            if all.iter().any(|it| it.name() == name) {
                continue;
            }
            let definition = context.fleet.addons.find(name)?.clone();
            let rendered = definition.render(pool, &settings(pool, &definition, set))?;
            pool.addons.insert(name.clone(), rendered.record.clone());
            all.push(Installation {
                definition,
                rendered,
            });
        }
        for installation in &all {
            check_conflicts(pool, installation)?;
            check_requirements(context, pool, installation)?;
        }
        addresses::check(context, pool, &all)?;
        Self::ordered(all)
    }

    fn ordered(mut pending: Vec<Installation>) -> Result<Self, PlanError> {
        let mut ordered = Vec::new();
        while !pending.is_empty() {
            let is_free = |it: &Installation| !pending.iter().any(|other| it.requires(other));
            let Some(index) = pending.iter().position(is_free) else {
                let names = format::list(pending.iter().map(Installation::name), usize::MAX);
                return Err(PlanError::invalid(
                    format!("the requirements of {names} form a cycle"),
                    "correct `requires` in their definitions",
                ));
            };
            ordered.push(pending.remove(index));
        }
        Ok(Self(ordered))
    }

    /// Lists the names, such as `metallb, traefik`.
    pub fn names(&self) -> String {
        format::list(self.0.iter().map(Installation::name), usize::MAX)
    }

    /// Adds to the preview what is installed, from where, and with which settings.
    pub fn describe(&self, draft: &mut Draft, context: &PlanContext<'_>) {
        let Some(pool) = &draft.pool else { return };
        let summary = &mut draft.summary;
        for Installation {
            definition,
            rendered,
        } in &self.0
        {
            let (name, version) = (&definition.name, &definition.version);
            let settings = rendered.record.settings.iter();
            let settings = settings.map(|(key, value)| format!(" {key}={value}"));
            let stored = context.fleet.pools.get(&pool.name);
            let change = match stored.and_then(|it| it.addons.get(name)) {
                None => format!("installs {name} {version}"),
                Some(old) if old.version != *version => {
                    format!("upgrades {name} from {} to {version}", old.version)
                }
                Some(_) => format!("reapplies {name} {version}"),
            };
            summary.cautions.push(match settings.collect::<String>() {
                settings if settings.is_empty() => change,
                settings => format!("{change} with{settings}"),
            });
            if definition.unverified {
                summary.unknown.push(format!(
                    "the add-on {name} is unverified: it has never run in pooldeck's tests"
                ));
            }
            if let Some(export) = &rendered.nfs_export {
                let note = format!("every node first mounts {export} and writes to it");
                summary.notes.push(note);
            }
            if let Some(helm) = &definition.helm {
                summary.notes.push(format!(
                    "{name} is the chart {} in namespace {}; the captain's host needs `helm`",
                    helm.chart.describe(),
                    helm.namespace
                ));
            }
            if !definition.manifests.is_empty() {
                let url = &definition.manifests[0].url;
                let host = url.split('/').nth(2).unwrap_or(url);
                summary.notes.push(format!(
                    "the captain downloads {name} from {}, and verifies its checksum first",
                    pool.repos.addon_mirror.as_deref().unwrap_or(host)
                ));
            }
            if !definition.images.is_empty() {
                let images = definition.images.join(", ");
                summary.notes.push(format!("{name} pulls {images}"));
            }
        }
        addresses::describe(summary, context, pool, &self.0);
        if self
            .0
            .iter()
            .any(|it| it.definition.nodes.serving_certificates)
        {
            let note =
                "the captain must keep running, to approve the kubelets' serving certificates";
            summary.notes.push(note.to_owned());
        }
    }
}

fn settings(
    pool: &Pool,
    definition: &AddonDefinition,
    set: &[Assignment],
) -> BTreeMap<String, String> {
    let stored = pool.addons.get(&definition.name);
    let mut settings = stored.map(|it| it.settings.clone()).unwrap_or_default();
    // A newer definition may have dropped a setting.
    settings.retain(|key, _| definition.settings.contains_key(key));
    for assignment in set {
        let Assignment { addon, key, value } = assignment;
        if addon.as_ref() != Some(&definition.name) {
            continue;
        }
        if value.is_empty() && definition.settings.contains_key(key) {
            settings.remove(key);
        } else {
            settings.insert(key.clone(), value.clone());
        }
    }
    settings
}

fn check_conflicts(pool: &Pool, installation: &Installation) -> Result<(), PlanError> {
    let name = installation.name();
    if installation.is_cni() && pool.cni.addon().as_ref() != Some(name) {
        let current = match pool.cni {
            Cni::None => "a CNI that pooldeck does not manage".to_owned(),
            cni => cni.to_string(),
        };
        return Err(PlanError::precondition(
            format!("{name} is a CNI, but pool \"{}\" uses {current}", pool.name),
            "choose the CNI with `pooldeck pool create --cni`; it cannot be changed later",
        ));
    }
    let provides = installation.definition.provides.iter();
    for capability in provides.filter(|it| it.is_exclusive()) {
        let mut others = pool.addons.iter().filter(|(other, _)| *other != name);
        if let Some((other, _)) = others.find(|(_, it)| it.provides.contains(capability)) {
            return Err(PlanError::precondition(
                format!("{name} and {other} both provide {capability}"),
                "a pool can have only one of them",
            ));
        }
    }
    Ok(())
}

fn check_requirements(
    context: &PlanContext<'_>,
    pool: &Pool,
    installation: &Installation,
) -> Result<(), PlanError> {
    let cluster = context.observed.pools.get(&pool.name);
    // The operator may have installed a load balancer without pooldeck.
    let has_load_balancer = cluster
        .and_then(|it| it.addons.as_ref())
        .is_some_and(|it| !it.service_addresses.is_empty());
    for requirement in &installation.rendered.record.requires {
        let mut addons = pool.addons.iter();
        if addons.any(|(name, it)| it.meets(name, requirement))
            || has_load_balancer && *requirement == Capability::LoadBalancer.to_string()
        {
            continue;
        }
        let name = installation.name();
        let hint = match context.fleet.addons.providers(requirement).next() {
            Some(provider) => format!(
                "add {provider} to the command, or change the settings in `pooldeck addon show {name}`"
            ),
            None => "define such an add-on with `pooldeck addon add FILE`".to_owned(),
        };
        return Err(PlanError::precondition(
            format!("add-on {name} requires {requirement}"),
            hint,
        ));
    }
    Ok(())
}
