"""The workloads of the `verdicts` scenario, and what is expected when their server is removed."""

from dataclasses import dataclass, field

from .lab import IMAGES
from .manifests import (
    CLAIMED,
    HOSTNAME,
    IMAGE,
    LABELS,
    RECREATE,
    ZONE,
    admission_policy,
    autoscaler,
    bare_pod,
    claim,
    controller,
    custom_resource_definition,
    dead_webhook,
    deployment,
    host_path,
    job,
    local,
    manifest,
    pdb,
    pod_affinity,
    quota,
    requests,
    service,
    template,
)

# These have two cores and one, and are in the same zone. Only the removed server has the label, the image and the directory.
REMOVED, KEPT = "s02", "s04"
NODE_LABEL, LOCAL_IMAGE, LOCAL_DIRECTORY = "disk=ssd", "example.org/built-here:1", "/srv/local"

# What kubectl can show about a workload after the removal.
RUNS, EMPTY, NO_POD, PENDING, NOT_READY = "runs", "runs without its data", "lacks a pod", "unschedulable", "not Ready"
JOB_FAILED, NOT_EVICTED = "Job failed", "eviction refused"


@dataclass
class Case:
    # Also its namespace.
    name: str
    objects: list[dict]
    # Made once the pods are Ready: objects to apply, or shell commands in which `k` is kubectl in the namespace.
    changes: list[dict | str] = field(default_factory=list)
    # The preview's result. `|` separates results that are all true.
    expected: str = "reschedules"
    outcome: str = RUNS
    # Text that the preview must have for this workload.
    cause: str = ""
    pods: int = 1
    has_data: bool = False

    @property
    def is_job(self) -> bool:
        return any(item["kind"] in ("Job", "CronJob") for item in self.objects)


def env(source: str, **options) -> dict:
    return {"env": [{"name": "MODE", "valueFrom": {source: {"name": "settings", "key": "mode", **options}}}]}


def limit_range(**limits) -> dict:
    return manifest("v1", "LimitRange", spec={"limits": [{"type": "Container", **limits}]})


def priority_class(name: str) -> dict:
    return manifest("scheduling.k8s.io/v1", "PriorityClass", name, value=0)


def on_disruption(action: str) -> dict:
    return {"rules": [{"action": action, "onPodConditions": [{"type": "DisruptionTarget", "status": "True"}]}]}


def cron_job(**spec) -> dict:
    schedule = {"schedule": "* * * * *", "concurrencyPolicy": "Forbid"}
    return manifest("batch/v1", "CronJob", spec={**schedule, "jobTemplate": {"spec": job(**spec)["spec"]}})


def break_image(kind: str) -> str:
    return f"k set image {kind}/app app={IMAGES}/missing:1"


def pod_security(labels: str) -> str:
    return f"k label namespace $namespace pod-security.kubernetes.io/{labels}"


def on_network_volume(name: str, mode: str) -> list[dict]:
    """Returns a Deployment with a claim on an NFS volume. No container mounts it, because the lab has no NFS client."""
    volume = claim(name, {"nfs": {"server": "nas.test", "path": "/data"}}, mode)
    return [*volume, deployment(volumes=[{"name": "data", **CLAIMED}])]


def rolling_update(**limits) -> dict:
    return {"strategy": {"rollingUpdate": limits}}


def spread(topology_key: str, **options) -> list[dict]:
    selector = {"labelSelector": {"matchLabels": LABELS}}
    return [{"maxSkew": 1, "topologyKey": topology_key, "whenUnsatisfiable": "DoNotSchedule", **selector, **options}]


def remove_key(kind: str) -> str:
    return f"""k patch {kind} settings -p '{{"data": {{"mode": null}}}}'"""


