//! A pool's own conditions for starting the next batch of a rolling or shrinking run.

use std::{collections::BTreeMap, fmt, str::FromStr};

use serde::{Deserialize, Serialize};

use super::labels::LabelSelector;
use crate::{Diagnostic, name::is_label};

const MAX_LENGTH: usize = 500;
const QUOTES: [char; 2] = ['\'', '"'];

/// A condition that must hold before a batch starts, written like the arguments of `kubectl wait` or
/// `kubectl create job`:
///
/// ```text
/// TYPE[/NAME] [-n NAMESPACE] [-l SELECTOR] --for condition=TYPE[=STATUS]
/// TYPE[/NAME] [-n NAMESPACE] [-l SELECTOR] --for jsonpath={PATH}=VALUE    (or !=VALUE)
/// job --from cronjob/NAME -n NAMESPACE
/// ```
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Gate {
    text: String,
    rule: GateRule,
}

/// What a [`Gate`] waits for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum GateRule {
    Objects(ObjectGate),
    /// A Job that is created from this CronJob must succeed.
    Job {
        namespace: String,
        cron_job: String,
    },
}

/// A comparison that each of the selected objects must pass.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ObjectGate {
    /// The type, in any spelling that kubectl accepts.
    pub resource: String,
    pub namespace: Option<String>,
    pub name: Option<String>,
    /// A label selector.
    pub selector: Option<String>,
    /// The field, in the syntax of kubectl's `-o jsonpath`.
    pub path: String,
    pub value: String,
    /// Whether the field must have that value, as opposed to any other.
    pub must_equal: bool,
}

/// The current state of a gate. Each variant describes the first object in that state.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum GateState {
    Open(String),
    Closed(String),
    /// The gate selects no object, or its path does not lead to a single value.
    Invalid(String),
    /// The gate's `CronJob` exists. Its result is known only when a run starts it.
    Exists(String),
    /// The gate could not be evaluated. Contains the error.
    Unknown(String),
}

/// Formats the state to follow the gate in a sentence: `is open now: cm/vol (healthy)`.
impl fmt::Display for GateState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Open(text) => write!(f, "is open now: {text}"),
            Self::Closed(text) => write!(f, "is closed now: {text}"),
            Self::Invalid(text) => write!(f, "can never open: {text}"),
            Self::Exists(text) => write!(f, "starts a Job from {text}"),
            Self::Unknown(error) => write!(f, "could not be evaluated: {error}"),
        }
    }
}

impl Gate {
    /// Returns the operator's next action for an [invalid](GateState::Invalid) gate of `pool`.
    pub fn invalid_hint(pool: &crate::PoolName) -> crate::Hint {
        hint!(
            "a gate must select at least one object, with one value each; correct it with {}",
            suggest!("pool set", "{pool} --gate GATE")
        )
    }

    pub const fn rule(&self) -> &GateRule {
        &self.rule
    }
}

/// Returns whether `text` could name a Kubernetes type or object. It cannot be mistaken for a flag.
fn is_name(text: &str) -> bool {
    text.starts_with(|c: char| c.is_ascii_alphanumeric())
        && text
            .chars()
            .all(|c| c.is_ascii_alphanumeric() || ".-_:".contains(c))
}

/// Removes one pair of enclosing quotes, which a command copied from a shell may have.
fn unquote(text: &str) -> &str {
    QUOTES
        .into_iter()
        .find_map(|quote| text.strip_prefix(quote)?.strip_suffix(quote))
        .unwrap_or(text)
}

/// The value of `--for`: a comparison of one field with a value.
struct Condition<'a> {
    must_equal: bool,
    path: String,
    value: &'a str,
}

impl<'a> Condition<'a> {
    fn parse(text: &'a str) -> Option<Self> {
        match text.split_once('=')? {
            ("condition", rest) => Self::parse_status(rest),
            ("jsonpath", rest) => Self::parse_jsonpath(rest),
            _ => None,
        }
    }

    /// Parses `TYPE[=STATUS]`, which refers to an entry of `status.conditions`.
    fn parse_status(text: &str) -> Option<Self> {
        let (kind, status) = text.split_once('=').unwrap_or((text, "True"));
        let value = ["True", "False"]
            .into_iter()
            .find(|known| known.eq_ignore_ascii_case(status))?;
        if !kind.split('/').all(is_name) {
            return None;
        }

        // kubectl ignores case, and a condition type without a domain starts with a capital.
        let mut kind = kind.to_owned();
        if !kind.contains('/') {
            kind[..1].make_ascii_uppercase();
        }

        Some(Self {
            must_equal: true,
            path: format!("{{.status.conditions[?(@.type==\"{kind}\")].status}}"),
            value,
        })
    }

