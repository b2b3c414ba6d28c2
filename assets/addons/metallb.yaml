name: metallb
version: v0.16.2
description: Addresses for LoadBalancer Services, announced with ARP
provides: [load-balancer]
settings:
  addresses:
    type: address-ranges
    description: unused addresses in the nodes' subnet, such as 10.0.0.200-10.0.0.220
  reserved:
    type: address-ranges
    description: more addresses, given only to Services that ask for them
    default: ""
images:
  - quay.io/metallb/controller:v0.16.2
  - quay.io/metallb/speaker:v0.16.2
nodes:
  # The speakers detect failed nodes through memberlist.
  ports: [7946/tcp, 7946/udp]
manifests:
  - url: https://raw.githubusercontent.com/metallb/metallb/v0.16.2/config/manifests/metallb-native.yaml
    sha256: e5f7c268f114c446dc60aaad71b7cabf861f637743e033e354d7d48592807c6d
configure: |
  {% for name, ranges in [["default", settings.addresses], ["reserved", settings.reserved]] if ranges %}
  apiVersion: metallb.io/v1beta1
  kind: IPAddressPool
  metadata: {name: {{ name }}, namespace: metallb-system}
  spec:
    addresses: {{ ranges | tojson }}
    autoAssign: {{ (name == "default") | tojson }}
    # Skips addresses that end in .0 or .255.
    avoidBuggyIPs: true
  ---
  {% endfor %}
  apiVersion: metallb.io/v1beta1
  kind: L2Advertisement
  metadata: {name: default, namespace: metallb-system}
  spec:
    ipAddressPools: [default, reserved]