CONFIG_MAP = manifest("v1", "ConfigMap", "settings", data={"mode": "on", "other": "on"})
SECRET = manifest("v1", "Secret", "settings", data={"mode": "b24=", "other": "b24="})
ACCOUNT = manifest("v1", "ServiceAccount", "robot")
RUNTIME_CLASS = manifest("node.k8s.io/v1", "RuntimeClass", "sandbox", handler="runc")
CONFIG_VOLUME = {"configMap": {"name": "settings"}}
PROJECTED_SECRET = {"projected": {"sources": [{"secret": {"name": "settings"}}]}}
INIT_WITH_SECRET = {"name": "init", "image": IMAGE, "command": ["true"], "envFrom": [{"secretRef": {"name": "settings"}}]}
SSD = {"matchExpressions": [{"key": "disk", "operator": "Exists"}]}
PREFER_SSD = {"nodeAffinity": {"preferredDuringSchedulingIgnoredDuringExecution": [{"weight": 1, "preference": SSD}]}}
INDEXED = {"completionMode": "Indexed", "completions": 1}
FAIL_ON_EXIT = {"rules": [{"action": "FailJob", "onExitCodes": {"operator": "NotIn", "values": [42]}}]}
ON_DELETE = {"updateStrategy": {"type": "OnDelete"}}
PARTITIONED = {"updateStrategy": {"rollingUpdate": {"partition": 1}}}
BY_CONTROLLER = "request.userInfo.username.startsWith('system:serviceaccount:kube-system:')"
TEMPLATE_HASH = "pod-template-hash=$(k get pods -o 'jsonpath={.items[0].metadata.labels.pod-template-hash}')"
SAME_LABELS = "object.metadata.labels == oldObject.metadata.labels"
DATABASE = manifest("example.org/v1", "Database")
SET_OWNER = """k patch pod app -p "metadata: {ownerReferences: [{apiVersion: example.org/v1, kind: Database, name: app,
    controller: true, uid: $(k get database app -o 'jsonpath={.metadata.uid}')}]}" """

# fmt: off
HEALTHY = [
    Case("deployment", [deployment(2)], pods=2),
    Case("statefulset", [controller("StatefulSet")], expected="interrupted"),
    Case("replicaset", [controller("ReplicaSet")], expected="interrupted"),
    Case("replication-controller", [manifest("v1", "ReplicationController", spec={"template": template()})],
         expected="interrupted"),
    Case("pdb-with-room", [deployment(2), pdb(maxUnavailable=1)], pods=2),
    Case("preferred-node", [deployment(affinity=PREFER_SSD)]),
    Case("host-port", [deployment(container={"ports": [{"containerPort": 80, "hostPort": 8088}]})]),
    Case("host-time-zones", [deployment(volume={"hostPath": {"path": "/usr/share/zoneinfo"}}, read_only=True)]),

    Case("references", [ACCOUNT, CONFIG_MAP, SECRET,
                        deployment(serviceAccountName="robot", container=env("configMapKeyRef"), volume=PROJECTED_SECRET)]),
    Case("secret-key", [SECRET, deployment(container=env("secretKeyRef"))]),
    Case("optional-secret", [SECRET, deployment(volume={"secret": {"secretName": "settings", "optional": True}})],
         ["k delete secret settings"]),
    Case("optional-key", [CONFIG_MAP, deployment(container=env("configMapKeyRef", optional=True))], [remove_key("configmap")]),
    Case("no-pull-secret", [deployment(imagePullSecrets=[{"name": "registry"}])], expected="uncertain"),

    # The API server would reject a copy of these pods, but admits their templates.
    Case("new-priority", [priority_class("batch"), deployment(priorityClassName="batch")],
         ["k delete priorityclass batch", "k create priorityclass batch --value=-1"], "uncertain"),
    Case("debugged", [deployment()], [f"k debug $(k get pods -o name) --profile=baseline --image={IMAGE} -- true"]),

    Case("security-baseline", [deployment()], [pod_security("enforce=baseline"), pod_security("warn=restricted")]),
    Case("policy-warns", [deployment()], admission_policy("policy-warns", "false", "Warn")),
    Case("policy-denies-users", [deployment()], admission_policy("policy-denies-users", BY_CONTROLLER)),
    Case("webhook-ignored", [deployment()], [dead_webhook("webhook-ignored", "Ignore")]),
    Case("quota-with-defaults", [deployment()], [quota({"limits.memory": "1Gi"}), limit_range(default={"memory": "64Mi"})],
         "uncertain"),

    Case("job-with-retry", [job(backoffLimit=1)]),
    Case("job-ignores-eviction", [job(backoffLimit=0, podFailurePolicy=on_disruption("Ignore"))]),
    Case("index-with-retry", [job(**INDEXED, backoffLimitPerIndex=1)]),
    Case("cronjob", [cron_job()]),

    # These controllers recreate a pod from the revision that it runs.
    Case("on-delete", [controller("StatefulSet", ON_DELETE)], expected="interrupted"),
    Case("paused", [deployment()], ["k rollout pause deployment/app", break_image("deployment")], "interrupted", cause="rollout"),
    Case("partitioned", [controller("StatefulSet", PARTITIONED)], [break_image("statefulset")], "interrupted"),
    Case("stuck-rollout", [deployment()], [break_image("deployment")], "uncertain"),
]

