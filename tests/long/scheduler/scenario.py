"""Generates random clusters and workloads. The seed selects one constraint that is sure to occur."""

import random

HOST, ZONE, GPU = "kubernetes.io/hostname", "topology.kubernetes.io/zone", "nvidia.com/gpu"
CONTROL_PLANE = "node-role.kubernetes.io/control-plane"
REQUIRED = "requiredDuringSchedulingIgnoredDuringExecution"
FEATURES = """requests init_container sidecar extended pod_count node_name node_selector node_affinity taint toleration
pod_affinity anti_affinity spread host_port volume daemon_set control_plane""".split()


def container(name, cpu, mib=64, **fields):
    return {"name": name, "image": "none", "resources": {"requests": {"cpu": f"{cpu}m", "memory": f"{mib}Mi"}}, **fields}


def node(name, labels, taints, allocatable):
    return {
        "kind": "Node",
        "metadata": {"name": name, "labels": {HOST: name, **labels}},
        "spec": {"taints": taints},
        "status": {"allocatable": allocatable, "capacity": allocatable},
    }


def controller(kind, namespace, name, pod, **spec):
    template = {"metadata": {"labels": {"app": name}}, "spec": pod}
    return {"kind": kind, "metadata": {"namespace": namespace, "name": name}, "spec": {"selector": {"matchLabels": {"app": name}}, "template": template, **spec}}


