//! The add-ons that one plan installs, rendered and checked against the rest of the pool.

use std::collections::BTreeMap;

use pooldeck_model::{
    Cni, Pool,
    addon::{
        AddonDefinition, AddonName, Assignment, Capability, InstalledAddon, RenderedAddon,
        SettingSpec,
    },
    hint, suggest,
};

use super::addresses;
use crate::plan::{PlanContext, PlanError, PlanSummary, WarningKind, draft::Draft, format};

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
            let old = pool.addons.get(name).cloned().unwrap_or_default();
            check_immutable(pool, &definition, &old, &rendered.record)?;
            let record = rendered.record.replacing(&old);
            pool.addons.insert(name.clone(), record);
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
    pub fn describe<R>(&self, draft: &mut Draft<R>, context: &PlanContext<'_>) {
        let Some(pool) = &draft.pool else { return };
        let summary = &mut draft.summary;
        for Installation {
            definition,
            rendered,
        } in &self.0
        {
            let (name, version) = (&definition.name, &definition.version);
            let (stored, new) = (context.fleet.pools.get(&pool.name), &rendered.record);
            let old = stored.and_then(|it| it.addons.get(name));
            let change = match old {
                None => format!("installs {name} {version}"),
                Some(old) if old.version != *version => {
                    format!("upgrades {name} from {} to {version}", old.version)
                }
                Some(old) if old.complete => format!("reapplies {name} {version}"),
                Some(_) => format!("finishes a failed or cancelled change of {name} {version}"),
            };
            let settings = describe_settings(definition, old, new);
            summary.effects.push(match settings.join(", ") {
                settings if settings.is_empty() => change,
                settings => format!("{change} with {settings}"),
            });
            let is_replaced = |old: &InstalledAddon| {
                old.configuration() != new.configuration() || !new.local_data
            };
            if old.is_some_and(|it| it.local_data && is_replaced(it)) {
                warn_about_local_data(summary, name);
            }
            let is_ingress = |it: &InstalledAddon| it.provides.contains(&Capability::Ingress);
            let mut others = pool.addons.iter().filter(|(other, _)| *other != name);
            let other = others.find(|(_, it)| old.is_none() && is_ingress(new) && is_ingress(it));
            if let Some((other, _)) = other {
                summary.cautions.push(format!(
                    "{other} is also an ingress controller; make only one of them the default class"
                ));
            }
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

/// Warns that the pods of an add-on with [`InstalledAddon::local_data`] are deleted.
pub(crate) fn warn_about_local_data(summary: &mut PlanSummary, name: &AddonName) {
    let message = format!("the data that {name} keeps on its node's disk (emptyDir)");
    summary.warn(WarningKind::DataLoss, name, message);
}

/// Returns the text of a setting in `addon`, or its default.
fn value<'a>(addon: &'a InstalledAddon, (key, spec): (&String, &'a SettingSpec)) -> &'a str {
    let text = addon.settings.get(key).or(spec.default.as_ref());
    text.map_or("", String::as_str)
}

/// Lists the settings that differ from their defaults or from `old`.
fn describe_settings(
    definition: &AddonDefinition,
    old: Option<&InstalledAddon>,
    new: &InstalledAddon,
) -> Vec<String> {
    let described = definition.settings.iter().filter_map(|setting| {
        let (key, after) = (setting.0, value(new, setting));
        match old.map(|it| value(it, setting)).filter(|it| *it != after) {
            Some("") => Some(format!("{key}={after} (was unset)")),
            Some(before) => Some(format!("{key}={after} (was {before})")),
            None => (new.settings.contains_key(key)).then(|| format!("{key}={after}")),
        }
    });
    described.collect()
}

/// An incomplete installation is exempt, so that a mistyped value can be corrected.
fn check_immutable(
    pool: &Pool,
    definition: &AddonDefinition,
    old: &InstalledAddon,
    new: &InstalledAddon,
) -> Result<(), PlanError> {
    let mut fixed = (definition.settings.iter()).filter(|(_, it)| it.immutable && old.complete);
    let Some((key, _)) = fixed.find(|it| value(old, *it) != value(new, *it)) else {
        return Ok(());
    };
    let name = &definition.name;
    Err(PlanError::precondition(
        format!("`{key}` cannot be changed while {name} is enabled"),
        hint!(
            "run {} first",
            suggest!("addon disable", "{} {name}", pool.name)
        ),
    ))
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
                "see the settings in `pooldeck addon show {name}`, or enable {provider} too"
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
