all:
  hosts:
    s01:
      pooldeck_kubernetes:
        version: 1.37
        allow_cgroup_v1: true
        packages: https://mirror.example/k8s/v{minor}/{format}/
        packages_key: https://mirror.example/k8s.key
        containerd_packages: https://mirror.example/docker/{distribution} {codename} stable
        containerd_packages_key: https://mirror.example/docker.key
        proxy:
          url: http://proxy.example:3128
          no_proxy: [.example]
          username: corp\ops
          password_env: PROXY_PASSWORD
        ca_certificates: |
          Text outside a certificate is dropped.
          -----BEGIN CERTIFICATE-----
          MAMCAQE=
          -----END CERTIFICATE-----
        registry_mirrors:
          registry.k8s.io: https://harbor.example/v2/k8s
        registry_credentials:
          harbor.example: { username: robot, password_file: /etc/pooldeck/harbor }
        cluster_configuration:
          apiServer:
            certSANs: [k8s.example]
          controllerManager:
            extraArgs:
              - { name: kube-api-qps, value: 50 }
        kubelet_configuration:
          maxPods: 200
          systemReserved: { cpu: 1 }
          logging: { verbosity: 2 }
        kube_proxy_configuration:
          mode: nftables
