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
    host::devices::DiskKind,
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

    pub fn matches(&self, server: &Server, facts: Option<&Facts>) -> bool {
        self.is_empty() || self.selector.matches(&server.all_labels(facts))
    }

    /// Returns why `--only` with this selector leaves out a server. If the server has no label `zone`, that key
    /// stands for its zone in the inventory.
    pub fn mismatch_reason(&self, server: &Server, facts: Option<&Facts>) -> Option<String> {
        if self.is_empty() {
            return None;
        }
        let labels = server.all_labels(facts);
        let value = |key: &str| {
            labels
                .get(key)
                .or(server.zone.as_ref().filter(|_| key == "zone"))
        };
        (!self.matches_with(|key| value(key).map(String::as_str)))
            .then(|| format!("does not match `{}`", self.text))
    }

    /// Warns if `--only` with this selector leaves out no server, as a misspelled exclusion does, or if it
    /// contradicts a server in `named`.
    pub fn caution<'a>(
        &self,
        fleet: &Fleet,
        observed: &Observed,
        named: impl IntoIterator<Item = &'a ServerName>,
    ) -> Option<String> {
        let is_excluded = |server: &&Server| {
            self.mismatch_reason(server, observed.facts(&server.name))
                .is_some()
        };
        if self.is_empty() {
            return None;
        }
        if !fleet.servers.values().any(|server| is_excluded(&server)) {
            return Some(format!(
                "`{self}` excludes no server; check its spelling against `pooldeck server show`"
            ));
        }
        let server = named
            .into_iter()
            .filter_map(|name| fleet.servers.get(name))
            .find(is_excluded)?;
        Some(format!(
            "{} does not match `{self}`, but is used because it is named",
            server.name
        ))
    }

    /// Like [`Selector::matches_with`].
    pub fn matches_with<'a>(&self, value: impl Fn(&str) -> Option<&'a str>) -> bool {
        self.selector.matches_with(value)
    }

    /// Fails if the selector matches no enabled server, in a pool or not.
    pub fn require_match(&self, fleet: &Fleet, observed: &Observed) -> Result<(), Diagnostic> {
        let mut servers = fleet.servers.values().filter(|it| it.enabled);
        if self.is_empty() || servers.any(|it| self.matches(it, observed.facts(&it.name))) {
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
        let (text, mut in_set) = (text.trim(), false);
        if text.len() > MAX_SELECTOR_BYTES {
            return Err(Diagnostic::invalid_input(
                format!("the label selector exceeds {MAX_SELECTOR_BYTES} bytes"),
                "give the servers or pods a common label, and select that",
            ));
        }
        let parts = text.split(|c| {
            in_set = c == '(' || in_set && c != ')';
            c == ',' && !in_set
        });
        let requirements = parts.filter(|_| !text.is_empty()).map(|part| {
            parse_requirement(part.trim()).ok_or_else(|| {
                Diagnostic::invalid_input(
                    format!("invalid requirement `{}` in the label selector", part.trim().escape_debug()),
                    "use KEY=VALUE, KEY!=VALUE, KEY in (A,B), KEY notin (A,B), KEY, !KEY, KEY>N or KEY<N, separated by commas",
                )
            })
        });
        Ok(Self {
            selector: Selector(requirements.collect::<Result<_, _>>()?),
            text: text.to_owned(),
        })
    }
}

fn parse_requirement(text: &str) -> Option<Requirement> {
    let requirement = |key: &str, operator, values: &[&str]| {
        let values: Vec<_> = values
            .iter()
            .map(|it| it.trim_matches(' ').to_owned())
            .collect();
        (is_label_key(key) && values.iter().all(|it| is_label_value(it))).then(|| Requirement {
            key: key.to_owned(),
            operator,
            values,
        })
    };
    if let Some(key) = text.strip_prefix('!') {
        return requirement(key.trim_matches(' '), Operator::DoesNotExist, &[]);
    }
    let (key, rest) = text.split_at(text.find([' ', '=', '!', '<', '>']).unwrap_or(text.len()));
    let rest = rest.trim_start_matches(' ');
    let set = |word| {
        rest.strip_prefix(word)?
            .trim_start_matches(' ')
            .strip_prefix('(')?
            .strip_suffix(')')
    };
    for (word, operator) in [("in", Operator::In), ("notin", Operator::NotIn)] {
        if let Some(values) = set(word).filter(|it| !it.trim().is_empty()) {
            return requirement(key, operator, &values.split(',').collect::<Vec<_>>());
        }
    }
    let symbols = [
        ("==", Operator::In),
        ("=", Operator::In),
        ("!=", Operator::NotIn),
        (">", Operator::Gt),
        ("<", Operator::Lt),
    ];
    match symbols
        .iter()
        .find_map(|(symbol, it)| Some((*it, rest.strip_prefix(symbol)?)))
    {
        Some((Operator::Gt | Operator::Lt, value)) if value.trim().parse::<i64>().is_err() => None,
        Some((operator, value)) => requirement(key, operator, &[value]),
        None => requirement(key, Operator::Exists, &[]).filter(|_| rest.is_empty()),
    }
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
    let is_prefix = |prefix: &str| {
        let is_part = |it: &str| {
            !it.is_empty()
                && is_label_value(it)
                && !it.contains(|c: char| c == '_' || c.is_ascii_uppercase())
        };
        prefix.len() <= 253 && prefix.split('.').all(is_part)
    };
    let (prefix, name) = text
        .split_once('/')
        .map_or((None, text), |(prefix, name)| (Some(prefix), name));
    !name.is_empty() && is_label_value(name) && prefix.is_none_or(is_prefix)
}

