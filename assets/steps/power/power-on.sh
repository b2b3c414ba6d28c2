# shellcheck shell=sh
# Verifies that a server has booted and, with POOLDECK_NODE, that its node is Ready. The captain powers it on through
# its BMC (src/captain/src/runs/step_task/power.rs).
#
# Apply only starts the kubelet, which an interrupted shutdown can leave stopped on a running server.

may_run_unclaimed() { true; }

check() {
    case $(systemctl is-system-running) in
    initializing | stopping) unsatisfied 'the server is starting or shutting down'; return ;;
    esac
    # A server that a paused run was about to add is not a node yet.
    [ -n "${POOLDECK_NODE:-}" ] || return 0
    is_running kubelet || { unsatisfied 'the kubelet is not running'; return; }
    [ -n "${POOLDECK_AWAITS_CNI:-}" ] || local_node_ready
}

apply() {
    [ -n "${POOLDECK_NODE:-}" ] && [ "$(systemctl is-system-running)" != stopping ] || return 0
    require_our_cluster
    systemctl start --no-block kubelet
}
