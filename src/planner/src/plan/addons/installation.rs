//! The add-ons that one plan installs, rendered and checked against the rest of the pool.

use std::collections::BTreeMap;

use pooldeck_model::{
    Cni, Pool,
    addon::{
        AddonDefinition, AddonName, Assignment, Capability, InstalledAddon, RenderedAddon,
        SettingSpec,
    },
    hint, shell, suggest,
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

    /// Returns whether `other` meets one of this add-on's requirements.
    pub fn requires(&self, other: &Self) -> bool {
        let mut requirements = self.rendered.record.requires.iter();
        self.name() != other.name()
            && requirements
                .any(|requirement| other.rendered.record.meets(other.name(), requirement))
    }

    /// Adds to the preview how the add-on changes from its stored record `old`, and what that risks.
    fn describe_change(
        &self,
        summary: &mut PlanSummary,
        pool: &Pool,
        old: Option<&InstalledAddon>,
    ) {
        let name = self.name();
        let version = &self.definition.version;
        let new = &self.rendered.record;

        let change = match old {
            None => format!("installs {name} {version}"),
            Some(old) if old.version != *version => {
                format!("upgrades {name} from {} to {version}", old.version)
            }
            Some(old) if old.complete => format!("reapplies {name} {version}"),
            Some(_) => format!("finishes a failed or cancelled change of {name} {version}"),
        };
        let settings = describe_settings(&self.definition, old, new).join(", ");
        if settings.is_empty() {
            summary.effects.push(change);
        } else {
            summary.effects.push(format!("{change} with {settings}"));
        }

        // A new configuration can replace the pods, and their emptyDir volumes with them.
        if let Some(old) = old
            && old.local_data
            && (old.configuration() != new.configuration() || !new.local_data)
        {
            warn_about_local_data(summary, name);
        }

        let is_ingress = |addon: &InstalledAddon| addon.provides.contains(&Capability::Ingress);
        if old.is_none()
            && is_ingress(new)
            && let Some((other, _)) = pool
                .addons
                .iter()
                .find(|(other, addon)| *other != name && is_ingress(addon))
        {
            summary.cautions.push(format!(
                "{other} is also an ingress controller; make only one of them the default class"
            ));
        }

        if self.definition.unverified {
            summary.unknown.push(format!(
                "the add-on {name} is unverified: it has never run in pooldeck's tests"
            ));
        }
    }

    /// Notes what the add-on mounts, downloads and pulls.
    fn describe_sources(&self, summary: &mut PlanSummary, pool: &Pool) {
        let name = self.name();
        let definition = &self.definition;

        if let Some(export) = &self.rendered.nfs_export {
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

        if let Some(manifest) = definition.manifests.first() {
            let host = manifest.url.split('/').nth(2).unwrap_or(&manifest.url);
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
}

/// The add-ons of one plan. Each comes after those that it requires.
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
        let mut owners = set
            .iter()
            .filter_map(|assignment| assignment.addon.as_ref());
        if let Some(other) = owners.find(|owner| !names.contains(owner)) {
            return Err(PlanError::invalid(
                format!("a setting is for {other}, which this command does not install"),
                format!("name {other} too, or remove the setting"),
            ));
        }

        let mut all: Vec<Installation> = Vec::new();
        for name in names {
            if all.iter().any(|addon| addon.name() == name) {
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

        // These checks run once `pool` has all the new add-ons, which may require or exclude each other.
        for installation in &all {
            check_conflicts(pool, installation)?;
            check_requirements(context, pool, installation)?;
        }
        addresses::check(context, pool, &all)?;
        Self::ordered(all)
    }

    /// Sorts the add-ons topologically. Fails if their requirements form a cycle.
    fn ordered(mut pending: Vec<Installation>) -> Result<Self, PlanError> {
        let mut ordered = Vec::new();
        while !pending.is_empty() {
            let is_free = |addon: &Installation| !pending.iter().any(|other| addon.requires(other));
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
        let stored = context.fleet.pools.get(&pool.name);

        for installation in &self.0 {
            let old = stored.and_then(|stored| stored.addons.get(installation.name()));
            installation.describe_change(summary, pool, old);
            installation.describe_sources(summary, pool);
        }
        addresses::describe(summary, context, pool, &self.0);

        if self
            .0
            .iter()
            .any(|addon| addon.definition.nodes.serving_certificates)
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
fn value<'a>(addon: &'a InstalledAddon, key: &str, spec: &'a SettingSpec) -> &'a str {
    let text = addon.settings.get(key).or(spec.default.as_ref());
    text.map_or("", String::as_str)
}

/// Lists the settings that differ from their defaults or from `old`.
fn describe_settings(
    definition: &AddonDefinition,
    old: Option<&InstalledAddon>,
    new: &InstalledAddon,
) -> Vec<String> {
    let mut described = Vec::new();
    for (key, spec) in &definition.settings {
        let after = value(new, key, spec);
        if let Some(before) = old.map(|old| value(old, key, spec))
            && before != after
        {
            let before = if before.is_empty() { "unset" } else { before };
            described.push(format!("{key}={after} (was {before})"));
        } else if new.settings.contains_key(key) {
            described.push(format!("{key}={after}"));
        }
    }
    described
}

/// Fails if an immutable setting would change.
fn check_immutable(
    pool: &Pool,
    definition: &AddonDefinition,
    old: &InstalledAddon,
    new: &InstalledAddon,
) -> Result<(), PlanError> {
    // An incomplete installation is exempt, so that a mistyped value can be corrected.
    if !old.complete {
        return Ok(());
    }

    let changed = definition
        .settings
        .iter()
        .find(|(key, spec)| spec.immutable && value(old, key, spec) != value(new, key, spec));
    let Some((key, _)) = changed else {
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

/// Returns the add-on's stored settings with `set` applied. An empty value resets a known setting to
/// its default.
fn settings(
    pool: &Pool,
    definition: &AddonDefinition,
    set: &[Assignment],
) -> BTreeMap<String, String> {
    let stored = pool.addons.get(&definition.name);
    let mut settings = stored
        .map(|addon| addon.settings.clone())
        .unwrap_or_default();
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

/// Fails if the add-on is a CNI other than the pool's, or shares an exclusive capability with another.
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
    for capability in provides.filter(|capability| capability.is_exclusive()) {
        let mut others = pool.addons.iter().filter(|(other, _)| *other != name);
        if let Some((other, _)) = others.find(|(_, addon)| addon.provides.contains(capability)) {
            return Err(PlanError::precondition(
                format!("{name} and {other} both provide {capability}"),
                "a pool can have only one of them",
            ));
        }
    }
    Ok(())
}

/// Fails if the add-on has a requirement that nothing in the pool meets.
fn check_requirements(
    context: &PlanContext<'_>,
    pool: &Pool,
    installation: &Installation,
) -> Result<(), PlanError> {
    let cluster = context.observed.pools.get(&pool.name);
    // The operator may have installed a load balancer without pooldeck.
    let has_load_balancer = cluster
        .and_then(|cluster| cluster.addons.as_ref())
        .is_some_and(|addons| !addons.service_addresses.is_empty());

    for requirement in &installation.rendered.record.requires {
        let mut addons = pool.addons.iter();
        if addons.any(|(name, addon)| addon.meets(name, requirement))
            || (has_load_balancer && *requirement == Capability::LoadBalancer.to_string())
        {
            continue;
        }

        let name = installation.name();
        let hint = match context.fleet.addons.providers(requirement).next() {
            Some(provider) => format!(
                "see the settings in {}, or enable {provider} too",
                shell!("pooldeck addon show {}", name)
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
