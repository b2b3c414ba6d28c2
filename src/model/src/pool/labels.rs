//! The labels and taints that pooldeck gives a node, and the selectors that choose servers by label.
//!
//! The syntax is that of the Kubernetes documentation, "Labels and Selectors".

use std::{fmt, str::FromStr};

use serde::{Deserialize, Serialize};

use crate::{
    Diagnostic, ErrorKind, Facts, Fleet, Observed, Role, Server, ServerName,
    cluster::scheduling::{
        HOSTNAME_LABEL, Labels, Operator, Requirement, Selector, Taint, is_default,
    },
    host::{devices::Devices, disks::DiskKind},
    name::{MAX_DNS_NAME_LEN, is_label},
};

/// The prefix of the labels that describe hardware. The inventory cannot use it.
pub const PREFIX: &str = "pooldeck/";

/// The Node annotation that lists the labels (`KEY`) and taints (`KEY:EFFECT`) that pooldeck has set.
pub const MANAGED_ANNOTATION: &str = "pooldeck/managed";

const MAX_VALUE_LEN: usize = 63;

/// A parsed selector takes about 30 times its length in memory, and is copied into every plan.
const MAX_SELECTOR_BYTES: usize = 1024;

/// Which servers a pool may use, and which of its members run workloads.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize, clap::Args)]
#[serde(default)]
pub struct PoolScheduling {
    /// Label selector that workers must match, such as 'rack=a,pooldeck/link-speed>9999'
    #[arg(
        long,
        value_name = "SELECTOR",
        default_value = "",
        hide_default_value = true
    )]
    #[serde(skip_serializing_if = "is_default")]
    pub selector: LabelSelector,
    /// Label selector that control planes must match
    #[arg(
        long,
        value_name = "SELECTOR",
        default_value = "",
        hide_default_value = true
    )]
    #[serde(skip_serializing_if = "is_default")]
    pub control_plane_selector: LabelSelector,
    /// Run workloads on the control planes too, so that the pool needs no workers
    #[arg(long)]
    #[serde(skip_serializing_if = "is_default")]
    pub schedule_on_control_planes: bool,
}

impl PoolScheduling {
    pub const fn selector_for(&self, role: Role) -> &LabelSelector {
        match role {
            Role::Worker => &self.selector,
            Role::ControlPlane => &self.control_plane_selector,
        }
    }
}

/// A label selector in kubectl's syntax. The empty one matches every server.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct LabelSelector {
    text: String,
    selector: Selector,
}

impl LabelSelector {
    pub const fn is_empty(&self) -> bool {
        self.text.is_empty()
    }

    /// Returns whether the server's labels match. If the server has no label `zone`, that key stands
    /// for its zone in the inventory.
    pub fn matches(&self, server: &Server, facts: Option<&Facts>) -> bool {
        if self.is_empty() {
            return true;
        }

        let labels = server.all_labels(facts);
        self.matches_with(|key| match labels.get(key) {
            Some(value) => Some(value.as_str()),
            None if key == "zone" => server.zone.as_deref(),
            None => None,
        })
    }

    /// Returns why `--only` with this selector leaves out a server.
    pub fn mismatch_reason(&self, server: &Server, facts: Option<&Facts>) -> Option<String> {
        if self.matches(server, facts) {
            return None;
        }

        Some(format!("does not match `{}`", self.text))
    }