    /// Parses `{.PATH}=VALUE` or `{.PATH}!=VALUE`. Either side may be quoted.
    fn parse_jsonpath(text: &'a str) -> Option<Self> {
        let text = text.trim_start_matches(QUOTES);
        let (path, rest) = text.strip_prefix("{.")?.split_once('}')?;
        if path.is_empty() || path.contains('{') {
            return None;
        }

        let rest = rest.trim_start_matches(QUOTES);
        let (must_equal, value) = match rest.strip_prefix("!=") {
            Some(value) => (false, unquote(value)),
            None => (true, unquote(rest.strip_prefix('=')?)),
        };
        // With a stray quote, `!=` would match every value.
        if value.is_empty() || value.contains(QUOTES) {
            return None;
        }

        Some(Self {
            must_equal,
            path: format!("{{.{path}}}"),
            value,
        })
    }
}

/// The values of a gate's options, by the shortest spelling of their flag.
type Options<'a> = BTreeMap<&'a str, &'a str>;

/// Parses options that are written as `FLAG VALUE` or `FLAG=VALUE`.
fn parse_options<'a>(words: &[&'a str]) -> Result<Options<'a>, &'static str> {
    let mut options = Options::new();
    let mut words = words.iter().copied();

    while let Some(word) = words.next() {
        let (flag, value) = match word.split_once('=') {
            Some(pair) => pair,
            None => (word, words.next().ok_or("an option lacks its value")?),
        };
        let flag = match flag {
            "-n" | "--namespace" => "-n",
            "-l" | "--selector" => "-l",
            "--for" | "--from" => flag,
            _ => return Err("the options are -n, -l, --for and --from"),
        };

        if options.insert(flag, unquote(value)).is_some() {
            return Err("an option is repeated");
        }
    }

    Ok(options)
}

/// Returns the rule of a gate, or the reason why it is invalid.
fn parse(words: &[&str]) -> Result<GateRule, &'static str> {
    // These flags of kubectl change nothing, because all namespaces and objects are the default.
    let words: Vec<_> = words
        .iter()
        .copied()
        .filter(|word| !["-A", "--all-namespaces", "--all"].contains(word))
        .collect();

    // As in kubectl, `TYPE NAME` means `TYPE/NAME`.
    let (resource, rest) = match &words[..] {
        [kind, name, rest @ ..] if !name.starts_with('-') => (format!("{kind}/{name}"), rest),
        [resource, rest @ ..] => ((*resource).to_owned(), rest),
        [] => return Err("it is empty"),
    };

    let mut options = parse_options(rest)?;
    let namespace = options.remove("-n");
    if !namespace.is_none_or(is_label) {
        return Err("the namespace is invalid");
    }

    let Some(from) = options.remove("--from") else {
        return object_gate(&resource, namespace, &options).map(GateRule::Objects);
    };

    if resource == "job"
        && options.is_empty()
        && let Some(namespace) = namespace
        && let Some(name) = from.strip_prefix("cronjob/")
        && is_name(name)
    {
        return Ok(GateRule::Job {
            namespace: namespace.to_owned(),
            cron_job: name.to_owned(),
        });
    }
    Err("write `job --from cronjob/NAME -n NAMESPACE`")
}

/// Returns a gate that waits for a condition on `resource`, which is `TYPE[/NAME]`.
fn object_gate(
    resource: &str,
    namespace: Option<&str>,
    options: &Options<'_>,
) -> Result<ObjectGate, &'static str> {
    let (kind, name) = match resource.split_once('/') {
        Some((kind, name)) => (kind, Some(name)),
        None => (resource, None),
    };
    if !is_name(kind) || !name.is_none_or(is_name) {
        return Err("it must start with TYPE or TYPE/NAME");
    }

    // kubectl accepts a type in any case, in the plural, and with a version or group after a dot.
    let bare_kind = kind.split('.').next().unwrap_or_default().to_lowercase();
    if bare_kind.trim_end_matches('s') == "secret" {
        return Err("the run would store and display the Secret's value");
    }

    let selector = options.get("-l").copied();
    if selector.is_some_and(|text| text.is_empty() || text.parse::<LabelSelector>().is_err()) {
        return Err("the label selector is invalid");
    }

    let Condition {
        must_equal,
        path,
        value,
    } = options
        .get("--for")
        .and_then(|text| Condition::parse(text))
        .ok_or("it needs `--for condition=TYPE[=False]` or `--for jsonpath={.PATH}=VALUE`")?;

    Ok(ObjectGate {
        resource: kind.to_owned(),
        namespace: namespace.map(str::to_owned),
        name: name.map(str::to_owned),
        selector: selector.map(str::to_owned),
        path,
        value: value.to_owned(),
        must_equal,
    })
}

