//! Fills in an add-on's templates with a pool's settings, and checks the result.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::Ipv4Addr,
};

use minijinja::{Environment, UndefinedBehavior, value::Serde};
use serde::Deserialize;
use serde_json::{Value, json};

use super::{
    AddonDefinition, InstalledAddon, SettingType, WaitCondition, definition::is_word, setting,
};
use crate::{Diagnostic, Pool};

/// Each template reaches the scripts in one environment variable, which Linux limits to 128 KiB.
const MAX_RENDERED_BYTES: usize = 100_000;

/// An add-on as one pool gets it. The fields are those of [`AddonDefinition`], rendered.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RenderedAddon {
    pub record: InstalledAddon,
    pub template: String,
    pub patches: Vec<Value>,
    pub values: String,
    pub configure: String,
    pub wait: Vec<WaitCondition>,
    pub nfs_export: Option<String>,
    /// The values of the settings of type [`SettingType::Address`].
    pub fixed_addresses: Vec<Ipv4Addr>,
}

impl AddonDefinition {
    /// Renders the add-on for `pool`. A setting that `settings` lacks has its default.
    ///
    /// # Errors
    /// If a setting is unknown, missing or invalid, or a template fails or gives invalid objects.
    pub fn render(
        &self,
        pool: &Pool,
        settings: &BTreeMap<String, String>,
    ) -> Result<RenderedAddon, Diagnostic> {
        let mut values = BTreeMap::new();
        let mut addresses = Vec::new();
        let mut fixed_addresses = Vec::new();
        for (key, text) in self.settings_with_defaults(settings)? {
            let spec = &self.settings[key];
            let value = spec
                .parse(text)
                .map_err(|error| error.context(format!("{}.{key}", self.name)))?;
            values.insert(key, value);

            match spec.kind {
                SettingType::AddressRanges => addresses.extend(setting::ranges(text)?),
                SettingType::Address => fixed_addresses.extend(text.parse::<Ipv4Addr>()),
                _ => (),
            }
        }

        let context = self.context(
            &values,
            &json!({
                "name": pool.name,
                "pod_cidr": pool.pod_cidr,
                "service_cidr": pool.service_cidr,
            }),
        );
        let mut rendered = self
            .render_templates(&context)
            .map_err(|error| error.context(format!("add-on {}", self.name)))?;

        // The record keeps only the settings that differ from their defaults.
        let mut changed = settings.clone();
        changed.retain(|key, value| self.settings[key].default.as_ref() != Some(value));
        rendered.record.settings = changed;
        rendered.record.addresses = addresses;
        rendered.fixed_addresses = fixed_addresses;
        Ok(rendered)
    }

    /// Renders the add-on with example settings, to find errors and Secrets before it is stored.
    ///
    /// # Errors
    /// If a template fails or gives invalid objects.
    pub fn check_templates(&self) -> Result<(), Diagnostic> {
        let mut values = BTreeMap::new();
        for (key, spec) in &self.settings {
            values.insert(key.as_str(), spec.example()?);
        }
        let pool =
            json!({"name": "example", "pod_cidr": "10.244.0.0/16", "service_cidr": "10.96.0.0/16"});

        // Arbitrary values do not make a valid export.
        let without_export = Self {
            nfs_export: None,
            ..self.clone()
        };
        without_export.render_templates(&self.context(&values, &pool))?;
        Ok(())
    }

    /// Returns the variables that templates can use.
    fn context(&self, settings: &BTreeMap<&str, Value>, pool: &Value) -> Value {
        json!({"settings": settings, "digest": self.digest(), "pool": pool})
    }

