# shellcheck shell=sh
# Describes the kubeadm cluster of this control plane for `pool adopt`. Read-only. src/model/src/cluster/discovery.rs
# parses the output.
# Facts: kubeadm annotates the static pods of the API server and etcd with their advertised addresses, and mirror pods
# have the same annotations.
# include: certificates-lib
# include: discover-nodes.gotmpl
may_run_unclaimed() { true; }

fetch() {
    [ -r /etc/kubernetes/admin.conf ] || { say 'cannot read /etc/kubernetes/admin.conf' >&2; return 1; }
    # The server is not ours yet, so leave no cache on it.
    export KUBECACHEDIR=/dev/null
    config=$(k -n kube-system get configmap kubeadm-config -o 'jsonpath={.data.ClusterConfiguration}') || return
    nodes && static_pods && workloads || return
    say "configuration $(say "$config" | base64 -w 0)"
    say "ca $(ca_fingerprint)"
    for file in /etc/kubernetes/manifests/*; do say "manifest ${file##*/}"; done
    say end
}
nodes() { k get nodes -o go-template="$DISCOVER_NODES_GOTMPL"; }
# Prints `kube-apiserver NODE ADDRESS:PORT` and `etcd NODE URL`.
static_pods() {
    api_path='{.metadata.annotations.kubeadm\.kubernetes\.io/kube-apiserver\.advertise-address\.endpoint}'
    etcd_path='{.metadata.annotations.kubeadm\.kubernetes\.io/etcd\.advertise-client-urls}'
    k_rows "{.metadata.labels.component} {.spec.nodeName} $api_path$etcd_path" pods -n kube-system \
        -l 'tier=control-plane,component in (kube-apiserver,etcd)'
}
# Prints `DaemonSet NAMESPACE/NAME`, and `Deployment kube-system/coredns` if that exists.
workloads() {
    k get daemonsets -A -o 'jsonpath={range .items[*]}DaemonSet {.metadata.namespace}/{.metadata.name}{"\n"}{end}' &&
        k -n kube-system get deployments -l k8s-app=kube-dns \
            -o 'jsonpath={range .items[*]}Deployment {.metadata.namespace}/{.metadata.name}{"\n"}{end}'
}
