# shellcheck shell=sh disable=SC2154 # rollout-lib.sh sets `reason`
# Upgrades this server's etcd member and control-plane components to POOLDECK_VERSION. Irreversible.
# Facts: the first control plane runs `kubeadm upgrade apply`, which ends by updating kubeadm-config, and the others run
# `upgrade node`. Both can be repeated, renew the certificates, and restore the old manifests if a pod does not restart.
# The last one also upgrades CoreDNS and kube-proxy.
# include: rollout-lib
work=/run/pooldeck/upgrade

is_upgraded() {
    ! has_marker kubeadm-upgrade || return 1
    for component in kube-apiserver kube-controller-manager kube-scheduler; do
        [ "$(manifest_version "$component")" = "$POOLDECK_VERSION" ] || return 1
    done
}

check() {
    is_upgraded || { unsatisfied "the control plane is not upgraded to $POOLDECK_VERSION"; return; }
    local_control_plane_ready || return
    k_at "$POOLDECK_NODE_IP" get --raw=/version | grep -qF "\"$POOLDECK_VERSION\"" ||
        unsatisfied 'the API server still runs the old version'
}

apply() {
    require_our_cluster
    is_upgraded || run_kubeadm
    await 300 check ||
        fail "the upgraded control plane is unhealthy: $reason" 'check the logs in /var/log/pods on the server'
    verify_again
}

run_kubeadm() {
    config=$(kubeadm_config) || keep_waiting 'cannot read from the API server'
    if has_marker kubeadm-upgrade-apply || ! say "$config" | grep -qxF "kubernetesVersion: $POOLDECK_VERSION"; then
        set_marker kubeadm-upgrade-apply
        set -- apply "$POOLDECK_VERSION" --yes
    else
        set -- node
    fi
    if [ "${POOLDECK_ADOPTED:-0}" = 1 ]; then
        # This phase would overwrite the settings that were edited on the node.
        set -- "$@" --skip-phases=kubelet-config
    else
        write_coredns_patch
    fi
    require_other_control_planes
    # An interrupted reconfiguration must not restore manifests of the old version.
    rm -rf "$STATE/kept/manifests"
    set_marker kubeadm-upgrade
    kubeadm_upgrade "$work" "$@" --ignore-preflight-errors="$(ignored_checks)" || fail "kubeadm upgrade $1 failed
${kubeadm_errors:?}" 'see `pooldeck run logs`, fix the cause and resume the run'
    clear_marker 'kubeadm-upgrade.*'
    rm -rf "$work"
}
