//! Generates the Kubernetes objects that run Flannel with its VXLAN backend.
//!
//! Flags, paths and permissions are those of Flannel 0.28; see `Documentation/configuration.md` and
//! `Documentation/kubernetes.md` in its repository. Object names match a standard installation, so
//! that Flannel's troubleshooting guide applies.

use pooldeck_model::{FlannelRelease, Pool, Repos};
use serde_json::{Value, json};

use crate::plan::script::env::{Env, env, space_separated};

/// The variable with which an upgrade sets the update strategy. Such a step applies the new images.
pub(crate) const STRATEGY: &str = "POOLDECK_FLANNEL_STRATEGY";

const NAMESPACE: &str = "kube-flannel";
const RBAC: &str = "rbac.authorization.k8s.io/v1";

/// The CNI configuration makes a node Ready. If it were installed before flanneld has written the
/// node's subnet, the first pods would fail and wait out the kubelet's backoff.
const INSTALL_CONFIG: &str = "until [ -e /run/flannel/subnet.env ]; do sleep 0.1; done; \
    cp -f /etc/kube-flannel/cni-conf.json /etc/cni/net.d/10-flannel.conflist";

/// Returns the images of the daemon and of the CNI plugin.
pub fn images(repos: &Repos, release: FlannelRelease) -> [&str; 2] {
    let [daemon, plugin] = release.images();
    [
        repos.flannel_image.as_deref().unwrap_or(daemon),
        repos.flannel_cni_plugin_image.as_deref().unwrap_or(plugin),
    ]
}

/// Returns the tag of an image, or its digest if it has one.
pub fn tag(image: &str) -> &str {
    image.rsplit(':').next().unwrap_or(image)
}

/// Returns the variables of `network.sh`. `strategy` is the `DaemonSet`'s update strategy.
pub(crate) fn pool_env(pool: &Pool, strategy: Option<&str>) -> Env {
    let strategy = strategy.unwrap_or("RollingUpdate");
    env([
        ("MANIFEST", manifest(pool, strategy)),
        (
            "FLANNEL_IMAGES",
            images(&pool.repos, pool.flannel).join(" "),
        ),
        ("FLANNEL_ROUTING", routing(&pool.repos)),
        ("FLANNEL_STRATEGY", strategy.to_owned()),
    ])
}

/// Names the backend's settings that differ from the defaults, such as `direct port-4789`.
pub(crate) fn routing(repos: &Repos) -> String {
    let mut settings = Vec::new();
    if repos.flannel_direct_routing {
        settings.push("direct".to_owned());
    }
    if let Some(port) = repos.flannel_port {
        settings.push(format!("port-{port}"));
    }
    space_separated(settings)
}

/// Returns the variable that tells the scripts about a port other than the default.
pub(crate) fn port_env(repos: &Repos) -> Env {
    let port = repos.flannel_port;
    port.map_or_else(Env::new, |port| env([("FLANNEL_PORT", port.to_string())]))
}

/// Returns one JSON object per line, with the `DaemonSet` last.
fn manifest(pool: &Pool, strategy: &str) -> String {
    let mut namespace = object("v1", "Namespace", NAMESPACE);
    for mode in ["enforce", "warn", "audit"] {
        namespace["metadata"]["labels"][format!("pod-security.kubernetes.io/{mode}")] =
            json!("privileged");
    }

    let account = namespaced("v1", "ServiceAccount", "flannel");
    let mut role = object(RBAC, "ClusterRole", "flannel");
    role["rules"] = json!([
        {"apiGroups": [""], "resources": ["nodes"], "verbs": ["get", "list", "watch"]},
        {"apiGroups": [""], "resources": ["nodes/status"], "verbs": ["patch"]},
    ]);
    let mut binding = object(RBAC, "ClusterRoleBinding", "flannel");
    binding["roleRef"] =
        json!({"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": "flannel"});
    binding["subjects"] =
        json!([{"kind": "ServiceAccount", "namespace": NAMESPACE, "name": "flannel"}]);

    let objects = [
        namespace,
        account,
        role,
        binding,
        config(pool),
        daemon_set(pool, strategy),
    ];
    objects.map(|object| object.to_string()).join("\n")
}

fn object(api: &str, kind: &str, name: &str) -> Value {
    json!({
        "apiVersion": api,
        "kind": kind,
        "metadata": {"name": name, "labels": {"app.kubernetes.io/managed-by": "pooldeck"}},
    })
}

fn namespaced(api: &str, kind: &str, name: &str) -> Value {
    let mut object = object(api, kind, name);
    object["metadata"]["namespace"] = json!(NAMESPACE);
    object
}

