# shellcheck shell=sh
# Verifies that etcd consists of exactly the healthy members in POOLDECK_ETCD, immediately before another one joins.
# A new control plane is built from kubeadm-config, so that must have any flag without which it cannot read Secrets.
# include: etcd-lib
has_unrecorded_encryption() {
    [ -n "$(encryption_config /etc/kubernetes/manifests/kube-apiserver.yaml)" ] &&
        ! cluster_configuration | grep -q encryption-provider-config
}

check() {
    ! has_unrecorded_encryption || { unsatisfied 'encryption at rest is not in kubeadm-config'; return; }
    reason=$(etcd_health) || { unsatisfied "$reason"; return; }
    others=$(etcd_unexpected) || { unsatisfied "$others"; return; }
    [ -z "$others" ] || { unsatisfied "etcd has unexpected members: $others"; return; }
    say "etcd is healthy on $POOLDECK_ETCD"
}

apply() {
    require_healthy_etcd
    if has_unrecorded_encryption; then
        hint='add the flag and its volume with `cluster_configuration` and `pooldeck pool reconfigure`,'
        hint="$hint and copy the file to the new servers"
        fail '--encryption-provider-config is in the manifest of kube-apiserver, but not in kubeadm-config' "$hint"
    fi
}
