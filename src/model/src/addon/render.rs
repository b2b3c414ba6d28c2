//! Fills in an add-on's templates with a pool's settings, and checks the result.

use std::{collections::BTreeMap, net::Ipv4Addr};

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
        let texts = self.complete(settings)?;
        let (mut values, mut addresses, mut fixed_addresses) =
            (BTreeMap::new(), Vec::new(), Vec::new());
        for (key, text) in texts {
            let spec = &self.settings[key];
            let value = spec.parse(text);
            values.insert(
                key,
                value.map_err(|it| it.context(format!("{}.{key}", self.name)))?,
            );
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
        let mut settings = settings.clone();
        settings.retain(|key, value| self.settings[key].default.as_ref() != Some(value));
        let mut rendered = self
            .render_templates(&context)
            .map_err(|error| error.context(format!("add-on {}", self.name)))?;
        (rendered.record.settings, rendered.record.addresses) = (settings, addresses);
        rendered.fixed_addresses = fixed_addresses;
        Ok(rendered)
    }

    /// Renders the add-on with example settings, to find errors and Secrets before it is stored.
    ///
    /// # Errors
    /// If a template fails or gives invalid objects.
    pub fn check_templates(&self) -> Result<(), Diagnostic> {
        let values = self.settings.iter();
        let values = values.map(|(key, spec)| Ok((key.as_str(), spec.example()?)));
        let values = values.collect::<Result<_, Diagnostic>>()?;
        let pool =
            json!({"name": "example", "pod_cidr": "10.244.0.0/16", "service_cidr": "10.96.0.0/16"});
        // Arbitrary values do not make a valid export.
        let without_export = Self {
            nfs_export: None,
            ..self.clone()
        };
        let rendered = without_export.render_templates(&self.context(&values, &pool));
        rendered.map(drop)
    }

    fn context(&self, settings: &BTreeMap<&str, Value>, pool: &Value) -> Value {
        json!({"settings": settings, "digest": self.digest(), "pool": pool})
    }

    /// Returns the text of every setting.
    fn complete<'a>(
        &'a self,
        settings: &'a BTreeMap<String, String>,
    ) -> Result<BTreeMap<&'a str, &'a str>, Diagnostic> {
        let name = &self.name;
        if let Some(key) = settings.keys().find(|it| !self.settings.contains_key(*it)) {
            return Err(Diagnostic::invalid_input(
                format!("add-on {name} has no setting `{key}`"),
                format!("list its settings with `pooldeck addon show {name}`"),
            ));
        }
        let all = self.settings.iter().map(|(key, spec)| {
            let text = settings.get(key).or(spec.default.as_ref()).ok_or_else(|| {
                Diagnostic::invalid_input(
                    format!("add-on {name} needs the setting `{key}`"),
                    format!("pass `--set {name}.{key}=VALUE`: {}", spec.description),
                )
            })?;
            Ok((key.as_str(), text.as_str()))
        });
        all.collect()
    }

    fn render_templates(&self, context: &Value) -> Result<RenderedAddon, Diagnostic> {
        let environment = environment();
        let render = |field: &str, source: &str| {
            let text = environment.render_named_str(field, source, Serde(context));
            let text = text.map_err(|error| template_error(&error))?;
            if text.len() > MAX_RENDERED_BYTES {
                return Err(Diagnostic::invalid_input(
                    format!("`{field}` is larger than {MAX_RENDERED_BYTES} bytes"),
                    "list large files under `manifests`",
                ));
            }
            Ok(text)
        };
        let objects = |field, source| {
            let text = render(field, source)?;
            documents(field, &text)?.iter().try_for_each(check_object)?;
            Ok::<_, Diagnostic>(text)
        };
        let values = render(
            "helm.values",
            self.helm.as_ref().map_or("", |it| &it.values),
        )?;
        documents("helm.values", &values)?;
        let patches = match documents("patches", &render("patches", &self.patches)?)?.pop() {
            None => Vec::new(),
            Some(Value::Array(patches)) => patches,
            Some(_) => return Err(invalid("`patches` is not a list")),
        };
        let requires = self.requires.iter().map(|it| render("requires", it));
        let requires: Vec<String> = requires.collect::<Result<_, _>>()?;
        let wait = self.wait.iter().map(|it| {
            let condition = render("wait", &it.condition)?;
            Ok(WaitCondition {
                condition,
                ..it.clone()
            })
        });
        let nfs_export = self.nfs_export.as_ref().map(|it| render("nfs_export", it));
        let template = objects("template", &self.template)?;
        Ok(RenderedAddon {
            record: InstalledAddon {
                version: self.version.clone(),
                definition: self.digest(),
                provides: self.provides.clone(),
                requires: requires.into_iter().filter(|it| !it.is_empty()).collect(),
                class: self.class.clone(),
                nodes: self.nodes.clone(),
                local_data: documents("template", &template)?.iter().any(has_local_data),
                uses_helm: self.helm.is_some(),
                ..InstalledAddon::default()
            },
            template,
            patches,
            values,
            configure: objects("configure", &self.configure)?,
            wait: wait.collect::<Result<_, Diagnostic>>()?,
            nfs_export: nfs_export.transpose()?.map(check_export).transpose()?,
            fixed_addresses: Vec::new(),
        })
    }
}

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
    let rejection = std::error::Error::source(error).and_then(|it| it.downcast_ref());
    rejection.map_or_else(
        || invalid("invalid template").with_cause(error),
        Diagnostic::clone,
    )
}