    /// Warns if `--only` with this selector leaves out no server, as a misspelled exclusion does, or if it
    /// contradicts a server in `named`.
    pub fn caution<'a>(
        &self,
        fleet: &Fleet,
        observed: &Observed,
        named: impl IntoIterator<Item = &'a ServerName>,
    ) -> Option<String> {
        if self.is_empty() {
            return None;
        }

        let excludes_any = fleet
            .servers
            .values()
            .any(|server| self.excludes(server, observed));
        if !excludes_any {
            return Some(format!(
                "`{self}` excludes no server; check its spelling against `pooldeck server show`"
            ));
        }

        let server = named
            .into_iter()
            .filter_map(|name| fleet.servers.get(name))
            .find(|server| self.excludes(server, observed))?;
        Some(format!(
            "{} does not match `{self}`, but is used because it is named",
            server.name
        ))
    }

    /// Returns whether `--only` with this selector leaves out `server`.
    fn excludes(&self, server: &Server, observed: &Observed) -> bool {
        self.mismatch_reason(server, observed.facts(&server.name))
            .is_some()
    }

    /// Like [`Selector::matches_with`].
    pub fn matches_with<'a>(&self, value: impl Fn(&str) -> Option<&'a str>) -> bool {
        self.selector.matches_with(value)
    }

    /// Fails if the selector matches no enabled server, in a pool or not.
    pub fn require_match(&self, fleet: &Fleet, observed: &Observed) -> Result<(), Diagnostic> {
        let mut servers = fleet.servers.values().filter(|server| server.enabled);
        if self.is_empty()
            || servers.any(|server| self.matches(server, observed.facts(&server.name)))
        {
            return Ok(());
        }

        let message = format!("no enabled server matches the selector `{self}`");
        let hint = "see a server's labels with `pooldeck server show NAME`, and add some with `pooldeck_labels`";
        Err(Diagnostic::new(ErrorKind::FailedPrecondition, message).with_hint(hint))
    }
}

impl FromStr for LabelSelector {
    type Err = Diagnostic;

    fn from_str(text: &str) -> Result<Self, Diagnostic> {
        let text = text.trim();
        if text.is_empty() {
            return Ok(Self::default());
        }
        if text.len() > MAX_SELECTOR_BYTES {
            return Err(Diagnostic::invalid_input(
                format!("the label selector exceeds {MAX_SELECTOR_BYTES} bytes"),
                "give the servers or pods a common label, and select that",
            ));
        }

        let mut requirements = Vec::new();
        for part in split_requirements(text) {
            let Some(requirement) = parse_requirement(part) else {
                return Err(Diagnostic::invalid_input(
                    format!(
                        "invalid requirement `{}` in the label selector",
                        part.escape_debug()
                    ),
                    "use KEY=VALUE, KEY!=VALUE, KEY in (A,B), KEY notin (A,B), KEY, !KEY, KEY>N or KEY<N, separated by commas",
                ));
            };
            requirements.push(requirement);
        }

        Ok(Self {
            selector: Selector(requirements),
            text: text.to_owned(),
        })
    }
}

/// Splits a selector at its commas, except those within a set such as `(a,b)`.
pub fn split_requirements(text: &str) -> impl Iterator<Item = &str> {
    let mut in_set = false;
    text.split(move |c| {
        match c {
            '(' => in_set = true,
            ')' => in_set = false,
            _ => (),
        }
        c == ',' && !in_set
    })
    .map(str::trim)
}

/// Parses one requirement, such as `!gpu`, `gpu`, `rack in (a,b)` or `rack=a`.
fn parse_requirement(text: &str) -> Option<Requirement> {
    if let Some(key) = text.strip_prefix('!') {
        return requirement(key.trim_matches(' '), Operator::DoesNotExist, &[]);
    }

    let key_end = text.find([' ', '=', '!', '<', '>']).unwrap_or(text.len());
    let (key, rest) = text.split_at(key_end);
    let rest = rest.trim_start_matches(' ');
    if rest.is_empty() {
        return requirement(key, Operator::Exists, &[]);
    }

    for (word, operator) in [("in", Operator::In), ("notin", Operator::NotIn)] {
        if let Some(values) = rest.strip_prefix(word).and_then(parse_set) {
            return requirement(key, operator, &values);
        }
    }

    // `==` must be tried before its prefix `=`.
    let symbols = [
        ("==", Operator::In),
        ("=", Operator::In),
        ("!=", Operator::NotIn),
        (">", Operator::Gt),
        ("<", Operator::Lt),
    ];
    let (operator, value) = symbols
        .into_iter()
        .find_map(|(symbol, operator)| Some((operator, rest.strip_prefix(symbol)?)))?;

    let needs_number = matches!(operator, Operator::Gt | Operator::Lt);
    if needs_number && value.trim().parse::<i64>().is_err() {
        return None;
    }
    requirement(key, operator, &[value])
}

