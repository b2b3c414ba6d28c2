# shellcheck shell=sh disable=SC2154 # rollout-lib.sh sets `reason`
# Logs the state of a failed node, restarts containerd and the kubelet, and waits until the node is Ready.
# POOLDECK_ETCD: a control plane's own address. Its etcd member and other components must then work too.
# POOLDECK_MARK_ROLE=1: adds the control-plane label and taint, which a Node lacks after it has registered again.
# POOLDECK_AWAITS_NETWORK=1: a later step restores the pod network, so the Node only has to exist.
# POOLDECK_ALWAYS=1: also restarts them on a healthy node, once per run.
# Facts: containers outlive both services. A kubelet registers its Node only at startup, and forgets restart backoffs.
# include: host-settings-lib rollout-lib
failed=/run/pooldeck/restart-failed
role=node-role.kubernetes.io/control-plane

is_up() {
    systemctl -q is-active containerd && systemctl -q is-active kubelet || {
        unsatisfied 'containerd or the kubelet is not running'
        return
    }
    [ -z "${POOLDECK_AWAITS_NETWORK:-}" ] || { k_node get node "$POOLDECK_NODE" -o name; return; }
    local_node_ready && local_control_plane_ready
}
is_marked() {
    [ -z "${POOLDECK_MARK_ROLE:-}" ] || k get nodes -l "$role" -o name | grep -qxF "node/$POOLDECK_NODE" ||
        unsatisfied 'the Node lacks its role'
}

needs_restart() { [ -n "${POOLDECK_ALWAYS:-}" ] && ! has_marker "restart-$POOLDECK_RUN"; }

check() {
    ! needs_restart || { unsatisfied 'this run has not restarted the services'; return; }
    is_up && is_marked
}

apply() {
    require_our_cluster
    if needs_restart || ! is_up >/dev/null 2>&1; then
        restart
        clear_marker 'restart-.*'
        set_marker "restart-$POOLDECK_RUN"
    fi
    rm -f "$failed"
    is_marked >/dev/null || {
        k taint node "$POOLDECK_NODE" --overwrite "$role:NoSchedule" &&
            k label node "$POOLDECK_NODE" --overwrite "$role=" node.kubernetes.io/exclude-from-external-load-balancers=
    } || retry_later 'failed to mark the Node as a control plane'
}

require_manifests() {
    for component in etcd kube-apiserver kube-controller-manager kube-scheduler; do
        [ ! -e "/etc/kubernetes/manifests/$component.yaml" ] || continue
        [ $component != etcd ] || ! has_external_etcd || continue
        date -u +%Y-%m-%dT%H:%M:%SZ >"$failed"
        fail "/etc/kubernetes/manifests/$component.yaml is missing" \
            "put it back, or stop the kubelet and run \`pooldeck server replace $POOLDECK_NODE\`"
    done
}
# A node whose service is disabled would fail again at its next boot.
enable_unit() { systemctl -q is-enabled "$1" || systemctl enable "$1"; }
# The kubelet's unit restores the block in /etc/hosts only if all of it is gone.
restore_endpoint_hosts() {
    entries=$(sed -n '/^# pooldeck-begin endpoint$/,/^# pooldeck-end endpoint$/{/^# pooldeck-/!p}' \
        "$STATE/kept/hosts" 2>/dev/null) || :
    [ -z "$entries" ] || hosts_has endpoint "$entries" || hosts_put endpoint "$entries"
}
restart() {
    [ -z "${POOLDECK_ETCD:-}" ] || require_manifests
    for unit in containerd kubelet; do say "$unit is $(systemctl is-active "$unit")"; done
    df -h /var/lib/kubelet || :
    kubelet_errors $(($(date +%s) - 900))
    # A running containerd would not come back with a broken configuration.
    ! systemctl -q is-active containerd || reason=$(containerd config dump 2>&1 >/dev/null) ||
        fail "containerd's configuration is invalid
$reason" "fix /etc/containerd/config.toml on $POOLDECK_NODE"
    keep_node_name
    restore_endpoint_hosts
    systemctl daemon-reload
    restarted=$(date +%s)
    say 'restarting containerd and the kubelet'
    systemctl reset-failed containerd kubelet 2>/dev/null || :
    # One transaction would fail as a whole if a unit is masked.
    for unit in containerd kubelet; do
        reason=$(enable_unit "$unit" 2>&1 && timeout 120 systemctl restart "$unit" 2>&1) ||
            fail "failed to restart $unit
$reason" "check $(as_command journalctl -u "$unit") on $POOLDECK_NODE"
    done
    limit=60
    [ -z "${POOLDECK_ETCD:-}" ] || limit=120
    # A healthy Node stays Ready for 40 s or more after its kubelet has stopped, so give a failing one time to exit.
    [ -z "${POOLDECK_ALWAYS:-}" ] || sleep 10
    await "$limit" is_up &&
        { [ -z "${POOLDECK_ALWAYS:-}" ] || [ "$(systemctl show kubelet -p NRestarts --value)" = 0 ]; } &&
        return 0
    errors=$(kubelet_errors "$restarted")
    # A reboot does not help a kubelet that exits because of its configuration or credentials.
    systemctl -q is-active kubelet && [ "$(systemctl show kubelet -p NRestarts --value)" = 0 ] ||
        fail "the kubelet keeps exiting
$errors" "fix that error on $POOLDECK_NODE, or run \`pooldeck server replace $POOLDECK_NODE\`"
    date -u +%Y-%m-%dT%H:%M:%SZ >"$failed"
    fail "not healthy ${limit}s after the restart: $reason
$errors" "see \`pooldeck server show $POOLDECK_NODE\` for the next remedy"
}