impl FromStr for Gate {
    type Err = Diagnostic;

    fn from_str(text: &str) -> Result<Self, Diagnostic> {
        let words: Vec<_> = text.split_whitespace().collect();
        let text = words.join(" ");

        let rule = if text.len() > MAX_LENGTH || text.contains(char::is_control) {
            Err("it is too long, or has control characters")
        } else {
            parse(&words)
        };
        let rule = rule.map_err(|reason| {
            Diagnostic::invalid_input(
                format!("invalid gate `{}`: {reason}", text.escape_debug()),
                "write it like the arguments of `kubectl wait`, such as 'deployment/db -n shop --for condition=Available'",
            )
        })?;

        Ok(Self { text, rule })
    }
}

impl TryFrom<String> for Gate {
    type Error = Diagnostic;

    fn try_from(text: String) -> Result<Self, Diagnostic> {
        text.parse()
    }
}

impl From<Gate> for String {
    fn from(gate: Gate) -> Self {
        gate.text
    }
}

impl fmt::Display for Gate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&self.text)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Lists the fields of a rule, with `-` for an omitted one.
    fn fields(rule: &GateRule) -> String {
        match rule {
            GateRule::Job {
                namespace,
                cron_job,
            } => format!("job {namespace} {cron_job}"),
            GateRule::Objects(gate) => {
                let comparison = if gate.must_equal { "is" } else { "not" };
                let [namespace, name, selector] = [&gate.namespace, &gate.name, &gate.selector]
                    .map(|field| field.as_deref().unwrap_or("-"));
                let ObjectGate {
                    resource,
                    path,
                    value,
                    ..
                } = gate;
                format!("{comparison} {namespace} {name} {resource} {selector} {path} {value}")
            }
        }
    }

    #[test]
    fn parses_the_syntax_of_kubectl() {
        for (text, expected) in [
            (
                "cephcluster/main -n rook-ceph --for jsonpath={.status.ceph.health}=HEALTH_OK",
                "is rook-ceph main cephcluster - {.status.ceph.health} HEALTH_OK",
            ),
            (
                "volumes.longhorn.io --for=jsonpath={.status.robustness}!=degraded -l a=b",
                "not - - volumes.longhorn.io a=b {.status.robustness} degraded",
            ),
            (
                "node --for condition=DiskPressure=False",
                r#"is - - node - {.status.conditions[?(@.type=="DiskPressure")].status} False"#,
            ),
            (
                "deploy page -A --for=jsonpath='{.a}'!='2'",
                "not - page deploy - {.a} 2",
            ),
            (
                "pod --for 'condition=ready=false'",
                r#"is - - pod - {.status.conditions[?(@.type=="Ready")].status} False"#,
            ),
            ("job --from cronjob/check -n shop", "job shop check"),
        ] {
            assert_eq!(fields(text.parse::<Gate>().unwrap().rule()), expected);
        }
    }

    #[test]
    fn rejects_invalid_gates() {
        for text in [
            "pod",
            "--raw=/ --for condition=Ready",
            "pod --for condition=Ready --kubeconfig /tmp/x",
            "pod --for condition=Ready=Maybe",
            "pod --for jsonpath={.a}",
            "pod --for jsonpath={.a}!='b",
            "pod --for jsonpath={.a}{.b}=c",
            "pod -n A --for condition=Ready",
            "pod,secret --for jsonpath={.data.a}=b",
            "Secrets.v1./db --for jsonpath={.data.password}=a",
            "job --from cronjob/check",
        ] {
            assert!(text.parse::<Gate>().is_err(), "{text}");
        }
    }
}
