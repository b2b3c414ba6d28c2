all:
  vars:
    pooldeck_use: true
    pooldeck_kubernetes:
      packages: https://mirror.example/{version}
      images: https://mirror.example
      proxy: { url: "http://ops:hunter2@proxy.example" }
      ca_certificates: [missing.pem, repos.yaml]
      registry_mirrors:
        ../etc: https://mirror.example
      registry_credentials:
        harbor.example: { username: robot, password: hunter2 }
      cluster_configuration:
        controlPlaneEndpoint: k8s.example
        etcd: external
        apiServer:
          extraArgs:
            - { name: secure-port, value: 443 }
        scheduler:
          extraArgs: { v: 2 }
      kubelet_configuration:
        maxPod: 200
        podPidsLimit: many
        failCgroupV1: false
      kube_proxy_configuration:
        clusterCIDR: 10.0.0.0/16
  hosts:
    s01:
