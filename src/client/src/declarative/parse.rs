//! Reads the pools file, and reports every error with its line.
//!
//! [`Reader`] walks the YAML tree and continues after an error. Each section takes the keys that it
//! knows from its [`Fields`], and then reports the remaining ones as unknown.

use std::{collections::BTreeMap, net::Ipv4Addr, path::Path, str::FromStr, sync::Arc};

use clap::ValueEnum;
use ipnet::Ipv4Net;
use jiff::Timestamp;
use pooldeck_model::{
    AutomationSettings, Cni, Diagnostic, FileLocation, Hint,
    addon::AddonCatalog,
    inventory::{
        nearest,
        yaml::{self, YamlKey, YamlNode, YamlValue},
    },
    name::ScheduleName,
    pool::{
        fit::Fit,
        gate::Gate,
        labels::LabelSelector,
        patching::PatchingUpdate,
        pool_update::AutomationUpdate,
        release,
        schedule::{Schedule, ScheduleSpec},
        window::Window,
    },
    shell,
};
use pooldeck_planner::plan::procedures::control_planes::CONTROL_PLANES;

use super::spec::{AddonSpecs, BackupSpec, PoolFile, PoolSpec};

impl PoolFile {
    /// Parses YAML or JSON. `path` is only used in errors. Anchors and `<<` merge keys work.
    ///
    /// # Errors
    /// Every error found, in file order, each prefixed with `FILE:LINE:COLUMN`.
    pub fn parse(path: &Path, text: &str) -> Result<Self, Vec<Diagnostic>> {
        let root =
            yaml::parse(&Arc::from(path), text).map_err(|error| vec![Diagnostic::from(error)])?;

        let mut reader = Reader::default();
        let pools = root.as_ref().and_then(|root| {
            let mut fields = reader.fields(root, "");
            let pools = reader.take(&mut fields, "pools");
            reader.finish(&fields);
            pools
        });
        if pools.is_none() && reader.errors.is_empty() {
            let hint = "list pools under `pools:`; `pooldeck pool export` prints an example";
            let error = Diagnostic::invalid_input("the file has no `pools`", hint);
            return Err(vec![error.context(path.display())]);
        }

        let mut file = Self::default();
        for (key, node) in pools.map(|node| reader.entries(node)).unwrap_or_default() {
            let spec = reader.pool(key, node);
            if let Some(name) = reader.check(key.at.location(), key.text.parse()) {
                file.pools.insert(name, spec);
            }
        }
        if reader.errors.is_empty() {
            return Ok(file);
        }

        reader.errors.sort_by(|a, b| a.0.cmp(&b.0));
        // Each pool that merges an anchor repeats its errors.
        reader.errors.dedup();
        let errors = reader.errors.into_iter();
        Err(errors.map(|(at, error)| error.context(at)).collect())
    }

    /// Returns an error for each add-on or setting that is unknown to `catalog` or invalid.
    pub fn check_addons(&self, catalog: &AddonCatalog) -> Vec<Diagnostic> {
        let mut errors = Vec::new();
        for spec in self.pools.values() {
            for (name, settings) in spec.addons.iter().flatten() {
                let definition = match catalog.find(name) {
                    Ok(definition) => definition,
                    Err(error) => {
                        errors.push(spec.locate(&format!("addons.{name}"), error));
                        continue;
                    }
                };

                for (key, value) in settings {
                    let error = match definition.settings.get(key) {
                        // An empty value restores the default.
                        Some(_) if value.is_empty() => None,
                        Some(setting) => setting.parse(value).err(),
                        None => Some(Diagnostic::invalid_input(
                            format!("add-on {name} has no setting `{key}`"),
                            format!(
                                "list its settings with {}",
                                shell!("pooldeck addon show {}", name)
                            ),
                        )),
                    };
                    if let Some(error) = error {
                        errors.push(spec.locate(&format!("addons.{name}.{key}"), error));
                    }
                }
            }
        }
        errors
    }
}

/// A mapping with a fixed set of keys.
struct Fields<'a> {
    /// Prefix of the keys' paths within the pool, such as `automation.`.
    prefix: &'static str,
    entries: Vec<(&'a YamlKey, &'a YamlNode)>,
    /// The keys that have been asked for, in the order in which a hint lists them.
    known: Vec<&'static str>,
}

/// Converts nodes to values. An invalid node gives `None` and an entry in `errors`.
#[derive(Default)]
struct Reader {
    errors: Vec<(FileLocation, Diagnostic)>,
    /// The position of each key of the current pool, by path.
    locations: BTreeMap<String, FileLocation>,
}

impl Reader {
    /// Reads the pool at `key`, and records where its fields are for later errors.
    fn pool(&mut self, key: &YamlKey, node: &YamlNode) -> PoolSpec {
        self.locations = [(String::new(), key.at.location())].into();
        let fields = &mut self.fields(node, "");
        let spec = PoolSpec {
            cores: self.field(fields, "cores", number),
            memory: self.field(fields, "memory", str::parse),
            gpus: self.field(fields, "gpus", number),
            selector: self.field(fields, "selector", str::parse),
            control_plane_selector: self.field(fields, "control_plane_selector", str::parse),
            schedule_on_control_planes: self.field(fields, "schedule_on_control_planes", boolean),
            accept_less: self.field(fields, "accept_less", boolean),
            version: self.field(fields, "version", |text| {
                release::parse_version(text).map(|_| text.to_owned())
            }),
            control_planes: self.field(fields, "control_planes", control_plane_count),
            vip: self.field(fields, "vip", ipv4_address),
            vrrp_id: self.field(fields, "vrrp_id", vrrp_id),
            endpoint: self.field(fields, "endpoint", str::parse),
            cni: self.field(fields, "cni", cni),
            pod_cidr: self.field(fields, "pod_cidr", cidr),
            service_cidr: self.field(fields, "service_cidr", cidr),
            protected: self.field(fields, "protected", boolean),
            hardened: self.field(fields, "hardened", boolean),
            oidc_groups: self.take(fields, "oidc_groups").map(|node| self.list(node)),
            addons: self.take(fields, "addons").map(|node| self.addons(node)),
            automation: self
                .take(fields, "automation")
                .map(|node| self.automation(node)),
            schedules: self
                .take(fields, "schedules")
                .map(|node| self.schedules(node)),
            patching: self
                .take(fields, "patching")
                .map(|node| self.patching(node)),
            backups: self.take(fields, "backups").map(|node| self.backups(node)),
            // This comes last, because reading the fields above fills it.
            locations: std::mem::take(&mut self.locations),
        };
        self.finish(fields);

        // Check the keys and not the values, so that an invalid `vip` still counts as present.
        let has_vip = spec.locations.contains_key("vip");
        if has_vip && let Some(at) = spec.locations.get("endpoint") {
            self.error(
                at.clone(),
                "`endpoint` excludes `vip`",
                "remove one of them",
            );
        }
        if !has_vip && let Some(at) = spec.locations.get("vrrp_id") {
            self.error(at.clone(), "`vrrp_id` needs `vip`", "set `vip` too");
        }
        spec
    }

    /// Reads the add-ons with their settings as text. [`PoolFile::check_addons`] validates those.
    fn addons(&mut self, node: &YamlNode) -> AddonSpecs {
        let mut addons = AddonSpecs::new();
        for (name, node) in self.entries(node) {
            let path = format!("addons.{}", name.text);
            let mut settings = BTreeMap::new();
            for (key, node) in self.entries(node) {
                self.locations
                    .insert(format!("{path}.{}", key.text), key.at.location());
                if let Some(value) = self.scalar(node, single_line) {
                    settings.insert(key.text.clone(), value);
                }
            }

            self.locations.insert(path, name.at.location());
            if let Some(name) = self.check(name.at.location(), name.text.parse()) {
                addons.insert(name, settings);
            }
        }
        addons
    }

    fn automation(&mut self, node: &YamlNode) -> AutomationUpdate {
        let fields = &mut self.fields(node, "automation.");
        let spec = AutomationUpdate {
            auto_heal: self.field(fields, "auto_heal", str::parse),
            heal_after: self.field(fields, "heal_after", str::parse),
            autoscale: self.field(fields, "autoscale", str::parse),
            min_cores: self.field(fields, "min_cores", number),
            max_cores: self.field(fields, "max_cores", number),
            min_memory: self.field(fields, "min_memory", str::parse),
            max_memory: self.field(fields, "max_memory", str::parse),
            min_gpus: self.field(fields, "min_gpus", number),
            max_gpus: self.field(fields, "max_gpus", number),
            headroom: self.field(fields, "headroom", percent),
            scale_down_utilization: self.field(fields, "scale_down_utilization", percent),
            scale_down_unneeded_time: self.field(fields, "scale_down_unneeded_time", str::parse),
            scale_down_delay_after_add: self.field(
                fields,
                "scale_down_delay_after_add",
                str::parse,
            ),
            renew_certs: self.field(fields, "renew_certs", str::parse),
            priority: self.field(fields, "priority", number),
        };
        self.finish(fields);

        // The defaults have no limits, so this finds only contradictions within the file.
        let validated = spec.apply(AutomationSettings::default()).validate();
        self.check(node.at.location(), validated);
        spec
    }