    /// Returns the text of every setting. Fails if one is unknown, or is missing and has no default.
    fn settings_with_defaults<'a>(
        &'a self,
        settings: &'a BTreeMap<String, String>,
    ) -> Result<BTreeMap<&'a str, &'a str>, Diagnostic> {
        let name = &self.name;
        if let Some(key) = settings
            .keys()
            .find(|key| !self.settings.contains_key(*key))
        {
            return Err(Diagnostic::invalid_input(
                format!("add-on {name} has no setting `{key}`"),
                format!(
                    "list its settings with {}",
                    shell!("pooldeck addon show {}", name)
                ),
            ));
        }

        let mut texts = BTreeMap::new();
        for (key, spec) in &self.settings {
            let text = settings.get(key).or(spec.default.as_ref()).ok_or_else(|| {
                Diagnostic::invalid_input(
                    format!("add-on {name} needs the setting `{key}`"),
                    format!("pass `--set {name}.{key}=VALUE`: {}", spec.description),
                )
            })?;
            texts.insert(key.as_str(), text.as_str());
        }
        Ok(texts)
    }

    /// Renders and checks every template. The caller fills in the settings and addresses.
    fn render_templates(&self, context: &Value) -> Result<RenderedAddon, Diagnostic> {
        let renderer = Renderer {
            environment: environment(),
            context,
        };

        // Helm's values are passed on as text, and parsed here only to check their syntax.
        let values_source = self.helm.as_ref().map_or("", |helm| &helm.values);
        let values = renderer.text("helm.values", values_source)?;
        documents("helm.values", &values)?;

        let patches = match documents("patches", &renderer.text("patches", &self.patches)?)?.pop() {
            None => Vec::new(),
            Some(Value::Array(patches)) => patches,
            Some(_) => return Err(invalid("`patches` is not a list")),
        };

        // A requirement is made conditional by a template that renders as empty.
        let mut requires = BTreeSet::new();
        for source in &self.requires {
            let requirement = renderer.text("requires", source)?;
            if !requirement.is_empty() {
                requires.insert(requirement);
            }
        }

        let template = renderer.objects("template", &self.template)?;
        let local_data = documents("template", &template)?.iter().any(has_local_data);
        let configure = renderer.objects("configure", &self.configure)?;

        let mut wait = self.wait.clone();
        for entry in &mut wait {
            entry.condition = renderer.text("wait", &entry.condition)?;
        }

        let nfs_export = match &self.nfs_export {
            Some(source) => Some(check_export(renderer.text("nfs_export", source)?)?),
            None => None,
        };

        Ok(RenderedAddon {
            record: InstalledAddon {
                version: self.version.clone(),
                definition: self.digest(),
                provides: self.provides.clone(),
                requires,
                class: self.class.clone(),
                nodes: self.nodes.clone(),
                local_data,
                uses_helm: self.helm.is_some(),
                ..InstalledAddon::default()
            },
            template,
            patches,
            values,
            configure,
            wait,
            nfs_export,
            fixed_addresses: Vec::new(),
        })
    }
}

/// Renders the fields of a definition with one set of variables.
struct Renderer<'a> {
    environment: Environment<'a>,
    context: &'a Value,
}

impl Renderer<'_> {
    /// Renders `source` and checks its size. Errors name the template as `field`.
    fn text(&self, field: &str, source: &str) -> Result<String, Diagnostic> {
        let text = self
            .environment
            .render_named_str(field, source, Serde(self.context))
            .map_err(|error| template_error(&error))?;

        if text.len() > MAX_RENDERED_BYTES {
            return Err(Diagnostic::invalid_input(
                format!("`{field}` is larger than {MAX_RENDERED_BYTES} bytes"),
                "list large files under `manifests`",
            ));
        }
        Ok(text)
    }

    /// Like [`Self::text`], and checks each Kubernetes object in the result.
    fn objects(&self, field: &str, source: &str) -> Result<String, Diagnostic> {
        let text = self.text(field, source)?;
        for object in documents(field, &text)? {
            check_object(&object)?;
        }
        Ok(text)
    }
}

/// Creates a template engine that rejects undefined variables, escapes nothing and has `fail()`.
fn environment<'a>() -> Environment<'a> {
    let mut environment = Environment::new();
    environment.set_undefined_behavior(UndefinedBehavior::Strict);
    environment.set_auto_escape_callback(|_| minijinja::AutoEscape::None);
    environment.add_function("fail", |message: String| -> Result<(), minijinja::Error> {
        let error = minijinja::Error::new(minijinja::ErrorKind::InvalidOperation, "rejected");
        Err(error.with_source(invalid(message)))
    });
    environment
}

fn invalid(message: impl Into<String>) -> Diagnostic {
    Diagnostic::invalid_input(message, "correct the add-on's definition or its settings")
}

