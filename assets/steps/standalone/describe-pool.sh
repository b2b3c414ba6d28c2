# shellcheck shell=sh
# Prints the cluster's identity, kubeadm settings, add-ons and nodes for `pooldeck recover`. Read-only.
# Facts: kubeadm stores its configuration as YAML in a ConfigMap. The UID of kube-system is stable for the cluster's
# lifetime.
# include: describe-nodes.gotmpl
fetch() {
    [ -r /etc/kubernetes/admin.conf ] || { say 'no admin.conf on this server' >&2; return 1; }
    require_our_cluster >&2
    uid=$(k get namespace kube-system -o 'jsonpath={.metadata.uid}') || return
    config=$(k -n kube-system get configmap kubeadm-config -o 'jsonpath={.data.ClusterConfiguration}') || return
    nodes=$(nodes) || return
    k -n kube-flannel get daemonsets -l app.kubernetes.io/managed-by=pooldeck \
        -o 'jsonpath={range .items[*]}cni flannel {.metadata.annotations.pooldeck/images}{"\n"}{end}' || return
    addon_fields='{.metadata.labels.pooldeck/addon-record} {.data.installed}/{.data.ready} {.data.record}'
    k -n kube-system get configmaps -l pooldeck/addon-record \
        -o "jsonpath={range .items[*]}addon $addon_fields{\"\\n\"}{end}" || return
    printf 'cluster %s\n' "$uid"
    config_keys='controlPlaneEndpoint\|kubernetesVersion\|podSubnet\|serviceSubnet'
    printf '%s\n' "$config" | sed -n 's/^ *\('"$config_keys"'\): *"\{0,1\}\([^"]*\)"\{0,1\}$/config \1 \2/p'
    # A cluster that pooldeck created has its internal name among the certSANs, whatever its endpoint.
    printf '%s\n' "$config" | sed -n 's/^ *- \([a-z0-9-]*\.pooldeck\.internal\)$/san \1/p'
    ! has_external_etcd || say 'etcd external'
    sed -n 's/^ *virtual_router_id /vrrp /p' /etc/keepalived/pooldeck.conf 2>/dev/null
    printf '%s\n' "$nodes"
}
nodes() { k get nodes -o go-template="$DESCRIBE_NODES_GOTMPL"; }
