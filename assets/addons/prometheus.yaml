name: prometheus
version: v3.13.5
description: Prometheus with node-exporter, kube-state-metrics and alert rules
requires: ['{% if settings.storage_size and not settings.storage_class %}storage{% endif %}']
settings:
  alertmanager:
    description: comma-separated Alertmanager URLs without credentials, such as http://alerts.example.com:9093
    pattern: "(https?://[A-Za-z0-9.-]+(:[0-9]+)?(/[A-Za-z0-9._~/-]*)?(,|$))*"
    default: ""
  retention:
    description: how long samples are kept, such as 12h, 15d or 1y
    pattern: "[1-9][0-9]*[hdwy]"
    default: 15d
  storage_size:
    description: size of a volume for the samples, such as 50Gi; without one they are lost when the pod moves
    pattern: "([1-9][0-9]*[MGT]i?)?"
    default: ""
  storage_class:
    description: StorageClass of that volume; Prometheus does not support NFS
    default: ""
images:
  - quay.io/prometheus/prometheus:v3.13.5
  - quay.io/prometheus/node-exporter:v1.12.1
  - registry.k8s.io/kube-state-metrics/kube-state-metrics:v2.20.0
nodes:
  # Not node-exporter's usual port 9100, which a site's own exporter may have.
  ports: [9796/tcp]
  serving_certificates: true
manifests:
  - url: https://raw.githubusercontent.com/kubernetes/kube-state-metrics/v2.20.0/examples/standard/service-account.yaml
    sha256: 91f24588ac4f8944b9211fccefdce9ee70434676e8a4a55a14d69bc7f68ae0a5
  - url: https://raw.githubusercontent.com/kubernetes/kube-state-metrics/v2.20.0/examples/standard/cluster-role.yaml
    sha256: 4447544443859be7f70deca48e4cb75d30b0b7da090cb9e914c9c08f97f7e62c
  - url: https://raw.githubusercontent.com/kubernetes/kube-state-metrics/v2.20.0/examples/standard/cluster-role-binding.yaml
    sha256: afd513a9dba5ffe1a4128e4f612788dcccc314fb58afaef7a627c506229570df
  - url: https://raw.githubusercontent.com/kubernetes/kube-state-metrics/v2.20.0/examples/standard/deployment.yaml
    sha256: 08d57682c0117bda50b8e894be1669001e49ce0ff3e60c11fccc6f56dfbc9f2e
  - url: https://raw.githubusercontent.com/kubernetes/kube-state-metrics/v2.20.0/examples/standard/service.yaml
    sha256: efa9813fb6a6a2d11b509cf4f2eb0ab044935b4153b425e697d4b31c7f6f42a4
