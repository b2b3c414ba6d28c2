name: metrics-server
version: v0.9.1
description: Resource metrics for `kubectl top` and autoscalers
provides: [metrics]
images:
  - registry.k8s.io/metrics-server/metrics-server:v0.9.1
nodes:
  serving_certificates: true
wait:
  - resource: apiservice/v1beta1.metrics.k8s.io
    for: condition=Available
template: |
  apiVersion: v1
  kind: ServiceAccount
  metadata: {name: metrics-server, namespace: kube-system}
  ---
  apiVersion: rbac.authorization.k8s.io/v1
  kind: ClusterRole
  metadata: {name: "system:metrics-server"}
  rules:
    - {apiGroups: [""], resources: [nodes, pods], verbs: [get, list, watch]}
    - {apiGroups: [""], resources: [nodes/metrics], verbs: [get]}
  ---
  apiVersion: rbac.authorization.k8s.io/v1
  kind: ClusterRole
  metadata:
    name: system:aggregated-metrics-reader
    labels: {rbac.authorization.k8s.io/aggregate-to-view: "true"}
  rules:
    - {apiGroups: [metrics.k8s.io], resources: [nodes, pods], verbs: [get, list, watch]}
  {% for name, role in [["system:metrics-server", "system:metrics-server"], ["metrics-server:system:auth-delegator", "system:auth-delegator"]] %}
  ---
  apiVersion: rbac.authorization.k8s.io/v1
  kind: ClusterRoleBinding
  metadata: {name: "{{ name }}"}
  roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: "{{ role }}"}
  subjects: [{kind: ServiceAccount, name: metrics-server, namespace: kube-system}]
  {% endfor %}
  ---
  apiVersion: rbac.authorization.k8s.io/v1
  kind: RoleBinding
  metadata: {name: metrics-server-auth-reader, namespace: kube-system}
  roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: extension-apiserver-authentication-reader}
  subjects: [{kind: ServiceAccount, name: metrics-server, namespace: kube-system}]
  ---
  apiVersion: v1
  kind: Service
  metadata: {name: metrics-server, namespace: kube-system}
  spec:
    selector: {k8s-app: metrics-server}
    ports: [{name: https, port: 443, targetPort: https}]
  ---
  apiVersion: apps/v1
  kind: Deployment
  metadata: {name: metrics-server, namespace: kube-system}
  spec:
    selector:
      matchLabels: {k8s-app: metrics-server}
    template:
      metadata:
        labels: {k8s-app: metrics-server}
      spec:
        serviceAccountName: metrics-server
        priorityClassName: system-cluster-critical
        securityContext:
          runAsNonRoot: true
          runAsUser: 65534
          seccompProfile: {type: RuntimeDefault}
        containers:
          - name: metrics-server
            image: registry.k8s.io/metrics-server/metrics-server:v0.9.1
            # Without --kubelet-insecure-tls, kubelets are verified against the cluster's CA.
            args:
              - --cert-dir=/tmp
              - --secure-port=10250
              - --kubelet-preferred-address-types=InternalIP
              - --kubelet-use-node-status-port
              - --metric-resolution=15s
            ports: [{name: https, containerPort: 10250}]
            readinessProbe:
              httpGet: {path: /readyz, port: https, scheme: HTTPS}
              periodSeconds: 5
              timeoutSeconds: 3
            livenessProbe:
              httpGet: {path: /livez, port: https, scheme: HTTPS}
              initialDelaySeconds: 30
              timeoutSeconds: 5
            # It stops listening on SIGTERM, so it first waits until the API server no longer sends to it.
            lifecycle:
              preStop: {sleep: {seconds: 5}}
            resources:
              requests: {cpu: 50m, memory: 100Mi}
            securityContext:
              allowPrivilegeEscalation: false
              readOnlyRootFilesystem: true
              capabilities: {drop: [ALL]}
            terminationMessagePolicy: FallbackToLogsOnError
            volumeMounts: [{name: tmp, mountPath: /tmp}]
        volumes: [{name: tmp, emptyDir: {medium: Memory, sizeLimit: 8Mi}}]
  ---
  apiVersion: apiregistration.k8s.io/v1
  kind: APIService
  metadata: {name: v1beta1.metrics.k8s.io}
  spec:
    group: metrics.k8s.io
    version: v1beta1
    service: {name: metrics-server, namespace: kube-system}
    # metrics-server generates its own certificate at startup.
    insecureSkipTLSVerify: true
    groupPriorityMinimum: 100
    versionPriority: 100
