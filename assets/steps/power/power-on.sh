# shellcheck shell=sh
# Verifies that a server has booted and, with POOLDECK_NODE, that its node is Ready. The captain powers it on through
# its BMC (src/captain/src/runs/step_task/power.rs).
#
# Apply only starts the kubelet, which an interrupted shutdown can leave stopped on a running server.
# include: shutdown-lib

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
    systemctl -q is-active kubelet || finish_interrupted_stop
    systemctl start --no-block kubelet
}

# Finishes the pods that a superseded stop-pods.sh has begun to stop. The kubelet would take their exit for completion,
# and would not restart a container that a preStop hook has taken out of service.
finish_interrupted_stop() {
    [ -s "$STOPPING" ] || return 0
    containers=$(running_containers) || retry_later 'cannot list the containers' 'check `systemctl status containerd`'
    read_pod_specs || say 'warning: cannot read the pods from the API server, so sidecars may not stop last'
    # Half of the step's time is left for the node to become Ready.
    stop_containers $((${POOLDECK_LIMIT:-600} / 2)) "$(say "$containers" | grep -xFf "$STOPPING" || :)"
    forget_interrupted_containers ||
        retry_later 'failed to remove the stopped containers' 'check `systemctl status containerd`'
}