template: |
  apiVersion: v1
  kind: Namespace
  metadata:
    name: monitoring
    # node-exporter uses the host's network and file systems.
    labels:
      pod-security.kubernetes.io/enforce: privileged
      pod-security.kubernetes.io/warn: privileged
      pod-security.kubernetes.io/audit: privileged
  ---
  apiVersion: v1
  kind: ServiceAccount
  metadata: {name: prometheus, namespace: monitoring}
  ---
  apiVersion: rbac.authorization.k8s.io/v1
  kind: ClusterRole
  metadata: {name: prometheus}
  rules:
    - {apiGroups: [""], resources: [nodes, pods], verbs: [get, list, watch]}
    - {apiGroups: [""], resources: [nodes/metrics], verbs: [get]}
  ---
  apiVersion: rbac.authorization.k8s.io/v1
  kind: ClusterRoleBinding
  metadata: {name: prometheus}
  roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: prometheus}
  subjects: [{kind: ServiceAccount, name: prometheus, namespace: monitoring}]
  ---
  apiVersion: v1
  kind: ConfigMap
  metadata: {name: prometheus, namespace: monitoring}
  data:
    prometheus.yml: |
      global:
        scrape_interval: 30s
        evaluation_interval: 30s
        external_labels: {cluster: "{{ pool.name }}"}
      rule_files: [rules.yml]
      {% if settings.alertmanager %}
      alerting:
        alertmanagers:
          {% for url in settings.alertmanager | split(",") if url %}
          {% set parts = url | split("/") | list %}
          - scheme: {{ parts[0] | replace(":", "") }}
            static_configs: [{targets: [{{ parts[2] | tojson }}]}]
            path_prefix: {{ ("/" ~ parts[3:] | join("/")) | tojson }}
          {% endfor %}
      {% endif %}
      scrape_configs:
        - job_name: prometheus
          static_configs: [{targets: ["localhost:9090"]}]
        - job_name: kube-state-metrics
          honor_labels: true
          static_configs: [{targets: ["kube-state-metrics.kube-system.svc:8080"]}]
        - job_name: node-exporter
          kubernetes_sd_configs: [{role: node}]
          relabel_configs:
            - {source_labels: [__meta_kubernetes_node_address_InternalIP], target_label: __address__, replacement: "${1}:9796"}
        {% for job, path in [["kubelet", "/metrics"], ["cadvisor", "/metrics/cadvisor"]] %}
        - job_name: {{ job }}
          scheme: https
          metrics_path: {{ path }}
          kubernetes_sd_configs: [{role: node}]
          authorization: {credentials_file: /var/run/secrets/kubernetes.io/serviceaccount/token}
          tls_config: {ca_file: /var/run/secrets/kubernetes.io/serviceaccount/ca.crt}
        {% endfor %}
        - job_name: pods
          kubernetes_sd_configs: [{role: pod}]
          relabel_configs:
            - {source_labels: [__meta_kubernetes_pod_annotation_prometheus_io_scrape, __meta_kubernetes_pod_phase], regex: "true;Running", action: keep}
            - {source_labels: [__meta_kubernetes_pod_ip, __meta_kubernetes_pod_annotation_prometheus_io_port], regex: "(.+);(\\d+)", target_label: __address__, replacement: "${1}:${2}"}
            - {source_labels: [__meta_kubernetes_pod_annotation_prometheus_io_path], regex: "(.+)", target_label: __metrics_path__}
            - {source_labels: [__meta_kubernetes_namespace], target_label: namespace}
            - {source_labels: [__meta_kubernetes_pod_name], target_label: pod}
    {% raw %}
    rules.yml: |
      groups:
        - name: pool
          rules:
            - alert: NodeNotReady
              expr: kube_node_status_condition{condition="Ready", status="true"} == 0
              for: 5m
              labels: {severity: critical}
              annotations: {summary: "Node {{ $labels.node }} is not ready"}
            - alert: NodeUnderPressure
              expr: kube_node_status_condition{condition=~"(Memory|Disk|PID)Pressure", status="true"} == 1
              for: 2m
              labels: {severity: warning}
              annotations: {summary: "Node {{ $labels.node }} has {{ $labels.condition }} and may evict pods"}
            - alert: NodeMemoryLow
              expr: node_memory_MemAvailable_bytes / node_memory_MemTotal_bytes < 0.1
              for: 15m
              labels: {severity: warning}
              annotations: {summary: "Node {{ $labels.instance }} has {{ $value | humanizePercentage }} of its memory available"}
            - alert: NodeDiskAlmostFull
              expr: node_filesystem_avail_bytes{fstype!~"tmpfs|ramfs"} / node_filesystem_size_bytes < 0.15 and node_filesystem_readonly == 0
              for: 15m
              labels: {severity: warning}
              annotations: {summary: "{{ $labels.mountpoint }} on {{ $labels.instance }} has {{ $value | humanizePercentage }} free"}
            - alert: TargetDown
              expr: up == 0
              for: 10m
              labels: {severity: warning}
              annotations: {summary: "Prometheus cannot scrape {{ $labels.job }} at {{ $labels.instance }}"}
            - alert: PodCrashLooping
              expr: max_over_time(kube_pod_container_status_waiting_reason{reason="CrashLoopBackOff"}[5m]) == 1
              for: 15m
              labels: {severity: warning}
              annotations: {summary: "Container {{ $labels.container }} of {{ $labels.namespace }}/{{ $labels.pod }} keeps crashing"}
            - alert: PodPending
              expr: kube_pod_status_phase{phase="Pending"} == 1
              for: 15m
              labels: {severity: warning}
              annotations: {summary: "Pod {{ $labels.namespace }}/{{ $labels.pod }} is Pending"}
            - alert: DeploymentReplicasMissing
              expr: kube_deployment_spec_replicas - kube_deployment_status_replicas_available > 0
              for: 15m
              labels: {severity: warning}
              annotations: {summary: "Deployment {{ $labels.namespace }}/{{ $labels.deployment }} lacks {{ $value }} of its replicas"}
            - alert: StatefulSetReplicasMissing
              expr: kube_statefulset_replicas - kube_statefulset_status_replicas_ready > 0
              for: 15m
              labels: {severity: warning}
              annotations: {summary: "StatefulSet {{ $labels.namespace }}/{{ $labels.statefulset }} lacks {{ $value }} of its replicas"}
            - alert: DaemonSetPodsMissing
              expr: kube_daemonset_status_number_unavailable > 0
              for: 15m
              labels: {severity: warning}
              annotations: {summary: "DaemonSet {{ $labels.namespace }}/{{ $labels.daemonset }} lacks {{ $value }} of its pods"}
            - alert: JobFailed
              expr: kube_job_failed{condition="true"} == 1
              labels: {severity: warning}
              annotations: {summary: "Job {{ $labels.namespace }}/{{ $labels.job_name }} failed"}
            - alert: VolumeAlmostFull
              expr: kubelet_volume_stats_available_bytes / kubelet_volume_stats_capacity_bytes < 0.1 and kubelet_volume_stats_used_bytes > 0
              for: 5m
              labels: {severity: warning}
              annotations: {summary: "PersistentVolumeClaim {{ $labels.namespace }}/{{ $labels.persistentvolumeclaim }} has {{ $value | humanizePercentage }} free"}
    {% endraw %}
  {% if settings.storage_size %}
  ---
  apiVersion: v1
  kind: PersistentVolumeClaim
  metadata: {name: prometheus, namespace: monitoring}
  spec:
    accessModes: [ReadWriteOnce]
    resources: {requests: {storage: {{ settings.storage_size | tojson }}}}
    {% if settings.storage_class %}
    storageClassName: {{ settings.storage_class | tojson }}
    {% endif %}
  {% endif %}
  ---
  apiVersion: v1
  kind: Service
  metadata: {name: prometheus, namespace: monitoring}
  spec:
    selector: {app.kubernetes.io/name: prometheus}
    ports: [{name: http, port: 9090, targetPort: http}]
  ---
  apiVersion: apps/v1
  kind: Deployment
  metadata: {name: prometheus, namespace: monitoring}
  spec:
    # Only one process can open the database.
    strategy: {type: Recreate}
    selector:
      matchLabels: {app.kubernetes.io/name: prometheus}
    template:
      metadata:
        labels: {app.kubernetes.io/name: prometheus}
        # Restarts the pod when an upgrade or a setting changes the configuration.
        annotations:
          pooldeck/definition: "{{ digest }}"
          pooldeck/settings: {{ settings | tojson | tojson }}
      spec:
        serviceAccountName: prometheus
        securityContext:
          runAsNonRoot: true
          runAsUser: 65534
          fsGroup: 65534
          seccompProfile: {type: RuntimeDefault}
        containers:
          - name: prometheus
            image: quay.io/prometheus/prometheus:v3.13.5
            args:
              - --config.file=/etc/prometheus/prometheus.yml
              - --storage.tsdb.path=/prometheus
              - {{ ("--storage.tsdb.retention.time=" ~ settings.retention) | tojson }}
              {% if not settings.storage_size %}
              # The samples share the node's disk with its images and logs.
              - --storage.tsdb.retention.size=4GB
              {% endif %}
            ports: [{name: http, containerPort: 9090}]
            readinessProbe:
              httpGet: {path: /-/ready, port: http}
              periodSeconds: 5
              timeoutSeconds: 3
            resources:
              requests: {cpu: 100m, memory: 400Mi}
            securityContext:
              allowPrivilegeEscalation: false
              readOnlyRootFilesystem: true
              capabilities: {drop: [ALL]}
            terminationMessagePolicy: FallbackToLogsOnError
            volumeMounts:
              - {name: config, mountPath: /etc/prometheus}
              - {name: data, mountPath: /prometheus}
        volumes:
          - {name: config, configMap: {name: prometheus}}
          {% if settings.storage_size %}
          - {name: data, persistentVolumeClaim: {claimName: prometheus}}
          {% else %}
          - {name: data, emptyDir: {}}
          {% endif %}
  ---
  apiVersion: apps/v1
  kind: DaemonSet
  metadata: {name: node-exporter, namespace: monitoring}
  spec:
    updateStrategy:
      rollingUpdate: {maxUnavailable: 25%}
    selector:
      matchLabels: {app.kubernetes.io/name: node-exporter}
    template:
      metadata:
        labels: {app.kubernetes.io/name: node-exporter}
      spec:
        hostNetwork: true
        automountServiceAccountToken: false
        tolerations: [{operator: Exists}]
        securityContext:
          runAsNonRoot: true
          runAsUser: 65534
          seccompProfile: {type: RuntimeDefault}
        containers:
          - name: node-exporter
            image: quay.io/prometheus/node-exporter:v1.12.1
            args:
              - --web.listen-address=$(NODE_IP):9796
              - --path.rootfs=/host
              - --path.procfs=/host/proc
              - --path.sysfs=/host/sys
              - --collector.filesystem.mount-points-exclude=^/(dev|proc|sys|run|var/lib/(kubelet|containerd)/.+)($|/)
            env:
              - {name: NODE_IP, valueFrom: {fieldRef: {fieldPath: status.hostIP}}}
            readinessProbe:
              httpGet: {path: /, port: 9796}
              timeoutSeconds: 3
            resources:
              requests: {cpu: 10m, memory: 32Mi}
            securityContext:
              allowPrivilegeEscalation: false
              readOnlyRootFilesystem: true
              capabilities: {drop: [ALL]}
            terminationMessagePolicy: FallbackToLogsOnError
            volumeMounts:
              - {name: root, mountPath: /host, readOnly: true, mountPropagation: HostToContainer}
        volumes:
          - {name: root, hostPath: {path: /}}
