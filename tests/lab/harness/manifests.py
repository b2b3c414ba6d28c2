"""Small Kubernetes objects. Each test workload has a namespace of its own, in which it is named `app`."""

from .lab import IMAGES

IMAGE = f"{IMAGES}/busybox:1"
LABELS = {"app": "app"}
ADMISSION = "admissionregistration.k8s.io/v1"
POD_CREATION = {"apiGroups": [""], "apiVersions": ["v1"], "operations": ["CREATE"], "resources": ["pods"]}
# The source of a pod's volume that uses `claim`.
CLAIMED = {"persistentVolumeClaim": {"claimName": "app"}}
RECREATE = {"strategy": {"type": "Recreate"}}
HOSTNAME, ZONE = "kubernetes.io/hostname", "topology.kubernetes.io/zone"
PORT = 8080
WEB_SERVER = f"httpd -f -p {PORT} -h /www"


def manifest(api: str, kind: str, name="app", **fields) -> dict:
    return {"apiVersion": api, "kind": kind, "metadata": {"name": name}, **fields}


def namespace(name: str) -> dict:
    return manifest("v1", "Namespace", name)


def in_namespace(name: str, *objects: dict) -> list[dict]:
    """Sets the namespace, which kubectl ignores for cluster-scoped objects."""
    return [item | {"metadata": item["metadata"] | {"namespace": name}} for item in objects]


def with_namespace(name: str, *objects: dict) -> list[dict]:
    """Also returns the namespace and its default ServiceAccount, without which a bare pod would be rejected."""
    return [namespace(name), *in_namespace(name, manifest("v1", "ServiceAccount", "default"), *objects)]


def template(container=None, volume=None, read_only=False, **spec) -> dict:
    """Returns the template of an idle pod. `container` and `spec` add fields, and `volume` is a source for /data.

    As PID 1, `sleep` ignores SIGTERM, so an evicted pod exits with 137.
    """
    container = {"name": "app", "image": IMAGE, "command": ["sleep", "1000000"], **(container or {})}
    if volume:
        container["volumeMounts"] = [{"name": "data", "mountPath": "/data", "readOnly": read_only}]
        spec["volumes"] = [{"name": "data", **volume}]
    return {"metadata": {"labels": LABELS}, "spec": {"terminationGracePeriodSeconds": 1, "containers": [container], **spec}}


def requests(cpu: str) -> dict:
    return {"resources": {"requests": {"cpu": cpu}}}


def bare_pod(**pod) -> dict:
    return manifest("v1", "Pod", metadata={"name": "app", "labels": LABELS}, spec=template(**pod)["spec"])


def controller(kind: str, spec=None, **pod) -> dict:
    return manifest("apps/v1", kind, spec={"selector": {"matchLabels": LABELS}, "template": template(**pod), **(spec or {})})


def deployment(replicas=1, spec=None, **pod) -> dict:
    return controller("Deployment", {"replicas": replicas, **(spec or {})}, **pod)


def server(script=WEB_SERVER, start_seconds=5, container=None, **fields) -> dict:
    """Returns a Deployment with one pod that listens on PORT. It takes a while to start, and stops gracefully."""
    container = {
        "command": ["sh", "-c", f"trap 'exit 0' TERM; (sleep {start_seconds}; {script}) & wait $!"],
        "readinessProbe": {"tcpSocket": {"port": PORT}, "periodSeconds": 2, "timeoutSeconds": 5},
        # Keeps serving until every proxy has noticed that the pod is terminating.
        "lifecycle": {"preStop": {"sleep": {"seconds": 5}}},
        **(container or {}),
    }
    return deployment(container=container, terminationGracePeriodSeconds=20, **fields)


def service(node_port: int | None = None) -> dict:
    port = {"port": 80, "targetPort": PORT, **({"nodePort": node_port} if node_port else {})}
    return manifest("v1", "Service", spec={"type": "NodePort" if node_port else "ClusterIP", "selector": LABELS, "ports": [port]})


