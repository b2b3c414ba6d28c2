# shellcheck shell=sh
# Prints the cluster's identity, kubeadm settings, add-ons and nodes for `pooldeck recover`. Read-only.
# Facts: kubeadm stores its configuration as YAML in a ConfigMap. The UID of kube-system is stable for the cluster's lifetime.
fetch() {
    [ -r /etc/kubernetes/admin.conf ] || { say 'no admin.conf on this server' >&2; return 1; }
    require_our_cluster >&2
    uid=$(k get namespace kube-system -o 'jsonpath={.metadata.uid}') || return
    config=$(k -n kube-system get configmap kubeadm-config -o 'jsonpath={.data.ClusterConfiguration}') || return
    nodes=$(nodes) || return
    k -n kube-flannel get daemonsets -l app.kubernetes.io/managed-by=pooldeck \
        -o 'jsonpath={range .items[*]}cni flannel {.metadata.annotations.pooldeck/images}{"\n"}{end}' || return
    k -n kube-system get configmaps -l pooldeck/addon-record \
        -o 'jsonpath={range .items[*]}addon {.metadata.labels.pooldeck/addon-record} {.data.installed}/{.data.ready} {.data.record}{"\n"}{end}' || return
    printf 'cluster %s\n' "$uid"
    printf '%s\n' "$config" | sed -n 's/^ *\(controlPlaneEndpoint\|kubernetesVersion\|podSubnet\|serviceSubnet\): *"\{0,1\}\([^"]*\)"\{0,1\}$/config \1 \2/p'
    # A cluster that pooldeck created has its internal name among the certSANs, whatever its endpoint.
    printf '%s\n' "$config" | sed -n 's/^ *- \([a-z0-9-]*\.pooldeck\.internal\)$/san \1/p'
    ! has_external_etcd || say 'etcd external'
    sed -n 's/^ *virtual_router_id /vrrp /p' /etc/keepalived/pooldeck.conf 2>/dev/null
    printf '%s\n' "$nodes"
}
# Prints `node NAME MACHINE_ID joined|joining ADDRESS ROLE CPUS MEMORY` per node, with `-` for a missing value.
# A worker has joined once its startup taint is gone, and a control plane once await-ready has annotated it.
nodes() {
    k get nodes -o go-template='{{range .items}}node {{.metadata.name}} {{with .status.nodeInfo.machineID}}{{.}}{{else}}-{{end}} {{$state := "joined"}}{{range $key, $value := .metadata.labels}}{{if eq $key "node-role.kubernetes.io/control-plane"}}{{$state = "joining"}}{{end}}{{end}}{{range $key, $value := .metadata.annotations}}{{if eq $key "pooldeck/joined"}}{{$state = "joined"}}{{end}}{{end}}{{range .spec.taints}}{{if eq .key "pooldeck/startup"}}{{$state = "joining"}}{{end}}{{end}}{{$state}} {{$address := "-"}}{{range .status.addresses}}{{if eq .type "InternalIP"}}{{$address = .address}}{{end}}{{end}}{{$address}} {{$role := "worker"}}{{range $key, $value := .metadata.labels}}{{if eq $key "node-role.kubernetes.io/control-plane"}}{{$role = "control-plane"}}{{end}}{{end}}{{$role}} {{.status.capacity.cpu}} {{.status.capacity.memory}}
{{end}}'
}
