//! What stands in a text where it says `@NAME@`: the step's own variables, and what is made from them.
//! Must never leave a name unfilled, or let a value end the quotes that it stands in.

use std::collections::BTreeMap;

use serde_json::Value;

use super::{cut, yaml};
use crate::{
    model::ScriptVerb,
    plan::{
        Action, Step,
        script::{RunEnv, script},
    },
    run::Run,
};

/// Values by name.
pub(super) struct Values(BTreeMap<String, String>);

/// The values of a step.
pub(super) fn values(run: &Run, step: &Step, verb: ScriptVerb, env: &RunEnv) -> Values {
    let told = script(step, verb, env, run.plan()).env;
    let own = told
        .into_iter()
        .filter_map(|(key, value)| Some((key.strip_prefix("POOLDECK_")?.to_owned(), value)));
    let own = Values(own.collect());
    let mut all = Values(
        own.0
            .iter()
            .map(|(key, it)| (key.clone(), quoted(it)))
            .collect(),
    );
    let made = match step.action {
        Action::Preflight => preflight(&own),
        Action::Prepare => prepare(&own),
        Action::Network | Action::Routes => network(&own),
        Action::Init | Action::Join => kubeadm(&own),
        Action::AwaitReady => labels(&own),
        Action::VerifyPool => nodes(&own),
        Action::ProveClean => vec![("ETCD", own.get("ROLE").replace("worker", ""))],
        Action::Drain => ["OVERRIDE", "MAY_LOSE"]
            .map(|key| (key, quoted(own.get(key)).replace(' ', "' '")))
            .into(),
        _ => Vec::new(),
    };
    // Chains go with Kubernetes and with the network: where a server is cleaned, or something is taken back.
    let takes = step.action == Action::Clean || verb == ScriptVerb::Undo;
    let chains = takes.then(|| ("REMOVE_CHAINS", cut::remove_chains()));
    let made = made.into_iter().chain(chains);
    all.0.extend(made.map(|(key, it)| (key.to_owned(), it)));
    all
}

type Made = Vec<(&'static str, String)>;

fn preflight(own: &Values) -> Made {
    let ports = if own.is_control_plane() {
        "10250|10256|6443|2379|2380|2381|10257|10259"
    } else {
        "10250|10256"
    };
    // Words of a shell each, whatever stands in the inventory.
    let mirrors = own.words("MIRRORS");
    let mirrors = mirrors.iter().map(|it| format!("'{}'", quoted(it)));
    let mirrors = mirrors.collect::<Vec<_>>().join(" \\\n    ");
    vec![("PORTS", ports.to_owned()), ("MIRRORS", mirrors)]
}

fn prepare(own: &Values) -> Made {
    let packages = own.get("PACKAGES");
    let whole = packages.contains(' ');
    let from = if whole {
        packages.to_owned()
    } else {
        format!("{packages} /")
    };
    let trust = match own.get("PACKAGES_KEY") {
        "" => "[trusted=yes]",
        _ => "[signed-by=/etc/apt/keyrings/pooldeck.asc]",
    };
    let images = if own.is_control_plane() {
        "."
    } else {
        "/(pause|kube-proxy):"
    };
    let registry = own.get("IMAGES").split('/').next().unwrap_or_default();
    let name = own.get("ENDPOINT");
    let hosts = own.words("ENDPOINT_IP");
    let hosts: Vec<String> = hosts.iter().map(|it| format!("{it} {name}")).collect();
    let words: Vec<String> = hosts.iter().map(|it| format!("'{it}'")).collect();
    vec![
        ("HOST_COUNT", hosts.len().to_string()),
        ("HOST_WORDS", words.join(" \\\n        ")),
        ("PACKAGES_FROM", quoted(&from)),
        ("TRUST", trust.to_owned()),
        (
            "BARE_VERSION",
            quoted(own.get("VERSION").trim_start_matches('v')),
        ),
        ("REGISTRY", quoted(registry)),
        ("IMAGES_OF_ROLE", images.to_owned()),
        (
            "PLAIN_HTTP",
            match (own.get("PLAIN_HTTP"), registry) {
                ("0", _) | (_, "registry.k8s.io") => String::new(),
                _ => "1".to_owned(),
            },
        ),
    ]
}

fn network(own: &Values) -> Made {
    let routes = own.words("ROUTES");
    let mut lines: Vec<String> = routes.iter().map(|it| it.replacen('=', " ", 1)).collect();
    lines.sort();
    let peer = routes.first().and_then(|it| it.split_once('='));
    let link = peer.map_or_else(|| "show default".to_owned(), |(_, it)| format!("get {it}"));
    vec![
        ("LINK_OF", link),
        ("ROUTE_LINES", lines.join("\n")),
        ("NETWORK_SCRIPT", cut::network_script().to_owned()),
        ("NETWORK_UNIT", cut::network_unit(own.get("POOL"))),
    ]
}

fn kubeadm(own: &Values) -> Made {
    let discover = |it: &mut Value| discover(it, own.get("POOL"));
    let yaml = yaml::documents(own.get("KUBEADM"), discover);
    let patch: Value = serde_json::from_str(own.get("KUBELET_PATCH")).unwrap_or_default();
    let patch = serde_json::to_string_pretty(&patch).unwrap_or_default();
    let own = own.words("ETCD").last().copied().unwrap_or_default();
    vec![
        ("KUBEADM_YAML", yaml),
        ("KUBELET_PATCH", patch),
        ("LEAVE_ETCD", LEAVE_ETCD.replace("ADDRESS", own)),
    ]
}

/// Takes the member at an address out of etcd, typed where another one is.
const LEAVE_ETCD: &str = r#"in_etcd() {
    pki=/etc/kubernetes/pki/etcd
    kubectl -n kube-system exec "$(kubectl -n kube-system get pods \
        -l component=etcd -o name | head -n 1)" -- etcdctl \
        --cacert=$pki/ca.crt --cert=$pki/server.crt --key=$pki/server.key "$@"
}
member=$(in_etcd member list | grep '//ADDRESS:2380' | cut -d , -f 1)
[ -z "$member" ] || in_etcd member remove "$member"
in_etcd member list"#;