def autoscaler() -> dict:
    """Returns a HorizontalPodAutoscaler that keeps one pod until that uses 80% of its CPU request."""
    target = {"apiVersion": "apps/v1", "kind": "Deployment", "name": "app"}
    return manifest("autoscaling/v2", "HorizontalPodAutoscaler", spec={"scaleTargetRef": target, "minReplicas": 1, "maxReplicas": 3})


def pod_affinity(kind: str, topology_key: str) -> dict:
    """Returns a required `podAffinity` or `podAntiAffinity` of a workload to its own pods."""
    term = {"topologyKey": topology_key, "labelSelector": {"matchLabels": LABELS}}
    return {kind: {"requiredDuringSchedulingIgnoredDuringExecution": [term]}}


def job(restart="Never", volume=None, **spec) -> dict:
    return manifest("batch/v1", "Job", spec={"template": template(restartPolicy=restart, volume=volume), **spec})


def pdb(**spec) -> dict:
    return manifest("policy/v1", "PodDisruptionBudget", spec={"selector": {"matchLabels": LABELS}, **spec})


def quota(hard: dict) -> dict:
    return manifest("v1", "ResourceQuota", "team-share", spec={"hard": hard})


def host_path(path: str) -> dict:
    return {"hostPath": {"path": path, "type": "DirectoryOrCreate"}}


def local(server: str, path: str) -> dict:
    """Returns the source of a local PersistentVolume. The directory must exist."""
    term = {"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "In", "values": [server]}]}
    return {"local": {"path": path}, "nodeAffinity": {"required": {"nodeSelectorTerms": [term]}}}


def persistent_volume(name: str, storage_class: str, source: dict, mode="ReadWriteOnce") -> dict:
    spec = {"storageClassName": storage_class, "capacity": {"storage": "1Gi"}, "accessModes": [mode], **source}
    return manifest("v1", "PersistentVolume", name, spec=spec)


def claim(volume: str, source: dict, mode="ReadWriteOnce") -> list[dict]:
    """Returns a static PersistentVolume and its claim."""
    spec = {"storageClassName": volume, "accessModes": [mode], "resources": {"requests": {"storage": "1Gi"}}}
    return [persistent_volume(volume, volume, source, mode), manifest("v1", "PersistentVolumeClaim", spec=spec)]


def custom_resource_definition(group: str, kind: str) -> dict:
    plural = f"{kind.lower()}s"
    schema = {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": True}}
    version = {"name": "v1", "served": True, "storage": True, "schema": schema}
    spec = {"group": group, "scope": "Namespaced", "names": {"kind": kind, "plural": plural}, "versions": [version]}
    return manifest("apiextensions.k8s.io/v1", "CustomResourceDefinition", f"{plural}.{group}", spec=spec)


def only_namespace(name: str) -> dict:
    return {"namespaceSelector": {"matchLabels": {"kubernetes.io/metadata.name": name}}}


def admission_policy(name: str, expression: str, action="Deny", operation="CREATE") -> list[dict]:
    """Returns a policy and its binding, which validate pods in the namespace `name`."""
    constraints = {"resourceRules": [POD_CREATION | {"operations": [operation]}], **only_namespace(name)}
    spec = {"matchConstraints": constraints, "validations": [{"expression": expression}]}
    return [
        manifest(ADMISSION, "ValidatingAdmissionPolicy", name, spec=spec),
        manifest(ADMISSION, "ValidatingAdmissionPolicyBinding", name, spec={"policyName": name, "validationActions": [action]}),
    ]


def dead_webhook(name: str, failure_policy: str) -> dict:
    """Returns a webhook for new pods in the namespace `name`, whose server refuses connections."""
    webhook = {
        "name": "down.example.org",
        "admissionReviewVersions": ["v1"],
        "sideEffects": "None",
        "failurePolicy": failure_policy,
        "clientConfig": {"url": "https://127.0.0.1:9"},
        "rules": [POD_CREATION],
        **only_namespace(name),
    }
    return manifest(ADMISSION, "ValidatingWebhookConfiguration", name, webhooks=[webhook])