/// Converts a product name to a label value: `Intel(R) Xeon(R) Gold 6230` to `Intel-Xeon-Gold-6230`.
fn to_label_value(name: &str) -> String {
    let name = name.replace("(R)", "").replace("(TM)", "");
    let words = name.split(|c: char| !c.is_ascii_alphanumeric() && c != '.');
    let mut value = words
        .filter(|it| !it.is_empty())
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
        labels.extend(
            self.zone
                .clone()
                .map(|it| ("topology.kubernetes.io/zone".to_owned(), it)),
        );
        let Some(Facts { devices, .. }) = facts else {
            return labels;
        };
        let gpu = devices.gpus.first();
        let number = |it: usize| (it > 0).then(|| it.to_string());
        let disks =
            |kind: DiskKind| number(devices.disks.iter().filter(|it| it.kind == kind).count());
        let hardware = [
            (
                "cpu-model",
                devices.cpu_model.as_deref().map(to_label_value),
            ),
            ("gpu-vendor", gpu.map(|it| it.vendor.to_string())),
            ("gpu-model", gpu.map(|it| to_label_value(&it.model))),
            ("gpu-count", number(devices.gpus.len())),
            (
                "gpu-memory",
                gpu.and_then(|it| it.memory)
                    .map(|it| (it.0 >> 20).to_string()),
            ),
            ("nvme-count", disks(DiskKind::Nvme)),
            ("ssd-count", disks(DiskKind::Ssd)),
            ("hdd-count", disks(DiskKind::Hdd)),
            ("link-speed", devices.link_speed.map(|it| it.to_string())),
        ];
        labels.extend(
            hardware
                .into_iter()
                .filter_map(|(name, value)| Some((format!("{PREFIX}{name}"), value?))),
        );
        labels
    }

    /// Returns [`Self::node_labels`] and the labels that the kubelet sets.
    pub fn all_labels(&self, facts: Option<&Facts>) -> Labels {
        let mut labels = self.node_labels(facts);
        labels.extend(kubelet_labels(self.name.as_str(), facts));
        labels
    }
}

/// Returns the labels with which a kubelet registers its Node.
pub fn kubelet_labels(name: &str, facts: Option<&Facts>) -> Labels {
    let arch = facts.map(|it| match it.arch.as_str() {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        other => other,
    });
    let labels = [
        (HOSTNAME_LABEL, Some(name)),
        ("kubernetes.io/os", Some("linux")),
        ("beta.kubernetes.io/os", Some("linux")),
        ("kubernetes.io/arch", arch),
        ("beta.kubernetes.io/arch", arch),
    ];
    labels
        .into_iter()
        .filter_map(|(key, value)| Some((key.to_owned(), value?.to_owned())))
        .collect()
}

/// Parses `KEY=VALUE:EFFECT` or `KEY:EFFECT`, as `kubectl taint` does.
impl FromStr for Taint {
    type Err = Diagnostic;

    fn from_str(text: &str) -> Result<Self, Diagnostic> {
        let (pair, effect) = text.rsplit_once(':').unwrap_or_default();
        let (key, value) = pair.split_once('=').unwrap_or((pair, ""));
        if !is_label_key(key)
            || !is_label_value(value)
            || !["NoSchedule", "PreferNoSchedule", "NoExecute"].contains(&effect)
        {
            return Err(Diagnostic::invalid_input(
                format!("invalid taint `{}`", text.escape_debug()),
                "use KEY=VALUE:EFFECT or KEY:EFFECT, where EFFECT is NoSchedule, PreferNoSchedule or NoExecute",
            ));
        }
        let [key, value, effect] = [key, value, effect].map(str::to_owned);
        Ok(Self { key, value, effect })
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