fn labels(own: &Values) -> Made {
    let zone = Some(own.get("ZONE")).filter(|it| !it.is_empty());
    let zone = zone.map(|it| format!("topology.kubernetes.io/zone={it}"));
    let labels = own.get("LABELS").split(',').filter(|it| !it.is_empty());
    let labels: Vec<String> = labels
        .map(str::to_owned)
        .chain(zone)
        .map(|it| quoted(&it))
        .collect();
    let words: Vec<String> = labels.iter().map(|it| format!("\\\n    '{it}'")).collect();
    let (selector, node) = (labels.join(","), own.get("NODE"));
    let proof = format!(
        " &&\n    kubectl get nodes -o name -l \\\n        '{selector}' |\n        grep -qx 'node/{node}'"
    );
    let proof = if labels.is_empty() {
        String::new()
    } else {
        proof
    };
    vec![("LABEL_WORDS", words.join(" ")), ("LABEL_PROOF", proof)]
}

fn nodes(own: &Values) -> Made {
    let (nodes, version) = (own.words("NODES"), own.get("VERSION"));
    let mut lines: Vec<String> = nodes
        .iter()
        .map(|it| format!("{it} {version} True"))
        .collect();
    lines.sort();
    let words: Vec<String> = nodes
        .iter()
        .map(|it| format!("\\\n    node/{it}"))
        .collect();
    let lost = own.words("NODES_LOST").join("|");
    let spare = format!("grep -vE '^({lost}) ' |\n    ");
    let spare = if lost.is_empty() {
        String::new()
    } else {
        spare
    };
    vec![
        ("NODE_LINES", lines.join("\n")),
        ("NODE_WORDS", words.join(" ")),
        ("SPARE_LOST", spare),
    ]
}

/// As it stands within single quotes of a shell.
fn quoted(text: &str) -> String {
    text.replace('\'', "'\\''")
}

/// What a server discovers its pool with: the lines that a person pastes, instead of what the captain brings.
fn discover(document: &mut Value, pool: &str) {
    if document["kind"] == "JoinConfiguration" {
        document["discovery"] = serde_json::json!({ "bootstrapToken": {
            "apiServerEndpoint": format!("{pool}.pooldeck.internal:6443"),
            "token": "$token",
            "caCertHashes": ["$hash"],
        }});
        if let Some(key) = document.pointer_mut("/controlPlane/certificateKey") {
            *key = "$key".into();
        }
    }
}

impl Values {
    fn get(&self, key: &str) -> &str {
        self.0.get(key).map_or("", String::as_str)
    }

    fn words(&self, key: &str) -> Vec<&str> {
        self.get(key).split_whitespace().collect()
    }

    fn is_control_plane(&self) -> bool {
        self.get("ROLE") == "control-plane"
    }

    /// True when there is such a value and it says something.
    pub fn has(&self, key: &str) -> bool {
        self.0.get(key).is_some_and(|value| !value.is_empty())
    }

    /// The text with each `@NAME@` filled, once: what is filled in is not looked at again.
    pub fn fill(&self, text: &str) -> String {
        let mut filled = String::new();
        let mut rest = text;
        while let Some((before, after)) = rest.split_once('@') {
            filled.push_str(before);
            let known = after
                .split_once('@')
                .and_then(|(name, then)| Some((self.0.get(name)?, then)));
            if let Some((value, then)) = known {
                filled.push_str(value);
                rest = then;
            } else {
                filled.push('@');
                rest = after;
            }
        }
        filled + rest
    }
}
