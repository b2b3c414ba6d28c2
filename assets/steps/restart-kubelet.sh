# shellcheck shell=sh
# Logs the state of a NotReady node, restarts containerd and the kubelet, and waits until the node is Ready.
# Facts: containers outlive both services. The kubelet's credentials can read its own Node.
check() { local_node_ready; }

apply() {
    require_our_cluster
    for unit in containerd kubelet; do say "$unit is $(systemctl is-active "$unit")"; done
    df -h /var/lib/kubelet || :
    kubelet_errors $(($(date +%s) - 900))
    restarted=$(date +%s)
    say 'restarting containerd and the kubelet'
    systemctl reset-failed containerd kubelet 2>/dev/null || :
    # One transaction would fail as a whole if a unit is masked.
    for unit in containerd kubelet; do
        reason=$(timeout 120 systemctl restart "$unit" 2>&1) || fail "failed to restart $unit
$reason" "check \`journalctl -u $unit\` on $POOLDECK_NODE"
    done
    wait_until 60 check || reason=$(check) || fail "not Ready 1 min after the restart: $reason
$(kubelet_errors "$restarted")" "check \`journalctl -u kubelet\`, or run \`pooldeck server repair $POOLDECK_NODE --reboot\`"
}
