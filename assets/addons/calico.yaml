name: calico
version: v3.32.1
description: Pod network with NetworkPolicy (`pool create --cni calico`)
unverified: true
provides: [cni, network-policy]
images:
  - quay.io/calico/cni:v3.32.1
  - quay.io/calico/node:v3.32.1
  - quay.io/calico/kube-controllers:v3.32.1
nodes:
  # VXLAN
  ports: [4789/udp]
manifests:
  - url: https://raw.githubusercontent.com/projectcalico/calico/v3.32.1/manifests/calico-vxlan.yaml
    sha256: c2ab4f9a4ecde01d66e6f040d6745cd7f174d5ded573164c809ffb9f40a9d566
patches: |
  - patch: |
      apiVersion: apps/v1
      kind: DaemonSet
      metadata: {name: calico-node, namespace: kube-system}
      spec:
        template:
          spec:
            containers:
              - name: calico-node
                env:
                  - {name: CALICO_IPV4POOL_CIDR, value: "{{ pool.pod_cidr }}"}
                  # The default takes the first interface, which may not lead to the other nodes.
                  - {name: IP_AUTODETECTION_METHOD, value: kubernetes-internal-ip}