    fn schedules(&mut self, node: &YamlNode) -> BTreeMap<ScheduleName, ScheduleSpec> {
        let mut schedules = BTreeMap::new();
        for (name, node) in self.entries(node) {
            let fields = &mut self.fields(node, "schedules.");
            let errors_before = self.errors.len();
            let spec = ScheduleSpec {
                during: self.field(fields, "during", str::parse),
                from: self.field(fields, "from", time),
                until: self.field(fields, "until", time),
                lead: self.field(fields, "lead", str::parse),
                fit: self.field(fields, "fit", |text| {
                    text.parse::<Fit>().map(|fit| fit.to_string())
                }),
                survive: self.field(fields, "survive", number),
                min_cores: self.field(fields, "min_cores", number),
                min_memory: self.field(fields, "min_memory", str::parse),
                min_gpus: self.field(fields, "min_gpus", number),
                max_cores: self.field(fields, "max_cores", number),
                max_memory: self.field(fields, "max_memory", str::parse),
                max_gpus: self.field(fields, "max_gpus", number),
            };
            self.finish(fields);

            // An invalid field looks like a missing one, which would cause a second error here.
            if self.errors.len() == errors_before {
                self.check(name.at.location(), Schedule::try_from(&spec));
            }
            if let Some(name) = self.check(name.at.location(), name.text.parse()) {
                schedules.insert(name, spec);
            }
        }
        schedules
    }

    fn patching(&mut self, node: &YamlNode) -> PatchingUpdate {
        fn texts(all: &[impl ToString]) -> Vec<String> {
            all.iter().map(ToString::to_string).collect()
        }

        let fields = &mut self.fields(node, "patching.");
        let spec = PatchingUpdate {
            workload_gate: self.field(fields, "workload_gate", boolean),
            gates: self
                .take(fields, "gates")
                .map(|node| texts(&self.list::<Gate>(node))),
            gate_timeout: self.field(fields, "gate_timeout", str::parse),
            wait_for: self
                .take(fields, "wait_for")
                .map(|node| texts(&self.list::<LabelSelector>(node))),
            wait_limit: self.field(fields, "wait_limit", str::parse),
            replace_first: self.field(fields, "replace_first", boolean),
            protect_empty_dirs: self.field(fields, "protect_empty_dirs", boolean),
            window: self.field(fields, "window", |text| match text {
                "" => Ok(String::new()),
                _ => text.parse::<Window>().map(String::from),
            }),
            auto_patch: self.field(fields, "auto_patch", str::parse),
            patch_within: self.field(fields, "patch_within", str::parse),
        };
        self.finish(fields);
        spec
    }

    fn backups(&mut self, node: &YamlNode) -> BackupSpec {
        let fields = &mut self.fields(node, "backups.");
        let spec = BackupSpec {
            enabled: self.field(fields, "enabled", boolean),
            to: self.field(fields, "to", str::parse),
            recipients: self.take(fields, "recipients").map(|node| self.list(node)),
            every: self.field(fields, "every", str::parse),
            keep: self.field(fields, "keep", number),
        };
        self.finish(fields);
        spec
    }

    /// Parses a list of scalars, leaving out the invalid ones.
    fn list<T: FromStr<Err = Diagnostic>>(&mut self, node: &YamlNode) -> Vec<T> {
        let YamlValue::List(items) = &node.value else {
            self.error(node.at.location(), "expected a list", "write `[VALUE]`");
            return Vec::new();
        };
        items
            .iter()
            .filter_map(|item| self.scalar(item, str::parse))
            .collect()
    }

