name: cilium
version: v1.20.5
description: Pod network with NetworkPolicy (`pool create --cni cilium`)
unverified: true
provides: [cni, network-policy]
images:
  - quay.io/cilium/cilium:v1.20.5
  - quay.io/cilium/operator-generic:v1.20.5
nodes:
  # VXLAN and health checks
  ports: [8472/udp, 4240/tcp]
helm:
  chart: {name: cilium, repository: "https://helm.cilium.io", version: 1.20.5}
  namespace: kube-system
  values: |
    # Uses the pod CIDR that kubeadm gives each node.
    ipam: {mode: kubernetes}
    # Envoy then runs inside the agent instead of from an image of its own.
    envoy: {enabled: false}
    operator:
      replicas: 1
      # Replaces the chart's list. Tolerating every taint would let the operator return to a drained node.
      tolerations:
        - {key: node-role.kubernetes.io/control-plane, operator: Exists}
        - {key: node.kubernetes.io/not-ready, operator: Exists}
        - {key: node.cloudprovider.kubernetes.io/uninitialized, operator: Exists}
        # New workers are tainted until the pod network works, which needs the operator.
        - {key: pooldeck/startup, operator: Exists}