pub(super) fn check_syntax(definition: &AddonDefinition) -> Result<(), Diagnostic> {
    let values = definition.helm.as_ref().map_or("", |it| &it.values);
    let environment = environment();
    for (field, source) in [
        ("template", definition.template.as_str()),
        ("patches", &definition.patches),
        ("configure", &definition.configure),
        ("helm.values", values),
    ] {
        let compiled = environment.template_from_named_str(field, source);
        compiled.map_err(|error| template_error(&error))?;
    }
    Ok(())
}

/// Parses YAML documents, and drops the empty ones.
fn documents(field: &str, yaml: &str) -> Result<Vec<Value>, Diagnostic> {
    let mut all = Vec::new();
    for document in serde_yaml::Deserializer::from_str(yaml) {
        let value = Value::deserialize(document);
        all.push(
            value.map_err(|it| invalid(format!("`{field}` is not valid YAML")).with_cause(it))?,
        );
    }
    all.retain(|it| !it.is_null());
    Ok(all)
}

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

fn has_local_data(object: &Value) -> bool {
    let specs = [&object["spec"], &object["spec"]["template"]["spec"]];
    let volumes = specs.into_iter().filter_map(|it| it["volumes"].as_array());
    let mut directories = volumes.flatten().map(|it| &it["emptyDir"]);
    directories.any(|it| it.is_object() && it["medium"] != "Memory")
}

/// Returns the images of all containers in `value`.
fn images(value: &Value) -> Vec<&str> {
    let Value::Object(fields) = value else {
        return Vec::new();
    };
    let containers = ["containers", "initContainers"].map(|key| value[key].as_array());
    let own = containers.into_iter().flatten().flatten();
    own.filter_map(|it| it["image"].as_str())
        .chain(fields.values().flat_map(images))
        .collect()
}

pub(super) fn require_pinned(image: &str) -> Result<(), Diagnostic> {
    let name = image.rsplit('/').next().unwrap_or_default();
    match name.split_once(':') {
        Some((_, tag)) if tag != "latest" && is_word(image, "./:@-_") => Ok(()),
        _ => Err(Diagnostic::invalid_input(
            format!("the image `{image}` is not pinned"),
            "give it a version tag or a digest",
        )),
    }
}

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