/// Returns the values of a set such as `(a,b)`, or `None` if it is malformed or empty.
fn parse_set(text: &str) -> Option<Vec<&str>> {
    let values = text
        .trim_start_matches(' ')
        .strip_prefix('(')?
        .strip_suffix(')')?;
    if values.trim().is_empty() {
        return None;
    }
    Some(values.split(',').collect())
}

/// Builds a requirement, or returns `None` if the key or a value is invalid.
fn requirement(key: &str, operator: Operator, values: &[&str]) -> Option<Requirement> {
    let values: Vec<_> = values
        .iter()
        .map(|value| value.trim_matches(' ').to_owned())
        .collect();
    if !is_label_key(key) || !values.iter().all(|value| is_label_value(value)) {
        return None;
    }

    Some(Requirement {
        key: key.to_owned(),
        operator,
        values,
    })
}

impl TryFrom<String> for LabelSelector {
    type Error = Diagnostic;

    fn try_from(text: String) -> Result<Self, Diagnostic> {
        text.parse()
    }
}

impl From<LabelSelector> for String {
    fn from(selector: LabelSelector) -> Self {
        selector.text
    }
}

impl fmt::Display for LabelSelector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&self.text)
    }
}

/// Returns whether `text` is a valid label value, which may be empty.
pub fn is_label_value(text: &str) -> bool {
    text.len() <= MAX_VALUE_LEN
        && text
            .bytes()
            .all(|b| b.is_ascii_alphanumeric() || b"-_.".contains(&b))
        && !text.starts_with(['-', '_', '.'])
        && !text.ends_with(['-', '_', '.'])
}

/// Returns whether `text` is a valid label or taint key: a name with an optional DNS prefix.
pub fn is_label_key(text: &str) -> bool {
    let name = match text.split_once('/') {
        Some((prefix, name)) if is_dns_name(prefix) => name,
        Some(_) => return false,
        None => text,
    };
    !name.is_empty() && is_label_value(name)
}

fn is_dns_name(text: &str) -> bool {
    text.len() <= MAX_DNS_NAME_LEN && text.split('.').all(is_label)
}

/// Converts a product name to a label value: `Intel(R) Xeon(R) Gold 6230` to `Intel-Xeon-Gold-6230`.
fn to_label_value(name: &str) -> String {
    let name = name.replace("(R)", "").replace("(TM)", "");
    let words = name.split(|c: char| !c.is_ascii_alphanumeric() && c != '.');
    let mut value = words
        .filter(|word| !word.is_empty())
        .collect::<Vec<_>>()
        .join("-");
    value.truncate(MAX_VALUE_LEN);
    value.trim_matches(['-', '.']).to_owned()
}

impl Server {
    /// Returns the labels that pooldeck sets on the server's Node: those of the inventory, its zone
    /// and its hardware.
    pub fn node_labels(&self, facts: Option<&Facts>) -> Labels {
        let mut labels = self.labels.clone();
        if let Some(zone) = &self.zone {
            labels.insert("topology.kubernetes.io/zone".to_owned(), zone.clone());
        }
        if let Some(facts) = facts {
            add_hardware_labels(&mut labels, &facts.devices);
        }
        labels
    }

    /// Returns [`Self::node_labels`] and the labels that the kubelet sets.
    pub fn all_labels(&self, facts: Option<&Facts>) -> Labels {
        let mut labels = self.node_labels(facts);
        labels.extend(kubelet_labels(self.name.as_str(), facts));
        labels
    }
}

/// Adds the labels under [`PREFIX`]. Hardware that is absent or unknown gets no label.
fn add_hardware_labels(labels: &mut Labels, devices: &Devices) {
    let mut set = |name: &str, value: String| labels.insert(format!("{PREFIX}{name}"), value);

    if let Some(model) = &devices.cpu_model {
        set("cpu-model", to_label_value(model));
    }

    // A label has one value, so the first GPU stands for all of them.
    if let Some(gpu) = devices.gpus.first() {
        set("gpu-vendor", gpu.vendor.to_string());
        set("gpu-model", to_label_value(&gpu.model));
        set("gpu-count", devices.gpus.len().to_string());
        if let Some(memory) = gpu.memory {
            let mib = memory.0 >> 20;
            set("gpu-memory", mib.to_string());
        }
    }

    for (name, kind) in [
        ("nvme-count", DiskKind::Nvme),
        ("ssd-count", DiskKind::Ssd),
        ("hdd-count", DiskKind::Hdd),
    ] {
        let count = devices
            .disks
            .iter()
            .filter(|disk| disk.kind == kind)
            .count();
        if count > 0 {
            set(name, count.to_string());
        }
    }

    if let Some(speed) = devices.link_speed {
        set("link-speed", speed.to_string());
    }
}

