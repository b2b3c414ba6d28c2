# shellcheck shell=sh
# Installs kubeadm POOLDECK_VERSION on a node and pulls that version's images. Restarts nothing.
# The images are those of the cluster's own ClusterConfiguration, which may differ from the pool's sources if it was adopted.
needs_proxy() { true; }
work=/run/pooldeck/prepare-upgrade

check() {
    [ -z "$(outdated_packages kubeadm)" ] || { unsatisfied "kubeadm $POOLDECK_VERSION is not installed"; return; }
    has_marker "pulled-$POOLDECK_RUN" || unsatisfied 'this run has not pulled the images'
}

apply() {
    require_our_cluster
    for program in kubeadm kubelet kubectl; do
        packages owns "$(command -v "$program")" || fail "$program was not installed by a package" 'install the kubeadm, kubelet and kubectl packages of the current version'
    done
    # shellcheck disable=SC2119 # the installed version
    ! has containerd || containerd_is_compatible ||
        fail "Kubernetes $POOLDECK_VERSION needs containerd $POOLDECK_CONTAINERD_MIN, not $(containerd_version)" 'drain the node and upgrade containerd'
    open_kubernetes_repository
    # A missing package must fail now, not when the node is drained.
    for package in kubelet kubectl; do packages_select "$package" "${POOLDECK_VERSION#v}-"; done
    upgrade_packages kubeadm
    pull_images
    clear_marker 'pulled-.*'
    set_marker "pulled-$POOLDECK_RUN"
}

pull_images() {
    rm -rf "$work"
    mkdir -p "$work"
    config=$(kubeadm_config) || retry_later 'cannot read from the API server'
    say "$config" | sed "s/^kubernetesVersion: .*/kubernetesVersion: $POOLDECK_VERSION/" >"$work/kubeadm.yaml"
    listed=$(timeout 20 kubeadm config images list --config "$work/kubeadm.yaml" 2>"$work/log") ||
        fail "$(with_cause "kubeadm $POOLDECK_VERSION rejects the cluster's configuration" "$work/log" '^error')" 'check the ConfigMap kube-system/kubeadm-config'
    export listed
    containerd_load
    # Only the runtime knows the proxy and credentials of an adopted node.
    if [ "${POOLDECK_ADOPTED:-0}" = 1 ] || must_pull_through_cri; then
        pull "the images of Kubernetes $POOLDECK_VERSION" kubeadm config images pull --config "$work/kubeadm.yaml"
    else
        start_pulls
    fi
    finish_pulls
    rm -rf "$work"
}