    /// Returns the entries of a mapping, or none for null. Reports duplicate keys and other types
    /// of node as errors.
    fn entries<'a>(&mut self, node: &'a YamlNode) -> Vec<(&'a YamlKey, &'a YamlNode)> {
        let mut unique: Vec<(&YamlKey, &YamlNode)> = Vec::new();
        match &node.value {
            YamlValue::Map(entries) => {
                for (key, value) in entries {
                    if unique.iter().any(|(other, _)| other.text == key.text) {
                        let message = format!("duplicate key `{}`", key.text);
                        self.error(key.at.location(), message, "remove one of them");
                    } else {
                        unique.push((key, value));
                    }
                }
            }
            _ if node.is_null() => (),
            _ => self.error(
                node.at.location(),
                "expected a mapping",
                "write one `KEY: VALUE` per line, without `-`",
            ),
        }
        unique
    }

    fn fields<'a>(&mut self, node: &'a YamlNode, prefix: &'static str) -> Fields<'a> {
        Fields {
            prefix,
            entries: self.entries(node),
            known: Vec::new(),
        }
    }

    /// Returns the value of the key `name`, unless it is missing or null.
    fn take<'a>(&mut self, fields: &mut Fields<'a>, name: &'static str) -> Option<&'a YamlNode> {
        fields.known.push(name);
        let (key, node) = fields
            .entries
            .iter()
            .copied()
            .find(|(key, node)| key.text == name && !node.is_null())?;

        let path = format!("{}{name}", fields.prefix);
        self.locations.insert(path, key.at.location());
        Some(node)
    }

    /// Parses the scalar at the key `name`. Returns `None` if it is missing, null or invalid.
    fn field<T>(
        &mut self,
        fields: &mut Fields<'_>,
        name: &'static str,
        parse: impl FnOnce(&str) -> Result<T, Diagnostic>,
    ) -> Option<T> {
        let node = self.take(fields, name)?;
        self.scalar(node, |text| {
            parse(text).map_err(|error| error.context(name))
        })
    }

    /// Reports the keys that were not taken.
    fn finish(&mut self, fields: &Fields<'_>) {
        for (key, _) in &fields.entries {
            if fields.known.contains(&key.text.as_str()) {
                continue;
            }

            let hint = match nearest(&key.text, fields.known.iter().copied()) {
                Some(name) => format!("did you mean `{name}`?"),
                None => format!("use {}", fields.known.join(", ")),
            };
            let message = format!("unknown key `{}`", key.text);
            self.error(key.at.location(), message, hint);
        }
    }

    fn scalar<T>(
        &mut self,
        node: &YamlNode,
        parse: impl FnOnce(&str) -> Result<T, Diagnostic>,
    ) -> Option<T> {
        if !matches!(node.value, YamlValue::Scalar { .. }) {
            let hint = "write a string, number or boolean, without a tag";
            self.error(node.at.location(), "expected a single value", hint);
        }
        self.check(node.at.location(), parse(node.as_str()?))
    }

    /// Returns the value of `result`, or records its error at `at`.
    fn check<T>(&mut self, at: FileLocation, result: Result<T, Diagnostic>) -> Option<T> {
        match result {
            Ok(value) => Some(value),
            Err(error) => {
                self.errors.push((at, error));
                None
            }
        }
    }

    fn error(&mut self, at: FileLocation, message: impl Into<String>, hint: impl Into<Hint>) {
        self.errors
            .push((at, Diagnostic::invalid_input(message, hint)));
    }
}

fn invalid(text: &str, hint: &str) -> Diagnostic {
    Diagnostic::invalid_input(format!("invalid value `{}`", text.escape_debug()), hint)
}

/// Parses an integer. Rejects `+8`, which the command line would read as a relative change.
fn number<T: FromStr>(text: &str) -> Result<T, Diagnostic> {
    match text.parse() {
        Ok(number) if !text.starts_with('+') => Ok(number),
        _ => Err(invalid(text, "use a whole number, such as 16")),
    }
}

fn percent(text: &str) -> Result<u8, Diagnostic> {
    text.parse()
        .map_err(|_| invalid(text, "use a whole percentage without `%`, such as 20"))
}

fn boolean(text: &str) -> Result<bool, Diagnostic> {
    text.parse().map_err(|_| invalid(text, "use true or false"))
}

fn control_plane_count(text: &str) -> Result<u8, Diagnostic> {
    match text.parse() {
        Ok(count) if CONTROL_PLANES.contains(&count) => Ok(count),
        _ => Err(invalid(text, "use 1, 3 or 5 (etcd quorum)")),
    }
}

fn ipv4_address(text: &str) -> Result<Ipv4Addr, Diagnostic> {
    text.parse()
        .map_err(|_| invalid(text, "use an IPv4 address"))
}

fn vrrp_id(text: &str) -> Result<u8, Diagnostic> {
    match text.parse() {
        Ok(id) if id > 0 => Ok(id),
        _ => Err(invalid(text, "use a number from 1 to 255")),
    }
}

fn cni(text: &str) -> Result<Cni, Diagnostic> {
    Cni::from_str(text, false).map_err(|_| invalid(text, "use flannel, calico, cilium or none"))
}

fn single_line(text: &str) -> Result<String, Diagnostic> {
    if text.contains(char::is_control) {
        return Err(invalid(text, "write the value on one line"));
    }
    Ok(text.to_owned())
}

fn time(text: &str) -> Result<Timestamp, Diagnostic> {
    let hint = "use a time with an offset, such as 2027-01-11T08:00:00+01:00";
    text.parse().map_err(|_| invalid(text, hint))
}

/// Parses an IPv4 network. Rejects one with host bits set.
fn cidr(text: &str) -> Result<Ipv4Net, Diagnostic> {
    match text.parse::<Ipv4Net>() {
        Ok(network) if network == network.trunc() => Ok(network),
        _ => Err(invalid(text, "use an IPv4 network, such as 10.244.0.0/16")),
    }
}