class Scenario:
    """`w0` is the workload with the selected constraint. Each method in FEATURES adds one to a pod."""

    def __init__(self, seed):
        self.random = random.Random(seed)
        self.namespace = f"seed{seed}"
        self.focus = FEATURES[seed % len(FEATURES)]
        self.nodes = [self.new_node(f"n{seed}-{index}") for index in range(self.random.randint(3, 6))]
        self.joining = [self.new_node(f"n{seed}-new", is_new=True)] if self.focus == "daemon_set" or self.chance(10) else []
        self.deletes_nodes = bool(self.joining) or self.chance(15 if self.focus == "spread" else 50)
        self.keeps_pending = self.chance(25)
        self.volumes, self.daemon_sets = [], []
        self.names = [f"w{index}" for index in range(self.random.randint(3, 5))]
        self.workloads = [self.new_workload(name) for name in self.names]

    def chance(self, percent):
        return self.random.randrange(100) < percent

    def pick(self, *options):
        return self.random.choice(options)

    def some_nodes(self):
        return self.random.sample(self.nodes, self.pick(1, 1, 1, 1, 2))

    def new_node(self, name, is_new=False):
        labels = {ZONE: self.pick("a", "b", "c")} if self.chance(95) else {}
        taints = [{"key": "slow", "effect": "PreferNoSchedule"}] if not is_new and self.chance(10) else []
        return node(name, labels, taints, {"cpu": self.pick("3", "4", "4", "5"), "memory": self.pick("8Gi", "12Gi"), "pods": "110"})

    def new_workload(self, name):
        pod = {"containers": [container("main", self.pick(0, 50, 100, 250, 500), self.pick(64, 256, 1024))], "affinity": {}}
        self.name, self.replicas = name, self.random.randint(1, 4)
        features = [self.focus] if name == "w0" else []
        while self.chance(25):
            features.append(self.pick(*FEATURES, "priority", "spread", "anti_affinity", "pod_affinity"))
        for feature in dict.fromkeys(features):
            getattr(self, feature)(pod)
        return controller("ReplicaSet", self.namespace, name, pod, replicas=self.replicas)

    def about_one_per_node(self):
        self.replicas = len(self.nodes) - (self.pick(1, 2) if self.chance(15) else 0)

    def requests(self, pod):
        self.about_one_per_node()
        pod["containers"].append(self.pick(container("large", self.pick(1800, 2400)), container("large", 0, 6500)))

    def init_container(self, pod):
        self.about_one_per_node()
        pod.setdefault("initContainers", []).append(container("init", self.pick(2100, 2600)))

    def sidecar(self, pod):
        self.about_one_per_node()
        pod.setdefault("initContainers", []).append(container("sidecar", 1200, restartPolicy="Always"))
        pod[self.pick("containers", "initContainers")].append(container("other", 1300))

    def extended(self, pod):
        for item in self.some_nodes():
            item["status"]["allocatable"][GPU] = self.pick("1", "2", "4")
            if self.chance(30) and all(it["key"] != GPU for it in item["spec"]["taints"]):
                item["spec"]["taints"].append({"key": GPU, "value": "present", "effect": "NoSchedule"})
        pod.setdefault("tolerations", []).append({"key": GPU, "operator": "Exists"})
        pod["containers"][0]["resources"]["limits"] = {GPU: "1"}

    def control_plane(self, _):
        """Makes the first nodes control planes. Most have no taint, as in a small pool, and so run workloads."""
        is_schedulable = self.chance(75)
        for item in self.nodes[: 3 if is_schedulable else 1]:
            if CONTROL_PLANE not in item["metadata"]["labels"]:
                item["metadata"]["labels"][CONTROL_PLANE] = ""
                item["spec"]["taints"] += [] if is_schedulable else [{"key": CONTROL_PLANE, "effect": "NoSchedule"}]

    def pod_count(self, _):
        for item in self.nodes[1:]:
            item["status"]["allocatable"]["pods"] = self.pick("1", "1", "2")

    def node_name(self, pod):
        self.replicas = 1
        pod["nodeName"] = self.pick(*self.nodes)["metadata"]["name"]

    def node_selector(self, pod):
        for item in self.some_nodes():
            item["metadata"]["labels"]["disk"] = "ssd"
        pod["nodeSelector"] = {"disk": "ssd"}

    def node_affinity(self, pod):
        key, chosen = f"tier-{self.name}", self.some_nodes()
        operator, values, matching, other = self.pick(
            ("In", ["1", "2"], "2", "3"), ("NotIn", ["1"], None, "1"), ("Exists", [], "1", None),
            ("DoesNotExist", [], None, "1"), ("Gt", ["9"], "10", "9"), ("Lt", ["10"], "9", "10"),
        )
        for item in self.nodes:
            if value := matching if item in chosen else other:
                item["metadata"]["labels"][key] = value
        terms = [{"matchExpressions": [{"key": key, "operator": operator, "values": values}]}]
        if self.chance(25):
            terms.append({"matchFields": [{"key": "metadata.name", "operator": "In", "values": [self.nodes[0]["metadata"]["name"]]}]})
        pod["affinity"]["nodeAffinity"] = {REQUIRED: {"nodeSelectorTerms": terms}}

    def taint(self, pod):
        key, spared = f"team-{self.name}", self.nodes[: self.pick(1, 1, 2)]
        for item in self.nodes:
            if item not in spared:
                item["spec"]["taints"].append({"key": key, "value": "x", "effect": self.pick("NoSchedule", "NoExecute")})
        pod["tolerations"] = [self.pick({"key": key, "value": "y"}, {"key": key, "operator": "Exists", "effect": "PreferNoSchedule"})]

    def toleration(self, pod):
        for item in self.random.sample(self.nodes, 2):
            item["metadata"]["labels"][f"only-{self.name}"] = "true"
            item["spec"]["taints"].append({"key": f"only-{self.name}", "value": "x", "effect": self.pick("NoSchedule", "NoExecute")})
        pod["nodeSelector"] = {f"only-{self.name}": "true"}
        pod["tolerations"] = [{"key": f"only-{self.name}", **self.pick({"value": "x"}, {"operator": "Exists"})}]

    def selector(self, *names):
        return {"matchExpressions": [{"key": "app", "operator": "In", "values": list(names)}]}

    def pod_affinity(self, pod):
        target = self.pick(*self.names)
        if self.chance(70):
            # An agent that runs on few nodes and does not move.
            target = f"agent-{self.name}"
            for item in self.some_nodes():
                item["metadata"]["labels"][target] = "true"
            self.daemon_sets.append(controller("DaemonSet", self.namespace, target, {"containers": [container("main", 10)], "nodeSelector": {target: "true"}}))
        pod["affinity"]["podAffinity"] = {REQUIRED: [{"topologyKey": self.pick(HOST, HOST, ZONE), "labelSelector": self.selector(target)}]}

    def anti_affinity(self, pod):
        key, target = self.pick(HOST, HOST, ZONE), self.pick(*self.names) if self.chance(25) else self.name
        if target == self.name:
            self.about_one_per_node()
        scope = self.pick({"namespaceSelector": {}}, {"namespaces": ["default"]}) if self.chance(25) else {}
        if self.name == "w0" and self.chance(60):
            # The usual form: one replica on every node.
            key, target, scope, self.replicas = HOST, self.name, {}, len(self.nodes)
        pod["affinity"]["podAntiAffinity"] = {REQUIRED: [{"topologyKey": key, "labelSelector": self.selector(target), **scope}]}

    def spread(self, pod):
        self.replicas = len(self.nodes) + self.pick(0, 0, 0, 0, 1, 2)
        pod["topologySpreadConstraints"] = [
            {
                "topologyKey": key,
                "maxSkew": 2 if self.chance(10) else 1,
                "whenUnsatisfiable": "DoNotSchedule",
                "labelSelector": self.selector(self.name, self.pick(*self.names)) if self.chance(20) else self.selector(self.name),
                **self.pick({}, {}, {}, {}, {"minDomains": 3}, {"nodeTaintsPolicy": "Honor"}, {"nodeAffinityPolicy": "Ignore"}),
            }
            for key in self.pick([HOST], [HOST], [ZONE], [ZONE, HOST])
        ]

    def host_port(self, pod):
        self.about_one_per_node()
        port = {"containerPort": 80, "hostPort": 8080, "protocol": self.pick("TCP", "TCP", "UDP"), "hostIP": self.pick("", "10.0.0.1", "10.0.0.2")}
        pod["containers"][0]["ports"] = [port]

    def volume(self, pod):
        labels = self.pick(*self.nodes)["metadata"]["labels"]
        key = ZONE if ZONE in labels and self.chance(50) else HOST
        name = f"{self.namespace}-{self.name}"
        claim, size, modes = {"namespace": self.namespace, "name": name}, {"storage": "1Gi"}, ["ReadWriteMany"]
        affinity = {"required": {"nodeSelectorTerms": [{"matchExpressions": [{"key": key, "operator": "In", "values": [labels[key]]}]}]}}
        self.volumes += [
            {
                "kind": "PersistentVolume",
                "metadata": {"name": name},
                "spec": {"capacity": size, "accessModes": modes, "claimRef": claim, "nodeAffinity": affinity, "nfs": {"server": "nas", "path": "/"}},
            },
            {
                "kind": "PersistentVolumeClaim",
                "metadata": {**claim, "annotations": {"pv.kubernetes.io/bind-completed": "yes"}},
                "spec": {"resources": {"requests": size}, "accessModes": modes, "volumeName": name},
            },
        ]
        pod["volumes"] = [{"name": "data", "persistentVolumeClaim": {"claimName": name}}]

    def daemon_set(self, pod):
        self.about_one_per_node()
        pod["containers"].append(container("cache", 0, 16384))
        for item in self.nodes:
            item["status"]["allocatable"]["memory"] = "32Gi"
        for item in self.joining:
            item["status"]["allocatable"]["memory"] = "24Gi" if self.chance(85) else "32Gi"
        agent = {"name": "main", "image": "none", "resources": {self.pick("requests", "limits"): {"memory": "8Gi"}}}
        self.daemon_sets.append(controller("DaemonSet", self.namespace, f"logs-{self.name}", {"containers": [agent]}))

    def priority(self, pod):
        pod["priorityClassName"] = "high"