# Each has one pod. Its replacement starts first, unless it is expected to be interrupted.
SINGLE = [
    Case("single", [deployment(), service()]),
    Case("autoscaled", [deployment(container=requests("10m")), autoscaler()]),
    Case("min-ready-seconds", [deployment(spec={"minReadySeconds": 10})]),
    Case("pdb-needs-one", [deployment(), pdb(minAvailable=1)]),
    Case("pdb-needs-half", [deployment(), pdb(minAvailable="50%")]),

    # Does its owner allow an extra pod?
    Case("surge-of-one", [deployment(spec=rolling_update(maxSurge=1, maxUnavailable=0))]),
    Case("no-surge", [deployment(spec=rolling_update(maxSurge=0, maxUnavailable=1))], expected="interrupted", cause="maxSurge"),
    Case("recreate", [deployment(spec=RECREATE)], expected="interrupted", cause="Recreate"),
    Case("quota-with-room", [deployment(container=requests("10m"))], [quota({"pods": "2", "requests.cpu": "20m"})]),
    Case("quota-full", [deployment(container=requests("10m"))], [quota({"pods": "1", "requests.cpu": "10m"})], "interrupted"),

    # Can the new pod run beside the old one?
    Case("read-write-many", on_network_volume("read-write-many", "ReadWriteMany")),
    Case("read-only-many", on_network_volume("read-only-many", "ReadOnlyMany")),
    Case("read-write-once", on_network_volume("read-write-once", "ReadWriteOnce"), expected="interrupted"),
    Case("one-per-node", [deployment(affinity=pod_affinity("podAntiAffinity", HOSTNAME))]),
    Case("one-per-zone", [deployment(affinity=pod_affinity("podAntiAffinity", ZONE))], expected="interrupted"),
    Case("all-on-one-node", [deployment(affinity=pod_affinity("podAffinity", HOSTNAME))], expected="interrupted"),
    Case("spread-over-nodes", [deployment(topologySpreadConstraints=spread(HOSTNAME))]),
    Case("spread-over-zones", [deployment(topologySpreadConstraints=spread(ZONE, minDomains=2))], expected="interrupted"),

    # Can the old pod do without the label of its ReplicaSet?
    Case("service-selects-hash", [deployment(), service()], [f"k set selector service app {TEMPLATE_HASH}"], "interrupted"),
    Case("pdb-selects-hash", [deployment()], [f"k create pdb app --max-unavailable=1 --selector={TEMPLATE_HASH}"], "interrupted"),
    Case("policy-keeps-labels", [deployment()], admission_policy("policy-keeps-labels", SAME_LABELS, operation="UPDATE"),
         "interrupted"),
]

