name: logs
version: 0.160.0
description: Ships container, kubelet and audit logs to an OTLP/HTTP endpoint (OpenTelemetry Collector)
settings:
  endpoint:
    description: full OTLP/HTTP URL without credentials or a query, such as https://logs.example.com:4318/v1/logs
    pattern: "https?://[A-Za-z0-9.-]+(:[0-9]+)?/[A-Za-z0-9._~/-]*"
  auth_secret:
    description: name of a Secret in the namespace log-collector, whose key `authorization` is the Authorization header
    pattern: "([a-z0-9][a-z0-9.-]*)?"
    default: ""
  ca_secret:
    description: name of a Secret in the namespace log-collector, whose key `ca.crt` verifies the endpoint
    pattern: "([a-z0-9][a-z0-9.-]*)?"
    default: ""
  containers:
    type: boolean
    description: ship the output of all containers
    default: true
  kubelet:
    type: boolean
    description: ship the kubelet's journal
    default: true
  audit:
    type: boolean
    description: ship the API server's audit log
    default: true
images:
  - docker.io/otel/opentelemetry-collector-k8s:0.160.0
template: |
  {% if not (settings.containers or settings.kubelet or settings.audit) %}
  {{ fail("at least one of `containers`, `kubelet` and `audit` must be true") }}
  {% endif %}
  apiVersion: v1
  kind: Namespace
  metadata:
    name: log-collector
    # The collector reads the host's files as root.
    labels:
      pod-security.kubernetes.io/enforce: privileged
      pod-security.kubernetes.io/warn: privileged
      pod-security.kubernetes.io/audit: privileged
  ---
  apiVersion: v1
  kind: ConfigMap
  metadata: {name: log-collector, namespace: log-collector}
  data:
    config.yaml: |
      {% set common %}
          storage: file_storage
          start_at: beginning
          # Pauses reading, instead of dropping records, while the memory limiter refuses them.
          retry_on_failure: {enabled: true, max_elapsed_time: 0s}
          resource:
            k8s.cluster.name: {{ pool.name | tojson }}
            k8s.node.name: "${env:NODE_NAME}"
      {% endset %}
      extensions:
        health_check: {endpoint: "${env:POD_IP}:13133"}
        file_storage:
          directory: /state
          # A power loss can corrupt the database.
          recreate: true
          compaction: {on_rebound: true, directory: /state, cleanup_on_start: true}
      receivers:
        {% if settings.containers %}
        file_log/containers:
          {{ common }}
          # Includes the file that was rotated last, which the kubelet does not compress yet.
          include: ["/var/log/pods/*/*/*.log", "/var/log/pods/*/*/*.log.*[0-9]"]
          # Shipping the collector's own errors would cause more of them.
          exclude: ["/var/log/pods/log-collector_*/*/*"]
          include_file_name: false
          include_file_path: true
          operators:
            - {type: container}
            - {type: copy, from: 'resource["k8s.container.name"]', to: 'resource["service.name"]'}
        {% endif %}
        {% if settings.kubelet %}
        journald:
          {{ common }}
          # The image has no journalctl, and only the host's is certain to read the host's journal.
          root_path: /host
          journalctl_path: /usr/bin/journalctl
          units: [kubelet.service]
          all: true
          convert_message_bytes: true
          operators:
            - {type: move, from: body.MESSAGE, to: body}
            - {type: add, field: 'resource["service.name"]', value: kubelet}
        {% endif %}
        {% if settings.audit %}
        file_log/audit:
          {{ common }}
          include: ["/var/log/kube-apiserver/audit*.log"]
          operators:
            - type: regex_parser
              regex: '"stageTimestamp":"(?P<time>[^"]+)"'
              timestamp: {parse_from: attributes.time, layout_type: gotime, layout: "2006-01-02T15:04:05.999999Z07:00"}
            - {type: remove, field: attributes.time}
            - {type: add, field: 'resource["service.name"]', value: kube-apiserver-audit}
        {% endif %}
      processors:
        memory_limiter: {check_interval: 1s, limit_mib: 400, spike_limit_mib: 80}
      exporters:
        otlp_http:
          logs_endpoint: {{ settings.endpoint | tojson }}
          {% if settings.auth_secret %}
          headers: {Authorization: "${env:AUTHORIZATION}"}
          {% endif %}
          {% if settings.ca_secret %}
          tls: {ca_file: /etc/endpoint/ca.crt}
          {% endif %}
          retry_on_failure: {max_elapsed_time: 0s}
          # 256 MiB on disk. Requests have at most 2 MiB, and a record at most 1 MiB.
          sending_queue:
            storage: file_storage
            sizer: bytes
            queue_size: 268435456
            block_on_overflow: true
            num_consumers: 2
            batch: {sizer: bytes, min_size: 524288, max_size: 2097152, flush_timeout: 1s}
      service:
        extensions: [health_check, file_storage]
        # The captain reads these to check the delivery.
        telemetry:
          metrics:
            readers:
              - pull: {exporter: {prometheus: {host: "${env:POD_IP}", port: 8888}}}
        pipelines:
          logs:
            receivers:
              {% for key, receiver in [["containers", "file_log/containers"], ["kubelet", "journald"], ["audit", "file_log/audit"]] if settings[key] %}
              - {{ receiver }}
              {% endfor %}
            processors: [memory_limiter]
            exporters: [otlp_http]
  ---
  apiVersion: apps/v1
  kind: DaemonSet
  metadata: {name: log-collector, namespace: log-collector}
  spec:
    updateStrategy:
      rollingUpdate: {maxUnavailable: 25%}
    selector:
      matchLabels: {app.kubernetes.io/name: log-collector}
    template:
      metadata:
        labels: {app.kubernetes.io/name: log-collector, pooldeck/log-exporter: logs}
        # Restarts the pods when an upgrade or a setting changes the configuration.
        annotations:
          pooldeck/definition: "{{ digest }}"
          pooldeck/settings: {{ settings | tojson | tojson }}
      spec:
        automountServiceAccountToken: false
        # Logs matter most on a node that evicts pods.
        priorityClassName: system-node-critical
        tolerations: [{operator: Exists}]
        securityContext:
          runAsUser: 0
          runAsGroup: 0
          seLinuxOptions: {type: spc_t}
          seccompProfile: {type: RuntimeDefault}
        containers:
          - name: collector
            image: docker.io/otel/opentelemetry-collector-k8s:0.160.0
            args: [--config=/etc/collector/config.yaml]
            env:
              - {name: GOMEMLIMIT, value: 300MiB}
              - {name: NODE_NAME, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}
              - {name: POD_IP, valueFrom: {fieldRef: {fieldPath: status.podIP}}}
              {% if settings.auth_secret %}
              - {name: AUTHORIZATION, valueFrom: {secretKeyRef: {name: {{ settings.auth_secret | tojson }}, key: authorization}}}
              {% endif %}
            readinessProbe:
              httpGet: {path: /, port: 13133}
              periodSeconds: 5
              timeoutSeconds: 3
            resources:
              requests: {cpu: 50m, memory: 128Mi}
              limits: {memory: 512Mi}
            securityContext:
              allowPrivilegeEscalation: false
              readOnlyRootFilesystem: true
              capabilities: {drop: [ALL], add: [{% if settings.kubelet %}SYS_CHROOT{% endif %}]}
            terminationMessagePolicy: FallbackToLogsOnError
            volumeMounts:
              - {name: config, mountPath: /etc/collector}
              - {name: state, mountPath: /state}
              - {name: logs, mountPath: /var/log, readOnly: true}
              {% if settings.kubelet %}
              - {name: root, mountPath: /host, readOnly: true, mountPropagation: HostToContainer}
              {% endif %}
              {% if settings.ca_secret %}
              - {name: ca, mountPath: /etc/endpoint}
              {% endif %}
        volumes:
          - {name: config, configMap: {name: log-collector}}
          # Read positions and the queue. Cleanup empties /var/lib/kubelet when a server leaves the pool.
          - {name: state, hostPath: {path: /var/lib/kubelet/pooldeck-logs, type: DirectoryOrCreate}}
          - {name: logs, hostPath: {path: /var/log}}
          {% if settings.kubelet %}
          - {name: root, hostPath: {path: /}}
          {% endif %}
          {% if settings.ca_secret %}
          - {name: ca, secret: {secretName: {{ settings.ca_secret | tojson }}, items: [{key: ca.crt, path: ca.crt}]}}
          {% endif %}