class TightScenario(Scenario):
    """Pods of mixed sizes that nearly fill the remaining nodes, so that the order of their placement matters."""

    def __init__(self, seed):
        self.random = random.Random(seed)
        self.namespace = f"seed{seed}"
        self.nodes = [self.new_node(f"n{seed}-{index}") for index in range(self.random.randint(3, 6))]
        self.deletes_nodes, self.keeps_pending = self.chance(50), self.chance(25)
        self.joining, self.volumes, self.daemon_sets = [], [], []
        self.names = [f"w{index}" for index in range(self.random.randint(5, 8))]
        self.workloads = [self.new_workload(name) for name in self.names]
        self.scale_requests("cpu", "m", self.random.uniform(0.8, 0.98) * 1000)
        self.scale_requests("memory", "Mi", self.random.uniform(0.6, 0.95) * 1024)

    def new_workload(self, name):
        pod = {"containers": [container("main", self.pick(1, 2, 3, 5, 8), self.pick(1, 2, 3, 5, 8))], "affinity": {}}
        self.name = name
        if self.chance(30):
            self.pick(self.anti_affinity, self.spread, self.host_port)(pod)
        return controller("ReplicaSet", self.namespace, name, pod, replicas=self.random.randint(2, len(self.nodes)))

    def scale_requests(self, resource, unit, per_allocatable):
        """Scales the requests to a total of `per_allocatable` for each core or GiB of all nodes but one."""
        allocatable = sum(int(item["status"]["allocatable"][resource].removesuffix("Gi")) for item in self.nodes[1:])
        specs = [item["spec"] for item in self.workloads]
        requests = [spec["template"]["spec"]["containers"][0]["resources"]["requests"] for spec in specs]
        weights = [int(request[resource].removesuffix(unit)) for request in requests]
        total = sum(weight * spec["replicas"] for weight, spec in zip(weights, specs))
        for request, weight in zip(requests, weights):
            request[resource] = f"{int(weight * allocatable * per_allocatable / total)}{unit}"