HARMED = [
    # Can it be evicted?
    Case("pdb-without-room", [deployment(2), pdb(minAvailable=2)], [], "blocked", NOT_EVICTED, pods=2),
    Case("pdb-allows-none", [deployment(), pdb(maxUnavailable=0)], [], "blocked", NOT_EVICTED),
    Case("pdb-needs-all", [deployment(), pdb(minAvailable="100%")], [], "blocked", NOT_EVICTED),

    # Is it recreated?
    Case("bare-pod", [bare_pod()], [], "deleted", NO_POD),
    Case("no-operator", [custom_resource_definition("example.org", "Database"), bare_pod()], [DATABASE, SET_OWNER],
         "uncertain", NO_POD),
    Case("job-without-retry", [job(backoffLimit=0)], [], "job-fails", JOB_FAILED),
    Case("job-used-its-retry", [job(backoffLimit=1)], ["k delete pods --all --wait=false"], "job-fails", JOB_FAILED),
    Case("job-shares-a-retry", [job(backoffLimit=1, parallelism=2)], [], "job-fails", JOB_FAILED, pods=2),
    Case("job-fails-on-eviction", [job(podFailurePolicy=on_disruption("FailJob"))], [], "job-fails", JOB_FAILED),
    Case("job-fails-on-exit-code", [job(podFailurePolicy=FAIL_ON_EXIT)], [], "job-fails|uncertain", JOB_FAILED),
    Case("index-without-retry", [job(**INDEXED, backoffLimitPerIndex=0)], [], "job-fails", JOB_FAILED),
    Case("cronjob-without-retry", [cron_job(restart="OnFailure", backoffLimit=0)], ["k patch cronjob app -p 'spec: {suspend: true}'"],
         "job-fails", JOB_FAILED),
    Case("on-delete-edited", [controller("StatefulSet", ON_DELETE)], [break_image("statefulset")], "uncertain", NOT_READY),
    Case("replicaset-edited", [controller("ReplicaSet")], [break_image("replicaset")], "uncertain", NOT_READY),

    # Is it admitted?
    Case("no-account", [ACCOUNT, deployment(serviceAccountName="robot")], ["k delete serviceaccount robot"],
         "rejected", NO_POD, "robot"),
    Case("no-priority-class", [priority_class("gold"), deployment(priorityClassName="gold")], ["k delete priorityclass gold"],
         "rejected", NO_POD, "gold"),
    Case("no-runtime-class", [RUNTIME_CLASS, deployment(runtimeClassName="sandbox")], ["k delete runtimeclass sandbox"],
         "rejected", NO_POD, "sandbox"),
    Case("security-restricted", [controller("StatefulSet")], [pod_security("enforce=restricted")],
         "rejected", NO_POD, "PodSecurity"),
    Case("limit-range", [deployment(container=requests("10m"))], [limit_range(min={"cpu": "20m"})], "rejected", NO_POD, "20m"),
    Case("policy-denies", [deployment()], admission_policy("policy-denies", "'team' in object.metadata.labels"),
         "rejected", NO_POD, "ValidatingAdmissionPolicy"),
    Case("policy-denies-controllers", [deployment()], admission_policy("policy-denies-controllers", f"!{BY_CONTROLLER}"),
         "rejected", NO_POD, "ValidatingAdmissionPolicy"),
    Case("webhook-down", [deployment()], [dead_webhook("webhook-down", "Fail")], "rejected", NO_POD, "down.example.org"),
    Case("quota-demands-limits", [deployment()], [quota({"limits.cpu": "4"})], "rejected", NO_POD, "team-share"),
    # When several pods end together, the quota controller can miscount and admit one too many.
    Case("quota-overcommitted", [deployment(3)], [quota({"pods": "1"})], "rejected", NO_POD, "team-share", pods=3),

    # Is it scheduled, and can it start?
    Case("node-selector", [deployment(nodeSelector={"disk": "ssd"})], [], "unschedulable", PENDING, NODE_LABEL),
    Case("huge-default-request", [deployment()], [limit_range(defaultRequest={"cpu": "64"})], "unschedulable|uncertain", PENDING),
    Case("no-configmap", [CONFIG_MAP, deployment(volume=CONFIG_VOLUME)], ["k delete configmap settings"],
         "cannot-start", NOT_READY, "settings"),
    Case("no-configmap-key", [CONFIG_MAP, deployment(container=env("configMapKeyRef"))], [remove_key("configmap")],
         "cannot-start", NOT_READY, "mode"),
    Case("no-secret-for-init", [SECRET, deployment(initContainers=[INIT_WITH_SECRET])], ["k delete secret settings"],
         "cannot-start", NOT_READY, "settings"),
    Case("no-secret-for-job", [SECRET, job(volume=PROJECTED_SECRET)], ["k delete secret settings"],
         "cannot-start", NOT_READY, "settings"),
    Case("no-secret-key", [SECRET, deployment(container=env("secretKeyRef"))], [remove_key("secret")],
         "cannot-start|uncertain", NOT_READY),
    Case("terminating-claim", [*claim("terminating", host_path("/srv/terminating")), deployment(volume=CLAIMED)],
         ["k delete pvc app --wait=false"], "cannot-start", PENDING),
    Case("never-pulled", [deployment(container={"image": LOCAL_IMAGE, "imagePullPolicy": "Never"})], [],
         "cannot-start|uncertain", NOT_READY),

    # Does its data follow?
    Case("empty-dir", [deployment(volume={"emptyDir": {}})], [], "loses-data", EMPTY, has_data=True),
    Case("host-path", [deployment(volume=host_path("/srv/inline"))], [], "leaves-data", EMPTY, has_data=True),
    Case("host-path-volume", [*claim("unpinned", host_path("/srv/unpinned")), controller("StatefulSet", volume=CLAIMED)], [],
         "leaves-data", EMPTY, has_data=True),
    Case("local-volume", [*claim("local", local(REMOVED, LOCAL_DIRECTORY)), controller("StatefulSet", volume=CLAIMED)], [],
         "unschedulable", PENDING),
]
# fmt: on

CASES = HEALTHY + SINGLE + HARMED