/// Returns the `ConfigMap` with the configuration of flanneld and of the CNI plugins.
fn config(pool: &Pool) -> Value {
    // Without a port, flanneld would keep a device that has another one.
    let backend = json!({"Type": "vxlan", "Port": pool.repos.vxlan_port()});
    let mut network = json!({"Network": pool.pod_cidr, "Backend": backend});
    if pool.repos.flannel_direct_routing {
        network["Backend"]["DirectRouting"] = json!(true);
    }

    let cni = json!({
        "cniVersion": "0.3.1",
        "name": "cbr0",
        "plugins": [
            {"type": "flannel", "delegate": {"hairpinMode": true, "isDefaultGateway": true}},
            {"type": "portmap", "capabilities": {"portMappings": true}},
        ],
    });

    let mut config = namespaced("v1", "ConfigMap", "kube-flannel-cfg");
    config["data"] =
        json!({"net-conf.json": network.to_string(), "cni-conf.json": cni.to_string()});
    config
}

/// Returns the `DaemonSet` that installs the CNI plugin and runs flanneld on every node.
fn daemon_set(pool: &Pool, strategy: &str) -> Value {
    let images @ [image, plugin_image] = images(&pool.repos, pool.flannel);
    let mount = |name, path| json!({"name": name, "mountPath": path});
    let host_path =
        |name, path, kind| json!({"name": name, "hostPath": {"path": path, "type": kind}});
    let field = |name, path| json!({"name": name, "valueFrom": {"fieldRef": {"fieldPath": path}}});

    let install_plugin = json!({
        "name": "install-cni-plugin",
        "image": plugin_image,
        "command": ["cp", "-f", "/flannel", "/opt/cni/bin/flannel"],
        "volumeMounts": [mount("cni-bin", "/opt/cni/bin")],
    });

    let daemon = json!({
        "name": "kube-flannel",
        "image": image,
        // Without `--iface`, flanneld uses the interface of the default route.
        "command": ["/opt/bin/flanneld", "--kube-subnet-mgr", "--ip-masq", "--iface=$(NODE_IP)"],
        "env": [
            field("NODE_NAME", "spec.nodeName"),
            field("NODE_IP", "status.hostIP"),
            // From the host network, the API's cluster IP needs kube-proxy and a default route.
            {"name": "KUBERNETES_SERVICE_HOST", "value": pool.api().host},
            {"name": "KUBERNETES_SERVICE_PORT", "value": pool.api().port.to_string()},
        ],
        "lifecycle": {"postStart": {"exec": {"command": ["sh", "-c", INSTALL_CONFIG]}}},
        "resources": {"requests": {"cpu": "100m", "memory": "50Mi"}},
        "securityContext": {"capabilities": {"add": ["NET_ADMIN", "NET_RAW"]}},
        "terminationMessagePolicy": "FallbackToLogsOnError",
        "volumeMounts": [
            mount("config", "/etc/kube-flannel"),
            mount("cni-conf", "/etc/cni/net.d"),
            mount("state", "/run/flannel"),
            mount("xtables-lock", "/run/xtables.lock"),
        ],
    });

    let pod = json!({
        "hostNetwork": true,
        "priorityClassName": "system-node-critical",
        "serviceAccountName": "flannel",
        "tolerations": [{"operator": "Exists"}],
        "initContainers": [install_plugin],
        "containers": [daemon],
        "volumes": [
            {"name": "config", "configMap": {"name": "kube-flannel-cfg"}},
            host_path("cni-bin", "/opt/cni/bin", "DirectoryOrCreate"),
            host_path("cni-conf", "/etc/cni/net.d", "DirectoryOrCreate"),
            host_path("state", "/run/flannel", "DirectoryOrCreate"),
            host_path("xtables-lock", "/run/xtables.lock", "FileOrCreate"),
        ],
    });

    let mut set = namespaced("apps/v1", "DaemonSet", "kube-flannel-ds");
    set["metadata"]["annotations"] = json!({"pooldeck/images": images.join(" ")});
    set["spec"] = json!({
        "selector": {"matchLabels": {"app": "flannel"}},
        "updateStrategy": {"type": strategy},
        "template": {"metadata": {"labels": {"app": "flannel"}}, "spec": pod},
    });

    // flanneld reads its configuration only at startup, and this annotation restarts it.
    let routing = routing(&pool.repos);
    if !routing.is_empty() {
        set["spec"]["template"]["metadata"]["annotations"] = json!({"pooldeck/routing": routing});
    }
    set
}
