# shellcheck shell=sh disable=SC2154 # rollout-lib.sh sets `reason`
# Upgrades the kubelet and kubectl of a drained node to POOLDECK_VERSION. Irreversible.
# Facts: `kubeadm upgrade node` rewrites /var/lib/kubelet/config.yaml from the kubelet-config ConfigMap, but keeps the
# kubelet's flags and drop-ins. It is skipped on adopted nodes, whose file may have been edited.
# include: packages-lib rollout-lib sources-lib upgrade-lib
needs_proxy() { true; }
work=/run/pooldeck/upgrade

is_installed() { [ -z "$(outdated_packages kubelet kubectl)" ] && ! has_marker kubelet-upgrade; }
reports_new_version() {
    [ "$(k_node get node "$POOLDECK_NODE" -o 'jsonpath={.status.nodeInfo.kubeletVersion}' 2>/dev/null)" = \
        "$POOLDECK_VERSION" ]
}

check() {
    is_installed || { unsatisfied "the kubelet is not upgraded to $POOLDECK_VERSION"; return; }
    reports_new_version || { unsatisfied "node $POOLDECK_NODE does not report $POOLDECK_VERSION"; return; }
    local_node_ready && local_control_plane_ready
}

apply() {
    require_our_cluster
    { is_installed && reports_new_version; } || upgrade
    await 300 check ||
        fail "the upgraded node is unhealthy: $reason" "check \`journalctl -u kubelet\` on $POOLDECK_NODE"
    verify_again
}

upgrade() {
    require_other_control_planes
    set_marker kubelet-upgrade
    if [ "$POOLDECK_ROLE" = worker ] && [ "${POOLDECK_ADOPTED:-0}" != 1 ]; then
        kubeadm_upgrade "$work" node --ignore-preflight-errors="$(ignored_checks)" ||
            retry_later "kubeadm upgrade node failed
${kubeadm_errors:?}" 'see `pooldeck run logs`, fix the cause and resume the run'
    fi
    open_kubernetes_repository
    upgrade_packages kubelet kubectl
    packages_end
    restrict_kubelet_files
    restart_kubelet ||
        fail "kubelet $POOLDECK_VERSION did not start: $reason" \
            "check \`journalctl -u kubelet\` and the kubelet's flags on $POOLDECK_NODE, then resume the run"
    clear_marker kubelet-upgrade
    rm -rf "$work"
}
