# shellcheck shell=bash disable=SC2154  # variables are defined in `run`
# The variables and kubeadm configuration that the planner passes to each step. Sourced by `run`.
kubeadm_init() {
    cat <<J
{"apiVersion":"kubeadm.k8s.io/v1beta4","kind":"InitConfiguration","localAPIEndpoint":{"advertiseAddress":"${address[s01]}","bindPort":6443},
"patches":{"directory":"/etc/kubernetes/patches"},
"nodeRegistration":{"name":"s01","criSocket":"unix:///run/containerd/containerd.sock","imagePullPolicy":"IfNotPresent","kubeletExtraArgs":[{"name":"node-ip","value":"${address[s01]}"},
{"name":"config-dir","value":"/etc/kubernetes/kubelet.conf.d"}]}}
---
{"apiVersion":"kubeadm.k8s.io/v1beta4","kind":"ClusterConfiguration","kubernetesVersion":"$version","clusterName":"web","controlPlaneEndpoint":"$endpoint:6443","imageRepository":"$LAB_NET.1:5000",
"networking":{"podSubnet":"$pods.0.0/16","serviceSubnet":"10.2.0.0/16","dnsDomain":"cluster.local"},"apiServer":{"certSANs":["$endpoint","${address[s01]}"]}}
J
}
kubeadm_join() {
    cat <<J
{"apiVersion":"kubeadm.k8s.io/v1beta4","kind":"JoinConfiguration","discovery":{"file":{"kubeConfigPath":"/run/pooldeck/join/discovery.conf"}},
"nodeRegistration":{"name":"$1","criSocket":"unix:///run/containerd/containerd.sock","imagePullPolicy":"IfNotPresent","kubeletExtraArgs":[{"name":"node-ip","value":"${address[$1]}"},
{"name":"config-dir","value":"/etc/kubernetes/kubelet.conf.d"}]}}
J
}
# Prints the Flannel objects from the planner's snapshot, adapted to the lab.
flannel_manifest() {
    grep '^{' "$here/../../../src/planner/tests/plan/snapshots/plan__network__flannel_manifest.snap" | sed "s/registry.example/$LAB_NET.1:5000/g; s/10.244.0.0/$pods.0.0/"
}
# variables TARGET STEP: prints the step-specific variables.
variables() {
    local s=$1
    case $2 in
        init | join) say POOLDECK_ALLOW_CGROUP_V1=1 ;;
        claim) say "POOLDECK_AT=2026-01-01T12:40:00Z" ;;
        preflight) say POOLDECK_ALLOW_CGROUP_V1=1 "POOLDECK_MIRRORS=http://$LAB_NET.1:8080 http://$LAB_NET.1:5000" "POOLDECK_VERSION=$version" | sed 's/ POOLDECK_/\nPOOLDECK_/g' ;;
        prepare)
            printf '%s\n' "POOLDECK_VERSION=$version" "POOLDECK_PACKAGES=http://$LAB_NET.1:8080 ./" "POOLDECK_PACKAGES_KEY=http://$LAB_NET.1:8080/Release.key" "POOLDECK_IMAGES=$LAB_NET.1:5000" \
                POOLDECK_INSECURE_REGISTRY=1 "POOLDECK_NODE_NETWORKS=$LAB_NET.0/24" "POOLDECK_ENDPOINT=$endpoint" "POOLDECK_ENDPOINT_IP=${address[s01]}" "POOLDECK_POD_CIDR=$pods.0.0/16" POOLDECK_CNI=flannel \
                "POOLDECK_CONTAINERD_PACKAGES=http://$LAB_NET.1:8080/containerd bookworm stable" "POOLDECK_CONTAINERD_PACKAGES_KEY=http://$LAB_NET.1:8080/containerd/gpg" POOLDECK_CONTAINERD_MIN=2.2.0 ;;
        network) printf '%s\n' POOLDECK_FLANNEL_ROUTING= "POOLDECK_FLANNEL_IMAGES=$LAB_NET.1:5000/flannel:v0.28.11 $LAB_NET.1:5000/flannel-cni-plugin:lab" ;;
        token) say POOLDECK_TTL=600 ;;
    esac
}
