name: network-policy
version: v2.11.1
description: NetworkPolicy enforcement for Flannel pools (kube-router's firewall)
provides: [network-policy]
images:
  - docker.io/cloudnativelabs/kube-router:v2.11.1
template: |
  apiVersion: v1
  kind: ServiceAccount
  metadata: {name: kube-router, namespace: kube-system}
  ---
  apiVersion: rbac.authorization.k8s.io/v1
  kind: ClusterRole
  metadata: {name: kube-router}
  rules:
    - {apiGroups: [""], resources: [namespaces, nodes, pods, services, endpoints], verbs: [get, list, watch]}
    - {apiGroups: [discovery.k8s.io], resources: [endpointslices], verbs: [get, list, watch]}
    - {apiGroups: [networking.k8s.io], resources: [networkpolicies], verbs: [get, list, watch]}
  ---
  apiVersion: rbac.authorization.k8s.io/v1
  kind: ClusterRoleBinding
  metadata: {name: kube-router}
  roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: kube-router}
  subjects: [{kind: ServiceAccount, name: kube-router, namespace: kube-system}]
  ---
  apiVersion: apps/v1
  kind: DaemonSet
  metadata: {name: kube-router, namespace: kube-system}
  spec:
    updateStrategy:
      rollingUpdate: {maxUnavailable: 25%}
    selector:
      matchLabels: {k8s-app: kube-router}
    template:
      metadata:
        labels: {k8s-app: kube-router}
      spec:
        hostNetwork: true
        serviceAccountName: kube-router
        priorityClassName: system-node-critical
        tolerations: [{operator: Exists}]
        containers:
          - name: kube-router
            image: docker.io/cloudnativelabs/kube-router:v2.11.1
            # Flannel and kube-proxy keep their roles.
            args:
              - --run-firewall=true
              - --run-router=false
              - --run-service-proxy=false
              - --enable-cni=false
              - --service-cluster-ip-range={{ pool.service_cidr }}
              - --health-addr=127.0.0.1
            env:
              - {name: NODE_NAME, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}
            readinessProbe:
              httpGet: {host: 127.0.0.1, path: /healthz, port: 20244}
              periodSeconds: 5
              timeoutSeconds: 3
            livenessProbe:
              httpGet: {host: 127.0.0.1, path: /healthz, port: 20244}
              initialDelaySeconds: 60
              timeoutSeconds: 5
            resources:
              requests: {cpu: 50m, memory: 64Mi}
            securityContext: {privileged: true}
            terminationMessagePolicy: FallbackToLogsOnError
            volumeMounts:
              - {name: modules, mountPath: /lib/modules, readOnly: true}
              - {name: xtables-lock, mountPath: /run/xtables.lock}
        volumes:
          - {name: modules, hostPath: {path: /lib/modules}}
          - {name: xtables-lock, hostPath: {path: /run/xtables.lock, type: FileOrCreate}}