/// Returns the message of a template's `fail()`, or else an error with the field and line.
fn template_error(error: &minijinja::Error) -> Diagnostic {
    if let Some(source) = std::error::Error::source(error)
        && let Some(rejection) = source.downcast_ref::<Diagnostic>()
    {
        return rejection.clone();
    }
    invalid("invalid template").with_cause(error)
}

/// Compiles the templates of objects, patches and Helm values, without rendering them.
pub(super) fn check_syntax(definition: &AddonDefinition) -> Result<(), Diagnostic> {
    let values = definition.helm.as_ref().map_or("", |helm| &helm.values);
    let environment = environment();

    for (field, source) in [
        ("template", definition.template.as_str()),
        ("patches", &definition.patches),
        ("configure", &definition.configure),
        ("helm.values", values),
    ] {
        environment
            .template_from_named_str(field, source)
            .map_err(|error| template_error(&error))?;
    }
    Ok(())
}

/// Parses YAML documents, and drops the empty ones.
fn documents(field: &str, yaml: &str) -> Result<Vec<Value>, Diagnostic> {
    let mut all = Vec::new();
    for document in serde_yaml::Deserializer::from_str(yaml) {
        let value = Value::deserialize(document)
            .map_err(|error| invalid(format!("`{field}` is not valid YAML")).with_cause(error))?;
        if !value.is_null() {
            all.push(value);
        }
    }
    Ok(all)
}

/// Checks that an object has a type and a name, holds no secret data and runs only pinned images.
fn check_object(object: &Value) -> Result<(), Diagnostic> {
    let (Some(_), Some(kind), Some(name)) = (
        object["apiVersion"].as_str(),
        object["kind"].as_str(),
        object["metadata"]["name"].as_str(),
    ) else {
        return Err(invalid("an object lacks apiVersion, kind or metadata.name"));
    };

    if kind == "Secret" && !(object["data"].is_null() && object["stringData"].is_null()) {
        return Err(Diagnostic::invalid_input(
            format!("the Secret {name} has data, which pooldeck would store"),
            "create the Secret with kubectl, and refer to it by name",
        ));
    }

    images(object).into_iter().try_for_each(require_pinned)
}

/// Returns whether a pod, or a workload's pod template, has an `emptyDir` volume on disk.
fn has_local_data(object: &Value) -> bool {
    let specs = [&object["spec"], &object["spec"]["template"]["spec"]];
    specs
        .into_iter()
        .filter_map(|spec| spec["volumes"].as_array())
        .flatten()
        .map(|volume| &volume["emptyDir"])
        .any(|empty_dir| empty_dir.is_object() && empty_dir["medium"] != "Memory")
}

/// Returns the images of all containers in `value`.
fn images(value: &Value) -> Vec<&str> {
    let Value::Object(fields) = value else {
        return Vec::new();
    };

    ["containers", "initContainers"]
        .into_iter()
        .filter_map(|key| value[key].as_array())
        .flatten()
        .filter_map(|container| container["image"].as_str())
        .chain(fields.values().flat_map(images))
        .collect()
}

/// Fails unless the image has a digest or a tag other than `latest`.
pub(super) fn require_pinned(image: &str) -> Result<(), Diagnostic> {
    // A colon before the last slash belongs to the registry's port.
    let name = image.rsplit('/').next().unwrap_or_default();
    match name.split_once(':') {
        Some((_, tag)) if tag != "latest" && is_word(image, "./:@-_") => Ok(()),
        _ => Err(Diagnostic::invalid_input(
            format!("the image `{image}` is not pinned"),
            "give it a version tag or a digest",
        )),
    }
}

/// Returns `export` if it has the form `SERVER:/PATH`.
fn check_export(export: String) -> Result<String, Diagnostic> {
    let is_valid = export
        .split_once(":/")
        .is_some_and(|(server, path)| is_word(server, ".-") && !path.contains(char::is_whitespace));
    if is_valid {
        return Ok(export);
    }

    Err(Diagnostic::invalid_input(
        format!("invalid NFS export `{export}`"),
        "use a host name or IPv4 address, and an absolute path without spaces",
    ))
}
