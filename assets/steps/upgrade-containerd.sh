# shellcheck shell=sh disable=SC2154 # the libraries set `reason` and `selected_spec`
# Upgrades containerd on a drained node to the containerd.io package that select_containerd_package chooses, which
# includes runc. Keeps the configuration. Irreversible.
# Facts: containers outlive the service, so static pods and DaemonSet pods keep running.
# include: containerd-lib packages-lib rollout-lib sources-lib upgrade-lib
needs_proxy() { true; }
work=/run/pooldeck/upgrade-containerd
saved=$STATE/kept/containerd-before-upgrade.toml

runs_installed_version() {
    runtime=$(k_node get node "$POOLDECK_NODE" \
        -o 'jsonpath={.status.nodeInfo.containerRuntimeVersion}' 2>/dev/null) || :
    runtime=${runtime#containerd://}
    case ${runtime#v} in
        "$(containerd_version)" | "$(containerd_version)"[!0-9]*) ;;
        *) unsatisfied "node $POOLDECK_NODE reports containerd ${runtime:-(unknown)}, not $(containerd_version)" ;;
    esac
}

check() {
    has_marker "containerd-upgraded-$POOLDECK_RUN" || { unsatisfied 'this run has not upgraded containerd'; return; }
    runs_installed_version && local_node_ready && local_control_plane_ready
}

apply() {
    require_our_cluster
    has_marker "containerd-upgraded-$POOLDECK_RUN" || upgrade
    await 300 check ||
        fail "the upgraded node is unhealthy: $reason" "check \`journalctl -u containerd -u kubelet\` on $POOLDECK_NODE"
    verify_again
}

upgrade() {
    require_other_control_planes
    mkdir -p "$work"
    open_kubernetes_repository
    select_containerd_upgrade
    # Replacing the distribution's package can replace the configuration too.
    config=$(containerd_file)
    has_marker containerd-upgrade || {
        [ ! -e "$config" ] || cp -a "$config" "$saved"
        set_marker containerd-upgrade
        sync -f "$STATE"
    }
    packages install "$selected_spec"
    packages hold
    packages_end
    if [ -e "$saved" ]; then cp -a "$saved" "$config"; else rm -f "$config"; fi
    # A later attempt must keep what the operator changes if containerd rejects the file.
    sync -f "$config" 2>/dev/null || :
    clear_marker containerd-upgrade
    rm -f "$saved"
    systemctl daemon-reload
    set_marker containerd-restart
    containerd_start "$work"
    restart_kubelet ||
        fail "the kubelet did not start with containerd $(containerd_version): $reason" \
            "check \`journalctl -u containerd -u kubelet\` on $POOLDECK_NODE, then resume the run"
    say "running containerd $(containerd_version) with $(runc --version | head -n 1)"
    clear_marker 'containerd-upgraded-.*'
    set_marker "containerd-upgraded-$POOLDECK_RUN"
    rm -rf "$work"
}