/// Returns the labels with which a kubelet registers its Node.
pub fn kubelet_labels(name: &str, facts: Option<&Facts>) -> Labels {
    let mut labels = Labels::new();
    labels.insert(HOSTNAME_LABEL.to_owned(), name.to_owned());
    labels.insert("kubernetes.io/os".to_owned(), "linux".to_owned());
    labels.insert("beta.kubernetes.io/os".to_owned(), "linux".to_owned());

    if let Some(facts) = facts {
        // Kubernetes uses Go's names, not those of `uname -m`.
        let arch = match facts.arch.as_str() {
            "x86_64" => "amd64",
            "aarch64" => "arm64",
            other => other,
        };
        labels.insert("kubernetes.io/arch".to_owned(), arch.to_owned());
        labels.insert("beta.kubernetes.io/arch".to_owned(), arch.to_owned());
    }

    labels
}

/// Parses `KEY=VALUE:EFFECT` or `KEY:EFFECT`, as `kubectl taint` does.
impl FromStr for Taint {
    type Err = Diagnostic;

    fn from_str(text: &str) -> Result<Self, Diagnostic> {
        let (pair, effect) = text.rsplit_once(':').unwrap_or_default();
        let (key, value) = pair.split_once('=').unwrap_or((pair, ""));
        if !is_label_key(key) || !is_label_value(value) || !Self::EFFECTS.contains(&effect) {
            return Err(Diagnostic::invalid_input(
                format!("invalid taint `{}`", text.escape_debug()),
                "use KEY=VALUE:EFFECT or KEY:EFFECT, where EFFECT is NoSchedule, PreferNoSchedule or NoExecute",
            ));
        }

        Ok(Self {
            key: key.to_owned(),
            value: value.to_owned(),
            effect: effect.to_owned(),
        })
    }
}

impl fmt::Display for Taint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let separator = if self.value.is_empty() { "" } else { "=" };
        write!(f, "{}{separator}{}:{}", self.key, self.value, self.effect)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn selectors_follow_kubectl() {
        let labels = Labels::from(
            [("rack", "a"), ("example.org/speed", "25")].map(|(k, v)| (k.to_owned(), v.to_owned())),
        );
        for (text, expected) in [
            ("", true),
            ("rack=a", true),
            ("rack == a , !gpu", true),
            ("rack in (b, a),example.org/speed>10", true),
            ("gpu notin (x),gpu!=x,rack", true),
            ("rack=", false),
            ("rack notin (a,b)", false),
            ("example.org/speed<25", false),
            ("gpu", false),
        ] {
            let parsed: LabelSelector = text.parse().unwrap();
            assert_eq!(parsed.selector.matches(&labels), expected, "{text}");
        }
        for bad in [
            "=a", "a,", "a b", "a in ()", "a in (b", "a>x", "a=b=c", "A/b", "!a=b", "a='b'",
            "a=\nb",
        ] {
            assert!(bad.parse::<LabelSelector>().is_err(), "{bad}");
        }
    }

    #[test]
    fn taints_round_trip() {
        for text in ["nvidia.com/gpu:NoSchedule", "team=ml:NoExecute"] {
            assert_eq!(text.parse::<Taint>().unwrap().to_string(), text);
        }
        for bad in [
            "team=ml",
            "team=ml:noschedule",
            ":NoSchedule",
            "-a:NoSchedule",
        ] {
            assert!(bad.parse::<Taint>().is_err(), "{bad}");
        }
    }

    #[test]
    fn product_names_become_label_values() {
        assert_eq!(
            to_label_value("Intel(R) Xeon(R) Gold 6230 CPU @ 2.10GHz"),
            "Intel-Xeon-Gold-6230-CPU-2.10GHz"
        );
        assert!(is_label_value(&to_label_value(&"é.a ".repeat(40))));
    }
}
